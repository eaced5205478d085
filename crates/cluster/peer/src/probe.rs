//! One measurement of the path to another member's port, and the answer to it.
//!
//! A probe is a TCP connection of its own, so it works alike on busy, idle and avoided links. Each end sends a *train* of
//! spaced packets, of which the last has the full size, and reads from its kernel what became of them. The called end then
//! reports its figures. A train has fewer packets than a new connection acknowledges without delay, so the round trips do not
//! depend on the other end's threads.
//!
//! A probe has no TLS, and the port tells it from a handshake by its first byte. It carries only these figures, and has the
//! limits of a handshake. Release 1.1.0 closes the connection, which proves that the path is up and gives its delay.
//!
//! Left to others: when to probe, and the conclusions ([`super::health`]).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep, timeout};

use super::health::Route;
use super::link::HANDSHAKE_TIMEOUT;
use super::tcp::TcpInfo;

/// The result of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Measured(Sample),
    /// Packets of this size get through, and full ones do not.
    SmallPackets {
        max_bytes: u32,
    },
    NoAnswer,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    pub outbound: Train,
    pub inbound: Train,
    /// The shortest round trip.
    pub delay: Duration,
}

/// What became of the packets in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Train {
    pub sent: u32,
    pub lost: u32,
    /// The longest round trip that no loss has prolonged.
    pub peak: Duration,
}

/// Probes HOST:PORT. The route is unknown if nothing has accepted the connection.
pub(crate) async fn probe(address: &str) -> (Outcome, Option<Route>) {
    let Ok(Ok(mut stream)) = timeout(HANDSHAKE_TIMEOUT, TcpStream::connect(address)).await else {
        return (Outcome::NoAnswer, None);
    };
    let (route, address) = (Route::of(&stream), stream.peer_addr());
    let outcome = match (call(&mut stream).await, address) {
        (Ok(sample), _) => Outcome::Measured(sample),
        (Err(unfinished), _) if unfinished.delay >= TIMEOUT / 8 => Outcome::Measured(unfinished),
        (Err(unfinished), Ok(address)) => explain(address, unfinished).await,
        (Err(_), Err(_)) => Outcome::NoAnswer,
    };
    (outcome, route)
}

/// Answers an accepted connection if it is a probe, and returns whether it was. The caller limits the time.
pub async fn answer(stream: &mut TcpStream) -> bool {
    let mut first = [0];
    let is_probe = stream.peek(&mut first).await.is_ok() && first[0] == MAGIC[0];
    if is_probe {
        // The other end draws the conclusions from a failure.
        let _ = respond(stream).await;
    }
    is_probe
}

/// Finds out why a probe did not finish, by repeating it with packets of several sizes.
async fn explain(address: SocketAddr, unfinished: Sample) -> Outcome {
    let attempt = async |max_bytes: Option<u32>| {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }.ok()?;
        if let Some(bytes) = max_bytes {
            let header_bytes = if address.is_ipv4() { 40 } else { 60 };
            SockRef::from(&socket).set_tcp_mss(bytes - header_bytes).ok()?;
        }
        let mut stream = timeout(HANDSHAKE_TIMEOUT, socket.connect(address)).await.ok()?.ok()?;
        call(&mut stream).await.ok()
    };
    // The smallest goes alone, so that few connections pile up at a paused member.
    let mut samples = vec![attempt(Some(PACKET_SIZES[0])).await];
    if samples[0].is_some() {
        let sizes = PACKET_SIZES[1..].iter().copied().map(Some).chain([None]);
        samples.extend(join_all(sizes.map(attempt)).await);
    }
    conclude(&samples, unfinished)
}

/// `samples` has the finished probes for [`PACKET_SIZES`], and for the full size.
fn conclude(samples: &[Option<Sample>], unfinished: Sample) -> Outcome {
    let is_clean = |sample: &&Option<Sample>| sample.is_some_and(|sample| sample.lost() <= 1);
    let (passed, rest) = samples.split_at(samples.iter().take_while(is_clean).count());
    if !passed.is_empty() && !rest.is_empty() && rest.iter().all(Option::is_none) {
        return Outcome::SmallPackets { max_bytes: PACKET_SIZES[passed.len() - 1] };
    }
    // A paused member's kernel acknowledges everything.
    let is_lossy = unfinished.lost() > 0;
    let finished = samples.iter().flatten().copied().next_back();
    finished.or(is_lossy.then_some(unfinished)).map_or(Outcome::NoAnswer, Outcome::Measured)
}

/// The caller's side. The error has what was measured of an unfinished probe.
async fn call(stream: &mut TcpStream) -> Result<Sample, Sample> {
    let (mut sample, began) = (Sample::default(), Instant::now());
    let exchange = async {
        send_train(stream, &mut sample.outbound).await?;
        receive_train(stream).await?;
        let (sent, lost) = (stream.read_u16().await?.into(), stream.read_u16().await?.into());
        sample.inbound = Train { sent, lost, peak: Duration::from_micros(stream.read_u32().await?.into()) };
        io::Result::Ok(())
    };
    let ended = timeout(TIMEOUT, exchange).await;
    let delay = TcpInfo::of(stream).min_round_trip;
    match ended {
        Ok(Ok(())) => Ok(Sample { delay, ..sample }),
        // The previous release. It would have closed later if its deadline had passed.
        Ok(Err(_)) if began.elapsed() < TIMEOUT / 2 => Ok(Sample { delay, ..Sample::default() }),
        _ => Err(Sample { delay, ..sample }),
    }
}

async fn respond(stream: &mut TcpStream) -> io::Result<()> {
    receive_train(stream).await?;
    let mut train = Train::default();
    send_train(stream, &mut train).await?;
    let peak_us = u32::try_from(train.peak.as_micros()).unwrap_or(u32::MAX);
    let counts = [train.sent, train.lost].map(|count| (count as u16).to_be_bytes());
    stream.write_all(&[counts.as_flattened(), &peak_us.to_be_bytes()].concat()).await
}

/// Sends a train, and waits until it is acknowledged. `train` has its figures at all times. A train begins with [`MAGIC`] and
/// its whole length, in 16 bits.
async fn send_train(stream: &mut TcpStream, train: &mut Train) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (first, began) = (TcpInfo::of(stream), Instant::now());
    let full = (first.segment_bytes as usize).clamp(HEADER_BYTES, MAX_PACKET_BYTES);
    let small = full.min(SMALL_PACKET_BYTES);
    let length = (PACKETS - 1) * small + full;
    let mut bytes = [&MAGIC[..], &(length as u16).to_be_bytes()].concat();
    bytes.resize(length, 0);
    let (smaller, largest) = bytes.split_at(length - full);
    let (mut packets, mut before) = (smaller.chunks(small).chain([largest]), first);
    if first.retransmitted == 0 {
        train.peak = first.round_trip;
    }
    loop {
        match packets.next() {
            Some(packet) => stream.write_all(packet).await?,
            None if before.unacknowledged == 0 && before.unsent_bytes == 0 => return Ok(()),
            None => stream.take_error()?.map_or(Ok(()), Err)?,
        }
        sleep(SPACING.max(began.elapsed() / 32)).await;
        let now = TcpInfo::of(stream);
        train.sent = now.sent_with_data - first.sent_with_data;
        train.lost = (now.retransmitted - first.retransmitted).saturating_sub(now.duplicates);
        train.peak = train.peak.max(last_round_trip(before, now).unwrap_or_default());
        before = now;
    }
}

/// Recovers a round trip from the change of the average. `None` unless exactly one packet was acknowledged, at its first attempt.
fn last_round_trip(before: TcpInfo, now: TcpInfo) -> Option<Duration> {
    let is_plain = now.delivered == before.delivered + 1
        && now.retransmitted == before.retransmitted
        && before.unacknowledged_retransmissions == 0;
    is_plain.then(|| (now.round_trip * 8).saturating_sub(before.round_trip * 7))
}

async fn receive_train(stream: &mut TcpStream) -> io::Result<()> {
    let mut magic = [0; MAGIC.len()];
    stream.read_exact(&mut magic).await?;
    if magic != MAGIC {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let length = usize::from(stream.read_u16().await?).saturating_sub(HEADER_BYTES);
    stream.read_exact(&mut vec![0; length]).await.map(drop)
}

impl Sample {
    pub(crate) fn lost(&self) -> u32 {
        self.outbound.lost + self.inbound.lost
    }

    pub(crate) fn peak(&self) -> Duration {
        self.outbound.peak.max(self.inbound.peak)
    }
}

/// No TLS record begins with its first byte.
const MAGIC: [u8; 12] = *b"\xffgemel-probe";
const HEADER_BYTES: usize = MAGIC.len() + 2;
/// Linux acknowledges the first sixteen at once.
const PACKETS: usize = 15;
const SPACING: Duration = Duration::from_millis(1);
const SMALL_PACKET_BYTES: usize = 1000;
/// More than a jumbo frame holds.
const MAX_PACKET_BYTES: usize = 16 << 10;
const _: () = assert!(PACKETS * SMALL_PACKET_BYTES + MAX_PACKET_BYTES <= u16::MAX as usize);
/// Sizes of IP packets, ascending.
const PACKET_SIZES: [u32; 7] = [256, 576, 1000, 1280, 1400, 1500, 4000];
/// As long as the called end waits.
const TIMEOUT: Duration = HANDSHAKE_TIMEOUT;

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn probe_of(serve: impl AsyncFnOnce(TcpStream)) -> Outcome {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::join!(probe(&address), async { serve(listener.accept().await.unwrap().0).await }).0.0
    }

    #[tokio::test]
    async fn both_directions_are_measured() {
        let outcome = probe_of(async |mut stream| assert!(answer(&mut stream).await)).await;
        let Outcome::Measured(sample) = outcome else { panic!("{outcome:?}") };
        assert!(sample.outbound.sent.min(sample.inbound.sent) >= PACKETS as u32, "{sample:?}");
        assert!(sample.lost() == 0 && sample.delay > Duration::ZERO, "{sample:?}");
    }

    #[tokio::test]
    async fn the_previous_release_is_up_and_a_paused_member_is_not() {
        let outcome = probe_of(async |mut stream| drop(stream.read_u8().await)).await;
        assert!(matches!(outcome, Outcome::Measured(sample) if sample.lost() == 0), "{outcome:?}");
        assert_eq!(probe_of(async |_stream| sleep(2 * TIMEOUT).await).await, Outcome::NoAnswer);
    }

    #[tokio::test]
    async fn other_callers_get_nothing_and_keep_their_first_byte() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (first, is_probe) in [(0x16, false), (0, false), (MAGIC[0], true)] {
            let mut caller = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            caller.write_all(&[first; 100]).await.unwrap();
            let (mut stream, _) = listener.accept().await.unwrap();
            assert_eq!(answer(&mut stream).await, is_probe);
            assert_eq!(TcpInfo::of(&stream).sent_with_data, 0);
            assert!(is_probe || stream.read_exact(&mut [0; 100]).await.is_ok());
        }
    }

    #[test]
    fn only_a_sharp_limit_on_the_size_is_a_wrong_mtu() {
        let losing =
            |lost| Sample { outbound: Train { sent: 20, lost, ..Train::default() }, ..Sample::default() };
        let (clean, lossy) = (Some(losing(0)), Some(losing(5)));
        let outcome = |start: &[Option<Sample>]| {
            let mut samples = [None; PACKET_SIZES.len() + 1];
            samples[..start.len()].copy_from_slice(start);
            conclude(&samples, losing(3))
        };
        assert_eq!(outcome(&[clean; 6]), Outcome::SmallPackets { max_bytes: 1500 });
        assert_eq!(outcome(&[clean; 8]), Outcome::Measured(losing(0)));
        assert_eq!(outcome(&[clean, None, lossy]), Outcome::Measured(losing(5)));
        assert_eq!(outcome(&[lossy]), Outcome::Measured(losing(5)));
        assert_eq!(outcome(&[]), Outcome::Measured(losing(3)));
    }
}
