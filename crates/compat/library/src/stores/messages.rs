//! The released messages to a replica, and the connections that carry them.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::writes::{to_current, to_released};
use crate::base::buffer::BufferPool;
use crate::convert::convert;
use crate::mirror::{FromReplica, StreamId, WireError};
use crate::peer::mirror_stream::{ForwardHandler, MirrorSetup, MirrorSetupError, MirrorStatus};
use crate::store::interface::{BlockWrite, SnapshotEntry};
use gemel_base::runtime::LocalBoxFuture;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_mirror::ToReplica as Current;
use gemel_mirror_stream as stream;

/// A message from a volume's primary to its replica.
#[derive(Clone, Debug)]
pub enum ToReplica {
    Begin {
        volume: VolumeId,
        stream: StreamId,
    },
    Join {
        volume: VolumeId,
        stream: StreamId,
    },
    Snapshots {
        volume: VolumeId,
        stream: StreamId,
        after: Option<Version>,
        through: Option<Version>,
        list: Vec<SnapshotEntry>,
    },
    Write {
        volume: VolumeId,
        stream: StreamId,
        version: Version,
        previous: Version,
        writes: Vec<BlockWrite>,
    },
    Copy {
        volume: VolumeId,
        stream: StreamId,
        number: u64,
        version: Version,
        writes: Vec<BlockWrite>,
    },
    History {
        volume: VolumeId,
        stream: StreamId,
        number: u64,
        version: Version,
        writes: Vec<BlockWrite>,
    },
    Report {
        volume: VolumeId,
        stream: StreamId,
        since: Version,
        at: Option<Version>,
        from: BlockAddress,
    },
    Passed {
        volume: VolumeId,
        stream: StreamId,
        cursor: BlockAddress,
    },
    Finish {
        volume: VolumeId,
        stream: StreamId,
    },
    Settled {
        volume: VolumeId,
        stream: StreamId,
        version: Version,
    },
    Fetch {
        volume: VolumeId,
        stream: StreamId,
        number: u64,
        address: BlockAddress,
    },
    FetchAt {
        volume: VolumeId,
        stream: StreamId,
        number: u64,
        at: Version,
        address: BlockAddress,
    },
    Mend {
        volume: VolumeId,
        stream: StreamId,
        version: Version,
        writes: Vec<BlockWrite>,
    },
    MendAt {
        volume: VolumeId,
        stream: StreamId,
        at: Version,
        writes: Vec<BlockWrite>,
    },
}

impl ToReplica {
    pub const PREFIX_BYTES: usize = Current::PREFIX_BYTES;

    pub(super) fn into_current(self) -> Current {
        match self {
            Self::Begin { volume, stream } => Current::Begin { volume, stream },
            Self::Join { volume, stream } => Current::Join { volume, stream },
            Self::Snapshots { volume, stream, after, through, list } => {
                Current::Snapshots { volume, stream, after, through, list }
            }
            Self::Write { volume, stream, version, previous, writes } => {
                Current::Write { volume, stream, version, previous, writes: to_current(&writes) }
            }
            Self::Copy { volume, stream, number, version, writes } => {
                Current::Copy { volume, stream, number, version, writes: to_current(&writes) }
            }
            Self::History { volume, stream, number, version, writes } => {
                Current::History { volume, stream, number, version, writes: to_current(&writes) }
            }
            Self::Report { volume, stream, since, at, from } => {
                Current::Report { volume, stream, since, at, from }
            }
            Self::Passed { volume, stream, cursor } => Current::Passed { volume, stream, cursor },
            Self::Finish { volume, stream } => Current::Finish { volume, stream },
            Self::Settled { volume, stream, version } => Current::Settled { volume, stream, version },
            Self::Fetch { volume, stream, number, address } => {
                Current::Fetch { volume, stream, number, address }
            }
            Self::FetchAt { volume, stream, number, at, address } => {
                Current::FetchAt { volume, stream, number, at, address }
            }
            Self::Mend { volume, stream, version, writes } => {
                Current::Repair { volume, stream, version, writes: to_current(&writes) }
            }
            Self::MendAt { volume, stream, at, writes } => {
                Current::RepairAt { volume, stream, at, writes: to_current(&writes) }
            }
        }
    }

    /// Fails for a message that the release does not know.
    fn of(message: Current) -> Result<Self, WireError> {
        Ok(match message {
            Current::Begin { volume, stream } => Self::Begin { volume, stream },
            Current::Join { volume, stream } => Self::Join { volume, stream },
            Current::Snapshots { volume, stream, after, through, list } => {
                Self::Snapshots { volume, stream, after, through, list }
            }
            Current::Write { volume, stream, version, previous, writes } => {
                Self::Write { volume, stream, version, previous, writes: to_released(&writes) }
            }
            Current::Copy { volume, stream, number, version, writes } => {
                Self::Copy { volume, stream, number, version, writes: to_released(&writes) }
            }
            Current::History { volume, stream, number, version, writes } => {
                Self::History { volume, stream, number, version, writes: to_released(&writes) }
            }
            Current::Report { volume, stream, since, at, from } => {
                Self::Report { volume, stream, since, at, from }
            }
            Current::Passed { volume, stream, cursor } => Self::Passed { volume, stream, cursor },
            Current::Finish { volume, stream } => Self::Finish { volume, stream },
            Current::Settled { volume, stream, version } => Self::Settled { volume, stream, version },
            Current::Fetch { volume, stream, number, address } => {
                Self::Fetch { volume, stream, number, address }
            }
            Current::FetchAt { volume, stream, number, at, address } => {
                Self::FetchAt { volume, stream, number, at, address }
            }
            Current::Repair { volume, stream, version, writes } => {
                Self::Mend { volume, stream, version, writes: to_released(&writes) }
            }
            Current::RepairAt { volume, stream, at, writes } => {
                Self::MendAt { volume, stream, at, writes: to_released(&writes) }
            }
            Current::Hash(_) => return Err(WireError::Malformed),
        })
    }

    #[must_use]
    pub fn belongs_to(&self) -> (VolumeId, StreamId) {
        self.clone().into_current().belongs_to()
    }

    #[must_use]
    pub fn shares_from(&self) -> Option<VolumeId> {
        self.clone().into_current().shares_from()
    }

    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.clone().into_current().size_bytes()
    }

    #[must_use]
    pub fn header_length(prefix: [u8; Self::PREFIX_BYTES]) -> usize {
        Current::header_length(prefix)
    }

    #[must_use]
    pub fn encode(&self) -> Vec<Bytes> {
        self.clone().into_current().encode()
    }

    pub fn decode(bytes: &Bytes) -> Result<Self, WireError> {
        Self::of(Current::decode(bytes)?)
    }

    pub fn decode_split(header: &Bytes, data: Bytes) -> Result<Self, WireError> {
        Self::of(Current::decode_split(header, data)?)
    }
}

#[must_use]
pub fn size_of_writes(writes: &[BlockWrite]) -> u64 {
    gemel_mirror::size_of_writes(&to_current(writes))
}

pub trait ReplicaLink {
    fn send(&self, message: ToReplica);
    fn knows_every_write(&self) -> bool;
    fn heals_history(&self) -> bool;
}

pub trait MirrorHandler {
    fn connected(&self, link: Rc<dyn ReplicaLink>);
    fn disconnected(&self);
    fn received(&self, answer: FromReplica);
    fn heartbeat(&self) {}
    fn accept(&self, answer: Box<dyn Fn(FromReplica) -> bool>) -> Rc<dyn Incoming>;
}

pub trait Incoming {
    fn receive(&self, message: ToReplica) -> LocalBoxFuture<'_, ()>;
}

/// Gives an end of a connection the product's trait in place of the released one, or the reverse.
pub(super) struct Link<T: ?Sized>(pub(super) Rc<T>);

impl gemel_mirror::ReplicaLink for Link<dyn ReplicaLink> {
    fn send(&self, message: Current) {
        if let Ok(message) = ToReplica::of(message) {
            self.0.send(message);
        }
    }

    fn knows_every_write(&self) -> bool {
        self.0.knows_every_write()
    }

    fn heals_history(&self) -> bool {
        self.0.heals_history()
    }
}

impl ReplicaLink for Link<dyn gemel_mirror::ReplicaLink> {
    fn send(&self, message: ToReplica) {
        self.0.send(message.into_current());
    }

    fn knows_every_write(&self) -> bool {
        self.0.knows_every_write()
    }

    fn heals_history(&self) -> bool {
        self.0.heals_history()
    }
}

impl stream::Incoming for Link<dyn Incoming> {
    fn receive(&self, message: Current) -> LocalBoxFuture<'_, ()> {
        match ToReplica::of(message) {
            Ok(message) => self.0.receive(message),
            Err(_) => Box::pin(std::future::ready(())),
        }
    }
}

impl Incoming for Link<dyn stream::Incoming> {
    fn receive(&self, message: ToReplica) -> LocalBoxFuture<'_, ()> {
        self.0.receive(message.into_current())
    }
}

impl stream::MirrorHandler for Link<dyn MirrorHandler> {
    fn connected(&self, link: Rc<dyn gemel_mirror::ReplicaLink>) {
        self.0.connected(Rc::new(Link(link)));
    }

    fn disconnected(&self) {
        self.0.disconnected();
    }

    fn received(&self, answer: FromReplica) {
        self.0.received(answer);
    }

    fn heartbeat(&self) {
        self.0.heartbeat();
    }

    fn accept(&self, answer: Box<dyn Fn(FromReplica) -> bool>) -> Rc<dyn stream::Incoming> {
        Rc::new(Link(self.0.accept(answer)))
    }
}

pub struct MirrorConnections(pub(crate) stream::MirrorConnections);

impl MirrorConnections {
    pub fn start(
        setup: MirrorSetup,
        mirrors: Rc<dyn MirrorHandler>,
        forwards: Option<Rc<dyn ForwardHandler>>,
    ) -> Result<Self, MirrorSetupError> {
        stream::MirrorConnections::start(convert(setup), Rc::new(Link(mirrors)), forwards).map(Self)
    }

    pub fn with_timeout(
        setup: MirrorSetup,
        mirrors: Rc<dyn MirrorHandler>,
        forwards: Option<Rc<dyn ForwardHandler>>,
        timeout: Duration,
    ) -> Result<Self, MirrorSetupError> {
        stream::MirrorConnections::with_timeout(convert(setup), Rc::new(Link(mirrors)), forwards, timeout)
            .map(Self)
    }

    pub fn with_buffers(
        setup: MirrorSetup,
        mirrors: Rc<dyn MirrorHandler>,
        forwards: Option<Rc<dyn ForwardHandler>>,
        timeout: Duration,
        buffers: BufferPool,
    ) -> Result<Self, MirrorSetupError> {
        stream::MirrorConnections::with_buffers(
            convert(setup),
            Rc::new(Link(mirrors)),
            forwards,
            timeout,
            buffers,
        )
        .map(Self)
    }

    #[must_use]
    pub fn status(&self) -> MirrorStatus {
        convert(self.0.status())
    }

    #[must_use]
    pub fn forward_status(&self) -> MirrorStatus {
        convert(self.0.forward_status())
    }
}
