//! Errors and reports of the array, with reasons as text.

use std::rc::Rc;
use std::time::Duration;

use crate::array::disks::{ArrayError, DiskState};
use crate::array::geometry::Slot;
use crate::array::layout::Tier;
use crate::array::superblock::Uuid;
use crate::convert::{convert, counterparts};
use crate::disk::{Disk, DiskError};
use crate::message::{Message, ToMessage};
use crate::store::RecoveryError;

#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum OpenError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    DiskCount(usize),
    TooSmall {
        path: String,
        bytes: u64,
        needed: u64,
    },
    NotBlank {
        path: String,
        reason: String,
    },
    NoPool(Vec<(String, String)>),
    Refused {
        path: String,
        reason: String,
    },
    OtherPool {
        path: String,
        found: Uuid,
        expected: Uuid,
    },
    TooFew {
        missing: usize,
        tolerated: usize,
        slots: Vec<Slot>,
    },
    Stale(Vec<String>),
    LoneHalf,
}

counterparts!(enum OpenError = gemel_array::OpenError, {
    Disk(a), DiskCount(a), TooSmall { path, bytes, needed }, NotBlank { path, reason }, NoPool(a),
    Refused { path, reason }, OtherPool { path, found, expected }, TooFew { missing, tolerated, slots },
    Stale(a), LoneHalf,
});

impl ToMessage for OpenError {
    fn to_message(&self) -> Message {
        gemel_array::OpenError::to_message(&convert(self.clone()))
    }
}

#[derive(Clone, Debug, Default)]
pub struct OpenReport {
    pub missing: Vec<Slot>,
    pub unused: Vec<(String, String)>,
    pub stale: Vec<(Slot, String)>,
}

counterparts!(struct OpenReport = gemel_array::OpenReport, {
    missing, unused, stale,
});

pub async fn find_lost(
    places: &[Rc<dyn Disk>],
    others: &[Rc<dyn Disk>],
) -> Result<Option<(Uuid, Vec<Uuid>)>, OpenError> {
    convert(gemel_array::find_lost(places, others).await)
}

pub async fn refuse_unless_blank(disk: &Rc<dyn Disk>) -> Result<(), OpenError> {
    convert(gemel_array::refuse_unless_blank(disk).await)
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ReplaceError {
    InUse(Slot),
    Rebuilding,
    TooSmall {
        path: String,
        bytes: u64,
        needed: u64,
    },
    NotBlank(String),
    #[error(transparent)]
    Disk(#[from] DiskError),
    Array,
}

counterparts!(enum ReplaceError = gemel_array::replacement::ReplaceError, {
    InUse(a), Rebuilding, TooSmall { path, bytes, needed }, NotBlank(a), Disk(a), Array,
});

impl ToMessage for ReplaceError {
    fn to_message(&self) -> Message {
        gemel_array::replacement::ReplaceError::to_message(&convert(self.clone()))
    }
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ExpandError {
    Degraded,
    DiskCount(Tier, usize),
    NothingToAdd {
        path: String,
        bytes: u64,
    },
    TooManyRanges,
    #[error(transparent)]
    Disk(#[from] ReplaceError),
    Timeout,
    Interrupted,
}

counterparts!(enum ExpandError = gemel_array::expansion::ExpandError, {
    Degraded, DiskCount(a, b), NothingToAdd { path, bytes }, TooManyRanges, Disk(a), Timeout,
    Interrupted,
});

impl ToMessage for ExpandError {
    fn to_message(&self) -> Message {
        gemel_array::expansion::ExpandError::to_message(&convert(self.clone()))
    }
}

impl From<ArrayError> for ExpandError {
    fn from(error: ArrayError) -> Self {
        convert(gemel_array::expansion::ExpandError::from(error))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskStatus {
    pub slot: Slot,
    pub uuid: Uuid,
    pub path: Option<String>,
    pub state: DiskState,
    pub reason: Option<String>,
    pub read_errors: u64,
    pub repairs: u64,
    pub operations: (u64, Duration),
    pub size_bytes: u64,
    pub is_encrypted: bool,
}

counterparts!(struct DiskStatus = gemel_array::disks::DiskStatus, {
    slot, uuid, path, state, reason, read_errors, repairs, operations, size_bytes, is_encrypted,
});

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Own,
    Stale(String),
    Foreign(String),
}

counterparts!(enum Verdict = gemel_array::owner::Verdict, {
    Own, Stale(a), Foreign(a),
});

#[derive(Clone, Debug, thiserror::Error)]
pub enum PoolError {
    #[error(transparent)]
    Array(#[from] OpenError),
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
}

counterparts!(enum PoolError = gemel_store::PoolError, {
    Array(a), Recovery(a),
});

impl ToMessage for PoolError {
    fn to_message(&self) -> Message {
        gemel_store::PoolError::to_message(&convert(self.clone()))
    }
}
