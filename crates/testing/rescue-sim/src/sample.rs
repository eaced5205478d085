//! Sample pools. Each has snapshots, a recovery point, a clone, holes, shared blocks and an unfinished rollback.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::image::Image;
use crate::writer::{Contents, Writer};
use gemel_array::Tier;
use gemel_store::StoreOptions;
use gemel_store::map::lsm::TreeOptions;
use gemel_volume::snapshot::SnapshotKind;

/// The disks of a pool that crashed, and what it holds.
pub struct Sample {
    /// By slot.
    pub images: Vec<Image>,
    /// By `VOLUME[@SNAPSHOT]`.
    pub expected: BTreeMap<String, Contents>,
}

/// What distinguishes a sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Four disks, and the map in the checkpoint.
    MapInMemory,
    /// Four disks, and the map in tables.
    MapOnDisk,
    /// Expanded from three disks to six, with narrow stripes, and then by a fast tier of two.
    Expanded,
    /// Two disks, and no checkpoint.
    LogOnly,
    /// Converted from five disks to six with double parity. The map is in tables.
    Converted,
}

impl Shape {
    pub const ALL: [Self; 5] =
        [Self::MapInMemory, Self::MapOnDisk, Self::Expanded, Self::LogOnly, Self::Converted];

    /// The sample, which is written once.
    pub fn sample(self) -> &'static Sample {
        static SAMPLES: LazyLock<[Sample; 5]> = LazyLock::new(|| Shape::ALL.map(|shape| shape.write(false)));
        &SAMPLES[self as usize]
    }

    /// The same, but most of its data is compressed.
    pub(crate) fn compressed_sample(self) -> &'static Sample {
        static SAMPLES: LazyLock<[Sample; 5]> = LazyLock::new(|| Shape::ALL.map(|shape| shape.write(true)));
        &SAMPLES[self as usize]
    }

    fn write(self, compresses: bool) -> Sample {
        let tree = TreeOptions { block_rows: 8, ..TreeOptions::within(64 << 20) };
        let mut pool = match self {
            Self::MapInMemory => Writer::new('a', 4, StoreOptions::default()),
            Self::MapOnDisk => {
                Writer::new('a', 4, StoreOptions { map_memory_bytes: 0, tree, ..StoreOptions::default() })
            }
            Self::Expanded => Writer::new('a', 3, StoreOptions::default()),
            Self::LogOnly => Writer::new('a', 2, StoreOptions::default()),
            Self::Converted => {
                Writer::new('a', 5, StoreOptions { map_memory_bytes: 0, tree, ..StoreOptions::default() })
            }
        };
        [1, 3, 4].into_iter().for_each(|volume| pool.put_volume(volume, None));
        pool.write(1, 0..40);
        pool.write(1, (0..30).map(|step| 100 + step * 131));
        let first = pool.snapshot(1, "first", SnapshotKind::Manual);
        if self == Self::Expanded {
            pool.expand(Tier::Capacity, 3);
        }
        if self == Self::Converted {
            pool.convert();
        }
        pool.write(1, 10..20);
        pool.unmap(1, 30..35);
        pool.clone_volume(2, 1, ("first", first));
        pool.write(2, [5, 4095]);
        pool.write(3, 0..8);
        let target = pool.snapshot(3, "good", SnapshotKind::Manual);
        if self != Self::LogOnly {
            pool.checkpoint();
        }
        if self == Self::Expanded {
            pool.expand(Tier::Fast, 2);
        }
        pool.snapshot(1, "second", SnapshotKind::Manual);
        (0..6).for_each(|address| pool.write(1, [address * 7]));
        pool.snapshot(1, "point", SnapshotKind::Moment { kept_since_unix_ms: 0 });
        pool.unmap(2, 0..3);
        pool.share(1, 2, 10..20);
        if compresses {
            pool.compress();
        }
        pool.write(3, 4..12);
        pool.unmap(3, 0..2);
        pool.snapshot(3, "good", SnapshotKind::Rollback { to: target });
        pool.write(3, [6, 2000]);
        pool.write(1, 36..44);
        // A log whose last batches have vanished without a trace looks complete. These take that damage.
        (0..8).for_each(|address| pool.write(4, [address]));
        pool.expected.remove("v4");
        Sample { images: pool.images(), expected: pool.expected.clone() }
    }
}
