//! The wire format of mirror messages, which are carried in the `bytes` fields of a stream.
//!
//! A message is a header followed by the data of its blocks, 4096 bytes each. The header has the format version (one
//! byte), the kind, the header length in bytes (u32), the volume (u32), the stream's epoch (u32) and number (u64), and
//! the fields of that kind, all little-endian. Data is not copied when encoding or decoding. Each block carries the
//! checksum that the volume computed over the host's data. Decoding verifies it, so the data received is what the host
//! wrote.
//!
//! Decoding never panics, allocates at most a small multiple of the input size, and accepts only messages that are
//! valid for the mirror: writes are ascending and disjoint, and coverage is well formed.

mod fields;
pub(super) mod hashes;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use self::fields::*;
use super::message::{FromReplica, HashRequest, StreamId, ToReplica};
use gemel_base::checksum::Crc32;
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::{BlockAddress, VolumeId};

/// The reason why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The message is truncated.
    #[error(transparent)]
    CutShort(#[from] CutShort),
    /// This release does not support the format version.
    #[error("mirror messages of format {0} are not supported; this release supports format 2")]
    UnknownFormat(u8),
    /// A field has an invalid value.
    #[error("malformed mirror message")]
    Malformed,
    /// A block does not match its checksum.
    #[error("block {} arrived damaged", .0.0)]
    Damaged(BlockAddress),
}

impl ToReplica {
    /// The bytes at the start of an encoded message that [`ToReplica::header_length`] needs.
    pub const PREFIX_BYTES: usize = LENGTH_AT + 4;

    /// The header length that an encoded message claims. The data of its blocks follows the header.
    pub fn header_length(prefix: [u8; Self::PREFIX_BYTES]) -> usize {
        let [_format, _kind, length @ ..] = prefix;
        u32::from_le_bytes(length) as usize
    }

    /// Encodes the message in pieces: the header, then the data of its blocks.
    pub fn encode(&self) -> Vec<Bytes> {
        let mut header = Vec::with_capacity(TYPICAL_HEADER_BYTES);
        let data = self.encode_header(&mut header);
        std::iter::once(header.into()).chain(data.cloned()).collect()
    }

    /// Replaces `header` with that of the message, and returns the data that follows it.
    pub fn encode_header<'a>(
        &'a self,
        header: &mut Vec<u8>,
    ) -> impl Iterator<Item = &'a Bytes> + Clone + use<'a> {
        let (volume, stream) = self.belongs_to();
        let kind = match self {
            Self::Begin { .. } => 1,
            Self::Join { .. } => 2,
            Self::Write { .. } => 3,
            Self::Copy { .. } => 4,
            Self::Report { .. } => 5,
            Self::Passed { .. } => 6,
            Self::Finish { .. } => 7,
            Self::Settled { .. } => 8,
            Self::Snapshots { .. } => 9,
            Self::History { .. } => 10,
            Self::Fetch { .. } => 11,
            Self::Repair { .. } => 12,
            Self::FetchAt { .. } => 13,
            Self::RepairAt { .. } => 14,
            Self::Hash(_) => 32,
        };
        begin(header, kind, volume, stream);
        let mut changes = &[][..];
        match self {
            Self::Begin { .. } | Self::Join { .. } | Self::Finish { .. } => {}
            Self::Write { version, previous, writes, .. } => {
                header.put_version(*version);
                header.put_version(*previous);
                changes = writes;
            }
            Self::Copy { number, version, writes, .. } | Self::History { number, version, writes, .. } => {
                header.put_u64(*number);
                header.put_version(*version);
                changes = writes;
            }
            Self::Snapshots { after, through, list, .. } => put_snapshots(header, *after, *through, list),
            Self::Hash(request) => hashes::put_request(header, *request),
            Self::Report { since, at, from, .. } => {
                header.put_version(*since);
                put_optional_version(header, *at);
                header.put_u64(from.0);
            }
            Self::Passed { cursor, .. } => header.put_u64(cursor.0),
            Self::Settled { version, .. } => header.put_version(*version),
            Self::Fetch { number, address, .. } => {
                header.put_u64(*number);
                header.put_u64(address.0);
            }
            Self::FetchAt { number, at, address, .. } => {
                header.put_u64(*number);
                header.put_version(*at);
                header.put_u64(address.0);
            }
            Self::Repair { version, writes, .. } | Self::RepairAt { at: version, writes, .. } => {
                header.put_version(*version);
                changes = writes;
            }
        }
        put_writes(header, changes);
        finish(header);
        changes.iter().filter_map(|write| Some(write.extent()?.data()))
    }

    /// Decodes a message.
    ///
    /// # Errors
    /// If the bytes are not a valid message.
    pub fn decode(bytes: &Bytes) -> Result<Self, WireError> {
        let opened = open(bytes)?;
        let data = bytes.slice_ref(opened.data);
        Self::decode_opened(opened, data)
    }

    /// Decodes a message whose header and data are in separate buffers. Its blocks are slices of `data`.
    ///
    /// # Errors
    /// If the bytes are not a valid message, or are not split at the end of the header.
    pub fn decode_split(header: &[u8], data: Bytes) -> Result<Self, WireError> {
        let opened = open(header)?;
        if !opened.data.is_empty() {
            return Err(WireError::Malformed);
        }
        Self::decode_opened(opened, data)
    }

    fn decode_opened(opened: Opened<'_>, data: Bytes) -> Result<Self, WireError> {
        let (Opened { kind, volume, stream, mut fields, .. }, is_bare) = (opened, data.is_empty());
        let fields = &mut fields;
        let message = match kind {
            1 => Self::Begin { volume, stream },
            2 => Self::Join { volume, stream },
            3 => {
                let (version, previous) = (fields.version()?, fields.version()?);
                let writes = read_writes(fields, data)?;
                Self::Write { volume, stream, version, previous, writes }
            }
            4 => {
                let (number, version) = (fields.u64()?, fields.version()?);
                let writes = read_writes(fields, data)?;
                Self::Copy { volume, stream, number, version, writes }
            }
            5 => {
                let (since, at) = (fields.version()?, read_optional_version(fields)?);
                Self::Report { volume, stream, since, at, from: BlockAddress(fields.u64()?) }
            }
            6 => Self::Passed { volume, stream, cursor: BlockAddress(fields.u64()?) },
            7 => Self::Finish { volume, stream },
            8 => Self::Settled { volume, stream, version: fields.version()? },
            9 => {
                let (after, through, list) = read_snapshots(fields)?;
                Self::Snapshots { volume, stream, after, through, list }
            }
            10 => {
                let (number, version) = (fields.u64()?, fields.version()?);
                Self::History { volume, stream, number, version, writes: read_writes(fields, data)? }
            }
            11 => Self::Fetch { volume, stream, number: fields.u64()?, address: BlockAddress(fields.u64()?) },
            12 => {
                let version = fields.version()?;
                let writes = read_writes(fields, data)?;
                Self::Repair { volume, stream, version, writes }
            }
            13 => {
                let (number, at) = (fields.u64()?, fields.version()?);
                Self::FetchAt { volume, stream, number, at, address: BlockAddress(fields.u64()?) }
            }
            14 => {
                let at = fields.version()?;
                Self::RepairAt { volume, stream, at, writes: read_writes(fields, data)? }
            }
            32 => Self::Hash(HashRequest {
                volume,
                stream,
                number: fields.u64()?,
                query: hashes::read_query(fields)?,
            }),
            _ => return Err(WireError::Malformed),
        };
        let has_data = matches!(kind, 3 | 4 | 10 | 12 | 14);
        close(fields, has_data || is_bare, message)
    }
}

impl FromReplica {
    /// Encodes the message.
    pub fn encode(&self) -> Bytes {
        let mut header = Vec::with_capacity(TYPICAL_HEADER_BYTES);
        self.encode_into(&mut header);
        header.into()
    }

    /// Replaces `header` with the encoded message.
    pub fn encode_into(&self, header: &mut Vec<u8>) {
        let (volume, stream) = self.belongs_to();
        let kind = match self {
            Self::Ready { .. } => 1,
            Self::Durable { .. } => 2,
            Self::Copied { .. } => 3,
            Self::Reported { .. } => 4,
            Self::Whole { .. } => 5,
            Self::Fenced { .. } => 6,
            Self::Failed { .. } => 7,
            Self::Reconciled { .. } => 8,
            Self::Fetched { .. } => 9,
            Self::Damaged { .. } => 10,
            Self::DamagedAt { .. } => 11,
        };
        begin(header, kind, volume, stream);
        match self {
            Self::Ready { durable, coverage, .. } => {
                header.put_version(*durable);
                put_coverage(header, coverage);
            }
            Self::Durable { version, .. } => header.put_version(*version),
            Self::Copied { number, .. } => header.put_u64(*number),
            Self::Reported { from, changes, .. } => {
                header.put_u64(from.0);
                put_changes(header, changes);
            }
            Self::Reconciled { coverage, .. } => put_coverage(header, coverage),
            Self::Whole { .. } => {}
            Self::Fenced { promised, .. } => header.put_u32(*promised),
            Self::Failed { reason, .. } => put_failure(header, reason),
            Self::Fetched { number, block, .. } => {
                header.put_u64(*number);
                if let Some(block) = block {
                    header.put_u32(Crc32::of(block).0);
                    header.put(block);
                }
            }
            Self::Damaged { address, .. } => header.put_u64(address.0),
            Self::DamagedAt { at, address, .. } => {
                header.put_version(*at);
                header.put_u64(address.0);
            }
        }
        finish(header);
    }

    /// Decodes a message.
    ///
    /// # Errors
    /// If the bytes are not a valid message.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let Opened { kind, volume, stream, mut fields, data } = open(bytes)?;
        let fields = &mut fields;
        let message = match kind {
            1 => {
                let (durable, coverage) = (fields.version()?, read_coverage(fields)?);
                Self::Ready { volume, stream, durable, coverage }
            }
            2 => Self::Durable { volume, stream, version: fields.version()? },
            3 => Self::Copied { volume, stream, number: fields.u64()? },
            4 => {
                let (from, changes) = (BlockAddress(fields.u64()?), read_changes(fields)?);
                Self::Reported { volume, stream, from, changes }
            }
            5 => Self::Whole { volume, stream },
            6 => Self::Fenced { volume, stream, promised: fields.u32()? },
            7 => Self::Failed { volume, stream, reason: read_failure(fields)? },
            8 => Self::Reconciled { volume, stream, coverage: read_coverage(fields)? },
            9 => Self::Fetched { volume, stream, number: fields.u64()?, block: read_block(fields)? },
            10 => Self::Damaged { volume, stream, address: BlockAddress(fields.u64()?) },
            11 => {
                let at = fields.version()?;
                Self::DamagedAt { volume, stream, at, address: BlockAddress(fields.u64()?) }
            }
            _ => return Err(WireError::Malformed),
        };
        close(fields, data.is_empty(), message)
    }
}

/// A message whose common header fields have been read.
struct Opened<'a> {
    kind: u8,
    volume: VolumeId,
    stream: StreamId,
    fields: Reader<'a>,
    data: &'a [u8],
}

fn begin(header: &mut Vec<u8>, kind: u8, volume: VolumeId, stream: StreamId) {
    header.clear();
    header.put(&[FORMAT, kind]);
    header.put_u32(0); // the length, once it is known
    header.put_u32(volume.0);
    header.put_u32(stream.epoch);
    header.put_u64(stream.number);
}

fn finish(header: &mut [u8]) {
    let length = header.len() as u32;
    header[LENGTH_AT..LENGTH_AT + 4].copy_from_slice(&length.to_le_bytes());
}

fn open(bytes: &[u8]) -> Result<Opened<'_>, WireError> {
    let mut start = Reader::new(bytes);
    let (format, kind) = (start.u8()?, start.u8()?);
    if format != FORMAT {
        return Err(WireError::UnknownFormat(format));
    }
    let length = start.u32()? as usize;
    let fields_length = length.checked_sub(LENGTH_AT + 4).ok_or(WireError::Malformed)?;
    let mut fields = Reader::new(start.bytes(fields_length)?);
    let volume = VolumeId(fields.u32()?);
    let stream = StreamId { epoch: fields.u32()?, number: fields.u64()? };
    Ok(Opened { kind, volume, stream, fields, data: &bytes[length..] })
}

/// Returns the message if no bytes are left over.
fn close<T>(fields: &Reader<'_>, is_data_used: bool, message: T) -> Result<T, WireError> {
    if fields.remaining() == 0 && is_data_used { Ok(message) } else { Err(WireError::Malformed) }
}

const FORMAT: u8 = 2;
const LENGTH_AT: usize = 2;
/// Enough for a write of 64 KiB.
const TYPICAL_HEADER_BYTES: usize = 256;
