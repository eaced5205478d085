//! The message authentication codes (MACs) of a batch: one for its header, and one for its payload.
//!
//! A checksum detects accidents only. A host chooses the bytes of its blocks, which enter parity and stay behind in
//! reused segments. A CRC is linear, so the host can choose differences that no checksum shows, without knowing the
//! block that they change. It cannot do so against a MAC, whose key is only in the superblock.
//!
//! The header's MAC covers its place, so a header is valid nowhere else. The payload's MAC tells a complete batch from
//! a torn one. Both are stored in the header's first entry, which releases without MACs decode and ignore. They are
//! computed after the log has chained the header, on any thread, and leave its checksum as it is.
//!
//! docs/internals/on-disk-format.md has the layout and the algorithms.

use std::ops::Range;
use std::sync::{LazyLock, OnceLock};

use aes::Aes256;
use aes::cipher::{BlockCipherEncrypt, KeyInit};
use bytes::Bytes;
use gemel_array::Array;
use gemel_array::mutant::{self, Mutant};
use gemel_array::superblock::LogKey;
use gemel_base::block_key::{BlockKey, BlockSecret};
use gemel_base::checksum::Crc32;
use gemel_base::codec::{Reader, Writer};
use gemel_base::nh::Nh;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_map::KeyedSince;
use polyval::Polyval;
use polyval::universal_hash::UniversalHash;

use super::batch::{
    BatchHeader, BatchKind, COUNTER_END, Content, ENTRY_BYTES, Entry, FIXED_BYTES, MAX_ENTRIES, SegmentUse,
    add_tags, used_bytes,
};
use super::crc;
use super::root::{HeadPosition, LogPosition, Root, put_position, read_position};

/// The entries that the MACs take in each header.
pub const MAC_ENTRIES: usize = 1;

/// A pool's keys, and the point from which its batches have MACs.
pub struct Authenticator {
    secret: [u8; 16],
    /// The position of the log when the key was created.
    since: LogPosition,
    /// The generation of the first segment that was allocated after that.
    first_generation: u64,
    /// Derives the other keys.
    master: Aes256,
    hash: Polyval,
    cipher: Aes256,
    /// Derived on first use, because most readers verify only headers.
    nh: OnceLock<Nh>,
    /// The key of the blocks' checksums, if the pool has one.
    keyed: Option<(KeyRecord, BlockKey)>,
}

/// The hashes of each block of a new payload.
#[derive(Default)]
pub(crate) struct PayloadHashes {
    for_mac: Vec<[u8; 8]>,
    /// A moved block keeps the tag that it has.
    for_tags: Vec<Option<u64>>,
    /// Once the header is signed: the tags of its [`Content::Data`] entries.
    pub(crate) tags: Vec<u32>,
}

impl PayloadHashes {
    pub(crate) fn clear(&mut self) {
        self.for_mac.clear();
        self.for_tags.clear();
        self.tags.clear();
    }

    /// Makes room for the next blocks.
    #[inline]
    pub(crate) fn expect(&mut self, blocks: usize, are_moved: bool) {
        for _ in 0..blocks {
            self.for_mac.push([0; 8]);
            self.for_tags.push((!are_moved).then_some(0));
        }
    }
}

/// The key of the blocks' checksums, as the root stores it.
#[derive(Clone, Copy)]
pub struct KeyRecord {
    /// What the key is derived from.
    pub secret: BlockSecret,
    /// The last batch without keyed checksums.
    pub last_number: u64,
    /// The places that have keyed checksums.
    pub since: KeyedSince,
}

impl KeyRecord {
    /// The record in the pool's superblock, where it follows the MAC key.
    pub fn of(array: &Array) -> Option<Self> {
        let root = array.root();
        let mut reader = Reader::new(root.get(Root::decode(&root)?.encode().len() + MAC_KEY_BYTES..)?);
        let (secret, last_number) = (reader.array().ok()?, reader.u64().ok()?);
        let mut since = KeyedSince { generation: reader.u32().ok()?, ..KeyedSince::default() };
        for head in &mut since.heads {
            *head = (reader.u32().ok()?, reader.u32().ok()?);
        }
        Some(Self { secret, last_number, since })
    }

    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.put(&self.secret);
        bytes.put_u64(self.last_number);
        bytes.put_u32(self.since.generation);
        self.since.heads.into_iter().flat_map(<[u32; 2]>::from).for_each(|field| bytes.put_u32(field));
    }
}

impl Authenticator {
    /// A new key for a log that continues at `since`.
    pub fn create(array: &Array, runtime: &dyn Runtime, since: LogPosition, generation: u64) -> Self {
        let secret = u128::from(runtime.random()) << 64 | u128::from(runtime.random());
        Self::new(array.log_key(), secret.to_le_bytes(), since, generation)
    }

    /// The key in the pool's superblock. There is none if a release without MACs was the last to open the pool.
    pub fn of(array: &Array) -> Option<Self> {
        Self::decode(array.log_key(), &array.root())
    }

    fn decode(log_key: LogKey, root: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(root.get(Root::decode(root)?.encode().len()..)?);
        (reader.u8().ok()? == VERSION).then_some(())?;
        let (secret, generation) = (reader.array().ok()?, reader.u64().ok()?);
        let since = read_position(&mut reader).ok()?;
        (generation < COUNTER_END).then(|| Self::new(log_key, secret, since, generation))
    }

    fn new(log_key: LogKey, secret: [u8; 16], since: LogPosition, first_generation: u64) -> Self {
        let master = aes_with(log_key.0, secret);
        let derive = |number: u128| encrypt(&master, number.to_le_bytes());
        let (hash, cipher) = (Polyval::new(&derive(0).into()), aes_with(derive(1), derive(2)));
        Self { secret, since, first_generation, master, hash, cipher, nh: OnceLock::new(), keyed: None }
    }

    /// The same for a log that writes keyed checksums.
    pub fn with_block_key(&self, log_key: LogKey, record: KeyRecord) -> Self {
        let keyed = Some((record, BlockKey::new(record.secret)));
        Self { keyed, ..Self::new(log_key, self.secret, self.since, self.first_generation) }
    }

    /// Encodes `root`, followed by the keys.
    pub fn encode_root(&self, root: &Root) -> Vec<u8> {
        let mut bytes = root.encode();
        bytes.put_u8(VERSION);
        bytes.put(&self.secret);
        bytes.put_u64(self.first_generation);
        put_position(&mut bytes, &self.since);
        self.keyed.iter().for_each(|(record, _)| record.put(&mut bytes));
        bytes
    }

    /// Segments from this generation on have MACs throughout, and keyed checksums if any have. No lower one may be allocated again.
    pub fn first_generation(&self) -> u64 {
        self.first_generation.max(self.keyed.as_ref().map_or(0, |(record, _)| record.since.generation.into()))
    }

    /// Whether batches without MACs follow `position`.
    pub fn begins_after(&self, position: &LogPosition) -> bool {
        position.last_number < self.since.last_number
    }

    /// Whether a row was written after the key was created.
    pub fn covers(&self, segment: SegmentUse, row: u32) -> bool {
        let is_ahead = |head: &HeadPosition| {
            head.next == Some(segment) || (head.current == Some(segment) && row >= head.free_row())
        };
        segment.generation >= self.first_generation || self.since.heads.iter().any(is_ahead)
    }

    /// Whether the place that a header names was written before the key was created, so that it can have no MAC.
    pub fn is_newer_than(&self, header: &BatchHeader) -> bool {
        let is_older = !self.covers(header.place, header.first_row)
            && (header.kind == BatchKind::Checkpoint || header.number <= self.since.last_number);
        is_older || mutant::is(Mutant::MacOptional)
    }

    /// Hashes block `index` of a payload. Padding is ignored.
    #[inline]
    pub(crate) fn hash(&self, index: usize, block: &[u8], hashes: &mut PayloadHashes) {
        let Some(for_tag) = hashes.for_tags.get_mut(index) else { return };
        let for_mac;
        match (for_tag, self.keyed.as_ref().and_then(|(_, key)| key.hash())) {
            (Some(for_tag), Some(key)) => [for_mac, *for_tag] = self.nh().of_both(key, block),
            _ => for_mac = self.nh().of(block),
        }
        hashes.for_mac[index] = for_mac.to_le_bytes();
    }

    /// [`Self::sign`] for a payload without moves.
    #[cfg(test)]
    pub(crate) fn authenticate(&self, header: &mut [u8], payload: &[Bytes]) {
        let mut hashes = PayloadHashes::default();
        hashes.expect(blocks_of(payload).count(), false);
        blocks_of(payload).enumerate().for_each(|(index, block)| self.hash(index, block, &mut hashes));
        self.sign(header, &mut hashes);
    }

    /// Stores the MACs in an encoded header that begins with [`blank_entry`], and makes the checksums of its new blocks keyed.
    pub(crate) fn sign(
        &self,
        header: &mut [u8],
        PayloadHashes { for_mac, for_tags, tags }: &mut PayloadHashes,
    ) {
        let changed = FIXED_BYTES..used_bytes(header);
        let (before, for_tags) = (Crc32::of(&header[changed.clone()]), for_tags.iter().flatten().copied());
        match &self.keyed {
            Some((_, key)) => key.tags_of_hashes(for_tags, tags),
            None => tags.extend(for_tags.map(|_| 0)),
        }
        add_tags(header, tags);
        header[PAYLOAD_MAC]
            .copy_from_slice(&self.mac([PAYLOAD_LABEL, for_mac.as_flattened()])[..PAYLOAD_MAC.len()]);
        let mac = self.header_mac(header);
        header[HEADER_MAC].copy_from_slice(&mac[..HEADER_MAC.len()]);
        let difference = before.0 ^ Crc32::of(&header[changed.clone()]).0;
        header[FILLER].copy_from_slice(&filler(difference, changed.len() / ENTRY_BYTES).to_le_bytes());
    }

    /// Whether this pool wrote the header. Its checksum must have been verified.
    pub(crate) fn is_authentic(&self, header: &[u8]) -> bool {
        let used = used_bytes(header);
        used >= MAC_ENTRY.end
            && header[used..].iter().fold(0, |any, byte| any | byte) == 0
            && (header[HEADER_MAC] == self.header_mac(header)[..HEADER_MAC.len()]
                || mutant::is(Mutant::HeaderMacNotVerified))
    }

    /// Whether `payload` is that of an authentic header.
    pub(crate) fn is_payload_of(&self, header: &[u8], payload: &[Bytes]) -> bool {
        header[PAYLOAD_MAC] == self.payload_mac(payload)[..PAYLOAD_MAC.len()]
            || mutant::is(Mutant::PayloadMacNotVerified)
    }

    fn header_mac(&self, header: &[u8]) -> [u8; 16] {
        let mut start = [0; MAC_ENTRY.end];
        start.copy_from_slice(&header[..MAC_ENTRY.end]);
        start[HEADER_MAC].fill(0);
        start[FILLER].fill(0);
        self.mac([&start[..], &header[MAC_ENTRY.end..used_bytes(header)]])
    }

    fn payload_mac(&self, payload: &[Bytes]) -> [u8; 16] {
        let hashes = Vec::from_iter(blocks_of(payload).flat_map(|block| self.nh().of(block).to_le_bytes()));
        self.mac([PAYLOAD_LABEL, &hashes])
    }

    fn nh(&self) -> &Nh {
        self.nh.get_or_init(|| Nh::derive(&self.master, 3))
    }

    /// POLYVAL (RFC 8452), encrypted.
    fn mac(&self, pieces: [&[u8]; 2]) -> [u8; 16] {
        let mut hash = self.hash.clone();
        pieces.into_iter().for_each(|piece| hash.update_padded(piece));
        encrypt(&self.cipher, hash.finalize().into())
    }
}

/// The entry that will hold a header's MACs. It deletes a snapshot of a volume that never exists.
pub fn blank_entry() -> Entry {
    let content = Content::SnapshotDropped { snapshot: Version::default() };
    Entry { volume: VolumeId(u32::MAX), address: BlockAddress(0), version: Version::default(), content }
}

fn blocks_of(payload: &[Bytes]) -> impl Iterator<Item = &[u8]> {
    payload.iter().flat_map(|piece| piece.chunks(BLOCK_SIZE))
}

/// The value of [`FILLER`] that changes the CRC of a header's `entries` entries by `difference`.
///
/// Each bit from the filler on multiplies the CRC by x.
fn filler(difference: u32, entries: usize) -> u32 {
    static INVERSES: LazyLock<Vec<u32>> = LazyLock::new(|| {
        let by_x = |value, _| crc::divided_by_x(value);
        let first = (0..8 * (MAC_ENTRY.end - FILLER.start)).fold(crc::ONE, by_x);
        std::iter::successors(Some(first), |last| Some((0..8 * ENTRY_BYTES).fold(*last, by_x)))
            .take(MAX_ENTRIES)
            .collect()
    });
    crc::product(difference, INVERSES[entries - 1])
}

fn aes_with(first: [u8; 16], second: [u8; 16]) -> Aes256 {
    let key: [u8; 32] = std::array::from_fn(|index| [first, second][index / 16][index % 16]);
    Aes256::new(&key.into())
}

fn encrypt(cipher: &Aes256, block: [u8; 16]) -> [u8; 16] {
    let mut block = block.into();
    cipher.encrypt_block(&mut block);
    block.into()
}

/// The bytes that follow the root.
pub(crate) const KEY_RECORD_BYTES: usize = MAC_KEY_BYTES + 32 + 8 + 4 + 32;
const MAC_KEY_BYTES: usize = 1 + 16 + 8 + super::root::POSITION_BYTES;
const VERSION: u8 = 1;
/// Keeps the two MACs apart: a header begins with its magic number.
const PAYLOAD_LABEL: &[u8; 16] = b"gemel payload 1\0";
const MAC_ENTRY: Range<usize> = FIXED_BYTES..FIXED_BYTES + ENTRY_BYTES;
/// In place of the entry's version.
const HEADER_MAC: Range<usize> = FIXED_BYTES + 12..FIXED_BYTES + 24;
/// With [`FILLER`], in place of the deleted snapshot's version.
const PAYLOAD_MAC: Range<usize> = FIXED_BYTES + 44..FIXED_BYTES + 52;
/// Cancels the effect of the MACs and tags on the header's checksum.
const FILLER: Range<usize> = FIXED_BYTES + 52..FIXED_BYTES + 56;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{HeadRecord, SegmentUse, height, sign};
    use gemel_array::superblock::Uuid;
    use gemel_array::{MemberSet, SegmentIndex};

    fn at(segment: u32, generation: u64) -> SegmentUse {
        SegmentUse { segment: SegmentIndex(segment), generation }
    }

    fn authenticator(secret: u8) -> Authenticator {
        let head = HeadPosition { current: Some(at(3, 8)), row: 12, next: Some(at(5, 9)) };
        let heads = [head, HeadPosition::default()];
        let since = LogPosition { incarnation: 2, last_number: 76, last_checksum: Crc32(1), heads };
        Authenticator::new(LogKey([5; 16]), [secret; 16], since, 10)
    }

    fn payload(blocks: usize) -> Vec<Bytes> {
        (0..blocks).map(|block| (0..BLOCK_SIZE).map(|byte| (byte * 7 + block) as u8).collect()).collect()
    }

    fn header(payload: &[Bytes]) -> BatchHeader {
        let data = |block: &Bytes| Entry {
            volume: VolumeId(1),
            content: Content::Data { checksum: Crc32::of(block) },
            ..blank_entry()
        };
        let entries: Vec<_> = [blank_entry()].into_iter().chain(payload.iter().map(data)).collect();
        BatchHeader {
            kind: BatchKind::Log,
            pool: Uuid([4; 16]),
            key: LogKey([5; 16]),
            incarnation: 2,
            number: 77,
            place: at(3, 8),
            first_row: 12,
            height: height(entries.len(), payload.len(), 3) as u32,
            members: MemberSet::first(4),
            previous: Crc32(1),
            acknowledged_through: 76,
            heads: [HeadRecord::default(); 2],
            entries,
        }
    }

    fn authenticated(payload: &[Bytes]) -> Vec<u8> {
        let (mut bytes, _) = header(payload).encode();
        authenticator(1).authenticate(&mut bytes, payload);
        bytes
    }

    /// Releases without MACs chain headers by their checksums, and repair them by encoding them again.
    #[test]
    fn the_macs_change_no_checksum_and_survive_decoding() {
        for payload in [0, 1, 60, 61, 256].map(payload) {
            let bytes = authenticated(&payload);
            let (decoded, checksum) = BatchHeader::decode(&bytes).unwrap();
            assert_eq!(checksum, header(&payload).encode().1);
            assert_eq!(decoded.encode().0, bytes);
            assert!(
                authenticator(1).is_authentic(&bytes) && authenticator(1).is_payload_of(&bytes, &payload)
            );
            assert!(
                !authenticator(2).is_authentic(&bytes) && !authenticator(2).is_payload_of(&bytes, &payload)
            );
        }
    }

    #[test]
    fn no_byte_of_a_header_can_be_changed_by_correcting_its_checksum() {
        let bytes = authenticated(&payload(70));
        for index in 0..bytes.len() {
            let mut forged = bytes.clone();
            forged[index] ^= 1;
            sign(&mut forged);
            let is_accepted = BatchHeader::decode(&forged).is_ok() && authenticator(1).is_authentic(&forged);
            assert!(forged == bytes || !is_accepted, "byte {index}");
        }
    }

    #[test]
    fn a_payload_with_the_same_checksums_is_told_apart() {
        let (payload, authenticator) = (payload(3), authenticator(1));
        let bytes = authenticated(&payload);
        // The CRC's polynomial.
        let difference = [0x41, 0x06, 0x71, 0xdb, 0x01];
        for (block, offset) in (0..BLOCK_SIZE - 4).map(|offset| (offset % 3, offset)) {
            let (mut forged, mut data) = (payload.clone(), payload[block].to_vec());
            data[offset..].iter_mut().zip(difference).for_each(|(byte, change)| *byte ^= change);
            assert_eq!(Crc32::of(&data), Crc32::of(&payload[block]));
            forged[block] = data.into();
            assert!(!authenticator.is_payload_of(&bytes, &forged), "block {block}, byte {offset}");
        }
        let swapped = [1, 0, 2].map(|block| payload[block].clone());
        assert!(!authenticator.is_payload_of(&bytes, &swapped));
    }

    #[test]
    fn only_places_from_before_the_key_may_lack_a_mac() {
        let may_lack = |place, first_row, number| {
            authenticator(1).is_newer_than(&BatchHeader { place, first_row, number, ..header(&[]) })
        };
        assert!(may_lack(at(1, 7), 30, 76) && may_lack(at(3, 8), 11, 76));
        assert!(!may_lack(at(3, 8), 12, 76), "the rest of a head's segment");
        assert!(!may_lack(at(5, 9), 0, 76), "a head's next segment");
        assert!(!may_lack(at(1, 10), 0, 76), "a reused segment");
        assert!(!may_lack(at(1, 7), 30, 77), "a later batch");
    }

    #[test]
    fn the_key_follows_the_root_where_earlier_releases_ignore_it() {
        let root = Root { replay: Some(authenticator(1).since), ..Root::default() };
        let bytes = authenticator(1).encode_root(&root);
        assert_eq!(bytes.len(), root.encode().len() + MAC_KEY_BYTES);
        assert_eq!(Root::decode(&bytes).as_ref(), Some(&root));
        let decoded = Authenticator::decode(LogKey([5; 16]), &bytes).unwrap();
        assert!(decoded.is_authentic(&authenticated(&[])));
        assert_eq!(decoded.encode_root(&root), bytes);
        assert!(Authenticator::decode(LogKey([5; 16]), &root.encode()).is_none());
        assert!(Authenticator::decode(LogKey([5; 16]), &[]).is_none());
    }
}
