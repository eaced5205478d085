//! Begins a group rollback and waits for its end. The workers of both nodes carry it out, with or without the caller.

use std::time::{Duration, Instant};

use super::{Groups, abridged, members, new_number};
use crate::control::{Refusal, now_ms};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::group::{Ending, GroupCommand, Phase, RollbackPlan};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;
use gemel_node::peer_clients::PeerClients;
use gemel_rpc::management::{GetGroupSourcesRequest, RollBackGroupRequest, RollBackGroupResponse};
use gemel_rpc::time::show as show_time;

impl Groups {
    /// The other node, if only that one has a current copy of a volume, and can count what its rollback writes.
    pub fn node_for_rollback(&self, request: &RollBackGroupRequest) -> Option<NodeName> {
        let state = self.core.state();
        let mut records = request.volumes.iter().filter_map(|name| state.volume(&name.parse().ok()?));
        let elsewhere = records.find(|record| !record.in_sync.contains(&self.core.node))?;
        Some(elsewhere.primary.clone()).filter(|node| !request.abandon && self.core.is_reachable(node))
    }

    /// Rolls all volumes back, or none.
    pub async fn roll_back(
        &self,
        request: RollBackGroupRequest,
        others: Option<&PeerClients>,
    ) -> Result<RollBackGroupResponse, Refusal> {
        self.core.refresh().await?;
        let RollBackGroupRequest { volumes, snapshot, at_ms, force, discard, abandon, selected_by } = request;
        let records =
            members(&volumes)?.iter().map(|name| self.core.record_of(name)).collect::<Result<Vec<_>, _>>()?;
        if u8::from(!snapshot.is_empty()) + u8::from(at_ms.is_some()) + u8::from(abandon) != 1 {
            return Err(Refusal::Invalid(message!("group-target-required")));
        }
        if abandon {
            return self.abandon(&records).await;
        }
        let wanted = GetGroupSourcesRequest {
            volume_ids: records.iter().map(|record| record.id.0).collect(),
            snapshots: vec![snapshot; records.len()],
            at_ms,
            // A rollback would truncate a larger snapshot just as a clone would.
            for_clones: true,
            ..Default::default()
        };
        let sources = self.sources(&wanted, others).await?;
        self.check_absent(&wanted, &sources, &selected_by)?;
        if let Some((record, used)) =
            records.iter().zip(&sources).find(|(_, source)| source.sessions > 0 && !force)
        {
            let (volume, sessions) = (&record.name, used.sessions);
            return Err(Refusal::Impossible(message!("rollback-volume-has-sessions", volume, sessions)));
        }
        let (taken_ms, target_name) = sources
            .iter()
            .map(|source| (source.point.taken_unix_ms, source.name.clone()))
            .max()
            .unwrap_or_default();
        let targets =
            records.iter().zip(&sources).map(|(record, source)| (record.id, source.point.version)).collect();
        let (id, undo_name) = (new_number()?, format!("before-rollback-{}", show_time(now_ms())));
        let undo_snapshot = if discard { String::new() } else { undo_name.clone() };
        let begin =
            GroupCommand::Begin(id, RollbackPlan { targets, target_name, undo_name, discard }).into_command();
        self.core.check(begin.clone())?;
        for record in &records {
            self.core.end_formatting(&record.name).await?;
            if discard {
                self.core
                    .announce_discard(record.id, message!("impact-contents-discarded", volume = record.name));
            }
        }
        let targets = Vec::from_iter(sources.iter().map(|source| source.point.version));
        self.snapshots.approve_rewriting(&records, &targets, discard).await?;
        self.core.change(begin).await?;
        self.wait_for_end(id).await?;
        self.data_plane.catch_up().await?;
        Ok(RollBackGroupResponse { volumes, taken_ms, undo_snapshot })
    }

    async fn wait_for_end(&self, id: u64) -> Result<(), Refusal> {
        let began = Instant::now();
        while began.elapsed() < MAX_WAIT {
            match self.core.state().ending_of(id).cloned() {
                Some(Ending::Done) => return Ok(()),
                Some(Ending::Cancelled(reason)) => {
                    return Err(Refusal::Impossible(message!("group-rollback-cancelled", reason)));
                }
                Some(Ending::Abandoned) => {
                    return Err(Refusal::Unknown(message!("group-rollback-given-up")));
                }
                None => tokio::time::sleep(POLL).await,
            }
        }
        Err(Refusal::Unknown(message!("group-rollback-unfinished")))
    }

    /// Needs all volumes of the rollback, because it affects them all. Returns those that are known to be rolled back.
    async fn abandon(&self, records: &[VolumeRecord]) -> Result<RollBackGroupResponse, Refusal> {
        let state = self.core.state();
        let found = records
            .iter()
            .find_map(|record| state.group_rollbacks().get_key_value(&state.group_rollback_of(record.id)?));
        let (id, rollback) = found.ok_or_else(|| Refusal::NotFound(message!("group-rollback-not-found")))?;
        let all = Vec::from_iter(
            state.live_volumes().filter(|record| rollback.plan.targets.contains_key(&record.id)),
        );
        if let Some(other) = all.iter().find(|record| records.iter().all(|named| named.id != record.id)) {
            return Err(Refusal::Invalid(message!("group-member-left-out", volume = other.name)));
        }
        self.core.change(GroupCommand::Abandon(*id).into_command()).await?;
        self.data_plane.catch_up().await?;
        let undo_snapshot = rollback.plan.undo_name.clone();
        let volumes = abridged(all.iter().map(|record| &record.name));
        let message = message!("group-rollback-abandoned", volumes, previous = undo_snapshot);
        self.core.events.log_warning("volume-rolled-back", message, &[]);
        let done = all
            .iter()
            .filter(|record| rollback.phase == Phase::Committed && !rollback.waiting.contains(&record.id));
        Ok(RollBackGroupResponse {
            volumes: done.map(|record| record.name.to_string()).collect(),
            taken_ms: 0,
            undo_snapshot,
        })
    }
}

/// Longer than a rollback may take to prepare.
const MAX_WAIT: Duration = Duration::from_secs(25);
const POLL: Duration = Duration::from_millis(10);
