//! Keeps a host connected, under its own initiator name, to whatever an administrator has mapped to it. It needs no API token.
//!
//! The kernel restores a session that has once existed, but the distributions try a new one only while they boot. A service
//! therefore repeats the discovery. It never logs out, and removes only paths that do not work.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use futures::TryFutureExt;
use futures::future::ready;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::attach::wait_for;
use crate::identity::is_gemel;
use crate::machine::file_error;
use crate::sysfs::{Device, Session};
use crate::{HostError, Machine, iscsi, nvme};
use gemel_client::Protocol;
use gemel_service::notify;
use gemel_service::text::{decode_lossy, encode_after};

/// A machine's connections by one protocol.
pub struct Connector<'a> {
    pub machine: &'a Machine,
    pub protocol: Protocol,
}

/// Why some portals are not connected yet.
#[derive(Debug, Default)]
pub struct Unconnected {
    /// Nodes that are down or have no volume, and disks that are not ready.
    pub warnings: Vec<String>,
    /// Nodes that answer, but with which there is no session.
    pub refusals: Vec<String>,
}

/// The file of the nodes' addresses. A line that is invalid must not keep the others from working.
#[derive(Debug, Default)]
pub(crate) struct Portals {
    /// Each with further options for `nvme connect`.
    pub(crate) valid: BTreeMap<SocketAddr, Vec<String>>,
    /// Each names the file and the line.
    pub(crate) errors: Vec<String>,
}

impl Connector<'_> {
    /// Saves the nodes' addresses, connects, and enables the service.
    ///
    /// # Errors
    /// If no node answers, which changes nothing, or if the host lacks something.
    pub async fn install(&self, nodes: &[String]) -> Result<Unconnected, HostError> {
        let given = nodes.iter().flat_map(|text| text.split([',', ';', ' '])).filter(|text| !text.is_empty());
        let (given, saved) = (
            given.map(|text| self.address(text)).collect::<Result<BTreeSet<_>, _>>()?,
            self.portals()?.valid,
        );
        if given.is_empty() && saved.is_empty() {
            return Err(HostError::Local("name the addresses of both nodes".to_owned()));
        }
        if !self.machine.has_systemd() {
            return Err(HostError::Local("this needs systemd, to connect at each boot".to_owned()));
        }
        let probes = futures::future::join_all(given.iter().map(|portal| probe(*portal))).await;
        if !given.is_empty() && probes.iter().all(Result::is_err) {
            let reasons =
                Vec::from_iter(probes.into_iter().filter_map(Result::err).map(|error| error.to_string()));
            return Err(HostError::Local(format!("nothing was changed: {}", reasons.join("; "))));
        }
        self.prepare().await?;
        self.save(given.iter().filter(|portal| !saved.contains_key(portal)))?;
        let program = std::env::current_exe()
            .map_err(|error| HostError::Local(format!("cannot find this program: {error}")))?;
        self.machine.install(UNIT_FILE, UNIT.replace("/usr/bin/gemel", &program.to_string_lossy()))?;
        self.machine.run(&["systemctl", "enable", &self.unit()]).await?;
        // Otherwise both could log in at once.
        self.machine.run(&["systemctl", "stop", &self.unit()]).await?;
        let portals = self.portals()?;
        let mut left = Unconnected { warnings: portals.errors, refusals: Vec::new() };
        for (portal, options) in portals.valid {
            if let Err(error) = probe(portal).await {
                left.warnings.push(error.to_string());
                continue;
            }
            match self.connect(portal, &options).await {
                Ok(0) => left.warnings.push(self.describe(portal, 0)),
                Ok(_) => {}
                Err(error) if self.is_logged_in(portal) => left.warnings.push(error.to_string()),
                Err(error) => left.refusals.push(error.to_string()),
            }
        }
        self.machine.run(&["systemctl", "start", &self.unit()]).await?;
        Ok(left)
    }

    /// The service. It passes each change in a portal's state to `log`.
    ///
    /// # Errors
    /// If the host lacks something.
    pub async fn watch(&self, log: impl Fn(&str)) -> Result<(), HostError> {
        let has_path = Notify::new();
        let delay_boot = async {
            let state = self.machine.run_allowing(&["systemctl", "is-system-running"], &[1]).await;
            let is_booting = state.is_ok_and(|state| matches!(state.trim(), "initializing" | "starting"));
            // A host may stay in that state for ever, while a mount waits.
            if is_booting
                && self.machine.install(&format!("/run/gemel-initiator/{}.waited", self.name()), "")?
            {
                match timeout(BOOT_TIMEOUT, has_path.notified()).await {
                    Ok(()) => drop(self.machine.run(&["udevadm", "settle", "--timeout=20"]).await),
                    Err(_) => log("no disk has a path yet; the boot goes on"),
                }
            }
            notify::notify(notify::READY);
            Ok(())
        };
        futures::try_join!(self.keep_connected(&log, &has_path), delay_boot).map(drop)
    }

    async fn keep_connected(&self, log: impl Fn(&str), has_path: &Notify) -> Result<(), HostError> {
        self.prepare().await?;
        // For each portal: the last outcome, since when it is so, and when the node last answered.
        let mut known = BTreeMap::<SocketAddr, (String, Instant, Option<Instant>)>::new();
        let mut logged_errors = Vec::new();
        loop {
            let Portals { valid, errors } = self.portals()?;
            errors.iter().filter(|error| !logged_errors.contains(*error)).for_each(|error| log(error));
            logged_errors = errors;
            for (portal, options) in valid {
                let (last, since, asked) =
                    known.entry(portal).or_insert_with(|| (String::new(), Instant::now(), None));
                let is_up = self.is_logged_in(portal);
                // A node that has just started shows its volumes one by one.
                let interval =
                    (since.elapsed() / 4).min(if is_up { MAX_INTERVAL } else { MAX_RETRY_INTERVAL });
                if asked.is_some_and(|at| at.elapsed() < interval) {
                    continue;
                }
                let probed = probe(portal).await;
                *asked = probed.is_ok().then(Instant::now);
                let outcome = ready(probed).and_then(|()| self.connect(portal, &options)).await;
                let outcome =
                    outcome.map_or_else(|error| error.to_string(), |count| self.describe(portal, count));
                if *last != outcome {
                    log(&outcome);
                    (*last, *since) = (outcome, Instant::now());
                }
            }
            if known.is_empty() || known.keys().any(|portal| self.disk_count(*portal) > 0) {
                has_path.notify_one();
            }
            sleep(MIN_INTERVAL).await;
        }
    }

    pub(crate) fn portals(&self) -> Result<Portals, HostError> {
        let (file, mut portals) = (self.file(), Portals::default());
        let text = self.machine.read(&file)?;
        for (line, number) in text.lines().flat_map(|line| line.split('\r')).zip(1..) {
            let line = line.split('#').next().unwrap_or_default();
            let words = Vec::from_iter(line.split_whitespace().map(str::to_owned));
            let (addresses, options) =
                words.split_at(words.iter().take_while(|word| !word.starts_with('-')).count());
            let addresses =
                addresses.iter().flat_map(|word| word.split([',', ';'])).filter(|text| !text.is_empty());
            for text in addresses {
                match self.address(text) {
                    Ok(portal) => drop(portals.valid.insert(portal, options.to_vec())),
                    Err(error) => portals.errors.push(format!("{file}, line {number}: {error}")),
                }
            }
        }
        Ok(portals)
    }

    /// Whether an earlier release has written the service, so that nothing waits for it.
    pub(crate) fn is_unit_outdated(&self) -> Result<bool, HostError> {
        self.machine.read(UNIT_FILE).map(|text| !text.is_empty() && !text.contains("Type=notify"))
    }

    fn is_logged_in(&self, portal: SocketAddr) -> bool {
        self.sessions(portal).iter().any(|session| session.is_logged_in)
    }

    pub(crate) fn name(&self) -> &'static str {
        if self.protocol == Protocol::Nvme { "nvme" } else { "iscsi" }
    }

    pub(crate) fn unit(&self) -> String {
        format!("gemel-connect@{}", self.name())
    }

    pub(crate) fn file(&self) -> String {
        format!("/etc/gemel/{}.portals", self.name())
    }

    pub(crate) fn sessions(&self, portal: SocketAddr) -> Vec<Session> {
        let all = self.machine.sysfs().all_sessions().into_iter();
        all.filter(|(session, is_managed)| !is_managed && session.portal == Some(portal))
            .map(|(session, _)| session)
            .collect()
    }

    /// A name is saved as its address, because DNS may depend on this storage.
    fn address(&self, text: &str) -> Result<SocketAddr, HostError> {
        let port = if self.protocol == Protocol::Nvme { 4420 } else { 3260 };
        let literal = text.trim_matches(['[', ']']).parse().ok().map(|ip| SocketAddr::new(ip, port));
        let found = literal
            .or_else(|| text.to_socket_addrs().or_else(|_| (text, port).to_socket_addrs()).ok()?.next());
        found.ok_or_else(|| HostError::Local(format!("{text:?} is neither an address nor a known host name")))
    }

    fn save<'a>(&self, added: impl Iterator<Item = &'a SocketAddr>) -> Result<(), HostError> {
        let (path, before) =
            (self.machine.path(self.file()), self.machine.read_bytes(&self.file())?.unwrap_or_default());
        let start = if before.is_empty() || decode_lossy(&before).ends_with('\n') { "" } else { "\n" };
        let lines = String::from_iter(added.map(|portal| format!("{portal}\n")));
        let append = || {
            std::fs::create_dir_all(self.machine.path("/etc/gemel"))?;
            let mut file = std::fs::File::options().create(true).append(true).mode(0o600).open(&path)?;
            file.write_all(&encode_after(&before, &format!("{start}{lines}"))).and_then(|()| file.sync_all())
        };
        append().map_err(|error| file_error(&path, &error))
    }

    async fn prepare(&self) -> Result<(), HostError> {
        if self.protocol == Protocol::Iscsi {
            return self.machine.prepare_iscsi().await;
        }
        self.machine.run(&["nvme", "version"]).await?;
        self.machine.load_nvme().await
    }

    /// Does what is missing at one portal, and returns the number of disks there. One target's failure does not hold up the others.
    async fn connect(&self, portal: SocketAddr, options: &[String]) -> Result<usize, HostError> {
        let mut outcome = Ok(());
        for target in self.discover(portal).await? {
            if self.sessions(portal).iter().all(|session| session.target != target) {
                outcome = outcome.and(self.log_in(portal, &target, options).await);
            }
        }
        for session in self.sessions(portal).iter().filter(|session| session.is_logged_in) {
            outcome = outcome.and(self.complete(session).await);
        }
        outcome.map_err(|error| HostError::Local(format!("{portal}: {error}")))?;
        Ok(self.disk_count(portal))
    }

    fn disk_count(&self, portal: SocketAddr) -> usize {
        self.sessions(portal)
            .iter()
            .flat_map(Session::devices)
            .filter(|device| device.size_bytes() > 0)
            .count()
    }

    fn describe(&self, portal: SocketAddr, disks: usize) -> String {
        match disks {
            0 => format!("{portal} has no volume for {}", self.initiator()),
            _ => format!("{portal} has {disks} disks"),
        }
    }

    fn initiator(&self) -> String {
        let file = if self.protocol == Protocol::Nvme {
            "/etc/nvme/hostnqn"
        } else {
            "/etc/iscsi/initiatorname.iscsi"
        };
        let text = match self.machine.read(file) {
            Ok(text) => text,
            Err(error) => return format!("this host ({error})"),
        };
        let mut lines = text.lines().map(|line| line.trim().trim_start_matches("InitiatorName="));
        lines.find(|line| !line.is_empty() && !line.contains(['#', '='])).unwrap_or("this host").to_owned()
    }

    /// The targets at this portal. Discovery lists the other node's too.
    async fn discover(&self, portal: SocketAddr) -> Result<BTreeSet<String>, HostError> {
        let listed = if self.protocol == Protocol::Nvme {
            let page = self.nvme(portal, &["discover", "--output-format=json"]).await?;
            let page: Value = serde_json::from_str(&page).unwrap_or_default();
            let entry = |record: &Value| {
                let [ip, port, name] =
                    ["traddr", "trsvcid", "subnqn"].map(|key| record[key].as_str().unwrap_or("").trim());
                Some((SocketAddr::new(ip.parse().ok()?, port.parse().ok()?), name.to_owned()))
            };
            Vec::from_iter(page["records"].as_array().into_iter().flatten().filter_map(entry))
        } else {
            let command = [
                "iscsiadm",
                "-m",
                "discovery",
                "-t",
                "sendtargets",
                "-I",
                "default",
                "-o",
                "nonpersistent",
                "-p",
                &portal.to_string(),
            ];
            let entry = |line: &str| {
                Some((line.split_once(',')?.0.parse().ok()?, line.split_once(' ')?.1.trim().to_owned()))
            };
            self.machine
                .run_allowing(&command, &[iscsi::NO_RECORDS])
                .await?
                .lines()
                .filter_map(entry)
                .collect()
        };
        // The name goes into a path, or into the kernel's list of options.
        let is_safe = |name: &str| is_gemel(name) && !name.contains(['/', ',', '\n']);
        Ok(listed
            .into_iter()
            .filter(|(at, name)| *at == portal && is_safe(name))
            .map(|(_, name)| name)
            .collect())
    }

    async fn log_in(&self, portal: SocketAddr, target: &str, options: &[String]) -> Result<(), HostError> {
        if self.protocol == Protocol::Nvme {
            let settings = Vec::from_iter(
                nvme::SETTINGS.split(',').map(|setting| format!("--{}", setting.replace('_', "-"))),
            );
            let words = ["connect", "--nqn", target]
                .into_iter()
                .chain(settings.iter().chain(options).map(String::as_str));
            self.nvme(portal, &Vec::from_iter(words)).await?;
        } else {
            let node = ["iscsiadm", "-m", "node", "-I", "default", "-T", target, "-p", &portal.to_string()];
            let run = async |more: &[&str]| {
                self.machine.run_allowing(&[&node, more].concat(), &[iscsi::SESSION_EXISTS]).await
            };
            // A record keeps the CHAP secrets that iscsid.conf had when it was made.
            let record = run(&["--show"]).await.unwrap_or_default();
            let is_outdated = has_other_secrets(&record, &self.machine.read("/etc/iscsi/iscsid.conf")?);
            if is_outdated && !record.is_empty() {
                run(&["-o", "delete"]).await?;
            }
            if is_outdated || record.is_empty() {
                run(&["-o", "new"]).await?;
            }
            let settings = iscsi::TIMEOUTS
                .into_iter()
                .chain([("node.startup", "manual")])
                .flat_map(|(key, value)| ["-n", key, "-v", value]);
            run(&Vec::from_iter(["-o", "update"].into_iter().chain(settings))).await?;
            run(&["--login"]).await?;
        }
        wait_for(|| {
            self.sessions(portal)
                .iter()
                .any(|session| session.target == target && !session.devices().is_empty())
        })
        .await;
        Ok(())
    }

    async fn nvme(&self, portal: SocketAddr, words: &[&str]) -> Result<String, HostError> {
        let address = [
            "--transport=tcp",
            "--traddr",
            &portal.ip().to_string(),
            "--trsvcid",
            &portal.port().to_string(),
        ];
        self.machine.run(&[&["nvme"], words, &address].concat()).await
    }

    /// Finds a session's disks, and puts them under multipath.
    async fn complete(&self, session: &Session) -> Result<(), HostError> {
        if self.protocol == Protocol::Nvme {
            // Something else may have connected first, with timeouts that give up after ten minutes.
            return session.set("ctrl_loss_tmo", "-1").await.and(session.set("reconnect_delay", "2").await);
        }
        let disks = || session.devices().into_iter().filter(|device| device.wwid.is_some());
        for path in disks() {
            if self.is_outdated(&path).await {
                path.delete().await?;
            }
        }
        session.scan_all().await?;
        wait_for(|| disks().all(|device| device.name.is_some())).await;
        let mut outcome = Ok(());
        for path in disks().filter(|device| device.size_bytes() > 0) {
            outcome = outcome.and(self.add_path(&path).await);
        }
        outcome
    }

    /// Whether a path has to be found again. A scan passes over a LUN that already has a device.
    async fn is_outdated(&self, path: &Device) -> bool {
        let (Some(wwid), Some(name)) = (&path.wwid, &path.name) else { return false };
        // A volume that was not served during the scan has no size, and a path that was down has missed a resize.
        if path.is_offline()
            || path.size_bytes() < self.machine.sysfs().map(wwid).map_or(1, |map| map.size_bytes)
        {
            return true;
        }
        let present =
            self.machine.run(&["/lib/udev/scsi_id", "-g", "-u", "-d", &format!("/dev/{name}")]).await;
        present.is_ok_and(|text| gemel_client::is_wwid(text.trim()) && text.trim() != wwid)
    }

    async fn add_path(&self, path: &Device) -> Result<(), HostError> {
        let (Some(wwid), Some(name)) = (&path.wwid, &path.name) else { return Ok(()) };
        let is_known =
            self.machine.read("/etc/multipath/wwids")?.lines().any(|line| line.trim_matches('/') == wwid);
        if !is_known {
            self.machine.claim(wwid).await?;
        }
        match self.machine.sysfs().map(wwid) {
            // The administrator is removing it.
            None if is_known => return Ok(()),
            Some(map) if map.paths.contains(name) => return Ok(()),
            // Multipath needs one size on all paths.
            Some(map) if map.size_bytes < path.size_bytes() => drop(self.machine.rescan_disk(wwid).await?),
            _ => {}
        }
        let _ = self.machine.run(&["udevadm", "settle", "--timeout=20"]).await;
        self.machine.multipathd(&["add", "path", name]).await
    }
}

/// Whether a record differs from the secrets in `settings`. If there are none, the administrator may keep them in the records.
fn has_other_secrets(record: &str, settings: &str) -> bool {
    let wanted = secrets(settings);
    !wanted.is_empty() && wanted != secrets(record)
}

/// The CHAP users and secrets in open-iscsi's settings.
fn secrets(settings: &str) -> BTreeSet<(&str, &str)> {
    let all =
        settings.lines().filter_map(|line| line.trim().strip_prefix("node.session.auth.")?.split_once('='));
    all.filter(|(key, _)| key.starts_with("username") || key.starts_with("password"))
        .map(|(key, value)| (key.trim(), value.trim()))
        .filter(|(_, value)| !["", "<empty>"].contains(value))
        .collect()
}

/// The initiators' own programs wait for minutes for a machine that is off.
async fn probe(portal: SocketAddr) -> Result<(), HostError> {
    let connected = timeout(PROBE_TIMEOUT, tokio::net::TcpStream::connect(portal)).await;
    let connected = connected.unwrap_or_else(|elapsed| Err(elapsed.into()));
    connected
        .map(drop)
        .map_err(|error| HostError::Local(format!("{portal} does not answer: {}", error.kind())))
}

const UNIT: &str = include_str!("../../../../deploy/hosts/gemel-connect@.service");
const UNIT_FILE: &str = "/etc/systemd/system/gemel-connect@.service";
const BOOT_TIMEOUT: Duration = Duration::from_secs(90);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_secs(300);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_outdated_by_a_secret_that_was_changed_or_removed() {
        let settings = "node.session.auth.password = new\n#node.session.auth.password_in = old\n";
        let record = |incoming: &str, theirs: &str| {
            format!("node.session.auth.password = {incoming}\nnode.session.auth.password_in = {theirs}\n")
        };
        let records = [record("new", "<empty>"), record("old", "<empty>"), record("new", "old")];
        assert_eq!(records.each_ref().map(|record| has_other_secrets(record, settings)), [false, true, true]);
        assert!(!has_other_secrets(&records[2], ""));
    }

    #[test]
    fn both_portals_are_read_however_the_file_was_saved() {
        let root = tempfile::tempdir().unwrap();
        let connector = Connector { machine: &Machine::at(root.path()), protocol: Protocol::Iscsi };
        let wide = [b"\xff\xfe", &encode_after(b"\xff\xfe", "192.0.2.1\r\n192.0.2.2")[..]].concat();
        let marked = "\u{feff}192.0.2.1,\u{a0}192.0.2.2:3260 # b".as_bytes();
        for bytes in [&b"# n\x9cuds\r192.0.2.1\r192.0.2.2\r"[..], marked, &wide] {
            connector.machine.install(&connector.file(), bytes).unwrap();
            connector.save(["192.0.2.3:3260".parse().unwrap()].iter()).unwrap();
            let Portals { valid, errors } = connector.portals().unwrap();
            let found = Vec::from_iter(valid.keys().map(ToString::to_string));
            assert_eq!(found, ["192.0.2.1:3260", "192.0.2.2:3260", "192.0.2.3:3260"], "{bytes:?}");
            assert!(errors.is_empty(), "{errors:?}");
            assert!(connector.machine.read_bytes(&connector.file()).unwrap().unwrap().starts_with(bytes));
        }
    }

    #[test]
    fn what_cannot_be_read_is_named() {
        let root = tempfile::tempdir().unwrap();
        let connector = Connector { machine: &Machine::at(root.path()), protocol: Protocol::Iscsi };
        connector.machine.install(&connector.file(), "192.0.2.1\r\n1\x009\x002\0").unwrap();
        let Portals { valid, errors } = connector.portals().unwrap();
        assert!(
            valid.len() == 1 && errors[0].starts_with("/etc/gemel/iscsi.portals, line 2: "),
            "{errors:?}"
        );
        connector.machine.remove(connector.file()).unwrap();
        std::fs::create_dir(connector.machine.path(connector.file())).unwrap();
        assert!(connector.portals().unwrap_err().to_string().contains("iscsi.portals"));
    }
}
