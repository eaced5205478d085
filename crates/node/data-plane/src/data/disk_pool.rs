//! The pool on real disks: opens it, and starts its tasks.

mod expansion;
mod operations;
mod report;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use futures::future::try_join_all;

use super::blocking;
use super::damage_watch::DamageWatch;
use super::departures::Departures;
use super::discovery::{Discovery, Found};
use super::disk_changes::{new_uuid, tier_for_spare};
use super::disk_registry::{DiskRegistry, RegistryContents};
use super::driver::Kick;
use super::encryption::Encryption;
pub use super::new_pool::format;
use super::ownership::{self, Verified};
use super::scrubber::Scrubber;
use super::volume_records::VolumeRecords;
use crate::memory;
use gemel_array::{Array, Tier};
use gemel_base::block_key::BlockSecret;
use gemel_base::buffer::BufferPool;
use gemel_base::event::{Event, EventSink, Severity};
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::state::ControlState;
use gemel_disk::{Disk, Engine};
use gemel_message::{Message, ToMessage, message};
use gemel_mirror::Coverage;
use gemel_node::config::Config;
use gemel_node::engine::EngineError;
use gemel_node::event_log::EventReporter;
use gemel_peer::key_files;
use gemel_peer::sealing::block_secret;
use gemel_peer::settings::PeerSettings;
use gemel_store::{IdleThreshold, Store, StoreOptions};

/// A store on disks.
pub struct DiskPool {
    pub(super) store: Rc<Store>,
    pub(super) discovery: Discovery,
    pub(super) events: EventReporter,
    /// The disks in the configuration. Others are in the disk registry.
    pub(super) configured: Vec<PathBuf>,
    pub(super) registry: Rc<DiskRegistry>,
    departures: Rc<Departures>,
    pub(super) damage: Rc<DamageWatch>,
    pub(super) scrubber: Rc<Scrubber>,
    pub(super) encryption: Rc<Encryption>,
    records: VolumeRecords,
    /// Whether the pool is an older copy of itself.
    is_rolled_back: bool,
    is_rotational: bool,
    /// Whether an administrator has taken the pool offline.
    pub(super) is_stopped_on_request: Cell<bool>,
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
    pub(crate) async fn open_for(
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
        let Found { mut disks, spares, .. } = discovery.find(config, &known).await?;
        // The superblocks override the registry: a spare that has joined is a member, and a former member is a spare.
        let (mut returned, mut spares) = split_by_pool(&disks, spares).await;
        disks.extend(returned.iter().cloned());
        let sink = sink(events.clone());
        let opening = (disks.clone(), known.accepts_older_pool);
        let (array, found) =
            match Array::open_accepting(opening, runtime.clone(), buffers, sink.clone()).await {
                Ok(opened) => opened,
                Err(error) => return Err(with_hint(&error, node, &disks).await),
            };
        let moved = known.moved_spares(&member_paths(&array));
        returned
            .extend(disks.into_iter().filter(|disk| moved.contains(&PathBuf::from(&disk.properties().path))));
        let verified = ownership::verify(&array, &registry, node, state).await?;
        // If this fails, the spares are still used until the next start.
        let _ = registry.change(|pages| pages.spares.extend(moved)).await;
        array.set_stall_limit(Duration::from_secs(config.disk_timeout_s.get()));
        let former = array.former_disks();
        for (path, reason) in found.unused {
            match returned.iter().find(|disk| disk.properties().path == path) {
                Some(spare) => spares.push(spare.clone()),
                None if former.iter().any(|(_, former_path)| *former_path == path) => {
                    events.log_warning("disk-unused", message!("pool-former-disk-kept", path, reason), &[]);
                }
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
        }
        let (store, report) = Store::open(array, runtime, options, sink)
            .await
            .map_err(|error| message!("pool-cannot-be-opened", error))?;
        tracing::info!(
            replayed_batches = report.replayed_batches,
            discarded_batches = report.discarded_batches,
            "the pool is open"
        );
        set_block_key(&store, node).await?;
        store.set_rebuild_priority(known.rebuild_priority);
        let available_bytes = memory::available_bytes();
        store.set_cache_bytes(memory::cache_bytes(node, available_bytes).min(available_bytes));
        for spare in spares {
            let path = spare.properties().path.clone();
            let uuid = new_uuid().map_err(|error| error.to_message())?;
            let added = match encryption.renewed(spare, store.array().pool()).await {
                Ok(spare) => store
                    .array()
                    .add_spare_for(tier_for_spare(&store, &spare).await, spare, uuid)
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
        let mut is_rotational = false;
        for path in store.array().status().into_iter().filter_map(|disk| disk.path) {
            is_rotational |= blocking::is_rotational(Path::new(&path)).await;
        }
        let pool = Self {
            discovery,
            events: events.clone(),
            configured: config.all_disks(),
            scrubber: Scrubber::new(store.clone(), registry.clone(), events.clone(), interval),
            damage: DamageWatch::load(store.clone(), registry.clone(), &node.state_dir).await,
            registry,
            departures: Rc::new(Departures::load(&node.state_dir).await),
            encryption,
            records: VolumeRecords::new(store.clone()),
            is_rolled_back: verified.staleness.is_some(),
            is_rotational,
            is_stopped_on_request: Cell::new(false),
            store: Rc::new(store),
        };
        // Earlier releases did not record the pair in the pool.
        let has_replicas = || pool.records.inventory(false).volumes.values().any(|stored| stored.is_replica);
        if !has_peer && known.pool.is_none() && !known.accepts_older_pool && has_replicas() {
            pool.store.array().set_paired(true).await.map_err(|error| error.to_message())?;
            return Err(ownership::needs_pair(node).into());
        }
        pool.claim(verified, node, state).await.map_err(|error| message!("pool-cannot-be-opened", error))?;
        pool.departures.save(pool.store.array()).await;
        pool.start_tasks();
        if let Some(pair) = node.pair.clone() {
            gemel_threads::spawn_local(follow_block_secret(Store::clone(&pool.store), pair));
        }
        Ok(pool)
    }

    /// Records the owner in the pool. Replicas in a stale pool count as empty, unless no other node has their volume.
    async fn claim(
        &self,
        verified: Verified,
        config: &Config,
        state: &ControlState,
    ) -> Result<(), EngineError> {
        let owned = self.store.array().set_owner(&verified.owner).await;
        owned.map_err(|error| error.to_message())?;
        let paired = self.store.array().set_paired(config.pair.is_some()).await;
        paired.map_err(|error| error.to_message())?;
        let Some(reason) = verified.staleness else { return Ok(()) };
        // A disk that was taken back lacks the writes since it left.
        if let Err(error) = self.scrubber.start().await {
            tracing::warn!(%error, "cannot start the scrub of the stale pool");
        }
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
        self.scrubber.encryption.get_or_init(|| self.encryption.clone());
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
        let paths = registry.pages().hints();
        if !paths.is_empty() && paths != hinted && array.write_hints(&paths).await.is_ok() {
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
    let (disks, paths) = (array.status(), member_paths(array));
    pages.note_members(paths.iter().filter_map(|(_, path)| path.clone()), configured);
    pages.note_paths(paths);
    if let Some(path) = array.successor_status().and_then(|successor| successor.path) {
        pages.make_optional(Path::new(&path));
    }
    let fast = disks.iter().filter(|disk| array.tier_of_slot(disk.slot) == Tier::Fast);
    pages.fast = fast.filter_map(|disk| pages.last_paths.get(&disk.uuid.to_string()).cloned()).collect();
    ownership::note_generation(array, pages);
}

/// The UUID of the disk in each slot, and its path if it is open.
fn member_paths(array: &Array) -> Vec<(String, Option<PathBuf>)> {
    array.status().into_iter().map(|disk| (disk.uuid.to_string(), disk.path.map(PathBuf::from))).collect()
}

/// Explains why the pool on `disks` does not open.
pub(super) async fn with_hint(
    error: &gemel_array::OpenError,
    node: &Config,
    disks: &[Rc<dyn Disk>],
) -> PoolOpenError {
    match error {
        gemel_array::OpenError::TooFew { .. } => {
            let name = format!("{}/{}", node.cluster, node.node);
            let error = match gemel_array::reinstatable(disks).await {
                Some(path) => message!("pool-opens-with-former-disk", error, path, name),
                None => error.to_message(),
            };
            match node.pair {
                Some(_) => PoolOpenError::TooFew(message!("pool-too-few-disks-in-pair", error)),
                None => error.into(),
            }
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

/// Gives the pool keyed checksums, unless it has them. The secret is the same on both nodes, unless the key of the certificate
/// authority is missing.
async fn set_block_key(store: &Store, node: &Config) -> Result<(), Message> {
    store.confirm_unkeyed_reads(!gemel_service::trusts_old_crcs());
    let mut own = BlockSecret::default();
    getrandom::fill(&mut own).map_err(|error| message!("pool-no-random-bytes", error))?;
    let secret = match &node.pair {
        Some(pair) => share_block_secret(store, pair).await.unwrap_or(own),
        None => own,
    };
    store.use_keyed_checksums(secret).await;
    Ok(())
}

/// Tells the store the secret with which the nodes compare checksums. It changes with the certificate authority.
async fn share_block_secret(store: &Store, pair: &PeerSettings) -> Option<BlockSecret> {
    block_secret(&blocking::load_authority(pair).await?).inspect(|secret| store.set_pair_secret(*secret))
}

/// Does that again after each change of the keys, while the pool is online.
async fn follow_block_secret(store: Store, pair: PeerSettings) {
    let mut changes = key_files::changes();
    while !store.is_offline() {
        share_block_secret(&store, &pair).await;
        if changes.changed().await.is_err() {
            return;
        }
    }
}
