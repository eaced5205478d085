//! Notices rollbacks, detaches, imports, restriping and scrubs that make no progress.
//!
//! Only a position that the work has never reached is progress, so work that fails and starts over counts as stalled. Replication
//! has alerts of its own.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::Monitor;
use super::watchdog::{STALL, disk_trouble};
use crate::control::attention::Kind;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_message::{Message, ToMessage, message};
use gemel_node::engine::{DiskState, EngineReport};
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::time::show_duration;
use gemel_store_api::StoreError;
use gemel_volume::SnapshotError;

/// The work in progress, each with its furthest position and the time at which it got there.
#[derive(Default)]
pub(super) struct LongWork(BTreeMap<Work, (Progress, Instant)>);

/// Identifies one piece of work.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Work {
    /// The volume, its epoch and the marker.
    Rollback(String, u32, Version),
    Detach(String),
    Import(String),
    /// The bytes to rewrite, and whether only the map and the checkpoint are left.
    Restripe(u64, bool),
    /// When it started.
    Scrub(Option<u64>),
}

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
        let has_lost_rows = pool.map_damage.is_some() || !self.data_plane.outlook().damaged_maps.is_empty();
        let in_pool = || match disk_trouble(report) {
            Some(trouble) => trouble,
            None if has_lost_rows => message!("stall-map-unreadable"),
            None => message!("stall-no-space-or-unreadable"),
        };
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

    pub(super) fn alerts(&self, node: &NodeName, now: Instant) -> Vec<Attention> {
        let alert = |(work, ((_, cause), since)): (&Work, &(Progress, Instant))| {
            let time = Some(now.duration_since(*since)).filter(|time| *time >= work.limit())?;
            let ((about, work, action), duration) = (work.describe(node), show_duration(time.as_secs()));
            let message = message!("status-work-stalled", work, duration, cause);
            Some(Kind::WorkStalled.item(Severity::Warning, &about, message, action))
        };
        self.0.iter().filter_map(alert).collect()
    }
}

impl Work {
    fn limit(&self) -> Duration {
        match self {
            Self::Rollback(..) | Self::Detach(_) | Self::Restripe(_, false) => STALL,
            // A client sends nothing while it reads zeros, and a scrub may search the map for one segment.
            Self::Import(_) | Self::Scrub(_) => STALL * 5,
            // The map is rewritten without a measure of progress, and its size follows the data.
            Self::Restripe(bytes, true) => STALL * 10 * (1 + (bytes >> 40) as u32),
        }
    }

    /// The alert's subject, the name of the work, and what to do.
    fn describe(&self, node: &NodeName) -> (String, Message, Message) {
        let fix = message!("action-unblock-work", node);
        match self {
            Self::Rollback(volume, ..) => (
                format!("{volume}/rollback"),
                message!("work-rollback", volume),
                message!("action-unblock-rollback"),
            ),
            Self::Detach(volume) => (
                format!("{volume}/detach"),
                message!("work-detach", volume),
                message!("action-unblock-detach", volume),
            ),
            Self::Import(volume) => (
                format!("{volume}/import"),
                message!("work-import", volume),
                message!("action-unblock-import"),
            ),
            Self::Restripe(..) => ("restripe".to_owned(), message!("work-restripe", node), fix),
            Self::Scrub(_) => ("scrub".to_owned(), message!("work-scrub", node), fix),
        }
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
    use super::*;

    #[test]
    fn work_that_starts_over_is_stalled_until_it_gets_further_or_ends() {
        let (mut work, start, node) = (LongWork::default(), Instant::now(), "a".parse().unwrap());
        let look = |(seconds, block): (u64, Option<u64>)| {
            let (now, rollback) =
                (start + Duration::from_secs(seconds), Work::Rollback("mail".into(), 1, Version::default()));
            work.observe(
                Vec::from_iter(block.map(|block| (rollback, ([0, block], Message::default())))),
                now,
            );
            work.alerts(&node, now).iter().any(|alert| alert.message.contains("rollback of volume mail"))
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
