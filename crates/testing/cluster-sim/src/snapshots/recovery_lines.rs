//! Takes recovery points in cuts during faults, and checks the recovery lines that are chosen from them.
//!
//! The oracle uses no cut or horizon: no point of a line may contain a write that began after the acknowledgement of a write
//! which another of its points lacks.

use std::cell::Cell;
use std::rc::Rc;

use futures::channel::oneshot;
use futures::future::{Either, select};

use crate::room::DataPlane;
use crate::{Cluster, Feature, VOLUMES, command, micros};
use gemel_base::runtime::Runtime;
use gemel_base::units::{Version, VolumeId};
use gemel_pair::ServedStore;
use gemel_store::Store;
use gemel_volume::cuts::{Cut, MAX_HOLD};
use gemel_volume::recovery_line::{Candidate, CutNumbers, recovery_line};

/// A write that a volume has acknowledged.
pub(super) struct Acknowledged {
    volume: VolumeId,
    /// The points up to this version lack it.
    before: Version,
    /// Commands with higher numbers began after the acknowledgement.
    last_number: u64,
}

/// Runs until `is_ending`.
pub(super) async fn run_workload(cluster: Rc<Cluster>, is_ending: Rc<Cell<bool>>) {
    while !is_ending.get() {
        cluster.clock.sleep(micros(5000 + cluster.random.below(15_000))).await;
        if cluster.has_faults.get() {
            cluster.cut_in_step().await;
        }
        cluster.check_recovery_line().await;
    }
}

impl Cluster {
    pub(crate) fn record_acknowledgement(&self, volume: VolumeId, before: Version) {
        if self.has(Feature::RecoveryLines) {
            let write = Acknowledged { volume, before, last_number: self.oracle.last_number() };
            self.snapshots.acknowledged.borrow_mut().push(write);
        }
    }

    /// Stands in for the two control threads.
    async fn cut_in_step(&self) -> Option<()> {
        let (confirm, answer) = oneshot::channel();
        let led = match self.incarnation(0).and_then(|leader| leader.data()) {
            Some(data) => self.on_node(0, async move { data.lead_cut(answer) }).await,
            None => None,
        };
        // Long enough for a write to each volume, and sometimes longer than the hold.
        self.clock.sleep(micros(self.random.below(6000))).await;
        let follower = self.incarnation(1)?;
        let (data, led) = (follower.data()?, led.filter(|_| follower.member.is_linked_to(0)));
        let following = async move {
            data.cut_clock.learn(led.unwrap_or_default());
            drop(data.take_cut());
            data.cut_clock.known()
        };
        let theirs = self.on_node(1, following).await?;
        led.and_then(|_| confirm.send(theirs).ok())
    }

    async fn check_recovery_line(&self) -> Option<()> {
        let mut all: Vec<Vec<Candidate>> = Vec::new();
        for volume in VOLUMES {
            let served = self.served(volume)?;
            let listing = self
                .with_served(&served, |volume| async move { volume.candidates(Version::GREATEST, 16).await });
            let mut points = listing.await?.ok()?;
            points.truncate(points.len().saturating_sub(self.random.index(2)));
            all.push(points);
        }
        let indexes = recovery_line(&[all[0].as_slice(), all[1].as_slice()])?;
        let line = [all[0][indexes[0]], all[1][indexes[1]]];
        let mut newest = 0;
        for (volume, point) in VOLUMES.into_iter().zip(line) {
            newest = self.newest_write_in(volume, point.version).await?.max(newest);
        }
        for (volume, point) in VOLUMES.into_iter().zip(line) {
            let is_missing = |write: &Acknowledged| {
                write.volume == volume && write.before >= point.version && write.last_number < newest
            };
            if self.snapshots.acknowledged.borrow().iter().any(is_missing) {
                self.fail(format!("{line:?} has write {newest}, but lacks an earlier one of {volume:?}"));
            }
        }
        self.count_event("recovery lines checked");
        if line[0].node != line[1].node {
            self.count_event("recovery lines of both nodes");
        }
        if all.iter().zip(indexes).any(|(points, index)| index + 1 < points.len()) {
            self.count_event("recovery lines before the newest points");
        }
        Some(())
    }

    /// The highest write number in the blocks that hosts use most.
    async fn newest_write_in(&self, volume: VolumeId, point: Version) -> Option<u64> {
        let (served, (first, count)) = (self.served(volume)?, self.used()[0]);
        let read = self.with_served(&served, move |volume| async move {
            Ok(volume.read_at(point, first * 8, count * 8).await)
        });
        let data = read.await?.ok()?.ok()?.concat();
        let numbers = command::numbers_in(volume, first * 8, &data);
        numbers
            .map_err(|problem| self.fail(format!("{point:?} of {volume:?}: {problem}")))
            .ok()?
            .into_iter()
            .max()
    }
}

impl DataPlane {
    /// Returns what to tell the other node.
    fn lead_cut(&self, answer: oneshot::Receiver<CutNumbers>) -> CutNumbers {
        let (cut, clock, world) = (self.take_cut(), self.cut_clock.clone(), self.incarnation().world.clone());
        cut.hold_only(|_| self.cluster.random.below(8) > 0);
        // Scaled less than other timeouts, because writes are not a hundred times faster here.
        let timeout = world.sleep(MAX_HOLD / 10);
        world.spawn(Box::pin(async move {
            match select(answer, timeout).await {
                Either::Left((Ok(theirs), _)) => cut.confirm(theirs),
                Either::Left((Err(_), _)) => {}
                Either::Right((_, late)) => {
                    drop(cut);
                    clock.learn(late.await.unwrap_or_default());
                }
            }
        }));
        self.cut_clock.known()
    }

    /// Points are rarer while the replica lacks them. A volume that cannot take part takes one on its own.
    fn take_cut(&self) -> Cut<ServedStore<Store>> {
        let (incarnation, now_ms) = (self.incarnation(), self.cluster.clock.now().0 / 1000);
        let mut members = Vec::new();
        for id in VOLUMES {
            if let Some(device) =
                self.unit(id).filter(|unit| !unit.is_suspended()).and_then(|unit| unit.device())
            {
                device.volume().join_cuts(&self.cut_clock);
                let is_due = self.cluster.in_sync(id) == 2 || self.cluster.random.below(3) == 0;
                members.push((device.volume().clone(), is_due));
            }
        }
        let cut = self.cut_clock.cut(members.clone(), now_ms);
        for (volume, is_due) in members {
            if is_due && cut.volumes().all(|taken| taken.id() != volume.id()) {
                incarnation
                    .world
                    .spawn(Box::pin(async move { drop(volume.take_recovery_point(now_ms, &[]).await) }));
            }
        }
        cut
    }
}
