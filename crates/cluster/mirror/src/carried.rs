//! Messages to the replica as a connection carries them: a write keeps its extent whole. On the wire, an extent is the
//! same as its blocks, so every release can receive it.

use bytes::Bytes;

use super::message::{PER_CHANGE_BYTES, StreamId, ToReplica, size_of_writes};
use super::verify::HashRequest;
use super::wire::{self, WireError};
use gemel_base::buffer::AlignedBuf;
use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};
use gemel_store_api::extent::{Extent, Writes};

/// A message from the primary to the replica.
#[derive(Clone, Debug)]
pub enum Carried {
    /// Any message.
    Message(ToReplica),
    /// A [`ToReplica::Write`] of an extent.
    Extent(ChainLink, Extent),
    /// A request of a verification.
    Hash(HashRequest),
}

/// The fields of a [`ToReplica::Write`] that place it in its chain.
#[derive(Clone, Copy, Debug)]
pub struct ChainLink {
    pub(super) volume: VolumeId,
    pub(super) stream: StreamId,
    pub(super) version: Version,
    pub(super) previous: Version,
}

impl Carried {
    pub(super) fn write(link: ChainLink, writes: Writes) -> Self {
        let ChainLink { volume, stream, version, previous } = link;
        match writes {
            Writes::Blocks(writes) => {
                Self::Message(ToReplica::Write { volume, stream, version, previous, writes })
            }
            Writes::Extent(extent) => Self::Extent(link, extent),
        }
    }

    /// The message, with one change for each block. `None` if [`ToReplica`] has no such message.
    #[must_use]
    pub fn into_message(self) -> Option<ToReplica> {
        match self {
            Self::Message(message) => Some(message),
            Self::Hash(_) => None,
            Self::Extent(link, extent) => {
                Self::write(link, Writes::Extent(extent).into_blocks().into()).into_message()
            }
        }
    }

    /// The volume that it belongs to, and [`ToReplica::shares_from`].
    #[must_use]
    pub fn volumes(&self) -> (VolumeId, Option<VolumeId>) {
        match self {
            Self::Message(message) => (message.belongs_to().0, message.shares_from()),
            Self::Extent(link, _) => (link.volume, None),
            Self::Hash(request) => (request.volume, None),
        }
    }

    /// See [`ToReplica::size_bytes`].
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        match self {
            Self::Message(message) => message.size_bytes(),
            Self::Extent(_, extent) => size_of_extent(extent),
            Self::Hash(_) => PER_CHANGE_BYTES,
        }
    }

    /// See [`ToReplica::encode`].
    #[must_use]
    pub fn encode(&self) -> Vec<Bytes> {
        match self {
            Self::Message(message) => message.encode(),
            Self::Extent(link, extent) => wire::extent::encode(link, extent),
            Self::Hash(request) => vec![wire::hashes::encode_request(*request)],
        }
    }

    /// See [`ToReplica::decode_split`].
    ///
    /// # Errors
    /// The same.
    pub fn decode_split(header: &Bytes, data: Bytes) -> Result<Self, WireError> {
        match wire::extent::decode(header, &data) {
            Some((link, extent)) => Ok(Self::Extent(link, extent)),
            None if wire::hashes::is_request(header) && data.is_empty() => {
                wire::hashes::decode_request(header).map(Self::Hash)
            }
            None => ToReplica::decode_split(header, data).map(Self::Message),
        }
    }

    /// A message as the other end of a connection gets it, for simulated connections.
    ///
    /// # Errors
    /// If it is not valid.
    pub fn received(message: &ToReplica) -> Result<Self, WireError> {
        Self::from_pieces(&message.encode())
    }

    /// The same for the result of [`Self::encode`].
    ///
    /// # Errors
    /// If it is not valid.
    pub fn from_pieces(pieces: &[Bytes]) -> Result<Self, WireError> {
        Self::decode_split(&pieces[0], AlignedBuf::copy_of(&pieces[1..].concat()).freeze())
    }
}

impl From<ToReplica> for Carried {
    fn from(message: ToReplica) -> Self {
        Self::Message(message)
    }
}

/// See [`size_of_writes`].
pub(super) fn size_of(writes: &Writes) -> u64 {
    match writes {
        Writes::Blocks(writes) => size_of_writes(writes),
        Writes::Extent(extent) => size_of_extent(extent),
    }
}

fn size_of_extent(extent: &Extent) -> u64 {
    PER_CHANGE_BYTES + extent.checksums().len() as u64 * (BLOCK_SIZE as u64 + PER_CHANGE_BYTES)
}
