//! Large reads of scattered data from flash.
//!
//! Overwrites split a volume's extents into short runs, but what is left of an extent stays close together on the disk, and the
//! cleaner packs it tightly. Such runs are fetched with one disk read. After any fault they are fetched one by one.

use std::rc::Rc;

use futures::future::join_all;
use gemel_base::checksum::Checksums;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_format::runs::{MAX_RUN_BLOCKS, Piece, Source};

use super::BlockReader;
use super::plan::{Part, RunData};

impl BlockReader {
    /// Gives each of these parts its data or its error.
    pub(super) async fn fetch_scattered(self: &Rc<Self>, volume: VolumeId, mut parts: Vec<&mut Part>) {
        parts.sort_unstable_by_key(|part| part.run.source.rows());
        let mut piece = None;
        let groups = Vec::from_iter(parts.chunk_by_mut(|last, next| {
            let joined = piece.take().or_else(|| piece_of(last)).zip(piece_of(next));
            piece = joined.and_then(|(piece, next)| extended(piece, next));
            piece.is_some()
        }));
        let fetch = async |group: &mut [&mut Part]| {
            if let [only] = group {
                return self.fetch_part(volume, only).await;
            }
            if self.read_together(group).await.is_none() {
                join_all(group.iter_mut().map(|part| self.fetch_part(volume, part))).await;
            }
        };
        join_all(groups.into_iter().map(fetch)).await;
    }

    /// Reads sorted runs of one column with the rows between them, and verifies each run.
    async fn read_together(&self, group: &mut [&mut Part]) -> Option<()> {
        let (first, last) = (piece_of(group.first()?)?.first, piece_of(group.last()?)?);
        let bytes_of = |part: &Part| {
            let Piece { first: own, rows, .. } = piece_of(part)?;
            let start = (own.row() - first.row()) as usize * BLOCK_SIZE;
            Some(start..start + rows as usize * BLOCK_SIZE)
        };
        let expected =
            |part: &&mut Part| Some((bytes_of(part)?, Checksums::from(part.run.source.checksums())));
        let expected = group.iter().map(expected).collect::<Option<Vec<_>>>()?;
        let (array, key) = (self.env.array.clone(), self.env.array.block_key().clone());
        let is_good = move |rows: &mut [u8]| {
            expected.iter().all(|(bytes, checksums)| key.matches_all(&rows[bytes.clone()], checksums))
        };
        let (column, rows) =
            ((first.segment(), first.slot()), (first.row(), last.first.row() + last.rows - first.row()));
        let read = async move { array.read_rows_inspected(column, rows, Box::new(is_good)).await.ok() };
        let (data, _) =
            self.env.array.unless_lagging(first.slot(), read).await?.filter(|(_, is_good)| *is_good)?;
        let data = data.freeze();
        for part in group {
            part.data = Some(Ok(RunData::Slices(vec![data.slice(bytes_of(part)?)])));
        }
        Some(())
    }
}

fn piece_of(part: &Part) -> Option<Piece> {
    let Source::Rows { place, checksums } = &part.run.source else { return None };
    Some(Piece { first: *place, rows: checksums.len() as u32, wanted: checksums.len() as u32 })
}

/// One read for both, if its buffer is at most twice as large as their data, like that of any read.
fn extended(piece: Piece, next: Piece) -> Option<Piece> {
    let start = next.first.row().checked_sub(piece.first.row())?;
    let (rows, wanted) = (start + next.rows, piece.wanted + next.wanted);
    let is_near =
        piece.first.down(start) == next.first && (piece.rows..=piece.rows + MAX_GAP_ROWS).contains(&start);
    (is_near && rows as usize <= MAX_RUN_BLOCKS && rows.next_power_of_two() <= 2 * wanted).then_some(Piece {
        rows,
        wanted,
        ..piece
    })
}

/// Transferring this many rows takes less time than starting another read.
const MAX_GAP_ROWS: u32 = 4;
