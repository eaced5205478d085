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
            let Some(attempt) = self.attempt.as_ref().filter(|attempt| sent_bytes > attempt.sent_bytes)
            else {
                // The connection may stay idle for any time, so an attempt begins only with its first byte.
                self.attempt = Some(Attempt { generation: request.generation, sent_bytes, began: now });
                return request.is_awaited.then_some(Need::Bytes);
            };
            let new_bytes = sent_bytes - attempt.sent_bytes;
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

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[tokio::test]
    async fn only_an_acknowledgement_confirms_a_path_and_idle_time_does_not_delay_the_look_for_it() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        stream.set_nonblocking(true).unwrap();
        // The host reads nothing, so the last bytes stay unacknowledged.
        let sent = std::iter::from_fn(|| stream.write(&[0; 4096]).ok()).sum::<usize>() as u64;
        let (stream, probe) = (TcpStream::from_std(stream).unwrap(), HostProbe::at_login());
        let (mut prober, later) = (Prober::new(probe.clone()), Instant(60_000_000_000));
        probe.request(true);
        for now in [Instant(0), later] {
            assert!(matches!(prober.poll(&stream, 0, now), Some(Need::Bytes)));
        }
        assert!(matches!(prober.poll(&stream, 2, later), Some(Need::Look(Duration::ZERO))));
        assert!(probe.pending().is_some());
        // All bytes count as sent since the request now, and the host has the first of them.
        assert!(prober.poll(&stream, sent, later).is_none() && probe.pending().is_none());
    }
}
