//! Checks parity in a segment whose chain of batches is broken by an unrecoverable header.
//!
//! A header that is found by searching may be one that a recovery discarded, and repairing its stripe would overwrite newer data.
//! So a batch counts only if the map references it. Nothing tells the layout of the remaining rows. If their parity is in doubt,
//! their blocks are moved.

use std::collections::BTreeSet;

use gemel_array::parity;
use gemel_base::units::BlockIdentity;

use super::{ROWS_PER_SLICE, Scope, ScrubReport};
use crate::background::{self, Block, LookupTime};
use crate::batch::{BatchHeader, BatchKind};
use crate::image::SegmentImage;
use crate::rebuild::is_live;

impl Scope<'_> {
    /// The batches with live blocks that follow a lost header. `last` is the last batch of the unbroken chain.
    pub(super) async fn later_batches(
        &self,
        image: &SegmentImage,
        last: Option<&BatchHeader>,
    ) -> Vec<BatchHeader> {
        let (start, number, incarnation) =
            last.map_or((0, 0, 0), |last| (last.first_row, last.number, last.incarnation));
        let accept = |header: &BatchHeader| {
            self.info.has_header(header)
                && header.kind == BatchKind::Log
                && (number + 1..=self.through).contains(&header.number)
                && header.incarnation >= incarnation
                // Without a MAC, it could be a host's block.
                && image.authenticator().is_some_and(|key| !key.is_newer_than(header))
        };
        let mut found = Vec::new();
        for row in (start..self.shared.array.geometry().rows).take_while(|_| number < self.through) {
            found.extend(image.headers_in(row, self.info.members, &accept));
            if (row + 1).is_multiple_of(ROWS_PER_SLICE) {
                self.shared.runtime.give_way().await;
            }
        }
        let mut batches = Vec::new();
        for header in &found {
            let replaces_it = |other: &BatchHeader| {
                other.incarnation > header.incarnation && other.first_row < header.first_row + header.height
            };
            if !found.iter().any(replaces_it) && self.is_referenced(image, header).await {
                batches.push(header.clone());
            }
        }
        batches
    }

    async fn is_referenced(&self, image: &SegmentImage, header: &BatchHeader) -> bool {
        let plain = header.entries_with_places().filter_map(|(entry, place)| {
            Some((
                BlockIdentity { volume: entry.volume, address: entry.address, version: entry.version },
                place?,
            ))
        });
        let compressed = image.compressed_blocks(self.info.members, header).unwrap_or_default();
        for (block, place) in plain.chain(compressed.iter().map(|block| (block.identity, block.place))) {
            if is_live(&self.shared.contents, block.volume, block.address, block.version, place).await {
                return true;
            }
        }
        false
    }

    /// Moves those of `blocks` whose rows do not have the parity of a full stripe. The segment must not be pinned.
    pub(super) async fn move_unprotected(
        &self,
        image: &SegmentImage,
        (mut blocks, found_at): (Vec<Block>, LookupTime),
        report: &mut ScrubReport,
    ) {
        let stripe = self.shared.array.parity().stripe(self.index, self.info.members, 0);
        let rows_of = |block: &Block| block.place.row()..block.place.row() + block.place.rows();
        let mut rows = BTreeSet::from_iter(blocks.iter().flat_map(rows_of));
        rows.retain(|row| {
            let is_unread = |slot| image.has_column(slot) && image.raw(slot, *row).is_none();
            stripe.slots().any(is_unread) || !parity::is_consistent(stripe, |slot| image.raw(slot, *row))
        });
        blocks.retain(|block| rows_of(block).any(|row| rows.contains(&row)));
        let mut is_moved = true;
        for some in blocks.chunks(BLOCKS_PER_MOVE) {
            let moves = background::read(self.shared, some, found_at).await;
            is_moved &= moves.len() == some.len();
            is_moved &= background::move_down(self.shared, moves, found_at).await.is_ok();
        }
        report.found += rows.len() as u64;
        report.repaired += if is_moved { rows.len() as u64 } else { 0 };
    }
}

const BLOCKS_PER_MOVE: usize = 256;
