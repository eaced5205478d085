//! What memtables and tables say of some neighbouring blocks, gathered from the newest source to the oldest.
//!
//! It knows for each block below which version nothing is of interest any more, so that tables which have nothing else
//! are not read. Left to [`super::lookup`]: finding and reading the sources.

use std::cmp::Reverse;
use std::ops::Range;

use super::statement::{History, Resolved, Row, Statement, resolve};
use crate::base::units::Version;

/// Which entries of a block are asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    /// The one that the view at this version shows, and newer ones.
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
    said: Vec<(Rank, Statement)>,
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
        Self { blocks, wanted, floors: vec![floor; count], said: Vec::with_capacity(count), source: 0 }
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
        for address in row.start.max(blocks.start)..row.end.min(blocks.end) {
            let offset = (address - self.blocks.start) as u32;
            let floor = &mut self.floors[offset as usize];
            if version >= *floor {
                *floor = if hides_older { version } else { *floor };
                self.said.push(((offset, Reverse(self.source), row.order), row.statement));
            }
        }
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
