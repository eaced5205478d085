//! Snapshots in the simulation, and their oracle.
//!
//! The oracle knows the allowed values of each block in each snapshot: those possible when the snapshot was requested,
//! and those written before it was acknowledged. A value that has been read must not change. An acknowledged snapshot
//! exists until its deletion is requested. An unacknowledged one may or may not exist, but that is fixed once it has
//! been observed. Some snapshots are protected: if a deposed primary took one solo, it is set aside there and keeps its
//! allowed values permanently.

use super::client::address_of;
use super::node::Primary;
use super::*;
use gemel_store_api::{LocalStore, SnapshotStore};
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

/// The oracle's state for a snapshot.
pub(super) struct Known {
    name: String,
    /// Known once the snapshot has been observed.
    version: Option<Version>,
    state: State,
    /// The allowed values, by client and block.
    possible: Vec<Vec<u64>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Being taken in this serving period, whose writes it may contain.
    Asked(u64),
    /// No longer being taken, with an unknown outcome.
    InDoubt,
    There,
    DropAsked,
    Gone,
}

impl Cluster {
    /// Records the start of a write, which snapshots being taken may contain.
    pub(super) fn note_write(&self, turn: u64, index: usize, stamp: u64) {
        for known in &mut *self.snapshots.borrow_mut() {
            if known.state == State::Asked(turn) {
                known.possible[index].push(stamp);
            }
        }
    }

    /// Ends a serving period. The snapshots that it was taking are in doubt.
    pub(super) fn end_turn(&self, turn: u64) {
        for known in &mut *self.snapshots.borrow_mut() {
            if known.state == State::Asked(turn) {
                known.state = State::InDoubt;
            }
        }
    }

    /// Checks which snapshots must and must not exist.
    fn check_list(&self, list: &[(Version, SnapshotRecord)], turn: u64) {
        for known in &mut *self.snapshots.borrow_mut() {
            let found =
                list.iter().find(|(_, record)| record.name == known.name).map(|(version, _)| *version);
            let problem = match (known.state, found) {
                (State::Asked(of), _) if of == turn => None,
                (State::There, None) => Some("is not there"),
                (State::Gone, Some(_)) => Some("is there again"),
                _ => None,
            };
            if let Some(problem) = problem {
                self.fail(format!("snapshot {} {problem} (I19)", known.name));
            }
            if known.version.is_some() && found.is_some() && found != known.version {
                self.fail(format!("snapshot {} has another version", known.name));
            }
            known.version = known.version.or(found);
            known.state = match (known.state, found) {
                (State::InDoubt, Some(_)) => State::There,
                (State::InDoubt, None) => State::Gone,
                (state, _) => state,
            };
        }
    }
}

impl Primary {
    /// Takes, drops, lists and reads snapshots, as long as it is served.
    pub(super) async fn keep_snapshots(self: Rc<Self>) {
        let (cluster, world) = (self.incarnation.cluster.clone(), self.incarnation.world.clone());
        while !cluster.is_ending.get() {
            world.sleep(micros(world.random() % 4000)).await;
            let is_served = match world.random() % 8 {
                0..3 => self.take().await,
                3 => self.drop_one().await,
                4 => self.check_snapshots().await,
                _ => self.look_into_one().await,
            };
            if !is_served {
                return;
            }
        }
    }

    async fn take(&self) -> bool {
        let cluster = &self.incarnation.cluster;
        let (name, index) = {
            let mut snapshots = cluster.snapshots.borrow_mut();
            if snapshots.len() > 60 {
                return true;
            }
            let possible = cluster.oracle.borrow().clone();
            let name = format!("s{}", snapshots.len());
            let state = State::Asked(self.turn);
            snapshots.push(Known { name: name.clone(), version: None, state, possible });
            (name, snapshots.len() - 1)
        };
        let record = SnapshotRecord {
            id: index as u64 + 1,
            name,
            taken_unix_ms: self.incarnation.world.now().0,
            protected_until_unix_ms: is_protected(index).then_some(u64::MAX),
            kind: SnapshotKind::Manual,
            group: None,
        };
        let taken = self.volume.take_snapshot(&record).await;
        let known = &mut cluster.snapshots.borrow_mut()[index];
        let Ok(version) = taken else { return false };
        if self.is_stopped.get() {
            cluster.fail("a snapshot was acknowledged behind the end".to_owned());
        }
        cluster.note(|totals| totals.snapshots += 1);
        (known.state, known.version) = (State::There, Some(version));
        true
    }

    fn choose(&self) -> Option<(usize, Version)> {
        let snapshots = self.incarnation.cluster.snapshots.borrow();
        let there = |(index, known): (usize, &Known)| {
            known.version.filter(|_| known.state == State::There).map(|version| (index, version))
        };
        let there: Vec<_> = snapshots.iter().enumerate().filter_map(there).collect();
        let chosen = self.incarnation.world.random() as usize % there.len().max(1);
        there.get(chosen).copied()
    }

    async fn drop_one(&self) -> bool {
        let cluster = &self.incarnation.cluster;
        let chosen = self.choose().filter(|(index, _)| !is_protected(*index));
        let Some((index, version)) = chosen else { return true };
        cluster.snapshots.borrow_mut()[index].state = State::DropAsked;
        let dropped = self.volume.drop_snapshot(version, 0).await;
        let known = &mut cluster.snapshots.borrow_mut()[index];
        known.state = if dropped.is_ok() { State::Gone } else { State::DropAsked };
        dropped.is_ok()
    }

    pub(super) async fn check_snapshots(&self) -> bool {
        let Ok(list) = self.volume.snapshots().await else { return false };
        if !self.is_stopped.get() {
            self.incarnation.cluster.check_list(&list, self.turn);
        }
        true
    }

    async fn look_into_one(&self) -> bool {
        let Some((index, version)) = self.choose() else { return true };
        let first = self.incarnation.world.random() % (CLIENTS * BLOCKS);
        let count = 1 + self.incarnation.world.random() % (BLOCKS - first % BLOCKS);
        self.check_view(index, version, first as usize, count).await
    }

    /// Reads from a snapshot and compares the data with the allowed values.
    async fn check_view(&self, index: usize, version: Version, first: usize, count: u64) -> bool {
        let cluster = &self.incarnation.cluster;
        let read = self.volume.read_at(version, address_of(first), count).await;
        let Ok(pieces) = read else {
            // The snapshot may have been deleted in the meantime.
            return cluster.snapshots.borrow()[index].state != State::There;
        };
        cluster.note(|totals| totals.views += 1);
        let known = &mut cluster.snapshots.borrow_mut()[index];
        for (at, block) in (first..).zip(pieces.concat().chunks(BLOCK_SIZE)) {
            let stamp = u64::from_le_bytes(block[..8].try_into().unwrap());
            let possible = &mut known.possible[at];
            if !possible.contains(&stamp) {
                let epoch = self.epoch.get();
                cluster.fail(format!(
                    "snapshot {} {version:?} shows {stamp} in block {at}, not one of {possible:?}, in epoch {epoch}",
                    known.name
                ));
            }
            *possible = vec![stamp];
        }
        true
    }

    /// Checks the content of all snapshots.
    pub(super) async fn check_all_views(&self) {
        self.check_snapshots().await;
        let all: Vec<_> = {
            let snapshots = self.incarnation.cluster.snapshots.borrow();
            let there = |(index, known): (usize, &Known)| {
                known.version.filter(|_| known.state == State::There).map(|version| (index, version))
            };
            snapshots.iter().enumerate().filter_map(there).collect()
        };
        for (index, version) in all {
            for client in 0..CLIENTS {
                self.check_view(index, version, (client * BLOCKS) as usize, BLOCKS).await;
            }
        }
    }
}

/// Whether the snapshot with this index is protected.
fn is_protected(index: usize) -> bool {
    index % 2 == 1
}

impl Cluster {
    /// Checks that a store's set-aside snapshots still have their original content.
    async fn check_set_aside(&self, store: &Store) -> Result<(), String> {
        for entry in store.set_aside(VOLUME) {
            let name = SnapshotRecord::decode_aside(&entry.record).unwrap().name;
            let index: usize = name.rsplit_once('s').unwrap().1.parse().unwrap();
            self.note(|totals| totals.set_aside += 1);
            for client in 0..CLIENTS {
                let address = BlockAddress(client * APART);
                let view = store.read_at(VOLUME, entry.version, address, BLOCKS).await;
                let view = view.map_err(|error| error.to_string())?.concat();
                for (at, block) in ((client * BLOCKS) as usize..).zip(view.chunks(BLOCK_SIZE)) {
                    let stamp = u64::from_le_bytes(block[..8].try_into().unwrap());
                    let possible = &self.snapshots.borrow()[index].possible[at];
                    if !possible.contains(&stamp) {
                        return Err(format!(
                            "{name}, set aside, shows {stamp} in block {at}, not one of {possible:?}"
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// I24 for snapshots: the same list, and the same in each.
    pub(super) async fn compare_snapshots(&self, one: &Store, other: &Store) -> Result<(), String> {
        let list = |store: &Store| store.snapshots(VOLUME).map_err(|error| error.to_string());
        self.check_set_aside(one).await?;
        self.check_set_aside(other).await?;
        let (here, there) = (list(one)?, list(other)?);
        if here != there {
            let versions = |list: &[gemel_store_api::SnapshotEntry]| {
                list.iter().map(|entry| entry.version).collect::<Vec<_>>()
            };
            return Err(format!("the snapshots differ: {:?} and {:?}", versions(&here), versions(&there)));
        }
        for at in here.iter().map(|entry| entry.version) {
            for client in 0..CLIENTS {
                let address = BlockAddress(client * APART);
                let view = async |store: &Store| {
                    let read = store.read_at(VOLUME, at, address, BLOCKS).await;
                    let runs = store.allocation_at(VOLUME, at, address, APART, 10_000).await;
                    let failed = |error: gemel_store_api::StoreError| error.to_string();
                    Ok::<_, String>((read.map_err(failed)?.concat(), runs.map_err(failed)?))
                };
                let (here, there) = (view(one).await?, view(other).await?);
                if here.0 != there.0 {
                    let block =
                        here.0.chunks(BLOCK_SIZE).zip(there.0.chunks(BLOCK_SIZE)).position(|(a, b)| a != b);
                    return Err(format!("the replicas differ at {at:?}, client {client}, block {block:?}"));
                }
                if here.1 != there.1 {
                    return Err(format!("what is mapped differs at {at:?}: {:?} and {:?}", here.1, there.1));
                }
            }
        }
        Ok(())
    }
}
