//! Selects the blocks that a resync copies, for each snapshot that the common point does not cover and for the current
//! view.
//!
//! Each such view is a *stage*, in ascending order. A block is copied in a stage if it has changed since the previous
//! view, or if the replica shows something there that the source does not: divergent entries, or leftovers of an
//! earlier resync. History is inserted under the snapshot's version. Writes newer than the start of the stream are
//! mirrored instead of copied. Holes are an exception: the replica's store does not record a hole that hides nothing,
//! or may forget it at any time, and the hole is then missing once history is inserted below it. So after history was
//! sent for a block, every later hole in that block is sent again, even if the replica appears to have it.
//!
//! There may be thousands of stages, and most blocks change in few or none. This invariant avoids searching each stage:
//! every snapshot here is newer than the common point. So if a view shows an entry that the common point covers, all
//! earlier views show it too, and the block has not changed in any of them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::mutant::{self, Mutant};
use gemel_base::units::Version;
use gemel_store_api::ChangedRun;

/// The views that the replica must have, by index.
pub(super) struct Stages {
    /// The common point, followed by the snapshots newer than it.
    points: Vec<Version>,
}

impl Stages {
    /// The stages after `common`, for a volume with these snapshots in ascending order.
    pub(super) fn new(snapshots: &[Version], common: Version) -> Self {
        let newer = snapshots.iter().copied().filter(|snapshot| !snapshot.is_covered_by(common));
        let newer = newer.filter(|_| !mutant::is(Mutant::HistoryStageSkipped));
        let points: Vec<Version> = std::iter::once(common).chain(newer).collect();
        match points.get(1) {
            // A snapshot from a divergent branch of the history, kept by a forced promotion: compare everything.
            Some(first) if *first < common => Self::new(snapshots, Version::default()),
            _ => Self { points },
        }
    }

    /// The common point, through which both nodes are identical.
    pub(super) fn common(&self) -> Version {
        self.points[0]
    }

    /// Index of the last stage, which is the current view.
    pub(super) fn head(&self) -> usize {
        self.points.len() - 1
    }

    /// The snapshot of a stage; `None` for the last stage.
    pub(super) fn at(&self, stage: usize) -> Option<Version> {
        self.points.get(stage + 1).copied()
    }

    /// The baseline of a stage: entries that it covers are not changes in that stage.
    pub(super) fn since(&self, stage: usize) -> Version {
        self.points[stage]
    }

    /// The first stage that may show an entry.
    pub(super) fn of(&self, entry: Version) -> usize {
        self.points[1..].partition_point(|snapshot| *snapshot < entry)
    }

    /// Whether a change on the replica is ignored, which only seeded bugs do.
    pub(super) fn is_overlooked(&self, stage: usize, run: &ChangedRun) -> bool {
        mutant::is(Mutant::ReplicaChangesKept)
            || (stage < self.head() && mutant::is(Mutant::VoidLeftInHistory))
            || (run.version <= self.since(stage) && mutant::is(Mutant::CommonPointByOrder))
    }

    /// Groups a history, sorted by block and then by version, into the changes of each stage.
    pub(super) fn stage_changes(&self, history: &[ChangedRun]) -> StageChanges {
        let mut stage_changes = StageChanges::default();
        for (index, entry) in history.iter().enumerate() {
            let next = history.get(index + 1).filter(|next| next.address == entry.address);
            let stage = self.of(entry.version);
            if next.is_none_or(|next| self.of(next.version) > stage) {
                stage_changes.add(stage, *entry);
            }
        }
        stage_changes
    }
}

/// One node's changes beyond the common point, by the stage in which they appear.
#[derive(Default)]
pub(super) struct StageChanges(BTreeMap<usize, Report>);

impl StageChanges {
    /// Appends a run to a stage.
    pub(super) fn add(&mut self, stage: usize, run: ChangedRun) {
        self.0.entry(stage).or_default().0.push(run);
    }

    pub(super) fn of(&self, stage: usize) -> &Report {
        const NOTHING: &Report = &Report(Vec::new());
        self.0.get(&stage).unwrap_or(NOTHING)
    }

    /// The stages in which these blocks have changes.
    pub(super) fn stages(&self, blocks: &Range<u64>) -> BTreeSet<usize> {
        let has_changes =
            |report: &Report| report.next_from(blocks.start).is_some_and(|next| next < blocks.end);
        self.0.iter().filter(|(_, report)| has_changes(report)).map(|(stage, _)| *stage).collect()
    }

    /// The first block at or after `block` that has changed in any stage.
    pub(super) fn next_from(&self, block: u64) -> Option<u64> {
        self.0.values().filter_map(|report| report.next_from(block)).min()
    }

    /// The block before which all changes from `first` on are holes, at most `max_runs` in each stage.
    pub(super) fn holes_until(&self, first: u64, max_runs: usize) -> u64 {
        let until = |report: &Report| {
            let mut runs = report.within(&(first..u64::MAX)).iter().enumerate();
            runs.find(|(index, run)| run.is_mapped || *index >= max_runs)
                .map(|(_, run)| run.address.0.max(first))
        };
        self.0.values().filter_map(until).min().unwrap_or(u64::MAX)
    }

    /// Number of changed blocks, summed over all stages.
    pub(super) fn count(&self) -> u64 {
        self.0.values().flat_map(|report| &report.0).map(|run| run.count).sum()
    }
}

/// One node's changes in one view, in ascending order.
#[derive(Default)]
pub(super) struct Report(pub(super) Vec<ChangedRun>);

impl Report {
    fn at(&self, block: u64) -> Option<&ChangedRun> {
        let index = self.0.partition_point(|run| run.end().0 <= block);
        self.0.get(index).filter(|run| run.address.0 <= block)
    }

    fn next_from(&self, block: u64) -> Option<u64> {
        let index = self.0.partition_point(|run| run.end().0 <= block);
        self.0.get(index).map(|run| run.address.0.max(block))
    }

    /// The runs that overlap `blocks`.
    fn within(&self, blocks: &Range<u64>) -> &[ChangedRun] {
        let later = &self.0[self.0.partition_point(|run| run.end().0 <= blocks.start)..];
        &later[..later.partition_point(|run| run.address.0 < blocks.end)]
    }

    /// Maximum number of writes needed to copy these changes in `chunk`: one per hole and one per data block.
    pub(super) fn statements(&self, chunk: &Range<u64>) -> u64 {
        let within =
            |run: &ChangedRun| run.end().0.min(chunk.end).saturating_sub(run.address.0.max(chunk.start));
        self.0.iter().map(|run| if run.is_mapped { within(run) } else { within(run).min(1) }).sum()
    }

    /// Whether the replica has the source's data of a block under a later version, as an earlier resync leaves it. An entry
    /// has the block's content as of its version, if that is part of the volume's history.
    pub(super) fn is_copied(
        &self,
        block: u64,
        there: &Self,
        common_point: &dyn Fn(Version) -> Version,
    ) -> bool {
        there.at(block).is_some_and(|copy| {
            copy.is_mapped
                && common_point(copy.version) == copy.version
                && self.at(block).is_none_or(|source| source.version.is_covered_by(copy.version))
        })
    }

    /// The ranges of `chunk` to copy in a stage, given the source's changes (`self`) and the replica's (`there`).
    /// Writes newer than `mirrored_after` are mirrored on the stream. `history_sent` has the chunk's blocks for which
    /// history was sent.
    pub(super) fn wanted(
        &self,
        chunk: &Range<u64>,
        there: &Self,
        mirrored_after: Version,
        history_sent: &HistorySent,
    ) -> Vec<Range<u64>> {
        let mut wanted: Vec<Range<u64>> = Vec::new();
        // All blocks between two edges are alike.
        let runs = self.within(chunk).iter().chain(there.within(chunk)).map(|run| run.address.0..run.end().0);
        let edges = runs.chain(history_sent.0.iter().cloned()).flat_map(|blocks| [blocks.start, blocks.end]);
        let mut edges =
            Vec::from_iter(edges.filter(|edge| chunk.contains(edge)).chain([chunk.start, chunk.end]));
        edges.sort_unstable();
        edges.dedup();
        for (block, end) in edges.iter().copied().zip(edges.iter().copied().skip(1)) {
            let (source, target) = (self.at(block), there.at(block));
            let shows_other = |source: &ChangedRun| {
                target.is_none_or(|target| {
                    (target.version, target.is_mapped) != (source.version, source.is_mapped)
                })
            };
            let differs = match source {
                None => target.is_some(),
                // The replica's store may not have recorded the hole, or may have forgotten it since the report.
                Some(source) if !source.is_mapped && history_sent.has(block) => {
                    !mutant::is(Mutant::HoleNotRestated)
                        || (source.version <= mirrored_after && shows_other(source))
                }
                Some(source) if source.version > mirrored_after => {
                    !source.is_mapped && target.is_some() && shows_other(source)
                }
                Some(source) => shows_other(source),
            };
            match wanted.last_mut() {
                _ if !differs => {}
                Some(last) if last.end == block => last.end = end,
                _ => wanted.push(block..end),
            }
        }
        wanted
    }
}

/// The blocks of a chunk for which history was sent.
#[derive(Default)]
pub(super) struct HistorySent(Vec<Range<u64>>);

impl HistorySent {
    pub(super) fn add(&mut self, blocks: &[Range<u64>]) {
        self.0.extend_from_slice(blocks);
    }

    /// Adds the blocks for which the replica has data in a stage. An earlier plan may have sent it, without the holes above it.
    pub(super) fn add_earlier(&mut self, chunk: &Range<u64>, there: &Report) {
        let runs = there
            .0
            .iter()
            .filter(|run| run.is_mapped && run.address.0 < chunk.end && run.end().0 > chunk.start);
        self.0.extend(runs.map(|run| run.address.0..run.end().0));
    }

    fn has(&self, block: u64) -> bool {
        self.0.iter().any(|blocks| blocks.contains(&block))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_base::units::BlockAddress;

    fn version(epoch: u32, sequence: u64) -> Version {
        Version { epoch, sequence }
    }

    fn run(block: u64, version: Version, is_mapped: bool) -> ChangedRun {
        ChangedRun { address: BlockAddress(block), count: 1, version, is_mapped }
    }

    #[test]
    fn each_snapshot_after_the_common_point_is_a_stage() {
        let snapshots = [version(1, 5), version(1, 9), version(2, 14)];
        let stages = Stages::new(&snapshots, version(1, 8));
        let views: Vec<_> =
            (0..=stages.head()).map(|stage| (stages.at(stage), stages.since(stage))).collect();
        assert_eq!(
            views,
            [
                (Some(version(1, 9)), version(1, 8)),
                (Some(version(2, 14)), version(1, 9)),
                (None, version(2, 14)),
            ]
        );
    }

    #[test]
    fn a_divergent_snapshot_forces_a_full_comparison() {
        let snapshots = [version(1, 5), version(1, 15), version(2, 14)];
        let stages = Stages::new(&snapshots, version(2, 13));
        assert_eq!((stages.common(), stages.head()), (Version::default(), 3));
        assert_eq!(Stages::new(&snapshots, version(2, 15)).head(), 0);
    }

    #[test]
    fn an_entry_belongs_to_the_first_stage_that_shows_it() {
        let stages = Stages::new(&[version(2, 10), version(2, 20)], version(1, 8));
        let void = version(1, 9);
        let history = [
            run(1, void, true),
            run(1, version(2, 10), true),
            run(1, version(2, 11), true),
            run(1, version(2, 21), true),
            run(1, version(2, 22), false),
            run(3, void, true),
        ];
        let stage_changes = stages.stage_changes(&history);
        let versions = |stage| {
            let runs = &stage_changes.of(stage).0;
            runs.iter().map(|run| (run.address.0, run.version)).collect::<Vec<_>>()
        };
        assert_eq!(versions(0), [(1, version(2, 10)), (3, void)], "the next one comes before the snapshot");
        assert_eq!((versions(1), versions(2)), (vec![(1, version(2, 11))], vec![(1, version(2, 22))]));
        assert_eq!(
            (stage_changes.count(), stage_changes.next_from(2), stage_changes.next_from(4)),
            (4, Some(3), None)
        );
        assert_eq!(
            (stage_changes.stages(&(2..9)), stage_changes.stages(&(0..2))),
            ([0].into(), [0, 1, 2].into())
        );
    }

    #[test]
    fn a_stage_copies_changed_and_divergent_blocks() {
        let (void, same) = (version(1, 15), version(2, 12));
        let there = Report(vec![run(1, void, true), run(2, same, true), run(3, void, true)]);
        let here = Report(vec![
            run(0, version(2, 13), true),
            run(2, same, true),
            run(3, version(2, 14), false),
            run(4, version(2, 18), true),
            run(5, version(2, 18), false),
            run(6, version(2, 18), false),
        ]);
        let mut history_sent = HistorySent::default();
        history_sent.add(std::slice::from_ref(&(5..6)));
        // Block 0 changed, 1 is divergent, 2 is equal, 3 has another version, 4 to 6 were mirrored, and 5 may not have
        // been recorded.
        assert_eq!(here.wanted(&(0..8), &there, version(2, 16), &history_sent), [0..2, 3..4, 5..6]);
    }

    #[test]
    fn a_hole_above_history_is_always_resent() {
        let hole = run(1, version(2, 12), false);
        let (here, there) = (Report(vec![hole]), Report(vec![hole]));
        let mut history_sent = HistorySent::default();
        assert!(here.wanted(&(0..4), &there, version(2, 16), &history_sent).is_empty());
        history_sent.add(std::slice::from_ref(&(0..4)));
        assert_eq!(here.wanted(&(0..4), &there, version(2, 16), &history_sent).first(), Some(&(1..2)));
    }
}
