//! Debian's tgtd, with a file as LUN 1 of one target.

use std::io;
use std::path::Path;
use std::process::Command;

use crate::process::Server;

/// It is killed when this is dropped.
pub struct Tgtd {
    pub server: Server,
    control: String,
    socket: String,
}

impl Tgtd {
    /// Listens on `port` of 127.0.0.1, and admits every initiator. `options` are those of the logical unit.
    pub fn start(folder: &Path, port: u16, target: &str, file: &Path, options: &[&str]) -> io::Result<Self> {
        // Despite its name this is not a port. It distinguishes the instances on a machine, and must be below 32768.
        let (control, socket) = ((port % 32_768).to_string(), folder.join("tgtd.sock").display().to_string());
        let (log, portal) = (folder.join(format!("tgtd-{port}.log")), format!("portal=127.0.0.1:{port}"));
        let server = Server::start(
            &program("tgtd"),
            &["-f", "-C", &control, "--iscsi", &portal],
            &[(SOCKET, &socket)],
            &log,
            port,
        )
        .map_err(|error| io::Error::other(error.to_string()))?;
        let own = Self { server, control, socket };
        own.administer("new", "target", &["--tid", "1", "-T", target])?;
        own.administer(
            "new",
            "logicalunit",
            &[&["--tid", "1", "--lun", "1", "-b", &file.display().to_string()], options].concat(),
        )?;
        own.administer("bind", "target", &["--tid", "1", "-I", "ALL"])?;
        Ok(own)
    }

    /// Lets the logical unit report the file's holes.
    pub fn make_thin(&self) -> io::Result<()> {
        self.administer(
            "update",
            "logicalunit",
            &["--tid", "1", "--lun", "1", "--params", "thin_provisioning=1"],
        )
    }

    pub fn require_chap(&self, user: &str, secret: &str) -> io::Result<()> {
        self.administer("new", "account", &["--user", user, "--password", secret])?;
        self.administer("bind", "account", &["--tid", "1", "--user", user])
    }

    /// Answers mutual CHAP with these credentials.
    pub fn prove_itself(&self, user: &str, secret: &str) -> io::Result<()> {
        self.administer("new", "account", &["--user", user, "--password", secret])?;
        self.administer("bind", "account", &["--tid", "1", "--user", user, "--outgoing"])
    }

    pub fn require_digests(&self) -> io::Result<()> {
        let require = |key| self.administer("update", "target", &["--tid", "1", "-n", key, "-v", "CRC32C"]);
        require("HeaderDigest").and(require("DataDigest"))
    }

    pub fn add_lun(&self, lun: &str, file: &str) -> io::Result<()> {
        self.administer("new", "logicalunit", &["--tid", "1", "--lun", lun, "-b", file])
    }

    /// Refuses all other initiators.
    pub fn admit_only(&self, initiator: &str) -> io::Result<()> {
        self.administer("unbind", "target", &["--tid", "1", "-I", "ALL"])?;
        self.administer("bind", "target", &["--tid", "1", "-Q", initiator])
    }

    fn administer(&self, operation: &str, mode: &str, arguments: &[&str]) -> io::Result<()> {
        let mut command = Command::new(program("tgtadm"));
        command
            .args(["-C", &self.control, "--lld", "iscsi", "--op", operation, "--mode", mode])
            .args(arguments);
        let output = command.env(SOCKET, &self.socket).output()?;
        match output.status.success() {
            true => Ok(()),
            false => {
                Err(io::Error::other(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr))))
            }
        }
    }
}

fn program(name: &str) -> String {
    format!("/usr/sbin/{name}")
}

const SOCKET: &str = "TGT_IPC_SOCKET";
