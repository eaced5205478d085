//! Formats and opens a node's pool with the features of the run.

use std::rc::Rc;
use std::time::Duration;

use super::room::{Incarnation, Room};
use super::{Feature, NAMES};
use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{Array, FormatOptions, pool_of};
use gemel_base::buffer::BufferPool;
use gemel_base::event::Event;
use gemel_base::runtime::Runtime;
use gemel_base::units::VolumeId;
use gemel_disk::Disk;
use gemel_disk::encrypted::record::DATA_START;
use gemel_store::{Store, StoreOptions};
use gemel_store_api::outlook::Compression;
use gemel_store_sim::{TREE_SEEDS, open_encrypted, options_in_a_pair};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::random::Random;

impl Room {
    pub(super) async fn open_store(&self, incarnation: &Incarnation) -> Result<Store, String> {
        let (world, index) = (&incarnation.world, incarnation.index);
        let cluster = &incarnation.cluster;
        let mut found = incarnation.open_disks(0..self.disks).await;
        if !self.is_formatted.get() {
            let options = FormatOptions {
                // Map tables need segments of their own.
                segment_bytes: Some(if self.options.map_memory_bytes == 0 { 1 << 17 } else { 1 << 20 }),
                overwrite_foreign: true,
                has_double_parity: [cluster.has(Feature::DoubleParity); 2],
                ..FormatOptions::default()
            };
            let uuid = Uuid([index as u8 + 1; 16]);
            let formatted = Array::format(&found, &options, uuid, LogKey([7; 16])).await;
            formatted.map_err(|error| format!("format: {error}"))?;
        }
        let tracer = Rc::downgrade(cluster);
        let sink = Rc::new(move |event: Event| {
            if let Some(cluster) = tracer.upgrade() {
                cluster.trace(|| format!("the pool of {}: {} {}", NAMES[index], event.kind, event.message));
            }
        });
        let connected = self.expanded_by.get().map_or(self.disks, |_| self.media.len());
        // Like the daemon, ignore a disk that was being added and got no superblock.
        for disk in incarnation.open_disks(self.disks..connected).await {
            found.extend(pool_of(&disk).await.map(|_| disk));
        }
        let opened = Array::open(found, world.clone(), BufferPool::new(1 << 20), sink.clone()).await;
        let (array, _) = opened.map_err(|error| format!("open: {error}"))?;
        let is_stale = incarnation.verify_pool(&array)?;
        let options = StoreOptions { keeps_pages: cluster.has(Feature::OlderMember), ..self.options.clone() };
        let opened = Store::open(array, world.clone(), options, sink).await;
        let (store, _) = opened.map_err(|error| format!("open: {error}"))?;
        self.is_formatted.set(true);
        incarnation.claim_pool(&store, is_stale).await?;
        // Small, so that most reads still meet the disks' faults.
        store.set_cache_bytes(48 << 10);
        store.set_pair_secret(BLOCK_SECRET);
        store.confirm_unkeyed_reads(true);
        if cluster.has(Feature::Upgrade) {
            // Each node gets its key at another time, and converts its pool while it serves.
            let (delay, store) =
                (world.sleep(Duration::from_millis(cluster.random.below(300))), store.clone());
            world.spawn(Box::pin(async move {
                delay.await;
                store.use_keyed_checksums(BLOCK_SECRET).await;
            }));
        } else {
            store.use_keyed_checksums(BLOCK_SECRET).await;
        }
        configure(&store, &cluster.features);
        if store.compression().saved_bytes > 0 {
            cluster.count_event("pools opened with savings");
        }
        Ok(store)
    }
}

impl Incarnation {
    /// Opens some of the room's disks.
    pub(super) async fn open_disks(&self, numbers: std::ops::Range<usize>) -> Vec<Rc<dyn Disk>> {
        let (cluster, mut disks) = (&self.cluster, Vec::new());
        for medium in &cluster.rooms[self.index].media[numbers] {
            let disk: Rc<dyn Disk> = SimulatedDisk::open(medium, self.world.clone());
            disks.push(if cluster.has(Feature::Encryption) {
                open_encrypted(disk, &cluster.random).await
            } else {
                disk
            });
        }
        disks
    }
}

pub(super) fn options(seed: u64, features: &[Feature], random: &Random) -> StoreOptions {
    let seed = if features.contains(&Feature::Tree) { seed | TREE_SEEDS } else { seed };
    StoreOptions { has_hard_disks: features.contains(&Feature::HardDisks), ..options_in_a_pair(seed, random) }
}

/// Switches on the features that are settings of an open pool.
pub(super) fn configure(store: &Store, features: &[Feature]) {
    if features.contains(&Feature::Compression) {
        store.set_cold_age(Duration::from_millis(30));
        // Clones have the numbers after those of the first volumes.
        (0..32).for_each(|volume| store.set_compression(VolumeId(volume), Compression::On));
    }
}

/// A pool that gets filled is smaller, unless hosts and their snapshots need the space.
pub(super) fn disk_bytes(features: &[Feature]) -> u64 {
    let is_small = features.contains(&Feature::FullPool) && !features.contains(&Feature::WideHosts);
    first_byte(features) + if is_small { 25 << 20 } else { 33 << 20 }
}

/// The offset on a medium at which the pool begins.
pub(super) fn first_byte(features: &[Feature]) -> u64 {
    if features.contains(&Feature::Encryption) { DATA_START } else { 0 }
}

/// Both pools have the same.
const BLOCK_SECRET: [u8; 32] = [7; 32];
