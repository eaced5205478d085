//! A member's on-disk Raft log: votes, entries and the snapshot that precedes them.
//!
//! Format, version 1, all numbers little-endian. The header is written only as part of a complete new file. It holds
//! the magic, version, member id, cluster id, the sequence numbers of the first and last record written with it, and a
//! CRC-32C of these. Records follow: payload length, CRC-32C, sequence number, *synced-through*, payload. The CRC also
//! covers the member id, so records of another incarnation or member are invalid. Synced-through is the highest
//! sequence number known to be durable when the record was written. One tick after the last record comes a *seal*, a
//! record that carries only synced-through.
//!
//! Invariants: a record covered by synced-through was acknowledged. A bad record that a later valid record covers is
//! therefore damage: the log is incomplete, and its member must not vote (I13). A bad record that is not covered and
//! was not written with the header is a torn tail that was never synced. It is truncated before anything is appended.
//!
//! Not detected here: damage to the last synced records before the next tick seals them, and a rollback of the whole
//! file to an older state. `member` detects the latter from the leader's heartbeats.

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, StorageError};

use super::MemberId;
use super::wire::{self, WireError};
use crate::mutant::{self, Mutant};
use gemel_base::checksum::Crc32c;
use gemel_base::codec::{Reader, Writer};
use gemel_message::{Message, ToMessage, message};

/// Storage for the log: one small file, or a simulation of one.
pub trait Medium {
    /// Reads the whole file; empty if it does not exist.
    fn read(&mut self) -> Result<Vec<u8>, LogError>;
    /// Appends bytes. They may be partly or completely lost until [`Self::sync`].
    fn append(&mut self, bytes: &[u8]) -> Result<(), LogError>;
    /// Makes everything appended durable.
    fn sync(&mut self) -> Result<(), LogError>;
    /// Atomically replaces the contents with `bytes`. They are durable on return.
    fn replace(&mut self, bytes: &[u8]) -> Result<(), LogError>;
}

/// Why a log is unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum LogError {
    /// An I/O error. The operation is not retried (I21).
    Medium(String),
    /// A record that was durable is unreadable.
    Damaged {
        /// Its sequence number.
        sequence: u64,
        /// Its offset in the file.
        offset: usize,
    },
    /// The file is not a Raft log.
    NotALog,
    /// A newer release wrote the log.
    Newer(u32),
    /// The log belongs to another cluster.
    OtherCluster,
    /// The records are inconsistent.
    Contradiction(u64),
    /// The leader knows that this member had acknowledged more than it has.
    LostEntries {
        /// The last index in the log.
        has: u64,
        /// The index that the member had acknowledged.
        acknowledged: u64,
    },
}

impl ToMessage for LogError {
    fn to_message(&self) -> Message {
        match self {
            Self::Medium(error) => message!("raft-log-io-failed", error),
            Self::Damaged { sequence, offset } => message!("raft-log-damaged", sequence, offset),
            Self::NotALog => message!("raft-log-unrecognized"),
            Self::Newer(version) => message!("raft-log-too-new", version),
            Self::OtherCluster => message!("raft-log-foreign"),
            Self::Contradiction(sequence) => message!("raft-log-inconsistent", sequence),
            Self::LostEntries { has, acknowledged } => message!("raft-log-entries-lost", has, acknowledged),
        }
    }
}

/// The owner of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The member's current incarnation.
    pub member: MemberId,
    pub cluster: [u8; 16],
}

/// The result of reading a log.
pub enum Recovered<M> {
    /// There is no log. The member must join with a new identity.
    Blank(M),
    /// An intact log.
    Whole(Log<M>, LogImage),
}

/// The contents of the log in memory, in the form that the `raft` crate reads.
#[derive(Clone, Debug, PartialEq)]
pub struct LogImage {
    /// The log's owner.
    pub identity: Identity,
    pub(super) hard_state: HardState,
    pub(super) snapshot: Snapshot,
    pub(super) entries: Vec<Entry>,
}

/// The writer that appends records to the log.
pub struct Log<M> {
    medium: M,
    member: MemberId,
    next_sequence: u64,
    synced_through: u64,
    /// The last synced records are covered by a later record that is also synced.
    is_sealed: bool,
}

/// Reads the log and truncates a torn tail.
///
/// # Errors
/// [`LogError`] if the log is not intact. Its member must then stay out of the quorum.
pub fn recover<M: Medium>(mut medium: M) -> Result<Recovered<M>, LogError> {
    let bytes = medium.read()?;
    if bytes.is_empty() {
        return Ok(Recovered::Blank(medium));
    }
    let (identity, first_sequence, written_whole, records) = take_header(&bytes)?;
    let mut image = LogImage::empty(identity);
    let mut sequence = first_sequence;
    let mut rest = records;
    while !rest.is_empty() {
        match take_record(identity.member, rest) {
            Some((record, after)) if record.sequence == sequence => {
                image.apply(record.payload).map_err(|_| LogError::Contradiction(sequence))?;
                (sequence, rest) = (sequence + 1, after);
            }
            _ => break,
        }
    }
    let offset = bytes.len() - rest.len();
    let was_synced = sequence <= written_whole || covers(identity.member, rest, sequence);
    if was_synced && !mutant::is(Mutant::CutAtDamage) {
        return Err(LogError::Damaged { sequence, offset });
    }
    if !rest.is_empty() {
        medium.replace(&bytes[..offset])?;
    }
    // The data read may exist only in the page cache, and votes depend on it.
    medium.sync()?;
    let log = Log {
        medium,
        member: identity.member,
        next_sequence: sequence,
        synced_through: sequence - 1,
        is_sealed: false,
    };
    Ok(Recovered::Whole(log, image))
}

impl<M: Medium> Log<M> {
    /// Creates the log of a new incarnation: a member that has not joined a cluster yet, or that founds one.
    ///
    /// # Errors
    /// [`LogError::Medium`].
    pub(super) fn create(medium: M, image: &LogImage) -> Result<Self, LogError> {
        let mut log = Self {
            medium,
            member: image.identity.member,
            next_sequence: 1,
            synced_through: 0,
            is_sealed: true,
        };
        log.rewrite(image)?;
        Ok(log)
    }

    /// Makes entries and votes durable, in one write.
    pub(super) fn append(
        &mut self,
        entries: &[Entry],
        hard_state: Option<&HardState>,
    ) -> Result<(), LogError> {
        let mut bytes = Vec::new();
        for entry in entries {
            self.put_record(&mut bytes, &entry_payload(entry));
        }
        if let Some(hard_state) = hard_state {
            self.put_record(&mut bytes, &hard_state_payload(hard_state));
        }
        self.medium.append(&bytes)
    }

    pub(super) fn sync(&mut self) -> Result<(), LogError> {
        self.medium.sync()?;
        self.synced_through = self.next_sequence - 1;
        self.is_sealed = false;
        Ok(())
    }

    /// Records what has been synced, so that damage to it can be distinguished from a torn tail.
    pub(super) fn seal(&mut self) -> Result<(), LogError> {
        if self.is_sealed {
            return Ok(());
        }
        let mut bytes = Vec::new();
        self.put_record(&mut bytes, &[SEAL]);
        self.medium.append(&bytes)?;
        self.sync()?;
        self.is_sealed = true;
        Ok(())
    }

    /// Rewrites the log from the image, dropping compacted entries.
    pub(super) fn rewrite(&mut self, image: &LogImage) -> Result<(), LogError> {
        let first_sequence = self.next_sequence;
        let last_sequence = first_sequence + image.entries.len() as u64 + 1;
        let mut bytes = header(image.identity, first_sequence, last_sequence);
        self.put_record(&mut bytes, &snapshot_payload(&image.snapshot));
        for entry in &image.entries {
            self.put_record(&mut bytes, &entry_payload(entry));
        }
        self.put_record(&mut bytes, &hard_state_payload(&image.hard_state));
        assert_eq!(self.next_sequence, last_sequence + 1, "the header does not match the records");
        self.medium.replace(&bytes)?;
        self.synced_through = self.next_sequence - 1;
        self.is_sealed = true;
        Ok(())
    }

    fn put_record(&mut self, bytes: &mut Vec<u8>, payload: &[u8]) {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        let mut covered = Vec::with_capacity(payload.len() + 28);
        covered.put_u64(self.member.0);
        covered.put_u32(payload.len() as u32);
        covered.put_u64(sequence);
        covered.put_u64(self.synced_through);
        covered.put(payload);
        bytes.put_u32(payload.len() as u32);
        bytes.put_u32(Crc32c::of(&covered).0);
        bytes.put(&covered[12..]);
    }
}

impl LogImage {
    pub(super) fn empty(identity: Identity) -> Self {
        Self {
            identity,
            hard_state: HardState::default(),
            snapshot: Snapshot::default(),
            entries: Vec::new(),
        }
    }

    pub(super) fn first_index(&self) -> u64 {
        self.snapshot.get_metadata().index + 1
    }

    pub(super) fn last_index(&self) -> u64 {
        self.snapshot.get_metadata().index + self.entries.len() as u64
    }

    /// Adds entries, replacing existing ones from their index on.
    pub(super) fn add(&mut self, entries: &[Entry]) -> Result<(), WireError> {
        for entry in entries {
            let position = entry.index.checked_sub(self.first_index()).ok_or(WireError::Value)? as usize;
            if position > self.entries.len() {
                return Err(WireError::Value);
            }
            if mutant::is(Mutant::KeepConflictingEntries) && position < self.entries.len() {
                self.entries[position] = entry.clone();
                continue;
            }
            self.entries.truncate(position);
            self.entries.push(entry.clone());
        }
        Ok(())
    }

    /// Drops the entries up to the snapshot's index, or all of them if the snapshot is past the last one.
    pub(super) fn start_from(&mut self, snapshot: Snapshot) {
        let index = snapshot.get_metadata().index;
        let follows = raft::Storage::term(self, index) == Ok(snapshot.get_metadata().term);
        let forgotten = (index + 1).saturating_sub(self.first_index()) as usize;
        if follows {
            self.entries.drain(..forgotten.min(self.entries.len()));
        } else {
            self.entries.clear();
        }
        self.snapshot = snapshot;
    }

    fn apply(&mut self, payload: &[u8]) -> Result<(), WireError> {
        let mut reader = Reader::new(payload);
        match reader.u8()? {
            HARD_STATE => {
                self.hard_state.term = reader.u64()?;
                self.hard_state.vote = reader.u64()?;
                self.hard_state.commit = reader.u64()?;
            }
            ENTRY => self.add(&[wire::take_entry(&mut reader)?])?,
            SNAPSHOT => self.snapshot = wire::take_snapshot(&mut reader)?,
            SEAL => {}
            _ => return Err(WireError::Value),
        }
        if reader.remaining() == 0 { Ok(()) } else { Err(WireError::Trailing) }
    }
}

impl raft::Storage for LogImage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let mut hard_state = self.hard_state.clone();
        // The commit index is written with other records but never triggers a sync itself.
        hard_state.commit = hard_state.commit.clamp(self.first_index() - 1, self.last_index());
        let members: ConfState = self.snapshot.get_metadata().get_conf_state().clone();
        Ok(RaftState::new(hard_state, members))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first_index() {
            return Err(StorageError::Compacted.into());
        }
        if high > self.last_index() + 1 {
            return Err(StorageError::Unavailable.into());
        }
        let range = (low - self.first_index()) as usize..(high - self.first_index()) as usize;
        let (limit, mut size) = (max_size.into().unwrap_or(u64::MAX), 0);
        let fits = |entry: &&Entry| {
            let is_first = size == 0;
            size += (entry.data.len() + entry.context.len()) as u64 + 24;
            is_first || size <= limit
        };
        Ok(self.entries[range].iter().take_while(fits).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.snapshot.get_metadata().index {
            return Ok(self.snapshot.get_metadata().term);
        }
        let position = index.checked_sub(self.first_index()).ok_or(StorageError::Compacted)?;
        let entry = self.entries.get(position as usize).ok_or(StorageError::Unavailable)?;
        Ok(entry.term)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(Self::first_index(self))
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(Self::last_index(self))
    }

    fn snapshot(&self, request_index: u64, _: u64) -> raft::Result<Snapshot> {
        if self.snapshot.get_metadata().index < request_index {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        Ok(self.snapshot.clone())
    }
}

struct Record<'a> {
    sequence: u64,
    synced_through: u64,
    payload: &'a [u8],
}

fn take_record(member: MemberId, bytes: &[u8]) -> Option<(Record<'_>, &[u8])> {
    let mut reader = Reader::new(bytes);
    let length = reader.u32().ok()? as usize;
    let checksum = reader.u32().ok()?;
    if length > MAX_PAYLOAD_BYTES || reader.remaining() < length + 16 {
        return None;
    }
    let covered = reader.bytes(length + 16).ok()?;
    let mut head = Vec::with_capacity(12);
    head.put_u64(member.0);
    head.put_u32(length as u32);
    if Crc32c::of(&head).append(covered).0 != checksum && !mutant::is(Mutant::ChecksumIgnored) {
        return None;
    }
    let mut fields = Reader::new(covered);
    let (sequence, synced_through) = (fields.u64().ok()?, fields.u64().ok()?);
    let payload = fields.bytes(length).ok()?;
    Some((Record { sequence, synced_through, payload }, &bytes[24 + length..]))
}

/// Whether a record at any offset in `bytes` shows that `sequence` was synced.
fn covers(member: MemberId, bytes: &[u8], sequence: u64) -> bool {
    (0..bytes.len()).any(|start| {
        let record = take_record(member, &bytes[start..]);
        record.is_some_and(|(record, _)| record.sequence > sequence && record.synced_through >= sequence)
    })
}

fn header(identity: Identity, first_sequence: u64, last_sequence: u64) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.put_u32(VERSION);
    bytes.put_u64(identity.member.0);
    bytes.put(&identity.cluster);
    bytes.put_u64(first_sequence);
    bytes.put_u64(last_sequence);
    let checksum = Crc32c::of(&bytes).0;
    bytes.put_u32(checksum);
    bytes
}

/// Returns the log's owner, the sequence numbers of the first and last record written with the header, and the records.
fn take_header(bytes: &[u8]) -> Result<(Identity, u64, u64, &[u8]), LogError> {
    let (head, records) = bytes.split_at_checked(HEADER_BYTES).ok_or(LogError::NotALog)?;
    let fields = || -> Result<_, gemel_base::codec::CutShort> {
        let mut reader = Reader::new(head);
        let magic = reader.bytes(MAGIC.len())?;
        let (version, member) = (reader.u32()?, reader.u64()?);
        let cluster = reader.array::<16>()?;
        Ok((magic, version, member, cluster, reader.u64()?, reader.u64()?, reader.u32()?))
    };
    let (magic, version, member, cluster, first_sequence, last_sequence, checksum) =
        fields().map_err(|_| LogError::NotALog)?;
    if magic != MAGIC {
        return Err(LogError::NotALog);
    }
    if version > VERSION {
        return Err(LogError::Newer(version));
    }
    if Crc32c::of(&head[..HEADER_BYTES - 4]).0 != checksum || member == 0 || first_sequence == 0 {
        return Err(LogError::Damaged { sequence: 0, offset: 0 });
    }
    Ok((Identity { member: MemberId(member), cluster }, first_sequence, last_sequence, records))
}

fn entry_payload(entry: &Entry) -> Vec<u8> {
    let mut payload = vec![ENTRY];
    wire::put_entry(&mut payload, entry);
    payload
}

fn hard_state_payload(hard_state: &HardState) -> Vec<u8> {
    let mut payload = vec![HARD_STATE];
    payload.put_u64(hard_state.term);
    payload.put_u64(hard_state.vote);
    payload.put_u64(hard_state.commit);
    payload
}

fn snapshot_payload(snapshot: &Snapshot) -> Vec<u8> {
    let mut payload = vec![SNAPSHOT];
    wire::put_snapshot(&mut payload, snapshot);
    payload
}

const MAGIC: &[u8; 8] = b"gemelRLG";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 8 + 4 + 8 + 16 + 8 + 8 + 4;
/// Large enough for a snapshot of the control state with all its reservations.
const MAX_PAYLOAD_BYTES: usize = 1 << 30;

const HARD_STATE: u8 = 1;
const ENTRY: u8 = 2;
const SNAPSHOT: u8 = 3;
const SEAL: u8 = 4;
