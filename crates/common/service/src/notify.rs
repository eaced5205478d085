//! Service state notifications for systemd (the sd_notify protocol). Nothing is sent unless `NOTIFY_SOCKET` is set.
//!
//! The `sd-notify` crate cannot send them: it lacks abstract socket addresses, and its watchdog pings can block.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// The service has started.
pub const READY: &str = "READY=1";
/// The service is stopping.
pub const STOPPING: &str = "STOPPING=1";
/// Watchdog ping: the service's main thread is alive. Send it once per [`watchdog_period`].
pub const WATCHDOG: &str = "WATCHDOG=1";

/// The interval between [`WATCHDOG`] pings: a quarter of the watchdog timeout, because a ping may be lost. `None` if
/// the watchdog is disabled.
pub fn watchdog_period() -> Option<Duration> {
    let limit_us: u64 = std::env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
    (limit_us > 0).then(|| Duration::from_micros(limit_us) / 4)
}

/// Reports what startup is waiting for, and extends the start timeout by `longer`.
pub fn extend_start(reason: &str, longer: Duration) {
    notify(&format!("STATUS={reason}\nEXTEND_TIMEOUT_USEC={}", longer.as_micros()));
}

/// Sends `state`. A failure is logged and does not stop the service.
pub fn notify(state: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send(socket.as_bytes(), state) {
        tracing::warn!(%error, state, "cannot notify the service manager");
    }
}

fn send(socket: &[u8], state: &str) -> std::io::Result<()> {
    let address = match socket.strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(socket))?,
    };
    let sender = UnixDatagram::unbound()?;
    // Pings come from the thread that serves hosts, which must not block on a hung service manager.
    sender.set_nonblocking(state == WATCHDOG)?;
    sender.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_abstract_socket_is_notified() {
        let name = format!("gemel-notify-test-{}", std::process::id());
        let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        send(format!("@{name}").as_bytes(), READY).unwrap();
        let mut received = [0; 64];
        let length = manager.recv(&mut received).unwrap();
        assert_eq!(&received[..length], b"READY=1");
    }

    #[test]
    fn a_watchdog_ping_does_not_block_on_a_full_queue() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        let error = (0..100_000).find_map(|_| send(path.as_os_str().as_bytes(), WATCHDOG).err());
        assert_eq!(error.unwrap().kind(), std::io::ErrorKind::WouldBlock);
        let mut received = [0; 64];
        let length = manager.recv(&mut received).unwrap();
        assert_eq!(&received[..length], b"WATCHDOG=1");
    }
}
