//! The unencrypted header of an encrypted disk. It marks the disk as encrypted and holds its data key, wrapped with the
//! pool key.
//!
//! Each disk has two copies, before its first data block. An update writes one copy, flushes, and then writes the
//! other, so a power failure leaves at least one intact. All fields of a copy are in its first sector, which is written
//! atomically. docs/internals/on-disk-format.md has the layout.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use super::cipher::DataKey;
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::BLOCK_SIZE;
use gemel_message::{Message, ToMessage, message};

/// Version of the record and of the encryption scheme for the data.
pub const RECORD_VERSION: u32 = 1;

/// Size of one copy on disk. The fields are in the first [`SECTOR_BYTES`]; the rest is zeros.
pub const RECORD_BYTES: usize = BLOCK_SIZE;

/// Byte offsets of the copies.
pub const RECORD_OFFSETS: [u64; 2] = [0, 512 << 10];

/// Byte offset of the first data block.
pub const DATA_START: u64 = 1 << 20;

/// The key that wraps the data keys of a pool's disks. It is stored outside the pool.
#[derive(Clone, PartialEq, Eq)]
pub struct PoolKey(Zeroizing<[u8; 32]>);

impl PoolKey {
    /// Creates a key from 256 random bits.
    pub fn new(random: [u8; 32]) -> Self {
        Self(Zeroizing::new(random))
    }

    /// The key material.
    pub fn secret(&self) -> &[u8; 32] {
        &self.0
    }

    /// The key's fingerprint, which is safe to disclose.
    pub fn name(&self) -> KeyName {
        let digest = Sha256::new().chain_update(b"gemel pool key 1").chain_update(*self.0).finalize();
        let mut name = [0; 8];
        name.copy_from_slice(&digest[..8]);
        KeyName(name)
    }

    fn aead(&self) -> LessSafeKey {
        match UnboundKey::new(&AES_256_GCM, &*self.0) {
            Ok(key) => LessSafeKey::new(key),
            Err(_) => unreachable!("the key has the cipher's length"),
        }
    }
}

impl std::fmt::Debug for PoolKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PoolKey({})", self.name())
    }
}

/// A fingerprint that identifies a key without revealing it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeyName(pub [u8; 8]);

impl std::fmt::Display for KeyName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl std::fmt::Debug for KeyName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self}")
    }
}

/// One copy of the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Counts key changes. The record with the highest generation wins.
    pub generation: u64,
    /// The pool key that wraps the data key.
    pub key: KeyName,
    /// The disk was blank when encryption began, so it holds no unencrypted data. False in records that predate this
    /// field.
    pub was_blank: bool,
    nonce: [u8; NONCE_LEN],
    wrapped: [u8; WRAPPED_BYTES],
}

/// A random nonce. It must never be used twice with the same key.
pub type WrapNonce = [u8; NONCE_LEN];

/// Why a record could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum RecordError {
    /// The bytes are not a record.
    None,
    /// Written by a newer release.
    NewerVersion {
        /// Version found.
        found: u32,
    },
    /// The record is corrupt.
    Damaged,
}

impl ToMessage for RecordError {
    fn to_message(&self) -> Message {
        match self {
            Self::None => message!("disk-not-encrypted"),
            Self::NewerVersion { found } => message!("disk-encryption-too-new", found, max = RECORD_VERSION),
            Self::Damaged => message!("disk-encryption-header-damaged"),
        }
    }
}

impl Record {
    /// Wraps a disk's key.
    pub fn wrap(generation: u64, pool: &PoolKey, data: &DataKey, nonce: WrapNonce, was_blank: bool) -> Self {
        let key = pool.name();
        let mut wrapped = [0; WRAPPED_BYTES];
        let (secret, tag) = wrapped.split_at_mut(data.len());
        secret.copy_from_slice(&**data);
        let head = head(generation, key);
        let sealed = pool.aead().seal_in_place_separate_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(&head),
            secret,
        );
        match sealed {
            Ok(own_tag) => tag.copy_from_slice(own_tag.as_ref()),
            Err(_) => unreachable!("a short message can be sealed"),
        }
        Self { generation, key, was_blank, nonce, wrapped }
    }

    /// The data key; `None` if `pool` is the wrong key or the record was tampered with.
    pub fn unwrap(&self, pool: &PoolKey) -> Option<DataKey> {
        let mut wrapped = Zeroizing::new(self.wrapped);
        let head = head(self.generation, self.key);
        let opened = pool.aead().open_in_place(
            Nonce::assume_unique_for_key(self.nonce),
            Aad::from(&head),
            wrapped.as_mut_slice(),
        );
        let secret: &[u8] = opened.ok()?;
        let mut data = DataKey::default();
        data.copy_from_slice(secret);
        Some(data)
    }

    /// Encodes one copy.
    pub fn encode(&self) -> AlignedBuf {
        let mut bytes = head(self.generation, self.key);
        bytes.put(&self.nonce);
        bytes.put(&self.wrapped);
        bytes.put_u8(u8::from(self.was_blank));
        bytes.resize(SECTOR_BYTES - CHECKSUM_BYTES, 0);
        bytes.put_u32(Crc32::of(&bytes).0);
        bytes.resize(RECORD_BYTES, 0);
        AlignedBuf::copy_of(&bytes)
    }

    /// Reads one copy of [`RECORD_BYTES`] bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let sector =
            bytes.first_chunk::<SECTOR_BYTES>().and_then(|it| it.split_last_chunk::<CHECKSUM_BYTES>());
        let Some((signed, checksum)) = sector else { return Err(RecordError::None) };
        let Some(fields) = signed.strip_prefix(MAGIC) else { return Err(RecordError::None) };
        if Crc32::of(signed).0 != u32::from_le_bytes(*checksum) {
            return Err(RecordError::Damaged);
        }
        let mut reader = Reader::new(fields);
        match reader.u32() {
            Ok(RECORD_VERSION) => {}
            Ok(found) if found > RECORD_VERSION => return Err(RecordError::NewerVersion { found }),
            _ => return Err(RecordError::Damaged),
        }
        Self::decode_fields(&mut reader).map_err(|_| RecordError::Damaged)
    }

    /// The newest valid copy. A disk that has none is blank or holds foreign data.
    ///
    /// # Errors
    /// If no copy is usable.
    pub fn newest<'a>(copies: impl IntoIterator<Item = &'a [u8]>) -> Result<Self, RecordError> {
        let mut best: Result<Self, RecordError> = Err(RecordError::None);
        for copy in copies {
            best = match (Self::decode(copy), best) {
                // If a newer release wrote one copy, the other must not be used: it may be long out of date.
                (Err(error @ RecordError::NewerVersion { .. }), _) => return Err(error),
                (Ok(found), Ok(known)) if found.generation <= known.generation => Ok(known),
                (Ok(found), _) => Ok(found),
                (Err(RecordError::None), best) | (_, best @ Ok(_)) => best,
                (Err(error), Err(_)) => Err(error),
            };
        }
        best
    }

    fn decode_fields(reader: &mut Reader<'_>) -> Result<Self, CutShort> {
        let (generation, key) = (reader.u64()?, KeyName(reader.array()?));
        let (nonce, wrapped) = (reader.array()?, reader.array()?);
        Ok(Self { generation, key, was_blank: reader.u8()? == 1, nonce, wrapped })
    }
}

/// The record of a disk, and whether it is redundant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredRecord {
    /// The newest record.
    pub record: Record,
    /// Whether both copies hold this record. If not, losing one copy leaves no record, or one wrapped with a previous
    /// key.
    pub is_in_both: bool,
}

impl StoredRecord {
    /// Evaluates the copies that could be read.
    ///
    /// # Errors
    /// As [`Record::newest`].
    pub fn among(copies: &[&[u8]]) -> Result<Self, RecordError> {
        let record = Record::newest(copies.iter().copied())?;
        let is_it = |copy: &&[u8]| Record::decode(copy).is_ok_and(|copy| copy == record);
        let is_in_both = copies.iter().filter(|copy| is_it(copy)).count() == RECORD_OFFSETS.len();
        Ok(Self { record, is_in_both })
    }
}

/// The unencrypted fields, which are authenticated together with the wrapped key.
fn head(generation: u64, key: KeyName) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(RECORD_BYTES);
    bytes.put(MAGIC);
    bytes.put_u32(RECORD_VERSION);
    bytes.put_u64(generation);
    bytes.put(&key.0);
    bytes
}

const MAGIC: &[u8] = b"gemel encrypted\0";
const CHECKSUM_BYTES: usize = 4;
/// The size that every device writes atomically.
const SECTOR_BYTES: usize = 512;
/// The key, and the tag of AES-256-GCM.
const WRAPPED_BYTES: usize = 32 + 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_survives_its_encoding_and_opens_with_its_key_alone() {
        let (pool, data) = (PoolKey::new([1; 32]), DataKey::new([2; 32]));
        let record = Record::wrap(3, &pool, &data, [4; NONCE_LEN], true);
        let bytes = record.encode();
        assert_eq!(Record::decode(&bytes), Ok(record.clone()));
        assert_eq!(record.unwrap(&pool), Some(data.clone()));
        assert_eq!(record.unwrap(&PoolKey::new([9; 32])), None);
        let moved = Record { generation: 4, ..record };
        assert_eq!(moved.unwrap(&pool), None, "the generation is bound to the key");
        assert!(!bytes.windows(8).any(|window| window == [2; 8] || window == [1; 8]));
    }

    #[test]
    fn a_record_without_the_blank_flag_decodes_as_not_blank() {
        let (pool, data) = (PoolKey::new([1; 32]), DataKey::new([2; 32]));
        let record = Record::wrap(3, &pool, &data, [4; NONCE_LEN], true);
        let mut bytes = record.encode()[..SECTOR_BYTES - CHECKSUM_BYTES].to_vec();
        bytes[MAGIC.len() + 4 + 8 + 8 + NONCE_LEN + WRAPPED_BYTES..].fill(0);
        bytes.put_u32(Crc32::of(&bytes).0);
        assert_eq!(Record::decode(&bytes), Ok(Record { was_blank: false, ..record }));
    }

    #[test]
    fn invalid_records_are_rejected_with_the_reason() {
        let record = Record::wrap(1, &PoolKey::new([1; 32]), &DataKey::new([2; 32]), [0; NONCE_LEN], true);
        let good = record.encode();
        assert_eq!(Record::decode(&[0; RECORD_BYTES]), Err(RecordError::None));
        for at in [20, 100, SECTOR_BYTES - 1] {
            let mut bytes = good.to_vec();
            bytes[at] ^= 1;
            assert_eq!(Record::decode(&bytes), Err(RecordError::Damaged), "byte {at}");
        }
        let mut newer = good[..SECTOR_BYTES - CHECKSUM_BYTES].to_vec();
        newer[MAGIC.len()] = 2;
        newer.put_u32(Crc32::of(&newer).0);
        assert_eq!(Record::decode(&newer), Err(RecordError::NewerVersion { found: 2 }));
    }

    #[test]
    fn key_names_are_distinct_and_stable() {
        assert_eq!(PoolKey::new([1; 32]).name(), PoolKey::new([1; 32]).name());
        assert_ne!(PoolKey::new([1; 32]).name(), PoolKey::new([2; 32]).name());
        assert!(!format!("{:?}", PoolKey::new([0xab; 32])).contains("abababab"));
    }
}
