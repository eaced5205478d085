//! What this node knows of each disk beside the pool's report. The error counts and SMART verdicts are stored, so that a restart
//! does not make a failing disk look healthy.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use gemel_message::Message;
use gemel_node::disk_health::Health;
use gemel_node::engine::{DiskReport, DiskState};
use gemel_node::remembered::Remembered;

pub(crate) struct DiskRecords {
    /// By disk ID. Another disk may take over a path at any time.
    records: Remembered<BTreeMap<String, DiskRecord>>,
    /// The records' verdicts, in the file in which every release looks for them.
    verdicts: Remembered<BTreeMap<String, Message>>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct DiskRecord {
    /// As in [`DiskReport::errors`].
    errors: [u64; 3],
    /// The read errors of the last day, by the hour since 1970.
    recent: BTreeMap<u64, u64>,
    /// Why it is failing according to SMART. That holds until it reports good health.
    #[serde(skip)]
    verdict: Option<Message>,
    /// The part of `errors` from before this process.
    #[serde(skip)]
    earlier_errors: [u64; 3],
    /// SMART's last answer, and when it was asked.
    #[serde(skip)]
    smart: Option<(Health, Instant)>,
    /// As in [`gemel_node::disk_health::smart::poll`].
    #[serde(skip)]
    suspicions: u32,
    /// Why its behaviour in the pool shows that it is failing.
    #[serde(skip)]
    fault: Option<Message>,
}

impl DiskRecords {
    pub(crate) fn load(state_dir: &Path) -> Self {
        let records = Remembered::<BTreeMap<String, DiskRecord>>::load(state_dir, "disk-errors.json");
        let verdicts = Remembered::<BTreeMap<_, _>>::load(state_dir, "disks-failing.json");
        for (id, verdict) in verdicts.lock().clone() {
            records.lock().entry(id).or_default().verdict = Some(verdict);
        }
        records.lock().values_mut().for_each(|record| record.earlier_errors = record.errors);
        Self { records, verdicts }
    }

    /// Adds the errors from before this process, and the health.
    pub(crate) fn complete(&self, disks: &mut [DiskReport]) {
        let records = self.records.lock();
        for disk in disks {
            let Some(record) = records.get(&disk.id) else { continue };
            disk.errors =
                std::array::from_fn(|kind| disk.errors[kind].saturating_add(record.earlier_errors[kind]));
            let smart = || record.smart.clone().map(|(health, _)| health);
            disk.health = record.fault.clone().map(Health::Failing).or_else(smart).filter(|_| is_there(disk));
        }
    }

    /// The disks with the read errors that they had a day ago.
    pub(crate) fn a_day_ago(&self, disks: &[DiskReport], now_ms: u64) -> Vec<DiskReport> {
        let then = |disk: &DiskReport| {
            let mut record = self.records.lock().get(&disk.id).cloned().unwrap_or_default();
            record.expire(now_ms);
            let read_errors = record.errors[0].saturating_sub(record.recent.values().sum());
            DiskReport { errors: [read_errors, 0, 0], ..disk.clone() }
        };
        disks.iter().map(then).collect()
    }

    /// Records the counts of completed reports and the faults, which are by disk ID, and asks the disks that are new or due for their
    /// health. A disk that has left is forgotten.
    pub(crate) async fn update(
        &self,
        (disks, faults): (&[DiskReport], BTreeMap<String, Message>),
        (now, now_ms): (Instant, u64),
        query: impl AsyncFn(&Path, &mut u32) -> Health,
    ) {
        if disks.is_empty() {
            return;
        }
        let mut records = BTreeMap::new();
        for disk in disks {
            let mut record = self.records.lock().get(&disk.id).cloned().unwrap_or_default();
            record.count(disk.errors, now_ms);
            record.fault = faults.get(&disk.id).cloned();
            if !is_there(disk) {
                (record.smart, record.suspicions) = (None, 0);
            } else if record
                .smart
                .as_ref()
                .is_none_or(|(_, asked)| now.duration_since(*asked) >= SMART_INTERVAL)
            {
                record.smart = Some((record.ask(Path::new(&disk.path), &query).await, now));
            }
            records.insert(disk.id.clone(), record);
        }
        let verdicts = records.iter().filter_map(|(id, record)| Some((id.clone(), record.verdict.clone()?)));
        *self.verdicts.lock() = verdicts.collect();
        *self.records.lock() = records;
        self.records.save().await;
        self.verdicts.save().await;
    }
}

impl DiskRecord {
    fn count(&mut self, errors: [u64; 3], now_ms: u64) {
        if errors[0] > self.errors[0] {
            self.expire(now_ms);
            *self.recent.entry(now_ms / HOUR_MS).or_default() += errors[0] - self.errors[0];
        }
        self.errors = errors;
    }

    fn expire(&mut self, now_ms: u64) {
        self.recent.retain(|hour, _| hour.saturating_add(24) >= now_ms / HOUR_MS);
    }

    async fn ask(&mut self, path: &Path, query: &impl AsyncFn(&Path, &mut u32) -> Health) -> Health {
        if self.verdict.is_some() {
            // The bad sectors of a failing disk need no further confirmation.
            self.suspicions = u32::MAX;
        }
        let health = match (query(path, &mut self.suspicions).await, self.verdict.take()) {
            (Health::Unknown(_), Some(reason)) => Health::Failing(reason),
            (health, _) => health,
        };
        if let Health::Failing(reason) = &health {
            self.verdict = Some(reason.clone());
        }
        health
    }
}

fn is_there(disk: &DiskReport) -> bool {
    !disk.path.is_empty() && !matches!(disk.state, DiskState::Failed | DiskState::Missing)
}

const HOUR_MS: u64 = 3_600_000;
/// Approximate interval between SMART queries.
const SMART_INTERVAL: Duration = Duration::from_secs(15 * 60);

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(id: &str, errors: [u64; 3]) -> [DiskReport; 1] {
        [DiskReport { id: id.to_owned(), path: "sdb".to_owned(), errors, ..DiskReport::default() }]
    }

    /// Returns the disk's health afterwards. `answer` gets the number of suspicions.
    fn update(
        records: &DiskRecords,
        mut disks: [DiskReport; 1],
        hour: u64,
        answer: fn(u32) -> Health,
    ) -> &str {
        let query = async |_: &Path, suspicions: &mut u32| answer(*suspicions);
        let updating = records.update((&disks, BTreeMap::new()), (Instant::now(), hour * HOUR_MS), query);
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(updating);
        records.complete(&mut disks);
        disks[0].health.as_ref().unwrap().name()
    }

    #[test]
    fn errors_outlast_a_restart_and_are_recent_for_a_day() {
        let place = tempfile::tempdir().unwrap();
        let first = DiskRecords::load(place.path());
        update(&first, disk("one", [5, 0, 5]), 100, |_| Health::File);
        update(&first, disk("one", [305, 1, 305]), 120, |_| Health::File);
        let (second, mut disks) = (DiskRecords::load(place.path()), disk("one", [2, 0, 0]));
        second.complete(&mut disks);
        assert_eq!(disks[0].errors, [307, 1, 305]);
        let before = [121, 130, 150].map(|hour| second.a_day_ago(&disks, hour * HOUR_MS)[0].errors[0]);
        assert_eq!(before, [0, 5, 305]);
    }

    #[test]
    fn a_verdict_stays_with_its_disk_until_that_reports_good_health() {
        let place = tempfile::tempdir().unwrap();
        let failing = |_: u32| Health::Failing("why".into());
        let pending =
            |count: u32| if count < 2 { Health::Good("".into()) } else { Health::Failing("why".into()) };
        let records = DiskRecords::load(place.path());
        assert_eq!(update(&records, disk("old", [0; 3]), 0, failing), "failing");
        assert_eq!(update(&records, disk("new", [0; 3]), 0, pending), "good", "it has only the same path");
        let after_restart =
            |answer| update(&DiskRecords::load(place.path()), disk("new", [0; 3]), 0, answer).to_owned();
        assert_eq!(after_restart(failing), "failing");
        assert_eq!(after_restart(|_| Health::Unknown("".into())), "failing");
        assert_eq!(after_restart(pending), "failing");
        assert_eq!(after_restart(|_| Health::Good("".into())), "good");
        assert_eq!(after_restart(pending), "good");
    }
}
