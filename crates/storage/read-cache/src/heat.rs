//! Which regions of the volumes are read often: a count-min sketch whose counters are halved regularly.
//!
//! The threshold for *hot* rises until the hot regions fit on the fast tier, so that they do not displace each other. It
//! takes 16 to 32 bytes for each MiB of the fast tier, at most 32 MiB, and starts empty after a restart.

use gemel_base::units::{BlockAddress, VolumeId};

/// The unit of promotion: 1 MiB.
pub const REGION_BLOCKS: u64 = 256;

/// [`REGION_BLOCKS`] blocks of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Region {
    pub volume: VolumeId,
    pub first: BlockAddress,
}

impl Region {
    /// The region of a block.
    pub fn of(volume: VolumeId, address: BlockAddress) -> Self {
        Self { volume, first: BlockAddress(address.0 / REGION_BLOCKS * REGION_BLOCKS) }
    }
}

/// The read counts.
#[derive(Default)]
pub struct Heat {
    /// Each region has two of them.
    counters: Vec<u8>,
    /// The number of regions that fit on the fast tier.
    capacity: u64,
    /// Reads since the counters were halved.
    reads: u64,
    threshold: u8,
}

impl Heat {
    /// Starts over if the number of regions that fit on the fast tier has changed.
    pub fn resize(&mut self, regions: u64) {
        let capacity = regions.max(1);
        if capacity != self.capacity {
            let length = (capacity * 16).next_power_of_two().clamp(1 << 10, 1 << 25) as usize;
            *self = Self { counters: vec![0; length], capacity, reads: 0, threshold: MIN_THRESHOLD };
        }
    }

    /// Counts a read. Returns whether the region is hot.
    pub fn note_read(&mut self, region: Region) -> bool {
        self.reads += 1;
        if self.reads >= READS_PER_REGION * self.capacity {
            self.decay();
        }
        let count = self.count(region).saturating_add(1);
        for index in self.indexes(region) {
            self.counters[index] = self.counters[index].max(count);
        }
        count >= self.threshold
    }

    /// Whether the region was hot recently. Its counters may have been halved since.
    pub fn is_warm(&self, region: Region) -> bool {
        self.count(region) >= self.threshold / 2
    }

    fn count(&self, region: Region) -> u8 {
        let [one, other] = self.indexes(region);
        self.counters[one].min(self.counters[other])
    }

    fn indexes(&self, region: Region) -> [usize; 2] {
        let key = (u64::from(region.volume.0) << 40) ^ (region.first.0 / REGION_BLOCKS);
        let hash = key.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let hash = (hash ^ hash >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        [hash >> 38, hash >> 12].map(|bits| bits as usize & (self.counters.len() - 1))
    }

    fn decay(&mut self) {
        let mut histogram = [0u64; 256];
        for counter in &mut self.counters {
            histogram[usize::from(*counter)] += 1;
            *counter /= 2;
        }
        // A quarter of the tier is left for new writes and the map.
        let (mut hot, max_counters) = (0, 2 * self.capacity * 3 / 4);
        let overflows = |count: &u8| {
            hot += histogram[usize::from(*count)];
            hot > max_counters
        };
        let too_low = (MIN_THRESHOLD..=u8::MAX).rev().find(overflows);
        (self.reads, self.threshold) = (0, too_low.map_or(MIN_THRESHOLD, |count| count.saturating_add(1)));
    }
}

const MIN_THRESHOLD: u8 = 4;
/// The counters are halved after this many reads for each region that fits on the fast tier.
const READS_PER_REGION: u64 = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_testkit::random::Random;

    /// The regions below each of `limits` that are hot at their last read, of 100,000 reads that `choose` spreads.
    fn hot_below<const N: usize>(limits: [u64; N], choose: impl Fn(&Random) -> u64) -> [usize; N] {
        let (mut heat, random, mut hot) =
            (Heat::default(), Random::new(1), std::collections::BTreeMap::new());
        heat.resize(1000);
        for number in (0..100_000).map(|_| choose(&random)) {
            hot.insert(number, heat.note_read(Region::of(VolumeId(1), BlockAddress(number * REGION_BLOCKS))));
        }
        limits.map(|limit| hot.range(..limit).filter(|(_, is_hot)| **is_hot).count())
    }

    #[test]
    fn a_working_set_that_fits_is_hot_and_the_rest_is_not() {
        let skewed =
            |random: &Random| if random.below(10) > 0 { random.below(600) } else { random.below(20_000) };
        let [working_set, all] = hot_below([600, 20_000], skewed);
        assert!(working_set == 600 && all < 700, "{working_set} and {all}");
    }

    #[test]
    fn no_more_is_hot_than_fits() {
        let [hot] = hot_below([3000], |random| random.below(3000));
        assert!(hot < 1000, "{hot}");
    }
}
