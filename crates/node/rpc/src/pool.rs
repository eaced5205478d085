//! Describes pool expansions, restripes and tiers in the words that the command line and the console share, and decides
//! which pool of a pair limits mirrored volumes.

use gemel_message::{Message, message};

use super::management::{
    Disk, DiskState, ExpandPoolRequest, FastTier, Pool, PoolExpansion, PoolState, Rebuild, Status,
};
use super::size::show as size;
use super::time::show_duration;

impl PoolExpansion {
    /// What the expansion that `request` asks for does, one fact a line.
    pub fn plan(&self, request: &ExpandPoolRequest) -> Vec<Message> {
        let paths = request.paths.join(", ");
        let mut lines = vec![match (request.paths.is_empty(), request.fast) {
            (true, _) => message!("expansion-takes-grown-space"),
            (false, false) => message!("expansion-adds-disks", paths),
            (false, true) => message!("expansion-adds-fast-disks", paths),
        }];
        lines
            .extend((request.force && !request.paths.is_empty()).then(|| message!("expansion-erases-disks")));
        lines.extend(self.changes());
        if self.parity_after == 2 && self.parity_before < 2 && (!request.fast || self.fast_disks_before > 0) {
            lines.push(message!("expansion-converts"));
            lines.extend(
                (!request.fast && self.fast_disks_before > 0)
                    .then(|| message!("expansion-leaves-fast-parity")),
            );
        }
        if self.restripe_bytes > 0 {
            lines.push(message!("expansion-restripes", size = size(self.restripe_bytes)));
        }
        if self.unused_bytes > 0 {
            lines.push(message!("expansion-leaves-unused", size = size(self.unused_bytes)));
        }
        lines.push(message!("expansion-is-permanent"));
        lines.extend(self.limit_note());
        lines
    }

    /// The numbers of disks and the sizes that change. The capacity is always included.
    pub fn changes(&self) -> Vec<Message> {
        let mut lines = Vec::new();
        if self.disks_before != self.disks_after {
            lines.push(message!("expansion-disks", from = self.disks_before, to = self.disks_after));
        }
        if self.parity_after == 2 && self.parity_before < 2 {
            lines.push(message!("expansion-parity", from = self.parity_before, to = self.parity_after));
        }
        let (from, to) = (size(self.capacity_before_bytes), size(self.capacity_after_bytes));
        lines.push(match self.capacity_before_bytes == self.capacity_after_bytes {
            true => message!("expansion-capacity-unchanged", size = to),
            false => message!("expansion-capacity", from, to),
        });
        if self.fast_disks_before != self.fast_disks_after {
            let (from, to) = (self.fast_disks_before, self.fast_disks_after);
            lines.push(message!("expansion-fast-disks", from, to));
        }
        if self.fast_before_bytes != self.fast_after_bytes {
            let (from, to) = (size(self.fast_before_bytes), size(self.fast_after_bytes));
            lines.push(message!("expansion-fast-tier", from, to));
        }
        lines
    }

    /// The note that the other node's pool limits mirrored volumes, if it does.
    pub fn limit_note(&self) -> Option<Message> {
        (!self.limiting_node.is_empty())
            .then(|| limit_note(&self.limiting_node, self.limiting_capacity_bytes))
    }
}

impl Status {
    /// The pool that limits mirrored volumes, if the pools differ enough in capacity.
    pub fn limiting_pool(&self) -> Option<&Pool> {
        let largest = self.pools.iter().map(|pool| pool.capacity_bytes).max()?;
        self.pools.iter().find(|pool| pool.limits(largest))
    }

    /// The note that one node's pool limits mirrored volumes, if one does.
    pub fn limit_note(&self) -> Option<Message> {
        self.limiting_pool().map(|pool| limit_note(&pool.node, pool.capacity_bytes))
    }
}

impl Pool {
    /// Whether this pool is online and more than 1 % smaller than a pool of `other_bytes`.
    pub fn limits(&self, other_bytes: u64) -> bool {
        self.state() != PoolState::Offline
            && self.capacity_bytes > 0
            && other_bytes.saturating_sub(self.capacity_bytes) > other_bytes / 100
    }

    /// Its double parity, its restripe, its compression, its fast tier and its hard disks, one fact a line. Empty for a pool that has none of them.
    pub fn notes(&self) -> Vec<Message> {
        let mut lines = Vec::from_iter(self.parity_note());
        lines.extend(self.restripe.as_ref().map(|restripe| restripe_note(restripe, &self.disks)));
        lines.extend(self.compression.as_ref().map(compression_note));
        if let Some(tier) = &self.fast_tier {
            lines.push(fast_tier_note(tier));
            lines.extend((!tier.writable).then(|| message!("pool-note-fast-tier-suspended")));
        }
        lines.extend((self.hard_disks == Some(true)).then(|| message!("pool-note-hard-disks")));
        lines
    }

    /// Like [`Self::notes`], but also says if no hard disks were detected, and describes the read cache.
    pub fn details(&self) -> Vec<Message> {
        let mut lines = self.notes();
        lines.extend((self.hard_disks == Some(false)).then(|| message!("pool-note-no-hard-disks")));
        lines.extend(self.read_cache.as_ref().map(cache_note));
        lines
    }

    fn parity_note(&self) -> Option<Message> {
        let is_mixed = self.fast_tier.is_some() && self.parity != Some(self.fast_parity);
        (self.parity == Some(2) || self.fast_parity == 2).then(|| match self.redundancy.unwrap_or(0) {
            _ if self.converting => message!("pool-note-converting"),
            _ if is_mixed && self.fast_parity == 2 => message!("pool-note-double-parity-fast-only"),
            _ if is_mixed => message!("pool-note-double-parity-not-fast"),
            count => message!("pool-note-double-parity", count),
        })
    }
}

/// `part` as a percentage of `whole`, rounded down and at most 100. `None` if `whole` is zero.
pub fn percent(part: u64, whole: u64) -> Option<u32> {
    let percent = (u128::from(part.min(whole)) * 100).checked_div(u128::from(whole))?;
    u32::try_from(percent).ok()
}

fn limit_note(node: &str, capacity_bytes: u64) -> Message {
    message!("pool-note-limits-mirroring", node, capacity = size(capacity_bytes))
}

/// The size of some data divided by the space that it takes, in percent.
pub fn ratio_percent(stored_bytes: u64, saved_bytes: u64) -> u32 {
    u32::try_from(100 + u128::from(saved_bytes) * 100 / u128::from(stored_bytes.max(1))).unwrap_or(u32::MAX)
}

/// Such a ratio for people: `2.24x`.
pub fn show_ratio(percent: u32) -> String {
    format!("{}.{:02}x", percent / 100, percent % 100)
}

fn compression_note(compression: &crate::management::PoolCompression) -> Message {
    let (ratio, saved) = (show_ratio(compression.ratio_percent), size(compression.saved_bytes));
    match size(compression.pending_bytes) {
        _ if compression.pending_bytes == 0 => message!("pool-note-compression", ratio, saved),
        pending if compression.running => message!("pool-note-compression-running", ratio, saved, pending),
        pending => message!("pool-note-compression-pending", ratio, saved, pending),
    }
}

fn restripe_note(restripe: &Rebuild, disks: &[Disk]) -> Message {
    let percent = percent(restripe.done_bytes, restripe.total_bytes).unwrap_or(0);
    let (total, rate) = (size(restripe.total_bytes), size(restripe.bytes_per_second));
    let lacking = disks.iter().filter(|disk| disk.state() != DiskState::Ok).find_map(|disk| disk.slot);
    match (restripe.remaining_seconds.map(show_duration), lacking) {
        (Some(left), _) => message!("pool-note-restripe-estimate", percent, total, rate, left),
        (None, Some(slot)) => message!("pool-note-restripe-paused", percent, total, slot),
        (None, None) => message!("pool-note-restripe", percent, total),
    }
}

fn cache_note(cache: &crate::management::ReadCache) -> Message {
    let (used, capacity) = (size(cache.used_bytes), size(cache.capacity_bytes));
    match cache.hit_percent {
        Some(percent) => message!("pool-note-cache-hit-rate", used, capacity, percent),
        None => message!("pool-note-cache", used, capacity),
    }
}

fn fast_tier_note(tier: &FastTier) -> Message {
    let (used, capacity) = (size(tier.used_bytes), size(tier.capacity_bytes));
    match tier.hit_percent {
        Some(percent) => message!("pool-note-fast-tier-hit-rate", used, capacity, percent),
        None => message!("pool-note-fast-tier", used, capacity),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(lines: &[Message]) -> Vec<&str> {
        lines.iter().map(Message::as_str).collect()
    }

    #[test]
    fn a_restripe_without_an_estimate_names_the_disk_that_it_waits_for() {
        let is_paused = |state: DiskState, remaining_seconds| {
            let disk = Disk { slot: Some(2), state: state.into(), ..Disk::default() };
            restripe_note(&Rebuild { remaining_seconds, ..Rebuild::default() }, &[disk])
                .contains("paused until disk 2 is")
        };
        assert!(is_paused(DiskState::Failed, None) && is_paused(DiskState::Rebuilding, None));
        // A shrink goes on without a disk that is leaving.
        assert!(!is_paused(DiskState::Failed, Some(60)) && !is_paused(DiskState::Ok, None));
    }

    #[test]
    fn a_plan_names_every_consequence() {
        let paths = vec!["/dev/sde".to_owned(), "/dev/sdf".to_owned()];
        let request = ExpandPoolRequest { paths, force: true, ..ExpandPoolRequest::default() };
        let expansion = PoolExpansion {
            disks_before: 4,
            disks_after: 6,
            capacity_before_bytes: 3 << 40,
            capacity_after_bytes: 5 << 40,
            restripe_bytes: 2 << 40,
            unused_bytes: 200 << 30,
            limiting_node: "b".to_owned(),
            limiting_capacity_bytes: 3 << 40,
            ..PoolExpansion::default()
        };
        assert_eq!(
            text(&expansion.plan(&request)),
            [
                "add to the pool: /dev/sde, /dev/sdf",
                "any data on these disks is destroyed",
                "disks: from 4 to 6",
                "capacity: from 3T to 5T, available at once",
                "2T of existing data is restriped across all disks in the background, at the rebuild priority",
                "200G stays unused, because each disk is used only up to the size of the smallest",
                "volumes stay online and keep their redundancy; the expansion cannot be cancelled",
                "the pool on node b limits mirrored volumes to 3T: expand it with `gemel pool expand DISK… --node b`",
            ]
        );
    }

    #[test]
    fn a_fast_tier_adds_no_capacity() {
        let expansion = PoolExpansion {
            fast_disks_after: 2,
            fast_after_bytes: 400 << 30,
            capacity_before_bytes: 3 << 40,
            capacity_after_bytes: 3 << 40,
            ..PoolExpansion::default()
        };
        assert_eq!(
            text(&expansion.changes()),
            ["capacity: 3T, unchanged", "fast disks: from 0 to 2", "fast tier: from 0B to 400G"]
        );
    }

    #[test]
    fn the_smaller_pool_limits_only_beyond_one_percent() {
        let limiting = |pools: &[(u64, PoolState)]| {
            let pools = ["a", "b"].into_iter().zip(pools).map(|(node, (capacity_bytes, state))| Pool {
                node: node.to_owned(),
                capacity_bytes: *capacity_bytes,
                state: (*state).into(),
                ..Pool::default()
            });
            let status = Status { pools: pools.collect(), ..Status::default() };
            status.limiting_pool().map(|pool| pool.node.clone())
        };
        use PoolState::{Degraded, Offline, Ok};
        assert_eq!(limiting(&[(1000, Ok), (989, Ok)]).as_deref(), Some("b"));
        assert_eq!(limiting(&[(500, Degraded), (1000, Ok)]).as_deref(), Some("a"));
        assert_eq!(limiting(&[(1000, Ok), (990, Ok)]), None);
        assert_eq!(limiting(&[(1000, Ok), (500, Offline)]), None);
        assert_eq!(limiting(&[(1000, Ok)]), None);
        assert_eq!(limiting(&[]), None);
    }

    #[test]
    fn notes_cover_the_restripe_the_fast_tier_and_hard_disks() {
        let mut pool = Pool { hard_disks: Some(false), ..Pool::default() };
        assert!(pool.notes().is_empty());
        assert_eq!(text(&pool.details()), ["hard disks: none detected"]);
        pool.hard_disks = Some(true);
        pool.restripe = Some(Rebuild {
            total_bytes: 4 << 40,
            done_bytes: 1 << 40,
            bytes_per_second: 200 << 20,
            remaining_seconds: Some(15_780),
        });
        let (capacity_bytes, used_bytes) = (400 << 30, 100 << 30);
        pool.fast_tier =
            Some(FastTier { capacity_bytes, used_bytes, hit_percent: Some(93), ..FastTier::default() });
        assert_eq!(
            text(&pool.details()),
            [
                "restriping: 25 % of 4T, 200M/s, about 4h23m left",
                "fast tier: 100G of 400G used, hit rate 93 %",
                "fast tier suspended: it lacks redundancy, so new writes and its data go to the capacity tier",
                "hard disks: detected",
            ]
        );
    }
}
