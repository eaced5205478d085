//! Pool expansion and the volumes' tier policies: validates the requests, and converts the data plane's answers to
//! protocol messages. The data plane decides whether the disks are suitable.

use super::Disks;
use crate::control::Refusal;
use crate::control::gate::warn;
use gemel_message::message;
use gemel_node::engine::{DiskReport, DiskState, ExpandRequest, FastTierReport, Request};
use gemel_plan::disks::absolute;
use gemel_rpc::management as messages;

impl Disks {
    /// Expands the pool, or only plans that.
    ///
    /// `peer` is the other node's pool, if there is another node and it is reachable.
    pub async fn expand_pool(
        &self,
        request: messages::ExpandPoolRequest,
        peer: Option<messages::Pool>,
    ) -> Result<messages::PoolExpansion, Refusal> {
        let wanted = ExpandRequest {
            paths: request.paths.iter().map(|path| absolute(path)).collect::<Result<_, _>>()?,
            is_fast: request.fast,
            force: request.force,
            is_dry_run: request.dry_run,
        };
        let _change_lock = self.core.change_lock().await;
        self.check_not_source(wanted.paths.clone()).await?;
        let expand = |reply| Request::ExpandPool(wanted, request.parity, reply);
        let plan = self.data_plane.ask(expand).await?;
        if request.dry_run && request.paths.is_empty() {
            let report = self.data_plane.report().await?;
            for path in outgrown_spares(&report.pool.disks) {
                warn(message!("pool-expansion-outgrows-spare", path));
            }
        }
        let limiting = peer.filter(|pool| pool.limits(plan.capacity_bytes.1)).unwrap_or_default();
        Ok(messages::PoolExpansion {
            node: self.core.node.to_string(),
            dry_run: request.dry_run,
            disks_before: plan.disks.0,
            disks_after: plan.disks.1,
            fast_disks_before: plan.fast_disks.0,
            fast_disks_after: plan.fast_disks.1,
            capacity_before_bytes: plan.capacity_bytes.0,
            capacity_after_bytes: plan.capacity_bytes.1,
            fast_before_bytes: plan.fast_bytes.0,
            fast_after_bytes: plan.fast_bytes.1,
            restripe_bytes: plan.restripe_bytes,
            unused_bytes: plan.unused_bytes,
            moves_map: false,
            raises_format: false,
            parity_before: plan.parity.0,
            parity_after: plan.parity.1,
            limiting_node: limiting.node,
            limiting_capacity_bytes: limiting.capacity_bytes,
        })
    }
}

/// The paths of the spares that are smaller than every member of their tier.
fn outgrown_spares(disks: &[DiskReport]) -> impl Iterator<Item = &str> {
    let is_outgrown = move |spare: &&DiskReport| {
        let members = disks.iter().filter(|disk| disk.slot.is_some() && disk.is_fast == spare.is_fast);
        spare.state == DiskState::Spare && members.map(|disk| disk.size_bytes).min() > Some(spare.size_bytes)
    };
    disks.iter().filter(is_outgrown).map(|spare| spare.path.as_str())
}

/// The protocol message for a pool's fast tier.
pub(super) fn fast_tier_message(tier: FastTierReport) -> messages::FastTier {
    let read_bytes = tier.fast_read_bytes.saturating_add(tier.capacity_read_bytes);
    messages::FastTier {
        capacity_bytes: tier.capacity_bytes,
        used_bytes: tier.used_bytes,
        writable: tier.is_writable,
        fast_read_bytes: tier.fast_read_bytes,
        capacity_read_bytes: tier.capacity_read_bytes,
        hit_percent: gemel_rpc::pool::percent(tier.fast_read_bytes, read_bytes),
        promoted_bytes: tier.promoted_bytes,
        demoted_bytes: tier.demoted_bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hit_rate_is_unknown_before_the_first_read() {
        assert_eq!(fast_tier_message(FastTierReport::default()).hit_percent, None);
        let tier = FastTierReport { fast_read_bytes: 3, capacity_read_bytes: 1, ..FastTierReport::default() };
        assert_eq!(fast_tier_message(tier).hit_percent, Some(75));
    }
}
