//! How a node's pool is protected, which it tells a joining node in the metadata of its answer. No key is sent.

use tonic::metadata::{MetadataMap, MetadataValue};

/// The protection of a pool.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct PoolProtection {
    /// Whether it has a key file.
    pub is_encrypted: bool,
    /// Whether it has two parity disks.
    pub has_double_parity: bool,
}

impl PoolProtection {
    /// Adds it to an answer.
    pub fn write(self, metadata: &mut MetadataMap) {
        for (key, is_set) in [(ENCRYPTED, self.is_encrypted), (DOUBLE_PARITY, self.has_double_parity)] {
            if is_set {
                metadata.insert(key, MetadataValue::from_static("1"));
            }
        }
    }

    pub(super) fn read(metadata: &MetadataMap) -> Self {
        Self {
            is_encrypted: metadata.contains_key(ENCRYPTED),
            has_double_parity: metadata.contains_key(DOUBLE_PARITY),
        }
    }
}

const ENCRYPTED: &str = "gemel-pool-encrypted";
const DOUBLE_PARITY: &str = "gemel-pool-double-parity";
