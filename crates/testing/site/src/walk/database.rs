//! A database that writes during other acts. Each record goes to the volume `journal`, and then to `table`, so a point of
//! both shows whether it is of one instant.

use std::fs;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::{Checked, Walk};
use crate::contents::{self, Contents, Pattern, Write};
use crate::model::Outcome;
use crate::oracles::restore;
use crate::view::{Cluster, Fields, Volume};

pub(super) struct Database {
    /// Dropping it stops the thread.
    running: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl Walk {
    /// `start-database`
    pub(super) fn start_database(&mut self) -> Checked<Outcome> {
        self.end_database();
        self.restore_redundancy()?;
        let Some(volumes) = self.database_volumes(Cluster::Pair) else { return Ok(Outcome::Inapplicable) };
        // A host has one session with each node.
        let (Ok(journal), Ok(table)) = (self.open_path("a", &volumes[0]), self.open_path("b", &volumes[1]))
        else {
            return Ok(Outcome::Inapplicable);
        };
        volumes.iter().for_each(|volume| self.model.of(volume).set(Contents::default(), self.site.now_ms()));
        let (running, stopped) = mpsc::channel();
        let (mut paths, first) = ([journal, table], self.report.outcomes.len() as u32 * MAX_RECORDS);
        let mut commit = move |number| {
            let write = Write { pages: 0..1, pattern: Pattern::Text, number, is_acknowledged: true };
            paths.iter_mut().all(|path| path.write(&write).is_ok())
        };
        let is_running = move || stopped.recv_timeout(RECORD_INTERVAL) == Err(RecvTimeoutError::Timeout);
        let is_started = commit(first);
        let thread = thread::spawn(move || {
            _ = (first + 1..first + MAX_RECORDS).all(|number| is_running() && commit(number))
        });
        self.database = Some(Database { running, thread });
        Ok(if is_started { Outcome::Accepted } else { Outcome::Refused })
    }

    /// `stop-database` checks each point that both volumes have, at both sites.
    pub(super) fn stop_database(&mut self) -> Checked<Outcome> {
        let outcome = if self.end_database() { Outcome::Accepted } else { Outcome::Inapplicable };
        self.refresh()?;
        for cluster in [Cluster::Pair, Cluster::Far] {
            let Some(([journal, table], node)) =
                self.database_volumes(cluster).zip(self.nodes(cluster).first().copied())
            else {
                continue;
            };
            for snapshot in
                journal.snapshots.iter().filter(|snapshot| table.snapshot(snapshot.text("name")).is_some())
            {
                let name = snapshot.text("name");
                let [Some(logged), Some(stored)] =
                    DATABASE.map(|volume| self.last_record(node, &format!("{volume}@{name}")))
                else {
                    continue;
                };
                let is_group = match snapshot.text("kind") {
                    "schedule" => self.view.policies_of(&journal).all(|policy| policy["consistent"] == true),
                    "received" => journal.facts["replication"].list("group").contains(&table.facts["name"]),
                    _ => true,
                };
                let violation = restore::check_instant(name, [logged, stored], is_group);
                let restore = format!("clone create @{name} --label app=ward --suffix .then --dry-run");
                if violation.is_some() && (is_group || self.site.gemel(node, &restore).is_success()) {
                    self.record(violation);
                }
                self.report.counts.add_check("points of a database");
            }
        }
        Ok(outcome)
    }

    /// Returns whether it was running.
    pub(super) fn end_database(&mut self) -> bool {
        let Some(Database { running, thread }) = self.database.take() else { return false };
        drop(running);
        thread.join().unwrap();
        true
    }

    fn database_volumes(&self, cluster: Cluster) -> Option<[Volume; 2]> {
        let [journal, table] = DATABASE.map(|name| self.view.find(cluster, name).cloned());
        Some([journal?, table?])
    }

    /// `None` if it cannot be exported, or has no record.
    fn last_record(&self, node: &str, snapshot: &str) -> Option<u64> {
        let output = self.site.gemel(node, &format!("volume export {snapshot} point.raw --force"));
        let data = fs::read(self.site.programs.path("point.raw")).ok().filter(|_| output.is_success())?;
        contents::describe(&data).strip_prefix(contents::MARK)?.split(' ').next()?.parse().ok()
    }
}

const DATABASE: [&str; 2] = ["journal", "table"];
const RECORD_INTERVAL: Duration = Duration::from_millis(20);
const MAX_RECORDS: u32 = 1000;
