//! When and how an incarnation ends.

use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;

use super::PoolUnderTest;
use gemel_array::{Geometry, MemberSet};
use gemel_base::runtime::Runtime;
use gemel_base::units::BLOCK_SIZE;
use gemel_store::Store;
use gemel_store::segments::SegmentState;
use gemel_testkit::executor::{Executor, World};

impl PoolUnderTest {
    /// Ends an incarnation: collects its statistics and cuts the power, whatever is in progress.
    pub(super) fn die(&self, world: &Rc<World>, store: &Store) -> Result<(), String> {
        let statistics = store.statistics();
        let (all, live) = (store.array().all_slots(), store.array().live());
        let is_wide =
            |members: MemberSet| members == all && live != all && store.array().geometry().disk_count > 1;
        let segments = store.segments();
        let wide =
            segments.iter().filter(|(_, s)| s.state == SegmentState::Open && is_wide(s.members)).count();
        self.note(|report| {
            report.rebuilt_blocks += statistics.rebuilt_blocks.get();
            report.moved_blocks += statistics.moved_blocks.get();
            report.checkpoints += statistics.checkpoints.get();
            report.disks_lost += u64::from(live != all);
            report.degraded_wide_segments += wide as u64;
            report.writes += statistics.written_blocks.get();
            report.reads += statistics.read_blocks.get();
            report.crashes += 1;
            report.saved_blocks += store.compression().saved_bytes / BLOCK_SIZE as u64;
            report.discards = self.media().iter().map(|medium| medium.counters().discards).sum();
            report.refused_for_space += self.site.refusals.take();
            report.medium_errors += self.site.medium_errors.take();
            report.dropped_volumes += self.site.drops.take();
            report.snapshots += self.site.snapshots.take();
            report.snapshots_dropped += self.site.snapshot_drops.take();
            report.snapshot_reads += self.site.snapshot_reads.take();
            report.late_writes += self.site.late_writes.take();
            report.clones += self.site.clones.take();
            report.detached_clones += self.site.detached_clones.take();
            report.drops_refused += self.site.drops_refused.take();
            report.rollbacks += self.site.rollbacks.take();
            report.rollbacks_ended += self.site.rollbacks_ended.take();
            report.shared_blocks += self.site.shared_blocks.take();
            self.site.rewrites_refused.take();
            if let Some(fast) = store.fast_tier() {
                report.promoted_blocks += fast.promoted_bytes / BLOCK_SIZE as u64;
                report.demoted_blocks += fast.demoted_bytes / BLOCK_SIZE as u64;
            }
            report.moved_older_blocks += statistics.moved_older_blocks.get();
        });
        self.cut_power(world);
        self.site.problem.borrow_mut().take().map_or(Ok(()), Err)
    }

    /// Cuts the power, or kills the process and lets the disks keep their caches.
    pub(super) fn cut_power(&self, world: &Rc<World>) {
        world.crash();
        let ending = self.endings.below(4);
        let media = self.connected();
        let unlucky = self.endings.index(media.len());
        for (disk, medium) in media.iter().enumerate() {
            match ending {
                0 => medium.lose_user(),
                // Only one disk loses data, which parity must recover.
                1 => medium.crash_keeping(if disk == unlucky { 300_000 } else { 1_000_000 }),
                _ => medium.crash(),
            }
            medium.reappear();
            medium.limit_space(None);
        }
        self.note(|report| {
            report.kills += u64::from(ending == 0);
            report.lone_losses += u64::from(ending == 1);
        });
        self.site.starved.set(false);
        self.site.pending_blocks.set(0);
    }

    /// Completes soon after the superblock on some disk was written `commits` times.
    pub(super) fn after_commits(&self, executor: &Executor, commits: u64) -> LocalBoxFuture<'static, ()> {
        self.note(|report| report.aimed_cuts += 1);
        let medium = &self.media()[self.endings.index(self.media().len())];
        let written = medium.watch(self.first_byte()..self.first_byte() + Geometry::RESERVED_BYTES);
        let clock = executor.world("clock");
        let delay = Duration::from_micros(self.endings.below(600));
        Box::pin(async move {
            for _ in 0..commits {
                written.wait().await;
            }
            clock.sleep(delay).await;
        })
    }
}
