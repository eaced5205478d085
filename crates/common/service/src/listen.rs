//! Listening sockets. If a port is in use, the error names the process that holds it.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use socket2::{Domain, Protocol, SockAddr, Socket, Type};

/// Maximum number of connections waiting to be accepted.
const BACKLOG: i32 = 256;

/// Failure to listen on a TCP port.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// Another process is listening on the port.
    #[error(
        "cannot listen on {address} ({what}): the port is in use{holder}; stop that process, or change {key} in the configuration"
    )]
    InUse {
        /// The address.
        address: SocketAddr,
        /// The service that needs the port.
        what: &'static str,
        /// The configuration key that sets the address.
        key: &'static str,
        /// The process that holds the port, if known.
        holder: Holder,
    },
    /// Any other failure.
    #[error("cannot listen on {address} ({what}): {source}; check {key} in the configuration")]
    Other {
        /// The address.
        address: SocketAddr,
        /// The service that needs the port.
        what: &'static str,
        /// The configuration key that sets the address.
        key: &'static str,
        /// Cause.
        source: io::Error,
    },
}

/// A Unix socket file, removed on drop.
#[derive(Debug)]
pub struct LocalSocket {
    path: PathBuf,
}

impl Drop for LocalSocket {
    fn drop(&mut self) {
        // A leftover socket file is harmless.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Failure to listen on a Unix socket.
#[derive(Debug, thiserror::Error)]
pub enum LocalListenError {
    /// Another process is listening on the socket.
    #[error("another daemon is listening on {0}: stop it, or change management.socket in the configuration")]
    InUse(PathBuf),
    /// Any other failure.
    #[error("cannot listen on {path}: {source}; check management.socket in the configuration")]
    Other {
        /// The file.
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
}

/// Listens on a Unix socket that only its owner and root can connect to. A stale socket file from a killed daemon is
/// replaced. The socket is non-blocking.
pub fn listen_locally(path: &Path) -> Result<(LocalSocket, UnixListener), LocalListenError> {
    if UnixStream::connect(path).is_ok() {
        return Err(LocalListenError::InUse(path.to_owned()));
    }
    let listening = || -> io::Result<UnixListener> {
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory)?;
        }
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        // The file takes the socket's mode at bind time (unix(7)), so it never has wider permissions.
        rustix::fs::fchmod(&socket, rustix::fs::Mode::from_raw_mode(0o600))?;
        socket.bind(&SockAddr::unix(path)?)?;
        socket.listen(BACKLOG)?;
        socket.set_nonblocking(true)?;
        Ok(socket.into())
    };
    let listener = listening().map_err(|source| LocalListenError::Other { path: path.to_owned(), source })?;
    Ok((LocalSocket { path: path.to_owned() }, listener))
}

/// The process that holds a port, if it is known.
#[derive(Debug)]
pub struct Holder(Option<(u32, String)>);

impl std::fmt::Display for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.0 {
            Some((pid, name)) => write!(f, " by {name} (pid {pid})"),
            None => Ok(()),
        }
    }
}

/// Listens on `address`. For error messages, `what` names the service and `key` its configuration key. The socket is
/// non-blocking.
pub fn listen(
    address: SocketAddr,
    what: &'static str,
    key: &'static str,
) -> Result<TcpListener, ListenError> {
    bind(address).map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => {
            let holder = Holder(holder_of(address.port()));
            ListenError::InUse { address, what, key, holder }
        }
        _ => ListenError::Other { address, what, key, source },
    })
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // A restarted daemon must not wait for old connections to leave TIME_WAIT.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        // [::] also accepts IPv4, regardless of the system default.
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// The pid and name of the process listening on `port`, from proc(5): finds the socket's inode by port, then the
/// process that has the inode open. Processes of other users cannot be identified.
fn holder_of(port: u16) -> Option<(u32, String)> {
    let inode = ["/proc/net/tcp", "/proc/net/tcp6"].iter().find_map(|table| listening_inode(table, port))?;
    let wanted = format!("socket:[{inode}]");
    let processes = std::fs::read_dir("/proc").ok()?;
    processes.flatten().find_map(|process| {
        let pid: u32 = process.file_name().to_str()?.parse().ok()?;
        let files = std::fs::read_dir(process.path().join("fd")).ok()?;
        let mut links = files.flatten().filter_map(|file| std::fs::read_link(file.path()).ok());
        links.any(|link| link.as_os_str() == wanted.as_str()).then_some(())?;
        let name = std::fs::read_to_string(process.path().join("comm")).unwrap_or_default();
        Some((pid, name.trim().to_owned()))
    })
}

fn listening_inode(table: &str, port: u16) -> Option<u64> {
    const LISTEN: &str = "0A";
    let text = std::fs::read_to_string(table).ok()?;
    text.lines().skip(1).find_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let local_port = fields.get(1)?.rsplit(':').next()?;
        let matches = u16::from_str_radix(local_port, 16).ok()? == port && *fields.get(3)? == LISTEN;
        if matches { fields.get(9)?.parse().ok() } else { None }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_taken_port_names_its_holder() {
        let first = listen("127.0.0.1:0".parse().unwrap(), "iSCSI", "iscsi.portals").unwrap();
        let address = first.local_addr().unwrap();
        let error = listen(address, "iSCSI", "iscsi.portals").unwrap_err().to_string();
        assert!(error.contains(&format!("pid {}", std::process::id())), "{error}");
        assert!(error.contains(&address.to_string()) && error.contains("iscsi.portals"), "{error}");
    }

    #[test]
    fn a_socket_file_is_for_its_owner_and_outlives_a_kill() {
        use std::os::unix::fs::PermissionsExt;
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("run/gemeld.sock");
        let (socket, listener) = listen_locally(&path).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(matches!(listen_locally(&path), Err(LocalListenError::InUse(_))));
        drop(listener); // as if killed: the file is still there
        std::mem::forget(socket);
        let (socket, _listener) = listen_locally(&path).unwrap();
        drop(socket);
        assert!(!path.exists());
        let long = place.path().join("x".repeat(120));
        assert!(listen_locally(&long).unwrap_err().to_string().contains("management.socket"));
    }
}
