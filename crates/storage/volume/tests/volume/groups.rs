//! Recovery lines of volumes on two nodes, while a host writes a counter to each in turn.

use std::cell::{Cell, RefCell};

use futures::future::{maybe_done, select};
use gemel_base::runtime::Runtime;
use gemel_volume::cuts::CutClock;
use gemel_volume::recovery_line::recovery_line;
use gemel_volume::{PruneRule, recovery_point_at};

use super::*;

/// Three busy volumes and an idle one, each with the node that serves it.
struct Site {
    runtime: RuntimeHandle,
    store: Rc<MemoryStore>,
    clocks: [Rc<CutClock>; 2],
    volumes: RefCell<Vec<(Volume<MemoryStore>, usize)>>,
    is_over: Cell<bool>,
}

impl Site {
    async fn open(
        &self,
        id: usize,
        (epoch, next_sequence): (u32, u64),
        now_ms: u64,
    ) -> (Volume<MemoryStore>, usize) {
        let geometry = DeviceGeometry { logical_block_bytes: 4096, block_count: 8 };
        let parameters = VolumeParameters { id: VolumeId(10 + id as u32), epoch, next_sequence, geometry };
        let services = VolumeServices {
            store: self.store.clone(),
            runtime: self.runtime.clone(),
            pool: BufferPool::new(1 << 20),
        };
        let (volume, node) = (Volume::open(parameters, services), (id + epoch as usize) % 2);
        volume.join_cuts(&self.clocks[node]);
        volume.take_recovery_point(now_ms, &[]).await.unwrap();
        (volume, node)
    }

    fn volume(&self, id: usize) -> Volume<MemoryStore> {
        self.volumes.borrow()[id].0.clone()
    }

    async fn delay(&self) {
        self.runtime.sleep(Duration::from_micros(150 + self.runtime.random() % 300)).await;
    }

    async fn write(&self) {
        let mut counter = 1u64;
        while !self.is_over.get() {
            match self
                .volume(counter as usize % 3)
                .write(0, vec![counter.to_le_bytes().repeat(512).into()])
                .await
            {
                Ok(()) => counter += 1,
                Err(_) => self.delay().await,
            }
        }
    }

    /// With faults, volumes miss cuts and fail over, and the leader gives up waiting.
    async fn cut(&self, has_faults: bool) {
        let fails = || has_faults && self.runtime.random().is_multiple_of(12);
        for now_ms in (1..=ROUNDS).map(|round| round * 1000) {
            let cut = |node: usize| {
                let own = self.volumes.borrow().clone().into_iter().filter(|member| member.1 == node);
                self.clocks[node].cut(own.map(|member| (member.0, !fails())).collect(), now_ms)
            };
            self.delay().await;
            let (held, sent) = ((!fails()).then_some(cut(0)), self.clocks[0].known());
            self.delay().await;
            self.clocks[1].learn(sent);
            drop(cut(1));
            self.delay().await;
            if let Some(held) = held {
                held.confirm(self.clocks[1].known());
            }
            if fails() {
                let id = self.runtime.random() as usize % 4;
                self.volume(id).close().await;
                let last = self.volume(id).latest_version();
                let reopened = self.open(id, (last.epoch + 1, last.sequence + 2), now_ms + 500).await;
                self.volumes.borrow_mut()[id] = reopened;
            }
        }
        self.is_over.set(true);
    }

    /// The number of different recovery lines, all of which must be consistent, and of the times at which the newest points
    /// are not.
    async fn check(&self) -> (usize, usize) {
        let (mut lines, mut torn) = (std::collections::BTreeSet::new(), 0);
        for at_ms in (1..=ROUNDS).map(|round| round * 1000) {
            let mut all = Vec::new();
            for volume in (0..4).map(|id| self.volume(id)) {
                let newest = recovery_point_at(&volume.window().unwrap(), at_ms).unwrap();
                all.push(volume.candidates(newest.version, 100).await.unwrap());
            }
            let is_consistent = async |line: &[usize]| {
                let mut counters = Vec::new();
                for (id, index) in line.iter().enumerate().take(3) {
                    let data = self.volume(id).read_at(all[id][*index].version, 0, 1).await.unwrap().concat();
                    counters.push(u64::from_le_bytes(*data.first_chunk().unwrap()));
                }
                counters.iter().max().unwrap() - counters.iter().min().unwrap() < 3
            };
            torn +=
                usize::from(!is_consistent(&Vec::from_iter(all.iter().map(|points| points.len() - 1))).await);
            if let Some(line) = recovery_line(&Vec::from_iter(all.iter().map(Vec::as_slice))) {
                assert!(is_consistent(&line).await, "at {at_ms}: {line:?} of {all:?}");
                lines.insert(line);
            }
        }
        (lines.len(), torn)
    }
}

fn after_cuts<T>(seed: u64, has_faults: bool, check: impl AsyncFnOnce(Site) -> T) -> T {
    let rig = Rig::new(seed, 4096, 8);
    let (clocks, (volumes, is_over)) = ([false, true].map(CutClock::new), Default::default());
    let site = Site { runtime: rig.world.clone(), store: rig.store.clone(), clocks, volumes, is_over };
    rig.run(async {
        for id in 0..4 {
            let opened = site.open(id, (1, 1), 1).await;
            site.volumes.borrow_mut().push(opened);
        }
        futures::future::join(site.write(), site.cut(has_faults)).await;
        check(site).await
    })
}

#[test]
fn every_cut_is_a_recovery_line_and_thinning_keeps_some() {
    after_cuts(1, false, async |site| {
        assert_eq!(site.check().await, (ROUNDS as usize, 0));
        for volume in (0..4).map(|id| site.volume(id)) {
            let rule = PruneRule::Lacked { common: Default::default(), most: 24 };
            volume.drop_recovery_points(rule, &[]).await.unwrap();
            assert!(volume.window().unwrap().len() <= 12);
        }
        assert!(site.check().await.0 >= 5);
    });
}

#[test]
fn recovery_lines_are_consistent_where_the_newest_points_are_not() {
    let results = (0..40).map(|seed| after_cuts(seed, true, async |site| site.check().await));
    let (lines, torn) = results.fold((0, 0), |sum, result| (sum.0 + result.0, sum.1 + result.1));
    assert!(lines > 40 * ROUNDS as usize / 2 && torn > 40, "{lines} lines, {torn} torn");
}

#[test]
fn a_repeated_rollback_keeps_the_first_undo_snapshot_and_earlier_lines() {
    after_cuts(2, false, async |site| {
        for id in [0, 3] {
            let (volume, before) =
                (site.volume(id), SnapshotRecord { taken_unix_ms: 90_000, ..snapshot("before") });
            let to = volume.window().unwrap()[0].version;
            volume.check_rollback(to, &before).await.unwrap();
            volume.roll_back_once(to, &before).await.unwrap();
            let undo = volume.snapshots().await.unwrap().remove(0);
            volume.close().await;
            let reopened = site.open(id, (2, volume.latest_version().sequence + 1), 91_000).await;
            site.volumes.borrow_mut()[id] = reopened;
            let volume = site.volume(id);
            volume.roll_back_once(to, &before).await.unwrap();
            site.runtime.sleep(Duration::from_secs(1)).await;
            assert_eq!(volume.snapshots().await.unwrap(), [undo]);
            let version = volume.latest_version();
            volume.roll_back_once(to, &before).await.unwrap();
            assert_eq!(volume.latest_version(), version, "hosts may have written since");
        }
        assert_eq!(site.check().await, (ROUNDS as usize, 0));
    });
}

#[test]
fn a_cut_delays_only_volumes_that_are_held_and_written() {
    after_cuts(3, false, async |site| {
        let (volume, pause) = (site.volume(3), || site.runtime.sleep(Duration::from_millis(10)));
        for (is_held, theirs) in [(true, 100_000), (false, 200_000)] {
            let cut = site.clocks[0].cut(vec![(volume.clone(), true)], theirs);
            cut.hold_only(|_| is_held);
            volume.read(0, 1).await.unwrap();
            let mut write = std::pin::pin!(maybe_done(volume.write(0, vec![vec![1u8; 4096].into()])));
            select(write.as_mut(), pause()).await;
            assert_eq!(write.as_mut().output_mut().is_none(), is_held);
            cut.confirm([0, theirs]);
            write.await;
            let newest = volume.candidates(volume.latest_version(), 1).await.unwrap()[0];
            assert_eq!(newest.horizon[1] == theirs, is_held);
        }
    });
}

const ROUNDS: u64 = 40;

#[test]
fn an_abandoned_rollback_and_its_retry_take_one_undo_snapshot() {
    for seed in 0..200 {
        let rig = Rig::new(seed, 4096, 16);
        rig.run(async {
            let to = rig.volume.take_snapshot(&snapshot("good")).await.unwrap();
            let (volume, before) = (&rig.volume, SnapshotRecord { id: 77, ..snapshot("undo") });
            let first = Box::pin(volume.roll_back_once(to, &before));
            drop(select(first, rig.world.sleep(Duration::from_micros(seed))).await);
            if volume.roll_back_once(to, &before).await.is_err() {
                volume.roll_back_once(to, &before).await.unwrap();
            }
            let listed = rig.volume.snapshots().await.unwrap();
            assert_eq!(listed.iter().filter(|(_, record)| record.name == "undo").count(), 1, "seed {seed}");
        });
    }
}
