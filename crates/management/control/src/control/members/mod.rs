//! Cluster membership: listing, replacing and removing members, and the events about their reachability and
//! votes.

pub(super) mod decisions;
pub(super) mod portals;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::Refusal;
use super::core::Core;
use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::state::{Command, ControlState};
use gemel_message::message;
use gemel_model::conditions::members::{link_fault, member_name, silent_addresses};
use gemel_peer::health::BadLink;
use gemel_peer::quorum::{PeerStatus, QuorumStatus};
use gemel_plan::cluster::{Votes, has_vote};
use gemel_rpc::management as messages;
use gemel_rpc::management::{NodeState, WitnessState};
use gemel_rpc::text::encode;

/// The cluster's members.
pub struct Members {
    pub(super) core: Arc<Core>,
}

/// The last reported state of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReportedPresence {
    There,
    Gone,
    Refused,
}

/// Timeout for a membership change to complete.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than an election takes, and shorter than a joining machine waits.
const JOIN_QUORUM_TIMEOUT: Duration = Duration::from_secs(6);

impl Members {
    pub fn cluster(&self) -> messages::Cluster {
        let state = self.core.state();
        let settings = state.settings();
        let single = messages::Cluster {
            name: state.cluster().map(|cluster| cluster.name.to_string()).unwrap_or_default(),
            uuid: state.cluster().map(|cluster| cluster.uuid.to_string()).unwrap_or_default(),
            has_majority: true,
            space_warning_percent: settings.space_warning_percent.into(),
            space_error_percent: settings.space_thresholds_percent().1.into(),
            resync_limit_bytes_per_second: settings.resync_limit_bytes_per_second.unwrap_or(0),
            resync_reserve: Some(state.has_resync_reserve()),
            rebalance: Some(state.is_rebalancing()),
            compress: Some(state.compresses_new_volumes()),
            format: state.format(),
            ..messages::Cluster::default()
        };
        let Some(quorum) = self.core.quorum() else { return single };
        let QuorumStatus { view, peers } = &*quorum.status();
        let (reason, reason_text) = encode(&view.failure.clone().unwrap_or_default());
        let own = messages::Member {
            name: self.core.node.to_string(),
            kind: SeatKind::Node.to_string(),
            votes: view.is_voter(),
            reachable: true,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            reason,
            reason_text,
            ..Default::default()
        };
        let others = peers.iter().map(|peer| {
            let (reason, reason_text) = encode(&peer.reason);
            messages::Member {
                name: peer.name.to_string(),
                kind: peer.kind.to_string(),
                votes: peer.member.is_some_and(|member| view.voters.contains_key(&member)),
                reachable: peer.is_reachable,
                since_ms: peer.since_unix_ms,
                version: peer.build.clone(),
                reason,
                reason_text,
                addresses: Vec::new(),
            }
        });
        let mut members: Vec<_> = std::iter::once(own).chain(others).collect();
        members.sort_by(|one, other| (&one.kind, &one.name).cmp(&(&other.kind, &other.name)));
        messages::Cluster {
            has_majority: view.has_majority(),
            leader: view.leader().unwrap_or_default().to_owned(),
            term: view.leadership.term,
            applied_index: view.applied_index,
            members,
            ..single
        }
    }

    /// Changes the voters as a plan says.
    pub async fn change_votes(&self, votes: Votes) -> Result<(), Refusal> {
        match (self.core.quorum(), votes) {
            (Some(quorum), Votes::Replace(name, member)) => {
                let is_accepted = |status: &QuorumStatus| has_vote(status, member);
                if !quorum
                    .request_until(MEMBERSHIP_TIMEOUT, || quorum.replace_member(name.clone()), is_accepted)
                    .await
                {
                    return Err(Refusal::Impossible(message!("replace-member-timed-out", name)));
                }
                self.core.events.log_warning("member-replaced", message!("member-replaced", name), &[]);
            }
            (Some(quorum), Votes::Remove(name)) => {
                let is_gone = |status: &QuorumStatus| {
                    status.view.voters.values().all(|seat| seat != name.as_str())
                        && !status.view.is_changing_voters
                };
                if !quorum
                    .request_until(MEMBERSHIP_TIMEOUT, || quorum.remove_member(name.clone()), is_gone)
                    .await
                {
                    return Err(Refusal::Impossible(message!("remove-member-incomplete", name)));
                }
                self.core.events.log_warning("member-removed", message!("member-removed", name), &[]);
            }
            _ => {}
        }
        Ok(())
    }

    /// Records a member's new key, after which the machine that held its slot is refused. A machine that is not a
    /// member yet becomes one when it first connects.
    pub async fn record_key(
        &self,
        name: NodeName,
        kind: SeatKind,
        key: KeyFingerprint,
    ) -> Result<(), Refusal> {
        let node = (kind == SeatKind::Node).then(|| name.clone());
        if self.core.look(|state| state.key_of(node.as_ref()).is_none_or(|known| *known == key)) {
            return Ok(());
        }
        // The member may have come back since the token was created.
        self.may_be_joined(&name)?;
        if let Some(quorum) = self.core.quorum()
            && !quorum.status_becomes(JOIN_QUORUM_TIMEOUT, |status| status.view.has_majority()).await
        {
            return Err(Refusal::Impossible(message!("join-needs-quorum", node = self.core.node)));
        }
        self.core.change(Command::SetKey { node, key, is_first: false }).await.map(drop)
    }

    /// Checks that another machine may take over a member's slot. Refuses while the member is in service.
    fn may_be_joined(&self, name: &NodeName) -> Result<(), Refusal> {
        let is_seen_by_witness = self.core.is_member(name) && self.core.witness_reaches_other_node();
        match self.core.is_in_service(name) || is_seen_by_witness {
            true => Err(Refusal::Impossible(message!("join-member-in-service", name))),
            false => Ok(()),
        }
    }

    /// Reports that a join token was created.
    pub fn note_token(&self, name: &NodeName) {
        self.core.events.log_info("join-token-made", message!("join-token-issued", name), &[]);
    }

    /// The other nodes of the cluster.
    pub(super) fn other_nodes(&self, state: &ControlState) -> Vec<messages::Node> {
        let others = state.nodes().filter(|(name, _)| **name != self.core.node);
        let is_reached = self.core.witness_reaches_other_node();
        let node = others.map(|(name, node)| {
            let peer = self.core.peer(name);
            let is_up = peer.as_ref().is_some_and(|peer| peer.is_reachable);
            messages::Node {
                name: name.to_string(),
                state: match is_up {
                    true if node.is_in_maintenance => NodeState::Maintenance,
                    true => NodeState::Up,
                    false => NodeState::Down,
                }
                .into(),
                version: peer.map_or_else(String::new, |peer| peer.build),
                portal_group_tag: node.portal_group_tag.into(),
                reaches_witness: is_reached.then_some(true),
                room: room(state, name),
                ..messages::Node::default()
            }
        });
        node.collect()
    }

    /// The witness, if there is one.
    pub(super) fn witness(&self) -> Option<messages::Witness> {
        let status = self.core.quorum()?.status();
        let witness = status.peers.iter().find(|peer| peer.kind == SeatKind::Witness)?;
        let state = if witness.is_reachable { WitnessState::Up } else { WitnessState::Down };
        let room = self.core.look(|state| room(state, &witness.name));
        Some(messages::Witness { state: state.into(), room })
    }

    /// Reports the members that have become reachable, unreachable or refused since the last call. A member that has
    /// been unreachable from the start is reported only if it is refused.
    pub(super) fn report_members(
        &self,
        status: &QuorumStatus,
        last_reported: &mut BTreeMap<NodeName, ReportedPresence>,
    ) {
        for peer in &status.peers {
            let last_reported = last_reported.entry(peer.name.clone()).or_insert(ReportedPresence::Gone);
            let (kind, name) = (peer.kind, &peer.name);
            let member = || member_name(kind, name);
            let evidence = [("member", name.to_string()), ("version", peer.build.clone())];
            match (peer.is_reachable, *last_reported) {
                (true, ReportedPresence::Gone | ReportedPresence::Refused) => {
                    *last_reported = ReportedPresence::There;
                    self.core.events.log_info(
                        "member-reached",
                        message!("member-now-reachable", member = member()),
                        &evidence,
                    );
                }
                (false, ReportedPresence::There) => {
                    *last_reported = ReportedPresence::Gone;
                    self.core.events.log_warning(
                        "member-lost",
                        message!("member-now-unreachable", member = member()),
                        &evidence,
                    );
                }
                (false, ReportedPresence::Gone) if peer.is_refused => {
                    *last_reported = ReportedPresence::Refused;
                    let message = message!("member-now-rejected", member = member(), reason = peer.reason);
                    self.core.events.log_warning("member-refused", message, &evidence);
                }
                _ => {}
            }
        }
    }

    /// Reports the faults of links that have begun or ended since the last call.
    pub(super) fn report_links(
        &self,
        status: &QuorumStatus,
        last_reported: &mut BTreeMap<NodeName, Vec<BadLink>>,
    ) {
        for PeerStatus { kind, name, bad_links, .. } in &status.peers {
            let before = last_reported.insert(name.clone(), bad_links.clone()).unwrap_or_default();
            let (silent, silent_before) = (silent_addresses(bad_links), silent_addresses(&before));
            let (lost, back) =
                (addresses_not_in(&silent, &silent_before), addresses_not_in(&silent_before, &silent));
            let evidence = |addresses: &str| [("member", name.to_string()), ("at", addresses.to_owned())];
            if !lost.is_empty() {
                let member = member_name(*kind, name);
                let message = message!("member-link-lost", member, addresses = lost, links = 1);
                self.core.events.log_warning("link-lost", message, &evidence(&lost));
            }
            if !back.is_empty() {
                let message =
                    message!("member-link-restored", member = member_name(*kind, name), addresses = back);
                self.core.events.log_info("link-back", message, &evidence(&back));
            }
            for link in bad_links {
                let is_known = before
                    .iter()
                    .any(|old| old.address == link.address && old.fault.is_same_kind(link.fault));
                if let Some(fault) = link_fault(link).filter(|_| !is_known) {
                    let message = message!("member-link-degraded", member = member_name(*kind, name), fault);
                    self.core.events.log_warning("link-degraded", message, &evidence(&link.address));
                }
            }
            for BadLink { address, .. } in before.iter().filter(|link| link_fault(link).is_some()) {
                if bad_links.iter().all(|link| link.address != *address) {
                    let message =
                        message!("member-link-recovered", member = member_name(*kind, name), address);
                    self.core.events.log_info("link-recovered", message, &evidence(address));
                }
            }
        }
    }

    /// Whether this node comes first, by name, among the reachable nodes.
    pub(crate) fn is_first_of_the_reachable(&self) -> bool {
        let nodes: Vec<_> = self.core.state().nodes().map(|(name, _)| name.clone()).collect();
        nodes.iter().find(|name| self.core.is_reachable(name)).is_none_or(|first| *first == self.core.node)
    }

    pub fn reachable_others(&self) -> Vec<NodeName> {
        let state = self.core.state();
        let names = state.nodes().map(|(name, _)| name);
        names.filter(|name| **name != self.core.node && self.core.is_reachable(name)).cloned().collect()
    }

    /// Whether there is a witness and it is reachable.
    pub(crate) fn is_witness_reachable(&self) -> bool {
        self.witness().is_some_and(|witness| witness.state() == gemel_rpc::management::WitnessState::Up)
    }
}

/// A member's room for protocol messages: empty if none is set.
pub(super) fn room(state: &ControlState, member: &NodeName) -> String {
    state.room(member).map_or_else(String::new, ToString::to_string)
}

/// The `addresses` that are not in `others`, separated by commas.
fn addresses_not_in(addresses: &[String], others: &[String]) -> String {
    let beyond = addresses.iter().filter(|address| !others.contains(address));
    beyond.cloned().collect::<Vec<_>>().join(", ")
}
