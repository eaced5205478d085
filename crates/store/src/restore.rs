//! Data that the disks have lost is put back by who has it elsewhere: what a snapshot shows of a block, which nobody writes
//! again.
//!
//! It goes into the log as a move, like the cleaner's, under the version that the block has there. So every view that
//! shows that version has it again, and nothing else changes: what was overwritten, moved or given up meanwhile stays so,
//! and nothing old comes to light.
//!
//! Invariant: what is put back is what was there. The checksum that the map has of it tells; where it has none, as the data was
//! given up or came as unreadable, whoever brings it answers for that.

use std::time::Duration;

use bytes::Bytes;

use super::batch::{Content, Entry};
use super::log::Item;
use super::map::{Map, MapEntry, MapValue};
use super::pool::{Store, aligned};
use gemel_array::mutant::{self, Mutant};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BlockAddress, BlockIdentity, Version, VolumeId};
use gemel_store_api::StoreError;

impl Store {
    /// As [`SnapshotStore::restore`](gemel_store_api::SnapshotStore::restore) says.
    pub(super) async fn put_back(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        data: Bytes,
    ) -> Result<bool, StoreError> {
        let shared = self.shared();
        let (plain, data) = (Crc32::of(&data), aligned(shared, data));
        loop {
            let Some((owner, shown)) = self.shown(volume, at, address).await? else { return Ok(false) };
            let identity = BlockIdentity { volume: owner, address, version: shown.version };
            let checksum = plain.bind(&identity);
            let place = match shown.value {
                MapValue::Data { place, checksum: known } if known == checksum => Some(place),
                // What a clone was made of may be on its way to whoever brought this.
                MapValue::Lost if owner == volume => None,
                MapValue::Data { .. } | MapValue::Lost | MapValue::Hole => return Ok(false),
            };
            let content = Content::Moved { checksum };
            let entry = Entry { volume: owner, address, version: shown.version, content };
            self.submit(vec![Item { entry, payload: Some(data.clone()), new_blocks: 0 }]).await?;
            let Some(place) = place.filter(|_| !mutant::is(Mutant::RestoredGivenUp)) else { return Ok(true) };
            // A cleaner that has looked before gives up behind this what it could not read.
            while shared.healing.is_cleaned(place.segment()) {
                shared.runtime.sleep(PAUSE).await;
            }
            let is_given_up = |(_, shown): &(VolumeId, MapEntry)| shown.value == MapValue::Lost;
            if !self.shown(volume, at, address).await?.as_ref().is_some_and(is_given_up) {
                return Ok(true);
            }
        }
    }

    /// What the view at a snapshot shows of a block, and whose entry it is.
    async fn shown(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
    ) -> Result<Option<(VolumeId, MapEntry)>, StoreError> {
        let mut shown = None;
        let lookup = {
            let contents = self.shared().contents.borrow();
            let lineage = contents.lineage(volume, Some(at))?;
            contents.map.look_up(&lineage, address, 1, |_, found| shown = found)
        };
        lookup.await?;
        Ok(shown)
    }
}

/// Until it is looked again whether a segment is still being cleaned.
const PAUSE: Duration = Duration::from_millis(10);
