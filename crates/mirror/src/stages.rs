//! What a part of the volume has to become on the replica: at each snapshot that the common point does not cover, and
//! now.
//!
//! Each such view is a *stage*, in ascending order. A block is copied in a stage when what the view shows of it is news,
//! not shown by the view before; or when the replica shows there what the source does not: void entries, or what an
//! earlier resync left. History goes in under the version of the snapshot. What is newer than the beginning of the
//! stream goes over it as a write. But holes that shadow nothing leave no trace in the replica's store, or are
//! forgotten there at any time, and come short once history is put below them: of a block of which history was
//! sent, every later hole is stated again, wherever the replica seems to have it.
//!
//! There may be thousands of stages, and of most blocks there is news in none or a few. Invariant, which saves looking for
//! it in each: every snapshot here is newer than the common point. So what the common point covers, and a view shows, all
//! views before that one show too, and a block has news in none of them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::mutant::{self, Mutant};
use gemel_base::units::Version;
use gemel_store_api::ChangedRun;

/// The views that the replica is to have, by number.
pub(super) struct Stages {
    /// The common point, and the snapshots behind it.
    points: Vec<Version>,
}

impl Stages {
    /// Those behind `common`, of a volume with these snapshots, ascending.
    pub(super) fn new(snapshots: &[Version], common: Version) -> Self {
        let newer = snapshots.iter().copied().filter(|snapshot| !snapshot.is_covered_by(common));
        let newer = newer.filter(|_| !mutant::is(Mutant::HistoryStageSkipped));
        let points: Vec<Version> = std::iter::once(common).chain(newer).collect();
        match points.get(1) {
            // One that was given away beside the history, and kept by force: all is compared.
            Some(first) if *first < common => Self::new(snapshots, Version::default()),
            _ => Self { points },
        }
    }

    /// What both have the same through.
    pub(super) fn common(&self) -> Version {
        self.points[0]
    }

    /// The last one: what the volume is now. As many are before it.
    pub(super) fn head(&self) -> usize {
        self.points.len() - 1
    }

    /// The snapshot of a stage; none for the last one.
    pub(super) fn at(&self, stage: usize) -> Option<Version> {
        self.points.get(stage + 1).copied()
    }

    /// What this covers is no news in a stage.
    pub(super) fn since(&self, stage: usize) -> Version {
        self.points[stage]
    }

    /// The first stage that may show an entry.
    pub(super) fn of(&self, entry: Version) -> usize {
        self.points[1..].partition_point(|snapshot| *snapshot < entry)
    }

    /// Whether something that the replica has is overlooked: only by seeded bugs.
    pub(super) fn is_overlooked(&self, stage: usize, run: &ChangedRun) -> bool {
        mutant::is(Mutant::ReplicaChangesKept)
            || (stage < self.head() && mutant::is(Mutant::VoidLeftInHistory))
            || (run.version <= self.since(stage) && mutant::is(Mutant::CommonPointByOrder))
    }

    /// The news in what blocks have been, told by block and version.
    pub(super) fn news(&self, history: &[ChangedRun]) -> News {
        let mut news = News::default();
        for (index, entry) in history.iter().enumerate() {
            let next = history.get(index + 1).filter(|next| next.address == entry.address);
            let stage = self.of(entry.version);
            if next.is_none_or(|next| self.of(next.version) > stage) {
                news.add(stage, *entry);
            }
        }
        news
    }
}

/// What one side has that the common point does not cover, by the stage in which it is news.
#[derive(Default)]
pub(super) struct News(BTreeMap<usize, Report>);

impl News {
    /// Adds a run behind those that the stage has.
    pub(super) fn add(&mut self, stage: usize, run: ChangedRun) {
        self.0.entry(stage).or_default().0.push(run);
    }

    /// What is news in a stage.
    pub(super) fn of(&self, stage: usize) -> &Report {
        const NOTHING: &Report = &Report(Vec::new());
        self.0.get(&stage).unwrap_or(NOTHING)
    }

    /// The stages with news of these blocks.
    pub(super) fn stages(&self, blocks: &Range<u64>) -> BTreeSet<usize> {
        let has_news = |report: &Report| report.next_from(blocks.start).is_some_and(|next| next < blocks.end);
        self.0.iter().filter(|(_, report)| has_news(report)).map(|(stage, _)| *stage).collect()
    }

    /// The first block from one on that is in any of them.
    pub(super) fn next_from(&self, block: u64) -> Option<u64> {
        self.0.values().filter_map(|report| report.next_from(block)).min()
    }

    /// Blocks, each as often as it is news.
    pub(super) fn count(&self) -> u64 {
        self.0.values().flat_map(|report| &report.0).map(|run| run.count).sum()
    }
}

/// What one side has beyond a point in some view, ascending.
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

    /// Most statements that a copy of `chunk` takes for this: one for a hole, and one for each block of data.
    pub(super) fn statements(&self, chunk: &Range<u64>) -> u64 {
        let within =
            |run: &ChangedRun| run.end().0.min(chunk.end).saturating_sub(run.address.0.max(chunk.start));
        self.0.iter().map(|run| if run.is_mapped { within(run) } else { within(run).min(1) }).sum()
    }

    /// The runs of `chunk` whose blocks are to be copied in a stage, where the source has this, and the replica `there`. What is
    /// newer than `mirrored_after` goes over the stream. `restated` has the blocks of the chunk of which history was sent.
    pub(super) fn wanted(
        &self,
        chunk: &Range<u64>,
        there: &Self,
        mirrored_after: Version,
        restated: &Restated,
    ) -> Vec<Range<u64>> {
        let mut wanted: Vec<Range<u64>> = Vec::new();
        for block in chunk.clone() {
            let (source, target) = (self.at(block), there.at(block));
            let shows_other =
                |source: &ChangedRun| target.is_none_or(|target| target.version != source.version);
            let differs = match source {
                None => target.is_some(),
                // Its store may have kept no trace of it, or have forgotten it since it said what it has.
                Some(source) if !source.is_mapped && restated.has(block) => {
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
                Some(last) if last.end == block => last.end += 1,
                _ => wanted.push(block..block + 1),
            }
        }
        wanted
    }
}

/// Blocks of a chunk of which history was sent.
#[derive(Default)]
pub(super) struct Restated(Vec<Range<u64>>);

impl Restated {
    pub(super) fn add(&mut self, blocks: &[Range<u64>]) {
        self.0.extend_from_slice(blocks);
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
    fn each_snapshot_behind_the_common_point_is_a_stage() {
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
    fn a_snapshot_beside_the_history_has_all_compared() {
        let snapshots = [version(1, 5), version(1, 15), version(2, 14)];
        let stages = Stages::new(&snapshots, version(2, 13));
        assert_eq!((stages.common(), stages.head()), (Version::default(), 3));
        assert_eq!(Stages::new(&snapshots, version(2, 15)).head(), 0);
    }

    #[test]
    fn an_entry_is_news_in_the_first_stage_that_shows_it() {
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
        let news = stages.news(&history);
        let versions = |stage| {
            let runs = &news.of(stage).0;
            runs.iter().map(|run| (run.address.0, run.version)).collect::<Vec<_>>()
        };
        assert_eq!(versions(0), [(1, version(2, 10)), (3, void)], "the next one comes before the snapshot");
        assert_eq!((versions(1), versions(2)), (vec![(1, version(2, 11))], vec![(1, version(2, 22))]));
        assert_eq!((news.count(), news.next_from(2), news.next_from(4)), (4, Some(3), None));
        assert_eq!((news.stages(&(2..9)), news.stages(&(0..2))), ([0].into(), [0, 1, 2].into()));
    }

    #[test]
    fn a_stage_wants_what_is_news_or_wrong() {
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
        let mut restated = Restated::default();
        restated.add(std::slice::from_ref(&(5..6)));
        // 0 is news, 1 void, 2 the same, 3 another version, 4 to 6 came as writes, 5 may have left no trace.
        assert_eq!(here.wanted(&(0..8), &there, version(2, 16), &restated), [0..2, 3..4, 5..6]);
    }

    #[test]
    fn a_hole_above_history_is_stated_again_whatever_was_said() {
        let hole = run(1, version(2, 12), false);
        let (here, there) = (Report(vec![hole]), Report(vec![hole]));
        let mut restated = Restated::default();
        assert!(here.wanted(&(0..4), &there, version(2, 16), &restated).is_empty());
        restated.add(std::slice::from_ref(&(0..4)));
        assert_eq!(here.wanted(&(0..4), &there, version(2, 16), &restated).first(), Some(&(1..2)));
    }
}
