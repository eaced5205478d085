//! Assembles the pool as a start would, for `gemeld check-config` and for a node whose pool is offline.
//!
//! Guarantees: the disks are neither changed nor locked, so the service may be running. Only their headers are read: damage
//! in the log or the map is not found.
#![expect(clippy::disallowed_methods, reason = "its thread serves no hosts")]

use std::collections::BTreeSet;
use std::fs::File;
use std::future::ready;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bytes::Bytes;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::discovery::why_foreign;
use super::disk_pool::with_hint;
use super::disk_registry::{DiskRegistry, RegistryContents};
use super::encryption::{Encryption, Refusal};
use super::runtime::TokioRuntime;
use super::{ownership, start_engine};
use gemel_array::{
    Array, Geometry, OpenError, Presence, Tier, find_lost, is_complete, pool_of, presence, read_hints,
};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::state::ControlState;
use gemel_disk::{Disk, DiskError, DiskErrorKind, DiskFuture, DiskProperties, Operation};
use gemel_message::message;
use gemel_node::config::Config;

/// What would keep the service from starting.
type Failure = Box<dyn std::error::Error>;

/// Checks the disk engine, the keys and the disks. `state` is the saved control state, if it is known.
pub async fn run(
    config: &Config,
    state: Option<&ControlState>,
    warnings: &mut Vec<String>,
) -> Result<(), Failure> {
    start_engine(config)?;
    let (registry, buffers) = (DiskRegistry::open(&config.state_dir)?, BufferPool::new(0));
    let (known, encryption) =
        (registry.pages(), Encryption::load(config.pool.key_file.as_deref(), buffers.clone())?);
    let disks = find_disks(config, &known, &encryption, warnings).await?;
    let (runtime, events) = (TokioRuntime::start(), gemel_base::event::discard());
    let (array, found) = match Array::open_accepting(
        (disks.clone(), known.accepts_older_pool),
        runtime,
        buffers,
        events,
    )
    .await
    {
        Ok(opened) => opened,
        Err(error) => {
            let is_expected = match error {
                // The installation is not complete.
                OpenError::NoPool(_) => known.pool.is_none(),
                // The pool will be recreated from the other node.
                _ => config.pair.is_some() && matches!(find_lost(&disks, &[]).await, Ok(Some(_))),
            };
            let error = with_hint(&error, config, &disks).await;
            warnings.extend(is_expected.then(|| error.to_string()));
            return if is_expected { Ok(()) } else { Err(error.into()) };
        }
    };
    let unused = found.unused.iter().filter(|(path, _)| !known.spares.contains(&PathBuf::from(path)));
    warnings.extend(unused.map(|(path, reason)| message!("pool-disk-not-used", path, reason).to_string()));
    if !found.missing.is_empty() {
        warnings.push(format!("the pool would start without {} of its disks", found.missing.len()));
    }
    if config.pool.has_double_parity() && !array.has_double_parity(Tier::Capacity) {
        warnings.push(message!("pool-parity-not-as-configured").to_string());
    }
    match (state, array.owner()) {
        (Some(state), _) => warnings.extend(
            ownership::compare(&array, &registry, config, state)?.staleness.map(|why| why.to_string()),
        ),
        (None, Some(owner))
            if owner.node != config.node.as_str() || owner.cluster != config.cluster.as_str() =>
        {
            return Err(
                format!("the disks belong to node {} of cluster {}", owner.node, owner.cluster).into()
            );
        }
        (None, _) if array.is_paired() && config.pair.is_none() && !known.accepts_older_pool => {
            return Err(ownership::needs_pair(config).into());
        }
        _ => {}
    }
    Ok(())
}

/// Whether a start would open the pool, which is offline, on disks that take writes. This blocks for as long as a disk does.
pub fn would_start(config: &Config, state: &ControlState) -> bool {
    let check = async || -> Result<(), Failure> {
        let (registry, buffers) = (DiskRegistry::open(&config.state_dir)?, BufferPool::new(0));
        let (known, mut writable) = (registry.pages(), Vec::new());
        let encryption = Encryption::load(config.pool.key_file.as_deref(), buffers.clone())?;
        for disk in find_disks(config, &known, &encryption, &mut Vec::new()).await? {
            let pool = pool_of(&disk).await.map(|pool| pool.to_string());
            let is_ours = pool.is_some() && pool == known.pool.as_ref().map(|seen| seen.id.clone());
            if !is_ours || rewrite_unused_block(Path::new(&disk.properties().path)).is_ok() {
                writable.push(disk);
            }
        }
        let (runtime, events) = (TokioRuntime::start(), gemel_base::event::discard());
        let (array, _) = Array::open(writable, runtime, buffers, events).await?;
        ownership::compare(&array, &registry, config, state)?;
        Ok(())
    };
    gemel_threads::event_loop()
        .is_ok_and(|runtime| tokio::task::LocalSet::new().block_on(&runtime, check()).is_ok())
}

/// Reads a block that neither a pool nor an encryption header uses, and writes it back.
fn rewrite_unused_block(path: &Path) -> io::Result<()> {
    let (file, mut block) = (open_file(path, OFlags::RDWR)?, AlignedBuf::zeroed(BLOCK_SIZE));
    let offset = Geometry::RESERVED_BYTES - BLOCK_SIZE as u64;
    file.read_exact_at(&mut block, offset)?;
    file.write_all_at(&block, offset)?;
    file.sync_data()
}

fn open_file(path: &Path, access: OFlags) -> io::Result<File> {
    let flags = match path.metadata()?.file_type() {
        kind if kind.is_file() => OFlags::empty(),
        // The service writes past the page cache.
        kind if kind.is_block_device() => OFlags::DIRECT,
        kind if kind.is_dir() => return Err(io::Error::other("is a directory")),
        _ => return Err(io::Error::other("is neither a block device nor a regular file")),
    };
    Ok(File::from(rustix::fs::open(path, access | OFlags::CLOEXEC | flags, Mode::empty())?))
}

/// The disks that [`Discovery`](super::discovery::Discovery) would pass to the array.
async fn find_disks(
    config: &Config,
    known: &RegistryContents,
    encryption: &Encryption,
    warnings: &mut Vec<String>,
) -> Result<Vec<Rc<dyn Disk>>, Failure> {
    let (mut disks, mut foreign, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
    let mut locked = Vec::<String>::new();
    for path in known.expected(&config.pool) {
        let name = path.display();
        seen.extend(path.canonicalize());
        match InspectedDisk::open(&path) {
            Ok(disk) => match encryption.open(disk).await {
                Ok(disk) => match why_foreign(&disk, known).await {
                    Some(_) => foreign.push(disk),
                    None => disks.push(disk),
                },
                Err(refusal @ Refusal::Damaged { .. }) => warnings.push(refusal.to_string()),
                Err(refusal) => locked.push(refusal.to_string()),
            },
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound => warnings.push(format!("disk {name} does not exist")),
                io::ErrorKind::Other => locked.push(format!("disk {name} {error}")),
                _ => warnings.push(format!("cannot read disk {name}: {error}")),
            },
        }
    }
    let mut pools = Vec::from_iter(known.pool.iter().map(|pool| pool.id.clone()));
    let mut others = [&known.spares[..], &known.optional].concat();
    for disk in disks.iter().chain(&foreign) {
        pools.extend(pool_of(disk).await.map(|pool| pool.to_string()));
        others.extend(read_hints(disk).await.into_iter().map(PathBuf::from));
    }
    for path in others.iter().filter(|path| path.canonicalize().is_ok_and(|path| seen.insert(path))) {
        if presence(&disks).await < Presence::Degraded
            && let Ok(disk) = InspectedDisk::open(path)
            && let Ok(disk) = encryption.open(disk).await
            && pool_of(&disk).await.is_some_and(|pool| pools.contains(&pool.to_string()))
        {
            disks.push(disk);
        }
    }
    if !locked.is_empty() && presence(&disks).await != Presence::Degraded {
        return Err(locked.swap_remove(0).into());
    }
    warnings.append(&mut locked);
    if !is_complete(&disks).await {
        disks.append(&mut foreign);
    }
    Ok(disks)
}

/// A disk that is open for reading, and that the service may be using.
struct InspectedDisk {
    file: File,
    properties: DiskProperties,
}

impl InspectedDisk {
    fn open(path: &Path) -> io::Result<Rc<dyn Disk>> {
        let mut file = open_file(path, OFlags::RDONLY)?;
        let size_bytes = file.seek(SeekFrom::End(0))? / BLOCK_SIZE as u64 * BLOCK_SIZE as u64;
        let path = path.display().to_string();
        Ok(Rc::new(Self {
            file,
            properties: DiskProperties { path, size_bytes, flush_group: None, is_encrypted: false },
        }))
    }

    fn failed<T: 'static>(
        &self,
        operation: Operation,
        errno: Errno,
        offset: u64,
        length: u64,
    ) -> DiskFuture<T> {
        let (kind, path) = (DiskErrorKind::Io(errno.raw_os_error()), self.properties.path.clone());
        Box::pin(ready(Err(DiskError { kind, operation, path, offset, length })))
    }
}

impl Disk for InspectedDisk {
    fn properties(&self) -> &DiskProperties {
        &self.properties
    }

    fn read(&self, offset: u64, mut buffer: AlignedBuf) -> DiskFuture<AlignedBuf> {
        match self.file.read_exact_at(&mut buffer, offset).map_err(|error| Errno::from_io_error(&error)) {
            Ok(()) => Box::pin(ready(Ok(buffer))),
            Err(errno) => {
                self.failed(Operation::Read, errno.unwrap_or(Errno::IO), offset, buffer.len() as u64)
            }
        }
    }

    fn write(&self, offset: u64, data: Vec<Bytes>) -> DiskFuture<()> {
        self.failed(Operation::Write, Errno::ROFS, offset, data.iter().map(|piece| piece.len() as u64).sum())
    }

    fn flush(&self) -> DiskFuture<()> {
        Box::pin(ready(Ok(())))
    }

    fn discard(&self, offset: u64, length: u64) -> DiskFuture<()> {
        self.failed(Operation::Discard, Errno::ROFS, offset, length)
    }
}
