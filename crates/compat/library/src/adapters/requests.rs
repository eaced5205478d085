//! Requests between the control thread and the data plane, with errors as text.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::base::units::{Version, VolumeId};
use crate::cluster::state::recovery::{Inventory, VolumeLabel};
use crate::convert::channels::{map_reply, relay};
use crate::convert::{Adapt, adapt, convert, counterparts, message_of};
use crate::daemon::data::disk_registry::Priority;
use crate::daemon::data::pool::PoolError;
use crate::daemon::engine::{
    AccessRules, EngineReport, ExpandRequest, ExpansionPlan, FillData, InheritedCopy, QUEUE, RangeQuery,
    RangeQueryResult, VolumeSnapshot, VolumeSpec,
};
use crate::message::{Message, ToMessage, message};
use crate::scsi::rate_limit::RateLimits;
use crate::store::interface::pool::TierPolicy;
use crate::store::interface::space::{Headroom, SpaceRule};
use crate::volume::device::DeviceError;
use crate::volume::snapshot::SnapshotRecord;
use crate::volume::{GroupParticipant, PruneRule, RecoveryPoint, SnapshotError};
use gemel_node::engine::{Request as Product, moved_by_administrator};
use gemel_node::sessions::{LoadReport, SessionsReport};

pub type Reply<T> = oneshot::Sender<Result<T, EngineError>>;

#[allow(clippy::large_enum_variant)] // requests are rare, and never on the I/O path
pub enum Request {
    OpenVolume(VolumeSpec, Reply<()>),
    PrepareGrowth(VolumeId, u64, Reply<()>),
    ResizeVolume(VolumeId, u64, Reply<()>),
    SetLimits(VolumeId, RateLimits, SpaceRule, Reply<()>),
    SetTierPolicy(VolumeId, TierPolicy, Reply<()>),
    DeleteVolume(VolumeId, Reply<()>),
    SetAccess(AccessRules, Reply<()>),
    HandOver(VolumeId, Reply<bool>),
    ForcePrimary(VolumeId, Reply<()>),
    RenameVolume(VolumeId, String, Reply<()>),
    CopyInherited(VolumeId, u64, Reply<InheritedCopy>),
    UnlinkClone(VolumeId, Reply<()>),
    ClearReservations(VolumeId, Reply<()>),
    Sessions(Reply<SessionsReport>),
    TakeLoad(Reply<LoadReport>),
    FreeSpace(Reply<Option<Headroom>>),
    ChangeDisks(DiskChange, Reply<()>),
    ExpandPool(ExpandRequest, Reply<ExpansionPlan>),
    TakeSnapshots(Vec<(VolumeId, SnapshotRecord)>, Option<GroupParticipant>, Reply<Vec<VolumeSnapshot>>),
    DropSnapshot(VolumeId, Version, u64, Reply<()>),
    TakeMoment(VolumeId, Option<u64>, Vec<Version>, Reply<bool>),
    DropMoments(VolumeId, PruneRule, Vec<Version>, Reply<usize>),
    ListMoments(VolumeId, Reply<Vec<RecoveryPoint>>),
    RollBack(VolumeId, Version, SnapshotRecord, Reply<VolumeSnapshot>),
    ListSnapshots(VolumeId, Reply<Vec<VolumeSnapshot>>),
    SnapshotRecords(VolumeId, Reply<Vec<Bytes>>),
    SetAside(VolumeId, Reply<Vec<VolumeSnapshot>>),
    DropSetAside(VolumeId, Version, Reply<()>),
    LookAtRanges(RangeQuery, Reply<RangeQueryResult>),
    IsCutOff(VolumeId, Version, u64, Reply<bool>),
    ReadSnapshot(VolumeId, Version, Range<u64>, Reply<Vec<Bytes>>),
    ReadUnpinned(VolumeId, Option<Version>, Range<u64>, Reply<Vec<Bytes>>),
    Digest(VolumeId, Option<Version>, Range<u64>, Reply<u64>),
    Fill(VolumeId, u64, FillData, Reply<()>),
    StopVolumes(Duration, Reply<()>),
    SetLabels(Vec<(VolumeId, VolumeLabel)>, Reply<()>),
    Inventory(Reply<Option<Inventory>>),
    Report(Reply<Box<EngineReport>>),
    /// A newer request, on its way from `Control` to the data plane.
    #[doc(hidden)]
    Internal(Product),
    Stop(Reply<()>),
}

/// Converts requests in both directions. Those listed differ at most in their name and in the types of their fields.
macro_rules! requests {
    ($($Same:ident($($field:ident),*),)* ; $($Old:ident = $New:ident($($item:ident),*),)*) => {
        /// Returns the request itself if the product has none like it.
        #[allow(clippy::result_large_err)]
        pub(super) fn to_product(request: Request) -> Result<Product, Request> {
            Ok(match request {
                $(Request::$Same($($field),*) => Product::$Same($(convert($field)),*),)*
                $(Request::$Old($($item),*) => Product::$New($(convert($item)),*),)*
                Request::HandOver(id, reply) => Product::HandOver(id, moved_by_administrator(), convert(reply)),
                Request::ExpandPool(wanted, reply) => {
                    let plan = |answer: Answer<(_, _)>| answer.map(|(plan, _)| plan).map_err(convert);
                    Product::ExpandPool(wanted, None, map_reply(reply, plan))
                }
                Request::Report(reply) => Product::Report(map_reply(reply, adapt_both)),
                Request::Internal(request) => request,
                own => return Err(own),
            })
        }

        adapt!(|request: Product| -> Request {
            match request {
                $(Product::$Same($($field),*) => Request::$Same($(convert($field)),*),)*
                $(Product::$New($($item),*) => Request::$Old($(convert($item)),*),)*
                Product::HandOver(id, reason, reply) if reason == moved_by_administrator() => {
                    Request::HandOver(id, convert(reply))
                }
                Product::ExpandPool(wanted, None, reply) => {
                    // The released data plane has single parity.
                    let plan = |answer: Result<_, EngineError>| answer.map(|plan| (plan, (1, 1))).map_err(convert);
                    Request::ExpandPool(wanted, map_reply(reply, plan))
                }
                Product::Report(reply) => Request::Report(map_reply(reply, adapt_both)),
                newer => Request::Internal(newer),
            }
        });
    };
}

requests! {
    OpenVolume(a, b), PrepareGrowth(a, b, c), ResizeVolume(a, b, c), DeleteVolume(a, b),
    ForcePrimary(a, b), CopyInherited(a, b, c), UnlinkClone(a, b), ClearReservations(a, b),
    Sessions(a), TakeLoad(a), FreeSpace(a), ChangeDisks(a, b), TakeSnapshots(a, b, c),
    DropSnapshot(a, b, c, d), RollBack(a, b, c, d), ListSnapshots(a, b), SnapshotRecords(a, b),
    SetAside(a, b), DropSetAside(a, b, c), LookAtRanges(a, b), IsCutOff(a, b, c, d),
    ReadSnapshot(a, b, c, d), ReadUnpinned(a, b, c, d), Fill(a, b, c, d),
    StopVolumes(a, b), SetLabels(a, b), Inventory(a), Stop(a),
    ;
    TakeMoment = TakeRecoveryPoint(a, b, c, d), DropMoments = DropRecoveryPoints(a, b, c, d),
    ListMoments = ListRecoveryPoints(a, b),
}

type Answer<T> = Result<T, gemel_node::engine::EngineError>;

fn adapt_both<A: Adapt<B>, B, E: Adapt<F>, F>(answer: Result<A, E>) -> Result<B, F> {
    answer.map(A::adapt).map_err(E::adapt)
}

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum EngineError {
    Ended,
    NoSuchDisk(String),
    NoSuchVolume(VolumeId),
    NotServedHere(String),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Device(#[from] DeviceError),
    Failed(String),
}

counterparts!(enum EngineError = gemel_node::engine::EngineError, {
    Ended, NoSuchDisk(a), NoSuchVolume(a), NotServedHere(a), Snapshot(a), Device(a), Failed(a),
});

impl ToMessage for EngineError {
    fn to_message(&self) -> Message {
        match self {
            Self::Ended => message!("data-service-exited"),
            Self::NoSuchDisk(disk) => message!("disk-not-in-this-pool", disk),
            Self::NoSuchVolume(volume) => message!("volume-not-open", volume = volume.0),
            Self::NotServedHere(volume) => message!("volume-not-served-by-this-node", volume),
            Self::Snapshot(error) => error.to_message(),
            Self::Device(error) => error.to_message(),
            Self::Failed(reason) => message_of(reason),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskChange {
    Fail { disk: String, force: bool },
    Retire { disk: String, reason: String, is_read: bool },
    Replace { disk: Option<String>, path: PathBuf, force: bool },
    AddSpare(PathBuf),
    RemoveSpare(PathBuf),
    SetPriority(Priority),
    StartScrub,
    StopScrub,
}

counterparts!(enum DiskChange = gemel_node::disks::DiskChange, {
    Fail { disk, force }, Retire { disk, reason, is_read }, Replace { disk, path, force }, AddSpare(a),
    RemoveSpare(a), SetPriority(a), StartScrub, StopScrub,
});

#[derive(Clone, Debug)]
pub struct EngineHandle {
    queue: mpsc::Sender<Request>,
}

impl EngineHandle {
    #[must_use]
    pub fn channel() -> (Self, mpsc::Receiver<Request>) {
        let (queue, requests) = mpsc::channel(QUEUE);
        (Self { queue }, requests)
    }

    pub async fn ask<T>(&self, make: impl FnOnce(Reply<T>) -> Request) -> Result<T, EngineError> {
        self.start(make).await?.await.map_err(|_| EngineError::Ended)?
    }

    pub async fn closed(&self) {
        self.queue.closed().await;
    }

    pub async fn start<T>(
        &self,
        make: impl FnOnce(Reply<T>) -> Request,
    ) -> Result<oneshot::Receiver<Result<T, EngineError>>, EngineError> {
        let (reply, answer) = oneshot::channel();
        self.queue.send(make(reply)).await.map_err(|_| EngineError::Ended)?;
        Ok(answer)
    }
}

adapt!(|handle: EngineHandle| -> gemel_node::engine::EngineHandle {
    let (product, requests) = gemel_node::engine::EngineHandle::channel();
    relay(requests, handle.queue);
    product
});

pub type Decision<T> = oneshot::Sender<Result<T, String>>;

pub enum ControlRequest {
    PoolOpened(Inventory, Decision<Vec<VolumeSpec>>),
    BeginEpochs(Vec<(VolumeId, u64)>, Decision<Vec<u32>>),
    SaveReservations {
        volume: VolumeId,
        epoch: u32,
        registration_count: u32,
        encoded: Vec<u8>,
        reply: Decision<()>,
    },
    VolumePurged(VolumeId, Decision<()>),
}

counterparts!(enum ControlRequest = gemel_node::control_requests::ControlRequest, {
    PoolOpened(a, b), BeginEpochs(a, b),
    SaveReservations { volume, epoch, registration_count, encoded, reply }, VolumePurged(a, b),
});

#[derive(Clone)]
pub struct ControlHandle {
    queue: mpsc::Sender<ControlRequest>,
}

impl ControlHandle {
    #[must_use]
    pub fn channel() -> (Self, mpsc::Receiver<ControlRequest>) {
        let (queue, requests) = mpsc::channel(QUEUE);
        (Self { queue }, requests)
    }

    pub async fn ask<T>(&self, make: impl FnOnce(Decision<T>) -> ControlRequest) -> Result<T, String> {
        let ended = || -> String { convert(message!("control-thread-exited")) };
        let (reply, decided) = oneshot::channel();
        self.queue.send(make(reply)).await.map_err(|_| ended())?;
        decided.await.map_err(|_| ended())?
    }
}

adapt!(|handle: ControlHandle| -> gemel_node::control_requests::ControlHandle {
    let (product, requests) = gemel_node::control_requests::ControlHandle::channel();
    relay(requests, handle.queue);
    product
});

impl From<PoolError> for EngineError {
    fn from(error: PoolError) -> Self {
        let error: gemel_data_plane::data::pool::PoolError = convert(error);
        convert(gemel_node::engine::EngineError::from(error))
    }
}
