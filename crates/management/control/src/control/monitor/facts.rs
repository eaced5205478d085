//! Collects the facts of the model, and the notices.

use super::Monitor;
use crate::control::data_plane::REPORT_TIMEOUT;
use crate::control::now_ms;
use crate::power::PowerAlert;
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::Redundancy;
use gemel_model::conditions::faults::notices_of_node;
use gemel_model::conditions::troubles::Trouble;
use gemel_model::conditions::{Observations, ScrubAge, notices_of_site, shortened_windows};
use gemel_model::facts::{Facts, NodeFacts, PoolFacts};
use gemel_node::engine::EngineReport;
use gemel_rpc::management::Attention;

impl Monitor {
    /// What this node reports.
    pub async fn own_facts(&self) -> NodeFacts {
        // In this order, a change that is being made shows in the claims or in what follows.
        let (claims, applied_index) = (self.core.claims(), self.core.state().applied_index());
        let report = self.data_plane.current_report().await.ok();
        let rolled_back =
            report.iter().flat_map(|report| &report.volumes).filter(|served| served.rollback.is_some());
        let left = Vec::from_iter(rolled_back.map(|served| served.id)).into_iter().map(|id| async move {
            (
                id,
                self.data_plane
                    .ask(|reply| gemel_node::engine::Request::RollbackBytes(id, None, reply))
                    .await
                    .unwrap_or(0),
            )
        });
        let left = tokio::time::timeout(REPORT_TIMEOUT, futures::future::join_all(left)).await;
        let left_snapshots = match &report {
            Some(report) => self.policies.left_snapshots(report).await,
            None => Default::default(),
        };
        NodeFacts {
            left_snapshots,
            promised_bytes: left.unwrap_or_default().into_iter().collect(),
            claims,
            has_left_quorum: self.core.quorum().is_some_and(|quorum| quorum.status().view.failure.is_some()),
            applied_index,
            pool: report.map(|report| PoolFacts::of(&report, &self.data_plane.outlook())),
            without_source: self.migrations.without_source(),
            lacks_witness: !self.members.is_witness_reachable(),
        }
    }

    /// The facts of the site, from both nodes' reports and the sessions that were last seen.
    pub async fn facts(&self, own: NodeFacts, other: Option<NodeFacts>) -> Facts {
        if let Some((quorum, other)) = self.core.quorum().zip(other.as_ref()) {
            quorum.state_becomes(REPORT_TIMEOUT, |state| state.applied_index() >= other.applied_index).await;
        }
        let mut facts = Facts::new(self.core.state(), now_ms());
        facts.is_linked = self.core.are_all_reachable();
        facts.nodes.retain(|node, _| self.core.is_reachable(node) || self.core.witness_reaches_other_node());
        for (node, known) in &mut facts.nodes {
            *known = if *node == self.core.node { own.clone() } else { other.clone().unwrap_or_default() };
        }
        let peers = self.core.quorum().map(|quorum| quorum.status().peers.clone()).unwrap_or_default();
        let witness =
            peers.iter().find(|peer| peer.kind == SeatKind::Witness && self.core.is_in_service(&peer.name));
        facts.witness = witness.map(|peer| peer.name.clone());
        facts.sessions = self.hosts.session_facts(&facts.state).into();
        facts
    }

    /// What this node's services have seen.
    pub(super) fn observations(&self, state: &ControlState, report: &EngineReport) -> Observations {
        let power = self.power().and_then(|power| power.matter(self.core.node.as_str()));
        let power = power.map(|PowerAlert { is_silence, is_error, message, action }| Trouble::Power {
            is_silent: is_silence,
            is_low: is_error,
            message,
            action,
        });
        let mut troubles = Vec::from_iter(self.inventory.trouble(state));
        let is_mirror_down = self.findings(&mut troubles);
        troubles.extend(self.jobs.troubles(state));
        troubles.extend(self.imports.troubles(state));
        troubles.extend(self.policies.troubles(state));
        troubles.extend(self.retention.trouble());
        troubles.extend(self.snapshots.unquiesced_volumes(state));
        troubles.extend(self.hosts.troubles(state));
        troubles.extend(self.observed.differences.lock().troubles(now_ms()));
        troubles.extend(self.observed.missing_links.lock().troubles());
        troubles.extend(power);
        troubles.extend(self.lost_caches());
        troubles.extend(self.migrations.troubles(state));
        troubles.extend(self.disks.troubles(&report.pool));
        troubles.extend(self.snapshots.quiesced_hosts(state));
        let nodes = state.nodes().map(|(node, _)| node).filter(|node| self.core.is_reachable(node));
        Observations {
            uptime: self.started.elapsed(),
            is_stopping: self.data_plane.is_stopping(),
            scrub: ScrubAge::of(&report.pool.scrub, self.scrub_interval_days, now_ms()),
            windows: self.retention.window_faults(),
            unreadable_chap: self.secrets.unreadable_chap(),
            lacks_source: self
                .migrations
                .without_source()
                .iter()
                .filter_map(|id| state.volume_by_id(*id))
                .any(|record| record.redundancy == Redundancy::Mirrored),
            unopened: self.volumes.unopened(state),
            stop_warnings: nodes.map(|node| (node.clone(), self.hosts.stop_warning(state, node))).collect(),
            faults: self.core.events.faults().all(),
            replication: self.remotes.replication_activities(),
            divergences: self.divergences(state),
            differences: self.verifications.differences(),
            is_mirror_down,
            troubles,
        }
    }

    /// The notices of the cluster and of this node.
    pub fn notices(&self) -> Vec<Attention> {
        let pool = self.data_plane.outlook();
        let lacks_parity = self.wants_double_parity.unwrap_or(pool.is_large) && pool.parity[0] == 1;
        let own = notices_of_node(&self.core.node, lacks_parity, &self.core.events.faults().all());
        let windows =
            Vec::from_iter(shortened_windows(self.core.node.as_str(), &self.retention.shortened_windows()));
        let observed = self.with_view(&EngineReport::default(), |view| view.notices());
        [notices_of_site(&self.core.state(), now_ms()), own, windows, observed].concat()
    }
}
