//! Answers a session's probes ([`gemel_scsi::probe`]) on one of its connections.
//!
//! A host's TCP resets a connection that the host has closed, and acknowledges no more bytes on it. So the answer to a probe is
//! the acknowledgement of any byte that was sent after the request. It needs nothing of the host's iSCSI or NVMe driver.

use std::os::fd::AsRawFd;
use std::time::Duration;

use tokio::net::TcpStream;

use gemel_base::runtime::Instant;
use gemel_scsi::probe::{Generation, HostProbe};

pub struct Prober {
    probe: HostProbe,
    attempt: Option<Attempt>,
}

struct Attempt {
    generation: Generation,
    /// The bytes that the connection had sent before it.
    sent_bytes: u64,
    began: Instant,
}

/// What the transport has to do for a command that waits.
pub enum Need {
    /// Send something.
    Bytes,
    /// Look again after this time. The kernel reports no acknowledgement by itself.
    Look(Duration),
}

impl Prober {
    pub fn new(probe: HostProbe) -> Self {
        Self { probe, attempt: None }
    }

    /// Confirms the path if the host has answered. The connection has sent `sent_bytes` so far.
    #[inline]
    pub fn poll(&mut self, stream: &TcpStream, sent_bytes: u64, now: Instant) -> Option<Need> {
        loop {
            let Some(request) = self.probe.pending() else {
                self.attempt = None;
                return None;
            };
            let attempt = self.attempt.get_or_insert(Attempt {
                generation: request.generation,
                sent_bytes,
                began: now,
            });
            let new_bytes = sent_bytes - attempt.sent_bytes;
            if new_bytes == 0 {
                return request.is_awaited.then_some(Need::Bytes);
            }
            if unacknowledged_bytes(stream).is_none_or(|bytes| bytes >= new_bytes) {
                let waited = now.since(attempt.began);
                return request.is_awaited.then_some(Need::Look(if waited < USUAL_WAIT {
                    Duration::ZERO
                } else {
                    waited / 4
                }));
            }
            self.probe.confirm(attempt.generation);
            self.attempt = None;
        }
    }
}

fn unacknowledged_bytes(stream: &TcpStream) -> Option<u64> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: for a socket this is SIOCOUTQ, which writes one `c_int`.
    let result = unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    u64::try_from(bytes).ok().filter(|_| result == 0)
}

/// A round trip to a host is shorter, and a timer longer. So the transport looks in every turn of its thread for this long.
const USUAL_WAIT: Duration = Duration::from_micros(500);
