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

mod pressure;
mod sweep;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use gemel_base::signal::Signal;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_format::backlog::Backlog;
use gemel_store_api::StoreError;
use gemel_store_api::outlook::{Compression, CompressionUsage};

use crate::base::env::Env;
use crate::base::part;
use crate::services::compaction::Compaction;
use crate::services::relocation::Relocator;
use crate::state::contents::Contents;
use crate::state::space::Space;
use gemel_segments::Segments;
use pressure::Pressure;

part! {
    /// The owner of the volumes' settings and of the requests for a sweep.
    pub(crate) struct Compressor {
        /// Those that are not [`Compression::Never`].
        volumes: RefCell<BTreeMap<VolumeId, Compression>>,
        /// The request that no sweep has begun yet.
        requested: Cell<Option<Urgency>>,
        is_sweeping: Cell<bool>,
        /// Whether the current sweep was requested.
        is_urgent: Cell<bool>,
        /// Whether writes need the space that the current or the requested sweep frees.
        is_awaited: Cell<bool>,
        pressure: Pressure,
        is_started: Cell<bool>,
        cold_age: Cell<Option<Duration>>,
        wanted: Signal,
    }
    uses {
        env: Env, contents: RefCell<Contents>, segments: Segments, space: Space, compaction: Compaction,
        relocator: Relocator,
    }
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
    pub(crate) fn may_have_compressed(&self, volume: VolumeId) -> bool {
        self.volumes.borrow().contains_key(&volume)
    }

    /// Whether any volume of the cluster has been compressed since the pool was opened.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_started.get()
    }

    /// Records that a write was refused for lack of space.
    pub(crate) fn note_refusal(&self, is_from_peer: bool) {
        self.request(if is_from_peer { Urgency::ForResync } else { Urgency::Now });
        self.hurry();
    }

    /// Keeps the sweep from resting.
    fn hurry(&self) {
        if self.is_in_use() && !self.is_awaited.replace(true) {
            self.env.progress.notify();
        }
    }

    /// Wakes the sweep.
    pub(crate) fn wake(&self) {
        self.wanted.notify();
    }

    fn request(&self, urgency: Urgency) {
        if self.is_started.get() {
            self.requested.set(self.requested.get().max(Some(urgency)));
            self.wanted.notify();
        }
    }

    pub(crate) fn set_compression(self: &Rc<Self>, volume: VolumeId, compression: Compression) {
        let mut volumes = self.volumes.borrow_mut();
        if compression == Compression::Never {
            volumes.remove(&volume);
            return;
        }
        volumes.insert(volume, compression);
        if !self.env.array.is_read_only() && !self.is_started.replace(true) {
            self.env.wake_on_stop(&self.wanted);
            self.env.runtime.spawn(Box::pin(self.clone().run()));
        }
    }

    pub(crate) fn set_cold_age(&self, age: Duration) {
        self.cold_age.set(Some(age));
        self.wake();
    }

    pub(crate) fn begin_compressing(&self) {
        self.request(Urgency::Now);
    }

    pub(crate) async fn compress(&self) -> Result<(), StoreError> {
        self.begin_compressing();
        self.env.progress.until(|| !self.is_sweeping() || self.env.is_offline()).await;
        if self.env.is_offline() { Err(StoreError::Offline) } else { Ok(()) }
    }

    pub(crate) fn compression(&self) -> CompressionUsage {
        let (contents, volumes) = (self.contents.borrow(), self.volumes.borrow());
        let chosen = volumes.iter().filter(|(_, setting)| **setting == Compression::On);
        let pending = chosen.map(|(volume, _)| unexamined_blocks(&contents, *volume));
        CompressionUsage {
            saved_bytes: contents.saved_blocks(None) * BLOCK_SIZE as u64,
            pending_bytes: pending.sum::<u64>() * BLOCK_SIZE as u64,
            is_sweeping: self.is_sweeping(),
        }
    }

    fn is_sweeping(&self) -> bool {
        self.is_sweeping.get() || self.requested.get().is_some()
    }
}

/// An upper bound on the blocks of a volume that no sweep has examined.
fn unexamined_blocks(contents: &Contents, volume: VolumeId) -> u64 {
    let backlog =
        contents.volumes.get(&volume).map(|state| state.backlog.as_ref().map_or(u64::MAX, Backlog::blocks));
    backlog.unwrap_or(0).min(contents.plain_blocks(volume))
}
