//! Destroys an acknowledged batch beyond repair by parity. The pool must report this, and must never open as if the
//! batch had not existed.

use std::rc::Rc;
use std::time::Duration;

use super::{PoolUnderTest, executor_sleep};
use gemel_array::{Geometry, SegmentIndex};
use gemel_base::units::BLOCK_SIZE;
use gemel_store::Store;
use gemel_store::batch::{BatchHeader, BatchKind};
use gemel_testkit::executor::{Executor, World};

impl PoolUnderTest {
    /// Waits until all writes have ended, cuts the power, and destroys one of the newest non-empty batches, which was
    /// acknowledged. Returns whether there was such a batch.
    pub(super) async fn destroy_a_batch(
        &self,
        executor: &Executor,
        world: &Rc<World>,
        store: &Store,
    ) -> Result<bool, String> {
        self.phase.set("waiting for writes to end");
        let written = || self.media().iter().map(|medium| medium.counters().writes).sum::<u64>();
        let mut before = None;
        while before.replace(written()) != Some(written()) {
            executor_sleep(executor, Duration::from_millis(100)).await;
        }
        let geometry = store.array().geometry();
        self.die(world, store)?;
        let Some(target) = self.new_batch(&geometry) else { return Ok(false) };
        let offset = self.first_byte() + geometry.offset(target.place.segment, target.first_row);
        // With both the header and its parity destroyed, the header is unrecoverable. (Parity could still recover it
        // after the loss of a padding column, which is all zeros.)
        for slot in target.layout().parity_slots().chain([target.layout().data_slot(0)]) {
            self.media()[slot.index()].make_unreadable(offset..offset + BLOCK_SIZE as u64);
        }
        self.phase.set("opening the damaged pool");
        let world = executor.world("node");
        let opened = self.open_once(self.disks(&world).await, &world, u32::MAX).await;
        let outcome = match opened {
            Err(refused) if refused.is_lost_batch() => Ok(true),
            Err(other) => {
                Err(format!("batch {} was destroyed, but the pool reported: {other}", target.number))
            }
            Ok(_) => Err(format!(
                "batch {} of incarnation {} over {:?} was acknowledged, destroyed and silently dropped",
                target.number, target.incarnation, target.members
            )),
        };
        self.cut_power(&world);
        self.note(|report| report.lost_batches_refused += 1);
        outcome
    }

    /// One of the newest batches with log records that replay needs.
    fn new_batch(&self, geometry: &Geometry) -> Option<BatchHeader> {
        let (root, reader) = &self.newest_root()?;
        let latest = root.joints.last().or(root.replay.as_ref())?;
        let rows = (0..geometry.segment_count)
            .flat_map(|segment| (0..geometry.rows).map(move |row| (SegmentIndex(segment), row)));
        let headers = rows.flat_map(|(segment, row)| {
            self.media()
                .into_iter()
                .filter_map(move |medium| reader.read(&medium, geometry.offset(segment, row)))
        });
        let relevant = headers.filter(|header| {
            header.kind == BatchKind::Log
                && header.incarnation == latest.incarnation
                // The first entry holds the MACs.
                && header.entries.len() > 1
        });
        let known = latest.last_number.max(root.replay.as_ref()?.last_number);
        let mut newest: Vec<_> = relevant.filter(|header| header.number > known).collect();
        newest.sort_by_key(|header| std::cmp::Reverse(header.number));
        newest.truncate(4);
        (!newest.is_empty()).then(|| newest.swap_remove(self.endings.index(newest.len())))
    }
}
