//! Keeps the store's list of unreadable data current, and saves it in the state directory.
//!
//! Guarantee: after a restart, the saved list is reported until the store has read that data again.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use futures::lock::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::blocking;
use super::disk_registry::DiskRegistry;
use super::scrubber::Scrubber;
use gemel_base::units::VolumeId;
use gemel_jobs::damage::{AffectedData, VolumeDamage};
use gemel_store::Store;
use gemel_store::damage::{DamageRecord, Unreadable};
use gemel_store_api::{LocalStore, SnapshotStore, recovery_point_of};
use gemel_volume::snapshot::SnapshotRecord;

/// Watches the damage of a pool.
pub(super) struct DamageWatch {
    store: Store,
    registry: Rc<DiskRegistry>,
    path: PathBuf,
    saved: RefCell<Saved>,
    /// Whether damage may be missing from `saved`: the file is invalid, or an earlier release has found more than it listed.
    needs_scrub: bool,
    has_checked: Cell<bool>,
    // One writer at a time, so that the newest contents are written last.
    writing: Mutex<()>,
}

/// The contents of the file. They only say where to look, so those of another pool do no harm.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Saved {
    blocks: Vec<(VolumeId, Range<u64>)>,
    tables: BTreeSet<u64>,
    report: Vec<VolumeDamage>,
}

impl DamageWatch {
    pub(super) async fn load(store: Store, registry: Rc<DiskRegistry>, state_dir: &Path) -> Rc<Self> {
        let (path, known) = (state_dir.join(NAME), registry.pages());
        let read = blocking::read_file(&path).await;
        let loaded = read.as_ref().ok().and_then(|bytes| serde_json::from_slice(bytes).ok());
        let exists = read.err().is_none_or(|error| error.kind() != std::io::ErrorKind::NotFound);
        let is_cut_short = known.scrub.unrecoverable > known.scrub.first_unrecoverable.len() as u64;
        let needs_scrub = loaded.is_none() && (exists || is_cut_short);
        let saved = loaded.unwrap_or_else(|| {
            let listed = known.awaited.iter().chain(&known.scrub.first_unrecoverable);
            Saved {
                blocks: listed.map(|(volume, block)| (VolumeId(*volume), *block..block + 1)).collect(),
                ..Saved::default()
            }
        });
        store.recall_damage(DamageRecord { blocks: saved.blocks.clone(), tables: saved.tables.clone() });
        let (saved, has_checked, writing) = (RefCell::new(saved), Cell::default(), Mutex::default());
        Rc::new(Self { store, registry, path, saved, needs_scrub, has_checked, writing })
    }

    /// The unreadable data.
    pub(super) fn report(&self) -> Vec<VolumeDamage> {
        if !self.has_checked.get() && !self.saved.borrow().report.is_empty() {
            return self.saved.borrow().report.clone();
        }
        let describe = |is_in_map| {
            move |(volume, found)| VolumeDamage { volume, is_in_map, data: self.describe(volume, found) }
        };
        let blocks = self.store.unreadable_blocks().into_iter().map(describe(false));
        self.store.unreadable_map().into_iter().map(describe(true)).chain(blocks).collect()
    }

    fn describe(&self, volume: VolumeId, found: Unreadable) -> AffectedData {
        let mut data = AffectedData { is_current: found.is_current, ..AffectedData::default() };
        found.blocks.iter().for_each(|blocks| data.push(blocks));
        let all =
            self.store.snapshots(volume).unwrap_or_default().into_iter().chain(self.store.set_aside(volume));
        for record in all.filter(|entry| found.affects(entry.version)).map(|entry| entry.record) {
            if recovery_point_of(&record).is_some() {
                data.recovery_points += 1;
            } else {
                let decoded =
                    SnapshotRecord::decode_aside(&record).or_else(|| SnapshotRecord::decode(&record).ok());
                data.snapshots.extend(decoded.map(|record| record.name));
            }
        }
        data
    }

    /// Runs while the pool is online.
    pub(super) async fn run(self: Rc<Self>, scrubber: Rc<Scrubber>) {
        if self.needs_scrub
            && let Err(error) = scrubber.start().await
        {
            tracing::warn!(%error, "cannot start the scrub that lists the unreadable data");
        }
        let saving = async {
            while !self.store.is_offline() {
                tokio::time::sleep(INTERVAL).await;
                self.save().await;
            }
        };
        tokio::join!(self.keep_checking(), saving);
    }

    /// Reads the failed data again at the start, after each scrub, and at growing intervals: the errors may have been transient.
    async fn keep_checking(&self) {
        let (mut retry_at, mut delay, mut scrubbed) = (Instant::now(), MIN_RETRY_DELAY, None);
        while !self.store.is_offline() {
            let (began, finished) = (Instant::now(), self.registry.pages().scrub.finished_unix_ms);
            let is_thorough = began >= retry_at || finished != scrubbed;
            if self.store.check_damage(is_thorough).await.is_ok() && is_thorough {
                self.has_checked.set(true);
                delay =
                    if self.report().is_empty() { MIN_RETRY_DELAY } else { MAX_RETRY_DELAY.min(2 * delay) };
                (retry_at, scrubbed) = (Instant::now() + delay, finished);
            }
            tokio::time::sleep((began.elapsed() * PAUSES).clamp(INTERVAL, MAX_PAUSE)).await;
        }
    }

    /// Saves any change. A failed attempt is repeated by the next call; an unwritable state directory has its own alert.
    pub(super) async fn save(&self) {
        let _one_at_a_time = self.writing.lock().await;
        let DamageRecord { blocks, mut tables } = self.store.damage_record();
        if !self.has_checked.get() {
            tables.extend(&self.saved.borrow().tables);
        }
        let mut now = Saved { blocks, tables, report: self.report() };
        // Their number changes every second.
        now.report
            .iter_mut()
            .for_each(|damage| damage.data.recovery_points = damage.data.recovery_points.min(1));
        if now == *self.saved.borrow() {
            return;
        }
        let (path, text) =
            (self.path.clone(), serde_json::to_string(&now).expect("plain values always encode"));
        if blocking::write_file(path, text).await.is_ok() {
            self.saved.replace(now);
        }
    }
}

/// Name of the file.
const NAME: &str = "unreadable-data.json";
const INTERVAL: Duration = Duration::from_millis(500);
/// The ratio of idle time to working time.
const PAUSES: u32 = 10;
const MAX_PAUSE: Duration = Duration::from_secs(30);
const MIN_RETRY_DELAY: Duration = Duration::from_secs(30);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3600);
