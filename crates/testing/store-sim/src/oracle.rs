//! Tracks which volumes exist and what each block may contain: the last settled write or a write in flight, but never
//! older data.

use std::collections::{BTreeMap, BTreeSet};

use super::snapshot_oracle::{Shown, SnapshotOracle};
use gemel_base::units::{BLOCK_SIZE, Version};

/// The relevant history of all blocks.
#[derive(Default)]
pub(super) struct Oracle {
    volumes: BTreeMap<u32, Volume>,
    last_sequence: u64,
}

struct Volume {
    state: VolumeState,
    blocks: Vec<Block>,
    past: SnapshotOracle,
    /// For a clone: its origin volume and snapshot.
    origin: Option<(u32, Version)>,
    link: Link,
    /// The marker and target of the latest rollback, if that may still be in progress.
    rollback: Option<(Version, Version)>,
    /// The volume has been rolled back, so its map entries are no longer tracked.
    was_rolled_back: bool,
}

/// How far a clone has been detached from its origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Link {
    #[default]
    Attached,
    /// It may have copies of inherited blocks, and may have lost its link.
    Detaching,
    Detached,
}

/// What is known of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VolumeState {
    /// Its creation was not acknowledged.
    Creating,
    Exists,
    /// Its deletion was requested but not acknowledged.
    Dropping,
    /// It is gone.
    Dropped,
}

#[derive(Default)]
struct Block {
    /// Newest sequence number that is known to be settled: nothing older may be seen again.
    floor: u64,
    /// Submitted writes from the floor on: sequence number, and whether it is a hole.
    candidates: BTreeMap<u64, bool>,
    /// Holes that a newer write has replaced: a read that began before it may still see them.
    past_holes: BTreeSet<u64>,
    /// The block was unreadable after a restart, so it may hold any of the candidates.
    is_doubtful: bool,
    /// For a clone: the stamp of the origin's block, which shows until the first write. 0 for zeros.
    origin: u64,
    /// The stamp that a candidate shows, for candidates that are a rollback or a block that a rollback has rewritten.
    returned: BTreeMap<u64, u64>,
    /// Data of other blocks that was copied here, and the sequence number of the first such copy.
    copied: BTreeMap<Written, u64>,
}

/// The stamp in a block's data, which says where the data was first written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Written {
    volume: u32,
    address: u64,
    sequence: u64,
}

/// Consecutive blocks of a volume.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub(super) volume: u32,
    pub(super) address: u64,
    pub(super) count: u64,
}

impl Oracle {
    /// A volume of `blocks` blocks is about to be created.
    pub(super) fn create(&mut self, volume: u32, blocks: u64) {
        let blank = || Block { candidates: BTreeMap::from([(0, true)]), ..Block::default() };
        let blocks = (0..blocks).map(|_| blank()).collect();
        let (past, origin, link, rollback, was_rolled_back) = Default::default();
        let state = VolumeState::Creating;
        self.volumes.insert(volume, Volume { state, blocks, past, origin, link, rollback, was_rolled_back });
    }

    /// Registers a clone of `blocks` blocks before it is created. Returns false if the snapshot's contents are in
    /// doubt.
    pub(super) fn create_clone(&mut self, clone: u32, blocks: u64, origin: (u32, Version)) -> bool {
        let past = self.past(origin.0);
        let stamps = (0..blocks).map(|address| past.certain(origin.1, address)).collect::<Option<Vec<u64>>>();
        let Some(stamps) = stamps.filter(|_| past.exists(origin.1) && !past.is_changing()) else {
            return false;
        };
        self.create(clone, blocks);
        let Some(volume) = self.volumes.get_mut(&clone) else { return false };
        volume.origin = Some(origin);
        volume.blocks.iter_mut().zip(stamps).for_each(|(block, stamp)| block.origin = stamp);
        true
    }

    /// The stamp that a block had when the volume was created.
    pub(super) fn origin(&self, volume: u32, address: u64) -> u64 {
        self.volumes[&volume].blocks[address as usize].origin
    }

    /// The clones that may need this snapshot or a later one, and whether each certainly does.
    pub(super) fn clones_from(&self, volume: u32, snapshot: Version) -> Vec<(Version, bool)> {
        let clone = |clone: &Volume| {
            let (of, at) = clone.origin.filter(|_| clone.link != Link::Detached)?;
            (of == volume && at >= snapshot && clone.state != VolumeState::Dropped)
                .then_some((at, clone.state == VolumeState::Exists && clone.link == Link::Attached))
        };
        self.volumes.values().filter_map(clone).collect()
    }

    pub(super) fn link(&self, volume: u32) -> Link {
        self.volumes[&volume].link
    }

    pub(super) fn set_link(&mut self, volume: u32, link: Link) {
        self.volume_mut(volume).link = link;
    }

    pub(super) fn set_state(&mut self, volume: u32, state: VolumeState) {
        if let Some(known) = self.volumes.get_mut(&volume) {
            known.state = state;
        }
    }

    /// A volume number that has never been used.
    pub(super) fn unused_volume(&self) -> u32 {
        self.volumes.last_key_value().map_or(0, |(last, _)| last + 1)
    }

    /// After a restart, checks the volumes that were found and settles those in doubt permanently. Returns the existing
    /// volumes with their sizes.
    pub(super) fn settle_volumes(&mut self, found: &[u32]) -> Result<Vec<(u32, u64)>, String> {
        let mut existing = Vec::new();
        for (number, volume) in &mut self.volumes {
            let there = found.contains(number);
            match (volume.state, there) {
                (VolumeState::Exists, false) => return Err(format!("volume {number} is gone")),
                (VolumeState::Dropped, true) => return Err(format!("volume {number} came back")),
                (_, true) => {
                    volume.state = VolumeState::Exists;
                    existing.push((*number, volume.blocks.len() as u64));
                }
                (_, false) => volume.state = VolumeState::Dropped,
            }
        }
        match found.iter().find(|number| !self.volumes.contains_key(number)) {
            Some(unknown) => Err(format!("volume {unknown} was never created")),
            None => Ok(existing),
        }
    }

    /// Fills a block so that every sector holds the volume, address, sequence number and its own position. Between none and
    /// all of the sectors are incompressible.
    pub(super) fn stamp(data: &mut [u8], volume: u32, address: u64, sequence: u64) {
        let words: &mut [[u8; 8]; BLOCK_SIZE / 8] = data.as_chunks_mut().0.try_into().expect("one block");
        let seeds: [u64; 8] = std::array::from_fn(|sector| {
            (sequence << 32 ^ address << 8 ^ sector as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1
        });
        for (sector, words) in words.as_chunks_mut::<64>().0.iter_mut().enumerate() {
            *words = [seeds[sector].to_le_bytes(); 64];
            words[..5].copy_from_slice(
                &[STAMP, u64::from(volume), address, sequence, sector as u64].map(u64::to_le_bytes),
            );
        }
        // The sectors advance together, so that their multiplications overlap.
        let mut noise = seeds;
        for index in 6..64 {
            for (sector, word) in noise[..((sequence + address) % 9) as usize].iter_mut().enumerate() {
                *word = (*word ^ *word >> 29).wrapping_mul(seeds[sector]);
                words[sector * 64 + index] = word.to_le_bytes();
            }
        }
    }

    /// Registers a write before it is submitted. Returns its sequence number.
    pub(super) fn submit(&mut self, extent: Extent, is_hole: bool) -> u64 {
        let sequence = self.next_sequence();
        for block in self.blocks(extent) {
            block.candidates.insert(sequence, is_hole);
        }
        sequence
    }

    /// A new, unique sequence number.
    pub(super) fn next_sequence(&mut self) -> u64 {
        self.last_sequence += 1;
        self.last_sequence
    }

    /// Registers a snapshot before it is taken. Returns its version.
    pub(super) fn take(&mut self, volume: u32, epoch: u32) -> Version {
        let version = Version { epoch, sequence: self.next_sequence() };
        let Some(volume) = self.volumes.get_mut(&volume) else { return version };
        volume.past.take(version, volume.blocks.iter().map(Block::shown).collect());
        version
    }

    /// Registers a rollback before it begins. Returns the version of its marker.
    pub(super) fn roll_back(&mut self, number: u32, epoch: u32, to: Version) -> Version {
        let mark = Version { epoch, sequence: self.next_sequence() };
        let volume = self.volume_mut(number);
        let view: Vec<Shown> = volume.blocks.iter().map(Block::shown).collect();
        for (address, block) in (0..).zip(&mut volume.blocks) {
            // A block that was not written since the snapshot already has the right contents.
            let is_newer = block.candidates.last_key_value().is_some_and(|(newest, _)| *newest > to.sequence);
            if let Some(stamp) = volume.past.certain(to, address).filter(|_| is_newer) {
                block.candidates.insert(mark.sequence, stamp == 0);
                block.returned.insert(mark.sequence, stamp);
            }
        }
        volume.past.take_as(mark, view, super::snapshot_oracle::rollback_record(mark, to));
        (volume.rollback, volume.was_rolled_back) = (Some((mark, to)), true);
        mark
    }

    /// Records that the rollback marker was acknowledged.
    pub(super) fn rolled_back(&mut self, number: u32, mark: Version) {
        let is_concerned = |block: &&mut Block| block.returned.contains_key(&mark.sequence);
        let blocks = self.volume_mut(number).blocks.iter_mut().filter(is_concerned);
        blocks.for_each(|block| block.raise(mark.sequence));
    }

    /// Registers a rewrite of a block with its current contents. Returns the sequence number.
    pub(super) fn put_back(&mut self, extent: Extent, stamp: u64) -> u64 {
        let sequence = self.submit(extent, stamp == 0);
        for block in self.blocks(extent) {
            block.returned.insert(sequence, stamp);
        }
        sequence
    }

    /// The marker and target snapshot of a rollback that is known to be in progress.
    pub(super) fn rollback(&self, number: u32) -> Option<(Version, Version)> {
        let volume = self.volumes.get(&number).filter(|volume| volume.state == VolumeState::Exists)?;
        volume.rollback.filter(|(mark, _)| volume.past.exists(*mark))
    }

    /// The volumes with such a rollback, and their sizes in blocks.
    pub(super) fn rollbacks(&self) -> Vec<(u32, u64)> {
        let volumes = self.volumes.iter().filter(|(number, _)| self.rollback(**number).is_some());
        volumes.map(|(number, volume)| (*number, volume.blocks.len() as u64)).collect()
    }

    /// Whether a volume's map entries are tracked.
    pub(super) fn is_tracked(&self, number: u32) -> bool {
        !self.volumes[&number].was_rolled_back && self.link(number) == Link::Attached
    }

    fn volume_mut(&mut self, number: u32) -> &mut Volume {
        self.volumes.get_mut(&number).expect("clients use volumes that were created")
    }

    /// The snapshots of a volume.
    pub(super) fn past(&self, volume: u32) -> &SnapshotOracle {
        &self.volumes[&volume].past
    }

    pub(super) fn past_mut(&mut self, volume: u32) -> &mut SnapshotOracle {
        &mut self.volumes.get_mut(&volume).expect("clients use volumes that were created").past
    }

    /// Whether a block is known to hold data newer than the snapshot, and has no other late write in progress. A hole
    /// does not qualify: the store may forget it, and then it would not hide the late write.
    pub(super) fn may_write_late(&self, number: u32, address: u64, snapshot: Version) -> bool {
        let volume = &self.volumes[&number];
        let block = &volume.blocks[address as usize];
        let holds_data = block.candidates.values().all(|is_hole| !is_hole);
        let is_newer = block.floor > snapshot.sequence;
        let may_be = holds_data && is_newer && !block.is_doubtful;
        // A late write would also change the clones of the snapshot.
        let is_cloned = !self.clones_from(number, snapshot).is_empty();
        may_be && !is_cloned && volume.past.may_write_late(snapshot, address)
    }

    /// A write was acknowledged.
    pub(super) fn acknowledge(&mut self, extent: Extent, sequence: u64) {
        self.blocks(extent).iter_mut().for_each(|block| block.raise(sequence));
    }

    /// A write was refused, for all of its blocks.
    pub(super) fn refuse(&mut self, extent: Extent, sequence: u64) {
        for block in self.blocks(extent) {
            block.candidates.remove(&sequence);
            block.returned.remove(&sequence);
        }
    }

    /// Whether every block of the extent is known to hold data that no snapshot references, so that overwriting it
    /// needs no space.
    pub(super) fn is_mapped(&mut self, extent: Extent) -> bool {
        let newest = self.past(extent.volume).newest();
        self.blocks(extent).iter().all(|block| {
            let settled = block.candidates.get(&block.floor) == Some(&false);
            settled && block.floor > newest && block.candidates.values().all(|is_hole| !is_hole)
        })
    }

    /// The number of blocks that hold data. Valid only when nothing is in doubt.
    pub(super) fn mapped_blocks(&self, volume: u32) -> u64 {
        let mapped = |block: &&Block| block.candidates.get(&block.floor) == Some(&false);
        self.volumes[&volume].blocks.iter().filter(mapped).count() as u64
    }

    /// The number of blocks that only snapshots reference. Valid only when nothing is in doubt.
    pub(super) fn held_blocks(&self, volume: u32) -> u64 {
        let volume = &self.volumes[&volume];
        let held = |(address, block): (u64, &Block)| volume.past.held(address, block.floor);
        (0..).zip(&volume.blocks).map(held).sum()
    }

    /// The oldest sequence number that a read starting now may see.
    pub(super) fn floor(&self, volume: u32, address: u64) -> u64 {
        self.volumes[&volume].blocks[address as usize].floor
    }

    /// Identifies a block's data by the number of its write, or of the first copy that brought it there. 0 for zeros.
    pub(super) fn seen(&self, volume: u32, address: u64, data: &[u8]) -> Result<u64, String> {
        if data == [0; BLOCK_SIZE] {
            return Ok(0);
        }
        let field = |at: usize| data[at..at + 8].try_into().map_or(0, u64::from_le_bytes);
        let written = Written { volume: field(8) as u32, address: field(16), sequence: field(24) };
        let mut expected = [0; BLOCK_SIZE];
        Self::stamp(&mut expected, written.volume, written.address, written.sequence);
        if expected.last_chunk::<4>() != data.last_chunk() {
            super::keying::end_in_own_crc(&mut expected);
        }
        let number = self.number(volume, address, written).filter(|_| expected == data);
        number.ok_or_else(|| {
            format!("block {volume}/{address} holds data that was never written there: {:?}", &data[..48])
        })
    }

    fn number(&self, volume: u32, address: u64, written: Written) -> Option<u64> {
        let known = &self.volumes[&volume];
        let block = &known.blocks[address as usize];
        let origin = known.origin.map(|(origin, _)| origin).filter(|_| block.origin != 0);
        let own = (written.volume, written.address) == (volume, address);
        let copied = block.copied.get(&written).copied();
        // The block's own data first: a clone's data may since have been copied to the same address of its origin.
        own.then_some(written.sequence).or(copied).or_else(|| self.number(origin?, address, written))
    }

    /// The original stamp of the data that has this number.
    fn written(&self, volume: u32, address: u64, number: u64) -> Written {
        let known = &self.volumes[&volume];
        let block = &known.blocks[address as usize];
        match (block.copied.iter().find(|(_, copied)| **copied == number), known.origin) {
            (Some((written, _)), _) => *written,
            (None, Some((origin, _))) if number == block.origin => self.written(origin, address, number),
            _ => Written { volume, address, sequence: number },
        }
    }

    /// Registers a copy by sharing, from source blocks that do not change meanwhile. Returns its sequence number, or
    /// `None` if the source is in doubt.
    pub(super) fn share(&mut self, extent: Extent, source: u32, from: u64) -> Option<u64> {
        let certain = |address: u64| {
            let block = &self.volumes[&source].blocks[address as usize];
            let is_certain = !block.is_doubtful && block.candidates.len() == 1;
            let stamp = block.shown().stamp;
            is_certain.then(|| (stamp != 0).then(|| self.written(source, address, stamp)))
        };
        let all: Vec<Option<Written>> = (from..from + extent.count).map(certain).collect::<Option<_>>()?;
        // A clone's origin has its own numbering.
        if self.volumes[&extent.volume].origin.is_some() {
            return None;
        }
        let known = |(address, written): (u64, &Option<Written>)| {
            written.and_then(|written| self.number(extent.volume, address, written))
        };
        let numbers: Vec<Option<u64>> = (extent.address..).zip(&all).map(known).collect();
        let sequence = self.next_sequence();
        for ((block, written), number) in self.blocks(extent).iter_mut().zip(all).zip(numbers) {
            block.candidates.insert(sequence, written.is_none());
            match (written, number) {
                (Some(_), Some(number)) => drop(block.returned.insert(sequence, number)),
                (Some(written), None) => drop(block.copied.insert(written, sequence)),
                (None, _) => {}
            }
        }
        Some(sequence)
    }

    /// Records that a block is unreadable after a restart.
    pub(super) fn doubt(&mut self, volume: u32, address: u64) {
        self.blocks(Extent { volume, address, count: 1 })[0].is_doubtful = true;
    }

    /// Checks the result of a read that began at `floor`.
    pub(super) fn check(&mut self, volume: u32, address: u64, floor: u64, data: &[u8]) -> Result<(), String> {
        let seen = self.seen(volume, address, data)?;
        let block = &mut self.blocks(Extent { volume, address, count: 1 })[0];
        let at = || format!("block {volume}/{address}");
        let returned = block.returned_as(seen, floor);
        let is_own = seen >= floor && seen != block.origin;
        let sequence = if let Some(sequence) = returned.filter(|returned| !is_own || *returned < seen) {
            sequence
        } else if seen == block.origin && seen != 0 {
            if floor > 0 {
                return Err(format!("{} has its origin's data, but {floor} was settled", at()));
            }
            0
        } else if seen == 0 {
            // Of the holes that may be current, choose the oldest, which assumes the least. Before its first write, a
            // block is zeros only if its origin was.
            let floor = floor.max(u64::from(block.origin != 0));
            let past = block.past_holes.range(floor..).next();
            let hole = block.candidates.range(floor..).find(|(_, is_hole)| **is_hole).map(|(hole, _)| hole);
            *past.or(hole).ok_or_else(|| format!("{} is zeros, but {floor} was settled", at()))?
        } else {
            let sequence = seen;
            if sequence < floor {
                return Err(format!("{} went back to {sequence}, but {floor} was settled", at()));
            }
            if block.candidates.get(&sequence) != Some(&false) && sequence >= block.floor {
                return Err(format!(
                    "{} is {sequence}, which is not a candidate: {:?}",
                    at(),
                    block.candidates
                ));
            }
            sequence
        };
        block.raise(sequence);
        Ok(())
    }

    /// Settles a block that was read after a restart. It keeps its contents, and writes of the earlier incarnation that
    /// it does not show must never appear.
    pub(super) fn settle_permanently(&mut self, volume: u32, address: u64) {
        let block = &mut self.blocks(Extent { volume, address, count: 1 })[0];
        block.past_holes.clear();
        block.is_doubtful = false;
        let settled_hole = block.candidates.get(&block.floor).copied().unwrap_or(true);
        if settled_hole && block.floor == 0 && block.origin != 0 {
            block.candidates.retain(|sequence, _| *sequence == 0);
        } else if settled_hole {
            // The holes are indistinguishable, but a data write after the settled hole is permanently lost.
            block.candidates.retain(|_, is_hole| *is_hole);
        } else {
            let floor = block.floor;
            block.candidates.retain(|sequence, _| *sequence == floor);
        }
    }

    fn blocks(&mut self, extent: Extent) -> &mut [Block] {
        let volume = self.volumes.get_mut(&extent.volume).expect("clients use volumes that were created");
        &mut volume.blocks[extent.address as usize..(extent.address + extent.count) as usize]
    }
}

impl Block {
    /// What a snapshot taken now would show for this block.
    fn shown(&self) -> Shown {
        let (sequence, is_hole) = self.candidates.last_key_value().map_or((0, true), |(s, h)| (*s, *h));
        let stamp = match (is_hole, sequence) {
            (true, 0) => self.origin,
            (true, _) => 0,
            (false, _) => self.returned.get(&sequence).copied().unwrap_or(sequence),
        };
        Shown { version: sequence, stamp, is_doubtful: self.is_doubtful, ..Shown::default() }
    }

    /// The oldest candidate, `floor` or newer, through which a rollback shows this stamp.
    fn returned_as(&self, stamp: u64, floor: u64) -> Option<u64> {
        let of_stamp = |(sequence, returned): &(&u64, &u64)| {
            // A newer write may have settled since the read began.
            **returned == stamp
                && stamp != 0
                && (self.candidates.contains_key(*sequence) || **sequence < self.floor)
        };
        self.returned.range(floor..).find(of_stamp).map(|(sequence, _)| *sequence)
    }

    /// Settles `sequence` and removes the older candidates.
    fn raise(&mut self, sequence: u64) {
        if sequence > self.floor {
            self.floor = sequence;
            self.is_doubtful = false;
            let newer = self.candidates.split_off(&sequence);
            let past = std::mem::replace(&mut self.candidates, newer);
            self.past_holes.extend(past.into_iter().filter(|(_, is_hole)| *is_hole).map(|(past, _)| past));
        }
    }
}

const STAMP: u64 = 0x6765_6d65_6c00_0001;

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Extent = Extent { volume: 0, address: 0, count: 1 };

    fn data(sequence: u64) -> Vec<u8> {
        let mut data = vec![0; BLOCK_SIZE];
        Oracle::stamp(&mut data, 0, 0, sequence);
        data
    }

    fn oracle() -> Oracle {
        let mut oracle = Oracle::default();
        oracle.create(0, 1);
        oracle
    }

    #[test]
    fn lost_torn_old_and_foreign_blocks_are_detected() {
        let mut oracle = oracle();
        let first = oracle.submit(ONE, false);
        oracle.acknowledge(ONE, first);
        assert!(oracle.check(0, 0, first, &vec![0; BLOCK_SIZE]).is_err());
        let second = oracle.submit(ONE, false);
        oracle.check(0, 0, first, &data(first)).unwrap();
        oracle.check(0, 0, first, &data(second)).unwrap();
        assert!(oracle.check(0, 0, second, &data(first)).is_err());
        assert!(oracle.check(0, 0, second, &data(second + 9)).is_err());
        let mut torn = data(second);
        torn[512..1024].copy_from_slice(&data(first)[512..1024]);
        assert!(oracle.check(0, 0, first, &torn).is_err());
    }

    #[test]
    fn after_a_restart_nothing_changes_any_more() {
        let mut oracle = oracle();
        let first = oracle.submit(ONE, false);
        oracle.acknowledge(ONE, first);
        let second = oracle.submit(ONE, false);
        oracle.check(0, 0, first, &data(first)).unwrap();
        oracle.settle_permanently(0, 0);
        assert!(oracle.check(0, 0, first, &data(second)).is_err());
    }

    #[test]
    fn data_of_a_clone_keeps_its_number_when_it_is_copied_to_the_origin() {
        let mut oracle = oracle();
        let first = oracle.submit(ONE, false);
        oracle.acknowledge(ONE, first);
        let snapshot = oracle.take(0, 1);
        oracle.past_mut(0).set_state(snapshot, crate::snapshot_oracle::SnapshotState::Exists);
        assert!(oracle.create_clone(1, 1, (0, snapshot)));
        let in_clone = Extent { volume: 1, ..ONE };
        let second = oracle.submit(in_clone, false);
        oracle.acknowledge(in_clone, second);
        oracle.share(ONE, 1, 0).unwrap();
        let mut data = vec![0; BLOCK_SIZE];
        Oracle::stamp(&mut data, 1, 0, second);
        oracle.check(1, 0, second, &data).unwrap();
    }

    #[test]
    fn volumes_neither_vanish_nor_return() {
        let mut oracle = oracle();
        oracle.set_state(0, VolumeState::Exists);
        assert!(oracle.settle_volumes(&[]).is_err());
        oracle.set_state(0, VolumeState::Dropping);
        assert_eq!(oracle.settle_volumes(&[]), Ok(vec![]));
        assert!(oracle.settle_volumes(&[0]).is_err());
    }
}
