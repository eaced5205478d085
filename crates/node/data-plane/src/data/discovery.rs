//! Finds the disks of a node's pool: at startup, when some may appear late, and when a missing disk returns.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::blocking;
use super::disk_registry::{DiskRegistry, RegistryContents};
use super::driver::{DrivenDisk, Kick};
use super::encryption::{Encryption, Refusal};
use gemel_array::superblock::{Cause, SuperblockError};
use gemel_array::{Array, Presence, ReplaceError, pool_of, presence, read_hints};
use gemel_disk::open::OpenRefusal;
use gemel_disk::{Disk, Engine, Opened};
use gemel_message::{Message, ToMessage, message};
use gemel_node::config::PoolConfig;
use gemel_node::event_log::EventReporter;
use gemel_service::notify;
use gemel_store::Store;

/// Opens disks for use by the pool.
#[derive(Clone)]
pub(super) struct Discovery {
    pub(super) engine: Engine,
    pub(super) kick: Kick,
    pub(super) encryption: Rc<Encryption>,
    pub(super) events: EventReporter,
}

/// The disks found at startup.
#[derive(Default)]
pub(super) struct Found {
    pub(super) disks: Vec<Rc<dyn Disk>>,
    pub(super) spares: Vec<Rc<dyn Disk>>,
    /// Why each of the other disks cannot be opened or unlocked.
    locked: Vec<Message>,
}

/// The last attempt to readmit the disk at a path. A device is read once for each time that it appears: opening it makes udev probe it.
struct Attempt {
    device: (u64, u64),
    /// If it was not ready: when that was, and how long to wait.
    retry: Option<(Instant, Duration)>,
}

impl Found {
    /// Whether the disk at `path` is open already, and the registry has one of its names. Those of a late disk cannot be compared earlier.
    async fn has_second_name(&self, known: &RegistryContents, path: &Path) -> bool {
        let open = Vec::from_iter(self.disks.iter().map(|disk| disk.properties().path.clone()));
        let is_added = |path: &Path| known.disks.iter().any(|added| added == path);
        blocking::find_same(open, path).await.is_some_and(|other| is_added(path) || is_added(other.as_ref()))
    }
}

impl Discovery {
    /// Opens the disks in the configuration and in the disk registry. While the pool is incomplete and a path does not
    /// exist, waits for up to `pool.wait_for_disks_s`.
    pub(super) async fn find(&self, config: &PoolConfig, known: &RegistryContents) -> Result<Found, Message> {
        let expected = known.expected(config);
        let mut wanted: Vec<_> = expected
            .iter()
            .map(|path| (path, false))
            .chain(known.spares.iter().map(|path| (path, true)))
            .collect();
        let (limit, began) = (Duration::from_secs(config.wait_for_disks_s.get()), Instant::now());
        let (mut found, mut is_announced) = (Found::default(), false);
        loop {
            let mut absent = Vec::new();
            for (path, is_spare) in std::mem::take(&mut wanted) {
                if !is_spare && found.has_second_name(known, path).await {
                    continue;
                }
                if let Some(error) = self.open(path, is_spare, &mut found).await {
                    absent.push(error);
                    wanted.push((path, is_spare));
                }
            }
            let awaited = self.find_optional(known, &mut found).await;
            let all = [&found.disks[..], &found.spares].concat();
            if (absent.is_empty() && awaited.is_empty())
                || began.elapsed() >= limit
                || presence(&all).await >= Presence::Degraded
            {
                absent
                    .iter()
                    .for_each(|error| self.events.log_warning("disk-missing", open_failed(error), &[]));
                self.leave_out_former_members(known, &mut found).await?;
                return Ok(found);
            }
            if !std::mem::replace(&mut is_announced, true) {
                let paths: Vec<_> = wanted
                    .iter()
                    .map(|(path, _)| *path)
                    .chain(&awaited)
                    .map(|path| path.display().to_string())
                    .collect();
                let waiting = format!(
                    "waiting up to {} s for {} (pool.wait_for_disks_s)",
                    limit.as_secs(),
                    paths.join(", ")
                );
                tracing::warn!("{waiting}");
                notify::extend_start(&waiting, limit + TIME_TO_OPEN);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Leaves out foreign and locked disks if the pool has all its members without them. A failed disk may hold anything.
    async fn leave_out_former_members(
        &self,
        known: &RegistryContents,
        found: &mut Found,
    ) -> Result<(), Message> {
        let (mut own, mut unused) = (Vec::new(), Vec::new());
        for disk in &found.disks {
            match why_foreign(disk, known).await {
                Some(reason) => {
                    unused.push(message!("pool-disk-not-used", path = disk.properties().path, reason))
                }
                None => own.push(disk.clone()),
            }
        }
        let usable = [&own[..], &found.spares].concat();
        // Unless the pool has lost a disk, a locked one may be newer than the others.
        if let Some(refusal) = found.locked.first()
            && presence(&usable).await != Presence::Degraded
        {
            return Err(refusal.clone());
        }
        unused.append(&mut found.locked);
        if unused.is_empty() || !gemel_array::is_complete(&usable).await {
            return Ok(());
        }
        found.disks = own;
        for message in unused {
            self.events.log_warning("disk-unused", message, &[]);
        }
        Ok(())
    }

    /// While the pool is incomplete or degraded, adds its disks that are at the registry's optional paths, or at paths that the other
    /// disks name. Anything else at these paths is left alone. Returns those that are worth waiting for.
    async fn find_optional(&self, known: &RegistryContents, found: &mut Found) -> Vec<PathBuf> {
        let (mut pools, mut hinted) = (Vec::new(), BTreeSet::new());
        // A foreign disk may have taken the name of a member, which is then elsewhere.
        let mut own = found.spares.clone();
        for disk in &found.disks {
            own.extend(why_foreign(disk, known).await.is_none().then(|| disk.clone()));
        }
        if presence(&own).await == Presence::All {
            return Vec::new();
        }
        for disk in &found.disks {
            pools.extend(pool_of(disk).await.map(|pool| pool.to_string()));
            hinted.extend(read_hints(disk).await.into_iter().map(PathBuf::from));
        }
        pools.extend(known.pool.iter().map(|pool| pool.id.clone()));
        for path in known.optional.iter().chain(&hinted) {
            // A disk that is open already, under any name, is locked.
            let open = Vec::from_iter(
                found.disks.iter().chain(&found.spares).map(|disk| disk.properties().path.clone()),
            );
            if blocking::find_same(open, path).await.is_none()
                && let Ok(disk) = blocking::open(path).await
                && let Ok(disk) = self.unlock(disk).await
                && pool_of(&disk).await.is_some_and(|pool| pools.contains(&pool.to_string()))
            {
                found.disks.push(disk);
            }
        }
        // The registry knows better than the hints which paths to wait for.
        hinted.retain(|_| known.pool.is_none());
        if presence(&[&found.disks[..], &found.spares].concat()).await == Presence::Members {
            hinted.extend(known.optional.iter().cloned());
        }
        let mut awaited = Vec::new();
        for path in hinted {
            awaited.extend(blocking::metadata(&path).await.is_none().then_some(path));
        }
        awaited
    }

    /// Adds the disk at `path` to `found`. Returns the open error if the disk may still appear.
    async fn open(&self, path: &Path, is_spare: bool, found: &mut Found) -> Option<gemel_disk::OpenError> {
        match blocking::open(path).await {
            Ok(disk) => match self.unlock(disk).await {
                Ok(disk) if is_spare => found.spares.push(disk),
                Ok(disk) => found.disks.push(disk),
                Err(refusal) if is_spare || matches!(refusal, Refusal::Damaged { .. }) => {
                    self.events.log_warning("disk-unused", refusal.to_message(), &[]);
                }
                Err(refusal) => found.locked.push(refusal.to_message()),
            },
            // A dead disk often reports a size of zero.
            Err(error)
                if matches!(
                    error.reason,
                    OpenRefusal::NotFound
                        | OpenRefusal::System { .. }
                        | OpenRefusal::TooSmall { size_bytes: 0 }
                ) =>
            {
                return Some(error);
            }
            Err(error) if is_spare => self.events.log_warning("disk-missing", open_failed(&error), &[]),
            // The path of a failed disk may lead to anything by now, such as a mounted disk.
            Err(error) => found.locked.push(open_failed(&error)),
        }
        None
    }

    async fn unlock(&self, opened: Opened) -> Result<Rc<dyn Disk>, Refusal> {
        self.encryption.open(self.driven(opened)).await
    }

    /// The disk on this thread's engine.
    pub(super) fn driven(&self, opened: Opened) -> Rc<dyn Disk> {
        Rc::new(DrivenDisk::new(opened.carried_by(&self.engine), self.kick.clone()))
    }

    /// Readmits the disk at `path` to the pool, if it is the one that left and needs only the writes that it missed.
    /// `None` if the disk cannot be opened or read now.
    pub(super) async fn readmit(&self, store: &Store, path: &Path) -> Option<bool> {
        let awaited = store.array().awaited_slots();
        if awaited.is_empty() {
            return Some(false);
        }
        let_go_of(store.array(), path).await;
        let opened = blocking::open(path).await.ok()?;
        let Ok(disk) = self.unlock(opened).await else { return Some(false) };
        let is_back = match store.readmit_disk(disk.clone()).await {
            Err(ReplaceError::Disk(_)) => None,
            readmitted => Some(readmitted.unwrap_or(false)),
        };
        if is_back != Some(true) {
            store.array().keep_if_former(&disk).await;
        }
        is_back
    }

    /// Readmits a missing disk as soon as it reappears at a known path. Runs while the pool is online.
    pub(super) async fn await_returns(
        self,
        store: Store,
        registry: Rc<DiskRegistry>,
        configured: Vec<PathBuf>,
    ) {
        let mut tried: BTreeMap<PathBuf, Attempt> = BTreeMap::new();
        let mut rebuilding = store.array().rebuilding();
        while !store.is_offline() {
            let changed = store.array().changed().wait();
            if store.array().awaited_slots().iter().all(|(_, cause)| *cause != Cause::Absent) {
                tried.clear();
                changed.await;
                continue;
            }
            let live = store.array().live();
            // A disk may have had to wait for the rebuild of another.
            if std::mem::replace(&mut rebuilding, store.array().rebuilding()) != rebuilding {
                tried.clear();
            }
            // A disk that has failed does not return by itself, and stays open as a fallback.
            let former = store.array().former_disks().into_iter();
            let awaited = store.array().awaited_slots();
            let former = former.filter(|(slot, _)| awaited.iter().all(|(other, _)| other != slot));
            let members = store.array().status().into_iter().filter(|disk| live.contains(disk.slot));
            let in_use = members.filter_map(|disk| disk.path).chain(former.map(|(_, path)| path));
            let in_use: Vec<PathBuf> = in_use.map(PathBuf::from).collect();
            // An added disk may return under a name that it had lost.
            let RegistryContents { disks, optional, .. } = registry.pages();
            let paths = configured.iter().chain(&disks).chain(&optional);
            for path in paths.filter(|path| !in_use.contains(path)) {
                let Some(device) = blocking::metadata(path).await.map(|found| (found.dev(), found.ino()))
                else {
                    tried.remove(path);
                    continue;
                };
                let delay = match tried.get(path).filter(|last| last.device == device).map(|last| last.retry)
                {
                    None => MIN_RETRY_DELAY,
                    Some(Some((since, delay))) if since.elapsed() >= delay => MAX_RETRY_DELAY.min(2 * delay),
                    Some(_) => continue,
                };
                let retry = self.readmit(&store, path).await.is_none().then(|| (Instant::now(), delay));
                tried.insert(path.clone(), Attempt { device, retry });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// What a disk holds, if that is other data or another pool than the one that the node used last.
pub(super) async fn why_foreign(disk: &Rc<dyn Disk>, known: &RegistryContents) -> Option<Message> {
    match gemel_array::read_superblock(disk).await.ok()? {
        Ok((found, _)) => {
            let pool = found.record.pool.to_string();
            (known.pool.as_ref()?.id != pool).then(|| message!("pool-disk-of-other-pool", pool))
        }
        Err(error @ SuperblockError::Foreign) => Some(error.to_message()),
        Err(_) => None,
    }
}

/// Closes the disk at `path` if it has left the pool, so that it can be opened again.
pub(super) async fn let_go_of(array: &Array, path: &Path) {
    let left = array.status().into_iter().filter(|disk| !array.live().contains(disk.slot));
    let former = array.former_disks().into_iter().map(|(_, path)| path);
    for own in Vec::from_iter(left.filter_map(|disk| disk.path).chain(former)) {
        // A device that is gone may have come back under another name.
        if blocking::is_same_file(Path::new(&own), path).await
            || blocking::metadata(Path::new(&own)).await.is_none()
        {
            array.let_go_of(&own);
        }
    }
}

/// The message for a disk that cannot be opened.
pub(super) fn open_failed(error: &gemel_disk::OpenError) -> Message {
    message!("pool-disk-open-failed", error)
}

/// How often to check for a disk.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The delays before a disk that is not ready is tried again. One that is dead may hold up its controller each time.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);
/// The additional startup time to request from the service manager.
const TIME_TO_OPEN: Duration = Duration::from_secs(300);
