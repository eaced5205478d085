//! Encodes and decodes a write of consecutive blocks without making a value of each block.

use bytes::Bytes;

use super::fields::{DATA, MAX_BLOCKS, put_version, read_version};
use super::{Opened, begin, finish, open};
use crate::carried::ChainLink;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress};
use gemel_store_api::extent::Extent;

pub(crate) fn encode(link: &ChainLink, extent: &Extent) -> Vec<Bytes> {
    let mut header = begin(WRITE, link.volume, link.stream);
    put_version(&mut header, link.version);
    put_version(&mut header, link.previous);
    header.reserve(extent.checksums().len() * CHANGE_BYTES);
    changes(extent).for_each(|change| header.extend_from_slice(&change));
    [finish(header)].into_iter().chain(extent.pieces().iter().cloned()).collect()
}

/// `None` for any other message, and for a damaged one.
pub(crate) fn decode(header: &Bytes, data: &Bytes) -> Option<(ChainLink, Extent)> {
    let is_write = |opened: &Opened<'_>| opened.kind == WRITE && opened.data.is_empty();
    let Opened { volume, stream, mut fields, .. } = open(header).ok().filter(is_write)?;
    let (version, previous) = (read_version(&mut fields).ok()?, read_version(&mut fields).ok()?);
    let (listed, []) = fields.bytes(fields.remaining()).ok()?.as_chunks::<CHANGE_BYTES>() else {
        return None;
    };
    let address = u64::from_le_bytes(*listed.first()?[1..].first_chunk()?);
    let is_extent = listed.len() >= Extent::MIN_BLOCKS
        && data.len() == listed.len() * BLOCK_SIZE
        && address.checked_add(listed.len() as u64)? <= MAX_BLOCKS;
    let extent = is_extent.then(|| Extent::new(BlockAddress(address), vec![data.clone()]))?;
    let is_listed = changes(&extent).eq(listed.iter().copied());
    is_listed.then_some((ChainLink { volume, stream, version, previous }, extent))
}

/// The encoded change of each block.
fn changes(extent: &Extent) -> impl Iterator<Item = [u8; CHANGE_BYTES]> {
    extent.blocks().zip(extent.checksums()).map(|(address, Crc32(checksum))| {
        let mut change = [DATA; CHANGE_BYTES];
        change[1..9].copy_from_slice(&address.to_le_bytes());
        change[9..].copy_from_slice(&checksum.to_le_bytes());
        change
    })
}

const WRITE: u8 = 3;
const CHANGE_BYTES: usize = 13;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::carried::Carried;
    use crate::message::{StreamId, ToReplica};
    use gemel_base::units::{Version, VolumeId};

    #[test]
    fn an_extent_is_carried_exactly_as_its_blocks_are() {
        let data = Bytes::from_iter((1..4u8).flat_map(|number| [number; BLOCK_SIZE]));
        let (version, previous) = (Version { epoch: 2, sequence: 9 }, Version { epoch: 1, sequence: 8 });
        let link =
            ChainLink { volume: VolumeId(5), stream: StreamId { epoch: 2, number: 1 }, version, previous };
        let extent = Carried::Extent(link, Extent::new(BlockAddress(7), vec![data.clone()]));
        let (pieces, message) = (extent.encode(), extent.clone().into_message().unwrap());
        assert_eq!((pieces.concat(), extent.size_bytes()), (message.encode().concat(), message.size_bytes()));
        assert!(matches!(Carried::received(&message), Ok(Carried::Extent(..))));

        let header_bytes = pieces[0].len();
        for damaged in (0..header_bytes).chain([header_bytes + 5000]) {
            let mut bytes = pieces.concat();
            bytes[damaged] ^= 1;
            let mut header = Bytes::from(bytes);
            let data = header.split_off(header_bytes);
            let expected =
                ToReplica::decode_split(&header, data.clone()).map(|message| message.encode().concat());
            assert_eq!(
                Carried::decode_split(&header, data).map(|carried| carried.encode().concat()),
                expected
            );
        }
    }
}
