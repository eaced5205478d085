//! Writes and flushes whose state their caller holds, so that they take no allocation.

use std::ops::{Deref, Range};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt;
use gemel_base::buffer::is_block_aligned;

use super::reply::Reply;
use super::request::{Finished, Work};
use super::write_cache::WriteCache;
use super::{Disk, DiskError, DiskFuture, DiskProperties, Operation, SharedDisk, assert_transfer};

/// Like [`Disk::write`] or [`Disk::flush`]. It takes no allocation if the disk's shared handle is [`dispatched`].
#[inline]
pub fn start(disk: &dyn Disk, request: Request) -> Started {
    match (disk.shared(), request) {
        (Some(shared @ SharedDisk { dispatch: Some(dispatch), .. }), request) => dispatch(shared, request),
        (_, Request::Write { offset, pieces, .. }) => {
            Started::Boxed(disk.write_prepared(offset, pieces.bytes(), Box::new(move || pieces.to_vec())))
        }
        (_, Request::Flush) => Started::Boxed(disk.flush()),
    }
}

/// Chooses the engine for an operation, and starts it there.
pub type Dispatch = fn(SharedDisk, Request) -> Started;

/// A handle whose operations [`start`] passes to `dispatch`.
pub fn dispatched(mut disk: SharedDisk, dispatch: Dispatch) -> SharedDisk {
    disk.dispatch = Some(dispatch);
    disk
}

/// Consecutive pieces of a list, which the writes of a stripe share.
#[derive(Clone)]
pub struct Pieces(pub Arc<Vec<Bytes>>, pub Range<usize>);

/// What to start.
pub enum Request {
    /// As [`super::Disk::write`].
    Write {
        /// Where the pieces go.
        offset: u64,
        /// Their data.
        pieces: Pieces,
        /// A flush for this write alone will follow. The kernel may do it together with the write, which makes the later call free.
        is_linked: bool,
    },
    /// As [`super::Disk::flush`].
    Flush,
}

/// An operation in progress. Dropping it does not cancel the operation.
pub enum Started {
    /// There was nothing to do.
    Done,
    /// It is in this thread's engine.
    Issued(Issued),
    /// It is anywhere else.
    Boxed(DiskFuture<()>),
}

/// A write or a flush in an engine.
pub struct Issued {
    pub(super) reply: Reply,
    pub(super) properties: Arc<DiskProperties>,
    pub(super) kind: Kind,
}

pub(super) enum Kind {
    /// A write, and the cache that it stays in.
    Write { offset: u64, length: u64, cache: Option<Arc<WriteCache>> },
    /// A flush that covers this many writes.
    Flush { writes: u64, cache: Arc<WriteCache> },
}

impl Request {
    /// `None` for a flush that has nothing to do.
    #[inline]
    pub(super) fn into_work(
        self,
        cache: &Arc<WriteCache>,
        properties: &DiskProperties,
    ) -> Option<(Work, Kind)> {
        let Self::Write { offset, pieces, is_linked } = self else {
            return Some((Work::Flush, Kind::Flush { writes: cache.unflushed()?, cache: cache.clone() }));
        };
        assert!(pieces.iter().all(|piece| is_block_aligned(piece)), "pieces must be whole, aligned blocks");
        let length = pieces.bytes() as u64;
        assert_transfer(properties, offset, length);
        let is_durable = cache.is_bypassed(length, is_linked);
        let kind = Kind::Write { offset, length, cache: (!is_durable).then(|| cache.clone()) };
        Some((Work::write(offset, pieces, is_durable), kind))
    }
}

impl Issued {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), DiskError>> {
        let error = |kind, operation, offset, length| DiskError {
            kind,
            operation,
            path: self.properties.path.clone(),
            offset,
            length,
        };
        self.reply.poll_unpin(context).map(|Finished { outcome, .. }| match &self.kind {
            Kind::Write { offset, length, cache } => outcome
                .map(|()| cache.iter().for_each(|cache| cache.note_write()))
                .map_err(|kind| error(kind, Operation::Write, *offset, *length)),
            Kind::Flush { writes, cache } => outcome
                .map(|()| cache.note_flush(*writes))
                .map_err(|kind| error(kind, Operation::Flush, 0, 0)),
        })
    }
}

impl Pieces {
    /// Their total length.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.iter().map(Bytes::len).sum()
    }
}

impl From<Vec<Bytes>> for Pieces {
    fn from(all: Vec<Bytes>) -> Self {
        let range = 0..all.len();
        Self(Arc::new(all), range)
    }
}

impl Deref for Pieces {
    type Target = [Bytes];

    #[inline]
    fn deref(&self) -> &[Bytes] {
        &self.0[self.1.clone()]
    }
}

impl Future for Started {
    type Output = Result<(), DiskError>;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Self::Done => Poll::Ready(Ok(())),
            Self::Issued(issued) => issued.poll(context),
            Self::Boxed(future) => future.poll_unpin(context),
        }
    }
}
