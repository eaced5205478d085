//! A command as the transport passes it in, and the response that the transport gets back.

use bytes::Bytes;

use super::cdb::Cdb;
use super::sense::{AdditionalSense, Sense, SenseKey};
use gemel_volume::device::DeviceError;

/// A command whose data-out has arrived completely.
#[derive(Clone, Debug)]
pub struct Command {
    pub cdb: Cdb,
    /// What the initiator sent, in pieces. May be shorter or longer than the CDB asks for.
    pub data_out: Vec<Bytes>,
    /// The number of bytes that the initiator expects to receive. Reading more data-in than this is pointless.
    pub expected_in: usize,
}

impl Command {
    /// A command without data-out that accepts `expected_in` bytes.
    pub fn new(cdb: &[u8], expected_in: usize) -> Self {
        Self { cdb: Cdb::new(cdb), data_out: Vec::new(), expected_in }
    }

    /// A command that sends `data_out`.
    pub fn with_data(cdb: &[u8], data_out: Vec<Bytes>) -> Self {
        Self { cdb: Cdb::new(cdb), data_out, expected_in: 0 }
    }
}

/// Status code (SAM-5 section 5.3.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Status {
    Good = 0x00,
    CheckCondition = 0x02,
    Busy = 0x08,
    ReservationConflict = 0x18,
    TaskSetFull = 0x28,
    TaskAborted = 0x40,
}

/// The status of a command that was in flight when the serving node changed, and that can no longer take effect. Every
/// initiator retries after BUSY, on the same path. After NOT READY, 04/0A, an initiator without multipath (qemu's own,
/// or a pass-through) returns an error to its user. SPC-4 section 5.15.2 allows either.
pub(super) const RETRY_STATUS: Status = Status::Busy;

/// The response to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub status: Status,
    /// Encoded sense data; empty unless the status is CHECK CONDITION.
    pub sense: Vec<u8>,
    /// Data for the initiator, never longer than the CDB's allocation or transfer length. The transport truncates it if
    /// the initiator expects less.
    pub data_in: Vec<Bytes>,
    /// The command's full data-in length, which is at least what `data_in` holds. The transport's residual is the
    /// difference from the length that the initiator expected.
    pub data_in_length: u64,
    /// The data-out length that the command required.
    pub data_out_length: u64,
}

impl Response {
    /// A response with only a status.
    pub fn of(status: Status) -> Self {
        Self { status, sense: Vec::new(), data_in: Vec::new(), data_in_length: 0, data_out_length: 0 }
    }

    /// CHECK CONDITION with `sense`.
    pub fn check(sense: &Sense, descriptor_format: bool) -> Self {
        Self { sense: sense.encode(descriptor_format), ..Self::of(Status::CheckCondition) }
    }
}

/// A response's sense key and code, in fixed or descriptor format.
pub fn sense_code(response: &Response) -> Option<(u8, AdditionalSense)> {
    match response.sense[..] {
        [0x72, key, high, low, ..] | [_, _, key, _, _, _, _, _, _, _, _, _, high, low, ..] => {
            Some((key & 0x0f, AdditionalSense(u16::from_be_bytes([high, low]))))
        }
        _ => None,
    }
}

impl Response {
    /// The response to a command that ended with `outcome` and required `data_out_length` bytes. `None` if it was
    /// aborted silently.
    pub(super) fn from_outcome(
        outcome: Outcome,
        data_out_length: u64,
        descriptor_format: bool,
    ) -> Option<Self> {
        let response = match outcome {
            Ok(reply) => {
                let data_in_length =
                    reply.whole_length.unwrap_or_else(|| total_length(&reply.data_in) as u64);
                Self { data_in: reply.data_in, data_in_length, ..Self::of(Status::Good) }
            }
            Err(Failure::Check(sense)) => Self::check(&sense, descriptor_format),
            Err(Failure::Status(status)) => Self::of(status),
            Err(Failure::Aborted) => return None,
            Err(Failure::NotServing) => Self::of(RETRY_STATUS),
        };
        Some(Self { data_out_length, ..response })
    }
}

/// The result of a successful command.
#[derive(Debug, Default)]
pub(super) struct Reply {
    pub(super) data_in: Vec<Bytes>,
    /// Bytes of the whole data-in, when `data_in` holds only the part that the initiator accepts.
    pub(super) whole_length: Option<u64>,
}

impl Reply {
    /// GOOD without data.
    pub(super) fn good() -> Self {
        Self::default()
    }

    /// GOOD with `data`, truncated to the allocation length of the CDB.
    pub(super) fn parameters(mut data: Vec<u8>, allocation_length: usize) -> Self {
        data.truncate(allocation_length);
        let data_in = if data.is_empty() { Vec::new() } else { vec![Bytes::from(data)] };
        Self { data_in, whole_length: None }
    }
}

/// The reason why a command failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// CHECK CONDITION.
    Check(Sense),
    /// A status without sense data.
    Status(Status),
    /// The task was aborted, and no response is sent.
    Aborted,
    /// This node does not, or no longer does, serve the unit. The response depends on the access state of the task's
    /// port.
    NotServing,
}

impl From<Sense> for Failure {
    fn from(sense: Sense) -> Self {
        Self::Check(sense)
    }
}

impl From<DeviceError> for Failure {
    fn from(error: DeviceError) -> Self {
        Self::Check(match error {
            DeviceError::NotServing => return Self::NotServing,
            DeviceError::OutOfSpace => {
                Sense::new(SenseKey::DataProtect, AdditionalSense::SPACE_ALLOCATION_FAILED_WRITE_PROTECT)
            }
            DeviceError::Medium { address } => {
                Sense::new(SenseKey::MediumError, AdditionalSense::UNRECOVERED_READ_ERROR)
                    .with_information(address)
            }
            // BECOMING READY rather than a hardware error: Linux, ESX and Windows retry it on this or another path
            // until their own timeout, and none of them fails the file system at once. BUSY would keep them on this
            // path while another node serves.
            DeviceError::Offline => Sense::new(SenseKey::NotReady, AdditionalSense::BECOMING_READY),
            DeviceError::OutOfRange => Sense::illegal(AdditionalSense::LBA_OUT_OF_RANGE),
            DeviceError::Gone => Sense::illegal(AdditionalSense::LOGICAL_UNIT_NOT_SUPPORTED),
        })
    }
}

pub(super) type Outcome = Result<Reply, Failure>;

/// Joins `pieces` into one buffer of at most `limit` bytes; no copy when there is one piece.
pub(super) fn joined(pieces: &[Bytes], limit: usize) -> Bytes {
    match pieces {
        [] => Bytes::new(),
        [one] => one.slice(..one.len().min(limit)),
        many => {
            let total: usize = many.iter().map(Bytes::len).sum();
            let mut whole = Vec::with_capacity(total.min(limit));
            for piece in many {
                let room = limit - whole.len();
                whole.extend_from_slice(&piece[..piece.len().min(room)]);
            }
            Bytes::from(whole)
        }
    }
}

/// Total bytes in `pieces`.
pub(super) fn total_length(pieces: &[Bytes]) -> usize {
    pieces.iter().map(Bytes::len).sum()
}

/// The bytes `from..to` of `pieces`, sharing their memory. The caller has checked that they exist.
pub(super) fn slice_pieces(pieces: &[Bytes], from: usize, to: usize) -> Vec<Bytes> {
    let mut taken = Vec::new();
    let mut position = 0;
    for piece in pieces {
        let start = from.clamp(position, position + piece.len()) - position;
        let end = to.clamp(position, position + piece.len()) - position;
        if start < end {
            taken.push(piece.slice(start..end));
        }
        position += piece.len();
    }
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_joined_and_sliced_across_boundaries() {
        let pieces = [Bytes::from_static(b"abc"), Bytes::new(), Bytes::from_static(b"defg")];
        assert_eq!(&joined(&pieces, 100)[..], b"abcdefg");
        assert_eq!(&joined(&pieces, 5)[..], b"abcde");
        assert_eq!(joined(&slice_pieces(&pieces, 2, 5), 10), &b"cde"[..]);
        assert!(slice_pieces(&pieces, 3, 3).is_empty());
    }
}
