//! An encrypted disk: a [`Disk`] layered over another [`Disk`], below the RAID layer.
//!
//! Each disk has its own data key. The disk's encryption header (its [record]) holds that key, wrapped with the pool
//! key. Changing the pool key rewrites only the records. Destroying the records or the pool key makes the blocks
//! undecryptable. A tampered block decrypts to random bytes (`cipher`), so the checksums of the upper layers, which are
//! encrypted too, authenticate the data.
//!
//! A disk without a record looks blank to the upper layers, and nothing is written to it before their first write. A
//! rejected disk is therefore left unchanged. The record is durable before the first block is written.
//!
//! The record is written concurrently with the upper layers' data. If its flush fails, their data may have been lost,
//! so their next operation fails too.

pub mod cipher;
pub(crate) mod hctr2;
pub mod record;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{LocalBoxFuture, Shared};

use super::{Disk, DiskError, DiskErrorKind, DiskFuture, DiskProperties, Inspect, Operation, Prepare};
use cipher::{Cipher, DataKey};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::read_plan::PortableRead;
use gemel_base::units::BLOCK_SIZE;
use record::{
    DATA_START, KeyName, PoolKey, RECORD_BYTES, RECORD_OFFSETS, Record, RecordError, StoredRecord, WrapNonce,
};

pub struct EncryptedDisk {
    disk: Rc<dyn Disk>,
    properties: DiskProperties,
    cipher: Arc<Cipher>,
    key: DataKey,
    found: Rc<RefCell<StoredRecord>>,
    is_recorded: Rc<Cell<bool>>,
    /// The write of the first record, once a data write has triggered it.
    recording: RefCell<Option<Recording>>,
    /// The latest update of the record. It continues even if its caller stops waiting.
    change: Rc<RefCell<Option<Recording>>>,
    buffers: BufferPool,
}

type Recording = Shared<LocalBoxFuture<'static, Result<(), DiskError>>>;

/// The parameters of a newly encrypted disk.
pub struct InitialKey {
    /// The generation of its first record: greater than that of any record on the disk.
    pub generation: u64,
    pub key: DataKey,
    /// The nonce for wrapping the key.
    pub nonce: WrapNonce,
    /// As in [`Record::was_blank`].
    pub was_blank: bool,
}

/// Reads the record of a disk.
///
/// # Errors
/// If one copy is unreadable and no other copy contains a record.
pub async fn read_record(disk: &Rc<dyn Disk>) -> Result<Result<StoredRecord, RecordError>, DiskError> {
    let (mut copies, mut unreadable) = (Vec::new(), None);
    for offset in offsets_on(disk) {
        match disk.read(offset, AlignedBuf::zeroed(RECORD_BYTES)).await {
            Ok(copy) => copies.push(copy),
            Err(error) => unreadable = Some(error),
        }
    }
    let copies: Vec<&[u8]> = copies.iter().map(|copy| &copy[..]).collect();
    match (StoredRecord::among(&copies), unreadable) {
        (Err(RecordError::None), Some(error)) => Err(error),
        (found, _) => Ok(found),
    }
}

/// Destroys the records of a disk, so that its blocks can never be decrypted again.
///
/// # Errors
/// If a copy could not be destroyed.
pub async fn erase(disk: &Rc<dyn Disk>) -> Result<(), DiskError> {
    let mut erased = Ok(());
    for offset in offsets_on(disk) {
        let written = disk.write(offset, vec![AlignedBuf::zeroed(RECORD_BYTES).freeze()]).await;
        erased = erased.and(written);
    }
    disk.flush().await.and(erased)
}

/// The offsets of the copies of the record that fit on the disk.
fn offsets_on(disk: &Rc<dyn Disk>) -> impl Iterator<Item = u64> + use<> {
    let end = disk.properties().size_bytes;
    RECORD_OFFSETS.into_iter().filter(move |offset| offset + RECORD_BYTES as u64 <= end)
}

impl EncryptedDisk {
    /// Opens a disk that has a record. `data` is the key unwrapped from that record.
    pub fn existing(disk: Rc<dyn Disk>, found: StoredRecord, data: DataKey, buffers: BufferPool) -> Self {
        Self::new(disk, found, data, true, buffers)
    }

    /// A disk that gets its record on the first write.
    pub fn fresh(disk: Rc<dyn Disk>, pool: &PoolKey, fresh: &InitialKey, buffers: BufferPool) -> Self {
        let record = Record::wrap(fresh.generation, pool, &fresh.key, fresh.nonce, fresh.was_blank);
        Self::new(disk, StoredRecord { record, is_in_both: true }, fresh.key.clone(), false, buffers)
    }

    fn new(
        disk: Rc<dyn Disk>,
        found: StoredRecord,
        key: DataKey,
        is_recorded: bool,
        buffers: BufferPool,
    ) -> Self {
        let mut properties = disk.properties().clone();
        properties.size_bytes = properties.size_bytes.saturating_sub(DATA_START);
        properties.is_encrypted = true;
        Self {
            disk,
            properties,
            cipher: Arc::new(Cipher::new(&key)),
            key,
            found: Rc::new(RefCell::new(found)),
            is_recorded: Rc::new(Cell::new(is_recorded)),
            recording: RefCell::default(),
            change: Rc::default(),
            buffers,
        }
    }

    pub fn record(&self) -> Record {
        self.found.borrow().record.clone()
    }

    /// Whether both copies of the record are wrapped with this key, or will be.
    pub fn is_under(&self, key: KeyName) -> bool {
        let found = self.found.borrow();
        found.is_in_both && found.record.key == key
    }

    /// Rewraps the data key with another pool key, or with the same one. A power failure leaves either the old record
    /// or the new one.
    ///
    /// # Errors
    /// If a copy cannot be written; both keys must then be kept. A failed flush also fails the disk's next write and
    /// flush, unless the cause was lack of space.
    pub async fn rewrap(&self, pool: &PoolKey, nonce: WrapNonce) -> Result<(), DiskError> {
        settled(self.change.clone()).await?;
        let recording = self.recording.borrow().clone();
        if let Some(recording) = recording {
            recording.await?;
        }
        let Record { generation, was_blank, .. } = self.record();
        let record = Record::wrap(generation + 1, pool, &self.key, nonce, was_blank);
        let (disk, found, is_recorded) = (self.disk.clone(), self.found.clone(), self.is_recorded.get());
        let change = async move {
            if is_recorded {
                write_record(disk, record.clone()).await?;
            }
            found.replace(StoredRecord { record, is_in_both: true });
            Ok(())
        };
        let change = change.boxed_local().shared();
        self.change.replace(Some(change.clone()));
        change.await
    }

    /// The error of a failed record update, if that error may have affected other writes.
    fn failure(&self) -> Option<DiskError> {
        let change = self.change.borrow();
        change.as_ref()?.peek()?.clone().err().filter(may_have_lost_writes)
    }

    /// Completes when the disk has its record.
    fn recorded(&self) -> Recording {
        let begin = || {
            let (disk, record, is_recorded) = (self.disk.clone(), self.record(), self.is_recorded.clone());
            let write = async move {
                write_record(disk, record).await?;
                is_recorded.set(true);
                Ok(())
            };
            write.boxed_local().shared()
        };
        let mut recording = self.recording.borrow_mut();
        // After a failure, the next write starts it again. The upper layers decide whether there is a next write.
        recording.take_if(|recording| matches!(recording.peek(), Some(Err(_))));
        recording.get_or_insert_with(begin).clone()
    }
}

/// Encrypts a copy of `data`, which goes to `offset`.
fn encrypt(cipher: &Cipher, buffers: &BufferPool, offset: u64, data: &[Bytes]) -> Vec<Bytes> {
    let mut buffer = buffers.get(data.iter().map(Bytes::len).sum());
    let (mut rest, mut block) = (&mut buffer[..], offset / BLOCK_SIZE as u64);
    for piece in data {
        let (part, others) = rest.split_at_mut(piece.len());
        part.copy_from_slice(piece);
        cipher.conceal(block, part);
        (rest, block) = (others, block + (piece.len() / BLOCK_SIZE) as u64);
    }
    vec![buffer.freeze()]
}

/// Completes when no record update is in progress.
async fn settled(change: Rc<RefCell<Option<Recording>>>) -> Result<(), DiskError> {
    let under_way = change.borrow().clone();
    match under_way {
        Some(change) => {
            change.await.or_else(|error| if may_have_lost_writes(&error) { Err(error) } else { Ok(()) })
        }
        None => Ok(()),
    }
}

/// Whether an error means that other unflushed writes may have been lost. A failed write of one copy of the record
/// affects nothing else.
fn may_have_lost_writes(error: &DiskError) -> bool {
    error.operation == Operation::Flush && error.kind != DiskErrorKind::NoSpace
}

async fn write_record(disk: Rc<dyn Disk>, record: Record) -> Result<(), DiskError> {
    for offset in RECORD_OFFSETS {
        disk.write(offset, vec![record.encode().freeze()]).await?;
        disk.flush().await?;
    }
    Ok(())
}

impl Disk for EncryptedDisk {
    fn properties(&self) -> &DiskProperties {
        &self.properties
    }

    fn read(&self, offset: u64, buffer: AlignedBuf) -> DiskFuture<AlignedBuf> {
        let reading = self.read_inspected(offset, buffer, Box::new(|_| true));
        Box::pin(async move { Ok(reading.await?.0) })
    }

    fn read_inspected(
        &self,
        offset: u64,
        mut buffer: AlignedBuf,
        inspect: Inspect,
    ) -> DiskFuture<(AlignedBuf, bool)> {
        if !self.is_recorded.get() {
            buffer.fill(0);
            let is_good = inspect(&mut buffer);
            return Box::pin(async move { Ok((buffer, is_good)) });
        }
        let cipher = self.cipher.clone();
        let decrypt = move |data: &mut [u8]| {
            cipher.reveal(offset / BLOCK_SIZE as u64, data);
            inspect(data)
        };
        self.disk.read_inspected(offset + DATA_START, buffer, Box::new(decrypt))
    }

    fn read_gathered(
        &self,
        ranges: Vec<(u64, usize)>,
        buffers: BufferPool,
        inspect: Inspect,
    ) -> DiskFuture<(AlignedBuf, bool)> {
        if !self.is_recorded.get() {
            return self.read_inspected(
                0,
                buffers.get(ranges.iter().map(|(_, length)| length).sum()),
                inspect,
            );
        }
        let stored = ranges.iter().map(|(offset, length)| (offset + DATA_START, *length)).collect();
        let cipher = self.cipher.clone();
        let decrypt = move |data: &mut [u8]| {
            let mut done = 0;
            for (offset, length) in ranges {
                cipher.reveal(offset / BLOCK_SIZE as u64, &mut data[done..][..length]);
                done += length;
            }
            inspect(data)
        };
        self.disk.read_gathered(stored, buffers, Box::new(decrypt))
    }

    fn portable_read(&self, offset: u64) -> Option<PortableRead> {
        let read = self.disk.portable_read(offset + DATA_START).filter(|_| self.is_recorded.get())?;
        let cipher = self.cipher.clone();
        Some(PortableRead::new(move |buffer| async move {
            let mut data = read.start(buffer).await?;
            cipher.reveal(offset / BLOCK_SIZE as u64, &mut data);
            Some(data)
        }))
    }

    fn write(&self, offset: u64, data: Vec<Bytes>) -> DiskFuture<()> {
        self.write_prepared(offset, data.iter().map(Bytes::len).sum(), Box::new(|| data))
    }

    fn write_prepared(&self, offset: u64, length: usize, prepare: Prepare) -> DiskFuture<()> {
        if let Some(error) = self.failure() {
            return Box::pin(async { Err(error) });
        }
        let (cipher, buffers) = (self.cipher.clone(), self.buffers.clone());
        let prepare = Box::new(move || encrypt(&cipher, &buffers, offset, &prepare()));
        if self.is_recorded.get() {
            return self.disk.write_prepared(offset + DATA_START, length, prepare);
        }
        let (disk, recorded) = (self.disk.clone(), self.recorded());
        Box::pin(async move {
            recorded.await?;
            disk.write_prepared(offset + DATA_START, length, prepare).await
        })
    }

    fn flush(&self) -> DiskFuture<()> {
        let (flushing, change) = (self.disk.flush(), self.change.clone());
        Box::pin(async move {
            flushing.await?;
            // Checked after the flush: of two concurrent flushes, only one may report the lost writes.
            settled(change).await
        })
    }

    fn grown(&self) -> Option<Rc<dyn Disk>> {
        let (found, key) = (self.found.borrow().clone(), self.key.clone());
        let grown = Self::new(self.disk.grown()?, found, key, true, self.buffers.clone());
        let grown = Self { found: self.found.clone(), change: self.change.clone(), ..grown };
        self.is_recorded.get().then(|| Rc::new(grown) as _)
    }

    fn discard(&self, offset: u64, length: u64) -> DiskFuture<()> {
        if !self.is_recorded.get() {
            return Box::pin(async { Ok(()) });
        }
        self.disk.discard(offset + DATA_START, length)
    }
}
