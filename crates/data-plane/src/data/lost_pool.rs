//! A node of a pair whose pool is lost for good, or has a map that is damaged for good, makes a new one by itself, and is filled from
//! the other node.
//!
//! Guarantees: nothing is written unless all of this is so. The pool was this node's. Of one that is lost every disk of the
//! configuration is there, and is blank or one that the pool was using, so that it can't come back ([`find_lost`]); of one that is
//! damaged every disk is there, and no other one. A majority of the cluster says now that no volume has this node among those that hold
//! all that was acknowledged; so none is on this node alone. And the other node serves every mirrored volume, and can read all of it, as
//! far as it knows. From then on it has everything, whatever is decided late.
//!
//! What a power cut, or a disk that fails, leaves unfinished is finished at the next start ([`PoolMaker::finish`]): the node's book says
//! that it was begun.
//!
//! Left to others: that a node with a new pool serves nothing before it was filled (`mirrored`), as after `gemeld format`; and when a
//! damaged pool is to go (`pool_renewal`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::future::join_all;

use super::disk_book::{DiskBook, Pages};
use super::disk_changes::new_uuid;
use super::driver::{DrivenDisk, Kick};
use super::encryption::Encryption;
use super::mirrored::PairSetup;
use super::new_pool::make_pool;
use gemel_array::{find_lost, pool_of, refuse_unless_blank};
use gemel_base::buffer::BufferPool;
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_disk::{Disk, Engine, OpenOptions};
use gemel_node::config::Config;
use gemel_node::event_log::EventReporter;
use gemel_node::others::Others;
use gemel_node::pool_renewal;
use gemel_node::volume_names::only_on;
use gemel_peer::tls::Keys;
use gemel_rpc::management::{Status, VolumeState};

/// Makes a new pool in the place of this node's.
pub(super) struct PoolMaker<'a> {
    engine: &'a Engine,
    kick: &'a Kick,
    config: &'a Config,
    pair: &'a PairSetup,
    events: &'a EventReporter,
    encryption: Encryption,
    book: DiskBook,
}

/// A pool in whose place a new one is made.
struct Former {
    /// What the disks may hold parts of.
    pools: Vec<String>,
    /// What is the matter with it.
    trouble: &'static str,
    /// What the new one is made of: open, and so locked, until it is there.
    disks: Vec<Rc<dyn Disk>>,
    /// What the book knows of the new one.
    pages: Pages,
    /// What is asked of the other node.
    check_other: CheckOther,
}

/// Says what speaks against doing without this node's data, by what the other one says of itself.
type CheckOther = fn(&NodeName, &Status) -> Result<(), String>;

impl<'a> PoolMaker<'a> {
    /// One for the disks that a configuration and the node's book name.
    ///
    /// # Errors
    /// What of them can't be read.
    pub fn new(
        (engine, kick): (&'a Engine, &'a Kick),
        config: &'a Config,
        pair: &'a PairSetup,
        events: &'a EventReporter,
    ) -> Result<Self, String> {
        let encryption = Encryption::load(config.pool.key_file.as_deref(), BufferPool::new(0));
        let encryption = encryption.map_err(|error| error.to_string())?;
        let book = DiskBook::open(&config.state_dir)?;
        Ok(Self { engine, kick, config, pair, events, encryption, book })
    }

    /// Makes a new pool in the place of one that can't be opened for want of disks.
    ///
    /// # Errors
    /// Why everything was left as it is, for people.
    pub async fn replace(&self) -> Result<(), String> {
        let known = self.book.pages();
        // One that the configuration has forgotten may still be where it was.
        let last = known.last_paths.values().filter(|path| path.exists());
        // A disk may have several names, and be opened once only.
        let real = |path: &PathBuf| std::fs::canonicalize(path).unwrap_or_else(|_| path.clone());
        let configured: BTreeSet<PathBuf> = self.config.pool.disks.iter().map(real).collect();
        let others: BTreeSet<PathBuf> =
            known.disks.iter().chain(&known.spares).chain(last).map(real).collect();
        let disks = self.open(&self.config.pool.disks)?;
        let others = self.open(others.difference(&configured))?;
        let lost = {
            let (places, others) = (self.unlocked(&disks).await?, self.unlocked(&others).await?);
            find_lost(&places, &others).await.map_err(|error| error.to_string())?
        };
        let (lost, its_disks) =
            lost.ok_or("not every disk that is missing has a blank one in its place, so it may come back")?;
        if !its_disks.iter().any(|disk| known.last_paths.contains_key(&disk.to_string())) {
            return Err(format!("what is on these disks is left of pool {lost}, which is not this node's"));
        }
        self.make(Former {
            pools: vec![lost.to_string()],
            trouble: "is lost, as new disks are in the places of too many",
            disks,
            pages: Pages::default(),
            check_other: pool_renewal::check_readable,
        })
        .await
    }

    /// Makes a new pool in the place of this one, whose map is damaged for good, of the very disks that it is on.
    ///
    /// # Errors
    /// Why everything was left as it is, for people.
    pub async fn renew(&self, pool: &str) -> Result<(), String> {
        let (disks, pages) = self.own_disks()?;
        for disk in self.unlocked(&disks).await? {
            if pool_of(&disk).await.is_none_or(|found| found.to_string() != pool) {
                return Err(format!("disk {} is not one of pool {pool}", disk.properties().path));
            }
        }
        if disks.len() != self.book.pages().last_paths.len() {
            return Err("there are more or fewer disks than it had".to_owned());
        }
        let made = self
            .make(Former {
                pools: vec![pool.to_owned()],
                trouble: "has a map that is damaged beyond parity",
                disks,
                pages,
                check_other: |name, status| pool_renewal::check_proof(name, status, 0),
            })
            .await;
        // If not, the old one serves on.
        self.pair.quorum.lease().set_store_health(StoreHealth::Well);
        made
    }

    /// Finishes the new pool that was begun, and that a power cut or a disk kept from being finished, if there is one.
    ///
    /// # Errors
    /// What still does.
    pub async fn finish(&self) -> Result<(), String> {
        let pools = self.book.pages().being_made;
        if pools.is_empty() {
            return Ok(());
        }
        self.go_on(pools).await.map_err(|reason| {
            format!(
                "the pool of node {} was being made anew, and that can't go on: {reason}. It goes on by itself at a start of gemeld when \
                 that is mended; or make the pool by hand (\"A new pool on one node\" in docs/disks.md)",
                self.pair.own
            )
        })
    }

    async fn go_on(&self, pools: Vec<String>) -> Result<(), String> {
        let (disks, pages) = self.own_disks()?;
        let found = join_all(self.unlocked(&disks).await?.iter().map(pool_of)).await;
        let found: Vec<String> = found.into_iter().flatten().map(|pool| pool.to_string()).collect();
        let count = |pool: Option<&String>| found.iter().filter(|found| Some(*found) == pool).count();
        if count(pools.last()) == disks.len() {
            return self.book.change(|old| *old = pages).await;
        }
        let left = count(pools.first());
        if left == disks.len() {
            // Nothing was written yet, and the old one may have what the other node can't read any more.
            return self.book.change(|old| old.being_made.clear()).await;
        }
        // Parity gives back one disk.
        let is_readable = left + 1 == disks.len();
        let check_other: CheckOther = if is_readable { pool_renewal::check_readable } else { |_, _| Ok(()) };
        self.make(Former { pools, trouble: "was being made anew", disks, pages, check_other }).await
    }

    /// Makes the new pool, once nothing can be lost by it.
    async fn make(&self, former: Former) -> Result<(), String> {
        let Former { mut pools, trouble, disks: places, pages, check_other } = former;
        let lease = self.pair.quorum.lease();
        // The other node takes over, or goes on alone, as soon as it hears that.
        lease.set_store_health(StoreHealth::Gone);
        until_not_needed(self.config, self.pair, check_other).await?;

        for disk in self.unlocked(&places).await? {
            refuse_unless_of(&pools, &disk).await?;
        }
        let mut disks = Vec::new();
        for disk in &places {
            let disk = self.encryption.open_new(disk.clone(), None, true).await;
            disks.push(disk.map_err(|refusal| refusal.to_string())?);
        }
        let paths: Vec<&str> = places.iter().map(|disk| disk.properties().path.as_str()).collect();
        let message = format!(
            "the pool of node {} {trouble}: a new one is made of {}, and filled from node {}, which has everything",
            self.pair.own,
            paths.join(", "),
            self.pair.peer
        );
        self.events.warning("pool-made-anew", message, &[("node", self.pair.own.to_string())]);
        let pool = new_uuid().map_err(|error| error.to_string())?;
        pools.push(pool.to_string());
        // What it says of disks elsewhere is of the old pool. Where those were is kept until the new one is there.
        let begin = |old: &mut Pages| {
            (old.disks, old.spares) = (pages.disks.clone(), pages.spares.clone());
            old.being_made = pools;
        };
        self.book.change(begin).await?;
        make_pool(&disks, pool, &self.encryption, true).await?;
        self.book.change(|old| *old = pages).await?;
        lease.set_store_health(StoreHealth::Well);
        Ok(())
    }

    /// The disks of this node's pool, spares aside, and what the book is to know of a new one that is made of them.
    fn own_disks(&self) -> Result<(Vec<Rc<dyn Disk>>, Pages), String> {
        let Pages { disks: added, spares, rebuild_priority, .. } = self.book.pages();
        let known = self.config.pool.disks.iter().chain(&added).filter(|path| !spares.contains(path));
        let disks = self.open(known.collect::<BTreeSet<_>>())?;
        Ok((disks, Pages { disks: added, spares, rebuild_priority, ..Pages::default() }))
    }

    fn open<'p>(&self, paths: impl IntoIterator<Item = &'p PathBuf>) -> Result<Vec<Rc<dyn Disk>>, String> {
        let open = |path: &PathBuf| -> Result<Rc<dyn Disk>, String> {
            let disk = gemel_disk::open(self.engine, path, &OpenOptions::default());
            let disk = disk.map_err(|error| format!("disk {error}"))?;
            Ok(Rc::new(DrivenDisk::new(disk, self.kick.clone())))
        };
        paths.into_iter().map(open).collect()
    }

    /// The disks, as who uses the pool sees them.
    async fn unlocked(&self, disks: &[Rc<dyn Disk>]) -> Result<Vec<Rc<dyn Disk>>, String> {
        let opened = join_all(disks.iter().map(|disk| self.encryption.open(disk.clone()))).await;
        opened.into_iter().collect::<Result<Vec<_>, _>>().map_err(|refusal| refusal.to_string())
    }
}

/// Refuses a disk that holds anything but parts of these pools.
async fn refuse_unless_of(pools: &[String], disk: &Rc<dyn Disk>) -> Result<(), String> {
    match pool_of(disk).await {
        Some(pool) if pools.contains(&pool.to_string()) => Ok(()),
        // Encrypted anew, and without a superblock yet.
        None if disk.properties().is_encrypted => Ok(()),
        _ => refuse_unless_blank(disk).await.map_err(|error| error.to_string()),
    }
}

/// Waits until the other node has everything, and serves it. An error says what this one is still needed for.
async fn until_not_needed(config: &Config, pair: &PairSetup, check_other: CheckOther) -> Result<(), String> {
    let settings = config.pair.as_ref().ok_or("this is a single node")?;
    let keys = Keys::load(&settings.tls_dir, settings.cluster_uuid).map_err(|error| error.to_string())?;
    let others = Others::new(settings, keys.knowing(pair.quorum.watch()));
    let since = Instant::now();
    loop {
        // It changes nothing. Once it is committed, and applied here, what is known here is as new as what a majority knows.
        let nothing = Command::RecordWatermarks { watermarks: BTreeMap::new() };
        if let Err(error) = pair.quorum.apply(nothing).await {
            if since.elapsed() >= PATIENCE {
                return Err(error.to_string());
            }
            tokio::time::sleep(BETWEEN_LOOKS).await;
            continue;
        }
        let state = pair.quorum.state();
        if let Some(only_here) = only_on(&state, &pair.own) {
            return Err(format!(
                "{only_here}. Export it, with all old disks in their places; or give it up, and make the new pool by hand (\"A new \
                 pool on one node\" in docs/disks.md)"
            ));
        }
        match why_needed(&state, pair, &others, check_other).await {
            None => return Ok(()),
            Some(reason) if since.elapsed() >= PATIENCE => return Err(reason),
            Some(_) => tokio::time::sleep(BETWEEN_LOOKS).await,
        }
    }
}

/// What speaks against doing without this node's data, by the newest state and by what the other node says.
async fn why_needed(
    state: &ControlState,
    pair: &PairSetup,
    others: &Others,
    check_other: CheckOther,
) -> Option<String> {
    let peer = &pair.peer;
    if let Some(record) = state.volumes().find(|record| record.in_sync.contains(&pair.own)) {
        return Some(format!("node {peer} has not gone on alone with volume {}", record.name));
    }
    let theirs = match others.status(peer).await {
        Ok(theirs) => theirs,
        Err(reason) => return Some(reason),
    };
    if let Err(reason) = check_other(peer, &theirs) {
        return Some(reason);
    }
    let is_served = |record: &VolumeRecord| {
        theirs.volumes.iter().any(|volume| {
            let is_alone = matches!(volume.state(), VolumeState::Solo | VolumeState::Resyncing);
            volume.id == record.id.0 && volume.primary == peer.as_str() && is_alone
        })
    };
    let mut mirrored = state.volumes().filter(|record| record.redundancy == Redundancy::Mirrored);
    let unserved = mirrored.find(|record| !is_served(record));
    unserved.map(|record| format!("node {peer} does not serve volume {}", record.name))
}

/// How long the other node may take to go on without this one: a lease, an election, and some more.
const PATIENCE: Duration = Duration::from_secs(20);
/// Between two looks.
const BETWEEN_LOOKS: Duration = Duration::from_millis(300);
