//! Describes the data of a volume that is unreadable, or that differs between the nodes, in bounded size.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use gemel_base::units::VolumeId;

/// Data of a volume that a node cannot read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeDamage {
    pub volume: VolumeId,
    /// Whether the damage is in the block map. Its last range may then reach beyond the volume.
    pub is_in_map: bool,
    pub data: AffectedData,
}

/// Blocks of a volume, and the views that have some of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AffectedData {
    /// Ascending. If there are too many, the last spans all the rest.
    pub ranges: Vec<Range<u64>>,
    /// Whether the current data is among the views.
    pub is_current: bool,
    /// The names of the snapshots.
    pub snapshots: BTreeSet<String>,
    /// The number of recovery points. For differences, a lower bound.
    pub recovery_points: u32,
}

impl AffectedData {
    /// Adds blocks that do not start before any others.
    pub fn push(&mut self, blocks: Range<u64>) {
        let is_full = self.ranges.len() >= MAX_RANGES;
        match self.ranges.last_mut() {
            Some(last) if is_full || last.end >= blocks.start => last.end = last.end.max(blocks.end),
            _ => self.ranges.push(blocks),
        }
    }

    /// Adds the differences of a later part of the volume.
    pub fn append(&mut self, later: Self) {
        later.ranges.into_iter().for_each(|blocks| self.push(blocks));
        self.is_current |= later.is_current;
        self.snapshots.extend(later.snapshots);
        self.recovery_points = self.recovery_points.max(later.recovery_points);
    }
}

/// The result of verifying a part of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VerifiedPart {
    /// The block at which to continue; `None` at the end.
    pub next: Option<u64>,
    /// The blocks other than zeros that were compared.
    pub compared_blocks: u64,
    /// The blocks that a node could not read.
    pub unreadable_blocks: u64,
    /// What differs between the nodes.
    pub different: AffectedData,
}

impl VerifiedPart {
    /// Adds the part that follows.
    pub fn append(&mut self, later: Self) {
        self.next = later.next;
        self.compared_blocks += later.compared_blocks;
        self.unreadable_blocks += later.unreadable_blocks;
        self.different.append(later.different);
    }
}

/// The most ranges in [`AffectedData`].
pub const MAX_RANGES: usize = 256;
