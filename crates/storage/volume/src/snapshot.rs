//! Snapshot metadata: the contents of a snapshot's log record.
//!
//! The store and the mirror treat it as opaque bytes. A snapshot is identified by the version of its log record.
//! Unknown formats are rejected. All numbers are little-endian.
//!
//! - Format 1: format, kind and name length (one byte each); id, creation time, end of protection (0: none) and group
//!   (0: none), each a u64; then the name. A scheduled snapshot stores its interval in seconds in the group field (0 if
//!   an earlier release took it).
//! - Format 2, a rollback marker: format, epoch (u32) and sequence number (u64) of the target snapshot, then a record
//!   of format 1, or of format 5 in a renewed marker. The store also reads this format ([`rollback_of`]).
//! - Format 3, a recovery point: timestamps ([`recovery_point_of`]), and its order among other volumes' ([`super::cuts`]).
//! - Format 5, a snapshot taken during a rollback: format, the versions of the rollback's target and marker, then a record
//!   of format 1. The store also reads this format.

use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::Version;
use gemel_message::{Message, ToMessage, message};
use gemel_store_api::{
    RecoveryPointTimes, overlay_of, recovery_point_of, recovery_point_record, rollback_of, rollback_record,
    set_aside_of, set_aside_record,
};

/// The metadata of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotRecord {
    /// A random number that distinguishes it from an earlier snapshot of the same name. Never zero.
    pub id: u64,
    /// Its name: see [`SnapshotRecord::is_name`].
    pub name: String,
    /// When it was taken, by the clock of the node that took it.
    pub taken_unix_ms: u64,
    /// It cannot be deleted before this time.
    pub protected_until_unix_ms: Option<u64>,
    /// What created it.
    pub kind: SnapshotKind,
    /// Shared by all snapshots of a group snapshot. One fixed number marks the snapshots taken for clones. Never zero.
    pub group: Option<u64>,
}

/// What created a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotKind {
    /// An administrator.
    Manual,
    /// A schedule, which also deletes it.
    Schedule {
        /// The schedule's interval in seconds. Zero if taken by a release that supported only one schedule per volume.
        every_seconds: u64,
    },
    /// A replica, to keep its state from before a resync. Not listed unless an administrator forces that replica to
    /// become primary.
    BeforeResync,
    /// A rollback marker: from this version the volume shows an older snapshot, whose name the marker carries. Not
    /// listed.
    Rollback {
        /// The target snapshot.
        to: Version,
    },
    /// A recovery point, which the retention window takes and drops. Not listed. It has only timestamps, and its name
    /// is derived from them.
    Moment {
        /// The start of the retention window, in Unix milliseconds.
        kept_since_unix_ms: u64,
    },
}

/// Why a snapshot record cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum SnapshotRecordError {
    /// The record is truncated.
    CutShort(#[from] CutShort),
    /// This release does not support the record's format.
    UnknownFormat(u8),
    /// A field has an invalid value.
    Malformed,
}

impl ToMessage for SnapshotRecordError {
    fn to_message(&self) -> Message {
        match self {
            Self::CutShort(_) => message!("snapshot-record-truncated"),
            Self::UnknownFormat(format) => message!("snapshot-record-unknown-format", format),
            Self::Malformed => message!("snapshot-record-malformed"),
        }
    }
}

impl SnapshotRecord {
    /// Whether a snapshot may have this name: 1 to 128 letters, digits, `.`, `_`, `-` or `:`, not beginning with `-`.
    pub fn is_name(name: &str) -> bool {
        let is_usual = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | ':');
        (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.starts_with('-') && name.chars().all(is_usual)
    }

    /// Whether it is protected from deletion at this time.
    pub fn is_protected(&self, now_unix_ms: u64) -> bool {
        self.protected_until_unix_ms.is_some_and(|until| now_unix_ms < until)
    }

    /// Encodes the record.
    ///
    /// # Panics
    /// If the name is invalid, the id or group is zero, or a scheduled snapshot has a group.
    pub fn encode(&self) -> Vec<u8> {
        assert!(Self::is_name(&self.name) && self.id > 0 && self.group != Some(0), "{self:?}");
        let group = self.group.unwrap_or(0);
        let (kind, group) = match self.kind {
            SnapshotKind::Manual => (0, group),
            SnapshotKind::Schedule { every_seconds } => {
                assert!(self.group.is_none(), "schedules take snapshots of one volume: {self:?}");
                (1, every_seconds)
            }
            SnapshotKind::BeforeResync => (2, group),
            SnapshotKind::Rollback { to } => {
                return rollback_record(to, &Self { kind: SnapshotKind::Manual, ..self.clone() }.encode());
            }
            SnapshotKind::Moment { kept_since_unix_ms } => {
                return recovery_point_record(RecoveryPointTimes {
                    taken_unix_ms: self.taken_unix_ms,
                    kept_since_unix_ms,
                });
            }
        };
        let mut bytes = vec![FORMAT, kind, self.name.len() as u8];
        bytes.put_u64(self.id);
        bytes.put_u64(self.taken_unix_ms);
        bytes.put_u64(self.protected_until_unix_ms.unwrap_or(0));
        bytes.put_u64(group);
        bytes.put(self.name.as_bytes());
        bytes
    }

    /// Decodes the result of [`Self::encode`].
    ///
    /// # Errors
    /// If the bytes are not a valid record.
    pub fn decode(bytes: &[u8]) -> Result<Self, SnapshotRecordError> {
        if let Some((to, about)) = rollback_of(bytes) {
            let about = match rollback_of(about) {
                Some(_) => return Err(SnapshotRecordError::Malformed),
                None => Self::decode(about)?,
            };
            return Ok(Self { kind: SnapshotKind::Rollback { to }, ..about });
        }
        if let Some(RecoveryPointTimes { taken_unix_ms, kept_since_unix_ms }) = recovery_point_of(bytes) {
            return Ok(Self {
                id: taken_unix_ms.max(1),
                name: format!("moment-{taken_unix_ms}"),
                taken_unix_ms,
                protected_until_unix_ms: None,
                kind: SnapshotKind::Moment { kept_since_unix_ms },
                group: None,
            });
        }
        let mut reader = Reader::new(overlay_of(bytes).map_or(bytes, |(.., about)| about));
        let format = reader.u8()?;
        if format != FORMAT {
            return Err(SnapshotRecordError::UnknownFormat(format));
        }
        let kind = reader.u8()?;
        let name_length = usize::from(reader.u8()?);
        let (id, taken_unix_ms, protected_until, group) =
            (reader.u64()?, reader.u64()?, reader.u64()?, reader.u64()?);
        let (kind, group) = match kind {
            0 => (SnapshotKind::Manual, group),
            1 => (SnapshotKind::Schedule { every_seconds: group }, 0),
            2 => (SnapshotKind::BeforeResync, group),
            _ => return Err(SnapshotRecordError::Malformed),
        };
        let name = std::str::from_utf8(reader.bytes(name_length)?).ok().filter(|name| Self::is_name(name));
        match name {
            Some(name) if id > 0 && reader.remaining() == 0 => Ok(Self {
                id,
                name: name.to_owned(),
                taken_unix_ms,
                protected_until_unix_ms: (protected_until > 0).then_some(protected_until),
                kind,
                group: (group > 0).then_some(group),
            }),
            _ => Err(SnapshotRecordError::Malformed),
        }
    }

    /// The record under which a store sets aside this snapshot, taken in `epoch`. It is renamed, because another
    /// snapshot may reuse its name.
    pub fn encode_aside(&self, epoch: u32) -> Vec<u8> {
        let mut name = format!("kept-{epoch}-{}", self.name);
        name.truncate(MAX_NAME_BYTES);
        set_aside_record(&Self { name, ..self.clone() }.encode())
    }

    /// Decodes the result of [`Self::encode_aside`]; `None` for any other record.
    pub fn decode_aside(bytes: &[u8]) -> Option<Self> {
        Self::decode(set_aside_of(bytes)?).ok()
    }

    /// Whether this record belongs to an unlisted snapshot: one that is internal to a replica or a rollback, or a
    /// recovery point.
    pub fn is_hidden(bytes: &[u8]) -> bool {
        let is_hidden =
            |record: Self| matches!(record.kind, SnapshotKind::BeforeResync | SnapshotKind::Rollback { .. });
        recovery_point_of(bytes).is_some()
            || set_aside_of(bytes).is_some()
            || Self::decode(bytes).is_ok_and(is_hidden)
    }

    /// Whether this record belongs to a replica's snapshot from before a resync.
    pub fn is_before_resync(bytes: &[u8]) -> bool {
        Self::decode(bytes).is_ok_and(|record| record.kind == SnapshotKind::BeforeResync)
    }
}

const FORMAT: u8 = 1;
const MAX_NAME_BYTES: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> SnapshotRecord {
        SnapshotRecord {
            id: 0x0102_0304_0506_0708,
            name: "before-update".to_owned(),
            taken_unix_ms: 1_795_000_000_123,
            protected_until_unix_ms: None,
            kind: SnapshotKind::Manual,
            group: None,
        }
    }

    #[test]
    fn what_is_encoded_is_decoded_again() {
        let to = Version { epoch: 3, sequence: u64::MAX - 1 };
        let kinds = [
            (SnapshotKind::Manual, None),
            (SnapshotKind::Manual, Some(7)),
            (SnapshotKind::Schedule { every_seconds: 0 }, None),
            (SnapshotKind::Schedule { every_seconds: 3600 }, None),
            (SnapshotKind::BeforeResync, Some(u64::MAX)),
            (SnapshotKind::Rollback { to }, None),
        ];
        for (kind, group) in kinds {
            let protected_until_unix_ms = group.map(|group| group / 2);
            let record = SnapshotRecord { kind, group, protected_until_unix_ms, ..record() };
            let bytes = record.encode();
            assert_eq!(SnapshotRecord::decode(&bytes), Ok(record));
            assert_eq!(SnapshotRecord::is_before_resync(&bytes), kind == SnapshotKind::BeforeResync);
            let is_hidden = !matches!(kind, SnapshotKind::Manual | SnapshotKind::Schedule { .. });
            assert_eq!(SnapshotRecord::is_hidden(&bytes), is_hidden);
        }
    }

    /// Format 1 as it is in pools and on the wire.
    #[test]
    fn the_first_format_stays_readable() {
        let mut bytes = vec![1, 1, 3, 8, 7, 6, 5, 4, 3, 2, 1, 0xe8, 3, 0, 0, 0, 0, 0, 0];
        bytes.extend([0; 8]);
        bytes.extend([5, 0, 0, 0, 0, 0, 0, 0]);
        bytes.extend(b"x:1");
        let expected = SnapshotRecord {
            name: "x:1".to_owned(),
            taken_unix_ms: 1000,
            kind: SnapshotKind::Schedule { every_seconds: 5 },
            ..record()
        };
        assert_eq!((SnapshotRecord::decode(&bytes), expected.encode()), (Ok(expected), bytes));
    }

    #[test]
    fn nothing_else_passes_for_a_record() {
        let bytes = record().encode();
        for length in 0..bytes.len() {
            assert_eq!(
                SnapshotRecord::decode(&bytes[..length]),
                Err(SnapshotRecordError::CutShort(CutShort)),
                "{length}"
            );
        }
        let with = |at: usize, value: u8| {
            let mut other = bytes.clone();
            other[at] = value;
            SnapshotRecord::decode(&other)
        };
        assert_eq!(
            with(0, 3),
            Err(SnapshotRecordError::UnknownFormat(3)),
            "a recovery point has no other fields"
        );
        assert_eq!(with(0, 4), Err(SnapshotRecordError::UnknownFormat(4)));
        let mark =
            SnapshotRecord { kind: SnapshotKind::Rollback { to: Version::default() }, ..record() }.encode();
        for length in 1..mark.len() {
            assert!(SnapshotRecord::decode(&mark[..length]).is_err(), "{length}");
        }
        let twice = rollback_record(Version::default(), &mark);
        assert_eq!(SnapshotRecord::decode(&twice), Err(SnapshotRecordError::Malformed));
        for (at, value) in [(1, 3), (2, 5), (bytes.len() - 1, 0xff), (bytes.len() - 1, b' ')] {
            assert_eq!(with(at, value), Err(SnapshotRecordError::Malformed), "{at}");
        }
    }

    #[test]
    fn a_recovery_point_has_only_timestamps() {
        let times =
            RecoveryPointTimes { taken_unix_ms: 1_795_000_000_123, kept_since_unix_ms: 1_794_000_000_000 };
        let bytes = recovery_point_record(times);
        let point = SnapshotRecord::decode(&bytes).unwrap();
        let kind = SnapshotKind::Moment { kept_since_unix_ms: times.kept_since_unix_ms };
        assert_eq!((point.kind, point.taken_unix_ms), (kind, times.taken_unix_ms));
        assert_eq!(point.encode(), bytes);
        assert!(SnapshotRecord::is_name(&point.name) && SnapshotRecord::is_hidden(&bytes));
        assert!(SnapshotRecord::decode(&bytes[..16]).is_err());
    }

    #[test]
    fn names_are_usable_on_a_command_line() {
        for name in ["a", "2026-11-22T14:03:00", "daily.1", &"x".repeat(128)] {
            assert!(SnapshotRecord::is_name(name), "{name}");
        }
        for name in ["", "-a", "a b", "a/b", "a@b", "é", &"x".repeat(129)] {
            assert!(!SnapshotRecord::is_name(name), "{name}");
        }
    }

    #[test]
    fn protection_ends_at_its_time() {
        let record = SnapshotRecord { protected_until_unix_ms: Some(10), ..record() };
        assert!(record.is_protected(9) && !record.is_protected(10));
    }
}
