//! Acts about time: weeks that pass, and promotions as of a time that was noted.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;

use super::{Checked, Walk};
use crate::contents::Contents;
use crate::model::Outcome;
use crate::oracles::{Violation, data, progress};
use crate::view::{Cluster, Fields, View};

pub(super) struct NotedTime {
    pub time: String,
    /// By WWID.
    contents: BTreeMap<String, Contents>,
}

impl Walk {
    /// `elapse TIME` suspends all machines for that long. Whatever has run out a week before its end is then over.
    pub(super) fn elapse(&mut self, time: Duration) -> Checked<Outcome> {
        let Some(simulator) = self.site.programs.simulator() else { return Ok(Outcome::Inapplicable) };
        self.end_database();
        self.end_pipe(false)?;
        self.is_backup_current = false;
        self.restore_redundancy()?;
        // Each window takes a point of the last writes.
        thread::sleep(Duration::from_secs(3));
        simulator.skip(time);
        (self.causes.has_elapsed, self.is_disturbed) = (true, true);
        // Each program first has to notice that its leases and sessions are over.
        thread::sleep(Duration::from_secs(5));
        self.restore_redundancy()?;
        let time_ms = self.site.now_ms() - 7 * 86_400_000;
        self.wait_for(|walk| progress::overdue(&walk.view, &walk.causes, time_ms))?;
        self.check_protections_over(time_ms);
        self.report.counts.add_check("expiries");
        Ok(Outcome::Accepted)
    }

    fn check_protections_over(&mut self, time_ms: u64) {
        let is_over = |snapshot: &&Value| {
            snapshot["protected_until_ms"].as_u64().is_some_and(|end_ms| end_ms < time_ms)
        };
        for volume in
            Vec::from_iter(self.view.of(Cluster::Pair).filter(|volume| !volume.is_deleted()).cloned())
        {
            for snapshot in volume.snapshots.iter().filter(is_over) {
                let request = format!(
                    "DELETE /volumes/{}/snapshots/{}?dry_run=true",
                    volume.wwid(),
                    snapshot.text("name")
                );
                let (_, answer) = self.site.request(self.gateway, "administrator", &request, &Value::Null);
                let is_refused = answer.text("code").contains("protected");
                self.record(
                    is_refused.then(|| Violation::new("progress/end-of-protection", answer.text("error"))),
                );
            }
        }
    }

    /// `note-time`
    pub(super) fn note_time(&mut self) -> Checked {
        // The product counts in whole seconds.
        thread::sleep(Duration::from_millis(1100));
        self.refresh()?;
        let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(self.view.now_ms));
        let contents = self
            .view
            .of(Cluster::Far)
            .map(|volume| (volume.wwid().to_owned(), self.model.contents(Some(volume), "")));
        self.noted = Some(NotedTime { time: time.to_string(), contents: contents.collect() });
        thread::sleep(Duration::from_millis(1100));
        Ok(())
    }

    /// Reads what a promotion as of the noted time has made writable.
    pub(super) fn check_promoted_time(&mut self, before: &View, outcome: Outcome) -> Checked {
        let promoted = before.of(Cluster::Far).filter(|old| old.role() == "replica").filter_map(|old| {
            self.view.volumes.get(old.wwid()).filter(|new| new.role() != "replica").cloned()
        });
        for volume in Vec::from_iter(promoted) {
            let noted = self.noted.as_ref().and_then(|noted| noted.contents.get(volume.wwid()));
            let mut expected = noted.filter(|_| outcome == Outcome::Accepted).cloned().unwrap_or_default();
            if expected.is_known() && self.site.is_on("far") {
                self.wait_for(|walk| {
                    let is_promoting =
                        walk.view.volumes.get(volume.wwid()).is_some_and(|now| now.is_replica());
                    Vec::from_iter(is_promoting.then(|| Violation::new("progress/promotion", volume.name())))
                })?;
                let volume = self.view.volumes[volume.wwid()].clone();
                let read = self.read_through("far", &volume)?;
                self.report.counts.add_check("promotions as of a time");
                if let Err(wrong) = data::check_read(volume.name(), &expected, volume.size_bytes(), &read) {
                    self.record([Violation::new("restore/promotion-at-gives-another-time", wrong.detail)]);
                    expected = Contents::default();
                }
            }
            self.model.of(&volume).set(expected, self.site.now_ms());
        }
        Ok(())
    }
}
