//! The fast tier's protocol message.

use gemel_node::engine::FastTierReport;
use gemel_rpc::management as messages;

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
