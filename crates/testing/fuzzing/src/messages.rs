//! The targets for messages between nodes and between sites. Those that return a number return how many they have decoded.

use std::ops::Range;

use bytes::Bytes;

use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;
use gemel_mirror::{FromReplica, ToReplica};
use gemel_replication::frame::{Frame, MAX_CONTROL_BYTES, MAX_FRAME_BYTES};
use gemel_scsi::forward::message::{FromServing, ToServing};

/// A mirror message in either direction. It must survive a round trip.
pub fn mirror_message(data: &[u8]) -> usize {
    let to_replica = |bytes: &Bytes| {
        let header_bytes = ToReplica::header_length(*bytes.first_chunk()?).min(bytes.len());
        Some(
            ToReplica::decode_split(&bytes.slice(..header_bytes), bytes.slice(header_bytes..)).ok()?.encode(),
        )
    };
    round_trip(data, to_replica)
        + round_trip(data, |bytes| Some(vec![FromReplica::decode(bytes).ok()?.encode()]))
}

/// The same for a forwarded command or response. The checksum of its header, in bytes 14 to 17, is corrected first.
pub fn forwarded_message(data: &[u8]) -> usize {
    let mut bytes = data.to_vec();
    if let Some((envelope @ &[_, _, a, b, c, d, ..], rest)) = data.split_first_chunk::<18>()
        && let Some(header) = rest.get(..u32::from_be_bytes([a, b, c, d]) as usize)
    {
        bytes[14..18].copy_from_slice(&Crc32::of_pieces(&[&envelope[..14], header]).0.to_be_bytes());
    }
    round_trip(&bytes, |bytes| Some(ToServing::decode(bytes).ok()?.encode()))
        + round_trip(&bytes, |bytes| Some(FromServing::decode(bytes).ok()?.encode()))
}

/// A frame between sites.
///
/// # Panics
/// If they decode to a frame that breaks the promises of [`Frame::decode`], or does not survive encoding.
pub fn replication_frame(bytes: &[u8]) {
    let Ok(frame) = Frame::decode(&Bytes::copy_from_slice(bytes)) else { return };
    let (through, runs): (u64, Vec<_>) = match &frame {
        Frame::Survey { through, runs } => (*through, runs.iter().map(|(blocks, _)| blocks).collect()),
        Frame::Data { through, runs } => {
            let length = |blocks: &Range<u64>| (blocks.end - blocks.start) * BLOCK_SIZE as u64;
            assert!(
                runs.iter().all(|(blocks, data)| data.iter().all(|data| data.len() as u64 == length(blocks)))
            );
            (*through, runs.iter().map(|(blocks, _)| blocks).collect())
        }
        // Encoding adds omitted fields and escapes, so a long message may no longer fit.
        Frame::Control(_) if frame.encode().len() > MAX_CONTROL_BYTES => return,
        Frame::Control(_) | Frame::Part(_) => (0, Vec::new()),
    };
    assert!(runs.iter().flat_map(|blocks| [blocks.start, blocks.end]).chain([through]).is_sorted());
    assert!(frame.encode().len() <= MAX_FRAME_BYTES);
    assert_eq!(Frame::decode(&frame.encode()).as_ref(), Ok(&frame));
}

/// `recode` decodes a message and encodes it again.
fn round_trip(data: &[u8], recode: impl Fn(&Bytes) -> Option<Vec<Bytes>>) -> usize {
    let recode = |bytes: &[u8]| Some(recode(&Bytes::copy_from_slice(bytes))?.concat());
    let Some(encoded) = recode(data) else { return 0 };
    assert_eq!(recode(&encoded), Some(encoded));
    1
}
