//! Assigns the disks of a pool that is being recreated to its tiers.
//!
//! Guarantees: each tier gets at least as many disks as it had, and none is smaller than the old pool required. A disk
//! of the old pool keeps its tier. A new disk goes to the fast tier if `pool.fast_disks` lists it, or if it can only be
//! meant for a vacant fast slot.

use gemel_array::Tier;
use gemel_message::{Message, message};
use gemel_rpc::size::show as show_size;

/// A disk for the new pool.
pub(super) struct Candidate {
    pub(super) path: String,
    pub(super) size_bytes: u64,
    /// Its tier, if its superblock or `pool.fast_disks` gives it.
    pub(super) tier: Option<Tier>,
    /// Whether a fast disk was last seen at its path.
    pub(super) is_at_fast_path: bool,
}

/// A tier of the old pool.
#[derive(Clone, Copy, Default)]
pub(super) struct FormerTier {
    pub(super) disk_count: usize,
    pub(super) needed_bytes: u64,
}

/// The tier of each candidate.
///
/// # Errors
/// What to change, if the pool would shrink or lose a tier.
pub(super) fn assign(disks: &[Candidate], [capacity, fast]: [FormerTier; 2]) -> Result<Vec<Tier>, Message> {
    let mut tiers: Vec<Option<Tier>> = disks.iter().map(|disk| disk.tier).collect();
    let count = |tiers: &[Option<Tier>], tier| tiers.iter().filter(|known| **known == tier).count();
    let vacant = |tiers: &[Option<Tier>]| fast.disk_count.saturating_sub(count(tiers, Some(Tier::Fast)));
    let are_all_fast =
        count(&tiers, Some(Tier::Capacity)) >= capacity.disk_count && count(&tiers, None) == vacant(&tiers);
    let signs: [&dyn Fn(&Candidate) -> bool; 3] =
        [&|disk| disk.size_bytes < capacity.needed_bytes, &|disk| disk.is_at_fast_path, &|_| are_all_fast];
    for is_fast in signs {
        for (index, disk) in disks.iter().enumerate() {
            if tiers[index].is_none() && vacant(&tiers) > 0 && is_fast(disk) {
                tiers[index] = Some(Tier::Fast);
            }
        }
    }
    let tiers: Vec<Tier> = tiers.into_iter().map(|tier| tier.unwrap_or(Tier::Capacity)).collect();
    for (tier, former, name) in [(Tier::Fast, fast, "fast"), (Tier::Capacity, capacity, "capacity")] {
        let own: Vec<_> = disks
            .iter()
            .zip(&tiers)
            .filter(|(_, disk_tier)| **disk_tier == tier)
            .map(|(disk, _)| disk)
            .collect();
        if own.len() < former.disk_count {
            let (before, after) = (former.disk_count, own.len());
            return Err(message!("pool-recreation-tier-lacks-disks", tier = name, before, after));
        }
        if let Some(small) = own.iter().find(|disk| disk.size_bytes < former.needed_bytes) {
            let (size, needed) = (show_size(small.size_bytes), show_size(former.needed_bytes));
            return Err(message!(
                "pool-recreation-disk-too-small",
                path = small.path,
                tier = name,
                size,
                needed
            ));
        }
    }
    Ok(tiers)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The old pool had two capacity disks of size 8, and two fast disks of size 2. A disk is its size, followed by `c` or
    /// `f` if its tier is known, or by `p` at a former fast path.
    fn assigned(disks: &str) -> Result<String, String> {
        let candidate = |disk: &str| Candidate {
            path: disk.to_owned(),
            size_bytes: disk[..1].parse().unwrap(),
            tier: [('c', Tier::Capacity), ('f', Tier::Fast)]
                .into_iter()
                .find(|(end, _)| disk.ends_with(*end))
                .map(|(_, tier)| tier),
            is_at_fast_path: disk.ends_with('p'),
        };
        let former = [8, 2].map(|needed_bytes| FormerTier { disk_count: 2, needed_bytes });
        let tiers = assign(&Vec::from_iter(disks.split(' ').map(candidate)), former)
            .map_err(|error| error.to_string())?;
        Ok(tiers.into_iter().map(|tier| if tier == Tier::Fast { 'f' } else { 'c' }).collect())
    }

    #[test]
    fn new_disks_take_the_tier_of_those_that_they_replace() {
        for (disks, tiers) in [
            ("2 2 8c 8c", "ffcc"),
            ("9 9 8c 8c", "ffcc"),
            ("8 2 2 8c", "cffc"),
            ("8 8 2f 2f", "ccff"),
            ("9 9p 2 8c", "cffc"),
            ("9f 9f 9p 8c", "ffcc"),
            ("8p 8p 2 2", "ccff"),
            ("2 2 8 8c 8c", "ffccc"),
        ] {
            assert_eq!(assigned(disks).as_deref(), Ok(tiers), "{disks}");
        }
    }

    #[test]
    fn a_pool_that_would_shrink_or_is_ambiguous_is_refused() {
        for (disks, problem) in [
            ("9 9 9 8c", "had 2 fast disks, and would get 0"),
            ("8f 8f 2f 2f", "had 2 capacity disks, and would get 0"),
            ("2 8 2f 2f", "disk 2 has 2B, but a capacity disk"),
            ("2 2 2 8c 8c", "disk 2 has 2B, but a capacity disk"),
            ("1f 2f 8c 8c", "disk 1f has 1B, but a fast disk"),
        ] {
            let refusal = assigned(disks).unwrap_err();
            assert!(refusal.contains(problem) && refusal.contains("pool.fast_disks"), "{disks}: {refusal}");
        }
    }
}
