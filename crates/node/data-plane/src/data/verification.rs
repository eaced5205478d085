//! Verifies a part of a volume that this node serves. The control thread keeps the progress.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use super::DataThread;
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_jobs::damage::VerifiedPart;
use gemel_mirror::verify::read_through;

/// The parts that have outlasted their requests, by volume.
pub(super) type SlowParts = Rc<RefCell<BTreeMap<VolumeId, SlowPart>>>;

pub(super) struct SlowPart {
    from: u64,
    asked_at: Instant,
    task: JoinHandle<Option<VerifiedPart>>,
}

impl Drop for SlowPart {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl DataThread {
    /// `None` if no step succeeds, for example because the volume is not in sync. On slow disks the result may be an empty part; the
    /// work then continues for the next request.
    pub(super) fn verify(
        &self,
        volume: VolumeId,
        from: u64,
    ) -> impl Future<Output = Option<VerifiedPart>> + use<> {
        let (slow, asked_at) = (self.slow_parts.clone(), Instant::now());
        slow.borrow_mut().retain(|_, part| part.asked_at.elapsed() < MAX_UNCLAIMED);
        let begun = slow.borrow_mut().remove(&volume).filter(|part| part.from == from);
        let (pool, work) = (self.pool.clone(), self.verify_part(volume, from));
        let paced = async move { pool.store().in_background(SHARE, work).await };
        let mut part =
            begun.unwrap_or_else(|| SlowPart { from, asked_at, task: gemel_threads::spawn_local(paced) });
        part.asked_at = asked_at;
        async move {
            if let Ok(done) = tokio::time::timeout(MAX_WAIT, &mut part.task).await {
                return done.ok().flatten();
            }
            slow.borrow_mut().insert(volume, part);
            Some(VerifiedPart { next: Some(from), ..VerifiedPart::default() })
        }
    }

    fn verify_part(&self, volume: VolumeId, from: u64) -> impl Future<Output = Option<VerifiedPart>> + use<> {
        let mirrored = self.mirrored.clone().filter(|mirrored| mirrored.is_mirrored(volume));
        let (pool, runtime, began) = (self.pool.clone(), self.runtime.clone(), Instant::now());
        async move {
            let mut part = VerifiedPart { next: Some(from), ..VerifiedPart::default() };
            while let Some(next) = part.next.filter(|next| *next == from || began.elapsed() < PART_DURATION) {
                let step = match &mirrored {
                    Some(mirrored) => mirrored.node().verify(volume, BlockAddress(next)).await,
                    None => read_through(&**pool.store(), &*runtime, volume, BlockAddress(next)).await,
                };
                let Some(step) = step else { break };
                part.next = step.next.map(|next| next.0);
                part.compared_blocks += step.compared_blocks;
                part.unreadable_blocks += step.unreadable_blocks;
                step.different_blocks.into_iter().for_each(|block| part.different.push(block..block + 1));
                part.different.is_current |= step.different_views.contains(&None);
                part.different.snapshots.extend(step.different_views.into_iter().flatten());
                part.different.recovery_points = part.different.recovery_points.max(step.different_points);
                runtime.give_way().await;
            }
            (part.next != Some(from)).then_some(part)
        }
    }
}

/// The budget does not see the other node's hosts, whose disks a verification also reads.
const SHARE: f64 = 0.5;
const PART_DURATION: Duration = Duration::from_millis(250);
const MAX_WAIT: Duration = Duration::from_secs(5);
const MAX_UNCLAIMED: Duration = Duration::from_secs(120);
