//! The wire format of a verification's request, and of its reply, which is padded to the block of a `Fetched`.

use bytes::Bytes;

use super::fields::{put_optional_version, put_version, read_flag, read_optional_version, read_version};
use super::{Opened, WireError, begin, close, finish, open};
use crate::verify::HashRequest;
use crate::verify::hashes::{CHUNK_BLOCKS, Digest, END, Hashes, Query};
use gemel_base::codec::{Reader, Writer};
use gemel_base::units::BLOCK_SIZE;

pub(crate) fn encode_request(HashRequest { volume, stream, number, query }: HashRequest) -> Bytes {
    let mut header = begin(KIND, volume, stream);
    [number, query.first, query.blocks].into_iter().for_each(|field| header.put_u64(field));
    put_optional_version(&mut header, query.at);
    put_version(&mut header, query.changed_through);
    header.put_u8(query.seeks_data.into());
    finish(header)
}

pub(crate) fn is_request(header: &[u8]) -> bool {
    header.get(1) == Some(&KIND)
}

pub(crate) fn decode_request(header: &Bytes) -> Result<HashRequest, WireError> {
    let Opened { volume, stream, mut fields, data, .. } = open(header)?;
    let (number, first, blocks) = (fields.u64()?, fields.u64()?, fields.u64()?);
    let (at, changed_through) = (read_optional_version(&mut fields)?, read_version(&mut fields)?);
    let query = Query { first, at, blocks, changed_through, seeks_data: read_flag(&mut fields)? };
    close(&fields, data.is_empty() && first < END, HashRequest { volume, stream, number, query })
}

pub(crate) fn encode(hashes: &Hashes) -> Bytes {
    let mut block: Vec<u8> = Vec::with_capacity(BLOCK_SIZE);
    [hashes.blocks, hashes.unreadable, hashes.next_data].into_iter().for_each(|field| block.put_u64(field));
    put_version(&mut block, hashes.last_change);
    block.put_u8((!hashes.digests.is_empty()).into());
    block.put(hashes.digests.as_flattened());
    block.resize(BLOCK_SIZE, 0);
    block.into()
}

pub(crate) fn decode(block: &[u8]) -> Result<Hashes, WireError> {
    let fields = &mut Reader::new(block);
    let (blocks, unreadable, next_data, last_change) =
        (fields.u64()?, fields.u64()?, fields.u64()?, read_version(fields)?);
    let length = if read_flag(fields)? { DIGESTS_BYTES } else { 0 };
    Ok(Hashes {
        blocks,
        unreadable,
        last_change,
        next_data,
        digests: fields.bytes(length)?.as_chunks().0.to_vec(),
    })
}

const KIND: u8 = 32;
const DIGESTS_BYTES: usize = CHUNK_BLOCKS as usize * size_of::<Digest>();
const _: () = assert!(DIGESTS_BYTES <= BLOCK_SIZE / 2);
