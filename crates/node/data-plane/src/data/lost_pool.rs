//! Automatic pool recreation. If a node of a pair has permanently lost its pool, or its map is beyond repair, it
//! creates a new pool and resyncs from the other node.
//!
//! Guarantees: nothing is written unless all of these conditions hold.
//! - The pool belonged to this node.
//! - For a lost pool: every configured disk that was not replaced is present, and each disk is either blank or a member of that pool, so the pool
//!   cannot reappear ([`find_lost`]). For a damaged pool: exactly its own disks are present.
//! - Neither tier gets fewer or smaller disks (`recreated_tiers`), and each keeps its parity.
//! - A quorum confirms that this node is not in sync for any volume, so it holds no only copy.
//! - The other node serves every mirrored volume and knows of no unreadable data. It then has all data, regardless of
//!   late decisions.
//!
//! The disk registry records that a recreation has begun. If a power failure or a disk failure interrupts it, the next
//! start finishes it ([`PoolRecreator::finish`]).
//!
//! `mirrored` ensures that a node with a new pool serves nothing until it is resynced, as after `gemeld format`.
//! `pool_renewal` decides when a damaged pool is recreated.
#![expect(clippy::disallowed_methods, reason = "no host is served yet")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::future::join_all;

use super::discovery::open_failed;
use super::disk_changes::new_uuid;
use super::disk_registry::{DiskRegistry, RegistryContents};
use super::driver::{DrivenDisk, Kick};
use super::encryption::Encryption;
use super::mirrored::PairSetup;
use super::new_pool::{PoolShape, make_pool};
use super::recreated_tiers::{self, Candidate, FormerTier};
use gemel_array::{Tier, find_lost, pool_of, read_superblock, refuse_unless_blank};
use gemel_base::buffer::BufferPool;
use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_disk::{Disk, Engine, OpenOptions};
use gemel_message::{Message, ToMessage, argument, message};
use gemel_node::config::Config;
use gemel_node::event_log::EventReporter;
use gemel_node::peer_clients::PeerClients;
use gemel_node::pool_recreation;
use gemel_node::volume_names::only_on;
use gemel_peer::tls::Keys;
use gemel_rpc::management::{Status, VolumeState};

/// Recreates this node's pool.
pub(super) struct PoolRecreator<'a> {
    engine: &'a Engine,
    kick: &'a Kick,
    config: &'a Config,
    pair: &'a PairSetup,
    events: &'a EventReporter,
    encryption: Encryption,
    registry: DiskRegistry,
}

/// The pool that is being replaced.
struct OldPool {
    /// The pools that the disks may hold parts of.
    pools: Vec<String>,
    /// Why it is being replaced: a variant of the message `pool-recreation-started`.
    trouble: &'static str,
    /// The disks of the new pool. They stay open, and thus locked, until it exists.
    disks: Vec<Rc<dyn Disk>>,
    pages: RegistryContents,
    /// The check that the other node must pass.
    check_other: PeerCheck,
}

/// Checks the other node's status. An error says why this node's data is still needed.
type PeerCheck = fn(&NodeName, &Status) -> Result<(), Message>;

impl<'a> PoolRecreator<'a> {
    /// Prepares to recreate the pool on the disks in the configuration and the disk registry.
    ///
    /// # Errors
    /// If the key file or the registry cannot be read.
    pub fn new(
        (engine, kick): (&'a Engine, &'a Kick),
        config: &'a Config,
        pair: &'a PairSetup,
        events: &'a EventReporter,
    ) -> Result<Self, Message> {
        let encryption = Encryption::load(config.pool.key_file.as_deref(), BufferPool::new(0));
        let encryption = encryption.map_err(|error| error.to_message())?;
        let registry = DiskRegistry::open(&config.state_dir)?;
        Ok(Self { engine, kick, config, pair, events, encryption, registry })
    }

    /// Recreates a pool that cannot be opened because too many disks are missing.
    ///
    /// # Errors
    /// The reason why nothing was changed.
    pub async fn replace(&self) -> Result<(), Message> {
        let known = self.registry.pages();
        // A spare may have joined, and a disk that was removed from the configuration may still be at its last path.
        let present = known.spares.iter().chain(known.last_paths.values()).filter(|path| path.exists());
        // A disk may have several paths, but can be opened only once.
        let real = |path: &PathBuf| std::fs::canonicalize(path).unwrap_or_else(|_| path.clone());
        let places = self.places(&known);
        let configured: BTreeSet<PathBuf> = places.iter().map(real).collect();
        let others: BTreeSet<PathBuf> = present.map(real).collect();
        let disks = self.open(&places)?;
        let others = self.open(others.difference(&configured))?;
        let lost = {
            let (places, others) = (self.unlocked(&disks).await?, self.unlocked(&others).await?);
            find_lost(&places, &others).await.map_err(|error| error.to_message())?
        };
        let (lost, its_disks) = lost.ok_or_else(|| message!("pool-recreation-disk-may-return"))?;
        if !its_disks.iter().any(|disk| known.last_paths.contains_key(&disk.to_string())) {
            return Err(message!("pool-recreation-foreign-pool", pool = lost));
        }
        self.make(OldPool {
            pools: vec![lost.to_string()],
            trouble: "lost",
            disks,
            pages: self.pages_for(&places),
            check_other: pool_recreation::check_readable,
        })
        .await
    }

    /// Recreates a pool whose map is beyond repair, on the same disks.
    ///
    /// # Errors
    /// The reason why nothing was changed.
    pub(crate) async fn renew(&self, pool: &str) -> Result<(), Message> {
        let (disks, pages) = self.own_disks()?;
        for disk in self.unlocked(&disks).await? {
            if pool_of(&disk).await.is_none_or(|found| found.to_string() != pool) {
                return Err(message!("pool-recreation-foreign-disk", path = disk.properties().path, pool));
            }
        }
        if disks.len() != self.registry.pages().last_paths.len() {
            return Err(message!("pool-recreation-disk-count-changed"));
        }
        let made = self
            .make(OldPool {
                pools: vec![pool.to_owned()],
                trouble: "damaged",
                disks,
                pages,
                check_other: |name, status| pool_recreation::check_scrubbed(name, status, 0),
            })
            .await;
        // On failure the old pool stays in service.
        self.pair.quorum.lease().set_store_health(StoreHealth::Well);
        made
    }

    /// Finishes a recreation that a power failure or a disk failure interrupted, if any.
    ///
    /// # Errors
    /// The reason why it still cannot finish.
    pub async fn finish(&self) -> Result<(), Message> {
        let pools = self.registry.pages().being_made;
        if pools.is_empty() {
            return Ok(());
        }
        let finished = self.resume(pools).await;
        finished.map_err(|reason| message!("pool-recreation-interrupted", node = self.pair.own, reason))
    }

    async fn resume(&self, pools: Vec<String>) -> Result<(), Message> {
        let (disks, pages) = self.own_disks()?;
        let found = join_all(self.unlocked(&disks).await?.iter().map(pool_of)).await;
        let found: Vec<String> = found.into_iter().flatten().map(|pool| pool.to_string()).collect();
        let count = |pool: Option<&String>| found.iter().filter(|found| Some(*found) == pool).count();
        if count(pools.last()) == disks.len() {
            return self.registry.change(|old| *old = pages).await;
        }
        let left = count(pools.first());
        if left == disks.len() {
            // Nothing was written yet, and the old pool may hold data that the other node can no longer read.
            return self.registry.change(|old| old.being_made.clear()).await;
        }
        let shape = self.plan_tiers(&disks, &mut pages.clone()).await?;
        let is_readable = left + 1 + usize::from(shape.has_double_parity[0]) >= disks.len();
        let check_other: PeerCheck =
            if is_readable { pool_recreation::check_readable } else { |_, _| Ok(()) };
        self.make(OldPool { pools, trouble: "interrupted", disks, pages, check_other }).await
    }

    /// Creates the new pool as soon as that cannot lose data.
    async fn make(&self, former: OldPool) -> Result<(), Message> {
        let OldPool { mut pools, trouble, disks: places, mut pages, check_other } = former;
        let shape = self.plan_tiers(&places, &mut pages).await?;
        let lease = self.pair.quorum.lease();
        // When the other node learns this, it takes over or suspends mirroring.
        lease.set_store_health(StoreHealth::Gone);
        until_not_needed(self.config, self.pair, check_other).await?;

        for disk in self.unlocked(&places).await? {
            refuse_unless_of(&pools, &disk).await?;
        }
        let mut disks = Vec::new();
        for disk in &places {
            let disk = self.encryption.open_new(disk.clone(), None, true).await;
            disks.push(disk.map_err(|refusal| refusal.to_message())?);
        }
        let paths: Vec<&str> = places.iter().map(|disk| disk.properties().path.as_str()).collect();
        let message = message!(
            "pool-recreation-started",
            node = self.pair.own,
            cause = trouble,
            disks = paths.join(", "),
            peer = self.pair.peer
        );
        self.events.log_warning("pool-made-anew", message, &[("node", self.pair.own.to_string())]);
        let pool = new_uuid().map_err(|error| error.to_message())?;
        pools.push(pool.to_string());
        // Other disks in the registry belong to the old pool. Their last paths are kept until the new pool exists.
        let begin = |old: &mut RegistryContents| {
            (old.disks, old.spares) = (pages.disks.clone(), pages.spares.clone());
            old.optional.clone_from(&pages.optional);
            old.fast.clone_from(&pages.fast);
            old.being_made = pools;
        };
        self.registry.change(begin).await?;
        let is_fast =
            |disk: &Rc<dyn Disk>| pages.fast.iter().any(|path| *path == *Path::new(&disk.properties().path));
        let (fast, capacity): (Vec<_>, Vec<_>) = disks.into_iter().partition(is_fast);
        // A single fast disk cannot be a tier, and stays unused.
        let tiers = (&capacity[..], if fast.len() > 1 { &fast[..] } else { &[] });
        make_pool(tiers, (pool, shape), &self.encryption, true).await?;
        self.registry.change(|old| *old = pages).await?;
        lease.set_store_health(StoreHealth::Well);
        Ok(())
    }

    /// Sets the fast disks in `pages`, so that the new pool has the tiers of the old one. Returns the old pool's shape.
    async fn plan_tiers(
        &self,
        disks: &[Rc<dyn Disk>],
        pages: &mut RegistryContents,
    ) -> Result<PoolShape, Message> {
        let (mut candidates, mut records) = (Vec::new(), Vec::new());
        for disk in self.unlocked(disks).await? {
            let found = read_superblock(&disk).await.ok().and_then(Result::ok).map(|(found, _)| found);
            let is_in = |paths: &[PathBuf]| paths.contains(&PathBuf::from(&disk.properties().path));
            let listed = is_in(&self.config.pool.fast_disks).then_some(Tier::Fast);
            candidates.push(Candidate {
                path: disk.properties().path.clone(),
                size_bytes: disk.properties().size_bytes,
                tier: found.as_ref().map(|found| found.record.layout.tier_of_slot(found.slot)).or(listed),
                is_at_fast_path: is_in(&pages.fast),
            });
            records.extend(found.map(|found| found.record));
        }
        // An interrupted recreation may have left no superblock.
        let Some(record) = records.iter().max_by_key(|record| record.generation) else {
            return Ok(PoolShape::configured(&self.config.pool));
        };
        let former = Tier::ALL.map(|tier| FormerTier {
            disk_count: record.slots(tier).width(),
            needed_bytes: record.needed_bytes(tier),
        });
        let tiers = recreated_tiers::assign(&candidates, former)?;
        let fast = candidates.into_iter().zip(tiers).filter(|(_, tier)| *tier == Tier::Fast);
        pages.fast = fast.map(|(disk, _)| disk.path.into()).collect();
        Ok(PoolShape {
            max_segment_bytes: Some(u64::from(record.geometry.rows) * BLOCK_SIZE as u64),
            has_double_parity: Tier::ALL.map(|tier| record.parity.is_double(record.slots(tier))),
        })
    }

    /// The disks of this node's pool, without spares, and the registry contents for a new pool on them.
    fn own_disks(&self) -> Result<(Vec<Rc<dyn Disk>>, RegistryContents), Message> {
        let known = self.registry.pages();
        let paths = known.expected(&self.config.pool);
        let RegistryContents { spares, rebuild_priority, .. } = known;
        Ok((self.open(&paths)?, RegistryContents { spares, rebuild_priority, ..self.pages_for(&paths) }))
    }

    /// The paths for the successor of a lost pool: the configured ones that were not replaced, and the added ones that
    /// exist. If these are too few, the replaced ones that exist again are used too.
    fn places(&self, known: &RegistryContents) -> Vec<PathBuf> {
        let configured = self.config.pool.all_disks();
        let mut places: Vec<PathBuf> = Vec::new();
        for path in known.expected(&self.config.pool) {
            let is_new = path.exists()
                && !places
                    .iter()
                    .any(|place| *place == path || place.canonicalize().ok() == path.canonicalize().ok());
            places.extend((configured.contains(&path) || is_new).then_some(path));
        }
        let again: Vec<_> =
            configured.into_iter().filter(|path| !places.contains(path) && path.exists()).collect();
        let missing = known.last_paths.len().saturating_sub(places.len());
        places.into_iter().chain(again.into_iter().take(missing)).collect()
    }

    /// The registry contents for a new pool on `paths`.
    fn pages_for(&self, paths: &[PathBuf]) -> RegistryContents {
        let (config, known) = (&self.config.pool, self.registry.pages());
        let configured = config.all_disks();
        let those = |all: &[PathBuf], is_wanted: &dyn Fn(&PathBuf) -> bool| {
            all.iter().filter(|path| is_wanted(path)).cloned().collect()
        };
        RegistryContents {
            disks: those(paths, &|path| !configured.contains(path)),
            optional: those(&configured, &|path| !paths.contains(path) && !known.spares.contains(path)),
            fast: those(paths, &|path| config.fast_disks.contains(path) || known.fast.contains(path)),
            ..RegistryContents::default()
        }
    }

    fn open<'p>(&self, paths: impl IntoIterator<Item = &'p PathBuf>) -> Result<Vec<Rc<dyn Disk>>, Message> {
        let open = |path: &PathBuf| -> Result<Rc<dyn Disk>, Message> {
            let disk = gemel_disk::open(self.engine, path, &OpenOptions { lock_patience: LOCK_TIMEOUT });
            let disk = disk.map_err(|error| open_failed(&error))?;
            Ok(Rc::new(DrivenDisk::new(disk, self.kick.clone())))
        };
        paths.into_iter().map(open).collect()
    }

    /// The disks after decryption, as the pool sees them.
    async fn unlocked(&self, disks: &[Rc<dyn Disk>]) -> Result<Vec<Rc<dyn Disk>>, Message> {
        let opened = join_all(disks.iter().map(|disk| self.encryption.open(disk.clone()))).await;
        opened.into_iter().collect::<Result<Vec<_>, _>>().map_err(|refusal| refusal.to_message())
    }
}

/// Refuses a disk that holds anything but parts of these pools.
async fn refuse_unless_of(pools: &[String], disk: &Rc<dyn Disk>) -> Result<(), Message> {
    match pool_of(disk).await {
        Some(pool) if pools.contains(&pool.to_string()) => Ok(()),
        // It has a new encryption header, but no superblock yet.
        None if disk.properties().is_encrypted => Ok(()),
        _ => refuse_unless_blank(disk).await.map_err(|error| error.to_message()),
    }
}

/// Waits until the other node has all data and serves it. An error says why this node's data is still needed.
async fn until_not_needed(config: &Config, pair: &PairSetup, check_other: PeerCheck) -> Result<(), Message> {
    let settings = config.pair.as_ref().ok_or_else(|| message!("pool-recreation-single-node"))?;
    let keys = Keys::load(&settings.tls_dir, settings.cluster_uuid).map_err(|error| argument!(error))?;
    let others = PeerClients::new(settings, keys.knowing(pair.quorum.watch()));
    let since = Instant::now();
    loop {
        // A no-op as a read barrier: once it is committed and applied here, the local state is current.
        let nothing = Command::RecordWatermarks { watermarks: BTreeMap::new() };
        if let Err(error) = pair.quorum.apply(nothing).await {
            if since.elapsed() >= SOLO_TIMEOUT {
                return Err(error.to_message());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        let state = pair.quorum.state();
        if let Some(only_here) = only_on(&state, &pair.own) {
            return Err(message!("pool-recreation-only-copy", only_here));
        }
        match why_needed(&state, pair, &others, check_other).await {
            None => return Ok(()),
            Some(reason) if since.elapsed() >= SOLO_TIMEOUT => return Err(reason),
            Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Why this node's data is still needed, according to the current state and the other node's status.
async fn why_needed(
    state: &ControlState,
    pair: &PairSetup,
    others: &PeerClients,
    check_other: PeerCheck,
) -> Option<Message> {
    let peer = &pair.peer;
    if let Some(record) = state.volumes().find(|record| record.in_sync.contains(&pair.own)) {
        return Some(message!("pool-recreation-peer-not-solo", peer, volume = record.name));
    }
    let mut theirs = match others.status(peer).await {
        Ok(theirs) => theirs,
        Err(reason) => return Some(reason),
    };
    pool_recreation::discount_repaired(&mut theirs);
    if let Err(reason) = check_other(peer, &theirs) {
        return Some(reason);
    }
    let is_served = |record: &VolumeRecord| {
        // A status lists no deleted volumes. To become their only in-sync node, the other node had to open them.
        if record.is_deleted() {
            return record.primary == *peer && record.in_sync.contains(peer);
        }
        theirs.volumes.iter().any(|volume| {
            let is_alone = matches!(volume.state(), VolumeState::Solo | VolumeState::Resyncing);
            volume.id == record.id.0 && volume.primary == peer.as_str() && is_alone
        })
    };
    let mut mirrored = state.volumes().filter(|record| record.redundancy == Redundancy::Mirrored);
    let unserved = mirrored.find(|record| !is_served(record));
    unserved.map(|record| message!("pool-recreation-peer-not-serving", peer, volume = record.name))
}

/// How long to wait for the other node to run solo: a lease, an election, and a margin.
const SOLO_TIMEOUT: Duration = Duration::from_secs(20);
/// On a busy machine, the kernel takes seconds to release the disks of the process that has just restarted.
const LOCK_TIMEOUT: Duration = Duration::from_secs(15);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
