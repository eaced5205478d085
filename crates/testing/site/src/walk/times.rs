//! Notes what the third site has at some time, and checks a later promotion as of that time.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use super::{Checked, Walk};
use crate::contents::Contents;
use crate::model::Outcome;
use crate::oracles::{Violation, data};
use crate::view::{Cluster, View};

pub(super) struct NotedTime {
    pub time: String,
    /// By WWID.
    contents: BTreeMap<String, Contents>,
}

impl Walk {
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
