//! Replaces the links between the two rooms by one link with a given rate, delay and queue. Packets pass through this
//! process over TUN devices, so the kernel's TCP behaves as on a real line, and `netem` is not needed.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::rooms::{Rooms, ip};

/// The properties of a line, in each direction.
#[derive(Clone, Copy, Debug)]
pub struct Line {
    pub bits_per_second: u64,
    pub round_trip: Duration,
    /// Packets that would wait longer are dropped.
    pub queue: Duration,
}

/// The slow link. When it is dropped, the fast ones are used again.
pub struct SlowLink {
    is_ended: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl SlowLink {
    pub fn new(rooms: &Rooms, line: Line) -> Result<Self, String> {
        let (a, b) = (device(rooms, "a")?, device(rooms, "b")?);
        let is_ended = Arc::new(AtomicBool::new(false));
        let threads = [(a.clone(), b.clone()), (b, a)].map(|(from, to)| {
            let is_ended = is_ended.clone();
            std::thread::spawn(move || carry(&from, &to, line, &is_ended))
        });
        let link = Self { is_ended, threads: threads.into() };
        for (from, to) in [("a", "b"), ("b", "a")] {
            let namespace = rooms.name(from);
            ip(&["-n", &namespace, "link", "set", DEVICE, "up"])?;
            for (own, other) in Rooms::addresses(to, from).iter().zip(Rooms::addresses(from, to)) {
                ip(&["-n", &namespace, "route", "add", &other, "dev", DEVICE, "src", own])?;
            }
        }
        Ok(link)
    }
}

impl Drop for SlowLink {
    fn drop(&mut self) {
        self.is_ended.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

fn device(rooms: &Rooms, node: &str) -> Result<Arc<File>, String> {
    let enter = rooms.namespace_switch(node);
    let made = std::thread::spawn(move || {
        enter();
        let file = File::options().read(true).write(true).open("/dev/net/tun")?;
        // `struct ifreq`: the name, then the flags.
        let mut request = [0u8; 40];
        request[..DEVICE.len()].copy_from_slice(DEVICE.as_bytes());
        request[16..18].copy_from_slice(&((libc::IFF_TUN | libc::IFF_NO_PI) as u16).to_ne_bytes());
        // SAFETY: the descriptor is open, and the request has the size of the structure that the call reads and writes.
        match unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) } {
            0 => Ok(Arc::new(file)),
            _ => Err(std::io::Error::last_os_error()),
        }
    });
    made.join().expect("it does not panic").map_err(|error| format!("no TUN device: {error}"))
}

fn carry(mut from: &File, mut to: &File, line: Line, is_ended: &AtomicBool) {
    let (mut under_way, mut free_at) = (VecDeque::<(Instant, Vec<u8>)>::new(), Instant::now());
    while !is_ended.load(Ordering::Relaxed) {
        let mut wanted = libc::pollfd { fd: from.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: there is one entry, and it lives through the call.
        if unsafe { libc::poll(&raw mut wanted, 1, 1) } == 1 && wanted.revents == libc::POLLIN {
            let mut packet = vec![0; 2048];
            let length = from.read(&mut packet).expect("a packet is there");
            packet.truncate(length);
            let now = Instant::now();
            if free_at <= now + line.queue {
                free_at = free_at.max(now)
                    + Duration::from_nanos(length as u64 * 8_000_000_000 / line.bits_per_second);
                under_way.push_back((free_at + line.round_trip / 2, packet));
            }
        }
        let arrived = under_way.partition_point(|(arrival, _)| *arrival <= Instant::now());
        for (_, packet) in under_way.drain(..arrived) {
            let _ = to.write(&packet);
        }
    }
}

const DEVICE: &str = "slow";
