//! Disks with volatile write caches, served over NBD, whose power can be cut. A cut keeps what was flushed or written
//! with FUA. Of the other writes, each sector may or may not have reached the medium.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const SECTOR_BYTES: usize = 512;

/// What a disk tells the kernel about its cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cache {
    /// It takes flushes.
    WriteBack,
    /// It takes flushes, and writes with FUA.
    ForcedUnitAccess,
    /// It has no cache.
    WriteThrough,
    /// It claims to have no cache, but has one, and loses all of it.
    Concealed,
}

/// The requests since the power came back.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub cached_writes: u64,
    pub forced_writes: u64,
    pub flushes: u64,
}

/// Disks on one power supply. A client names a disk by its number.
pub struct VolatileDisks {
    pub port: u16,
    state: Arc<Mutex<State>>,
}

struct State {
    disks: Vec<Disk>,
    /// `None` while the power is cut.
    cache: Option<Cache>,
    connections: Vec<TcpStream>,
    counts: Counts,
    random: ChaCha8Rng,
}

struct Disk {
    /// What a read returns.
    contents: Vec<u8>,
    /// What the medium has.
    durable: Vec<u8>,
    /// The cached writes in order, a sector each, with their offsets.
    cached: Vec<(usize, Vec<u8>)>,
}

impl VolatileDisks {
    /// Blank disks without power.
    pub fn new(count: usize, bytes: usize, seed: u64) -> Self {
        let blank = |_| Disk { contents: vec![0; bytes], durable: vec![0; bytes], cached: Vec::new() };
        let state = Arc::new(Mutex::new(State {
            disks: (0..count).map(blank).collect(),
            cache: None,
            connections: Vec::new(),
            counts: Counts::default(),
            random: ChaCha8Rng::seed_from_u64(seed),
        }));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (port, shared) = (listener.local_addr().unwrap().port(), Arc::downgrade(&state));
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let Some(state) = shared.upgrade() else { return };
                // A connection ends with an error when the power comes back.
                std::thread::spawn(move || serve(stream, &state));
            }
        });
        Self { port, state }
    }

    /// From now on nothing is answered. Returns what the disks were asked until now.
    pub fn cut_power(&self) -> Counts {
        let state = &mut *lock(&self.state);
        let kept_percent = match state.cache.take() {
            Some(Cache::Concealed) => 0,
            _ => [0, 0, 50, 95][state.random.random_range(0..4)],
        };
        for disk in &mut state.disks {
            disk.cached.retain(|_| state.random.random_ratio(kept_percent, 100));
            disk.flush();
            disk.contents.clone_from(&disk.durable);
        }
        std::mem::take(&mut state.counts)
    }

    /// Fails the requests that have been waiting since the cut.
    pub fn disconnect(&self) {
        for connection in lock(&self.state).connections.drain(..) {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }

    /// Serves new connections, as disks with this kind of cache.
    pub fn restore_power(&self, cache: Cache) {
        lock(&self.state).cache = Some(cache);
    }
}

impl Disk {
    fn write(&mut self, offset: usize, data: &[u8], is_durable: bool) {
        let range = offset..offset + data.len();
        self.contents[range.clone()].copy_from_slice(data);
        if is_durable {
            self.cached.retain(|(offset, _)| !range.contains(offset));
            self.durable[range].copy_from_slice(data);
        } else {
            self.cached
                .extend(range.step_by(SECTOR_BYTES).zip(data.chunks(SECTOR_BYTES).map(<[u8]>::to_vec)));
        }
    }

    fn flush(&mut self) {
        for (offset, sector) in self.cached.drain(..) {
            self.durable[offset..offset + sector.len()].copy_from_slice(&sector);
        }
    }
}

/// The fixed newstyle handshake with `NBD_OPT_EXPORT_NAME`, then simple replies (`doc/proto.md` of the NBD project).
fn serve(mut stream: TcpStream, state: &Mutex<State>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    lock(state).connections.push(stream.try_clone()?);
    stream.write_all(b"NBDMAGICIHAVEOPT\0\x01")?;
    let option: [u8; 20] = take(&mut stream)?;
    assert_eq!(number(&option[12..16]), OPTION_EXPORT_NAME);
    let mut name = vec![0; number(&option[16..])];
    stream.read_exact(&mut name)?;
    let disk: usize = String::from_utf8(name).unwrap().parse().unwrap();
    let (bytes, flags) = {
        let state = lock(state);
        let flags = match state.cache.expect("the power is on") {
            Cache::WriteBack => SEND_FLUSH,
            Cache::ForcedUnitAccess => SEND_FLUSH | SEND_FUA,
            Cache::WriteThrough | Cache::Concealed => 0,
        };
        (state.disks[disk].contents.len() as u64, HAS_FLAGS | flags)
    };
    stream.write_all(&[&bytes.to_be_bytes()[..], &flags.to_be_bytes(), &[0; 124]].concat())?;
    loop {
        let request: [u8; 28] = take(&mut stream)?;
        let (is_forced, kind) = (number(&request[4..6]) & FLAG_FUA != 0, number(&request[6..8]));
        let (offset, length) = (number(&request[16..24]), number(&request[24..]));
        let mut data = vec![0; if kind == WRITE { length } else { 0 }];
        stream.read_exact(&mut data)?;
        let mut reply = [&REPLY_MAGIC[..], &[0; 4], &request[8..16]].concat();
        {
            let state = &mut *lock(state);
            let Some(cache) = state.cache else { continue };
            let (disk, counts) = (&mut state.disks[disk], &mut state.counts);
            match kind {
                READ => reply.extend(&disk.contents[offset..offset + length]),
                WRITE => {
                    *(if is_forced { &mut counts.forced_writes } else { &mut counts.cached_writes }) += 1;
                    disk.write(offset, &data, is_forced || cache == Cache::WriteThrough);
                }
                FLUSH => {
                    counts.flushes += 1;
                    disk.flush();
                }
                _ => return Ok(()),
            }
        }
        stream.write_all(&reply)?;
    }
}

fn take<const BYTES: usize>(stream: &mut TcpStream) -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    stream.read_exact(&mut bytes).map(|()| bytes)
}

fn number(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap()
}

const OPTION_EXPORT_NAME: usize = 1;
const HAS_FLAGS: u16 = 1;
const SEND_FLUSH: u16 = 4;
const SEND_FUA: u16 = 8;
const FLAG_FUA: usize = 1;
const READ: usize = 0;
const WRITE: usize = 1;
const FLUSH: usize = 3;
const REPLY_MAGIC: [u8; 4] = 0x6744_6698_u32.to_be_bytes();
