//! The simulators' items whose signatures have the released `StoreOptions`.

use std::collections::BTreeMap;
use std::mem::take;
use std::ops::Range;

use gemel_rescue_sim::writer::{self, Contents};

use super::random::Random;
use super::rescue_world::image::Image;
use crate::array::Tier;
use crate::base::units::Version;
use crate::mirror::Coverage;
use crate::store::StoreOptions;
use crate::volume::snapshot::SnapshotKind;

/// An open pool on simulated disks: see [`writer::Writer`]. The pool has the newest format, whatever the options' switches.
pub struct Writer {
    current: writer::Writer,
    /// By `VOLUME[@SNAPSHOT]`.
    pub expected: BTreeMap<String, Contents>,
}

impl Writer {
    #[must_use]
    pub fn new(node: char, disk_count: usize, options: StoreOptions) -> Self {
        Self { current: writer::Writer::new(node, disk_count, options.current()), expected: BTreeMap::new() }
    }

    pub fn put_volume(&mut self, volume: u32, coverage: Option<Coverage>) {
        self.change(|writer| writer.put_volume(volume, coverage));
    }

    pub fn clone_volume(&mut self, clone: u32, origin: u32, snapshot: (&str, Version)) {
        self.change(|writer| writer.clone_volume(clone, origin, snapshot));
    }

    pub fn write(&mut self, volume: u32, blocks: impl IntoIterator<Item = u64>) {
        self.change(|writer| writer.write(volume, blocks));
    }

    pub fn unmap(&mut self, volume: u32, blocks: Range<u64>) {
        self.change(|writer| writer.unmap(volume, blocks));
    }

    pub fn share(&mut self, source: u32, target: u32, blocks: Range<u64>) {
        self.change(|writer| writer.share(source, target, blocks));
    }

    pub fn snapshot(&mut self, volume: u32, name: &str, kind: SnapshotKind) -> Version {
        self.change(|writer| writer.snapshot(volume, name, kind))
    }

    pub fn checkpoint(&self) {
        self.current.checkpoint();
    }

    pub fn convert(&mut self) {
        self.change(writer::Writer::convert);
    }

    pub fn expand(&mut self, tier: Tier, count: usize) {
        self.change(|writer| writer.expand(tier, count));
    }

    pub fn fail(&self, slot: u8) {
        self.current.fail(slot);
    }

    pub fn replace(&mut self, slot: u8) -> Vec<Image> {
        self.change(|writer| writer.replace(slot))
    }

    #[must_use]
    pub fn images(&self) -> Vec<Image> {
        self.current.images()
    }

    /// Lends the model to the writer, which keeps it up to date.
    fn change<T>(&mut self, work: impl FnOnce(&mut writer::Writer) -> T) -> T {
        self.current.expected = take(&mut self.expected);
        let result = work(&mut self.current);
        self.expected = take(&mut self.current.expected);
        result
    }
}

/// The store options for a node in a simulated pair.
#[must_use]
pub fn options_in_a_pair(seed: u64, random: &Random) -> StoreOptions {
    StoreOptions::released(gemel_store_sim::options_in_a_pair(seed, random))
}
