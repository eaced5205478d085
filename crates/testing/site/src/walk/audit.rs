//! Checks a settled site by reading: each node's copy from its disks alone, and the recovery points that were noted.

use std::fs::{self, File};
use std::io::{self, Read};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{SeekFrom, seek};
use rustix::process::Signal;
use serde_json::json;

use super::{Checked, Walk};
use crate::act::Act;
use crate::model::{Outcome, RecoveryPoint, time_ms};
use crate::oracles::{Violation, protection, truth};
use crate::view::{Cluster, Fields, Volume};

impl Walk {
    pub(super) fn audit(&mut self) -> Checked {
        for node in self.site.names().into_iter().filter(|name| *name != "w") {
            // Each time, because the pause for the last copy may have caused a failover.
            self.settle()?;
            self.read_copies(node)?;
        }
        for volume in Vec::from_iter(
            self.view.live().filter(|volume| !self.causes.lost.contains(volume.wwid())).cloned(),
        ) {
            let Some(point) = self.model.of(&volume).point.clone().filter(|_| !volume.is_replica()) else {
                continue;
            };
            let mut restored = self.restore(&volume, &point.time)?;
            // The gap may cover the idle time after the point (snapshots.md). The refusal then says where it begins.
            let gap = restored.as_ref().err().and_then(|why| why.split_once("specify a time before "));
            if let Some((_, begin)) = gap.filter(|_| point.precedes_gap) {
                let before = UNIX_EPOCH + Duration::from_millis(time_ms(begin) - 1);
                restored = self.restore(&volume, &humantime::format_rfc3339_millis(before).to_string())?;
            }
            match restored {
                Ok((_, data)) => self.compare(
                    "recovery points",
                    volume.name(),
                    &point.contents,
                    volume.size_bytes(),
                    &data,
                )?,
                Err(refusal) => {
                    self.record([protection::point_lost(&volume, &point, &refusal)]);
                    self.model.of(&volume).point = None;
                }
            }
        }
        Ok(())
    }

    /// `note-point VOLUME` restores the volume's latest recovery point. From then on, that must remain possible.
    pub(super) fn note_point(&mut self, act: &Act) -> Checked<Outcome> {
        let has_window =
            |volume: &Volume| volume.facts.number("retention_seconds") > 0 && !volume.is_replica();
        let Some(volume) = self.usable(act).filter(has_window) else { return Ok(Outcome::Inapplicable) };
        self.restore_redundancy()?;
        thread::sleep(Duration::from_millis(1500));
        let now = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(self.site.now_ms()));
        let Ok((time, data)) = self.restore(&volume, &now.to_string())? else { return Ok(Outcome::Refused) };
        let contents = self.model.of(&volume).since(time_ms(&time));
        self.compare("recovery points", volume.name(), &contents, volume.size_bytes(), &data)?;
        self.causes.were_near_quota.remove(volume.wwid());
        let expires_ms = time_ms(&time) + MIN_WINDOW_MS;
        self.model.of(&volume).point = Some(RecoveryPoint {
            time: now.to_string(),
            expires_ms,
            contents,
            has_lost_policy: false,
            precedes_gap: false,
        });
        self.refresh().map(|()| Outcome::Accepted)
    }

    /// The second and the data of a recovery point, from a temporary clone; or why that is refused.
    fn restore(&mut self, volume: &Volume, time: &str) -> Checked<Result<(String, Vec<u8>), String>> {
        let (node, request) = (self.gateway, format!("POST /volumes/{}/clone", volume.wwid()));
        let body = json!({ "name": "probe", "at_ms": time_ms(time), "if_not_exists": true });
        let send = |walk: &mut Self, request: &str, body| {
            walk.eventually(|walk, _| match walk.site.request(node, "administrator", request, body) {
                (500.., answer) => Ok(Err(Violation::new("progress/restore", answer))),
                (_, answer) => Ok(Ok(answer)),
            })
        };
        let clone = send(self, &request, &body)?;
        let Some((_, time)) = clone.text("origin").split_once("@moment-") else {
            return Ok(Err(clone.text("error").to_owned()));
        };
        let data = self.read_through(node, &Volume { facts: clone.clone(), ..Volume::default() })?;
        send(self, "DELETE /volumes/probe?purge=true&force=true", &serde_json::Value::Null)?;
        self.causes.purged.insert(clone.text("wwid").to_owned());
        Ok(Ok((time.to_owned(), data)))
    }

    /// Reads the volumes and their first and last snapshots with `gemeld rescue`, which cannot turn to the other node.
    fn read_copies(&mut self, node: &str) -> Checked {
        let has_copy = |volume: &&Volume| {
            volume.is_only_on(node)
                || volume.cluster == Cluster::Pair && node != "far" && volume.facts["mirrored"] == true
        };
        let volumes = self
            .view
            .live()
            .filter(has_copy)
            .filter(|volume| !volume.is_auxiliary() && !self.causes.lost.contains(volume.wwid()));
        let volumes = Vec::from_iter(volumes.cloned());
        if volumes.is_empty() {
            return Ok(());
        }
        let (options, file) = (self.copy_disks(node), self.site.programs.path("copies/rescued.raw"));
        // A snapshot may have expired just before the copy.
        self.refresh()?;
        for volume in &volumes {
            let remains = |name: &&str| {
                self.view.volumes.get(volume.wwid()).is_some_and(|now| now.snapshot(name).is_some())
            };
            let mut names =
                Vec::from_iter(volume.snapshots.iter().map(|snapshot| snapshot.text("name")).filter(remains));
            names.retain(|name| !protection::TEMPORARY.iter().any(|prefix| name.starts_with(prefix)));
            if names.len() > 3 {
                names.drain(1..names.len() - 2);
            }
            // A replica itself may hold part of a transfer (rescue.md).
            names.extend((!volume.is_replica()).then_some(""));
            for name in names {
                let at = if name.is_empty() { String::new() } else { format!("@{name}") };
                let (id, what) = (volume.facts.number("id"), format!("{}{at} on {node}", volume.name()));
                let output = self
                    .site
                    .programs
                    .run(&format!("gemeld rescue export id:{id}{at} {file} --json {options}"));
                truth::check_copy(&what, &output.json(), &output.errors)?;
                let mut data = fs::read(&file).unwrap();
                fs::remove_file(&file).unwrap();
                data.extend_from_slice(&vec![0; (volume.size_bytes() as usize).saturating_sub(data.len())]);
                let kind = if name.starts_with("received-") { "replicas on disk" } else { "copies on disk" };
                self.compare(
                    kind,
                    &what,
                    &self.model.contents(Some(volume), name),
                    volume.size_bytes(),
                    &data,
                )?;
            }
        }
        fs::remove_dir_all(self.site.programs.path("copies")).unwrap();
        Ok(())
    }

    /// Copies a node's disks as a power failure would leave them, and returns the options of `gemeld rescue` for them.
    fn copy_disks(&mut self, node: &str) -> String {
        let (folder, disks) = (
            self.site.programs.path("copies"),
            [self.disks(node, "capacity"), self.disks(node, "fast")].concat(),
        );
        fs::create_dir(&folder).unwrap();
        self.site.signal(node, Signal::STOP);
        let copies = Vec::from_iter(disks.iter().map(|disk| copy_sparse(disk, &folder).unwrap()));
        self.site.signal(node, Signal::CONT);
        format!("--key-file pool.key --no-mmap --disk {}", copies.join(" "))
    }
}

/// Returns the copy's path.
fn copy_sparse(path: &str, folder: &str) -> io::Result<String> {
    let copy_path = format!("{folder}/{}", path.rsplit('/').next().unwrap());
    let (file, mut copy) = (File::open(path)?, File::create(&copy_path)?);
    let mut end = 0;
    while let Ok(start) = seek(&file, SeekFrom::Data(end)) {
        end = seek(&file, SeekFrom::Hole(start))?;
        seek(&file, SeekFrom::Start(start))?;
        seek(&copy, SeekFrom::Start(start))?;
        io::copy(&mut (&file).take(end - start), &mut copy)?;
    }
    copy.set_len(file.metadata()?.len())?;
    Ok(copy_path)
}

/// The shortest retention window that a walk sets.
const MIN_WINDOW_MS: u64 = 4 * 3_600_000;
