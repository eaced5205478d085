//! Logs open-iscsi in and out.

use std::fs::{File, Permissions};
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use futures::future::join_all;

use crate::machine::file_error;
use crate::sessions::{Chap, TARGET_USER};
use crate::sysfs::Session;
use crate::{Host, HostError};

impl Host {
    pub(crate) async fn log_in_iscsi(
        &self,
        target: &str,
        missing: &[SocketAddr],
        chap: &Chap,
    ) -> Result<(), HostError> {
        let interface = self.identity.interface();
        let command = ["iscsiadm", "-m", "iface", "-I", &interface, "-o"];
        if self.machine.run(&[&command[..], &["show"]].concat()).await.is_err() {
            self.machine.run(&[&command[..], &["new"]].concat()).await?;
        }
        let name = ["update", "-n", "iface.initiatorname", "-v", &self.identity.initiator];
        self.machine.run(&[&command[..], &name].concat()).await?;
        for portal in missing {
            self.describe(target, *portal, chap).await?;
        }
        let log_in = async |portal: &SocketAddr| {
            let logged_in = self.node(target, *portal, &["--login"], &[SESSION_EXISTS]).await;
            logged_in.map_err(|error| HostError::Local(format!("cannot log in at {portal}: {error}")))
        };
        join_all(missing.iter().map(log_in)).await.into_iter().collect()
    }

    pub(crate) async fn log_out_iscsi(&self, session: &Session) -> Result<(), HostError> {
        self.machine.run(&["iscsiadm", "-m", "session", "-r", &session.id.to_string(), "--logout"]).await?;
        if self.sessions().is_empty() {
            let interface = self.identity.interface();
            let delete = |mode| ["iscsiadm", "-m", mode, "-I", &interface, "-o", "delete"];
            self.machine.run_allowing(&delete("node"), &[NO_RECORDS]).await?;
            self.machine.run_allowing(&delete("iface"), &[NO_RECORDS]).await?;
        }
        Ok(())
    }

    /// Writes the record from which iscsid logs in. All users can see a program's arguments, so iscsiadm gets placeholders
    /// for the secrets.
    async fn describe(&self, target: &str, portal: SocketAddr, chap: &Chap) -> Result<(), HostError> {
        let placeholders = Chap::random(self.protocol)?;
        let secrets = [
            ("node.session.auth.username", self.identity.host.as_str()),
            ("node.session.auth.password", &placeholders.incoming),
            ("node.session.auth.username_in", TARGET_USER),
            ("node.session.auth.password_in", &placeholders.outgoing),
        ];
        let settings = SETTINGS
            .into_iter()
            .chain(TIMEOUTS)
            .chain(secrets)
            .flat_map(|(key, value)| ["-n", key, "-v", value]);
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
const SETTINGS: [(&str, &str); 5] = [
    ("node.startup", "manual"),
    ("node.conn[0].startup", "manual"),
    // A disk appears only when it is attached, under its lock.
    ("node.session.scan", "manual"),
    ("node.session.auth.authmethod", "CHAP"),
    ("node.session.nr_sessions", "1"),
];

pub(crate) const TIMEOUTS: [(&str, &str); 5] = [
    ("node.session.initial_login_retry_max", "1"),
    ("node.conn[0].timeo.login_timeout", "5"),
    // As in deploy/hosts/iscsid-gemel.conf.
    ("node.conn[0].timeo.noop_out_interval", "2"),
    ("node.conn[0].timeo.noop_out_timeout", "3"),
    ("node.session.timeo.replacement_timeout", "2"),
];

/// Exit codes of iscsiadm.
pub(crate) const SESSION_EXISTS: i32 = 15;
pub(crate) const NO_RECORDS: i32 = 21;
