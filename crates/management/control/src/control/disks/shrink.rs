//! Takes disks out of this node's pool.

use super::Disks;
use crate::control::Refusal;
use crate::control::core::{find, mirrored};
use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::migration::Phase;
use gemel_message::message;
use gemel_model::impact::Change;
use gemel_model::space::copying_floor;
use gemel_node::engine::Request;
use gemel_rpc::management::{Plan, ShrinkPoolRequest};
use gemel_rpc::size::show;
use gemel_rpc::text::plan;

impl Disks {
    /// Checks that the data fits the other disks, and begins to move it there.
    pub async fn shrink_pool(&self, request: ShrinkPoolRequest) -> Result<Plan, Refusal> {
        let (node, state) = (&self.core.node, self.core.state());
        if request.disks.is_empty() {
            return Err(Refusal::Invalid(message!("shrink-no-disks")));
        }
        // The pool does not hold all that it must yet.
        if let Some(record) = mirrored(&state).find(|record| !record.in_sync.contains(node)) {
            return Err(Refusal::Impossible(message!("shrink-waits-for-resync", volume = record.name, node)));
        }
        let report = self.data_plane.report().await?;
        let disks = request.disks.iter().map(|disk| find(&report, disk)).collect::<Result<Vec<_>, _>>()?;
        let slots = || disks.iter().filter_map(|disk| disk.slot).collect();
        let _change_lock = self.core.change_lock().await;
        let after = self.data_plane.ask(|reply| Request::ShrinkPool(slots(), true, reply)).await?;
        self.core.approve(Change::Shrink(node.clone(), after)).await?;
        let paths = Vec::from_iter(disks.iter().map(|disk| disk.path.as_str())).join(", ");
        if !request.dry_run {
            self.data_plane.ask(|reply| Request::ShrinkPool(slots(), false, reply)).await?;
            self.core.set_ending(gemel_jobs::JobKind::Shrink, node.as_str(), "done");
            self.core.events.log_info("pool-shrinking", message!("shrink-started", node, paths), &[]);
        }
        let lines = [
            message!("shrink-plan-disks", node, paths),
            message!(
                "shrink-plan-capacity",
                before = show(report.pool.capacity_bytes),
                after = show(after),
                used = show(report.pool.used_bytes)
            ),
            message!("shrink-plan-work"),
        ];
        let fast = disks.iter().any(|disk| disk.is_fast).then(|| message!("shrink-plan-fast-tier"));
        let free_bytes = after.saturating_sub(report.pool.used_bytes + copying_floor(&state, after));
        let uncopied_bytes = uncopied_bytes(&state, node);
        let migrations = (uncopied_bytes > free_bytes).then(|| {
            message!("shrink-plan-migrations", uncopied = show(uncopied_bytes), free = show(free_bytes))
        });
        Ok(plan(lines.into_iter().chain(fast).chain(migrations), !request.dry_run))
    }
}

/// The most that migrations have yet to write to a node's pool.
fn uncopied_bytes(state: &ControlState, node: &NodeName) -> u64 {
    let copying = state.migrations().iter().filter(|(_, migration)| migration.phase == Phase::Copying);
    let blocks = copying.filter_map(|(id, migration)| {
        let record = state.volume_by_id(*id).filter(|record| record.in_sync.contains(node))?;
        Some(migration.blocks().saturating_sub(migration.position(record, node).block))
    });
    blocks.sum::<u64>() * BLOCK_SIZE as u64
}
