//! The wire format of a verification's request, and of its reply, which is padded to the block of a `Fetched`.

use bytes::Bytes;

use super::WireError;
use super::fields::{put_optional_version, read_flag, read_optional_version};
use crate::hashes::{CHUNK_BLOCKS, Digest, END, Hashes, Query};
use crate::message::HashRequest;
use gemel_base::codec::{Reader, Writer};
use gemel_base::units::BLOCK_SIZE;

pub(super) fn put_request(header: &mut Vec<u8>, HashRequest { number, query, .. }: HashRequest) {
    [number, query.first, query.blocks].into_iter().for_each(|field| header.put_u64(field));
    put_optional_version(header, query.at);
    header.put_version(query.changed_through);
    header.put_u8(query.seeks_data.into());
}

pub(super) fn read_query(fields: &mut Reader<'_>) -> Result<Query, WireError> {
    let (first, blocks) = (fields.u64()?, fields.u64()?);
    let (at, changed_through) = (read_optional_version(fields)?, fields.version()?);
    let query = Query { first, at, blocks, changed_through, seeks_data: read_flag(fields)? };
    (first < END).then_some(query).ok_or(WireError::Malformed)
}

pub(crate) fn encode(hashes: &Hashes) -> Bytes {
    let mut block: Vec<u8> = Vec::with_capacity(BLOCK_SIZE);
    [hashes.blocks, hashes.unreadable, hashes.next_data].into_iter().for_each(|field| block.put_u64(field));
    block.put_version(hashes.last_change);
    block.put_u8((!hashes.digests.is_empty()).into());
    block.put(hashes.digests.as_flattened());
    block.resize(BLOCK_SIZE, 0);
    block.into()
}

pub(crate) fn decode(block: &[u8]) -> Result<Hashes, WireError> {
    let fields = &mut Reader::new(block);
    let (blocks, unreadable, next_data, last_change) =
        (fields.u64()?, fields.u64()?, fields.u64()?, fields.version()?);
    let length = if read_flag(fields)? { DIGESTS_BYTES } else { 0 };
    Ok(Hashes {
        blocks,
        unreadable,
        last_change,
        next_data,
        digests: fields.bytes(length)?.as_chunks().0.to_vec(),
    })
}

const DIGESTS_BYTES: usize = CHUNK_BLOCKS as usize * size_of::<Digest>();
const _: () = assert!(DIGESTS_BYTES <= BLOCK_SIZE / 2);
