//! Named failure scenarios of a single node, on simulated disks.

mod cache;
mod clones;
mod crashes;
mod expansion;
mod failed_disks;
mod identity;
mod peer_space;
mod pool;
mod random_writes;
mod read_errors;
mod rebuilds;
mod released;
mod replacement;
mod rig;
mod rollbacks;
mod sharing;
mod shrink;
mod slow_disks;
mod space;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use gemel_array::superblock::{COPY_OFFSETS, LogKey, SUPERBLOCK_BYTES, Uuid};
use gemel_array::{Array, ArrayError, DiskState, FormatOptions, OpenError, SegmentIndex, Slot};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::event::Event;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_disk::{Disk, DiskErrorKind, Operation};
use gemel_store::batch::{BatchHeader, BatchKind};
use gemel_store::segments::SegmentState;
use gemel_store::{IdleThreshold, PoolError, Store, StoreOptions};
use gemel_store_api::pool::RebuildPriority;
use gemel_store_api::space::SpaceRule;
use gemel_store_api::{BlockStore, BlockWrite, SnapshotStore, StoreError};
use gemel_store_sim::{Audit, RemoveDisk};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::fault::{Effect, Fault};
use gemel_testkit::medium::SimulatedMedium;

use rig::Rig;

const POOL: Uuid = Uuid([9; 16]);
const LOG_KEY: LogKey = LogKey([0x5e; 16]);
const VOLUME: VolumeId = VolumeId(1);
const SEGMENT_BYTES: u64 = 32 * BLOCK_SIZE as u64;
const DISK_BYTES: u64 = (1 << 20) + 48 * SEGMENT_BYTES;
const EIO: Effect = Effect::Fail(DiskErrorKind::Io(libc::EIO));
const _: () = assert!(COPY_OFFSETS[1] + SUPERBLOCK_BYTES as u64 <= 1 << 20);
