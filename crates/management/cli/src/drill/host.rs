//! The drill's test host: an initiator with a path to each node that continuously writes, reads and verifies data. It
//! switches paths like a multipath driver, and retries without limit.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use gemel_base::sync::Mutex;
use gemel_iscsi::initiator::{
    ChapCredential, Command, Connection, Event, Login, LoginProgress, LoginSettings, Outcome,
};
use gemel_iscsi::pdu::Isid;
use gemel_load::{Controller, Endpoint, LoadError};

/// The test host's statistics.
#[derive(Clone, Debug, Default)]
pub struct HostStatistics {
    /// Commands completed.
    pub operations: u64,
    /// The longest time that a command took, including retries.
    pub longest: Duration,
    /// Reads that returned data other than what was written.
    pub wrong: u64,
    /// The most recent path error.
    pub trouble: String,
}

/// A running test host.
pub struct Host {
    seen: Arc<Mutex<HostStatistics>>,
    ends: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Host {
    /// Starts I/O to `target` through these portals. The initiator's name is also its CHAP user name.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(target: String, initiator: ChapCredential, portals: Vec<SocketAddr>) -> io::Result<Self> {
        let (seen, ends) = (Arc::<Mutex<HostStatistics>>::default(), Arc::<AtomicBool>::default());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (paths, stamps, end) = (portals.iter().map(|_| None).collect(), BTreeMap::new(), ends.clone());
        let workload = Workload { target, initiator, portals, paths, active: 0, seen: seen.clone(), stamps };
        let work = move || runtime.block_on(workload.run(&end));
        let thread = std::thread::Builder::new().name("drill".to_owned()).spawn(work)?;
        Ok(Self { seen, ends, thread: Some(thread) })
    }

    /// The statistics so far.
    pub fn seen(&self) -> HostStatistics {
        self.seen.lock().clone()
    }

    /// Returns and resets the longest command time.
    pub(crate) fn take_longest(&self) -> Duration {
        std::mem::take(&mut self.seen.lock().longest)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        // A panic has already been printed.
        let _ = self.thread.take().map(std::thread::JoinHandle::join);
    }
}

enum Path {
    Iscsi(Box<Session>),
    /// It blocks, which is harmless on the host's own thread.
    Nvme(Box<Controller>),
}

struct Session {
    stream: TcpStream,
    connection: Connection,
}

struct Workload {
    target: String,
    initiator: ChapCredential,
    portals: Vec<SocketAddr>,
    paths: Vec<Option<Path>>,
    active: usize,
    seen: Arc<Mutex<HostStatistics>>,
    stamps: BTreeMap<u64, u64>,
}

impl Workload {
    async fn run(mut self, ends: &AtomicBool) {
        let mut turn = 0u64;
        while !ends.load(Ordering::Relaxed) {
            turn += 1;
            // Visits every block, in a scattered order.
            let block = turn.wrapping_mul(0x9e37_79b9_7f4a_7c15) % BLOCKS;
            let began = Instant::now();
            if self.execute(block, Some(contents(turn, block)), ends).await.is_none() {
                return;
            }
            self.stamps.insert(block, turn);
            self.note(began);
            let (Some((&block, &stamp)), began) = (
                self.stamps.range(turn % BLOCKS..).next().or_else(|| self.stamps.iter().next()),
                Instant::now(),
            ) else {
                continue;
            };
            let Some(data) = self.execute(block, None, ends).await else { return };
            self.note(began);
            if data != contents(stamp, block) {
                self.seen.lock().wrong += 1;
            }
        }
    }

    fn note(&self, began: Instant) {
        let mut seen = self.seen.lock();
        seen.operations += 1;
        seen.longest = seen.longest.max(began.elapsed());
    }

    /// Writes `data` to a block, or else reads it. Alternates between the paths until that succeeds or the drill ends.
    async fn execute(&mut self, block: u64, data: Option<Bytes>, ends: &AtomicBool) -> Option<Bytes> {
        while !ends.load(Ordering::Relaxed) {
            match tokio::time::timeout(COMMAND_LIMIT, self.attempt(block, data.clone())).await {
                Ok(Ok(Some(read))) => return Some(read),
                Ok(Ok(None)) => {}
                Ok(Err(error)) => self.lose_path(&error.to_string()),
                Err(_) => self.lose_path("timed out"),
            }
            self.active = (self.active + 1) % self.paths.len();
            tokio::time::sleep(BETWEEN_ATTEMPTS).await;
        }
        None
    }

    fn lose_path(&mut self, reason: &str) {
        self.paths[self.active] = None;
        self.seen.lock().trouble = format!("{}: {reason}", self.portals[self.active]);
    }

    /// `None` means that the path is up, but cannot serve the command now.
    async fn attempt(&mut self, block: u64, data: Option<Bytes>) -> Result<Option<Bytes>, io::Error> {
        let path = match self.paths[self.active].take() {
            Some(path) => path,
            None => self.open().await?,
        };
        match self.paths[self.active].insert(path) {
            Path::Iscsi(session) => {
                let command = match data {
                    Some(data) => Command::new(&cdb(WRITE_16, block)).with_data_out(data),
                    None => Command::new(&cdb(READ_16, block)).with_data_in(BLOCK_BYTES),
                };
                Ok(Some(session.execute(command).await?)
                    .filter(Outcome::is_good)
                    .map(|outcome| outcome.data.into()))
            }
            Path::Nvme(controller) => {
                match controller.transfer((block * SECTORS, SECTORS as u32), BLOCK_BYTES, data) {
                    Err(LoadError::Status(_)) => Ok(None),
                    other => other.map(Some).map_err(io::Error::other),
                }
            }
        }
    }

    async fn open(&self) -> Result<Path, io::Error> {
        let (portal, name, chap) =
            (self.portals[self.active], &self.initiator.name, Some(self.initiator.clone()));
        if gemel_base::nqn::is_nqn(name) {
            let endpoint =
                Endpoint { initiator_name: name.clone(), chap, ..Endpoint::new(portal, &self.target) };
            return Controller::open(&endpoint, NVME_LIMIT)
                .map(Box::new)
                .map(Path::Nvme)
                .map_err(io::Error::other);
        }
        let isid = Isid([0x80, 0, 0, 0, 1, self.active as u8]);
        let settings = LoginSettings { chap, isid, ..LoginSettings::normal(name, &self.target) };
        let opened = tokio::time::timeout(LOGIN_LIMIT, Session::open(portal, settings)).await;
        opened.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?.map(Box::new).map(Path::Iscsi)
    }
}

impl Session {
    async fn open(portal: SocketAddr, settings: LoginSettings) -> Result<Self, io::Error> {
        let mut stream = TcpStream::connect(portal).await?;
        stream.set_nodelay(true)?;
        let mut login = Login::new(settings);
        loop {
            stream.write_all(&login.take_transmit()).await?;
            let count = stream.read(login.receive_space()).await?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            match login.handle_received(count).map_err(io::Error::other)? {
                LoginProgress::Negotiating(next) => login = next,
                LoginProgress::Connected(connection) => return Ok(Self { stream, connection }),
            }
        }
    }

    async fn execute(&mut self, command: Command) -> Result<Outcome, io::Error> {
        let tag = self.connection.submit(command);
        loop {
            while self.connection.has_transmit() {
                let mut slices = Vec::new();
                self.connection.transmit_slices(&mut slices);
                let count = self.stream.write_vectored(&slices).await?;
                drop(slices);
                self.connection.handle_transmitted(count);
            }
            match self.connection.poll_event() {
                Some(Event::Completed { tag: ended, outcome }) if ended == tag => return Ok(outcome),
                Some(Event::LoggedOut(_)) => return Err(io::ErrorKind::ConnectionAborted.into()),
                Some(_) => {}
                None => {
                    let count = self.stream.read(self.connection.receive_space()).await?;
                    if count == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    self.connection.handle_received(count).map_err(io::Error::other)?;
                }
            }
        }
    }
}

/// A 16-byte CDB for one 4 KiB block, addressed in 512-byte sectors (SBC-3).
fn cdb(operation: u8, block: u64) -> [u8; 16] {
    let mut cdb = [0; 16];
    cdb[0] = operation;
    cdb[2..10].copy_from_slice(&(block * SECTORS).to_be_bytes());
    cdb[10..14].copy_from_slice(&(SECTORS as u32).to_be_bytes());
    cdb
}

/// A block's test pattern: its write stamp and block number, repeated.
fn contents(stamp: u64, block: u64) -> Bytes {
    let words = (0..u64::from(BLOCK_BYTES) / 16).flat_map(|_| [stamp.to_le_bytes(), block.to_le_bytes()]);
    words.flatten().collect()
}

const READ_16: u8 = 0x88;
const WRITE_16: u8 = 0x8a;
const BLOCK_BYTES: u32 = 4096;
const SECTORS: u64 = 8;
/// Blocks that are written.
const BLOCKS: u64 = 2048;
/// The command timeout before the other path is tried, as in the open-iscsi settings that the guide recommends.
const COMMAND_LIMIT: Duration = Duration::from_secs(5);
/// The longest that a host with the recommended keep-alive timeout waits for a node that is silent.
const NVME_LIMIT: Duration = Duration::from_secs(3);
const LOGIN_LIMIT: Duration = Duration::from_secs(2);
const BETWEEN_ATTEMPTS: Duration = Duration::from_millis(20);
