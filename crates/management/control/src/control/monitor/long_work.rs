//! Notices rollbacks, detaches, imports, restriping and scrubs that make no progress.
//!
//! Only a position that the work has never reached is progress, so work that fails and starts over counts as stalled. Replication
//! has alerts of its own.

use std::collections::BTreeMap;
use std::time::Instant;

use super::Monitor;
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_message::{Message, ToMessage, message};
use gemel_model::conditions::troubles::Trouble;
use gemel_model::conditions::work::{Work, cause_in_pool, disk_trouble};
use gemel_node::engine::{DiskState, EngineReport};
use gemel_store_api::StoreError;
use gemel_volume::SnapshotError;

/// The work in progress, each with its furthest position and the time at which it got there.
#[derive(Default)]
pub(super) struct LongWork(BTreeMap<Work, (Progress, Instant)>);

/// Two measures of how far work has come.
type Position = [u64; 2];
/// A position, and the most likely cause of a stall.
type Progress = (Position, Message);

impl Monitor {
    pub(super) fn work_in_progress(
        &self,
        state: &ControlState,
        report: &EngineReport,
    ) -> Vec<(Work, Progress)> {
        let (mut all, pool) = (Vec::new(), &report.pool);
        let name =
            |id| state.volume_by_id(id).filter(|own| !own.is_deleted()).map(|own| own.name.to_string());
        let outlook = self.data_plane.outlook();
        let in_pool = || cause_in_pool(report, &outlook);
        for (id, own) in self.volumes.rollbacks() {
            let progress = ([own.cursor, own.reached], own.error.map_or_else(in_pool, rollback_cause));
            all.extend(name(id).map(|name| (Work::Rollback(name, own.epoch, own.mark), progress)));
        }
        for (id, block, cause) in self.volumes.stopped_detaches(state) {
            all.extend(name(id).map(|name| (Work::Detach(name), ([block, 0], cause))));
        }
        for (id, pieces) in self.imports.written_pieces() {
            let cause = disk_trouble(report).unwrap_or_else(|| message!("stall-client-silent"));
            all.extend(name(id).map(|name| (Work::Import(name), ([pieces, 0], cause))));
        }
        // Otherwise these wait for the disks, which have their own alerts.
        if !pool.offline
            && pool.disks.iter().all(|disk| matches!(disk.state, DiskState::Ok | DiskState::Spare))
        {
            all.extend(pool.restripe.map(|own| {
                (
                    Work::Restripe(own.total_bytes, own.done_bytes == own.total_bytes),
                    ([own.done_bytes, 0], in_pool()),
                )
            }));
            let position = [pool.scrub.next_segment.into(), pool.scrub.checked_blocks];
            all.extend(
                pool.scrub
                    .is_running
                    .then(|| (Work::Scrub(pool.scrub.started_unix_ms), (position, in_pool()))),
            );
        }
        all
    }
}

impl LongWork {
    pub(super) fn observe(&mut self, all: Vec<(Work, Progress)>, now: Instant) {
        let known = std::mem::take(&mut self.0);
        for (work, (position, cause)) in all {
            let (mut furthest, since) =
                known.get(&work).map_or((position, now), |((own, _), since)| (*own, *since));
            let since = if advance(&mut furthest, position) { now } else { since };
            self.0.insert(work, ((furthest, cause), since));
        }
    }

    pub(super) fn troubles(&self, now: Instant) -> impl Iterator<Item = Trouble> {
        self.0.iter().filter_map(move |(work, ((_, cause), since))| {
            let lasted = Some(now.duration_since(*since)).filter(|time| *time >= work.limit())?;
            Some(Trouble::WorkStalled { work: work.clone(), lasted, cause: cause.clone() })
        })
    }
}

/// Tells the progress of resyncs from runs that keep failing at the same place.
#[derive(Default)]
pub(super) struct ResyncRuns {
    /// The furthest and the last position of each volume.
    positions: BTreeMap<VolumeId, (Position, Position)>,
    advances: u64,
}

impl ResyncRuns {
    /// Takes the cursor and the copied blocks of each volume's current run, if it has one. Returns how often any has advanced.
    pub(super) fn observe(&mut self, runs: &[(VolumeId, Option<Position>)]) -> u64 {
        let known = std::mem::take(&mut self.positions);
        for (volume, run) in runs {
            let (mut furthest, last) = known.get(volume).copied().unwrap_or_default();
            let position = run.unwrap_or(last);
            // A later run copies what was written during a break, wherever that is.
            let is_copying = position != last && position[1] > MAX_REPEATED_BLOCKS;
            self.advances += u64::from(advance(&mut furthest, position) || is_copying);
            self.positions.insert(*volume, (furthest, position));
        }
        self.advances
    }
}

fn rollback_cause(error: SnapshotError) -> Message {
    match error {
        SnapshotError::Store(StoreError::OutOfSpace) => message!("stall-no-space"),
        error => error.to_message(),
    }
}

/// Raises `furthest` to `position`, and returns whether that changed it.
fn advance(furthest: &mut Position, position: Position) -> bool {
    let raised = [0, 1].map(|index| furthest[index].max(position[index]));
    std::mem::replace(furthest, raised) != raised
}

/// More than an interrupted resync copies twice.
const MAX_REPEATED_BLOCKS: u64 = 2048;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use gemel_base::units::Version;

    #[test]
    fn work_that_starts_over_is_stalled_until_it_gets_further_or_ends() {
        let (mut work, start) = (LongWork::default(), Instant::now());
        let look = |(seconds, block): (u64, Option<u64>)| {
            let (now, rollback) =
                (start + Duration::from_secs(seconds), Work::Rollback("mail".into(), 1, Version::default()));
            work.observe(
                Vec::from_iter(block.map(|block| (rollback, ([0, block], Message::default())))),
                now,
            );
            work.troubles(now).any(|own| matches!(own, Trouble::WorkStalled { work: Work::Rollback(..), .. }))
        };
        let looks =
            [(0, Some(9)), (30, Some(0)), (60, Some(9)), (61, Some(10)), (130, Some(10)), (131, None)];
        assert_eq!(looks.map(look), [false, false, true, false, true, false]);
    }

    #[test]
    fn a_resync_that_fails_at_the_same_place_does_not_advance() {
        let mut runs = ResyncRuns::default();
        let looks =
            [Some([9000, 9000]), None, Some([0, 0]), Some([9000, 200]), Some([9001, 1]), Some([50, 3000])];
        assert_eq!(looks.map(|run| runs.observe(&[(VolumeId(1), run)])), [1, 1, 1, 1, 2, 3]);
    }
}
