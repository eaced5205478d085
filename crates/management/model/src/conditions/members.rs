//! The conditions of the quorum and the other members.

use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_message::{Message, message};
use gemel_peer::health::{BadLink, Fault};
use gemel_peer::quorum::{PeerStatus, QuorumStatus};
use gemel_rpc::management::{Attention, Severity};

use crate::attention::Kind;
use crate::facts::Facts;

impl Facts {
    /// Alerts about the quorum and the other members, with the effect of one more failure.
    pub(super) fn member_alerts(&self) -> Vec<Attention> {
        let Some(QuorumStatus { view, peers }) = self.own.quorum.as_deref() else { return Vec::new() };
        let own = self.node.as_str();
        let mut items = Vec::new();
        if let Some(reason) = &view.failure {
            let message = message!("status-no-vote", node = own, reason);
            let log = self.own.state_dir.join(gemel_peer::quorum::NODE_DIRECTORY);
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
            items.extend(lost_link_alert(own, peer).into_iter().chain(degraded_link_alert(own, peer)));
        }
        items
    }

    /// Whether every member has a vote and can use it, as far as this node knows.
    pub(super) fn do_all_vote(&self) -> bool {
        let Some(status) = self.own.quorum.as_deref() else { return true };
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
            message!("action-rejoin-member", member = member_name(SeatKind::Node, &self.node))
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

/// What is wrong with a link that is still up.
pub fn link_fault(BadLink { address, fault, .. }: &BadLink) -> Option<Message> {
    match *fault {
        Fault::Loss { outbound_percent: outbound, inbound_percent: inbound } => {
            Some(message!("link-fault-loss", address, outbound, inbound))
        }
        Fault::Delay(delay) => {
            Some(message!("link-fault-delay", address, milliseconds = delay.as_millis() as u64))
        }
        Fault::SmallPackets { max_bytes: bytes } => {
            Some(message!("link-fault-small-packets", address, bytes))
        }
        Fault::Queue | Fault::Silent => None,
    }
}

/// The addresses at which a member does not answer, although it does at another.
pub fn silent_addresses(links: &[BadLink]) -> Vec<String> {
    links.iter().filter(|link| link.fault == Fault::Silent).map(|link| link.address.clone()).collect()
}

/// The alert for a member that is reachable over only one of its two links, as seen from node `own`. The other end may see
/// it differently.
fn lost_link_alert(own: &str, peer: &PeerStatus) -> Option<Attention> {
    let (member, addresses) =
        (member_name(peer.kind, &peer.name), silent_addresses(&peer.bad_links).join(", "));
    if !peer.is_reachable || addresses.is_empty() {
        return None;
    }
    let message = message!("status-link-lost", member, node = own, addresses, links = 1);
    let item =
        Kind::LinkLost.item(Severity::Warning, peer.name.as_str(), message, message!("action-repair-link"));
    Some(Attention { node: own.to_owned(), ..item })
}

/// Also for a member that is unreachable, because the fault may be the reason.
fn degraded_link_alert(own: &str, peer: &PeerStatus) -> Option<Attention> {
    let (faults, avoided): (Vec<_>, Vec<_>) =
        peer.bad_links.iter().filter_map(|link| Some((link_fault(link)?, link.is_avoided))).unzip();
    let consequence = match avoided.into_iter().min()? {
        true => message!("link-is-avoided"),
        false => message!("link-is-not-avoided"),
    };
    let (member, faults) = (member_name(peer.kind, &peer.name), Message::clauses(faults));
    let message = message!("status-link-degraded", member, node = own, faults, consequence);
    let item = Kind::LinkDegraded.item(
        Severity::Warning,
        peer.name.as_str(),
        message,
        message!("action-repair-link"),
    );
    Some(Attention { node: own.to_owned(), ..item })
}
