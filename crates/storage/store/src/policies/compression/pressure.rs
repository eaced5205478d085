//! Compression before blocks are cold: for long copies, and when space is low.
//!
//! Guarantees: space that is expected from compression is being freed. The expectation ends when a sweep finds nothing to
//! compress, so a pool that is really full refuses writes and sheds data as without compression.
//!
//! A volume whose compression was turned off is swept only if copies or the other node show that its data had that form.

use std::cell::{Cell, LazyCell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use gemel_array::mutant::{self, Mutant};
use gemel_base::runtime::Instant;
use gemel_base::units::VolumeId;
use gemel_store_api::outlook::{Compression, CopyTarget};

use super::{Compressor, Urgency, unexamined_blocks};

/// What has been written, and what sweeps have made of it.
#[derive(Default)]
pub(super) struct Pressure {
    /// The blocks that each volume has received from copies since its last sweep.
    pub(super) copied: RefCell<BTreeMap<VolumeId, u64>>,
    /// Blocks written since the last [`Compressor::review`].
    written: Cell<u64>,
    /// Examined blocks whose space a merge would correct.
    pub(super) unmerged: Cell<u64>,
    /// The blocks examined since the last one that got smaller.
    incompressible: Cell<u64>,
    /// Whether the current sweep has compressed any block.
    has_gained: Cell<bool>,
    /// If the last urgent sweep gained nothing: the used blocks at its start, and the time of its end.
    futile: Cell<Option<(u64, Instant)>>,
}

impl Pressure {
    pub(super) fn copied_blocks(&self, volume: VolumeId) -> u64 {
        self.copied.borrow().get(&volume).copied().unwrap_or(0)
    }

    pub(super) fn note_examined(&self, examined: u64, compressed: u64) {
        self.incompressible.update(|count| if compressed == 0 { count + examined } else { 0 });
        self.has_gained.update(|has_gained| has_gained || compressed > 0);
    }

    /// Records the end of a sweep, with the used blocks before and after it.
    pub(super) fn note_sweep(&self, is_urgent: bool, [before, after]: [u64; 2], now: Instant) {
        let is_futile = !self.has_gained.take() && after >= before;
        if is_urgent {
            self.futile.set(is_futile.then_some((before, now)));
        }
        self.incompressible.take();
    }

    fn is_hopeful(&self, used_blocks: u64, now: Instant) -> bool {
        self.incompressible.get() < MAX_INCOMPRESSIBLE_BLOCKS
            && self.futile.get().is_none_or(|(used, at)| used_blocks > used || now.since(at) >= FUTILE_TIME)
    }
}

impl Compressor {
    /// Counts a write that was admitted.
    #[inline]
    pub(crate) fn note_write(&self, volume: VolumeId, blocks: u64) {
        if !self.is_in_use() {
            return;
        }
        if self.may_have_compressed(volume) && self.space.is_resync_target(volume) {
            self.note_copy(volume, blocks);
        }
        self.pressure.written.update(|written| written + blocks);
        if self.pressure.written.get() >= self.space.shape().usable_blocks() / 512 {
            self.review();
        }
    }

    /// Implements [`BlockStore::pace_copy`](gemel_store_api::BlockStore::pace_copy).
    pub(crate) async fn pace_copy(&self, volume: VolumeId, blocks: u64, target: CopyTarget) {
        if !self.is_in_use() || mutant::is(Mutant::CopyNotPaced) {
            return;
        }
        let (space, runtime, is_here) = (&self.space, &self.env.runtime, target == CopyTarget::Volume);
        let (began, is_compressible) = (runtime.now(), self.may_have_compressed(volume));
        while runtime.now().since(began) < MAX_COPY_PAUSE
            && (is_here && self.is_freeing() && space.is_low_for_copy(is_compressible)
                || space.is_peer_low_for_copy(volume, target, is_compressible, runtime.now()))
        {
            self.hurry();
            runtime.sleep(COPY_POLL).await;
        }
        if is_compressible {
            space.note_copy(volume, blocks, runtime.now());
            if is_here {
                self.note_copy(volume, blocks);
            }
        }
    }

    fn note_copy(&self, volume: VolumeId, blocks: u64) {
        *self.pressure.copied.borrow_mut().entry(volume).or_default() += blocks;
        if self.has_long_copy(volume) {
            self.wake();
        }
    }

    /// Whether much was copied into a volume, and that is most of what a sweep would compress.
    pub(super) fn has_long_copy(&self, volume: VolumeId) -> bool {
        self.has_copied_much(volume) && self.is_mostly_copied(volume)
    }

    fn has_copied_much(&self, volume: VolumeId) -> bool {
        self.pressure.copied_blocks(volume) > self.space.shape().usable_blocks() / LONG_COPY_PART
    }

    fn is_mostly_copied(&self, volume: VolumeId) -> bool {
        self.pressure.copied_blocks(volume) > unexamined_blocks(&self.contents.borrow(), volume) / 2
    }

    /// The volumes that a sweep compresses when space is needed, ascending.
    pub(super) fn candidates(&self) -> Vec<VolumeId> {
        let is_peer_denser = LazyCell::new(|| self.space.is_peer_denser());
        let is_candidate = |(volume, setting): &(&VolumeId, &Compression)| {
            **setting == Compression::On
                || self.has_copied_much(**volume)
                || self.is_mostly_copied(**volume)
                || self.space.is_mirrored(**volume) && *is_peer_denser
        };
        self.volumes.borrow().iter().filter(is_candidate).map(|(volume, _)| *volume).collect()
    }

    /// Starts a sweep if space is low, and it could free enough to matter.
    pub(crate) fn review(&self) {
        self.pressure.written.take();
        if self.is_in_use()
            && let Some(blocks) = self.space.early_sweep_blocks()
        {
            self.free(blocks);
        }
    }

    /// Starts a sweep if it could free `blocks`. Returns the part of them that it cannot.
    pub(crate) fn free(&self, blocks: u64) -> u64 {
        let lacking = blocks.saturating_sub(self.expected_blocks());
        if lacking == 0 && blocks > 0 {
            self.hurry();
            if !self.is_urgent.get() {
                self.request(Urgency::Now);
            }
        }
        lacking
    }

    /// Whether an urgent sweep is running or about to, and may free space.
    fn is_freeing(&self) -> bool {
        (self.is_urgent.get() || self.requested.get().is_some()) && self.expected_blocks() > 0
    }

    /// The same, or whether one may be due as soon as the writes in flight have settled.
    pub(crate) fn is_about_to_free(&self) -> bool {
        let is_due =
            || self.space.early_sweep_blocks().is_some_and(|blocks| self.space.pending_blocks() >= blocks);
        self.is_freeing() || self.is_in_use() && is_due()
    }

    /// An upper bound on the blocks that a sweep would free.
    fn expected_blocks(&self) -> u64 {
        let (pressure, contents) = (&self.pressure, self.contents.borrow());
        let is_possible = self.is_in_use() && !self.env.is_stopped();
        if !is_possible
            || !pressure.is_hopeful(contents.used_blocks(), self.env.runtime.now())
            || mutant::is(Mutant::CompressionNotAwaited)
        {
            return 0;
        }
        let unexamined = self.candidates().into_iter().map(|volume| unexamined_blocks(&contents, volume));
        unexamined.sum::<u64>() + pressure.unmerged.get()
    }
}

/// A copy is compressed whenever it has written this part of the pool.
const LONG_COPY_PART: u64 = 32;
/// After this long, a copy takes a step although compression is behind.
const MAX_COPY_PAUSE: Duration = Duration::from_secs(10);
const COPY_POLL: Duration = Duration::from_millis(10);
/// Nothing is expected of a sweep while its last 256 MiB were incompressible.
const MAX_INCOMPRESSIBLE_BLOCKS: u64 = 1 << 16;
/// Nothing is expected for this long after a futile sweep, unless the pool gets fuller.
const FUTILE_TIME: Duration = Duration::from_secs(5);
