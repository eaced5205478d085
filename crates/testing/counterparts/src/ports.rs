//! Ports of 127.0.0.1 for test servers. Tests run concurrently in separate processes.

use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::atomic::{AtomicU32, Ordering};

/// An unused port that no other test gets while this process lives, so servers can be restarted on it. It is outside
/// the ephemeral port range.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    for _ in 0..COUNT {
        let candidate = std::process::id().wrapping_mul(7).wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
        let port = FIRST + (candidate % COUNT) as u16;
        let name = SocketAddr::from_abstract_name(format!("gemel-test-port-{port}")).expect("a short name");
        let Ok(claim) = UnixListener::bind_addr(&name) else { continue };
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            // Held to the end of the process.
            std::mem::forget(claim);
            return port;
        }
    }
    panic!("no port from {FIRST} on is free");
}

const FIRST: u16 = 10_000;
const COUNT: u32 = 9_000;
