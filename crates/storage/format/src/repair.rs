//! Repairs on the disks: a single block whose checksum is known, and the columns of a batch.

use bytes::Bytes;

use crate::batch::BatchHeader;
use crate::narrow;
use gemel_array::{Array, Location, MemberSet, Slot, parity};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;

/// Reads one block and verifies it against the checksum of its plain data. If that fails, reconstructs it from its row, or
/// takes it from a fallback, and writes it back.
pub async fn read_verified(
    array: &Array,
    members: MemberSet,
    place: Location,
    checksum: Crc32,
) -> Option<Bytes> {
    let (segment, slot, row) = (place.segment(), place.slot(), place.row());
    let read = async |from: &Array| Some(from.read_rows(segment, slot, row, 1).await.ok()?.freeze());
    let is_good = |block: &Bytes| array.block_key().matches(block, checksum);
    let from_parity = async |from: &Array, checksum| {
        narrow::reconstruct(from, None, members, (place, vec![checksum])).await
    };
    let stored = read(array).await;
    if stored.as_ref().is_some_and(is_good) {
        return stored;
    }
    let mut block = match from_parity(array, checksum).await {
        Ok(block) => block.map(AlignedBuf::freeze),
        // Since the first read, this column may have been rebuilt and another disk may have failed.
        Err(_) => match read(array).await.filter(is_good) {
            None => None,
            block => return block,
        },
    };
    if block.is_none() {
        for fallback in array.fallbacks(segment) {
            block = match block {
                None if fallback.is_fallback_for(slot, segment) => read(&fallback).await.filter(is_good),
                block => block,
            };
            if block.is_none() {
                block = from_parity(&fallback, checksum).await.ok().flatten().map(AlignedBuf::freeze);
            }
        }
    }
    // A rebuild gives a disk what parity says of a lost block, or zeros. That is no error of the disk.
    let is_as_rebuilt =
        async |stored: &Bytes| match from_parity(array, array.block_key().checksum(stored)).await {
            Ok(same) => same.is_some(),
            Err(_) => members.width() > 1 && stored.iter().all(|byte| *byte == 0),
        };
    if let Some(stored) = &stored
        && (block.is_some() || !is_as_rebuilt(stored).await)
    {
        array.note_bad_block(place);
    }
    array.repair_rows(segment, slot, row, block.clone()?).await;
    block
}

/// The expected contents of the column in `slot`, for a batch with these data columns.
pub fn expected_column(header: &BatchHeader, slot: Slot, columns: &[Vec<Bytes>]) -> Bytes {
    let layout = header.layout();
    let mut buffer = AlignedBuf::zeroed(header.height as usize * BLOCK_SIZE);
    match (0..columns.len()).find(|column| layout.data_slot(*column) == slot) {
        Some(column) => {
            for (target, block) in buffer.chunks_mut(BLOCK_SIZE).zip(&columns[column]) {
                target.copy_from_slice(block);
            }
        }
        None => parity::for_slot(layout, slot, &mut buffer, columns),
    }
    buffer.freeze()
}
