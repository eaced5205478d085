//! The log records of a history: how they are generated, and how they are applied to the tree and the model.

use super::*;

/// A log record.
#[derive(Clone, Copy, Debug)]
pub(super) enum Op {
    Apply(VolumeId, u64, MapEntry),
    /// An extent, given by its first block and its length.
    Copy(VolumeId, u64, MapEntry, u32),
    Move(VolumeId, u64, MapEntry),
    Hole(VolumeId, u64, u64, Version),
    Snapshot(VolumeId, Version),
    DropSnapshot(VolumeId, Version),
    DropVolume(VolumeId),
}

impl World_ {
    /// Applies to the tree, and to the model when it is new.
    pub(super) fn apply(&self, op: Op, volumes: &mut Volumes, is_new: bool) {
        let (tree, mut model, mut counts) = (self.tree(), self.model.borrow_mut(), self.counts.borrow_mut());
        let tree = tree.borrow();
        let counts = &mut *counts;
        let snapshots =
            |volumes: &Volumes, volume: &VolumeId| volumes.get(volume).map(|v| v.snapshots.clone());
        let mut ignored = Uncounted;
        match op {
            Op::Apply(volume, address, entry) => {
                let Some(snapshots) = snapshots(volumes, &volume) else { return };
                tree.apply(volume, BlockAddress(address), entry, &snapshots, counts);
                if is_new {
                    model.apply(volume, BlockAddress(address), entry, &snapshots, &mut ignored);
                }
            }
            Op::Copy(volume, address, MapEntry { version, value }, count) => {
                let Some(snapshots) = snapshots(volumes, &volume) else { return };
                let MapValue::Data { place, checksum: first } = value else { panic!("a copy has data") };
                let checksums = (0..count).map(|offset| Crc32(first.0 + offset)).collect();
                let extent = MapExtent { version, place, checksums };
                tree.apply_extent(volume, BlockAddress(address), extent.clone(), &snapshots, counts);
                for (address, entry) in (address..).zip(extent.entries()).filter(|_| is_new) {
                    model.apply(volume, BlockAddress(address), entry, &snapshots, &mut ignored);
                }
            }
            Op::Move(volume, address, entry) => {
                if !volumes.contains_key(&volume) {
                    return;
                }
                tree.apply_move(volume, BlockAddress(address), entry, counts);
                if is_new {
                    model.apply_move(volume, BlockAddress(address), entry, &mut ignored);
                }
            }
            Op::Hole(volume, address, count, version) => {
                let Some(snapshots) = snapshots(volumes, &volume) else { return };
                let ancestors = Self::ancestors(volumes, volume);
                let covered = HoleContext { snapshots: &snapshots, ancestors: &ancestors };
                tree.apply_hole(volume, address..address + count, version, &snapshots, counts);
                let mut rest = is_new.then_some((BlockAddress(address), count));
                while let Some((address, count)) = rest {
                    rest = model.apply_hole(volume, address, count, version, covered, &mut ignored);
                }
            }
            Op::Snapshot(volume, version) => {
                let Some(state) = volumes.get_mut(&volume) else { return };
                if let Err(index) = state.snapshots.binary_search(&version) {
                    state.snapshots.insert(index, version);
                    tree.set_snapshots(volume, &state.snapshots);
                }
            }
            Op::DropSnapshot(volume, version) => {
                let Some(state) = volumes.get_mut(&volume) else { return };
                let Ok(index) = state.snapshots.binary_search(&version) else { return };
                state.snapshots.remove(index);
                let left = &state.snapshots;
                tree.set_snapshots(volume, left);
                let mut rest = is_new.then_some(BlockAddress(0));
                while let Some(from) = rest {
                    rest = model.drop_snapshot(volume, version, from, left, &mut ignored);
                }
            }
            Op::DropVolume(volume) => {
                volumes.remove(&volume);
                tree.drop_volume(volume);
                while is_new && model.drop_volume(volume, &mut ignored) {}
            }
        }
    }

    pub(super) fn next_op(&self) -> Option<Op> {
        let (random, volumes) = (&self.random, self.volumes.borrow());
        let ids: Vec<VolumeId> = volumes.keys().copied().collect();
        let volume = ids[random.index(ids.len())];
        let state = &volumes[&volume];
        let has_clones =
            volumes.values().any(|other| other.parent.is_some_and(|parent| parent.volume == volume));
        let address = self.address();
        let is_late =
            self.features & 2 != 0 && !has_clones && state.newest > state.floor + 1 && random.chance(150_000);
        let sequence = match is_late {
            true => state.floor + 1 + random.below(state.newest - state.floor),
            false => state.newest + 1 + random.below(3) / 2,
        };
        let version = version(sequence);
        Some(match random.below(100) {
            0..=49 => Op::Apply(volume, address, self.data(version)),
            50..=54 => {
                let (volume, address, version) = match self.log.borrow().last() {
                    // A resync may resend a block as the copy that originally wrote it.
                    Some(&Op::Apply(of, address, entry)) if of == volume && !has_clones && random.coin() => {
                        (of, address, entry.version)
                    }
                    _ => (volume, address, version),
                };
                if version.sequence <= state.floor {
                    return None;
                }
                Op::Copy(volume, address, self.data(version), 1 + random.below(u64::from(MAX_COPIED)) as u32)
            }
            55..=69 if self.features & 32 != 0 => {
                // A move of a current entry, of a former one, or with different data.
                let model = self.model.borrow();
                let all: Vec<_> = model.data_entries().take(400).collect();
                let (volume, address, mut entry) = match self.log.borrow().last() {
                    Some(&Op::Copy(volume, address, entry, _)) => (volume, BlockAddress(address), entry),
                    _ => all
                        .get(random.index(all.len().max(1)))
                        .map(|(of, at, entry, _)| (*of, *at, *entry))?,
                };
                if let MapValue::Data { checksum, .. } = entry.value {
                    let checksum = if random.chance(100_000) { Crc32(checksum.0 ^ 1) } else { checksum };
                    // As in a pool, a block keeps its compressed size.
                    let (place, sectors) = (self.place(), 1 + checksum.0 / 2 % 7);
                    let place =
                        if random.coin() { place.packed(random.below(8) as u32, sectors) } else { place };
                    entry.value = MapValue::Data { place, checksum };
                }
                if random.chance(100_000) {
                    entry.version.sequence = entry.version.sequence.saturating_sub(random.below(3));
                }
                if random.chance(50_000) {
                    entry.value = MapValue::Lost;
                }
                Op::Move(volume, address.0, entry)
            }
            70..=84 if self.features & 16 != 0 => {
                let count = 1 + random.below(1 << random.below(8));
                let count = if random.chance(20_000) { 1 << 40 } else { count };
                Op::Hole(volume, address, count, version)
            }
            85..=91 if state.snapshots.len() < 6 => Op::Snapshot(volume, self::version(state.newest + 1)),
            92..=97 => {
                let in_use = |at: &Version| {
                    volumes.values().any(|other| other.parent == Some(View { volume, at: *at }))
                };
                let may_go: Vec<Version> = state.snapshots.iter().filter(|at| !in_use(at)).copied().collect();
                Op::DropSnapshot(volume, *may_go.get(random.index(may_go.len().max(1)))?)
            }
            98 if random.chance(200_000) && ids.len() > 1 && !has_clones => Op::DropVolume(volume),
            _ => return None,
        })
    }

    pub(super) fn data(&self, version: Version) -> MapEntry {
        let checksum = Crc32(self.random.below(1 << 20) as u32);
        MapEntry { version, value: MapValue::Data { place: self.place(), checksum } }
    }

    pub(super) fn address(&self) -> u64 {
        let spread = [60, 400, 1 << 20][self.random.index(3)];
        self.random.below(spread)
    }

    fn place(&self) -> Location {
        let mut next = self.next_place.borrow_mut();
        *next += 1;
        Location::of_row(
            gemel_array::SegmentIndex((*next / 16) as u32),
            gemel_array::Slot((*next % 3) as u8),
            *next as u32 % 16 * MAX_COPIED,
        )
    }
}
