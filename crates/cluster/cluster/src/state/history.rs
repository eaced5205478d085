//! Which versions belong to a volume's current history, so that a returning replica knows what to discard before it is
//! resynced.
//!
//! A version is an epoch and a sequence number. Within an epoch, both replicas have the same versions up to the start
//! of the next epoch. Versions beyond that point reached only one node and were never acknowledged. A forced primary is
//! different: it may lack acknowledged versions of *several* epochs. The epochs' first sequence numbers cannot express
//! that, so each force records what was kept. So does a failover to, or a restart of, a node that lacks writes that
//! were already in flight when the previous epoch began (consecutive epochs of one primary can begin with writes in
//! flight).
//!
//! Sequence numbers increase along the history, across epochs. "Through (e, n)" therefore limits both components: a
//! version of an older epoch with a sequence number above n is not part of that history. A primary that continues into
//! a new epoch can have such versions in flight. Given (1, 15) followed by (2, 16), a failover to a replica at (1, 14)
//! discards both, although (1, 15) compares less than (2, 14).

use super::volume::{VolumeRecord, Watermark};
use gemel_base::units::Version;

/// What a returning replica must do with its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommonPoint {
    /// All its data belongs to the history; it only lacks newer writes.
    Everything,
    /// It discards every version whose epoch or sequence number exceeds this one's.
    Through(Watermark),
    /// It is older than the recorded epochs, so it is compared or copied in full.
    Unknown,
}

impl VolumeRecord {
    /// Where a replica whose newest version is `newest` diverges from the current history.
    pub fn common_point(&self, newest: Watermark) -> CommonPoint {
        if self.epoch_starts.keys().next().is_some_and(|first| newest.epoch < *first) && newest.epoch > 0 {
            return CommonPoint::Unknown;
        }
        let mut kept = newest;
        if let Some((_, start)) = self.epoch_starts.range(newest.epoch + 1..).next() {
            kept.sequence = kept.sequence.min(start.saturating_sub(1));
        }
        for at_fork in self.forks_after(newest.epoch) {
            kept.epoch = kept.epoch.min(at_fork.epoch);
            kept.sequence = kept.sequence.min(at_fork.sequence);
        }
        if kept == newest { CommonPoint::Everything } else { CommonPoint::Through(kept) }
    }

    /// Whether a force, or a failover recorded like one, discarded this version. It may have been acknowledged.
    pub fn has_given_up(&self, version: Version) -> bool {
        self.forks_after(version.epoch).any(|kept| !version.is_covered_by(*kept))
    }

    pub(super) fn forks_after(&self, epoch: u32) -> impl Iterator<Item = &Watermark> {
        self.forks.range(epoch.saturating_add(1)..).map(|(_, kept)| kept)
    }
}
