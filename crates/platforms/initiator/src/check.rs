//! Finds what would keep a host from surviving a failover or a reboot, however it was set up. It changes nothing, and does not
//! ask the array.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::connect::Portals;
use crate::sysfs::{Device, Session};
use crate::{Connector, HostError, Machine, PROTOCOLS};
use gemel_base::nqn::CONTROLLER_IDS_OF_NODE;
use gemel_client::Protocol;

/// The result of [`Machine::check`].
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// Each disk's lasting name, with the portals of its working paths.
    pub disks: BTreeMap<String, Vec<String>>,
    /// What is wrong.
    pub problems: Vec<Problem>,
}

/// A wrong setting or a missing path.
#[derive(Debug, Serialize)]
pub struct Problem {
    /// A stable code, such as `single-path`.
    pub kind: &'static str,
    /// What is wrong.
    pub message: String,
    /// What to do.
    pub action: String,
}

impl Report {
    pub(crate) fn add(&mut self, kind: &'static str, message: impl Into<String>, action: impl Into<String>) {
        self.problems.push(Problem { kind, message: message.into(), action: action.into() });
    }

    /// What a file contains. One that cannot be read is a problem.
    pub(crate) fn checked<T: Default>(&mut self, read: Result<T, HostError>) -> T {
        read.unwrap_or_else(|error| {
            self.add("unchecked", error.to_string(), "make the file readable, and repeat the check");
            T::default()
        })
    }
}

impl Machine {
    /// Checks sessions, paths, multipath, the services, `/etc/fstab` and `/etc/crypttab`. The disks in `local` need only one node.
    pub async fn check(&self, local: &[String]) -> Report {
        let (mut report, sessions) = (Report::default(), self.sysfs().all_sessions());
        let mut disks = BTreeMap::<String, Vec<(&Session, Device)>>::new();
        for (session, _) in &sessions {
            check_session(session, &mut report);
            for (wwid, device) in
                session.devices().into_iter().filter_map(|device| Some((device.wwid.clone()?, device)))
            {
                disks.entry(wwid).or_default().push((session, device));
            }
        }
        match self.check_nvme_multipath() {
            Err(error) if sessions.iter().any(|(session, _)| session.protocol == Protocol::Nvme) => {
                report.add("no-multipath", error.to_string(), "do not use the disks until then");
            }
            _ if disks.is_empty() => {
                report.add(
                    "no-disk",
                    "this host has no gemel disk",
                    "map a volume to it, and run `gemel initiator connect NODE NODE`",
                );
            }
            _ => {}
        }
        for protocol in PROTOCOLS {
            check_service(&Connector { machine: self, protocol }, &sessions, &mut report).await;
        }
        for (wwid, paths) in &disks {
            self.check_disk(wwid, paths, local, &mut report).await;
        }
        let names =
            BTreeSet::from_iter(disks.values().flatten().filter_map(|(_, device)| device.name.clone()));
        self.check_tables(&names, &mut report);
        report
    }

    async fn check_disk(
        &self,
        wwid: &str,
        paths: &[(&Session, Device)],
        local: &[String],
        report: &mut Report,
    ) {
        let (map, is_nvme) = (self.sysfs().map(wwid), paths[0].0.protocol == Protocol::Nvme);
        let disk = match &map {
            None if is_nvme => format!("/dev/disk/by-id/nvme-eui.{}", &wwid[1..]),
            _ => crate::device_by(paths[0].0.protocol, wwid).display().to_string(),
        };
        let states = match &map {
            Some(map) if !is_nvme => self.run(&["dmsetup", "status", &map.name]).await.ok(),
            _ => None,
        };
        let is_used = |path: &Device| match &states {
            Some(states) => path.number().is_some_and(|number| states.contains(&format!(" {number} A "))),
            None => path.is_accessible(),
        };
        let working = Vec::from_iter(
            paths
                .iter()
                .filter(|(session, path)| session.is_logged_in && path.is_running() && is_used(path))
                .map(|(session, _)| *session),
        );
        let sizes =
            paths.iter().filter(|(session, _)| session.is_logged_in).map(|(_, path)| path.size_bytes());
        if BTreeSet::from_iter(sizes.chain(map.iter().map(|map| map.size_bytes)).filter(|size| *size > 0))
            .len()
            > 1
        {
            report.add(
                "path-sizes",
                format!("{disk} and its paths differ in size"),
                "run `gemel initiator rescan`",
            );
        }
        // Each of a disk's names ends with these digits.
        let is_local = local.iter().any(|name| name.trim().ends_with(&wwid[1..]));
        match BTreeSet::from_iter(working.iter().map(|session| node_of(session))).len() {
            0 => {
                let action = "see `gemel status`; if the volume is no longer mapped to this host, remove its disk and paths";
                report.add("no-path", format!("{disk} has no working path"), action);
            }
            1 if !is_local => {
                let action = "bring the other node back, or add it with `gemel initiator connect`; `--local DISK` accepts a local volume";
                report.add("single-path", format!("{disk} has no working path to a second node"), action);
            }
            _ => {}
        }
        match &map {
            _ if is_nvme => {}
            None => {
                let action = format!(
                    "stop using its /dev/sd devices, then run `multipath -a {wwid}` and `multipathd reconfigure`"
                );
                report.add("no-multipath", format!("the disk {wwid} has no multipath device"), action);
            }
            Some(map) => match self.run(&["dmsetup", "table", &map.name]).await {
                Ok(table) if table.contains("queue_if_no_path") => {}
                Ok(_) => {
                    let action = "run `gemel initiator connect`, and remove overrides of no_path_retry from multipath.conf";
                    report.add(
                        "no-queueing",
                        format!("{disk} fails writes during a failover, instead of waiting"),
                        action,
                    );
                }
                Err(error) => report.add("unchecked", format!("{disk}: {error}"), "repeat the check"),
            },
        }
        report.disks.insert(disk, working.iter().map(|session| portal_of(session)).collect());
    }
}

fn check_session(session: &Session, report: &mut Report) {
    let path = format!("the path to {} at {}", session.target, portal_of(session));
    if !session.is_logged_in {
        return report.add(
            "path-down",
            format!("{path} is down"),
            "check the node with `gemel status`, and the network",
        );
    }
    let (limits, disconnect): (&[(&str, u64)], _) = match session.protocol {
        Protocol::Iscsi => (
            &[("recovery_tmo", 5), ("recv_tmo", 5), ("ping_tmo", 5)],
            format!("iscsiadm -m session -r {} --logout", session.id),
        ),
        Protocol::Nvme => {
            (&[("kato", 5), ("reconnect_delay", 5)], format!("nvme disconnect -d nvme{}", session.id))
        }
    };
    let seconds = |name| session.setting(name).and_then(|text| text.parse::<u64>().ok());
    let slow = limits
        .iter()
        .filter_map(|(name, max)| Some((*name, seconds(*name).filter(|value| !(1..=*max).contains(value))?)));
    // These are "off" if the controller waits for as long as it takes.
    let impatient =
        ["ctrl_loss_tmo", "fast_io_fail_tmo"].into_iter().filter_map(|name| Some((name, seconds(name)?)));
    let wrong = Vec::from_iter(slow.chain(impatient).map(|(name, seconds)| format!("{name} is {seconds} s")));
    if !wrong.is_empty() {
        let action = format!(
            "run `gemel initiator connect`; if this stays, run `{disconnect}` while each disk has another path"
        );
        report.add("timeouts", format!("{path} has the wrong timeouts: {}", wrong.join(", ")), action);
    }
}

async fn check_service(connector: &Connector<'_>, sessions: &[(Session, bool)], report: &mut Report) {
    let (Portals { valid: saved, errors }, unit) = (report.checked(connector.portals()), connector.unit());
    let own =
        sessions.iter().filter(|(session, is_managed)| !is_managed && session.protocol == connector.protocol);
    let mut unwatched =
        BTreeSet::from_iter(own.filter_map(|(session, _)| session.portal).chain(saved.keys().copied()));
    let is = async |verb| connector.machine.run(&["systemctl", verb, &unit]).await.is_ok();
    if !saved.is_empty() && is("is-enabled").await && is("is-active").await {
        unwatched.retain(|portal| !saved.contains_key(portal));
    }
    if !unwatched.is_empty() {
        let portals = Vec::from_iter(unwatched.iter().map(ToString::to_string)).join(" ");
        let action = format!("run `gemel initiator connect --protocol {} {portals}`", connector.name());
        report.add(
            "no-service",
            format!("nothing connects to a node that is down while this host boots: {portals}"),
            action,
        );
    }
    if !saved.is_empty() && report.checked(connector.is_unit_outdated()) {
        let action = format!("run `gemel initiator connect --protocol {}`", connector.name());
        report.add("no-boot-wait", "this host does not wait for its disks when it boots", action);
    }
    for error in errors {
        report.add("invalid-portal", error, format!("correct {}", connector.file()));
    }
    for portal in saved.keys().filter(|portal| connector.sessions(**portal).is_empty()) {
        let action = format!("see `journalctl -u {unit}`, or remove the address from {}", connector.file());
        report.add("not-connected", format!("there is no session with {portal}"), action);
    }
}

/// What tells the two nodes apart, also if each has several portals.
fn node_of(session: &Session) -> Option<u64> {
    match session.protocol {
        Protocol::Iscsi => session.setting("tpgt")?.parse().ok(),
        Protocol::Nvme => Some(
            session.setting("cntlid")?.parse::<u64>().ok()?.checked_sub(1)?
                / u64::from(CONTROLLER_IDS_OF_NODE),
        ),
    }
}

fn portal_of(session: &Session) -> String {
    session.portal.map(|portal| portal.to_string()).unwrap_or_default()
}
