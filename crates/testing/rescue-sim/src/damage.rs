//! Damages a sample pool as arbitrary bytes describe, and checks rescue on the result. This is the fuzz target.
//!
//! The first byte selects the sample. Each following group of eight is one edit: the action, the kind of block, the
//! block (2), the offset in it (2), a value, and flags. If bytes are left over, the sample is compressed.

use std::collections::BTreeSet;

use crate::image::Image;
use crate::oracle::{self, Trust, Verdict};
use crate::sample::Shape;
use crate::writer::{SEGMENT_BYTES, STAMP};
use gemel_array::Geometry;
use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;

/// Applies up to four edits, and reads everything.
///
/// # Panics
/// If rescue panics, writes to a disk or returns wrong data.
pub fn rescue(input: &[u8]) -> Option<Verdict> {
    let (choice, edits) = input.split_first()?;
    let shape = Shape::ALL[usize::from(*choice) % Shape::ALL.len()];
    let sample = if edits.len().is_multiple_of(8) { shape.sample() } else { shape.compressed_sample() };
    let (mut images, mut trust) = (sample.images.clone(), Trust::Checksums);
    for [action, kind, low, high, offset_low, offset_high, value, flags] in
        edits.as_chunks().0.iter().copied().take(MAX_EDITS)
    {
        let mut places = places_of(&sample.images, Kind::ALL[usize::from(kind) % Kind::ALL.len()]);
        if places.is_empty() {
            places = places_of(&sample.images, Kind::Any);
        }
        let (disk, place) = places[usize::from(u16::from_le_bytes([low, high])) % places.len()];
        let action = ACTIONS[usize::from(action) % ACTIONS.len()];
        let edit = Edit {
            action,
            offset: usize::from(u16::from_le_bytes([offset_low, offset_high])),
            value,
            length: 1 << (flags >> 6),
        };
        let is_on_all_disks = flags & 3 == 0 && !matches!(action, Action::Truncate | Action::Remove);
        let disks = if is_on_all_disks { 0..images.len() } else { disk..disk + 1 };
        images[disks].iter_mut().for_each(|image| edit.apply(image, place));
        if action == Action::Forge {
            trust = Trust::Nothing;
        }
    }
    Some(oracle::check(&images, &sample.expected, trust))
}

/// The structures that damage is aimed at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A copy of a superblock.
    Superblock,
    /// The header of a batch in the log.
    LogHeader,
    /// A block of a checkpoint.
    Checkpoint,
    /// A block of a map table.
    Table,
    /// Any block that is not all zeros, including data and parity.
    Any,
}

impl Kind {
    const ALL: [Self; 5] = [Self::Superblock, Self::LogHeader, Self::Checkpoint, Self::Table, Self::Any];
}

/// The disk and offset of each block of a kind.
pub fn places_of(images: &[Image], kind: Kind) -> Vec<(usize, u64)> {
    let all = || {
        images
            .iter()
            .enumerate()
            .flat_map(|(disk, image)| image.blocks.iter().map(move |(offset, data)| (disk, *offset, data)))
    };
    let segments_with = |magic: &[u8]| -> BTreeSet<u64> {
        all()
            .filter(|(_, _, data)| data.starts_with(magic))
            .map(|(_, offset, _)| offset / SEGMENT_BYTES)
            .collect()
    };
    let (log, checkpoints) = (segments_with(b"gemelLG1"), segments_with(b"gemelCP1"));
    let is_wanted = |offset: u64, data: &[u8]| match kind {
        Kind::Any => true,
        _ if offset < Geometry::RESERVED_BYTES => kind == Kind::Superblock,
        _ if checkpoints.contains(&(offset / SEGMENT_BYTES)) => kind == Kind::Checkpoint,
        _ if log.contains(&(offset / SEGMENT_BYTES)) => {
            kind == Kind::LogHeader && data.starts_with(b"gemelLG1")
        }
        _ => kind == Kind::Table,
    };
    all()
        .filter(|(_, offset, data)| is_wanted(*offset, data))
        .map(|(disk, offset, _)| (disk, offset))
        .collect()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Corrupt,
    Zero,
    BadSector,
    Truncate,
    Remove,
    /// Changes bytes, and keeps every checksum over the block valid.
    Forge,
}

/// An action byte below 8 never forges.
const ACTIONS: [Action; 16] = {
    use Action::{BadSector, Corrupt, Forge, Remove, Truncate, Zero};
    [
        Corrupt, Corrupt, Corrupt, Zero, Zero, BadSector, Truncate, Remove, Forge, Forge, Forge, Forge,
        Forge, Forge, Forge, Forge,
    ]
};

struct Edit {
    action: Action,
    offset: usize,
    value: u8,
    length: usize,
}

impl Edit {
    fn apply(&self, image: &mut Image, place: u64) {
        match self.action {
            Action::Zero => _ = image.blocks.remove(&place),
            Action::BadSector => _ = image.unreadable.insert(place),
            Action::Truncate => image.properties.size_bytes = image.properties.size_bytes.min(place),
            Action::Remove => image.properties.size_bytes = 0,
            Action::Corrupt | Action::Forge => {
                let Some(block) = image.blocks.get_mut(&place) else { return };
                let mut changed = block.to_vec();
                let used = changed[..STAMP.start].iter().rposition(|byte| *byte != 0).unwrap_or(0) + 8;
                changed[self.offset % used.min(STAMP.start - 8)..][..self.length].fill(self.value);
                if self.action == Action::Forge {
                    // A CRC is linear, so the block's last four bytes can cancel any change before them.
                    let (head, tail) = changed.split_at_mut(BLOCK_SIZE - 4);
                    let difference = Crc32::of(head).0 ^ Crc32::of(&block[..head.len()]).0;
                    tail.iter_mut().zip(difference.to_le_bytes()).for_each(|(byte, mask)| *byte ^= mask);
                    assert_eq!(Crc32::of(&changed), Crc32::of(block));
                }
                *block = changed.into();
            }
        }
    }
}

const MAX_EDITS: usize = 4;
