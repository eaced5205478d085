//! A stripe in memory: its data in columns, and its parity. One stripe after the other can use the same lists.
//!
//! Its *head*, the first rows of the first column, may be set last. A batch's header depends on the hashes of its other
//! blocks, which are thus computed in the same pass as the parity.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::started::Pieces;
use smallvec::SmallVec;

use super::geometry::{MemberSet, Slot, StripeLayout};
use super::mutant::{self, Mutant};
use super::parity::{self, ZEROS};

/// A stripe that is being built or written.
pub struct Stripe {
    layout: StripeLayout,
    height: usize,
    head_rows: usize,
    /// The data columns, then P and Q. The head and its parity are one piece each.
    pieces: Arc<Vec<Bytes>>,
    columns: Vec<Range<usize>>,
    /// While the head is missing: space for it, and then each parity column of its rows.
    head: Option<AlignedBuf>,
}

/// Which blocks of a stripe are meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Both of the others.
    All,
    /// Those that do not depend on the head.
    Body,
    /// The head and its parity.
    Head,
}

impl Default for Stripe {
    fn default() -> Self {
        let (pieces, columns) = Default::default();
        Self {
            layout: StripeLayout::new(MemberSet::first(1), 0),
            height: 0,
            head_rows: 0,
            pieces,
            columns,
            head: None,
        }
    }
}

impl Stripe {
    /// Begins a stripe. `payload` follows the head column by column, and is padded with zeros. Its pieces are whole, aligned blocks.
    pub fn begin(
        &mut self,
        layout: StripeLayout,
        (height, head_rows): (usize, usize),
        mut payload: impl Iterator<Item = Bytes>,
    ) {
        self.clear();
        (self.layout, self.height, self.head_rows) = (layout, height, head_rows);
        let (pieces, mut rest, mut start) = (Arc::make_mut(&mut self.pieces), None, 0);
        pieces.extend((head_rows > 0).then(Bytes::new));
        for column in 0..layout.data_columns() {
            let mut room = (height - if column == 0 { head_rows } else { 0 }) * BLOCK_SIZE;
            while room > 0 {
                let mut piece = rest.take().or_else(|| payload.next()).unwrap_or_else(parity::zero_block);
                rest = (piece.len() > room).then(|| piece.split_off(room));
                room -= piece.len();
                pieces.push(piece);
            }
            self.columns.push(std::mem::replace(&mut start, pieces.len())..start);
        }
        assert!(rest.is_none() && payload.next().is_none(), "the payload fits its stripe");
    }

    /// Releases its data.
    pub fn clear(&mut self) {
        match Arc::get_mut(&mut self.pieces) {
            Some(pieces) => pieces.clear(),
            // A disk that has failed may still have its write.
            None => self.pieces = Arc::default(),
        }
        self.columns.clear();
        self.head = None;
    }

    /// The size of its data columns.
    pub fn bytes(&self) -> usize {
        self.height * self.layout.data_columns() * BLOCK_SIZE
    }

    /// Computes the parity row by row. `visit` gets each block after the head, with its index, just before that block is added.
    pub fn add_parity(&mut self, buffers: &BufferPool, visit: &mut dyn FnMut(usize, &[u8])) {
        let Self { height, head_rows, .. } = *self;
        let count = self.layout.parity_columns();
        self.head = (head_rows > 0).then(|| buffers.get((1 + count) * head_rows * BLOCK_SIZE));
        let bodies = 0..if height > head_rows { count } else { 0 };
        let mut body: SmallVec<AlignedBuf, 2> =
            bodies.map(|_| buffers.get((height - head_rows) * BLOCK_SIZE)).collect();
        self.sum_rows(&mut body, visit);
        let (pieces, mut body) = (Arc::make_mut(&mut self.pieces), body.into_iter());
        for _ in 0..count {
            let start = pieces.len();
            pieces.extend((head_rows > 0).then(Bytes::new));
            pieces.extend(body.next().map(AlignedBuf::freeze));
            self.columns.push(start..pieces.len());
        }
    }

    fn sum_rows(&mut self, body: &mut [AlignedBuf], visit: &mut dyn FnMut(usize, &[u8])) {
        let Self { height, head_rows, .. } = *self;
        // For each column: its next piece, and the rest of the current one.
        let mut cursors: SmallVec<(usize, &[u8]), 8> =
            self.columns.iter().map(|column| (column.start, &[][..])).collect();
        let mut blocks: SmallVec<&[u8], 8> = smallvec::from_elem(&ZEROS.0, cursors.len());
        for row in 0..height {
            let columns = cursors.iter_mut().zip(blocks.iter_mut().rev()).enumerate();
            for (column, ((next, rest), block)) in columns.skip(usize::from(row < head_rows)) {
                while rest.is_empty() {
                    (*rest, *next) = (&self.pieces[*next], *next + 1);
                }
                (*block, *rest) = rest.split_at(BLOCK_SIZE);
                visit(column * height + row - head_rows, block);
            }
            if row + 1 == height && mutant::is(Mutant::ParityMissesLastRow) {
                break;
            }
            let sum = |index: usize| {
                let (target, offset) = match &mut self.head {
                    Some(head) if row < head_rows => (head, (1 + index) * head_rows + row),
                    _ => (&mut body[index], row - head_rows),
                };
                parity::of_row(&mut target[offset * BLOCK_SIZE..][..BLOCK_SIZE], &blocks, index == 1);
            };
            (0..self.layout.parity_columns()).for_each(sum);
        }
    }

    /// Sets the head to `bytes`, followed by zeros. Call it once, after [`Self::add_parity`].
    pub fn set_head(&mut self, bytes: &[u8]) {
        let (mut all, length) = (self.head.take().expect("it has a head"), self.head_rows * BLOCK_SIZE);
        let (head, sums) = all.split_at_mut(length);
        head[..bytes.len()].copy_from_slice(bytes);
        head[bytes.len()..].fill(0);
        // The first column has the factor 1 in Q too.
        sums.chunks_mut(length).for_each(|sum| parity::xor_into(&mut sum[..bytes.len()], bytes));
        let (mut all, pieces) = (all.freeze(), Arc::make_mut(&mut self.pieces));
        for column in self.columns[self.layout.data_columns()..].iter().rev() {
            pieces[column.start] = all.split_off(all.len() - length);
        }
        pieces[0] = all;
    }

    /// What each disk has of a part, and from which row of the stripe on.
    pub(super) fn writes(&self, part: Part) -> impl Iterator<Item = (Slot, usize, Pieces)> {
        let data_columns = self.layout.data_columns();
        assert_eq!(self.columns.len(), self.layout.members().width(), "it has its parity");
        self.layout.slots().zip(&self.columns).enumerate().filter_map(move |(index, (slot, all))| {
            let heads = usize::from(self.head_rows > 0 && (index == 0 || index >= data_columns));
            let (row, range) = match part {
                Part::All => (0, all.clone()),
                Part::Body => (heads * self.head_rows, all.start + heads..all.end),
                Part::Head => (0, all.start..all.start + heads),
            };
            (!range.is_empty()).then(|| (slot, row, Pieces(self.pieces.clone(), range)))
        })
    }
}
