//! The sockets of the portals. A portal that cannot be opened is reported and retried while the others serve.

use std::net::SocketAddr;

use tokio::net::TcpListener;

use gemel_node::last_errors::LastErrors;
use gemel_service::listen::{ListenError, listen};

/// A portal's socket, which may not be open yet.
pub(super) struct Listener {
    address: SocketAddr,
    /// The protocol, and its configuration key.
    names: (&'static str, &'static str),
    first_attempt: Result<std::net::TcpListener, ListenError>,
}

impl Listener {
    /// Waits until the socket is open.
    pub(super) async fn opened(self, errors: &LastErrors) -> TcpListener {
        let Self { address, names: (what, key), first_attempt } = self;
        let register = move |socket| {
            TcpListener::from_std(socket).map_err(|source| ListenError::Other { address, what, key, source })
        };
        let attempt = move || listen(address, what, key).and_then(register);
        errors.retry(&format!("{key} {address}"), first_attempt.and_then(register), attempt).await
    }
}

/// The iSCSI and the NVMe/TCP portals, with their addresses. Fails if no host could connect at all.
pub(super) fn bind(
    iscsi: &[SocketAddr],
    nvme: &[SocketAddr],
) -> Result<[Vec<(SocketAddr, Listener)>; 2], ListenError> {
    let protocols = [(iscsi, ("iSCSI", "iscsi.portals")), (nvme, ("NVMe/TCP", "nvme.portals"))];
    let mut portals = protocols.map(|(addresses, names @ (what, key))| {
        Vec::from_iter(addresses.iter().map(|&address| {
            let first_attempt = listen(address, what, key);
            let bound = first_attempt.as_ref().ok().and_then(|socket| socket.local_addr().ok());
            (bound.unwrap_or(address), Listener { address, names, first_attempt })
        }))
    });
    if portals.iter().flatten().all(|(_, portal)| portal.first_attempt.is_err()) {
        portals[0].drain(..).try_for_each(|(_, portal)| portal.first_attempt.map(drop))?;
    }
    Ok(portals)
}
