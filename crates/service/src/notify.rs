//! Tells the service manager how the service is (the sd_notify protocol of systemd): one datagram to
//! the socket that it names in the environment. Without one, nothing is said.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// The service has started.
pub const READY: &str = "READY=1";
/// The service is stopping.
pub const STOPPING: &str = "STOPPING=1";
/// The thread that matters goes on. To be said once in a [`watchdog_period`].
pub const WATCHDOG: &str = "WATCHDOG=1";

/// A quarter of the time after which the service manager restarts a service that does not say [`WATCHDOG`], as a message may
/// be lost; none where it does not wait for that.
#[must_use]
pub fn watchdog_period() -> Option<Duration> {
    let limit_us: u64 = std::env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
    (limit_us > 0).then(|| Duration::from_micros(limit_us) / 4)
}

/// Says what the start is waiting for, and asks for `longer` more time.
pub fn extend_start(reason: &str, longer: Duration) {
    notify(&format!("STATUS={reason}\nEXTEND_TIMEOUT_USEC={}", longer.as_micros()));
}

/// Sends `state`. A service manager that does not take it does not stop the service.
pub fn notify(state: &str) {
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET")
        && let Err(error) = send(socket.as_bytes(), state)
    {
        tracing::warn!(%error, state, "the service manager could not be told");
    }
}

fn send(socket: &[u8], state: &str) -> std::io::Result<()> {
    let address = match socket.strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(socket))?,
    };
    let sender = UnixDatagram::unbound()?;
    // It is said by a thread that serves hosts, which must not wait for a service manager that hangs.
    sender.set_nonblocking(state == WATCHDOG)?;
    sender.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_manager_is_told() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        send(path.as_os_str().as_bytes(), READY).unwrap();
        let mut received = [0; 64];
        let length = manager.recv(&mut received).unwrap();
        assert_eq!(&received[..length], b"READY=1");
    }
}
