//! The blocks of a volume that the sweep has yet to examine. Checkpoints save this, so that a restart does not make it read all
//! incompressible data again.

use std::ops::Range;

use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::Version;

/// Two generations of writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Those that are getting cold, or being examined.
    pub closed: Option<Writes>,
    /// Those since then.
    open: Option<Writes>,
}

/// Bounds on some writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writes {
    /// The range that has all of them.
    pub blocks: Range<u64>,
    /// Their oldest and newest versions.
    pub versions: (Version, Version),
    /// Their number of blocks.
    pub count: u64,
}

impl Backlog {
    /// The most that [`Self::encode`] writes.
    pub const BYTES: u64 = 2 * 49;

    /// For a volume of which nothing has been examined.
    pub fn of_all(newest: Version, count: u64) -> Self {
        Self {
            closed: None,
            open: Some(Writes { blocks: 0..u64::MAX, versions: (Version::default(), newest), count }),
        }
    }

    /// Adds a write to the open generation.
    /// Adds blocks that were written.
    #[inline]
    pub fn note_write(&mut self, blocks: Range<u64>, version: Version) {
        let open = self.open.get_or_insert(Writes {
            blocks: blocks.clone(),
            versions: (version, version),
            count: 0,
        });
        open.count = open.count.saturating_add(blocks.end - blocks.start);
        open.blocks = open.blocks.start.min(blocks.start)..open.blocks.end.max(blocks.end);
        open.versions = (open.versions.0.min(version), open.versions.1.max(version));
    }

    /// Closes the open generation if the one before it is done. Returns whether it did.
    pub fn close(&mut self) -> bool {
        let closes = self.closed.is_none() && self.open.is_some();
        self.closed = self.closed.take().or_else(|| self.open.take());
        closes
    }

    /// An upper bound on its blocks.
    pub fn blocks(&self) -> u64 {
        self.closed.iter().chain(&self.open).fold(0, |sum, writes| writes.count.saturating_add(sum))
    }

    /// Appends its record in a checkpoint.
    pub fn encode(&self, bytes: &mut Vec<u8>) {
        for writes in [&self.closed, &self.open] {
            bytes.put_u8(writes.is_some().into());
            let Some(Writes { blocks, versions, count }) = writes else { continue };
            [blocks.start, blocks.end, *count].into_iter().for_each(|field| bytes.put_u64(field));
            for version in [versions.0, versions.1] {
                bytes.put_u32(version.epoch);
                bytes.put_u64(version.sequence);
            }
        }
    }

    /// Reads that record.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, CutShort> {
        let mut writes = || {
            if reader.u8()? == 0 {
                return Ok(None);
            }
            let (blocks, count) = (reader.u64()?..reader.u64()?, reader.u64()?);
            let mut version = || Ok(Version { epoch: reader.u32()?, sequence: reader.u64()? });
            Ok(Some(Writes { blocks, versions: (version()?, version()?), count }))
        };
        Ok(Self { closed: writes()?, open: writes()? })
    }
}
