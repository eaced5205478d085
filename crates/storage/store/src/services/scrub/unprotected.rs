//! Moves the intact blocks that parity no longer protects: those beside an unrecoverable block, or in a row whose layout is unknown.

use std::collections::BTreeSet;

use gemel_array::{Location, parity};
use gemel_format::batch::BatchHeader;
use gemel_format::block::Block;

use super::{Scope, ScrubReport, is_live};
use crate::io::image::SegmentImage;
use crate::services::relocation::{Destination, LookupTime};

impl Scope<'_> {
    /// The live blocks that are readable although their rows could not be verified.
    pub(super) async fn survivors(
        &self,
        image: &SegmentImage,
        is_verified: impl Fn(Location) -> bool,
        report: &ScrubReport,
    ) -> Vec<Block> {
        let chain = self.chain(image);
        let end = chain.last().map_or(0, |last| last.first_row + last.height);
        let copies = self.scrubber.sharing.live_in(self.index).await.unwrap_or_default();
        let listed = chain.iter().flat_map(|header| self.blocks_of(image, header));
        let mut found = Vec::new();
        for block @ Block { identity, place, .. } in
            listed.chain(copies.into_iter().filter_map(Block::of_entry))
        {
            if place.row() < end
                && !is_verified(place)
                && !report.unrecoverable.contains(&(identity.volume, identity.address))
                && self.is_live(&block).await
            {
                found.push(block);
            }
        }
        found
    }

    /// The plain and compressed blocks of a batch.
    pub(super) fn blocks_of(&self, image: &SegmentImage, header: &BatchHeader) -> Vec<Block> {
        Block::listed_in(header)
            .chain(image.compressed_blocks(self.info.members, header).unwrap_or_default())
            .collect()
    }

    pub(super) async fn is_live(&self, Block { identity, place, .. }: &Block) -> bool {
        is_live(&self.scrubber.contents, identity.volume, identity.address, identity.version, *place).await
    }

    /// Moves those of `blocks` whose rows do not have the parity of a full stripe. The segment must not be pinned.
    pub(super) async fn move_unprotected(
        &self,
        image: &SegmentImage,
        (mut blocks, found_at): (Vec<Block>, LookupTime),
        report: &mut ScrubReport,
    ) {
        let stripe = self.scrubber.env.array.parity().stripe(self.index, self.info.members, 0);
        let rows_of = |block: &Block| block.place.row()..block.place.row() + block.place.rows();
        let mut rows = BTreeSet::from_iter(blocks.iter().flat_map(rows_of));
        rows.retain(|row| {
            let is_unread = |slot| image.has_column(slot) && image.raw(slot, *row).is_none();
            stripe.slots().any(is_unread) || !parity::is_consistent(stripe, |slot| image.raw(slot, *row))
        });
        blocks.retain(|block| rows_of(block).any(|row| rows.contains(&row)));
        let mut is_moved = true;
        for some in blocks.chunks(BLOCKS_PER_MOVE) {
            is_moved &= self.scrubber.relocator.relocate(some, found_at, Destination::Protected).await
                == Ok(some.len());
        }
        report.found += rows.len() as u64;
        report.repaired += if is_moved { rows.len() as u64 } else { 0 };
    }
}

const BLOCKS_PER_MOVE: usize = 256;
