//! Resync coverage: which versions a replica has in each address range during a resync.
//!
//! Invariants of a partial coverage: its steps ascend, the last step extends to the end of any volume, and no step
//! claims more than is durable. So an older or coarser coverage is also valid.

use super::mutant::{self, Mutant};
use gemel_base::codec::{Reader, Writer};
use gemel_base::units::{BlockAddress, Version};

/// The versions of a volume that a node's store holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredVersions {
    /// The newest version.
    pub latest: Version,
    /// The newest version that is stored completely, along with all earlier ones.
    pub whole_through: Version,
}

impl StoredVersions {
    /// For a store that is known to have all of `latest`, for example because it was appended since the node started.
    pub fn all_through(latest: Version) -> Self {
        Self { latest, whole_through: latest }
    }

    /// For a store that recovered from an unclean shutdown and has had no append since. The newest append may be torn,
    /// because a multi-block append can span several batches of the log.
    pub fn recovered(newest: Version) -> Self {
        let is_whole = mutant::is(Mutant::TornAppendWhole);
        Self { latest: newest, whole_through: if is_whole { newest } else { newest.before() } }
    }
}

/// The version through which a replica has all writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// Complete through the latest version in its store.
    Whole,
    /// Complete through a separate version in each address range.
    Partial(Vec<CoverageStep>),
}

/// One address range of a partial coverage. It starts where the previous step ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoverageStep {
    /// End of the range (exclusive).
    pub end: BlockAddress,
    /// The version through which the range has all writes.
    pub through: Version,
}

impl Coverage {
    /// The same version everywhere.
    pub fn through(version: Version) -> Self {
        Self::Partial(vec![CoverageStep { end: VOLUME_END, through: version }])
    }

    /// Returns a partial coverage, or `None` if the steps are invalid.
    pub fn of_steps(steps: Vec<CoverageStep>) -> Option<Self> {
        let ascends = steps.is_sorted_by(|one, next| one.end < next.end);
        let reaches_the_end = steps.last().is_some_and(|last| last.end == VOLUME_END);
        let begins = steps.first().is_some_and(|first| first.end.0 > 0);
        (ascends && reaches_the_end && begins && steps.len() <= MAX_STEPS).then_some(Self::Partial(steps))
    }

    /// The steps, given that the store's latest version is `latest`.
    pub fn steps(&self, latest: Version) -> Vec<CoverageStep> {
        match self {
            Self::Whole => vec![CoverageStep { end: VOLUME_END, through: latest }],
            Self::Partial(steps) => steps.clone(),
        }
    }

    /// The newest version through which every range has all writes. This is the history that survives if the replica is
    /// forced to become primary.
    pub fn complete_through(&self, latest: Version) -> Version {
        self.steps(latest).iter().fold(latest, |common, step| common.common_with(step.through))
    }

    /// Whether a replica with this latest version lacks at most a part of that append. A replaced or outdated pool does not.
    pub(super) fn is_intact(&self, latest: Version) -> bool {
        *self == Self::Whole || (latest != Version::default() && *self == Self::through(latest.before()))
    }

    /// Returns this coverage with the blocks before `end` complete through `through`.
    pub fn raised(&self, end: BlockAddress, through: Version) -> Self {
        let Self::Partial(steps) = self else { return Self::Whole };
        if end.0 == 0 {
            return self.clone();
        }
        let mut raised = vec![CoverageStep { end, through }];
        raised.extend(steps.iter().filter(|step| step.end > end));
        while raised.len() > MAX_STEPS {
            merge_narrowest(&mut raised);
        }
        Self::Partial(raised)
    }
}

impl Coverage {
    /// Returns this coverage with nothing known of `blocks`, given that the store's latest version is `latest`.
    pub(super) fn without(&self, blocks: &std::ops::Range<u64>, latest: Version) -> Self {
        let (old, mut steps) = (self.steps(latest), Vec::new());
        for step in
            old.iter().map(|step| CoverageStep { end: step.end.min(BlockAddress(blocks.start)), ..*step })
        {
            if step.end.0 > steps.last().map_or(0, |last: &CoverageStep| last.end.0) {
                steps.push(step);
            }
        }
        steps.push(CoverageStep { end: BlockAddress(blocks.end), through: Version::default() });
        steps.extend(old.iter().filter(|step| step.end.0 > blocks.end));
        while steps.len() > MAX_STEPS {
            merge_narrowest(&mut steps);
        }
        Self::Partial(steps)
    }
}

impl Coverage {
    /// Encodes the coverage for the replica's metadata, in format version 1.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![RECORD_VERSION];
        if let Self::Partial(steps) = self {
            for step in steps {
                bytes.put_u64(step.end.0);
                bytes.put_u32(step.through.epoch);
                bytes.put_u64(step.through.sequence);
            }
        }
        bytes
    }

    /// Reverses [`Self::encode`]. `None` if the bytes are invalid or come from a newer release.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        if reader.u8().ok()? != RECORD_VERSION {
            return None;
        }
        let mut steps = Vec::new();
        while reader.remaining() > 0 {
            let end = BlockAddress(reader.u64().ok()?);
            let through = Version { epoch: reader.u32().ok()?, sequence: reader.u64().ok()? };
            steps.push(CoverageStep { end, through });
        }
        if steps.is_empty() { Some(Self::Whole) } else { Self::of_steps(steps) }
    }
}

const RECORD_VERSION: u8 = 1;

/// Merges the narrowest step, excluding the last one, into the step after it.
fn merge_narrowest(steps: &mut Vec<CoverageStep>) {
    let start = |index: usize| index.checked_sub(1).map_or(0, |before| steps[before].end.0);
    let width = |index: &usize| steps[*index].end.0 - start(*index);
    let Some(narrowest) = (0..steps.len() - 1).min_by_key(width) else { return };
    let given_up = steps.remove(narrowest);
    steps[narrowest].through = steps[narrowest].through.common_with(given_up.through);
}

/// An address past the last block of any volume.
pub const VOLUME_END: BlockAddress = BlockAddress(u64::MAX);
/// Maximum number of steps. Each interruption of a resync adds about one.
pub const MAX_STEPS: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn version(sequence: u64) -> Version {
        Version { epoch: 1, sequence }
    }

    #[test]
    fn coverage_is_raised_up_to_the_cursor() {
        let base = Coverage::through(version(5));
        let one = base.raised(BlockAddress(100), version(9));
        let step = |end, sequence| CoverageStep { end: BlockAddress(end), through: version(sequence) };
        assert_eq!(one, Coverage::Partial(vec![step(100, 9), step(u64::MAX, 5)]));
        let two = one.raised(BlockAddress(40), version(12));
        assert_eq!(two, Coverage::Partial(vec![step(40, 12), step(100, 9), step(u64::MAX, 5)]));
        assert_eq!(two.raised(BlockAddress(200), version(20)).steps(version(20)).len(), 2);
        assert_eq!(two.complete_through(version(12)), version(5));
        assert_eq!(two.raised(BlockAddress(0), version(20)), two);
        assert_eq!(two.raised(VOLUME_END, version(20)), Coverage::through(version(20)));
        assert_eq!(Coverage::Whole.raised(BlockAddress(9), version(1)), Coverage::Whole);
    }

    #[test]
    fn steps_are_bounded_and_never_claim_too_much() {
        let mut coverage = Coverage::through(version(1));
        for turn in 0..40 {
            coverage = coverage.raised(BlockAddress(1000 - turn * 10), version(10 + turn));
            let steps = coverage.steps(version(99));
            assert!(steps.len() <= MAX_STEPS);
            assert_eq!(Coverage::of_steps(steps.clone()), Some(coverage.clone()));
            assert_eq!(steps.last().unwrap().through, version(1));
            assert_eq!(Coverage::decode(&coverage.encode()), Some(coverage.clone()));
            assert!(steps.is_sorted_by(|one, next| one.through.sequence >= next.through.sequence));
        }
        assert_eq!(Coverage::of_steps(Vec::new()), None);
    }
}
