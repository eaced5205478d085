//! A multipath host with one path to each node. It verifies every sector that it reads.
//!
//! Each write attempt has its own stamp, so an abandoned write that takes effect later is detected. A block must hold
//! the last acknowledged stamp, or a later unacknowledged one. Once a block has been read, it must not change by
//! itself.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use gemel_iscsi::initiator::{Command, Event, LoginSettings, Outcome};
use gemel_iscsi::pdu::Isid;

use super::initiator::{Session, SessionError, read_command, write_command};

/// Bytes of a block, and sectors in it.
pub const BLOCK_BYTES: usize = 4096;
const SECTORS: u64 = 8;
/// A path is dropped if a command takes longer, as real hosts do when their pings time out.
const COMMAND_LIMIT: Duration = Duration::from_millis(2500);
/// The same for a login.
const LOGIN_LIMIT: Duration = Duration::from_millis(1000);
/// Small enough that a path responds in time even if every block has to come from the other node.
const CHECKED_AT_ONCE: usize = 16;
/// The sense key. No failure in these tests may show a host lost data.
const MEDIUM_ERROR: u8 = 3;
const UNIT_ATTENTION: u8 = 6;
/// The test fails if no path responds for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A host that uses some blocks of a volume, one command at a time.
pub struct Host {
    name: String,
    target: String,
    portals: [SocketAddr; 2],
    paths: [Option<Session>; 2],
    active: usize,
    first_block: u64,
    /// The stamps that each block may hold.
    blocks: Vec<Vec<u64>>,
    next_stamp: u64,
    /// Longest time that a command took since this was last reset.
    pub longest_stall: Duration,
}

impl Host {
    /// A host called `name` that uses `blocks`, which were never written.
    pub fn new(name: &str, target: &str, portals: [SocketAddr; 2], blocks: Range<u64>) -> Self {
        Self {
            name: format!("iqn.2026-11.io.gemel:{name}"),
            target: target.to_owned(),
            portals,
            paths: [None, None],
            active: 0,
            first_block: blocks.start,
            blocks: vec![vec![0]; (blocks.end - blocks.start) as usize],
            next_stamp: 1,
            longest_stall: Duration::ZERO,
        }
    }

    /// The same host, connected to a clone of its volume's current state.
    pub fn of_clone(&self, target: &str) -> Self {
        let (name, target, blocks) = (self.name.clone(), target.to_owned(), self.blocks.clone());
        Self { name, target, blocks, paths: [None, None], ..*self }
    }

    fn path(&mut self) -> Option<&mut Session> {
        let active = self.active;
        if self.paths[active].is_none() {
            let mut settings = LoginSettings::normal(&self.name, &self.target);
            settings.isid = Isid([0x80, 0, 0, 0, 0, active as u8]);
            self.paths[active] = Session::open_within(self.portals[active], settings, LOGIN_LIMIT).ok();
        }
        self.paths[active].as_mut()
    }

    /// Executes a command on whichever path accepts it. `command` builds it again for each attempt.
    fn execute(&mut self, mut command: impl FnMut(&mut Self) -> Command) -> Outcome {
        let (began, mut has_a_path_failed) = (Instant::now(), false);
        loop {
            let outcome = if self.path().is_some() {
                let command = command(self);
                self.path().map(|session| within_limit(session, command))
            } else {
                None
            };
            let stall = began.elapsed();
            let is_unit_attention = match outcome {
                Some(Ok(outcome)) if outcome.is_good() => {
                    self.longest_stall = self.longest_stall.max(stall);
                    return outcome;
                }
                // A unit attention reports a change; NOT READY means that this path is unavailable.
                Some(Ok(outcome)) => {
                    let key = outcome.sense_codes().map(|(key, _, _)| key);
                    assert_ne!(key, Some(MEDIUM_ERROR), "{}: a host met a medium error", self.name);
                    key == Some(UNIT_ATTENTION)
                }
                Some(Err(_)) | None => {
                    self.paths[self.active] = None;
                    false
                }
            };
            assert!(stall < STALL_TIMEOUT, "no path has served for {stall:?}");
            // Real hosts stay after a unit attention. This one moves so that both paths are used, unless one just failed.
            has_a_path_failed |= !is_unit_attention;
            if !(is_unit_attention && has_a_path_failed) {
                self.active = 1 - self.active;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// The same on other portals.
    #[must_use]
    pub fn moved_to(&self, target: &str, portals: [SocketAddr; 2]) -> Self {
        Self { portals, ..self.of_clone(target) }
    }

    /// Writes `count` blocks starting at `block`, and retries until the write is acknowledged.
    pub fn write(&mut self, block: usize, count: usize) {
        let address = (self.first_block + block as u64) * SECTORS;
        self.execute(|host| {
            let stamp = host.next_stamp;
            host.next_stamp += 1;
            host.blocks[block..block + count].iter_mut().for_each(|stamps| stamps.push(stamp));
            let data: Vec<_> = (0..count as u64).map(|n| contents(stamp, address / SECTORS + n)).collect();
            write_command(0, address, count as u32 * SECTORS as u32, Bytes::from(data.concat()))
        });
        // Older stamps are now invalid: an abandoned write must never take effect.
        self.blocks[block..block + count]
            .iter_mut()
            .for_each(|stamps| drop(stamps.drain(..stamps.len() - 1)));
    }

    /// Reads a block, and checks it.
    pub fn check(&mut self, block: usize) {
        self.check_run(block, 1);
    }

    /// Reads `count` blocks from `block` on with one command, and checks each of them.
    fn check_run(&mut self, block: usize, count: usize) {
        let first = self.first_block + block as u64;
        let (sectors, bytes) = (count as u32 * SECTORS as u32, (count * BLOCK_BYTES) as u32);
        let outcome = self.execute(|_| read_command(0, first * SECTORS, sectors, bytes));
        assert_eq!(outcome.data.len(), count * BLOCK_BYTES, "{}: blocks from {first} on", self.name);
        for (number, data) in outcome.data.as_chunks::<BLOCK_BYTES>().0.iter().enumerate() {
            let address = first + number as u64;
            let stamp = u64::from_le_bytes(data[..8].try_into().expect("eight bytes"));
            let possible = &self.blocks[block + number];
            assert!(
                possible.contains(&stamp),
                "{}: block {address} is {stamp}, not of {possible:?}",
                self.name
            );
            assert!(data[..] == contents(stamp, address), "{}: block {address} is torn", self.name);
            self.blocks[block + number] = vec![stamp];
        }
    }

    /// Whether either path executes a read now. Each path is tried once.
    pub fn is_answered(&mut self) -> bool {
        for _ in 0..2 {
            let command = read_command(0, self.first_block * SECTORS, SECTORS as u32, BLOCK_BYTES as u32);
            let outcome = self.path().map(|session| within_limit(session, command));
            match outcome {
                Some(Ok(outcome)) if outcome.is_good() => return true,
                Some(Ok(_)) => {}
                Some(Err(_)) | None => self.paths[self.active] = None,
            }
            self.active = 1 - self.active;
            std::thread::sleep(Duration::from_millis(20));
        }
        false
    }

    /// Reads and checks all blocks, some at a time.
    pub fn check_all(&mut self) {
        for first in (0..self.blocks.len()).step_by(CHECKED_AT_ONCE) {
            self.check_run(first, CHECKED_AT_ONCE.min(self.blocks.len() - first));
        }
    }

    /// Writes all blocks, many at a time.
    pub fn fill(&mut self) {
        for first in (0..self.blocks.len()).step_by(64) {
            self.write(first, 64.min(self.blocks.len() - first));
        }
    }

    /// One step of a load of small writes and reads.
    fn step(&mut self, turn: usize) {
        let count = 1 + turn % 4;
        let block = turn.wrapping_mul(0x9e37_79b9_7f4a_7c15) % (self.blocks.len() - count);
        match turn % 4 {
            3 => self.check(block),
            _ => self.write(block, count),
        }
    }
}

/// Every sector contains its stamp and its address.
fn contents(stamp: u64, block: u64) -> Vec<u8> {
    if stamp == 0 {
        return vec![0; BLOCK_BYTES];
    }
    let mut data = Vec::with_capacity(BLOCK_BYTES);
    for sector in block * SECTORS..(block + 1) * SECTORS {
        let unit = (u128::from(sector) << 64) | u128::from(stamp);
        data.extend_from_slice(&unit.to_le_bytes().repeat(32));
    }
    data
}

fn within_limit(session: &mut Session, command: Command) -> Result<Outcome, SessionError> {
    let tag = session.connection.submit(command);
    let deadline = Instant::now() + COMMAND_LIMIT;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        match session.next_event_within(left)? {
            Event::Completed { tag: ended, outcome } if ended == tag => return Ok(outcome),
            Event::LoggedOut(_) => return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into()),
            _ => {}
        }
    }
}

/// Hosts that generate load, each on its own thread.
pub struct Load {
    ends: Arc<AtomicBool>,
    is_paced: Arc<AtomicBool>,
    operations: Arc<AtomicUsize>,
    stalls: Arc<Mutex<Vec<Duration>>>,
    threads: Vec<JoinHandle<Host>>,
}

impl Load {
    /// Starts the hosts. Each thread calls `prepare` first.
    pub fn start(hosts: Vec<Host>, prepare: impl Fn() + Clone + Send + 'static) -> Self {
        let (ends, operations, stalls) = (Arc::default(), Arc::default(), Arc::default());
        let mut load = Self { ends, is_paced: Arc::default(), operations, stalls, threads: Vec::new() };
        for mut host in hosts {
            let (ends, operations, stalls) =
                (load.ends.clone(), load.operations.clone(), load.stalls.clone());
            let (prepare, is_paced) = (prepare.clone(), load.is_paced.clone());
            load.threads.push(std::thread::spawn(move || {
                prepare();
                let mut turn = 0;
                while !ends.load(Ordering::Relaxed) {
                    host.longest_stall = Duration::ZERO;
                    host.step(turn);
                    stalls.lock().expect("the lock is not poisoned").push(host.longest_stall);
                    operations.fetch_add(1, Ordering::Relaxed);
                    turn += 1;
                    if is_paced.load(Ordering::Relaxed) {
                        std::thread::sleep(Duration::from_millis(10));
                    }
                }
                host.check_all();
                host
            }));
        }
        load
    }

    /// Makes the hosts pause between commands from now on, which saves processor time while a test waits. A pause does not
    /// count as a stall. Not for a fault that must meet a write in flight.
    pub fn pace(&self) {
        self.is_paced.store(true, Ordering::Relaxed);
    }

    /// Operations so far.
    pub fn operations(&self) -> usize {
        self.operations.load(Ordering::Relaxed)
    }

    /// Waits until the hosts make progress, and resets the longest stall.
    pub fn settle(&self) {
        self.wait_for_more();
        self.take_longest_stall();
    }

    /// Waits for about 20 more operations per host.
    pub fn wait_for_more(&self) {
        let (before, began) = (self.operations(), Instant::now());
        while self.operations() < before + 20 * self.threads.len() {
            assert!(!self.threads.iter().any(JoinHandle::is_finished), "a host has failed");
            assert!(began.elapsed() < STALL_TIMEOUT, "the hosts make no progress");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// The longest time that a command took since the last call.
    pub fn take_longest_stall(&self) -> Duration {
        let stalls = std::mem::take(&mut *self.stalls.lock().expect("the lock is not poisoned"));
        stalls.into_iter().max().unwrap_or_default()
    }

    /// Stops the load, after every block has been checked.
    pub fn finish(self) -> Vec<Host> {
        self.ends.store(true, Ordering::Relaxed);
        let join =
            |thread: JoinHandle<Host>| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        self.threads.into_iter().map(join).collect()
    }
}
