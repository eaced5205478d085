//! Confirms reads of pages that end in their own CRC-32 and have no keyed checksum yet.
//!
//! Any other such page passes their CRC, so they are also reconstructed from parity. If that gives another page, the check of the
//! conversion decides.

use std::sync::Arc;

use bytes::Bytes;

use gemel_base::units::{BlockIdentity, Version, VolumeId};
use gemel_store_api::StoreError;

use super::background::Block;
use super::image::SegmentImage;
use super::keying::CRC_RESIDUE;
use super::runs::{Run, Source};
use super::shared::Shared;
use super::{cleaner, narrow};

/// Whether a run has such a page.
pub(super) fn is_among(run: &Run) -> bool {
    matches!(&run.source, Source::Rows { checksums, .. } if checksums.contains(&CRC_RESIDUE))
}

/// The right data of a pinned run, for which `read` has passed the checksums.
pub(super) async fn confirm(
    shared: &Shared,
    volume: VolumeId,
    run: &Run,
    read: Bytes,
) -> Result<Vec<Bytes>, StoreError> {
    let Source::Rows { place, checksums } = &run.source else { return Ok(vec![read]) };
    let (array, info) = (&shared.array, shared.segments.get(place.segment()));
    let other =
        narrow::reconstruct(array, Some(&*shared.runtime), info.members, (*place, checksums.clone())).await;
    if other.ok().flatten().is_none_or(|other| other[..] == read[..]) {
        return Ok(vec![read]);
    }
    shared.repair.known.note_segment(place.segment());
    let image = Arc::new(SegmentImage::read(array, place.segment()).await.map_err(|_| StoreError::Offline)?);
    let blocks = Vec::from_iter((0..).zip(checksums).map(|(offset, checksum): (u32, _)| {
        let identity =
            BlockIdentity { volume, address: run.first.offset(offset.into()), version: Version::default() };
        Block { identity, place: place.down(offset), checksum: checksum.bind(&identity) }
    }));
    let checked = blocks.iter().zip(cleaner::convert(shared, &image, info, &blocks).await);
    checked
        .map(|(block, item)| {
            item.and_then(|item| item.payload)
                .ok_or(StoreError::Medium { volume, address: block.identity.address })
        })
        .collect()
}
