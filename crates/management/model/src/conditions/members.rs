//! The conditions of the quorum and the other members.

use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_message::{Message, message};
use gemel_peer::quorum::{PeerStatus, QuorumStatus};
use gemel_rpc::management::{Attention, Severity};

use super::NodeView;
use crate::attention::Kind;

impl NodeView<'_> {
    /// Alerts about the quorum and the other members, with the effect of one more failure.
    pub(super) fn member_alerts(&self) -> Vec<Attention> {
        let Some(QuorumStatus { view, peers }) = self.quorum else { return Vec::new() };
        let own = self.node.as_str();
        let mut items = Vec::new();
        if let Some(reason) = &view.failure {
            let message = message!("status-no-vote", node = own, reason);
            let log = self.state_dir.join(gemel_peer::quorum::NODE_DIRECTORY);
            let action = match reason.has_id("raft-log-entries-lost") {
                true => message!("action-replace-stale-log", directory = log.display(), node = own),
                false => message!("action-repair-log"),
            };
            items.push(self.own(Kind::NoVote.item(Severity::Error, own, message, action)));
        } else if !view.has_majority() {
            let (message, action) = (message!("status-no-quorum"), message!("action-restore-quorum"));
            items.push(Kind::NoMajority.item(Severity::Error, own, message, action));
        }
        for peer in peers {
            let (kind, name) = (peer.kind, &peer.name);
            let member = member_name(kind, name);
            if !peer.is_reachable {
                let located = match self.state.room(name) {
                    None => member.clone(),
                    Some(room) => message!("member-with-room", member, room),
                };
                let consequence = match view.has_majority() {
                    true => message!("member-loss-risks-quorum"),
                    false => message!("member-needed-for-quorum"),
                };
                let reason = match peer.reason.is_empty() {
                    true => message!("member-not-connected"),
                    false => peer.reason.clone(),
                };
                let (message, action) = match peer.is_refused {
                    true => (
                        message!("status-member-rejected", member = located, reason, consequence),
                        // Without `link-rejected`, it is this node that refuses the other's certificate.
                        match peer.reason.has_id("link-rejected")
                            && peer.reason.has_id("member-certificate-revoked")
                        {
                            true => message!("action-rejoin-revoked", node = own),
                            false => message!("action-fix-member-mismatch", member),
                        },
                    ),
                    false => (
                        message!("status-member-unreachable", member = located, reason, consequence),
                        self.action_for_unreachable(peer, peers),
                    ),
                };
                items.push(Kind::MemberUnreachable.item(Severity::Warning, name.as_str(), message, action));
            } else if peer.member.is_some_and(|member| !view.voters.contains_key(&member))
                && view.voters.values().any(|seat| seat == name.as_str())
            {
                let message = message!("status-vote-lost", member);
                let action = message!("action-restore-vote", name);
                items.push(Kind::VoteLost.item(Severity::Warning, name.as_str(), message, action));
            }
            items.extend(link_alert(own, peer));
        }
        items
    }

    /// Whether every member has a vote and can use it, as far as this node knows.
    pub(super) fn do_all_vote(&self) -> bool {
        let Some(status) = self.quorum else { return true };
        let votes =
            |peer: &PeerStatus| peer.member.is_some_and(|member| status.view.voters.contains_key(&member));
        status.view.failure.is_none() && status.view.is_voter() && status.peers.iter().all(votes)
    }

    fn action_for_unreachable(&self, peer: &PeerStatus, peers: &[PeerStatus]) -> Message {
        let is_untrusted =
            |peer: &PeerStatus| !peer.is_reachable && peer.reason.has_id("link-certificate-refused");
        let member = member_name(peer.kind, &peer.name);
        if self.state.key_of((peer.kind == SeatKind::Node).then_some(&peer.name)).is_none() {
            message!("action-join-member", member)
        } else if peers.len() > 1 && peers.iter().all(is_untrusted) {
            // A member that was left out does not know that there was a rotation.
            message!("action-rejoin-member", member = member_name(SeatKind::Node, self.node))
        } else if is_untrusted(peer) && self.state.authority().generation > 0 {
            message!("action-rejoin-member", member)
        } else {
            message!("action-start-member", member)
        }
    }
}

/// Whether another member is reachable, and has a vote. Until it has, a witness decides nothing and a node serves nothing.
pub fn is_in_service(status: &QuorumStatus, name: &NodeName) -> bool {
    let votes =
        |peer: &PeerStatus| peer.member.is_some_and(|member| status.view.voters.contains_key(&member));
    status.peers.iter().any(|peer| peer.name == *name && peer.is_reachable && votes(peer))
}

/// A member as messages name it: "node b" or "witness w".
pub fn member_name(kind: SeatKind, name: &NodeName) -> Message {
    match kind {
        SeatKind::Node => message!("member-named-node", name),
        SeatKind::Witness => message!("member-named-witness", name),
    }
}

/// The alert for a member that is reachable over only some of its links, as seen from node `own`. The other end may see
/// it differently.
fn link_alert(own: &str, peer: &PeerStatus) -> Option<Attention> {
    let PeerStatus { kind, name, silent_addresses: silent, links_left, .. } = peer;
    if !peer.is_reachable || silent.is_empty() {
        return None;
    }
    let (member, addresses) = (member_name(*kind, name), silent.join(", "));
    let message = message!("status-link-lost", member, node = own, addresses, links = links_left);
    let item = Kind::LinkLost.item(Severity::Warning, name.as_str(), message, message!("action-repair-link"));
    Some(Attention { node: own.to_owned(), ..item })
}
