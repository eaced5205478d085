//! The paths of a member's files, and their creation, which can be repeated after an interruption.
//!
//! A marker file distinguishes an interrupted setup from a complete or unrelated installation. The configuration file
//! is written last, so a service that finds it finds all other files too. Without the marker, existing files are never
//! overwritten.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::args::LocalArguments;
use crate::error::CliError;
use gemel_cluster::quorum::SeatKind;
use gemel_message::ToMessage;
use gemel_peer::joining::token_store::TOKEN_STORE_NAME;
use gemel_peer::log_file::LOG_NAME;
use gemel_peer::quorum::NODE_DIRECTORY;
use gemel_peer::tls::{CA_KEY_NAME, CA_NAME, CERTIFICATE_NAME, KEY_NAME};
use gemel_rpc::MANAGEMENT_SOCKET;

/// The paths of a member's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberPaths {
    /// The path of its configuration file.
    pub configuration: PathBuf,
    /// Keys and certificates.
    pub tls_dir: PathBuf,
    /// The state directory.
    pub state_dir: PathBuf,
    /// The socket for local management; a witness has none.
    pub socket: PathBuf,
    /// The administrator's identity file.
    pub identity: PathBuf,
    kind: SeatKind,
    is_standard: bool,
}

/// A setup in progress. Its lock keeps other setups out of the same directory.
pub struct SetupInProgress<'a> {
    places: &'a MemberPaths,
    marker: PathBuf,
    _lock: File,
}

impl MemberPaths {
    /// The standard paths, or paths inside `--dir`.
    ///
    /// # Errors
    /// [`CliError::Local`] if the current directory is unknown.
    pub fn new(kind: SeatKind, local: &LocalArguments) -> Result<Self, CliError> {
        let configuration = if kind == SeatKind::Witness { "witness.toml" } else { "gemeld.toml" };
        let absolute = |path: &Path| std::path::absolute(path).map_err(|error| failed("find", path, &error));
        let mut places = match &local.dir {
            Some(dir) => {
                let dir = absolute(dir)?;
                Self {
                    configuration: dir.join(configuration),
                    tls_dir: dir.join("tls"),
                    state_dir: dir.join("state"),
                    socket: dir.join("gemeld.sock"),
                    identity: dir.join("admin.pem"),
                    kind,
                    is_standard: false,
                }
            }
            None => Self {
                configuration: Path::new("/etc/gemel").join(configuration),
                tls_dir: "/etc/gemel/tls".into(),
                state_dir: match kind {
                    SeatKind::Node => "/var/lib/gemel".into(),
                    SeatKind::Witness => "/var/lib/gemel-witness".into(),
                },
                socket: MANAGEMENT_SOCKET.into(),
                identity: "/etc/gemel/admin.pem".into(),
                kind,
                is_standard: true,
            },
        };
        if let Some(socket) = &local.socket {
            places.socket = absolute(socket)?;
        }
        Ok(places)
    }

    /// The command that starts the service.
    pub fn start_command(&self) -> String {
        let program = if self.kind == SeatKind::Witness { "gemel-witness" } else { "gemeld" };
        match self.is_standard {
            true => format!("systemctl enable --now {program}"),
            false => format!("{program} --config {}", self.configuration.display()),
        }
    }

    /// The command that formats the disks.
    pub(crate) fn format_command(&self) -> String {
        match self.is_standard {
            true => "gemeld format".to_owned(),
            false => format!("gemeld --config {} format", self.configuration.display()),
        }
    }

    /// Starts a setup, or restarts an interrupted one and removes its files. `keep_key` keeps the key of a joining
    /// machine, because the token may already have been used with it.
    ///
    /// # Errors
    /// [`CliError::Refused`] if files of another installation exist; [`CliError::Local`].
    pub fn begin(&self, keep_key: bool) -> Result<SetupInProgress<'_>, CliError> {
        let directory = self.configuration.parent().unwrap_or(Path::new("/"));
        fs::create_dir_all(directory).map_err(|error| failed("create", directory, &error))?;
        let marker = directory.join(MARKER);
        let was_interrupted = marker.exists();
        let lock = File::options().create(true).append(true).open(&marker);
        let lock = lock.map_err(|error| failed("create", &marker, &error))?;
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive).map_err(|_| {
            CliError::Refused(format!(
                "another `gemel cluster` command is setting up {}",
                directory.display()
            ))
        })?;
        let setting_up = SetupInProgress { places: self, marker, _lock: lock };
        if self.configuration.exists() {
            let path = self.configuration.display();
            setting_up.remove_marker();
            return Err(CliError::Refused(format!(
                "{path} exists: this machine is already a cluster member, and nothing was overwritten. If it was removed \
                 or replaced, use `gemel cluster rejoin`. If its cluster was restored from a backup, first remove that file, \
                 the keys and the state"
            )));
        }
        if was_interrupted {
            self.clear(keep_key)?;
        } else if let Some(path) = self.made().into_iter().find(|path| path.exists()) {
            setting_up.remove_marker();
            return Err(CliError::Refused(format!(
                "{} already exists, possibly from an earlier cluster, and nothing was overwritten: move it away \
                 if it is no longer needed",
                path.display()
            )));
        }
        for directory in [&self.tls_dir, &self.state_dir] {
            // The state contains CHAP secrets.
            let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
            created.map_err(|error| failed("create", directory, &error))?;
        }
        Ok(setting_up)
    }

    /// All files that a setup creates, except the configuration file.
    fn made(&self) -> Vec<PathBuf> {
        let tls = [CA_NAME, CA_KEY_NAME, CERTIFICATE_NAME, KEY_NAME].map(|name| self.tls_dir.join(name));
        let log = match self.kind {
            SeatKind::Node => self.state_dir.join(NODE_DIRECTORY),
            SeatKind::Witness => self.state_dir.join(LOG_NAME),
        };
        let records =
            [log, self.state_dir.join(RECORDS), self.state_dir.join(TOKEN_STORE_NAME), self.identity.clone()];
        tls.into_iter().chain(records).collect()
    }

    fn clear(&self, keep_key: bool) -> Result<(), CliError> {
        let key = self.tls_dir.join(KEY_NAME);
        for path in self.made().iter().filter(|path| !keep_key || **path != key) {
            let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
            match removed {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(failed("remove", path, &error));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl SetupInProgress<'_> {
    /// Writes the configuration file, which completes the setup.
    ///
    /// # Errors
    /// [`CliError::Local`].
    pub fn finish(self, configuration: &str) -> Result<(), CliError> {
        gemel_peer::authority::write_public(&self.places.configuration, configuration)
            .map_err(|error| CliError::Local(gemel_message::with_os_error(&error.to_message())))?;
        self.remove_marker();
        Ok(())
    }

    fn remove_marker(&self) {
        // A leftover marker is harmless once the configuration file exists.
        let _ = fs::remove_file(&self.marker);
    }
}

/// The error for a failed file system call.
pub fn failed(what: &str, path: &Path, error: &io::Error) -> CliError {
    let hint = match error.kind() {
        io::ErrorKind::PermissionDenied => "; run this as root, or choose a writable directory with --dir",
        _ => "",
    };
    CliError::Local(format!("cannot {what} {}: {error}{hint}", path.display()))
}

const MARKER: &str = ".gemel-cluster-setup";
/// The node's database.
const RECORDS: &str = "gemel.redb";

#[cfg(test)]
mod tests {
    use super::*;

    fn places(dir: &Path) -> MemberPaths {
        let local = LocalArguments { dir: Some(dir.to_owned()), ..LocalArguments::default() };
        MemberPaths::new(SeatKind::Node, &local).unwrap()
    }

    #[test]
    fn existing_files_are_never_overwritten() {
        let place = tempfile::tempdir().unwrap();
        let places = places(place.path());
        for path in places.made().iter().chain([&places.configuration]) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "precious").unwrap();
            let error = places.begin(false).err().unwrap();
            assert!(
                matches!(&error, CliError::Refused(text) if text.contains(&path.display().to_string())),
                "{error}"
            );
            assert!(matches!(places.begin(true), Err(CliError::Refused(_))), "also the second time");
            assert_eq!(fs::read_to_string(path).unwrap(), "precious");
            fs::remove_file(path).unwrap();
        }
    }

    #[test]
    fn an_interrupted_setup_is_restarted() {
        let place = tempfile::tempdir().unwrap();
        let places = places(place.path());
        let key = places.tls_dir.join(KEY_NAME);
        for keep_key in [true, false] {
            let first = places.begin(keep_key).unwrap();
            assert!(matches!(places.begin(keep_key), Err(CliError::Refused(_))), "one at a time");
            fs::write(&key, "key").unwrap();
            fs::create_dir(places.state_dir.join(NODE_DIRECTORY)).unwrap();
            drop(first); // as if killed
            let second = places.begin(keep_key).unwrap();
            assert_eq!(key.exists(), keep_key);
            assert!(!places.state_dir.join(NODE_DIRECTORY).exists());
            drop(second);
        }
        places.begin(false).unwrap().finish("done").unwrap();
        assert!(
            matches!(places.begin(false), Err(CliError::Refused(text)) if text.contains("cluster rejoin"))
        );
        assert_eq!(fs::read_to_string(&places.configuration).unwrap(), "done");
    }

    #[test]
    fn the_standard_paths_match_the_services() {
        let usual = |kind| MemberPaths::new(kind, &LocalArguments::default()).unwrap();
        let (node, witness) = (usual(SeatKind::Node), usual(SeatKind::Witness));
        assert_eq!(node.configuration, Path::new(gemel_node::config::DEFAULT_PATH));
        assert_eq!(witness.configuration.file_name().unwrap(), "witness.toml");
        assert_eq!(node.start_command(), "systemctl enable --now gemeld");
        assert_eq!(witness.start_command(), "systemctl enable --now gemel-witness");
    }
}
