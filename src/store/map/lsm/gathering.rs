//! What memtables and tables say of some neighbouring blocks, gathered from the newest source to the oldest.
//!
//! It knows for each block below which version nothing is of interest any more, so that tables which have nothing else
//! are not read, and forgets what is found to be of none: its memory is bounded by the answer, however much is said. Left to [`super::lookup`]: finding and reading the sources.

use std::cmp::Reverse;
use std::ops::Range;

use super::statement::{History, Resolved, Row, Statement, resolve};
use crate::base::units::Version;

/// Which entries of a block are asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    /// The one that the view at this version shows, and the next one.
    ShownAt(Version),
    /// Those of this version and newer ones.
    From(Version),
}

/// See the head of this file.
pub(super) struct Gathering {
    blocks: Range<u64>,
    wanted: Wanted,
    /// For each block: what is older than this is not wanted.
    floors: Vec<Version>,
    /// For each block, in the view at a snapshot: the oldest version that is too new, which is all that is wanted of those.
    ceilings: Vec<Version>,
    said: Vec<(Rank, Statement)>,
    /// At this length what is not wanted any more is taken out of `said`.
    thinned_at: usize,
    source: u32,
}

/// Of a statement: its block's offset, its source, and its order there.
type Rank = (u32, Reverse<u32>, u32);

impl Gathering {
    pub(super) fn new(blocks: Range<u64>, wanted: Wanted) -> Self {
        let floor = match wanted {
            Wanted::ShownAt(_) => Version::default(),
            Wanted::From(version) => version,
        };
        let count = (blocks.end - blocks.start) as usize;
        let is_past = matches!(wanted, Wanted::ShownAt(at) if at != Version::GREATEST);
        Self {
            blocks,
            wanted,
            floors: vec![floor; count],
            ceilings: vec![Version::GREATEST; if is_past { count } else { 0 }],
            said: Vec::with_capacity(count),
            thinned_at: 4 * count + 64,
            source: 0,
        }
    }

    /// What is taken from now on came earlier in the log than all before.
    pub(super) fn next_source(&mut self) {
        self.source += 1;
    }

    /// The blocks, from the first to the last, of which a source that has nothing newer than this may have something wanted.
    pub(super) fn open_to(&self, greatest: Version) -> Range<u64> {
        let first = self.floors.iter().position(|floor| *floor <= greatest);
        let last = first.and_then(|_| self.floors.iter().rposition(|floor| *floor <= greatest));
        let address = |offset: usize| self.blocks.start + offset as u64;
        first.zip(last).map_or(0..0, |(first, last)| address(first)..address(last + 1))
    }

    /// Takes what a row says of these of the blocks. Rows of one source and of equal order come in log order.
    #[inline]
    pub(super) fn take(&mut self, row: &Row, blocks: &Range<u64>) {
        let Statement { version, is_move, .. } = row.statement;
        let hides_older = !is_move && matches!(self.wanted, Wanted::ShownAt(at) if version <= at);
        let is_too_new = matches!(self.wanted, Wanted::ShownAt(at) if version > at);
        for address in row.start.max(blocks.start)..row.end.min(blocks.end) {
            let offset = (address - self.blocks.start) as usize;
            if is_too_new && !is_move && version < self.ceilings[offset] {
                self.ceilings[offset] = version;
            } else if is_too_new || version < self.floors[offset] {
                continue;
            } else if hides_older {
                self.floors[offset] = version;
            }
            self.said.push(((offset as u32, Reverse(self.source), row.order), row.statement));
        }
        if self.said.len() >= self.thinned_at {
            self.thin();
        }
    }

    fn thin(&mut self) {
        self.said.retain(|((offset, ..), statement)| {
            let ceiling = self.ceilings.get(*offset as usize).unwrap_or(&Version::GREATEST);
            (self.floors[*offset as usize]..=*ceiling).contains(&statement.version)
        });
        self.thinned_at = self.thinned_at.max(2 * self.said.len());
    }

    /// Gives the wanted entries of each block that has any, by version.
    pub(super) fn resolve(mut self, history: &History, mut found: impl FnMut(u64, &[Statement])) {
        self.said.sort_by_key(|(key, _)| *key);
        let (mut statements, mut resolved) = (Vec::new(), Resolved::default());
        for of_block in self.said.chunk_by(|(one, _), (other, _)| one.0 == other.0) {
            let ((offset, ..), ref first) = of_block[0];
            let address = self.blocks.start + u64::from(offset);
            if of_block.len() == 1 && !first.is_move {
                found(address, std::slice::from_ref(first));
                continue;
            }
            let all = of_block.iter().map(|(_, statement)| *statement);
            statements.clear();
            statements.extend(all.filter(|statement| statement.version >= self.floors[offset as usize]));
            resolve(&mut statements, history, true, &mut resolved);
            found(address, &resolved.kept);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::units::VolumeId;
    use crate::store::map::MapValue;

    #[test]
    fn what_is_said_again_and_again_takes_no_memory() {
        let (blocks, version) = (0..256, |sequence| Version { epoch: 1, sequence });
        let history = History { snapshots: (1..=2000).map(version).collect(), newest: version(2000) };
        for (at, shown) in [(Version::GREATEST, 2000), (version(1), 1), (version(1000), 1000)] {
            for is_newest_first in [false, true] {
                let mut gathering = Gathering::new(blocks.clone(), Wanted::ShownAt(at));
                for order in 1..=2000 {
                    let version = version(u64::from(if is_newest_first { 2001 - order } else { order }));
                    let statement =
                        Statement { version, value: MapValue::Hole, is_move: false, counts: false };
                    gathering
                        .take(&Row { volume: VolumeId(1), start: 0, end: 300, order, statement }, &blocks);
                    assert!(gathering.said.len() < 8 * 256, "{} statements", gathering.said.len());
                }
                let mut found = Vec::new();
                gathering.resolve(&history, |_, kept| {
                    found.extend(super::super::statement::shown_at(kept, at).map(|entry| entry.version));
                });
                assert_eq!(found, [version(shown); 256]);
            }
        }
    }
}
