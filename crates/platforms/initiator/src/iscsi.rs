//! Logs open-iscsi in and out.
//!
//! The host chooses its own CHAP secrets, for both directions. It keeps them while it has a session, because iscsid logs in
//! again with what it had. Otherwise it takes new ones, so they need not be stored.

use std::fs::{File, Permissions};
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use futures::future::join_all;
use serde_json::json;

use crate::machine::file_error;
use crate::sysfs::Session;
use crate::{Host, HostError, lock};
use gemel_client::Method;
use gemel_client::models::HostLuns;

pub(crate) struct Chap {
    /// With which the host proves who it is.
    pub(crate) incoming: String,
    /// With which the target does.
    pub(crate) outgoing: String,
}

impl Chap {
    pub(crate) fn random() -> Result<Self, HostError> {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes)
            .map_err(|error| HostError::Local(format!("no random numbers: {error}")))?;
        Ok(Self { incoming: hex::encode(&bytes[..16]), outgoing: hex::encode(&bytes[16..]) })
    }
}

impl Host {
    /// Logs in at those of the portals that have no session. iscsid restores a session that has failed.
    pub(crate) async fn log_in(&self, target: &str, portals: &[SocketAddr]) -> Result<(), HostError> {
        let missing = |sessions: &[Session]| {
            let has = |portal| sessions.iter().any(|own| own.target == target && own.portal == Some(portal));
            Vec::from_iter(portals.iter().copied().filter(|portal| !has(*portal)))
        };
        if missing(&self.sessions()).is_empty() {
            return Ok(());
        }
        let _lock = self.lock("sessions").await?;
        let sessions = self.sessions();
        let missing = missing(&sessions);
        if missing.is_empty() {
            return Ok(());
        }
        let chap = match sessions.iter().find_map(Session::chap) {
            Some(chap) => chap,
            None => {
                self.check_alone(&self.luns().await?)?;
                Chap::random()?
            }
        };
        if !sessions.iter().any(|own| own.target == target && own.is_logged_in) {
            self.set_chap(&chap).await?;
        }
        let interface = self.identity.interface();
        let command = ["iscsiadm", "-m", "iface", "-I", &interface, "-o"];
        if self.machine.run(&[&command[..], &["show"]].concat()).await.is_err() {
            self.machine.run(&[&command[..], &["new"]].concat()).await?;
        }
        let name = ["update", "-n", "iface.initiatorname", "-v", &self.identity.initiator];
        self.machine.run(&[&command[..], &name].concat()).await?;
        for portal in &missing {
            self.describe(target, *portal, &chap).await?;
        }
        let log_in = async |portal: &SocketAddr| {
            let logged_in = self.node(target, *portal, &["--login"], &[SESSION_EXISTS]).await;
            logged_in.map_err(|error| HostError::Local(format!("cannot log in at {portal}: {error}")))
        };
        join_all(missing.iter().map(log_in)).await.into_iter().collect()
    }

    /// Logs out of the targets of which the host has no disk, unless a disk is being attached.
    pub(crate) async fn log_out_if_unused(&self) -> Result<(), HostError> {
        let Some(_users) = self.try_lock(lock::USERS)? else { return Ok(()) };
        let sessions = self.sessions();
        let is_used =
            |target: &String| sessions.iter().any(|own| own.target == *target && !own.devices().is_empty());
        for Session { id, target, .. } in sessions.iter().filter(|session| !is_used(&session.target)) {
            tracing::debug!(id, target, "logging out");
            self.machine.run(&["iscsiadm", "-m", "session", "-r", &id.to_string(), "--logout"]).await?;
        }
        if !sessions.is_empty() && self.sessions().is_empty() {
            let interface = self.identity.interface();
            let delete = |mode| ["iscsiadm", "-m", mode, "-I", &interface, "-o", "delete"];
            self.machine.run_allowing(&delete("node"), &[NO_RECORDS]).await?;
            self.machine.run_allowing(&delete("iface"), &[NO_RECORDS]).await?;
        }
        Ok(())
    }

    pub(crate) async fn set_chap(&self, chap: &Chap) -> Result<(), HostError> {
        let host = &self.identity.host;
        let secrets = json!({
            "incoming": { "user": host, "secret": chap.incoming },
            "outgoing": { "user": TARGET_USER, "secret": chap.outgoing },
        });
        Ok(self.client.request(Method::PUT, format!("chap/host:{host}")).body(secrets).run().await?)
    }

    /// New secrets would lock out another machine that has the same name.
    fn check_alone(&self, luns: &HostLuns) -> Result<(), HostError> {
        match luns.sessions {
            0 => Ok(()),
            _ => Err(HostError::Local(format!(
                "another machine is logged in as host {}: give this one another name",
                self.identity.host
            ))),
        }
    }

    /// Writes the record from which iscsid logs in. All users can see a program's arguments, so iscsiadm gets placeholders
    /// for the secrets.
    async fn describe(&self, target: &str, portal: SocketAddr, chap: &Chap) -> Result<(), HostError> {
        let placeholders = Chap::random()?;
        let secrets = [
            ("node.session.auth.username", self.identity.host.as_str()),
            ("node.session.auth.password", &placeholders.incoming),
            ("node.session.auth.username_in", TARGET_USER),
            ("node.session.auth.password_in", &placeholders.outgoing),
        ];
        let settings = SETTINGS.into_iter().chain(secrets).flat_map(|(key, value)| ["-n", key, "-v", value]);
        if self.node(target, portal, &[], &[]).await.is_err() {
            self.node(target, portal, &["-o", "new"], &[]).await?;
        }
        self.node(target, portal, &Vec::from_iter(["-o", "update"].into_iter().chain(settings)), &[]).await?;
        let mut records = RECORDS.iter().flat_map(|folder| files(&self.machine.path(folder).join(target)));
        let record = records.find_map(|file| {
            let text =
                std::fs::read_to_string(&file).ok().filter(|text| text.contains(&placeholders.incoming))?;
            Some((file, text))
        });
        let (file, text) = record.ok_or_else(|| {
            HostError::Local(format!("iscsiadm's record of {target} is not in {}", RECORDS.join(" or ")))
        })?;
        let text = text
            .replace(&placeholders.incoming, &chap.incoming)
            .replace(&placeholders.outgoing, &chap.outgoing);
        // In place, so that it keeps its owner and security label, and is never empty.
        let write = || {
            let mut record = File::options().write(true).open(&file)?;
            record.set_permissions(Permissions::from_mode(0o600))?;
            record.write_all(text.as_bytes())?;
            record.set_len(text.len() as u64)
        };
        write().map_err(|error| file_error(&file, &error))
    }

    async fn node(
        &self,
        target: &str,
        portal: SocketAddr,
        more: &[&str],
        codes: &[i32],
    ) -> Result<(), HostError> {
        let (portal, interface) = (portal.to_string(), self.identity.interface());
        let command = ["iscsiadm", "-m", "node", "-T", target, "-p", &portal, "-I", &interface];
        self.machine.run_allowing(&[&command, more].concat(), codes).await.map(drop)
    }
}

/// The files at or below `path`.
fn files(path: &Path) -> Vec<PathBuf> {
    match path.read_dir() {
        Ok(entries) => entries.flatten().flat_map(|entry| files(&entry.path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

/// Where the distributions' builds of open-iscsi keep their records.
const RECORDS: [&str; 2] = ["/etc/iscsi/nodes", "/var/lib/iscsi/nodes"];
const SETTINGS: [(&str, &str); 10] = [
    ("node.startup", "manual"),
    ("node.conn[0].startup", "manual"),
    // A disk appears only when it is attached, under its lock.
    ("node.session.scan", "manual"),
    ("node.session.auth.authmethod", "CHAP"),
    ("node.session.nr_sessions", "1"),
    ("node.session.initial_login_retry_max", "1"),
    ("node.conn[0].timeo.login_timeout", "5"),
    // As in deploy/hosts/iscsid-gemel.conf.
    ("node.conn[0].timeo.noop_out_interval", "2"),
    ("node.conn[0].timeo.noop_out_timeout", "3"),
    ("node.session.timeo.replacement_timeout", "2"),
];
const TARGET_USER: &str = "gemel";
/// Exit codes of iscsiadm.
const SESSION_EXISTS: i32 = 15;
const NO_RECORDS: i32 = 21;
