//! Statements about blocks, and which of those about one block count.
//!
//! All that lookups, merges and the memtable decide is decided here, by [`resolve`]: from statements of one block
//! in log order it finds the entries that the map has, as [`super::super::older`] would have them. So a statement
//! can be taken in without a look at what is there. What it can't decide, because older statements are
//! elsewhere, it keeps: a move waits for the version that it moves.
//!
//! Invariants: what is given up of some neighbouring statements would be given up of all of them; and resolving a
//! part of the statements first, then the rest with what is left of it, ends in what resolving all at once does.

use gemel_array::Place;
use gemel_array::mutant::{self, Mutant};
use gemel_base::units::{Version, VolumeId};

use super::super::older::is_kept;
use super::super::{MapEntry, MapValue};

/// What the log said about a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Statement {
    pub(super) version: Version,
    pub(super) value: MapValue,
    /// It takes effect only on this very version with this very data.
    pub(super) is_move: bool,
    /// The block counts as taking space for it. There are at least as many such statements of a block as there
    /// are entries with data: see account.md.
    pub(super) counts: bool,
}

impl Statement {
    /// That a block has this entry; it does not count as space yet.
    #[inline]
    pub(super) fn of(entry: MapEntry) -> Self {
        Self { version: entry.version, value: entry.value, is_move: false, counts: false }
    }

    pub(super) fn entry(&self) -> MapEntry {
        MapEntry { version: self.version, value: self.value }
    }

    /// What becomes of it where it is no move, and no other one is about its block; `is_all` as [`resolve`] has it.
    #[inline]
    pub(super) fn alone(self, is_all: bool) -> Self {
        Self { counts: self.is_mapped() && (is_all || self.counts), ..self }
    }

    pub(super) fn place(&self) -> Option<Place> {
        self.value.place()
    }

    pub(super) fn is_mapped(&self) -> bool {
        self.value.is_mapped()
    }
}

/// A statement and the blocks that it is about: one, or for holes any number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) volume: VolumeId,
    pub(super) start: u64,
    /// The block behind the last one.
    pub(super) end: u64,
    /// Which it is of those about one block in one source, where their order does not follow from where they stand.
    pub(super) order: u32,
    pub(super) statement: Statement,
}

impl Row {
    /// That of its first block.
    #[inline]
    pub(super) fn key(&self) -> Key {
        (self.volume, self.start)
    }
}

/// A block's key.
pub(super) type Key = (VolumeId, u64);

/// Behind every key.
pub(super) const END_OF_KEYS: Key = (VolumeId(u32::MAX), u64::MAX);

/// The snapshots of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct History {
    /// Ascending, as the store says them.
    pub(super) snapshots: Vec<Version>,
    /// Of anything in the volume.
    pub(super) newest: Version,
}

impl History {
    /// How many bytes a manifest needs for it, at most.
    pub(super) fn saved_bytes(&self) -> u64 {
        64 + self.snapshots.len() as u64 * 24
    }

    pub(super) fn newest_snapshot(&self) -> Option<Version> {
        self.snapshots.last().copied()
    }

    /// Takes note of the snapshots that there are now. Whether one has gone.
    pub(super) fn observe(&mut self, snapshots: &[Version]) -> bool {
        if let Some((last, before)) = snapshots.split_last()
            && self.snapshots == before
        {
            // As a rule there is one more, of tens of thousands.
            self.snapshots.push(*last);
            return false;
        }
        let has_gone = self.snapshots.iter().any(|known| snapshots.binary_search(known).is_err());
        self.snapshots = snapshots.to_vec();
        has_gone
    }
}

/// What [`resolve`] found.
#[derive(Debug, Default)]
pub(super) struct Resolved {
    /// By version; moves that wait, in log order.
    pub(super) kept: Vec<Statement>,
    /// Places that no statement refers to any more.
    pub(super) lost: Vec<Place>,
    /// By how much the count of the volume's blocks changes.
    pub(super) counted: i64,
    /// Entries with data that have a newer one.
    pub(super) older: u64,
}

/// Decides what is left of statements about one block, the first in the log first. `is_all` says that there are
/// no older ones elsewhere.
#[inline]
pub(super) fn resolve(statements: &mut [Statement], history: &History, is_all: bool, found: &mut Resolved) {
    found.kept.clear();
    found.lost.clear();
    found.older = 0;
    // As a rule there is one, and it stays.
    if let [only] = statements[..]
        && !only.is_move
    {
        let kept = only.alone(is_all);
        found.counted = i64::from(kept.counts) - i64::from(only.counts);
        found.kept.push(kept);
    } else {
        resolve_several(statements, history, is_all, found);
    }
}

fn resolve_several(statements: &mut [Statement], history: &History, is_all: bool, found: &mut Resolved) {
    let before = statements.iter().filter(|statement| statement.counts).count();
    statements.sort_by_key(|statement| statement.version);
    let mut rest = &*statements;
    while let Some(first) = rest.first() {
        let same = rest.iter().take_while(|other| other.version == first.version).count();
        fold_version(&rest[..same], is_all, found);
        rest = &rest[same..];
    }
    give_up_unshown(history, found);
    let mapped = found.kept.iter().filter(|kept| !kept.is_move && kept.is_mapped()).count();
    let after = if is_all { mapped } else { before.min(mapped) };
    found.counted = after as i64 - before as i64;
    let mut left = after;
    for kept in &mut found.kept {
        kept.counts = left > 0 && !kept.is_move && kept.is_mapped();
        left -= usize::from(kept.counts);
    }
}

/// Of statements of one version the last counts, and moves of it.
fn fold_version(statements: &[Statement], is_all: bool, found: &mut Resolved) {
    let first = found.kept.len();
    for statement in statements {
        let lose = |found: &mut Resolved, from: usize| {
            let lost = found.kept.drain(from..).filter_map(|kept| kept.place());
            found.lost.extend(lost);
        };
        let last = found.kept[first..].last().copied();
        match last {
            _ if !statement.is_move => {
                lose(found, first);
                found.kept.push(*statement);
            }
            Some(base) if !base.is_move && base.value.may_move_as(&statement.value) => {
                lose(found, first);
                found.kept.push(Statement { value: statement.value, ..base });
            }
            Some(base) if !base.is_move => found.lost.extend(statement.place()),
            _ if is_all || mutant::is(Mutant::WaitingMoveForgotten) => found.lost.extend(statement.place()),
            // What is lost is lost whatever moved before.
            Some(_) if statement.place().is_none() => {
                lose(found, first);
                found.kept.push(*statement);
            }
            // Of moves of the same data the last decides.
            Some(before) if before.place().is_some() && before.value.may_move_as(&statement.value) => {
                lose(found, found.kept.len() - 1);
                found.kept.push(*statement);
            }
            _ => found.kept.push(*statement),
        }
    }
}

/// Gives up what no snapshot shows.
fn give_up_unshown(history: &History, found: &mut Resolved) {
    let mut next: Option<Version> = None;
    for index in (0..found.kept.len()).rev() {
        let statement = found.kept[index];
        let outlives =
            |next| next == statement.version || is_kept(&history.snapshots, statement.version, next);
        if !next.is_none_or(outlives) {
            found.lost.extend(statement.place());
            found.kept.remove(index);
        } else if !statement.is_move {
            found.older += u64::from(next.is_some() && statement.is_mapped());
            next = Some(statement.version);
        }
    }
}

/// The entry that a view shows, of what was kept of all statements.
pub(super) fn shown_at(kept: &[Statement], at: Version) -> Option<&Statement> {
    kept.iter().rev().find(|statement| statement.version <= at)
}
