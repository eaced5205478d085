//! Compression: a sweep moves the cold blocks of chosen volumes in compressed form.
//!
//! Hosts always write plain blocks, and checksums, the cache and the mirror see only those. Each block is compressed alone
//! (`frame`), and takes whole sectors, which its location names. A batch packs such blocks into pages, and lists them in a
//! directory (`pack`).
//!
//! Invariants:
//! - A block that is moved again keeps its frame. So cleaning needs only the space that is counted, and the sectors that a batch
//!   skips at the end of each column.
//! - Overwriting a compressed block needs new space, like overwriting one that a snapshot keeps.

mod backlog;
pub(crate) mod frame;
pub(crate) mod pack;
pub(crate) mod pressure;
pub(crate) mod read;
mod row_locks;
mod sweep;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use gemel_base::signal::Signal;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_store_api::StoreError;
use gemel_store_api::outlook::{Compression, CompressionUsage};

use super::contents::Contents;
use super::pool::Store;
use super::shared::Shared;

pub(crate) use backlog::Backlog;
pub(crate) use row_locks::RowLocks;

/// The owner of the volumes' settings and of the requests for a sweep.
#[derive(Default)]
pub(super) struct Compressor {
    /// Those that are not [`Compression::Never`].
    volumes: RefCell<BTreeMap<VolumeId, Compression>>,
    /// The request that no sweep has begun yet.
    requested: Cell<Option<Urgency>>,
    is_sweeping: Cell<bool>,
    /// Whether the current sweep was requested.
    is_urgent: Cell<bool>,
    pressure: pressure::Pressure,
    is_started: Cell<bool>,
    cold_age: Cell<Option<Duration>>,
    wanted: Signal,
}

/// Why blocks are compressed before they are cold.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// An administrator has asked, or space is needed.
    Now,
    /// The other node's data was refused.
    ForResync,
}

impl Compressor {
    /// Whether a volume may have compressed blocks on either node.
    pub(super) fn may_have_compressed(&self, volume: VolumeId) -> bool {
        self.volumes.borrow().contains_key(&volume)
    }

    /// Whether any volume of the cluster has been compressed since the pool was opened.
    pub(super) fn is_in_use(&self) -> bool {
        self.is_started.get()
    }

    /// Records that a write was refused for lack of space.
    pub(super) fn note_refusal(&self, is_from_peer: bool) {
        self.request(if is_from_peer { Urgency::ForResync } else { Urgency::Now });
    }

    /// Wakes the sweep, so that it notices that the store has stopped.
    pub(super) fn wake(&self) {
        self.wanted.notify();
    }

    fn request(&self, urgency: Urgency) {
        if self.is_started.get() {
            self.requested.set(self.requested.get().max(Some(urgency)));
            self.wanted.notify();
        }
    }
}

#[doc(hidden)]
impl Store {
    /// Sets whether a volume's cold blocks are compressed. The setting is not stored on disk. Earlier releases cannot open a pool
    /// in which it has taken effect, so it does only while [`Store::allow_dense_format`] allows that.
    pub fn set_compression(&self, volume: VolumeId, compression: Compression) {
        let (shared, mut volumes) = (self.shared(), self.shared().compressor.volumes.borrow_mut());
        if compression == Compression::Never {
            volumes.remove(&volume);
            return;
        }
        volumes.insert(volume, compression);
        if !shared.array.is_read_only() && !shared.compressor.is_started.replace(true) {
            shared.runtime.spawn(Box::pin(sweep::run(shared.clone())));
        }
    }

    /// Sets how long a block must stay unchanged before it is compressed. The default is an hour.
    pub fn set_cold_age(&self, age: Duration) {
        self.shared().compressor.cold_age.set(Some(age));
        self.shared().compressor.wake();
    }

    /// Starts a sweep over all blocks that have not been examined, cold or not.
    pub fn begin_compressing(&self) {
        self.shared().compressor.request(Urgency::Now);
    }

    /// The same, and completes when the savings count.
    ///
    /// # Errors
    /// If the pool is offline.
    pub async fn compress(&self) -> Result<(), StoreError> {
        self.begin_compressing();
        self.shared().progress.until(|| !is_sweeping(self.shared()) || self.is_offline()).await;
        if self.is_offline() { Err(StoreError::Offline) } else { Ok(()) }
    }

    /// What the pool lacks to have `free_bytes` free, beyond what compression is about to free.
    #[must_use]
    pub fn shortage_bytes(&self, free_bytes: u64) -> u64 {
        let lacking = free_bytes.saturating_sub(self.shared().space.headroom().free_bytes);
        lacking.min(pressure::free(self.shared(), lacking.div_ceil(BLOCK_SIZE as u64)) * BLOCK_SIZE as u64)
    }

    /// Whether the pool is compressing data to free space, or about to.
    #[must_use]
    pub fn is_freeing_space(&self) -> bool {
        pressure::is_about_to_free(self.shared())
    }

    /// Whether this pool or the peer's is.
    #[must_use]
    pub fn is_either_freeing_space(&self) -> bool {
        self.is_freeing_space() || self.shared().space.peer.is_compressing.get()
    }

    /// Sets whether the peer's pool is.
    pub fn set_peer_freeing_space(&self, is_freeing: bool) {
        self.shared().space.peer.is_compressing.set(is_freeing);
    }

    /// What compression has achieved.
    #[must_use]
    pub fn compression(&self) -> CompressionUsage {
        let (contents, volumes) =
            (self.shared().contents.borrow(), self.shared().compressor.volumes.borrow());
        let chosen = volumes.iter().filter(|(_, own)| **own == Compression::On);
        let pending = chosen.map(|(volume, _)| unexamined_blocks(&contents, *volume));
        CompressionUsage {
            saved_bytes: contents.saved_blocks(None) * BLOCK_SIZE as u64,
            pending_bytes: pending.sum::<u64>() * BLOCK_SIZE as u64,
            is_sweeping: is_sweeping(self.shared()),
        }
    }

    /// [`Store::volume_saved_bytes`] of each volume that has any.
    #[must_use]
    pub fn saved_bytes_by_volume(&self) -> BTreeMap<VolumeId, u64> {
        let contents = self.shared().contents.borrow();
        let each = contents.volumes.keys().map(|volume| (*volume, self.volume_saved_bytes(*volume)));
        each.filter(|(_, bytes)| *bytes > 0).collect()
    }

    /// The space that compression has freed of what [`Store::volume_used_bytes`] and [`Store::volume_snapshot_bytes`] count.
    #[must_use]
    pub fn volume_saved_bytes(&self, volume: VolumeId) -> u64 {
        self.shared().contents.borrow().saved_blocks(Some(volume)) * BLOCK_SIZE as u64
    }
}

fn is_sweeping(shared: &Shared) -> bool {
    shared.compressor.is_sweeping.get() || shared.compressor.requested.get().is_some()
}

/// An upper bound on the blocks of a volume that no sweep has examined.
fn unexamined_blocks(contents: &Contents, volume: VolumeId) -> u64 {
    let backlog =
        contents.volumes.get(&volume).map(|state| state.backlog.as_ref().map_or(u64::MAX, Backlog::blocks));
    backlog.unwrap_or(0).min(contents.plain_blocks(volume))
}
