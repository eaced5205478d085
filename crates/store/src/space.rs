//! Which part of the pool's space volumes may take: quotas, and space that is kept for a volume.
//!
//! A quota bounds what a volume takes with its snapshots. What is kept for a volume, as far as it does not fill it, others can't
//! take. Both concern only blocks that need new space: overwriting and unmapping always goes on. What was promised to
//! appends that have not settled counts as taken.
//!
//! Rules bind volumes that are served here ([`Store::bind_space`]): a replica takes what the other node has acknowledged. They
//! are not on disk; whoever opens the store says them again. Without any, an append costs one look. So does the pool of the other
//! node of a pair (`peer_space`).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use super::Store;
use super::map::Map;
use super::peer_space::PeerSpace;
use super::shared::{Contents, Shared};
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_store_api::space::{Room, Rooms, SpaceRule};

/// Whether a volume may take new space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Takes {
    Yes,
    No,
    /// Newer reports of the other node tell.
    Unknown,
}

/// All rules.
#[derive(Default)]
pub(super) struct SpaceRules {
    of_volumes: RefCell<BTreeMap<VolumeId, Rule>>,
    bound: RefCell<BTreeSet<VolumeId>>,
    pub(super) peer: PeerSpace,
}

#[derive(Default)]
struct Rule {
    rule: SpaceRule,
    /// Blocks promised to appends that are not settled.
    promised: u64,
}

impl Store {
    /// Sets what a volume may take, and what is kept for it.
    pub fn set_space_rule(&self, volume: VolumeId, rule: SpaceRule) {
        let mut rules = self.shared().space.of_volumes.borrow_mut();
        if rule == SpaceRule::default() {
            rules.remove(&volume);
        } else {
            rules.entry(volume).or_default().rule = rule;
        }
    }

    /// Whether the rules bind a volume: it is served here.
    pub fn bind_space(&self, volume: VolumeId, is_bound: bool) {
        let mut bound = self.shared().space.bound.borrow_mut();
        let _ = if is_bound { bound.insert(volume) } else { bound.remove(&volume) };
    }

    /// What bounds a volume that is served here.
    #[must_use]
    pub fn rooms(&self, volume: VolumeId) -> Rooms {
        let (usage, rules) = (self.usage(), &self.shared().space);
        let free_bytes = usage.capacity_bytes.saturating_sub(usage.used_bytes);
        Rooms {
            pool: Room { capacity_bytes: usage.capacity_bytes, free_bytes },
            peer: rules.peer.room_for(volume),
            quota: rules.quota(&self.shared().contents.borrow(), volume),
        }
    }
}

impl SpaceRules {
    /// Whether there are any.
    fn are_any(&self) -> bool {
        !self.of_volumes.borrow().is_empty()
    }

    fn is_bound(&self, volume: VolumeId) -> bool {
        self.bound.borrow().contains(&volume)
    }

    /// Whether the rules let a volume take so many new blocks while so many are free.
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
        is_within && blocks + rules.iter().map(kept).sum::<u64>() <= free_blocks
    }

    fn quota(&self, contents: &Contents, volume: VolumeId) -> Option<Room> {
        let rules = self.of_volumes.borrow();
        let rule = rules.get(&volume).filter(|rule| rule.rule.quota_bytes > 0)?;
        let (capacity_bytes, taken) = (rule.rule.quota_bytes, rule.taken(contents, volume));
        let free_bytes = capacity_bytes.saturating_sub(taken * BLOCK_SIZE as u64);
        Some(Room { capacity_bytes, free_bytes })
    }

    fn change_promised(&self, volume: VolumeId, change: impl FnOnce(u64) -> u64) {
        if let Some(rule) = self.of_volumes.borrow_mut().get_mut(&volume) {
            rule.promised = change(rule.promised);
        }
    }
}

impl Rule {
    /// Blocks that the volume takes.
    fn taken(&self, contents: &Contents, volume: VolumeId) -> u64 {
        contents.map.mapped_blocks(volume) + contents.map.held_blocks(volume) + self.promised
    }
}

impl Shared {
    /// Whether a volume may take so many new blocks, as far as that is certain.
    pub(super) fn takes(&self, contents: &Contents, volume: VolumeId, blocks: u64) -> bool {
        self.answer(contents, volume, blocks) == Takes::Yes
    }

    /// Whether a volume may take so many new blocks.
    pub(super) fn answer(&self, contents: &Contents, volume: VolumeId, blocks: u64) -> Takes {
        let free = self.free_blocks(contents);
        if blocks > free || self.array.is_starved() {
            return Takes::No;
        }
        let lets = |free: u64| {
            let is_allowed = || !self.space.are_any() || self.space.let_take(contents, volume, blocks, free);
            blocks <= free && is_allowed()
        };
        // A replica takes what the other node has acknowledged.
        let at_peer = self.space.peer.free_blocks(volume).filter(|_| self.space.is_bound(volume));
        let (least, most) = at_peer.unwrap_or((free, free));
        if lets(free.min(least)) {
            Takes::Yes
        } else if most > least && lets(free.min(most)) {
            Takes::Unknown
        } else {
            Takes::No
        }
    }

    /// Blocks that nothing has taken, and that were not promised.
    pub(super) fn free_blocks(&self, contents: &Contents) -> u64 {
        self.usable_blocks().saturating_sub(contents.used_blocks() + self.reserved_blocks.get())
    }

    /// So many blocks of an append count as taken until each has settled.
    pub(super) fn promise(&self, volume: VolumeId, blocks: u64) {
        self.reserved_blocks.set(self.reserved_blocks.get() + blocks);
        if self.space.is_bound(volume) {
            self.space.peer.take(volume, blocks);
        }
        if self.space.are_any() {
            self.space.change_promised(volume, |promised| promised + blocks);
        }
    }

    /// Blocks that were promised have settled.
    pub(super) fn promise_settled(&self, volume: VolumeId, blocks: u64) {
        self.reserved_blocks.set(self.reserved_blocks.get() - blocks);
        if self.space.are_any() {
            // What was promised before there was a rule was not counted.
            self.space.change_promised(volume, |promised| promised.saturating_sub(blocks));
        }
    }
}
