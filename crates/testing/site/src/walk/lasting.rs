//! A host that stays logged in to one volume, on one path or two, and logs in again when a session has ended.

use std::thread;
use std::time::Duration;

use gemel_load::Endpoint;

use super::{Checked, Walk};
use crate::act::Act;
use crate::model::Outcome;
use crate::oracles::Violation;
use crate::oracles::prediction::Prediction;
use crate::site::ISCSI_PORT;
use crate::site::host::Path;
use crate::view::{Fields, Volume};

pub(super) struct Login {
    wwid: String,
    paths: Vec<(&'static str, Endpoint, Option<Path>)>,
}

impl Walk {
    /// `login VOLUME NODE…` replaces the last login.
    pub(super) fn log_in(&mut self, act: &Act) -> Outcome {
        (self.login, self.causes.has_single_path) = (None, false);
        self.forecast.iter_mut().for_each(|forecast| forecast.had_path = None);
        let Some(volume) = self.usable(act) else { return Outcome::Inapplicable };
        let Ok(entry) =
            self.site.get(self.gateway, &format!("/volumes/{}/access/host:{HOST}", volume.name()))
        else {
            return Outcome::Inapplicable;
        };
        let path = |node| {
            let endpoint = Endpoint::new(self.site.address(node, ISCSI_PORT), entry.text("target"));
            (
                node,
                Endpoint { lun: entry.number("lun") as u8, initiator_name: IQN.to_owned(), ..endpoint },
                None,
            )
        };
        let paths = Vec::from_iter(["a", "b"].into_iter().filter(|node| act.has(node)).map(path));
        self.causes.has_single_path = paths.len() == 1;
        self.login = Some(Login { wwid: volume.wwid().to_owned(), paths });
        if self.has_path() { Outcome::Accepted } else { Outcome::Refused }
    }

    /// `knock VOLUME`: the host `late` keeps logging in without a secret. If it has the volume and is turned away, the check
    /// `paths` says so (monitoring.md).
    pub(super) fn knock(&mut self, act: &Act) -> Checked<Outcome> {
        self.restore_redundancy()?;
        let Some(volume) = self.usable(act).filter(|volume| volume.facts["protocol"] != "nvme") else {
            return Ok(Outcome::Inapplicable);
        };
        let Ok(entry) = self.site.get(self.gateway, &format!("/volumes/{}/access/host:late", volume.name()))
        else {
            return Ok(Outcome::Inapplicable);
        };
        for node in ["a", "b"].repeat(10) {
            let endpoint = Endpoint::new(self.site.address(node, ISCSI_PORT), entry.text("target"));
            if Path::open(&Endpoint { initiator_name: LATE_IQN.to_owned(), ..endpoint }, 512).is_ok() {
                return Ok(Outcome::Accepted);
            }
            thread::sleep(Duration::from_millis(500));
        }
        let checks = self
            .site
            .get(self.gateway, "/checks")
            .map_err(|error| Violation::new("progress/no-answer", error))?;
        let check =
            checks.list("checks").iter().find(|check| check["name"] == "paths").expect("the manual names it");
        self.record(
            (check["state"] == 0).then(|| Violation::new("truth/paths-ok-while-host-refused", check)),
        );
        Ok(Outcome::Refused)
    }

    pub(super) fn lasting_volume(&self) -> Option<&Volume> {
        self.view.volumes.get(&self.login.as_ref()?.wwid)
    }

    /// Whether the host can read its volume. It tries all paths.
    pub(super) fn has_path(&mut self) -> bool {
        let sector_bytes = self.lasting_volume().map(|volume| volume.facts.number("sector_bytes"));
        let Some((login, sector_bytes)) = self.login.as_mut().zip(sector_bytes) else { return false };
        let mut has_path = false;
        for (node, endpoint, path) in &mut login.paths {
            if !self.site.is_on(node) || self.unreachable.contains(node) {
                continue;
            }
            let reads = |path: &mut Option<Path>| path.as_mut().is_some_and(|path| path.read(4096).is_ok());
            has_path |= reads(path) || {
                *path = None;
                *path = Path::open(endpoint, sector_bytes).ok();
                reads(path)
            };
        }
        has_path
    }

    /// After a command, before which the host could read this volume. Only a command that is meant to may cut it off.
    pub(super) fn check_path(&mut self, act: &Act, volume: &str, prediction: Option<&Prediction>) -> Checked {
        let is_meant = matches!(act.verb().as_str(), "volume delete" | "access deny" | "host remove")
            || act.has("--accept-loss");
        let is_announced = prediction
            .filter(|prediction| prediction.has_consequences)
            .map(|prediction| prediction.cuts(HOST, volume));
        if is_meant && is_announced.is_none() {
            return Ok(());
        }
        let is_cut = is_meant && is_announced == Some(true);
        let signature = if is_meant { "prediction/host-path" } else { "isolation/host-cut-off" };
        self.eventually(|walk, _| {
            Ok((walk.has_path() != is_cut).then_some(()).ok_or_else(|| Violation::new(signature, act)))
        })?;
        self.report.counts.add_check("lasting sessions");
        Ok(())
    }
}

pub(super) const HOST: &str = "kept";
const IQN: &str = "iqn.2026-01.org.example:kept";
const LATE_IQN: &str = "iqn.2026-01.org.example:late";
