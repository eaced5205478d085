//! Waits for the end of a group rollback. The workers of both nodes carry it out, with or without the caller.

use std::time::{Duration, Instant};

use super::Groups;
use crate::control::Refusal;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::group::Ending;
use gemel_message::message;
use gemel_plan::groups::GroupRollback;
use gemel_rpc::management::{RollBackGroupRequest, RollBackGroupResponse};

impl Groups {
    /// The other node, if only that one has a current copy of a volume, and can count what its rollback writes.
    pub fn node_for_rollback(&self, request: &RollBackGroupRequest) -> Option<NodeName> {
        let state = self.core.state();
        let mut records = request.volumes.iter().filter_map(|name| state.volume(&name.parse().ok()?));
        let elsewhere = records.find(|record| !record.in_sync.contains(&self.core.node))?;
        Some(elsewhere.primary.clone()).filter(|node| !request.abandon && self.core.is_reachable(node))
    }

    pub async fn await_rollback(
        &self,
        GroupRollback(id, response): GroupRollback,
    ) -> Result<RollBackGroupResponse, Refusal> {
        if let Some(id) = id {
            self.wait_for_end(id).await?;
        }
        self.data_plane.catch_up().await.map(|()| response)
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
}

/// Longer than a rollback may take to prepare.
const MAX_WAIT: Duration = Duration::from_secs(25);
const POLL: Duration = Duration::from_millis(10);
