//! Serializes the volume records that states share through `Arc` as plain values.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serializer};

use super::volume::VolumeRecord;
use gemel_base::units::VolumeId;

type Records = BTreeMap<VolumeId, Arc<VolumeRecord>>;

pub(super) fn serialize<S: Serializer>(records: &Records, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(records.iter().map(|(id, record)| (id, &**record)))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Records, D::Error> {
    let records = BTreeMap::<VolumeId, VolumeRecord>::deserialize(deserializer)?;
    Ok(records.into_iter().map(|(id, record)| (id, Arc::new(record))).collect())
}
