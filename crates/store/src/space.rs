//! Space accounting for volumes: quotas and reservations.
//!
//! A quota limits the space of a volume and its snapshots. The unused part of a volume's reservation is unavailable to
//! other volumes. Both apply only to blocks that need new space, so overwrites and unmaps always succeed. Space
//! reserved for appends that have not settled counts as used.
//!
//! The rules are enforced only for volumes that this node serves ([`Store::bind_space`]): a replica accepts whatever
//! the other node has acknowledged. They are not stored on disk, so the caller sets them after opening the store.
//! Without rules, the check costs an append one lookup. The peer's free space is enforced in the same way
//! (`peer_space`).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use super::Store;
use super::map::Map;
use super::peer_space::PeerSpace;
use super::shared::{Contents, Shared};
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_store_api::space::{Headroom, SpaceLimits, SpaceRule};

/// Whether a volume may allocate new space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpaceVerdict {
    Yes,
    No,
    /// It depends on newer reports from the peer.
    Unknown,
}

/// The quotas and reservations of all volumes.
#[derive(Default)]
pub(super) struct SpaceRules {
    of_volumes: RefCell<BTreeMap<VolumeId, Rule>>,
    /// The sum of all reservations, used or not.
    reserved_blocks: Cell<u64>,
    bound: RefCell<BTreeSet<VolumeId>>,
    pub(super) peer: PeerSpace,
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

    /// The space limits of a volume that this node serves.
    #[must_use]
    pub fn rooms(&self, volume: VolumeId) -> SpaceLimits {
        let (usage, rules) = (self.usage(), &self.shared().space);
        let free_bytes = usage.capacity_bytes.saturating_sub(usage.used_bytes);
        SpaceLimits {
            pool: Headroom { capacity_bytes: usage.capacity_bytes, free_bytes },
            peer: rules.peer.room_for(volume),
            quota: rules.quota(&self.shared().contents.borrow(), volume),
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
        let rules = self.of_volumes.borrow();
        let taken = |volume: VolumeId, rule: &Rule| rule.taken(contents, volume);
        let quota = rules.get(&volume).filter(|rule| rule.rule.quota_bytes > 0);
        let is_within = quota
            .is_none_or(|rule| taken(volume, rule) + blocks <= rule.rule.quota_bytes / BLOCK_SIZE as u64);
        let kept = |(other, rule): (&VolumeId, &Rule)| {
            let reserved = rule.rule.reserved_bytes / BLOCK_SIZE as u64;
            if *other == volume { 0 } else { reserved.saturating_sub(taken(*other, rule)) }
        };
        let fits = |reserved: u64| blocks + reserved <= free_blocks;
        is_within && (fits(self.reserved_blocks.get()) || fits(rules.iter().map(kept).sum()))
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
        contents.map.mapped_blocks(volume) + contents.map.held_blocks(volume) + self.promised
    }
}

impl Shared {
    /// Whether a volume may certainly allocate `blocks` new blocks.
    pub(super) fn takes(&self, contents: &Contents, volume: VolumeId, blocks: u64) -> bool {
        self.answer(contents, volume, blocks) == SpaceVerdict::Yes
    }

    /// Whether a volume may allocate `blocks` new blocks.
    pub(super) fn answer(&self, contents: &Contents, volume: VolumeId, blocks: u64) -> SpaceVerdict {
        let free = self.free_blocks(contents);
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
