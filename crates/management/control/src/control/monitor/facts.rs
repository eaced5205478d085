//! Collects the facts of the model, and the notices.

use std::sync::Arc;
use std::time::Duration;

use super::{Aged, Monitor};
use crate::control::data_plane::REPORT_TIMEOUT;
use crate::control::now_ms;
use gemel_base::runtime::Runtime;
use gemel_cluster::quorum::SeatKind;
use gemel_jobs::Job;
use gemel_model::conditions::ScrubAge;
use gemel_model::facts::{Facts, NodeFacts, PoolFacts};
use gemel_model::observations::Observations;
use gemel_node::engine::EngineReport;
use gemel_peer::runtime::ThreadRuntime;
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
            pool: report.map(|report| PoolFacts::of(&report)),
            without_source: self.migrations.without_source(),
            lacks_witness: !self.members.is_witness_reachable(),
        }
    }

    /// The facts of the site, from both nodes' reports and the sessions that were last seen.
    pub async fn facts(&self, own: NodeFacts, other: Option<NodeFacts>) -> Facts {
        if let Some((quorum, other)) = self.core.quorum().zip(other.as_ref()) {
            quorum.state_becomes(REPORT_TIMEOUT, |state| state.applied_index() >= other.applied_index).await;
        }
        let mut facts = Facts::new(self.core.state(), self.core.node.clone(), now_ms());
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

    /// The facts that the conditions need, without asking the other node.
    pub(super) fn observed_facts(&self, report: Arc<EngineReport>) -> Facts {
        let mut facts = Facts::new(self.core.state(), self.core.node.clone(), now_ms());
        let (state, now) = (&*facts.state, ThreadRuntime.now());
        let age = |since_ms: u64| Duration::from_millis(facts.now_ms.abs_diff(since_ms));
        let aged = |all: &Aged| {
            all.iter()
                .map(|(key, (message, since_ms))| (key.clone(), (message.clone(), age(*since_ms))))
                .collect()
        };
        let nodes = state.nodes().map(|(node, _)| node).filter(|node| self.core.is_reachable(node));
        let groups = gemel_jobs::group_rollback::jobs(state, &self.core.progress);
        let lasted = |job: &Job| now.since(self.core.progress.since(job.id).unwrap_or(now));
        let mut own = Observations {
            quorum: self.core.quorum().map(|quorum| quorum.status()),
            uptime: self.started.elapsed(),
            is_stopping: self.data_plane.is_stopping(),
            lost_writes: aged(&self.lost_caches()),
            errors: self.core.events.last_errors().all(),
            power: self.power(),
            state_dir: self.core.records.path().to_owned(),
            differing_settings: aged(&self.observed.differences.lock()),
            single_links: self.observed.missing_links.lock().durations(),

            scrub: ScrubAge::of(&report.pool.scrub, self.scrub_interval_days, facts.now_ms),
            wants_double_parity: self.wants_double_parity,
            found: self.inventory.unadopted(state),
            differences: self.verifications.differences(),
            board: self.jobs.board.lock().clone(),
            board_time: now,
            group_rollbacks: groups
                .map(|job| (lasted(&job), job))
                .map(|(lasted, job)| (job, lasted))
                .collect(),
            migrations: self.migrations.running(state),
            abandoned_imports: self.imports.abandoned(),
            windows: self.retention.window_faults(),
            shortened_windows: self.retention.shortened_windows(),
            policy_errors: self.policies.errors(state),
            unquiesced: self.snapshots.unquiesced_volumes(state),
            resume_error: self.snapshots.resume_error(state),
            replication: self.remotes.replication_activities(),
            divergences: self.divergences(state),
            unreadable_chap: self.secrets.unreadable_chap(),
            stop_warnings: nodes.map(|node| (node.clone(), self.hosts.stop_warning(state, node))).collect(),
            report,
            ..self.hosts.observations(state)
        };
        self.observed.findings.lock().add_to(&mut own);
        facts.sessions = self.hosts.session_facts(state).into();
        facts.nodes.entry(self.core.node.clone()).or_default().without_source =
            self.migrations.without_source();
        facts.own = own.into();
        facts
    }

    /// The notices of the cluster and of this node. They need no new report of the data plane.
    pub fn notices(&self) -> Vec<Attention> {
        self.observed_facts(self.data_plane.last_report().into()).notices()
    }
}
