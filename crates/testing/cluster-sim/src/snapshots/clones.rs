//! The clone workload and its oracle. Clones are created and made independent during faults, and are read
//! and written through the serving node.
//!
//! An unwritten sector of a clone must match the origin snapshot, so reading it counts as reading the snapshot. An
//! acknowledged write persists and affects only the clone. An unacknowledged write may or may not take effect.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::super::runs::{compare, until_caught_up};
use super::super::{Cluster, micros};
use super::{KnownSnapshot, State};
use crate::command;
use gemel_base::runtime::Runtime;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_volume::device::BlockDevice;

/// The writes to one sector of a clone.
#[derive(Default)]
struct Written {
    /// The last acknowledged write.
    last: Option<u64>,
    /// The unacknowledged writes.
    in_doubt: BTreeSet<u64>,
}

/// The writes to clones, by volume and sector.
#[derive(Default)]
pub(super) struct Writes(BTreeMap<(VolumeId, u64), Written>);

/// The maximum number of clones per volume.
const MAX_CLONES: usize = 2;

impl Cluster {
    /// The known clones of a volume, each with its origin snapshot.
    fn clones_of(&self, volume: VolumeId) -> Vec<(VolumeRecord, Rc<KnownSnapshot>)> {
        let state = self.newest_state.borrow();
        let all = self.snapshots.known.borrow();
        // By name, because an independent clone has no origin.
        let clone_of =
            |known: &Rc<KnownSnapshot>| Some((state.volume(&clone_name(known))?.clone(), known.clone()));
        all.iter()
            .filter(|known| known.volume == volume && known.is_cloned.get())
            .filter_map(clone_of)
            .collect()
    }

    /// Reads or writes a random clone of a volume, or creates another.
    pub(super) async fn work_on_clones(&self, volume: VolumeId) {
        let clones = self.clones_of(volume);
        let there = self.snapshots.of(volume, State::There);
        if clones.len() < MAX_CLONES && !there.is_empty() && self.random.below(3) == 0 {
            return self.make_clone(&there[self.random.index(there.len())]).await;
        }
        if clones.is_empty() {
            return;
        }
        let (record, known) = &clones[self.random.index(clones.len())];
        let blocks = self.some_used();
        if record.origin.is_some() && self.random.below(6) == 0 {
            let detach =
                Command::SetDetaching { volume: record.name.clone().into(), is_on: self.random.below(5) > 0 };
            if let Some(incarnation) = self.incarnation(self.random.index(2)) {
                incarnation
                    .world
                    .clone()
                    .spawn(Box::pin(async move { drop(incarnation.propose(detach).await) }));
            }
        } else if self.random.coin() {
            self.read_clone(record.id, known, blocks).await;
        } else {
            self.write_to_clone(record.id, known.volume, blocks.0 * 8 + self.random.below(8)).await;
        }
    }

    /// Asks the serving node to clone a snapshot. The snapshot is kept from then on, even if the outcome is unknown.
    async fn make_clone(&self, known: &KnownSnapshot) {
        let (Some(served), Some(record)) = (self.served(known.volume), self.record(known.volume)) else {
            return;
        };
        let (Some(incarnation), Some(version)) = (self.incarnation(served.node), known.version.get()) else {
            return;
        };
        known.is_cloned.set(true);
        let clone = Command::CloneVolume {
            name: clone_name(known),
            origin: known.volume,
            expected_epoch: record.epoch,
            snapshot: version,
            snapshot_name: known.name.clone(),
            created_unix_ms: 1,
        };
        self.trace(|| format!("cloning snapshot {} of volume {}", known.name, known.volume.0));
        incarnation.world.clone().spawn(Box::pin(async move { drop(incarnation.propose(clone).await) }));
        self.clock.sleep(micros(2000)).await;
    }

    async fn read_clone(&self, clone: VolumeId, known: &KnownSnapshot, blocks: (u64, u64)) -> bool {
        let Some(served) = self.served(clone) else { return false };
        let (first, count) = (blocks.0 * 8, blocks.1 * 8);
        let read =
            self.with_served(&served, move |volume| async move { Ok(volume.read(first, count).await) });
        let Some(Ok(Ok(pieces))) = read.await else { return false };
        let data = pieces.concat();
        let numbers = match command::numbers_in(known.volume, first, &data) {
            Ok(numbers) => numbers,
            Err(problem) => {
                self.fail(format!("clone {clone:?} of {:?}: {problem}", known.volume));
                return false;
            }
        };
        self.count_event("clones read");
        for ((sector, number), data) in (first..).zip(numbers).zip(data.chunks(command::SECTOR)) {
            let is_written = {
                let writes = self.snapshots.clone_writes.borrow();
                let written = writes.0.get(&(clone, sector));
                let is_known = written.is_some_and(|written| {
                    written.last == Some(number) || written.in_doubt.contains(&number)
                });
                if !is_known && written.is_some_and(|written| written.last.is_some()) {
                    self.fail(format!(
                        "clone {clone:?} shows {number} in sector {sector}, and not what was written there"
                    ));
                }
                is_known
            };
            if !is_written {
                self.record_contents(known, sector, data);
            }
        }
        true
    }

    async fn write_to_clone(&self, clone: VolumeId, origin: VolumeId, sector: u64) {
        let Some(served) = self.served(clone) else { return };
        let number = self.oracle.tick();
        let written = |change: &dyn Fn(&mut Written)| {
            change(self.snapshots.clone_writes.borrow_mut().0.entry((clone, sector)).or_default());
        };
        written(&|written| {
            written.in_doubt.insert(number);
        });
        let data = command::sectors(origin, sector, &[number]);
        let write = self
            .with_served(&served, move |volume| async move { Ok(volume.write(sector, vec![data]).await) });
        if let Some(Ok(Ok(()))) = write.await {
            self.count_event("writes to clones");
            written(&|written| {
                written.last = Some(number);
                written.in_doubt.remove(&number);
            });
        }
    }

    /// After all faults are removed, checks that every clone is served, in sync and equal on both nodes.
    pub(in super::super) async fn check_clones(self: &Rc<Self>, volume: VolumeId) -> Result<(), String> {
        for (record, known) in self.clones_of(volume) {
            let clone = record.id;
            let is_well = || self.in_sync(clone) == 2 && self.server(clone).is_some();
            self.until("a clone is served and in sync", 3000, is_well).await?;
            let is_settled = || self.record(clone).is_some_and(|record| record.detach.is_none());
            self.until("a clone has become independent", 3000, is_settled).await?;
            if self.record(clone).is_some_and(|record| record.origin.is_none()) {
                self.count_event("clones made independent");
                let is_linked = |node| self.incarnation(node)?.data()?.store.origin(clone);
                if let Some(origin) = (0..2).find_map(is_linked) {
                    return Err(format!(
                        "clone {clone:?} has released its origin, but is linked to {origin:?}"
                    ));
                }
            }
            for blocks in self.used() {
                let mut tries = 0;
                while !self.read_clone(clone, &known, blocks).await {
                    self.clock.sleep(micros(1000)).await;
                    self.check()?;
                    tries += 1;
                    if tries > 500 {
                        return Err(format!("clone {clone:?} of {volume:?} cannot be read"));
                    }
                }
            }
            until_caught_up(self, clone).await?;
            compare(self, clone).await?;
        }
        Ok(())
    }
}

fn clone_name(known: &KnownSnapshot) -> VolumeName {
    format!("{}-of-{}", known.name, known.volume.0).parse().expect("a name")
}
