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
        crate::files::remove(path)?;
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
    open(address, false).map_err(|source| ListenError::new(address, what, key, source))
}

/// Listens on the addresses of redundant links. If the machine lacks some of them but not all, as with a dead network card,
/// their sockets start to work when the addresses appear.
pub fn listen_on_links(
    addresses: &[SocketAddr],
    what: &'static str,
    key: &'static str,
) -> Result<Vec<TcpListener>, ListenError> {
    let tried: Vec<_> = addresses.iter().map(|address| (*address, listen(*address, what, key))).collect();
    let has_link = tried.iter().any(|(_, listener)| listener.is_ok());
    let settle = |(address, listener): (_, Result<_, ListenError>)| match listener {
        Err(error) if has_link && error.is_address_missing() => {
            tracing::warn!(%error, "starting with the other links");
            open(address, true).map_err(|_| error)
        }
        listener => listener,
    };
    tried.into_iter().map(settle).collect()
}

/// The errors that [`listen`] would give for `addresses` after the running service, if any, has stopped. `is_service` tells it
/// from other processes by pid and name, and gets `None` if a port's holder is unknown. No port is taken from anybody.
pub fn check(
    addresses: &[SocketAddr],
    (what, key): (&'static str, &'static str),
    is_service: impl Fn(Option<&(u32, String)>) -> bool,
) -> Vec<ListenError> {
    let is_own = |port| match &holders_of(port)[..] {
        [] => is_service(None),
        holders => holders.iter().any(|holder| is_service(Some(holder))),
    };
    let failure = |address: &SocketAddr| match bind(*address, false).err()? {
        error if error.kind() == io::ErrorKind::AddrInUse && is_own(address.port()) => None,
        error => Some(ListenError::new(*address, what, key, error)),
    };
    addresses.iter().filter_map(failure).collect()
}

/// Like [`check`] for [`listen_on_links`]. Returns the errors that it would tolerate.
pub fn check_links(
    addresses: &[SocketAddr],
    names: (&'static str, &'static str),
    is_service: impl Fn(Option<&(u32, String)>) -> bool,
) -> Result<Vec<ListenError>, ListenError> {
    let errors = check(addresses, names, is_service);
    let has_link = errors.len() < addresses.len();
    errors
        .into_iter()
        .map(|error| if has_link && error.is_address_missing() { Ok(error) } else { Err(error) })
        .collect()
}

/// Checks that this process may use a TCP congestion control algorithm.
pub fn check_congestion_control(name: &str) -> io::Result<()> {
    Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP))?.set_tcp_congestion(name.as_bytes())
}

impl ListenError {
    fn new(address: SocketAddr, what: &'static str, key: &'static str, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::AddrInUse => {
                let holder = Holder(holders_of(address.port()).into_iter().next());
                Self::InUse { address, what, key, holder }
            }
            _ => Self::Other { address, what, key, source },
        }
    }

    fn is_address_missing(&self) -> bool {
        matches!(self, Self::Other { source, .. } if source.kind() == io::ErrorKind::AddrNotAvailable)
    }
}

fn open(address: SocketAddr, may_be_missing: bool) -> io::Result<TcpListener> {
    let socket = bind(address, may_be_missing)?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

fn bind(address: SocketAddr, may_be_missing: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // A restarted daemon must not wait for old connections to leave TIME_WAIT.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        // [::] also accepts IPv4, regardless of the system default.
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    if may_be_missing {
        // IP_FREEBIND also applies to IPv6 sockets.
        socket.set_freebind_v4(true)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

/// The pids and names of the processes listening on `port`, from proc(5): finds the sockets' inodes by port, then the
/// processes that have one open. Processes of other users cannot be identified.
fn holders_of(port: u16) -> Vec<(u32, String)> {
    let inodes = ["/proc/net/tcp", "/proc/net/tcp6"].iter().flat_map(|table| listening_inodes(table, port));
    let wanted: Vec<PathBuf> = inodes.map(|inode| format!("socket:[{inode}]").into()).collect();
    let holder = |process: std::fs::DirEntry| {
        let pid: u32 = process.file_name().to_str()?.parse().ok()?;
        let files = std::fs::read_dir(process.path().join("fd")).ok()?;
        let mut links = files.flatten().filter_map(|file| std::fs::read_link(file.path()).ok());
        links.any(|link| wanted.contains(&link)).then_some(())?;
        let name = std::fs::read_to_string(process.path().join("comm")).unwrap_or_default();
        Some((pid, name.trim().to_owned()))
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(holder).collect()
}

fn listening_inodes(table: &str, port: u16) -> Vec<u64> {
    const LISTEN: &str = "0A";
    let inode = |line: &str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let local_port = fields.get(1)?.rsplit(':').next()?;
        let matches = u16::from_str_radix(local_port, 16).ok()? == port && *fields.get(3)? == LISTEN;
        if matches { fields.get(9)?.parse().ok() } else { None }
    };
    std::fs::read_to_string(table).unwrap_or_default().lines().skip(1).filter_map(inode).collect()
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

    #[test]
    fn one_link_is_enough_and_the_check_agrees() {
        let links: [SocketAddr; 2] = ["127.0.0.1:0", "192.0.2.1:0"].map(|address| address.parse().unwrap());
        let names @ (what, key) = ("cluster port", "pair.listen");
        let listeners = listen_on_links(&links, what, key).unwrap();
        assert_eq!(listeners[1].local_addr().unwrap().ip(), links[1].ip());
        assert_eq!(check_links(&links, names, |_| false).unwrap().len(), 1);
        assert!(
            listen_on_links(&links[1..], what, key).is_err()
                && check_links(&links[1..], names, |_| false).is_err()
        );
        let taken = [listeners[0].local_addr().unwrap()];
        assert_eq!(check(&taken, names, |_| false).len(), 1);
        assert!(
            check(&taken, names, |holder| holder.is_some_and(|(pid, _)| *pid == std::process::id()))
                .is_empty()
        );
    }
}
