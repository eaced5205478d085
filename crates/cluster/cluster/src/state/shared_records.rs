//! Serializes the records that states share through `Arc` as plain values.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(super) fn serialize<K: Serialize, V: Serialize, S: Serializer>(
    records: &BTreeMap<K, Arc<V>>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(records.iter().map(|(key, record)| (key, &**record)))
}

pub(super) fn deserialize<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<K, Arc<V>>, D::Error> {
    let records = BTreeMap::<K, V>::deserialize(deserializer)?;
    Ok(records.into_iter().map(|(key, record)| (key, Arc::new(record))).collect())
}

pub(super) mod optional {
    use super::*;

    pub(in crate::state) fn serialize<V: Serialize, S: Serializer>(
        record: &Option<Arc<V>>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        record.as_deref().serialize(serializer)
    }

    pub(in crate::state) fn deserialize<'de, V: Deserialize<'de>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Arc<V>>, D::Error> {
        Ok(Option::deserialize(deserializer)?.map(Arc::new))
    }
}
