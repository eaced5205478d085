//! The work for a command that needs no order, which an I/O thread does before it reports the command: the checksums of a small
//! write, and the search of the map's tables for a read.

use bytes::Bytes;
use foldhash::HashMap;

use gemel_base::checksum::KnownChecksums;
use gemel_base::units::BLOCK_SIZE;
use gemel_store::map::lsm::Searcher;

/// What a command asks for, as far as its transport can tell. Nothing has checked it yet.
pub enum Preview<'a> {
    /// A read of logical blocks. Any number that tells the connection's logical units apart will do for `unit`.
    Read { unit: u64, address: u64, count: u64 },
    /// A command with this data.
    Write(&'a Bytes),
}

/// What the I/O thread reports with an event.
#[derive(Default)]
pub enum Ahead {
    #[default]
    Nothing,
    Checksums(KnownChecksums),
    /// It asks for a new searcher for the unit of this read.
    NeedsSearcher(u64),
}

/// The searcher of a logical unit.
pub struct UnitSearcher {
    pub searcher: Searcher,
    pub block_bytes: u32,
}

/// The searchers of a connection, while it is on an I/O thread.
#[derive(Default)]
pub struct WorkAhead {
    units: HashMap<u64, Unit>,
}

#[derive(Default)]
struct Unit {
    searcher: Option<Box<UnitSearcher>>,
    /// Until it asks for another, which has the newer tables.
    reads_left: usize,
}

impl WorkAhead {
    pub fn prepare(&mut self, preview: Option<Preview<'_>>) -> Ahead {
        match preview {
            None => Ahead::Nothing,
            Some(Preview::Write(data)) => KnownChecksums::of(data).map_or(Ahead::Nothing, Ahead::Checksums),
            Some(Preview::Read { unit, address, count }) => self.search(unit, address, count),
        }
    }

    /// Answers [`Ahead::NeedsSearcher`].
    pub(crate) fn set_searcher(&mut self, unit: u64, new: Box<UnitSearcher>) {
        if let Some(unit) = self.units.get_mut(&unit) {
            unit.reads_left += READS_PER_TABLE * new.searcher.tables();
            unit.searcher = Some(new);
        }
    }

    fn search(&mut self, number: u64, address: u64, count: u64) -> Ahead {
        if self.units.len() > MAX_UNITS {
            self.units.clear();
        }
        let unit = self.units.entry(number).or_default();
        if let Some(UnitSearcher { searcher, block_bytes }) = unit.searcher.as_deref() {
            let per_block = BLOCK_SIZE as u64 / u64::from(*block_bytes);
            searcher.search(&(address / per_block..address.saturating_add(count).div_ceil(per_block)));
        }
        if let Some(left) = unit.reads_left.checked_sub(1) {
            unit.reads_left = left;
            return Ahead::Nothing;
        }
        unit.reads_left = MIN_READS;
        Ahead::NeedsSearcher(number)
    }
}

/// The reads that share the ordering thread's cost of making a searcher.
const MIN_READS: usize = 1024;
const READS_PER_TABLE: usize = 8;
/// A host can name units that do not exist.
const MAX_UNITS: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_unit_asks_for_a_searcher_rarely_and_unknown_ones_take_bounded_memory() {
        let mut ahead = WorkAhead::default();
        let mut asks = |unit| {
            let read = Preview::Read { unit, address: u64::MAX, count: 8 };
            matches!(ahead.prepare(Some(read)), Ahead::NeedsSearcher(own) if own == unit)
        };
        assert_eq!((0..6 * MIN_READS as u64).filter(|read| asks(read % 2)).count(), 6);
        assert!((2..10_000).all(asks));
        assert!(ahead.units.len() <= MAX_UNITS + 1);
    }
}
