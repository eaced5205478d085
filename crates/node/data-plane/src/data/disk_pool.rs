//! The pool on real disks: opens it, and implements [`Pool`] for its store.

mod expansion;
mod report;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;

use super::damage_watch::DamageWatch;
use super::departures::Departures;
use super::discovery::{Discovery, Found};
use super::disk_changes::{new_uuid, tier_for_spare};
use super::disk_registry::{DiskRegistry, RegistryContents};
use super::driver::Kick;
use super::encryption::Encryption;
pub use super::new_pool::format;
use super::ownership::{self, Verified};
use super::pool::{Pool, PoolError};
use super::pool_format;
use super::scrubber::Scrubber;
use super::volume_records::VolumeRecords;
use crate::memory;
use gemel_array::superblock::{KEYED_FORMAT, SHARING_FORMAT};
use gemel_array::{Array, Tier};
use gemel_base::block_key::BlockSecret;
use gemel_base::buffer::BufferPool;
use gemel_base::event::{Event, EventSink, Severity};
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::recovery::{Inventory, VolumeLabel};
use gemel_cluster::state::volume_settings::VolumeSettings;
use gemel_disk::{Disk, Engine};
use gemel_message::{Message, ToMessage, message};
use gemel_mirror::Coverage;
use gemel_node::config::Config;
use gemel_node::disks::DiskChange;
use gemel_node::engine::{ExpandRequest, ExpansionPlan, PerformanceReport, PoolReport};
use gemel_node::event_log::EventReporter;
use gemel_node::internal_requests::PoolOutlook;
use gemel_peer::authority::Authority;
use gemel_peer::key_files;
use gemel_peer::sealing::block_secret;
use gemel_peer::settings::PeerSettings;
use gemel_store::{IdleThreshold, Store, StoreOptions};
use gemel_store_api::outlook::Compression;
use gemel_store_api::pool::TierPolicy;
use gemel_store_api::source::SourceLink;
use gemel_store_api::space::{Headroom, SpaceLimits, SpaceRule};
use gemel_store_api::{SnapshotSummary, StoreError};

/// A store on disks.
pub struct DiskPool {
    pub(super) store: Rc<Store>,
    pub(super) discovery: Discovery,
    pub(super) events: EventReporter,
    /// The disks in the configuration. Others are in the disk registry.
    pub(super) configured: Vec<PathBuf>,
    pub(super) registry: Rc<DiskRegistry>,
    departures: Rc<Departures>,
    damage: Rc<DamageWatch>,
    pub(super) scrubber: Rc<Scrubber>,
    pub(super) encryption: Rc<Encryption>,
    /// For the keyed checksums, until the cluster's format allows them.
    block_secret: Cell<Option<BlockSecret>>,
    /// The pair, and the count of changes to its keys that the store has followed.
    pair: Option<(PeerSettings, Cell<u64>)>,
    records: VolumeRecords,
    /// Whether the pool is an older copy of itself.
    is_rolled_back: bool,
    is_rotational: bool,
}

/// Why a pool cannot be opened. The message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum PoolOpenError {
    /// More disks are missing than parity covers, and the node is part of a pair.
    #[error("{0}")]
    TooFew(Message),
    /// Any other reason.
    #[error("{0}")]
    Other(Message),
}

impl From<Message> for PoolOpenError {
    fn from(reason: Message) -> Self {
        Self::Other(reason)
    }
}

impl DiskPool {
    /// Opens and recovers the pool on the configured disks, if it is the one that `state` and the disk registry expect.
    /// Missing disks are reported, and the pool opens degraded if parity allows.
    pub async fn open_for(
        state: &ControlState,
        (engine, kick): (&Engine, &Kick),
        node: &Config,
        runtime: RuntimeHandle,
        buffers: BufferPool,
        events: &EventReporter,
    ) -> Result<Self, PoolOpenError> {
        let (has_peer, config) = (node.pair.is_some(), &node.pool);
        let registry = DiskRegistry::open(&node.state_dir)?;
        let known = registry.pages();
        let encryption = Encryption::load(config.key_file.as_deref(), buffers.clone());
        let encryption = Rc::new(encryption.map_err(|error| error.to_message())?);
        let (engine, kick) = (engine.clone(), kick.clone());
        let discovery = Discovery { engine, kick, encryption: encryption.clone(), events: events.clone() };
        let Found { mut disks, spares } = discovery.find(config, &known).await?;
        // The superblocks override the registry: a spare that has joined is a member, and a former member is a spare.
        let (returned, mut spares) = split_by_pool(&disks, spares).await;
        disks.extend(returned.iter().cloned());
        let sink = sink(events.clone());
        let (array, found) =
            Array::open_accepting((disks, known.accepts_older_pool), runtime.clone(), buffers, sink.clone())
                .await
                .map_err(|error| with_hint(&error, has_peer))?;
        let verified = ownership::verify(&array, &registry, node, state).await?;
        array.set_stall_limit(Duration::from_secs(config.disk_timeout_s.get()));
        for (path, reason) in found.unused {
            match returned.iter().find(|disk| disk.properties().path == path) {
                Some(spare) => spares.push(spare.clone()),
                None => events.log_warning("disk-unused", message!("pool-disk-not-used", path, reason), &[]),
            }
        }
        let unencrypted =
            array.status().into_iter().filter(|disk| !disk.is_encrypted).filter_map(|disk| disk.path);
        let unencrypted = unencrypted.collect::<Vec<_>>().join(", ");
        if encryption.is_wanted() && !unencrypted.is_empty() {
            let message = message!("pool-disks-not-encrypted", disks = unencrypted);
            events.log_warning("disk-not-encrypted", message, &[]);
        }
        if config.has_double_parity() && !array.has_double_parity(Tier::Capacity) {
            events.log_warning("pool-single-parity", message!("pool-parity-not-as-configured"), &[]);
        }
        let defragment = config.defragment.then(IdleThreshold::default);
        let defaults = memory::store_options(config, memory::available_bytes());
        let has_hard_disks = array.measure_hard_disks().await;
        let mut options = StoreOptions { discard: config.discard, defragment, has_hard_disks, ..defaults };
        if has_peer {
            // Keep all holes until the version up to which the peer is in sync is known.
            options.forget_holes_through = Version::default();
            array.allow_format(pool_format::of_cluster(state));
        }
        let (store, report) = Store::open(array, runtime, options, sink)
            .await
            .map_err(|error| message!("pool-cannot-be-opened", error))?;
        tracing::info!(
            replayed_batches = report.replayed_batches,
            discarded_batches = report.discarded_batches,
            "the pool is open"
        );
        store.allow_sharing(store.array().allows(SHARING_FORMAT));
        store.set_rebuild_priority(known.rebuild_priority.into());
        let available_bytes = memory::available_bytes();
        store.set_cache_bytes(memory::cache_bytes(node, available_bytes).min(available_bytes));
        for spare in spares {
            let path = spare.properties().path.clone();
            let uuid = new_uuid().map_err(|error| error.to_message())?;
            let added = match encryption.renewed(spare, store.array().pool()).await {
                Ok(spare) => store
                    .array()
                    .add_spare_for(tier_for_spare(&store, &spare), spare, uuid, false)
                    .await
                    .map_err(|error| error.to_message()),
                Err(refusal) => Err(refusal.to_message()),
            };
            if let Err(error) = added {
                events.log_warning("spare-unusable", message!("pool-spare-unusable", path, error), &[]);
            }
        }
        let registry = Rc::new(registry);
        let interval = (config.scrub_interval_days.get() > 0)
            .then(|| Duration::from_secs(config.scrub_interval_days.get() * 24 * 3600));
        let mut paths = store.array().status().into_iter().filter_map(|disk| disk.path);
        let pool = Self {
            discovery,
            events: events.clone(),
            configured: [&config.disks[..], &config.fast_disks].concat(),
            scrubber: Scrubber::new(store.clone(), registry.clone(), events.clone(), interval),
            damage: DamageWatch::load(store.clone(), registry.clone(), &node.state_dir),
            registry,
            departures: Rc::new(Departures::load(&node.state_dir)),
            encryption,
            pair: node.pair.clone().map(|pair| (pair, Cell::new(0))),
            block_secret: Cell::new(prepare_block_key(&store, node).await?),
            records: VolumeRecords::new(store.clone()),
            is_rolled_back: verified.staleness.is_some(),
            is_rotational: paths.any(|path| gemel_disk::is_rotational(Path::new(&path))),
            store: Rc::new(store),
        };
        pool.claim(verified, node, state).await.map_err(|error| message!("pool-cannot-be-opened", error))?;
        pool.departures.save(pool.store.array()).await;
        pool.start_tasks();
        Ok(pool)
    }

    /// Records the owner in the pool. Replicas in a stale pool count as empty, unless no other node has their volume.
    async fn claim(
        &self,
        verified: Verified,
        config: &Config,
        state: &ControlState,
    ) -> Result<(), PoolError> {
        let owned = self.store.array().set_owner(&verified.owner).await;
        owned.map_err(|error| PoolError::from(error.to_message()))?;
        let Some(reason) = verified.staleness else { return Ok(()) };
        let is_only_here = |id: VolumeId| {
            state.volume_by_id(id).is_some_and(|record| record.in_sync.iter().eq([&config.node]))
        };
        let stored = self.records.inventory(true).volumes.into_iter();
        let replicas = stored.filter(|(id, stored)| stored.is_replica && !is_only_here(*id));
        let nothing = Coverage::through(Version::default()).encode();
        try_join_all(replicas.map(|(id, _)| self.save_volume_record(id, &nothing))).await?;
        let message = match config.pair {
            Some(_) => message!("pool-stale-resync", node = config.node, reason),
            None => message!("pool-stale-writes-lost", node = config.node, reason),
        };
        self.events.log_warning("pool-stale", message, &[]);
        Ok(())
    }

    fn start_tasks(&self) {
        let Self { store, registry, configured, events, .. } = self;
        gemel_threads::spawn_local(follow_members(
            store.array().clone(),
            (registry.clone(), self.departures.clone()),
            configured.clone(),
            events.clone(),
        ));
        gemel_threads::spawn_local(self.discovery.clone().await_returns(
            Store::clone(store),
            registry.clone(),
            configured.clone(),
        ));
        gemel_threads::spawn_local(self.scrubber.clone().run());
        gemel_threads::spawn_local(self.damage.clone().run(self.scrubber.clone()));
        gemel_threads::spawn_local(self.encryption.clone().follow(events.clone()));
    }
}

/// Splits `spares` into those with a superblock of the pool on `disks`, and the rest.
async fn split_by_pool(
    disks: &[Rc<dyn Disk>],
    spares: Vec<Rc<dyn Disk>>,
) -> (Vec<Rc<dyn Disk>>, Vec<Rc<dyn Disk>>) {
    let mut pools = Vec::new();
    for disk in disks {
        pools.extend(gemel_array::pool_of(disk).await);
    }
    let (mut ours, mut others) = (Vec::new(), Vec::new());
    for spare in spares {
        match gemel_array::pool_of(&spare).await {
            Some(pool) if pools.is_empty() || pools.contains(&pool) => ours.push(spare),
            _ => others.push(spare),
        }
    }
    (ours, others)
}

/// Keeps the records of the members current while the pool is online, because disks fail and spares join automatically.
async fn follow_members(
    array: Array,
    (registry, departures): (Rc<DiskRegistry>, Rc<Departures>),
    configured: Vec<PathBuf>,
    events: EventReporter,
) {
    let (mut has_failed, mut hinted) = (false, Vec::new());
    while !array.is_offline() {
        let changed = array.changed().wait();
        departures.save(&array).await;
        let noted = registry.change(|pages| note_disks(&array, &configured, pages)).await;
        let known = registry.pages();
        let paths: Vec<_> = known.last_paths.values().map(|path| path.display().to_string()).collect();
        if !known.disks.is_empty() && paths != hinted && array.write_hints(&paths).await.is_ok() {
            hinted = paths;
        }
        if let (Err(error), false) = (&noted, has_failed) {
            events.log_warning("disk-book", message!("disk-registry-members-not-saved", error), &[]);
        }
        has_failed = noted.is_err();
        changed.await;
    }
}

/// Brings the registry's contents in line with the array's members.
pub(super) fn note_disks(array: &Array, configured: &[PathBuf], pages: &mut RegistryContents) {
    let disks = array.status();
    let paths: Vec<_> =
        disks.iter().map(|disk| (disk.uuid.to_string(), disk.path.as_ref().map(PathBuf::from))).collect();
    pages.note_members(paths.iter().filter_map(|(_, path)| path.clone()), configured);
    pages.note_paths(paths);
    let fast = disks.iter().filter(|disk| array.tier_of_slot(disk.slot) == Tier::Fast);
    pages.fast = fast.filter_map(|disk| pages.last_paths.get(&disk.uuid.to_string()).cloned()).collect();
    ownership::note_generation(array, pages);
}

pub(super) fn with_hint(error: &gemel_array::OpenError, has_peer: bool) -> PoolOpenError {
    match error {
        gemel_array::OpenError::TooFew { .. } if has_peer => {
            PoolOpenError::TooFew(message!("pool-too-few-disks-in-pair", error))
        }
        gemel_array::OpenError::NoPool(_) => message!("pool-needs-format", error).into(),
        _ => error.to_message().into(),
    }
}

/// Forwards events of the array and the store to the node's event log.
fn sink(events: EventReporter) -> EventSink {
    Rc::new(move |event: Event| match event.severity {
        Severity::Info => events.log_info(event.kind, event.message, &[]),
        Severity::Warning => events.log_warning(event.kind, event.message, &[]),
        Severity::Critical => events.log_error(event.kind, event.message, &[]),
    })
}

/// Gives the pool keyed checksums, or else returns the secret for when all members can read them. It is the same on
/// both nodes, unless the key of the certificate authority is missing.
async fn prepare_block_key(store: &Store, node: &Config) -> Result<Option<BlockSecret>, Message> {
    store.confirm_unkeyed_reads(!gemel_service::trusts_old_crcs());
    let mut own = BlockSecret::default();
    getrandom::fill(&mut own).map_err(|error| message!("pool-no-random-bytes", error))?;
    let secret = node.pair.as_ref().and_then(|pair| share_block_secret(store, pair)).unwrap_or(own);
    if !store.array().allows(KEYED_FORMAT) {
        return Ok(Some(secret));
    }
    store.use_keyed_checksums(secret).await;
    Ok(None)
}

/// Tells the store the secret with which the nodes compare checksums. It changes with the certificate authority.
fn share_block_secret(store: &Store, pair: &PeerSettings) -> Option<BlockSecret> {
    block_secret(&Authority::load(&pair.tls_dir, pair.cluster_uuid).ok()?)
        .inspect(|secret| store.set_pair_secret(*secret))
}

impl Pool for DiskPool {
    type Store = Store;

    fn store(&self) -> &Rc<Store> {
        &self.store
    }

    fn report(&self) -> PoolReport {
        self.pool_report()
    }

    fn performance(&self) -> PerformanceReport {
        self.performance_report()
    }

    fn polled(&self) -> Duration {
        self.discovery.kick.polled()
    }

    fn health(&self) -> StoreHealth {
        if self.store.is_offline() {
            StoreHealth::Gone
        } else if self.store.array().stalled_for() >= STALL_TIMEOUT {
            StoreHealth::Stuck
        } else {
            StoreHealth::Well
        }
    }

    fn snapshot_summary(&self, volume: VolumeId) -> SnapshotSummary {
        self.store.snapshot_summary(volume)
    }

    fn has_room(&self, volume: VolumeId, bytes: u64) -> bool {
        self.store.has_room(volume, bytes)
    }

    fn used_bytes(&self, volume: VolumeId) -> u64 {
        self.store.volume_used_bytes(volume)
    }

    fn snapshot_bytes(&self, volume: VolumeId) -> u64 {
        self.store.volume_snapshot_bytes(volume)
    }

    async fn open_volume(
        &self,
        volume: VolumeId,
        is_new: bool,
        origin: Option<(VolumeId, Version)>,
    ) -> Result<u64, PoolError> {
        let known = self.store.volumes().into_iter().find(|(id, _, _)| *id == volume);
        match known {
            Some((_, _, newest)) => Ok(newest.sequence + 1),
            None if is_new => {
                self.create(volume, &[], origin).await?;
                Ok(1)
            }
            None => Err(message!("pool-volume-data-missing").into()),
        }
    }

    fn newest(&self, volume: VolumeId) -> Version {
        self.store.newest(volume).unwrap_or_default()
    }

    async fn create_replica(
        &self,
        volume: VolumeId,
        record: &[u8],
        origin: Option<(VolumeId, Version)>,
    ) -> Result<(), PoolError> {
        if self.store.newest(volume).is_some() {
            return Ok(());
        }
        self.create(volume, record, origin).await
    }

    async fn copy_inherited(
        &self,
        clone: VolumeId,
        from: BlockAddress,
    ) -> Result<Option<BlockAddress>, PoolError> {
        self.store.copy_inherited(clone, from).await.map_err(|error| error.to_message().into())
    }

    fn disk_store(&self) -> Option<&Store> {
        Some(&self.store)
    }

    async fn shrink(&self, slots: &[u8], is_dry_run: bool) -> Result<u64, PoolError> {
        self.shrink_pool(slots, is_dry_run).await
    }

    async fn unlink_clone(&self, clone: VolumeId) -> Result<(), PoolError> {
        self.store.unlink_clone(clone).await.map_err(|error| error.to_message().into())
    }

    async fn recount(&self) -> Result<(), PoolError> {
        self.store.merge_map().await.map_err(|error| error.to_message().into())
    }

    async fn unblock_merges(&self, volume: VolumeId) -> Result<(), PoolError> {
        /// The errors may be transient. After twice as long, the pool may have to go offline.
        const DELAY: std::time::Duration = std::time::Duration::from_secs(15);
        if gemel_store::merges_blocked_for(&self.store) < DELAY {
            return Ok(());
        }
        gemel_store::abandon_lost_rows(&self.store, volume).await.map_err(|error| error.to_message().into())
    }

    fn is_linked(&self, volume: VolumeId) -> bool {
        self.store.origin(volume).is_some()
    }

    fn volume_record(&self, volume: VolumeId) -> Option<Bytes> {
        self.records.get(volume).map(|record| record.replica.into())
    }

    async fn save_volume_record(&self, volume: VolumeId, replica: &[u8]) -> Result<(), PoolError> {
        self.records.change(volume, |record| record.replica = replica.to_vec()).await
    }

    fn label(&self, volume: VolumeId) -> Option<VolumeLabel> {
        self.records.get(volume)?.label
    }

    async fn set_label(&self, volume: VolumeId, label: VolumeLabel) -> Result<(), PoolError> {
        self.records.set_label(volume, label, None).await
    }

    fn inventory(&self) -> Option<Inventory> {
        Some(self.records.inventory(self.is_rolled_back))
    }

    fn is_rotational(&self) -> bool {
        self.is_rotational
    }

    fn keep_holes_after(&self, volume: VolumeId, through: Version) {
        self.store.keep_holes_after(volume, through);
    }

    fn allow_format(&self, format: u32) {
        // This runs for each new control state, and one follows each change of the keys.
        let changes = *key_files::changes().borrow();
        if let Some((pair, seen)) = &self.pair
            && seen.replace(changes) != changes
        {
            share_block_secret(&self.store, pair);
        }
        self.store.array().allow_format(pool_format::of_control_format(format));
        self.store.allow_sharing(self.store.array().allows(SHARING_FORMAT));
        if self.store.array().allows(KEYED_FORMAT)
            && let Some(secret) = self.block_secret.take()
        {
            let store = self.store.clone();
            gemel_threads::spawn_local(async move { store.use_keyed_checksums(secret).await });
        }
    }

    fn set_tier_policy(&self, volume: VolumeId, policy: TierPolicy) {
        self.store.set_tier_policy(volume, policy);
    }

    async fn expand_with_parity(
        &self,
        request: ExpandRequest,
        parity: Option<u32>,
    ) -> Result<(ExpansionPlan, (u32, u32)), PoolError> {
        self.expand_pool(request, parity).await
    }

    fn set_space_rule(&self, volume: VolumeId, rule: SpaceRule) {
        self.store.set_space_rule(volume, rule);
    }

    fn bind_space(&self, volume: VolumeId, is_bound: bool) {
        self.store.bind_space(volume, is_bound);
    }

    fn set_on_both(&self, volume: VolumeId, is_on_both: bool) {
        self.store.set_on_both(volume, is_on_both);
    }

    fn room(&self) -> Option<Headroom> {
        self.store.room()
    }

    fn set_peer_room(&self, room: Option<Headroom>) {
        self.store.set_peer_room(room);
    }

    fn set_peer_capacity(&self, capacity_bytes: Option<u64>, is_enforced: bool) {
        self.store.set_peer_capacity(capacity_bytes, is_enforced);
    }

    fn set_peer_deleted(&self, bytes: u64) {
        self.store.set_peer_deleted(bytes);
    }

    fn set_deleted(&self, volumes: BTreeSet<VolumeId>) {
        self.store.set_deleted(volumes);
    }

    fn deleted_bytes(&self) -> u64 {
        self.store.deleted_bytes()
    }

    fn outlook(&self) -> PoolOutlook {
        self.pool_outlook()
    }

    fn set_compression(&self, volume: VolumeId, compression: Compression) {
        self.store.set_compression(volume, compression);
    }

    fn begin_compressing(&self) {
        self.store.begin_compressing();
    }

    fn shortage_bytes(&self, free_bytes: u64) -> u64 {
        self.store.shortage_bytes(free_bytes)
    }

    fn is_freeing_space(&self) -> bool {
        self.store.is_freeing_space()
    }

    fn set_peer_freeing_space(&self, is_freeing: bool) {
        self.store.set_peer_freeing_space(is_freeing);
    }

    fn settings(&self, volume: VolumeId) -> VolumeSettings {
        self.records.settings(volume)
    }

    async fn set_settings(
        &self,
        id: VolumeId,
        label: VolumeLabel,
        own: VolumeSettings,
    ) -> Result<(), PoolError> {
        self.records.set_label(id, label, Some(own)).await
    }

    fn saved_bytes(&self, volume: VolumeId) -> u64 {
        self.store.volume_saved_bytes(volume)
    }

    fn rooms(&self, volume: VolumeId) -> SpaceLimits {
        self.store.rooms(volume)
    }

    async fn delete_volume(&self, volume: VolumeId) -> Result<(), PoolError> {
        self.store.set_space_rule(volume, SpaceRule::default());
        self.store.set_tier_policy(volume, TierPolicy::Auto);
        self.store.bind_space(volume, false);
        match self.records.drop_volume(volume).await {
            Ok(()) | Err(StoreError::NoSuchVolume(_)) => Ok(()),
            Err(error) => Err(PoolError::from(error.to_message())),
        }
    }

    fn take_damaged(&self) -> Vec<(VolumeId, BlockAddress)> {
        self.store.take_damaged()
    }

    fn awaited(&self) -> BTreeSet<(VolumeId, BlockAddress)> {
        let awaited = self.registry.pages().awaited.into_iter();
        awaited.map(|(volume, address)| (VolumeId(volume), BlockAddress(address))).collect()
    }

    async fn note_awaited(&self, blocks: &BTreeSet<(VolumeId, BlockAddress)>) -> Result<(), Message> {
        let blocks = blocks.iter().map(|(volume, address)| (volume.0, address.0)).collect();
        self.registry.change(|pages| pages.awaited = blocks).await
    }

    async fn change_disks(&self, change: DiskChange) -> Result<(), PoolError> {
        let changed = self.do_change(change).await;
        self.departures.save(self.store.array()).await;
        changed
    }

    async fn close(&self) -> Result<(), PoolError> {
        self.damage.save().await;
        self.store.close().await;
        // A failure here loses no data. A very recent copy of the pool would just not be detected as stale.
        let _ = self.registry.change(|pages| ownership::note_generation(self.store.array(), pages)).await;
        Ok(())
    }
}

impl DiskPool {
    /// Creates a volume in the store.
    async fn create(
        &self,
        volume: VolumeId,
        record: &[u8],
        origin: Option<(VolumeId, Version)>,
    ) -> Result<(), PoolError> {
        if self.store.has_remains_of(volume) {
            return Err(message!("pool-former-copy-not-freed").into());
        }
        // Earlier releases, which would show uncopied blocks as zeros, cannot open a pool that has its key.
        if origin.and_then(SourceLink::of_origin).is_some() && !self.store.array().block_key().is_set() {
            return Err(message!("pool-takes-no-migration").into());
        }
        let version = Version::default();
        let created = match origin {
            None => self.store.put_volume(volume, version, record).await,
            Some((origin, snapshot)) => {
                self.store.clone_volume(volume, version, record, origin, snapshot).await
            }
        };
        created.map_err(|error| PoolError::from(error.to_message()))
    }
}

/// How long a disk may stall before the other node may take over. Only a node with a working store renews its lease.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
