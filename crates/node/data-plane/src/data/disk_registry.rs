//! The disk registry: what a node records about its disks outside their superblocks. It holds disks that are not in the
//! configuration, spares, the rebuild priority, scrub progress, and unfinished operations.
//!
//! It is a file in the state directory that is replaced atomically. Only the superblocks determine which disk belongs
//! in which slot; a path in the registry is just a location to probe.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use futures::lock::Mutex;
use serde::{Deserialize, Serialize};

use gemel_message::{Message, argument, message};
use gemel_node::config::PoolConfig;
use gemel_node::disks::ScrubProgress;
use gemel_peer::authority::write_secret;
use gemel_store_api::pool::RebuildPriority;

/// The disk registry of a node.
pub struct DiskRegistry {
    path: PathBuf,
    stored: RefCell<RegistryContents>,
    // One writer at a time, so that the newest contents are written last.
    writing: Mutex<()>,
}

/// The contents of the disk registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegistryContents {
    /// Pool disks that are not in the configuration.
    pub disks: Vec<PathBuf>,
    /// Paths that are used only if they hold a disk of the pool: those of replaced disks, even if the configuration still
    /// lists them, and those of disks that are being added or are to replace a working one.
    pub optional: Vec<PathBuf>,
    /// The last paths of the fast tier's disks.
    pub fast: Vec<PathBuf>,
    /// Spare disks.
    pub spares: Vec<PathBuf>,
    /// The last path of each pool disk by its UUID, to identify a missing disk.
    pub last_paths: BTreeMap<String, PathBuf>,
    pub rebuild_priority: RebuildPriority,
    pub scrub: ScrubProgress,
    /// When the last scrub was stopped, if it was.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scrub_stopped_unix_ms: Option<u64>,
    /// While the pool is being recreated: the pools that the disks may hold parts of. The next start finishes the
    /// recreation. Otherwise empty.
    pub being_made: Vec<String>,
    /// Blocks (volume and address) that are unreadable here and still have to be fetched from the other node.
    pub awaited: Vec<(u32, u64)>,
    /// The pool that the node used last.
    pub pool: Option<PoolSeen>,
    /// An administrator has allowed the next start to use an older copy of that pool.
    pub accepts_older_pool: bool,
}

/// A pool, and a superblock generation that it has reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolSeen {
    pub id: String,
    pub generation: u64,
}

impl RegistryContents {
    /// Records these paths as pool members. A spare that has joined the pool is no longer a spare.
    pub(crate) fn note_members(&mut self, members: impl Iterator<Item = PathBuf>, configured: &[PathBuf]) {
        for path in members {
            self.spares.retain(|spare| *spare != path);
            self.optional.retain(|optional| *optional != path);
            if !configured.contains(&path) && !self.disks.contains(&path) {
                self.disks.push(path);
            }
        }
    }

    /// Records the paths of the pool's disks. Missing disks keep their last path, and former members are removed. Their
    /// paths become optional, unless another member or a spare has them now. So do added paths at which no member is any more.
    pub(crate) fn note_paths(&mut self, disks: Vec<(String, Option<PathBuf>)>) {
        let mut before = std::mem::take(&mut self.last_paths);
        // A disk that is still a member may only be missing, or have several names.
        let has_left = |(id, _): &(&String, &PathBuf)| disks.iter().all(|(member, _)| member != *id);
        let mut vacated: Vec<_> = before.iter().filter(has_left).map(|(_, path)| path.clone()).collect();
        // A missing disk may return at any of them.
        if disks.iter().all(|(_, path)| path.is_some()) {
            vacated.extend(self.disks.iter().cloned());
        }
        let known = disks.into_iter().filter_map(|(id, path)| {
            let path = path.or_else(|| before.remove(&id))?;
            Some((id, path))
        });
        self.last_paths = known.collect();
        for former in vacated {
            if !self.last_paths.values().chain(&self.spares).chain(&self.optional).any(|path| *path == former)
            {
                self.disks.retain(|path| *path != former);
                self.optional.push(former);
            }
        }
    }

    /// Where spares may be after the devices got other names: for each spare whose path a member has now, a path that the
    /// members have left. `disks` is as in [`Self::note_paths`].
    pub(super) fn moved_spares(&self, disks: &[(String, Option<PathBuf>)]) -> Vec<PathBuf> {
        let moves = Vec::from_iter(
            disks.iter().filter_map(|(id, path)| Some((self.last_paths.get(id)?, path.as_ref()?))),
        );
        let displaced =
            moves.iter().filter(|(before, now)| before != now && self.spares.contains(now)).count();
        let is_free = |path: &&PathBuf| {
            !self.spares.contains(path) && disks.iter().all(|(_, now)| now.as_ref() != Some(*path))
        };
        moves.iter().map(|(before, _)| *before).filter(is_free).take(displaced).cloned().collect()
    }

    /// Makes the next start look for a disk of the pool at `path`, and do without it otherwise.
    pub(super) fn make_optional(&mut self, path: &Path) {
        self.spares.retain(|spare| spare != path);
        if !self.optional.iter().any(|optional| optional == path) {
            self.optional.push(path.to_owned());
        }
    }

    /// The paths that the disks should name, in case the registry is lost. None if the configuration has them all.
    pub(super) fn hints(&self) -> Vec<String> {
        let paths = self.last_paths.values().filter(|_| !self.disks.is_empty());
        paths.map(|path| path.display().to_string()).collect()
    }

    /// The paths at which the pool's disks are expected, each once. An added disk may have a configured name too.
    #[expect(clippy::disallowed_methods, reason = "its callers serve no hosts")]
    pub fn expected(&self, config: &PoolConfig) -> Vec<PathBuf> {
        let mut expected = Vec::<PathBuf>::new();
        for path in config.disks.iter().chain(&config.fast_disks).chain(&self.disks) {
            let real = path.canonicalize().ok().filter(|_| self.disks.contains(path));
            let is_second_name =
                real.is_some() && expected.iter().any(|other| other.canonicalize().ok() == real);
            // A former member may have become a spare.
            if !is_second_name
                && ![&expected, &self.optional, &self.spares].iter().any(|paths| paths.contains(path))
            {
                expected.push(path.clone());
            }
        }
        expected
    }
}

impl DiskRegistry {
    /// Opens the registry in a state directory. It is empty if the file does not exist.
    #[expect(clippy::disallowed_methods, reason = "no host is served yet")]
    pub fn open(state_dir: &Path) -> Result<Self, Message> {
        let path = state_dir.join(NAME);
        let stored = match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map_err(|error| message!("disk-registry-invalid", path = path.display(), error))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => RegistryContents::default(),
            Err(error) => {
                return Err(message!("disk-registry-read-failed", path = path.display(), error));
            }
        };
        Ok(Self { path, stored: RefCell::new(stored), writing: Mutex::new(()) })
    }

    /// Deletes the registry in a state directory.
    #[expect(clippy::disallowed_methods, reason = "no host is served yet")]
    pub(crate) fn begin_anew(state_dir: &Path) -> Result<(), Message> {
        let path = state_dir.join(NAME);
        gemel_service::files::remove(&path)
            .map_err(|error| message!("disk-registry-remove-failed", path = path.display(), error))
    }

    /// Allows the next start of the node with this state directory to use an older copy of its pool.
    pub(crate) fn accept_older_pool(state_dir: &Path) -> Result<(), Message> {
        let registry = Self::open(state_dir)?;
        let mut stored = registry.stored.into_inner();
        stored.accepts_older_pool = true;
        write(&registry.path, &stored)
    }

    pub(super) fn scrub_started_ms(&self) -> Option<u64> {
        self.stored.borrow().scrub.started_unix_ms
    }

    /// A copy of the contents.
    pub fn pages(&self) -> RegistryContents {
        self.stored.borrow().clone()
    }

    /// Changes the contents durably. On failure they stay unchanged.
    pub async fn change(&self, change: impl FnOnce(&mut RegistryContents)) -> Result<(), Message> {
        let _one_at_a_time = self.writing.lock().await;
        let before = self.stored.borrow().clone();
        change(&mut self.stored.borrow_mut());
        let after = self.stored.borrow().clone();
        if after == before {
            return Ok(());
        }
        let path = self.path.clone();
        let written = super::blocking::run(move || write(&path, &after)).await;
        written.inspect_err(|_| drop(self.stored.replace(before)))
    }
}

#[expect(clippy::disallowed_methods, reason = "the running service calls this on another thread")]
fn write(path: &Path, stored: &RegistryContents) -> Result<(), Message> {
    let text = serde_json::to_string_pretty(stored).map_err(Message::plain)?;
    write_secret(path, &text).map_err(|error| argument!(error))
}

/// Name of the file.
const NAME: &str = "disks.json";

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn changes_are_persistent() {
        let place = tempfile::tempdir().unwrap();
        let registry = DiskRegistry::open(place.path()).unwrap();
        assert_eq!(registry.pages(), RegistryContents::default());
        registry.change(|pages| pages.spares.push("/dev/spare".into())).await.unwrap();
        registry.change(|pages| pages.rebuild_priority = RebuildPriority::High).await.unwrap();
        let again = DiskRegistry::open(place.path()).unwrap();
        assert_eq!(again.pages(), registry.pages());
        std::fs::write(place.path().join(NAME), "{").unwrap();
        assert!(DiskRegistry::open(place.path()).is_err());
        // A change that cannot be saved is undone in memory, so that it can be retried.
        let known = registry.pages();
        drop(place);
        assert!(registry.change(|pages| pages.spares.clear()).await.is_err());
        assert_eq!(registry.pages(), known);
    }

    #[test]
    fn where_a_missing_disk_was_is_remembered() {
        let disk = |id: &str, path: Option<&str>| (id.to_owned(), path.map(PathBuf::from));
        let mut pages = RegistryContents::default();
        pages.note_paths(vec![disk("1", Some("/dev/a")), disk("2", Some("/dev/b"))]);
        pages.note_paths(vec![disk("1", None), disk("2", Some("/dev/c")), disk("3", None)]);
        let known: Vec<_> = pages.last_paths.iter().map(|(id, path)| (id.as_str(), path.to_str())).collect();
        assert_eq!(known, [("1", Some("/dev/a")), ("2", Some("/dev/c"))]);
        pages.note_paths(vec![disk("2", None)]);
        assert_eq!(pages.last_paths.len(), 1, "a replaced disk is forgotten");
    }

    #[test]
    fn a_name_that_an_added_disk_has_lost_becomes_optional() {
        let disk = |id: &str, path: Option<&str>| (id.to_owned(), path.map(PathBuf::from));
        let mut pages = RegistryContents { disks: vec!["sdf".into()], ..RegistryContents::default() };
        pages.note_paths(vec![disk("1", Some("sdb")), disk("2", Some("sdf"))]);
        pages.note_paths(vec![disk("1", None), disk("2", Some("sdc"))]);
        assert_eq!(pages.disks, [PathBuf::from("sdf")]);
        pages.note_paths(vec![disk("1", Some("sdb")), disk("2", Some("sdc"))]);
        assert_eq!((pages.disks, pages.optional), (vec![], vec![PathBuf::from("sdf")]));
    }

    #[test]
    fn a_spare_that_joined_is_a_disk_like_the_others() {
        let paths = |names: &[&str]| names.iter().map(PathBuf::from).collect::<Vec<_>>();
        let (configured, members) = (paths(&["a", "b"]), paths(&["a", "b", "c", "joined"]));
        let (disks, spares) = (paths(&["c"]), paths(&["b", "joined", "spare"]));
        let mut pages = RegistryContents { disks, spares, ..RegistryContents::default() };
        for _ in 0..2 {
            pages.note_members(members.iter().cloned(), &configured);
            assert_eq!((&pages.disks, &pages.spares), (&paths(&["c", "joined"]), &paths(&["spare"])));
        }
    }

    #[test]
    fn a_spare_is_followed_when_the_device_names_shift() {
        let disks = |paths: [&str; 3]| {
            Vec::from_iter(
                ["1", "2", "joined"]
                    .into_iter()
                    .zip(paths)
                    .map(|(id, path)| (id.to_owned(), Some(PathBuf::from(path)))),
            )
        };
        let mut pages =
            RegistryContents { spares: vec!["sdd".into(), "sde".into()], ..RegistryContents::default() };
        pages.note_paths(disks(["sdb", "sdc", ""])[..2].to_vec());
        assert_eq!(pages.moved_spares(&disks(["sdc", "sdd", "sde"])), [PathBuf::from("sdb")]);
        assert!(pages.moved_spares(&disks(["sdc", "sdb", "sdd"])).is_empty());
        assert!(pages.moved_spares(&disks(["sdb", "sdx", "sdd"])).is_empty());
    }
}
