//! The data plane's view of a disk: each operation goes to the ordering thread's engine or to an I/O thread's.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;

use super::blocking::ClosedElsewhere;
use super::driver::{self, Kick};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::read_plan::PortableRead;
use gemel_disk::engine::{is_flushed, read_shared, start_shared};
use gemel_disk::started::{Request, Started, dispatched};
use gemel_disk::{Disk, DiskFuture, DiskProperties, Engine, EnginePreference, Inspect, Prepare, SharedDisk};
use gemel_threads::IoThreads;

/// Gives the calling I/O thread an engine. It never busy-polls, because it gets work only in batches.
pub(super) fn start_engine(preference: EnginePreference) -> std::io::Result<()> {
    let engine = Engine::start(preference).map_err(std::io::Error::other)?;
    driver::spawn(engine, Duration::ZERO);
    Ok(())
}

/// A disk whose operations wake the driver, or run on an I/O thread.
pub struct DrivenDisk {
    disk: Rc<dyn Disk>,
    kick: Kick,
    /// Whether `kick` drives the engine of the thread.
    is_on_own_engine: bool,
    threads: IoThreads,
    /// Each operation on an I/O thread holds a reference.
    shared: Option<Arc<SharedDisk>>,
    /// Dropped last, so that it is the one to close the file.
    _file: ClosedElsewhere<SharedDisk>,
}

impl DrivenDisk {
    /// Wraps `disk` so that its operations trigger `kick`, or go to the calling thread's I/O threads.
    pub fn new(disk: Rc<dyn Disk>, kick: Kick) -> Self {
        let (shared, file) = (disk.shared().map(Arc::new), ClosedElsewhere(disk.shared()));
        let (is_on_own_engine, threads) = (driver::drives_own_engine(&kick), IoThreads::current());
        Self { disk, kick, is_on_own_engine, threads, shared, _file: file }
    }

    /// The disk for one operation on another thread, unless it has too many.
    fn share(&self) -> Option<Arc<SharedDisk>> {
        self.shared.as_ref().filter(|shared| Arc::strong_count(shared) <= MAX_OFFLOADED).cloned()
    }

    /// Issues the operation of `bytes` bytes that `start` begins.
    fn issue<T: Send + 'static>(
        &self,
        bytes: usize,
        start: impl FnOnce(&dyn Disk) -> DiskFuture<T> + Send + 'static,
    ) -> DiskFuture<T> {
        let Some(shared) = self.threads.offloads(bytes).then(|| self.share()).flatten() else {
            self.kick.kick();
            return start(&*self.disk);
        };
        Box::pin(self.threads.pick(bytes).call(bytes, move || {
            let operation = driver::on_own_engine(|engine| start(&SharedDisk::clone(&shared).on(engine)));
            let operation = operation.expect("every I/O thread has an engine");
            async move {
                let result = operation.await;
                drop(shared);
                result
            }
        }))
    }
}

impl Disk for DrivenDisk {
    fn properties(&self) -> &DiskProperties {
        self.disk.properties()
    }

    fn read(&self, offset: u64, buffer: AlignedBuf) -> DiskFuture<AlignedBuf> {
        self.issue(buffer.len(), move |disk| disk.read(offset, buffer))
    }

    fn read_inspected(
        &self,
        offset: u64,
        buffer: AlignedBuf,
        inspect: Inspect,
    ) -> DiskFuture<(AlignedBuf, bool)> {
        self.issue(buffer.len(), move |disk| disk.read_inspected(offset, buffer, inspect))
    }

    fn read_gathered(
        &self,
        ranges: Vec<(u64, usize)>,
        buffers: BufferPool,
        inspect: Inspect,
    ) -> DiskFuture<(AlignedBuf, bool)> {
        let bytes = ranges.iter().map(|(_, length)| length + READ_COST_BYTES).sum();
        self.issue(bytes, move |disk| disk.read_gathered(ranges, buffers, inspect))
    }

    fn portable_read(&self, offset: u64) -> Option<PortableRead> {
        let shared = self.share()?;
        Some(PortableRead::new(move |buffer| {
            let mut reading = driver::on_own_engine(|engine| read_shared(shared, engine, offset, buffer));
            poll_fn(move |context| {
                reading.as_mut().map_or(Poll::Ready(None), |reading| reading.poll_unpin(context))
            })
        }))
    }

    fn write(&self, offset: u64, data: Vec<Bytes>) -> DiskFuture<()> {
        self.issue(data.iter().map(Bytes::len).sum(), move |disk| disk.write(offset, data))
    }

    fn write_prepared(&self, offset: u64, length: usize, prepare: Prepare) -> DiskFuture<()> {
        self.issue(length, move |disk| disk.write(offset, prepare()))
    }

    fn flush(&self) -> DiskFuture<()> {
        if self.shared.as_deref().is_some_and(is_flushed) {
            return Box::pin(poll_fn(|_| Poll::Ready(Ok(()))));
        }
        self.issue(0, |disk| disk.flush())
    }

    fn shared(&self) -> Option<SharedDisk> {
        let shared = self.shared.as_deref().filter(|_| self.is_on_own_engine)?;
        Some(dispatched(shared.clone(), dispatch))
    }

    fn grown(&self) -> Option<Rc<dyn Disk>> {
        Some(Rc::new(Self::new(self.disk.grown()?, self.kick.clone())))
    }

    fn discard(&self, offset: u64, length: u64) -> DiskFuture<()> {
        self.kick.kick();
        self.disk.discard(offset, length)
    }
}

/// Starts a write of a stripe or a flush. The batches in flight limit their number.
fn dispatch(disk: SharedDisk, request: Request) -> Started {
    let bytes = match &request {
        Request::Write { pieces, .. } => pieces.bytes(),
        Request::Flush if is_flushed(&disk) => return Started::Done,
        Request::Flush => 0,
    };
    let start = move || {
        driver::on_own_engine(|engine| start_shared(disk, engine, request)).expect("the thread has an engine")
    };
    let threads = IoThreads::current();
    if threads.offloads(bytes) {
        Started::Boxed(Box::pin(threads.pick(bytes).call(bytes, start)))
    } else {
        start()
    }
}

/// Maximum operations of one disk on I/O threads. Further ones wait in the ordering thread's engine, so that a hung
/// disk cannot fill the I/O threads' rings.
const MAX_OFFLOADED: usize = 256;

/// Starting and completing a read takes as long as moving this many bytes.
const READ_COST_BYTES: usize = 16 << 10;
