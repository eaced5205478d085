//! Restores a lost block of a snapshot from a copy elsewhere. Such a block would never be rewritten by a host.
//!
//! The data is logged as a move, like the cleaner's, with the block's existing version. Every view that shows that
//! version gets the data back, and nothing else changes: blocks that were overwritten, moved or dropped in the meantime
//! stay that way, and no old data reappears.
//!
//! Invariant: the restored data is the original data. The map's checksum verifies that. If the map has none, because
//! the block was marked as lost or was written as unreadable, the caller is responsible.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;

use gemel_array::Location;
use gemel_array::mutant::{self, Mutant};
use gemel_base::units::{BlockAddress, BlockIdentity, Version, VolumeId};
use gemel_format::batch::{Content, Entry};
use gemel_format::block::{Item, aligned};
use gemel_map::{Lineage, MapEntry, MapValue};
use gemel_store_api::{Restore, StoreError};

use super::Store;
use crate::state::contents;
use crate::state::map::StoreMap;

impl Restore for Store {
    async fn restore(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        data: Bytes,
    ) -> Result<bool, StoreError> {
        let parts = self.parts();
        let (key, data) = (parts.env.array.block_key(), aligned(&parts.env.array, data));
        loop {
            let Some((owner, shown)) = self.shown(volume, at, address).await? else { return Ok(false) };
            let identity = BlockIdentity { volume: owner, address, version: shown.version };
            let (checksum, is_keyed) = (key.checksum(&data).bind(&identity), key.is_set());
            let place = match shown.value {
                MapValue::Data { place, checksum: known } if key.matches(&data, known.bind(&identity)) => {
                    Some(place)
                }
                // Only for the volume's own blocks: a clone's origin may still be resyncing to the node that supplied
                // the data.
                MapValue::Lost if owner == volume => None,
                MapValue::Data { .. } | MapValue::Lost | MapValue::Hole => return Ok(false),
            };
            let content = Content::Moved { checksum };
            let entry = Entry { volume: owner, address, version: shown.version, content };
            // A plain move does not apply to a compressed block or one with another checksum, but does to a lost one.
            let lost = Item {
                entry: Entry { content: Content::Lost, ..entry.clone() },
                payload: None,
                new_blocks: 0,
            };
            let is_same = |place: Location| shown.value == MapValue::Data { place, checksum };
            let lost = place.filter(|place| place.is_packed() || !is_same(*place)).map(|_| lost);
            self.parts()
                .log
                .submit(
                    lost.into_iter()
                        .chain([Item { entry, payload: Some(data.clone()), new_blocks: 0 }])
                        .collect(),
                )
                .await?;
            if is_keyed != key.is_set() {
                continue;
            }
            let Some(place) = place.filter(|_| !mutant::is(Mutant::RestoredGivenUp)) else { return Ok(true) };
            // A cleaner that read the segment earlier will mark the block as lost after this move.
            while parts.segments.victims().contains(&place.segment()) {
                parts.env.runtime.sleep(PAUSE).await;
            }
            let is_lost = |(_, shown): &(VolumeId, MapEntry)| shown.value == MapValue::Lost;
            if !self.shown(volume, at, address).await?.as_ref().is_some_and(is_lost) {
                return Ok(true);
            }
        }
    }
}

impl Store {
    /// The entry that a snapshot shows for a block, and the volume that owns it.
    async fn shown(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
    ) -> Result<Option<(VolumeId, MapEntry)>, StoreError> {
        let shown = Cell::new(None);
        let look_up =
            |map: &StoreMap, lineage: &Lineage| map.look_up(lineage, address, 1, |_, found| shown.set(found));
        contents::query(
            &self.parts().contents,
            volume,
            Some(at).filter(|at| *at != Version::GREATEST),
            look_up,
        )
        .await?;
        Ok(shown.get())
    }
}

/// Interval between checks of whether a segment is still being cleaned.
const PAUSE: Duration = Duration::from_millis(10);
