//! Decides which rows and disks of a head's segment the next batch takes.

use gemel_array::MemberSet;
use gemel_format::batch::header_blocks;
use gemel_format::narrow;
use gemel_format::shape::Shape;

use super::chain::BatchResources;
use super::filling::BatchContents;
use super::heads::OpenSegment;
use crate::base::options::Stripes;

/// The place of a batch.
#[derive(Clone, Copy)]
pub(super) struct Placement {
    /// The segment before the batch.
    pub(super) open: OpenSegment,
    pub(super) members: MemberSet,
    pub(super) first_row: u32,
    pub(super) shape: Shape,
    /// Its payload is written before its header.
    pub(super) is_staged: bool,
}

impl Placement {
    /// The smallest stripe that holds `contents`.
    pub(super) fn of(open: OpenSegment, contents: &BatchContents, resources: &BatchResources<'_>) -> Self {
        let (full, blocks) = (Self::full(open), 1 + contents.blocks());
        let may_be_narrow = resources.stripes >= Stripes::Narrow
            && open.has_batch
            && open.members().is_within(resources.live)
            && header_blocks(contents.entries()) == 1;
        if !may_be_narrow {
            return full;
        }
        if let Some(stripe) = narrow::stripe_beside(open.stripe, open.row - 1, open.taken, blocks) {
            let shape = Shape { is_shared: true, is_beside: true, ..full.shape }.with_layout(stripe);
            return Self { members: stripe.members(), first_row: open.row - 1, shape, ..full };
        }
        let Some(stripe) = narrow::stripe_for(open.stripe, open.row, blocks) else { return full };
        let shape =
            Shape { is_shared: resources.stripes == Stripes::Shared, ..full.shape }.with_layout(stripe);
        Self { members: stripe.members(), shape, ..full }
    }

    /// A full stripe that has its layout before it has a number.
    pub(super) fn staged(open: OpenSegment) -> Self {
        let (full, next) = (Self::full(open), (open.rotation + 1) % open.members().width() as u64);
        let rotation = full.shape.rotation.or(Some(next as u8));
        Self { shape: Shape { rotation, ..full.shape }, is_staged: true, ..full }
    }

    fn full(open: OpenSegment) -> Self {
        let shape = Shape { taken: open.taken, ..Shape::default() }.with_layout(open.stripe);
        Self { open, members: open.members(), first_row: open.row, shape, is_staged: false }
    }
}
