//! The frames of a replication session. Decoding trusts nothing: the other end may be compromised.
//!
//! The source sends an [`Offer`]. The destination answers `Done` or `Refused`, or `Start` and then surveys what it has
//! that differs from the common base. The source sends `Data` in address order, `Sent` and `CommitHash`, and the
//! destination answers `Done` once the recovery point is durable. A check with a [`Question`] is answered with `Holds`. Unknown
//! fields are ignored.
//!
//! A session that begins with `Announce` describes the source's volumes instead. The destination answers `Done` if it knows the digest,
//! or else `Continue`. The source then sends one LZ4 block of JSON in frames with tag 3, and `Announce` again. `Switch` is
//! answered with `Switching`.
//!
//! A frame begins with the protocol version and a tag, one byte each. Tag 0 is followed by a [`Control`] as JSON. Tags 1
//! (survey) and 2 (data) are followed by the block that they reach (u64), a count (u32), and that many runs of first
//! block (u64), length (u64) and whether they hold data (u8). A survey has a SHA-256 after each run with data. A data
//! frame ends with the data of all runs, after a byte that is 1 if it is an LZ4 block. Numbers are little-endian.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{BLOCK_BYTES, Failure, FailureKind};
use gemel_base::codec::{Reader, Writer};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::ClusterUuid;
use gemel_cluster::state::catalog::Entry;
use gemel_cluster::state::volume::SectorSize;
use gemel_message::message;

/// The version of the protocol.
pub const PROTOCOL: u8 = 1;
/// Maximum blocks of data in a frame.
pub(crate) const MAX_DATA_BLOCKS: u64 = 64;
/// Maximum runs in a frame.
pub const MAX_RUNS: usize = 256;
/// Maximum volumes in a group, as in a group snapshot.
pub const MAX_GROUP_VOLUMES: usize = 1024;
/// Up to this size, a group's records are changed and listed as a whole.
pub const SMALL_GROUP_VOLUMES: usize = 64;
/// Maximum size of a part of an announcement.
pub(crate) const MAX_PART_BYTES: usize = 256 << 10;
/// Maximum size of an encoded frame.
pub const MAX_FRAME_BYTES: usize = 320 << 10;

/// One message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A step of the session.
    Control(Control),
    /// A part of an announcement.
    Part(Bytes),
    /// What the destination has below block `through` that differs from the base.
    Survey {
        /// Later frames describe only blocks from here on.
        through: u64,
        /// Ascending runs, each with the hash of its data unless it is a hole.
        runs: Vec<(Range<u64>, Option<Hash>)>,
    },
    /// What the destination must change below block `through`.
    Data {
        /// Later frames change only blocks from here on.
        through: u64,
        /// Ascending runs, each with its data unless it is a hole.
        runs: Vec<(Range<u64>, Option<Bytes>)>,
    },
}

/// SHA-256.
pub type Hash = [u8; 32];

/// A step of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Control {
    /// Opens the session.
    Offer(Offer),
    /// Opens or ends an announcement with this digest.
    Announce(u64),
    /// The destination wants the announcement.
    Continue,
    /// The destination wants the data.
    Start {
        /// The id of the newest snapshot that both have.
        base: Option<u64>,
        /// The block at which the transfer resumes.
        from: u64,
        /// Always true. A destination that omits it is too old.
        #[serde(default)]
        accepts_hash: bool,
    },
    /// All data has been sent.
    Sent,
    /// A random number in place of the hash, from a source that cannot read its base.
    Commit(u64),
    /// The hash ([`gemel_volume::digest`]) of the source's snapshot, minus that of the base.
    CommitHash(Hash),
    /// The destination has done what was offered.
    Done,
    /// The answer to a [`Question`].
    Holds(Holding),
    /// The destination ends the session.
    Refused(Failure),
    /// Asks for the other site's half of a switch.
    Switch {
        label: String,
        /// Whether the answer must be current, and say what is missing.
        is_final: bool,
    },
    Switching(Option<SwitchStatus>),
}

/// One site's half of a switch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchStatus {
    pub id: u64,
    /// That of the old site's half, from the new site.
    pub partner: Option<u64>,
    pub phase: gemel_cluster::state::third_site::SwitchPhase,
    /// Its disks, each with the cut that its replica shows.
    pub disks: std::collections::BTreeMap<ClusterUuid, Option<u32>>,
    /// At the old site: the other disks that it has promoted. One of its disks may have taken their place.
    pub left_out: std::collections::BTreeSet<ClusterUuid>,
    /// Why it cannot go on.
    pub problem: Option<gemel_message::Message>,
    /// Why the new site could not promote now.
    pub missing: Option<gemel_message::Message>,
}

/// A volume, and what its source wants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The volume's identity in both clusters.
    pub id: ClusterUuid,
    /// Its name at the destination, if it has to be created.
    pub name: VolumeName,
    /// Its name at the source.
    pub source_name: VolumeName,
    pub sector: SectorSize,
    pub group: u64,
    /// The time between recovery points.
    pub every_seconds: u64,
    /// The maximum age of the last one.
    pub objective_seconds: u64,
    pub intent: Intent,
    /// What a check wants to know besides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub question: Option<Question>,
}

/// Asks what the destination has of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// The id of the last cut that it has confirmed.
    pub cut: Option<u32>,
}

/// What the destination has of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    /// The replica's name, if it exists or will not get the offered one.
    pub name: Option<VolumeName>,
    /// Whether its hosts can read that cut, or a later one.
    pub has_cut: bool,
    /// Always true. Without it, a source that runs 1.1.0 sends no group of more than 64 volumes.
    #[serde(default)]
    pub takes_large_groups: bool,
}

/// What a source wants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Intent {
    /// To know whether a transfer would be accepted.
    Check,
    /// To know whether [`Self::Reverse`] would be accepted.
    CheckReverse,
    /// That the destination accepts transfers from now on, although its volume is a source.
    Reverse,
    /// To add a recovery point.
    Transfer(Point),
}

/// One volume's snapshot in a cut.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// The snapshot's id, which its copy gets too.
    pub snapshot: u64,
    /// The cut's id.
    pub cut: u32,
    /// The number of volumes in the cut.
    pub volumes: usize,
    /// Their identities, as far as the source's records have them.
    #[serde(default)]
    pub members: Vec<ClusterUuid>,
    /// When it was taken, by the source's clock.
    pub unix_ms: u64,
    /// The volume's size.
    pub size_bytes: u64,
    /// The ids of the older snapshots that could be the base.
    pub bases: Vec<u64>,
    /// The volume's part of the cut's manifest. 1.1.0 sends none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entry: Option<Box<Entry>>,
}

impl Frame {
    pub fn encode(&self) -> Bytes {
        let header = |tag: u8, through: u64, count: usize| {
            let mut bytes = vec![PROTOCOL, tag];
            bytes.put_u64(through);
            bytes.put_u32(count as u32);
            bytes
        };
        let put_run = |bytes: &mut Vec<u8>, blocks: &Range<u64>, has_data: bool| {
            bytes.put_u64(blocks.start);
            bytes.put_u64(blocks.end - blocks.start);
            bytes.push(has_data.into());
        };
        Bytes::from(match self {
            Self::Control(control) => {
                [&[PROTOCOL, CONTROL][..], &serde_json::to_vec(control).expect("plain values encode")]
                    .concat()
            }
            Self::Part(part) => [&[PROTOCOL, PART][..], &part[..]].concat(),
            Self::Survey { through, runs } => {
                let mut bytes = header(SURVEY, *through, runs.len());
                for (blocks, hash) in runs {
                    put_run(&mut bytes, blocks, hash.is_some());
                    bytes.extend(hash.iter().flatten());
                }
                bytes
            }
            Self::Data { through, runs } => {
                let mut bytes = header(DATA, *through, runs.len());
                runs.iter().for_each(|(blocks, data)| put_run(&mut bytes, blocks, data.is_some()));
                let data = runs.iter().filter_map(|(_, data)| data.as_deref()).collect::<Vec<_>>().concat();
                let compressed =
                    lz4::block::compress(&data, None, false).ok().filter(|block| block.len() < data.len());
                bytes.push(compressed.is_some().into());
                bytes.put(&compressed.unwrap_or(data));
                bytes
            }
        })
    }

    /// Decodes a frame. Its runs ascend, do not overlap, and end at or below `through`.
    ///
    /// # Errors
    /// If it is invalid, or of another protocol version.
    pub fn decode(bytes: &Bytes) -> Result<Self, Failure> {
        match **bytes {
            [version, ..] if version != PROTOCOL => Err(FailureKind::Refused.because(message!(
                "replication-protocol-unsupported",
                version,
                supported = PROTOCOL
            ))),
            [_, CONTROL, ..] if bytes.len() <= MAX_CONTROL_BYTES => {
                serde_json::from_slice(&bytes[2..]).map(Self::Control).map_err(|_| invalid())
            }
            [_, PART, ..] if bytes.len() - 2 <= MAX_PART_BYTES => Ok(Self::Part(bytes.slice(2..))),
            [_, tag @ (SURVEY | DATA), ..] => decode_runs(tag, bytes.slice(2..)).ok_or_else(invalid),
            _ => Err(invalid()),
        }
    }
}

/// The failure for a frame that is malformed or out of turn.
pub(super) fn invalid() -> Failure {
    FailureKind::Refused.because(message!("replication-frame-invalid"))
}

fn decode_runs(tag: u8, bytes: Bytes) -> Option<Frame> {
    let mut reader = Reader::new(&bytes);
    let (through, count) = (reader.u64().ok()?, reader.u32().ok()? as usize);
    if count > MAX_RUNS {
        return None;
    }
    let (mut runs, mut position, mut data_blocks) = (Vec::new(), 0, 0);
    for _ in 0..count {
        let (first, length, has_data) = (reader.u64().ok()?, reader.u64().ok()?, reader.u8().ok()? != 0);
        let end =
            first.checked_add(length).filter(|end| position <= first && first < *end && *end <= through)?;
        if has_data && length > MAX_DATA_BLOCKS {
            return None;
        }
        let hash = if has_data && tag == SURVEY { reader.bytes(32).ok()?.try_into().ok()? } else { [0; 32] };
        (position, data_blocks) = (end, data_blocks + if has_data { length } else { 0 });
        runs.push((first..end, has_data.then_some(hash)));
    }
    if tag == SURVEY {
        return (reader.remaining() == 0).then_some(Frame::Survey { through, runs });
    }
    if data_blocks > MAX_DATA_BLOCKS {
        return None;
    }
    let (is_compressed, length) = (reader.u8().ok()? != 0, (data_blocks * BLOCK_BYTES) as usize);
    let mut data = bytes.slice(bytes.len() - reader.remaining()..);
    if is_compressed {
        data = lz4::block::decompress(&data, Some(length.try_into().ok()?)).ok()?.into();
    }
    if data.len() != length {
        return None;
    }
    let with_data = |(blocks, hash): (Range<u64>, Option<Hash>)| {
        let data = hash.map(|_| data.split_to(((blocks.end - blocks.start) * BLOCK_BYTES) as usize));
        (blocks, data)
    };
    Some(Frame::Data { through, runs: runs.into_iter().map(with_data).collect() })
}

const CONTROL: u8 = 0;
const SURVEY: u8 = 1;
const DATA: u8 = 2;
const PART: u8 = 3;
/// An offer lists the members of its group, and a switch its disks, at up to 46 bytes each.
pub const MAX_CONTROL_BYTES: usize = (16 << 10) + 46 * MAX_GROUP_VOLUMES;
const _: () =
    assert!(MAX_DATA_BLOCKS as usize * BLOCK_BYTES as usize + MAX_RUNS * 17 + 15 <= MAX_FRAME_BYTES);

#[cfg(test)]
mod tests {
    use super::*;

    fn data(through: u64, runs: &[(Range<u64>, bool)]) -> Frame {
        let run = |(blocks, has_data): &(Range<u64>, bool)| {
            let length = (blocks.end - blocks.start).min(100) as usize * BLOCK_BYTES as usize;
            (blocks.clone(), has_data.then(|| Bytes::from(vec![blocks.start as u8; length])))
        };
        Frame::Data { through, runs: runs.iter().map(run).collect() }
    }

    #[test]
    fn frames_survive_encoding_and_truncated_ones_are_refused() {
        let survey = Frame::Survey { through: 9, runs: vec![(1..3, Some([7; 32])), (3..9, None)] };
        let start = Frame::Control(Control::Start { base: Some(u64::MAX), from: 3, accepts_hash: true });
        for frame in [
            data(1 << 40, &[(1..3, true), (3..1 << 39, false), (1 << 39..(1 << 39) + 1, true)]),
            survey,
            start,
            Frame::Control(Control::CommitHash([255; 32])),
        ] {
            let bytes = frame.encode();
            assert!(bytes.len() < 300, "compressed");
            assert_eq!(Frame::decode(&bytes), Ok(frame));
            for at in 0..bytes.len() {
                assert!(Frame::decode(&bytes.slice(..at)).is_err(), "{at}");
            }
        }
    }

    #[test]
    fn runs_must_ascend_and_stay_within_bounds() {
        for runs in [&[(4..6, true), (5..7, true)][..], &[(4..101, false)], &[(0..40, true), (40..80, true)]]
        {
            assert_eq!(Frame::decode(&data(100, runs).encode()), Err(invalid()), "{runs:?}");
        }
    }

    #[test]
    fn version_1_stays_as_it_is_and_others_are_named() {
        let hole = [
            &[1, 2, 9, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0][..],
            &2u64.to_le_bytes(),
            &3u64.to_le_bytes(),
            &[0, 0],
        ];
        assert_eq!(data(9, &[(2..5, false)]).encode(), hole.concat());
        let offer = br#"{"offer":{"id":"07070707070707070707070707070707","name":"db","source_name":"db","sector":512,
            "group":5,"every_seconds":60,"objective_seconds":120,"intent":{"transfer":{"snapshot":4,"cut":3,"volumes":1,
            "unix_ms":1000,"size_bytes":1048576,"bases":[2]}}}}"#;
        let decoded = Frame::decode(&[&[1, 0][..], offer].concat().into());
        assert!(matches!(decoded, Ok(Frame::Control(Control::Offer(_)))), "{decoded:?}");
        let start = Frame::decode(&[&[1, 0][..], br#"{"start":{"base":2,"from":0}}"#].concat().into());
        assert_eq!(start, Ok(Frame::Control(Control::Start { base: Some(2), from: 0, accepts_hash: false })));
        let newer = Frame::decode(&Bytes::from_static(&[2, 0])).unwrap_err().message;
        assert_eq!(newer.id(), "replication-protocol-unsupported");
    }
}
