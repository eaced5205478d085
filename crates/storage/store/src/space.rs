//! Space accounting for volumes: quotas and reservations.
//!
//! A quota limits the space of a volume and its snapshots. The unused part of a volume's reservation is unavailable to
//! other volumes. Both apply only to blocks that need new space, so overwrites and unmaps always succeed. Space
//! reserved for appends that have not settled counts as used.
//!
//! The rules are enforced only for volumes that this node serves ([`Store::bind_space`]): a replica accepts whatever
//! the other node has acknowledged. They are not stored on disk, so the caller sets them after opening the store.
//! Without rules, the check costs an append one lookup. The peer's free space is enforced in the same way
//! (`peer_space`). A write that needs the space of deleted volumes waits for it (`reclaim`).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Store;
use super::contents::Contents;
use super::map::Map;
use super::peer_space::PeerSpace;
use super::reclaim::Reclaim;
use super::shared::Shared;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_store_api::BlockWrite;
use gemel_store_api::space::{Headroom, SpaceLimits, SpaceRule};

/// Whether a volume may allocate new space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpaceVerdict {
    Yes,
    No,
    /// It depends on newer reports from the peer.
    Unknown,
}

/// The blocks that an allocation lacks.
pub(super) struct Shortfall {
    /// In this pool.
    pub(super) here: u64,
    /// In the peer's pool, by its last report.
    pub(super) at_peer: u64,
    /// Within the resync reserve.
    pub(super) for_resync: u64,
}

/// The quotas and reservations of all volumes.
#[derive(Default)]
pub(super) struct SpaceRules {
    of_volumes: RefCell<BTreeMap<VolumeId, Rule>>,
    /// The sum of all reservations, used or not.
    reserved_blocks: Cell<u64>,
    bound: RefCell<BTreeSet<VolumeId>>,
    pub(super) peer: PeerSpace,
    pub(super) reclaim: Reclaim,
}

#[derive(Default)]
struct Rule {
    rule: SpaceRule,
    /// Blocks reserved for appends that have not settled.
    promised: u64,
}

impl Store {
    /// Sets a volume's quota and reservation.
    pub fn set_space_rule(&self, volume: VolumeId, rule: SpaceRule) {
        let (mut rules, total) =
            (self.shared().space.of_volumes.borrow_mut(), &self.shared().space.reserved_blocks);
        let before = rules.get(&volume).map_or(0, |known| known.rule.reserved_bytes / BLOCK_SIZE as u64);
        total.set(total.get() - before + rule.reserved_bytes / BLOCK_SIZE as u64);
        if rule == SpaceRule::default() {
            rules.remove(&volume);
        } else {
            rules.entry(volume).or_default().rule = rule;
        }
    }

    /// Sets whether the rules are enforced for a volume, which they are while this node serves it.
    pub fn bind_space(&self, volume: VolumeId, is_bound: bool) {
        let mut bound = self.shared().space.bound.borrow_mut();
        let _ = if is_bound { bound.insert(volume) } else { bound.remove(&volume) };
    }

    /// The space limits of a volume that this node serves. The space of deleted volumes counts as free.
    #[must_use]
    pub fn rooms(&self, volume: VolumeId) -> SpaceLimits {
        let (usage, rules, contents) = (self.usage(), &self.shared().space, self.shared().contents.borrow());
        let room = |capacity_bytes: u64, used_bytes: u64, deleted_bytes: u64| Headroom {
            capacity_bytes,
            free_bytes: (capacity_bytes + deleted_bytes).saturating_sub(used_bytes).min(capacity_bytes),
        };
        let reported = rules.peer.room_for(volume).map(|Headroom { capacity_bytes, free_bytes }| {
            room(capacity_bytes, capacity_bytes.saturating_sub(free_bytes), rules.reclaim.peer_bytes())
        });
        let reserve = rules
            .peer
            .resync_limit(volume)
            .map(|limit| room(limit * BLOCK_SIZE as u64, self.shared().live_mirrored_bytes(&contents), 0));
        SpaceLimits {
            pool: room(usage.capacity_bytes, usage.used_bytes, self.deleted_bytes()),
            peer: reported.into_iter().chain(reserve).min_by_key(|room| room.free_bytes),
            quota: rules.quota(&contents, volume),
        }
    }

    /// Waits, for a bounded time, while only newer reports can tell whether the peer has space for these writes, or while
    /// they need the space of deleted volumes. An append that follows without yielding sees the same state.
    pub(super) async fn await_space(&self, volume: VolumeId, writes: &[BlockWrite]) {
        let shared = self.shared();
        let (runtime, rules) = (&shared.runtime, &shared.space);
        let began = runtime.now();
        let mut unsure_since = began;
        while rules.peer.is_known(volume) || rules.reclaim.is_any() {
            let blocks: u64 = self.unknown_space(volume, writes).iter().map(|new| new.end - new.start).sum();
            if blocks == 0 {
                return;
            }
            let verdict = shared.answer(&shared.contents.borrow(), volume, blocks);
            let may_reclaim = || shared.may_reclaim(&shared.contents.borrow(), volume, blocks);
            match verdict {
                SpaceVerdict::Unknown if runtime.now().since(unsure_since) < MAX_REPORT_WAIT => {
                    rules.peer.next_report(runtime).await;
                }
                SpaceVerdict::No if runtime.now().since(began) < MAX_RECLAIM_WAIT && may_reclaim() => {
                    rules.reclaim.wait(runtime, volume, blocks).await;
                    unsure_since = runtime.now();
                }
                _ => return,
            }
        }
    }
}

impl SpaceRules {
    /// Whether any volume has a rule.
    fn are_any(&self) -> bool {
        !self.of_volumes.borrow().is_empty()
    }

    fn is_bound(&self, volume: VolumeId) -> bool {
        self.bound.borrow().contains(&volume)
    }

    /// Whether the rules allow a volume to allocate `blocks` when `free_blocks` are free.
    fn let_take(&self, contents: &Contents, volume: VolumeId, blocks: u64, free_blocks: u64) -> bool {
        if !self.is_bound(volume) {
            return true;
        }
        let fits = |reserved: u64| blocks + reserved <= free_blocks;
        self.is_within_quota(contents, volume, blocks)
            && (fits(self.reserved_blocks.get()) || fits(self.reserved_for_others(contents, volume)))
    }

    fn is_within_quota(&self, contents: &Contents, volume: VolumeId, blocks: u64) -> bool {
        self.quota(contents, volume).is_none_or(|quota| blocks <= quota.free_bytes / BLOCK_SIZE as u64)
    }

    /// The unused blocks of the other volumes' reservations.
    fn reserved_for_others(&self, contents: &Contents, volume: VolumeId) -> u64 {
        let unused = |(other, rule): (&VolumeId, &Rule)| {
            (rule.rule.reserved_bytes / BLOCK_SIZE as u64).saturating_sub(rule.taken(contents, *other))
        };
        self.of_volumes.borrow().iter().filter(|(other, _)| **other != volume).map(unused).sum()
    }

    fn quota(&self, contents: &Contents, volume: VolumeId) -> Option<Headroom> {
        let rules = self.of_volumes.borrow();
        let rule = rules.get(&volume).filter(|rule| rule.rule.quota_bytes > 0)?;
        let (capacity_bytes, taken) = (rule.rule.quota_bytes, rule.taken(contents, volume));
        let free_bytes = capacity_bytes.saturating_sub(taken * BLOCK_SIZE as u64);
        Some(Headroom { capacity_bytes, free_bytes })
    }

    fn change_promised(&self, volume: VolumeId, change: impl FnOnce(u64) -> u64) {
        if let Some(rule) = self.of_volumes.borrow_mut().get_mut(&volume) {
            rule.promised = change(rule.promised);
        }
    }
}

impl Rule {
    /// Blocks that the volume uses.
    fn taken(&self, contents: &Contents, volume: VolumeId) -> u64 {
        blocks_of(contents, volume) + self.promised
    }
}

impl Shared {
    /// Whether a volume may certainly allocate `blocks` new blocks.
    pub(super) fn takes(&self, contents: &Contents, volume: VolumeId, blocks: u64) -> bool {
        self.answer(contents, volume, blocks) == SpaceVerdict::Yes
    }

    /// Whether a volume may allocate `blocks` new blocks.
    pub(super) fn answer(&self, contents: &Contents, volume: VolumeId, blocks: u64) -> SpaceVerdict {
        let free = self.free_blocks(contents).min(self.free_for_resync(contents, volume, blocks));
        if blocks > free || self.array.is_starved() {
            return SpaceVerdict::No;
        }
        let lets = |free: u64| {
            let is_allowed = || !self.space.are_any() || self.space.let_take(contents, volume, blocks, free);
            blocks <= free && is_allowed()
        };
        // A replica accepts whatever the other node has acknowledged.
        let at_peer = self.space.peer.free_blocks(volume).filter(|_| self.space.is_bound(volume));
        let (least, most) = at_peer.unwrap_or((free, free));
        if lets(free.min(least)) {
            SpaceVerdict::Yes
        } else if most > least && lets(free.min(most)) {
            SpaceVerdict::Unknown
        } else {
            SpaceVerdict::No
        }
    }

    /// What a volume lacks to allocate `blocks`. `None` unless this node serves it and more free space would help.
    pub(super) fn shortfall(&self, contents: &Contents, volume: VolumeId, blocks: u64) -> Option<Shortfall> {
        let rules = &self.space;
        if !rules.is_bound(volume)
            || self.array.is_starved()
            || !rules.is_within_quota(contents, volume, blocks)
        {
            return None;
        }
        let needed = blocks + rules.reserved_for_others(contents, volume);
        Some(Shortfall {
            here: needed.saturating_sub(self.free_blocks(contents)),
            at_peer: rules.peer.free_blocks(volume).map_or(0, |(_, most)| needed.saturating_sub(most)),
            for_resync: needed.saturating_sub(self.free_for_resync(contents, volume, blocks)),
        })
    }

    /// The free blocks within the resync reserve, or a lower bound if that is plenty for `blocks`.
    fn free_for_resync(&self, contents: &Contents, volume: VolumeId, blocks: u64) -> u64 {
        let limit = self.space.peer.resync_limit(volume).filter(|_| self.space.is_bound(volume));
        let Some(limit) = limit.map(|limit| limit.saturating_sub(self.reserved_blocks.get())) else {
            return u64::MAX;
        };
        // The exact figure takes a lookup for each mirrored volume.
        match limit.saturating_sub(contents.used_blocks()) {
            least if least >= blocks + self.space.reserved_blocks.get() => least,
            _ => limit.saturating_sub(self.space.peer.mirrored_blocks(contents)),
        }
    }

    /// Blocks that are neither used nor reserved for appends.
    pub(super) fn free_blocks(&self, contents: &Contents) -> u64 {
        self.usable_blocks().saturating_sub(contents.used_blocks() + self.reserved_blocks.get())
    }

    /// Reserves `blocks` blocks for an append. Each counts as used until it has settled.
    pub(super) fn promise(&self, volume: VolumeId, blocks: u64) {
        self.reserved_blocks.set(self.reserved_blocks.get() + blocks);
        if self.space.is_bound(volume) {
            self.space.peer.take(volume, blocks);
        }
        if self.space.are_any() {
            self.space.change_promised(volume, |promised| promised + blocks);
        }
    }

    /// Releases the reservation of blocks that have settled.
    pub(super) fn promise_settled(&self, volume: VolumeId, blocks: u64) {
        self.reserved_blocks.set(self.reserved_blocks.get() - blocks);
        if self.space.are_any() {
            // Blocks reserved before the rule existed were not counted.
            self.space.change_promised(volume, |promised| promised.saturating_sub(blocks));
        }
    }
}

/// The blocks of a volume and its snapshots.
pub(super) fn blocks_of(contents: &Contents, volume: VolumeId) -> u64 {
    contents.map.mapped_blocks(volume) + contents.map.held_blocks(volume)
}

/// Maximum time that an append waits for the peer's reports. Several arrive in that time.
const MAX_REPORT_WAIT: Duration = Duration::from_secs(2);
/// Maximum time that an append waits for deleted volumes to be purged, which needs a quorum. Hosts abort a command after
/// 30 s.
const MAX_RECLAIM_WAIT: Duration = Duration::from_secs(10);
