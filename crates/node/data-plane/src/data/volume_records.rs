//! The store's record for each volume: the replica's coverage, and the volume's label.
//!
//! Without a label, the record is just the replica part. With a label, it is the byte 2, the length of the replica part
//! (two bytes), that part, and the label as JSON. The volume's settings are a further member of that object, which earlier
//! releases ignore.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use gemel_base::codec::Writer;
use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};
use gemel_cluster::state::ClusterUuid;
use gemel_cluster::state::clone::Origin;
use gemel_cluster::state::recovery::{Inventory, StoredCopy, StoredVolume, VolumeLabel};
use gemel_cluster::state::volume_settings::VolumeSettings;
use gemel_message::ToMessage;
use gemel_mirror::Coverage;
use gemel_node::engine::EngineError;
use gemel_store::Store;
use gemel_store_api::StoreError;

/// Reads and changes the records of a store.
pub(super) struct VolumeRecords {
    store: Store,
    /// The newest record submitted to the store, so that concurrent changes keep both parts. `None` while the volume is
    /// being dropped, because writing a record would recreate it.
    submitted: RefCell<BTreeMap<VolumeId, Option<(Bytes, Version)>>>,
}

/// The two parts of a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// An encoded [`Coverage`]; empty for a volume without a mirror.
    pub replica: Vec<u8>,
    /// `None` if release 0.1.0 wrote the record.
    pub label: Option<VolumeLabel>,
}

/// The JSON part of a record.
#[derive(Serialize, Deserialize)]
struct Labelled {
    #[serde(flatten, skip_deserializing)]
    label: Option<VolumeLabel>,
    #[serde(skip_serializing_if = "Option::is_none")]
    settings: Option<VolumeSettings>,
}

impl VolumeRecords {
    pub(super) fn new(store: Store) -> Self {
        Self { store, submitted: RefCell::default() }
    }

    /// The record that is on stable media.
    pub(super) fn get(&self, volume: VolumeId) -> Option<Record> {
        self.store.volume_record(volume).map(|(bytes, _)| Record::decode(&bytes))
    }

    /// Its replica part alone. Every report needs that of each volume, and decoding the label would cost far more.
    pub(super) fn replica_part(&self, volume: VolumeId) -> Option<Bytes> {
        let (bytes, _) = self.store.volume_record(volume)?;
        Some(bytes.slice_ref(split(&bytes).map_or(&bytes[..], |(replica, _)| replica)))
    }

    /// Changes a record and its settings durably.
    pub(super) async fn change(
        &self,
        volume: VolumeId,
        change: impl FnOnce(&mut Record, &mut VolumeSettings),
    ) -> Result<(), EngineError> {
        let failed = |error: StoreError| EngineError::from(error.to_message());
        let (bytes, before) = self.newest(volume).ok_or_else(|| failed(StoreError::NoSuchVolume(volume)))?;
        let (mut record, mut settings) = (Record::decode(&bytes), settings_in(&bytes));
        change(&mut record, &mut settings);
        let bytes = Some(record.encode_with(settings)).filter(|bytes| bytes.len() <= BLOCK_SIZE);
        let bytes = Bytes::from(bytes.unwrap_or_else(|| record.encode()));
        let version = Version { sequence: before.sequence + 1, ..before };
        self.submitted.borrow_mut().insert(volume, Some((bytes.clone(), version)));
        self.store.put_volume(volume, version, &bytes).await.map_err(failed)
    }

    fn newest(&self, volume: VolumeId) -> Option<(Bytes, Version)> {
        self.submitted.borrow().get(&volume).cloned().unwrap_or_else(|| self.store.volume_record(volume))
    }

    /// A volume's settings. Earlier releases stored none, but compressed blocks show that compression was chosen.
    pub(super) fn settings(&self, volume: VolumeId) -> VolumeSettings {
        let mut settings = self.newest(volume).map(|(bytes, _)| settings_in(&bytes)).unwrap_or_default();
        settings.compress = settings.compress.or((self.store.volume_saved_bytes(volume) > 0).then_some(true));
        settings
    }

    /// Stores a label, and settings if any are given, unless the pool has a newer label, or does not have the volume.
    pub(super) async fn set_label(
        &self,
        volume: VolumeId,
        label: VolumeLabel,
        settings: Option<VolumeSettings>,
    ) -> Result<(), EngineError> {
        let is_replaced =
            |known: &VolumeLabel| known.is_same_volume(&label) && known.revision <= label.revision;
        let is_due = |(bytes, _): (Bytes, Version)| {
            let has_other_settings = settings.as_ref().is_some_and(|new| *new != settings_in(&bytes));
            let known = Record::decode(&bytes).label;
            known.is_none_or(|known| (known != label || has_other_settings) && is_replaced(&known))
        };
        if !self.store.volume_record(volume).into_iter().chain(self.newest(volume)).any(is_due) {
            return Ok(());
        }
        self.change(volume, |record, stored| {
            if record.label.as_ref().is_none_or(is_replaced) {
                record.label = Some(label.clone());
                settings.into_iter().for_each(|new| *stored = new);
            }
        })
        .await
    }

    /// Drops a volume. The pool remembers its ID, so that the ID is not reused.
    pub(super) async fn drop_volume(&self, volume: VolumeId) -> Result<(), StoreError> {
        let array = self.store.array();
        if let Some(mut owner) = array.owner().filter(|owner| owner.last_volume_id < volume.0) {
            owner.last_volume_id = self.last_volume_id().max(volume.0);
            array.set_owner(&owner).await.map_err(|_| StoreError::Offline)?;
        }
        self.submitted.borrow_mut().insert(volume, None);
        let dropped = self.store.drop_volume(volume).await;
        self.submitted.borrow_mut().remove(&volume);
        dropped
    }

    /// The volumes in the pool.
    pub(super) fn inventory(&self, is_rolled_back: bool) -> Inventory {
        let describe = |(id, bytes, newest): (VolumeId, Bytes, Version)| {
            let Record { replica, label } = Record::decode(&bytes);
            let named = label.as_ref().and_then(|label| label.origin.as_ref());
            let snapshot_name = named.map_or("origin", |origin| &origin.snapshot_name).to_owned();
            let copy = StoredCopy {
                newest,
                is_partial: !replica.is_empty() && Coverage::decode(&replica) != Some(Coverage::Whole),
                size_bytes: label.as_ref().map_or(0, |label| label.size_bytes),
                revision: label.as_ref().map_or(0, |label| label.revision),
                origin: self.store.origin(id).map(|(volume, at)| Origin {
                    volume,
                    snapshot: at,
                    snapshot_name,
                }),
            };
            (id, StoredVolume { label, is_replica: !replica.is_empty(), copy })
        };
        Inventory {
            pool: ClusterUuid(self.store.array().pool().0),
            last_volume_id: self.last_volume_id(),
            is_rolled_back,
            volumes: self.store.volumes().into_iter().map(describe).collect(),
        }
    }

    fn last_volume_id(&self) -> u32 {
        let deleted = self.store.array().owner().map_or(0, |owner| owner.last_volume_id);
        self.store.volumes().iter().map(|(id, _, _)| id.0).fold(deleted, u32::max)
    }
}

impl Record {
    /// The bytes that the store keeps.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_with(VolumeSettings::default())
    }

    fn encode_with(&self, settings: VolumeSettings) -> Vec<u8> {
        let Some(label) = &self.label else { return self.replica.clone() };
        let mut bytes = vec![WITH_LABEL];
        bytes.put_u16(self.replica.len() as u16);
        bytes.put(&self.replica);
        let settings = Some(settings).filter(|settings| *settings != VolumeSettings::default());
        bytes.put(
            &serde_json::to_vec(&Labelled { label: Some(label.clone()), settings })
                .expect("plain values always encode"),
        );
        bytes
    }

    /// Reverses [`Self::encode`]. A label that cannot be decoded is left out.
    pub fn decode(bytes: &[u8]) -> Self {
        let (replica, json) = split(bytes).unwrap_or((bytes, &[]));
        Self { replica: replica.to_vec(), label: serde_json::from_slice(json).ok() }
    }
}

/// The settings in a record, or the defaults if it has none that can be decoded.
fn settings_in(bytes: &[u8]) -> VolumeSettings {
    split(bytes)
        .and_then(|(_, json)| serde_json::from_slice::<Labelled>(json).ok()?.settings)
        .unwrap_or_default()
}

/// The replica part and the JSON part of a record that has both.
fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.strip_prefix(&[WITH_LABEL])?.split_first_chunk()?;
    rest.split_at_checked(u16::from_le_bytes(*length).into())
}

/// First byte of a record with a label. An encoded [`Coverage`] starts with 1.
const WITH_LABEL: u8 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_with_and_without_a_label_are_read() {
        let stored = [
            b"\x02\x01\x00\x01".as_slice(),
            br#"{"name":"mail","uuid":"07070707070707070707070707070706","created_unix_ms":5,"size_bytes":1048576,"#,
            br#""sector":512,"redundancy":"mirrored","revision":2,"origin":null}"#,
        ]
        .concat();
        let record = Record::decode(&stored);
        assert_eq!(Coverage::decode(&record.replica), Some(Coverage::Whole));
        assert_eq!(
            record.label.as_ref().map(|label| (label.name.as_str(), label.revision)),
            Some(("mail", 2))
        );
        assert_eq!(record.encode(), stored);
        let with_settings = [&stored[..stored.len() - 1], br#","settings":{"compress":true}}"#].concat();
        assert_eq!(record.encode_with(settings_in(&with_settings)), with_settings);
        assert_eq!(Record::decode(&with_settings), record);
        for replica in [Vec::new(), Coverage::through(Version::default()).encode()] {
            let unlabelled = Record { replica: replica.clone(), label: None };
            assert_eq!((unlabelled.encode(), Record::decode(&replica)), (replica, unlabelled));
        }
    }
}
