//! The host's programs and files, also from inside a container that has the host's root directory mounted.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

use crate::HostError;
use crate::identity::is_managed;
use crate::sysfs::Sysfs;
use gemel_service::text::decode_lossy;

/// A Linux machine.
#[derive(Clone, Debug)]
pub struct Machine {
    root: PathBuf,
}

impl Machine {
    /// The machine whose root directory is at `root`.
    pub fn at(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// Its host name, without the domain.
    pub fn name() -> String {
        let name = rustix::system::uname();
        name.nodename().to_string_lossy().split('.').next().unwrap_or_default().to_ascii_lowercase()
    }

    /// Whether it has a session that this crate has made, with any cluster.
    pub fn has_sessions(&self) -> bool {
        self.sysfs().initiators().any(|name| is_managed(&name))
    }

    pub(crate) fn has_systemd(&self) -> bool {
        self.path("/run/systemd/system").exists()
    }

    pub(crate) fn sysfs(&self) -> Sysfs {
        Sysfs::at(self.path("/sys"))
    }

    /// Where one of its files is.
    pub(crate) fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        self.root.join(path.as_ref().strip_prefix("/").unwrap_or(path.as_ref()))
    }

    /// The text of one of its files; empty if that is absent. To edit a file, use [`Self::read_bytes`].
    pub(crate) fn read(&self, path: &str) -> Result<String, HostError> {
        Ok(decode_lossy(&self.read_bytes(path)?.unwrap_or_default()).into_owned())
    }

    /// The bytes of one of its files; `None` if that is absent.
    pub(crate) fn read_bytes(&self, path: &str) -> Result<Option<Vec<u8>>, HostError> {
        let file = self.path(path);
        gemel_service::files::read(&file).map_err(|error| cannot("read", &file, &error))
    }

    /// Whether one of its files is known to have these contents.
    pub(crate) fn is_installed(&self, path: &str, contents: impl AsRef<[u8]>) -> bool {
        std::fs::read(self.path(path)).is_ok_and(|present| present == contents.as_ref())
    }

    /// Runs one of its programs, which must succeed, and returns the output.
    pub(crate) async fn run(&self, words: &[&str]) -> Result<String, HostError> {
        self.run_allowing(words, &[]).await
    }

    /// The same, where these exit codes also mean success.
    pub(crate) async fn run_allowing(&self, words: &[&str], codes: &[i32]) -> Result<String, HostError> {
        let root = self.root.to_string_lossy();
        let prefix = if self.root == Path::new("/") { &[][..] } else { &["chroot", &root] };
        execute(words[0], &[prefix, words].concat(), codes, PROGRAM_TIMEOUT).await
    }

    /// Gives one of its files these contents, all at once. Returns whether that changed it.
    pub(crate) fn install(&self, path: &str, contents: impl AsRef<[u8]>) -> Result<bool, HostError> {
        let (file, contents) = (self.path(path), contents.as_ref());
        if self.is_installed(path, contents) {
            return Ok(false);
        }
        let partial = file.with_extension("gemel-new");
        let write = || {
            std::fs::create_dir_all(file.parent().unwrap_or(&self.root))?;
            std::fs::write(&partial, contents)?;
            std::fs::File::open(&partial)?.sync_all()?;
            std::fs::rename(&partial, &file)
        };
        write().map(|()| true).map_err(|error| file_error(&file, &error))
    }

    /// Removes one of its files, if that exists.
    pub(crate) fn remove(&self, path: impl AsRef<Path>) -> Result<(), HostError> {
        let file = self.path(path);
        gemel_service::files::remove(&file).map_err(|error| file_error(&file, &error))
    }
}

/// Runs a program of this process's own file system. It must end with 0 or one of `codes`. Returns its output.
///
/// # Errors
/// With what the program printed.
pub async fn run(words: &[&str], codes: &[i32], timeout: Duration) -> Result<String, HostError> {
    execute(words[0], words, codes, timeout).await
}

async fn execute(name: &str, words: &[&str], codes: &[i32], timeout: Duration) -> Result<String, HostError> {
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).env("PATH", PATH).env("LC_ALL", "C").stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(timeout, command.output()).await;
    let output =
        output.map_err(|_| HostError::Local(format!("{name} timed out after {} s", timeout.as_secs())))?;
    let output = output
        .map_err(|error| HostError::Local(format!("cannot run {name}: {error}{}", package_of(name))))?;
    let [printed, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    match output.status.code() {
        Some(code) if code == 0 || codes.contains(&code) => Ok(printed.into_owned()),
        code => {
            let text = Vec::from_iter(errors.split_whitespace().chain(printed.split_whitespace())).join(" ");
            let hint = if code == Some(127) { package_of(name) } else { "" };
            Err(HostError::Local(format!("{name} failed ({}): {text}{hint}", output.status)))
        }
    }
}

fn package_of(program: &str) -> &'static str {
    match program {
        "iscsiadm" => "; install open-iscsi (RHEL: iscsi-initiator-utils) on the host",
        "multipath" | "multipathd" => "; install multipath-tools (RHEL: device-mapper-multipath) on the host",
        "nvme" => "; install nvme-cli on the host",
        "dmsetup" => "; install dmsetup (RHEL: device-mapper) on the host",
        _ => "",
    }
}

pub(crate) fn file_error(file: &Path, error: &std::io::Error) -> HostError {
    cannot("write", file, error)
}

fn cannot(verb: &str, file: &Path, error: &std::io::Error) -> HostError {
    let hint = if error.kind() == ErrorKind::PermissionDenied { "; run this as root" } else { "" };
    HostError::Local(format!("cannot {verb} {}: {error}{hint}", file.display()))
}

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(60);
