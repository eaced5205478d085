//! Our own encoding of the `raft` crate's messages, entries and snapshots.
//!
//! Guarantees: any byte string decodes to a message or an error, and decoding allocates no more than the input holds.
//! The protobuf code inside the `raft` crate never sees network input.

use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType, Snapshot};

use gemel_base::codec::{CutShort, Reader, Writer};

/// Why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The input is truncated.
    #[error("the message is truncated")]
    CutShort(#[from] CutShort),
    /// An unknown version.
    #[error("unsupported message version {0}")]
    Version(u8),
    /// A field has an invalid value.
    #[error("a field has an invalid value")]
    Value,
    /// The input has trailing bytes.
    #[error("unexpected trailing bytes")]
    Trailing,
}

pub(crate) fn encode_message(message: &Message) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(128);
    bytes.put_u8(VERSION);
    bytes.put_u8(KINDS.iter().position(|kind| *kind == message.msg_type).map_or(u8::MAX, |at| at as u8));
    for number in numbers_of(message) {
        bytes.put_u64(number);
    }
    bytes.put_u8(u8::from(message.reject));
    put_bytes(&mut bytes, &message.context);
    bytes.put_u32(message.entries.len() as u32);
    for entry in &message.entries {
        put_entry(&mut bytes, entry);
    }
    let snapshot = message.snapshot.as_ref().filter(|snapshot| !snapshot.is_empty());
    bytes.put_u8(u8::from(snapshot.is_some()));
    if let Some(snapshot) = snapshot {
        put_snapshot(&mut bytes, snapshot);
    }
    bytes
}

/// Decodes the output of [`encode_message`].
///
/// # Errors
/// [`WireError`].
pub(crate) fn decode_message(bytes: &[u8]) -> Result<Message, WireError> {
    let mut reader = Reader::new(bytes);
    let version = reader.u8()?;
    if version != VERSION {
        return Err(WireError::Version(version));
    }
    let mut message = Message::default();
    let kind = KINDS.get(usize::from(reader.u8()?)).ok_or(WireError::Value)?;
    message.set_msg_type(*kind);
    message.to = reader.u64()?;
    message.from = reader.u64()?;
    message.term = reader.u64()?;
    message.log_term = reader.u64()?;
    message.index = reader.u64()?;
    message.commit = reader.u64()?;
    message.commit_term = reader.u64()?;
    message.request_snapshot = reader.u64()?;
    message.reject_hint = reader.u64()?;
    message.reject = flag(&mut reader)?;
    message.context = take_bytes(&mut reader)?.into();
    let count = reader.u32()?;
    for _ in 0..count {
        message.mut_entries().push(take_entry(&mut reader)?);
    }
    if flag(&mut reader)? {
        message.set_snapshot(take_snapshot(&mut reader)?);
    }
    if reader.remaining() > 0 {
        return Err(WireError::Trailing);
    }
    Ok(message)
}

/// Appends an entry.
pub(super) fn put_entry(bytes: &mut Vec<u8>, entry: &Entry) {
    bytes.put_u8(match entry.get_entry_type() {
        EntryType::EntryNormal => 0,
        EntryType::EntryConfChange => 1,
        EntryType::EntryConfChangeV2 => 2,
    });
    bytes.put_u64(entry.term);
    bytes.put_u64(entry.index);
    put_bytes(bytes, &entry.data);
    put_bytes(bytes, &entry.context);
}

/// Reads an entry written by [`put_entry`].
pub(super) fn take_entry(reader: &mut Reader<'_>) -> Result<Entry, WireError> {
    let mut entry = Entry::default();
    entry.set_entry_type(match reader.u8()? {
        0 => EntryType::EntryNormal,
        1 => EntryType::EntryConfChange,
        2 => EntryType::EntryConfChangeV2,
        _ => return Err(WireError::Value),
    });
    entry.term = reader.u64()?;
    entry.index = reader.u64()?;
    entry.data = take_bytes(reader)?.into();
    entry.context = take_bytes(reader)?.into();
    Ok(entry)
}

/// Appends a snapshot.
pub(super) fn put_snapshot(bytes: &mut Vec<u8>, snapshot: &Snapshot) {
    let metadata = snapshot.get_metadata();
    bytes.put_u64(metadata.index);
    bytes.put_u64(metadata.term);
    let state = metadata.get_conf_state();
    for members in [&state.voters, &state.learners, &state.voters_outgoing, &state.learners_next] {
        bytes.put_u32(members.len() as u32);
        members.iter().for_each(|member| bytes.put_u64(*member));
    }
    bytes.put_u8(u8::from(state.auto_leave));
    put_bytes(bytes, &snapshot.data);
}

/// Reads a snapshot written by [`put_snapshot`].
pub(super) fn take_snapshot(reader: &mut Reader<'_>) -> Result<Snapshot, WireError> {
    let mut snapshot = Snapshot::default();
    snapshot.mut_metadata().index = reader.u64()?;
    snapshot.mut_metadata().term = reader.u64()?;
    let mut state = ConfState::default();
    for members in
        [&mut state.voters, &mut state.learners, &mut state.voters_outgoing, &mut state.learners_next]
    {
        let count = reader.u32()?;
        for _ in 0..count {
            members.push(reader.u64()?);
        }
    }
    state.auto_leave = flag(reader)?;
    snapshot.mut_metadata().set_conf_state(state);
    snapshot.data = take_bytes(reader)?.into();
    Ok(snapshot)
}

pub(super) fn put_bytes(bytes: &mut Vec<u8>, field: &[u8]) {
    bytes.put_u32(field.len() as u32);
    bytes.put(field);
}

pub(super) fn take_bytes(reader: &mut Reader<'_>) -> Result<Vec<u8>, WireError> {
    let length = reader.u32()?;
    Ok(reader.bytes(length as usize)?.to_vec())
}

fn flag(reader: &mut Reader<'_>) -> Result<bool, WireError> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(WireError::Value),
    }
}

fn numbers_of(message: &Message) -> [u64; 9] {
    [
        message.to,
        message.from,
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.request_snapshot,
        message.reject_hint,
    ]
}

const VERSION: u8 = 1;

/// The message types that are sent, indexed by their wire number. Proposals are not sent: only a leader proposes.
const KINDS: [MessageType; 12] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];
