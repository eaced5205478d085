//! Runs the load and the data-path threads of all nodes one at a time, in a fixed order and in virtual time.
//!
//! Each of these threads has a *seat* in shared memory. It gives up its turn whenever its event loop would wait. Time
//! advances with each disk operation, and while all seats are idle. The control and Raft threads read the same clock, so
//! that leases hold, but take no turns.

use std::cell::Cell;
use std::ffi::CString;
use std::fs::File;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::Duration;

use libc::{c_int, c_long};

use crate::interpose::plain_syscall;
use crate::{Result, callgrind};

/// The shared memory. It starts as zeros.
#[repr(C)]
struct Table {
    now_ns: AtomicU64,
    disk_operations: AtomicU64,
    /// The rounds of turns since time has last passed.
    busy_turns: AtomicU64,
    /// The period that is being counted, or zero before counting has begun.
    period: AtomicU32,
    seats: [Seat; 1 + NODES * THREADS.len()],
}

#[repr(C)]
struct Seat {
    is_taken: AtomicBool,
    /// A futex: 1 during the seat's turn.
    has_turn: AtomicU32,
    /// When its wait ends, or zero if it had work in its last turn.
    idle_until_ns: AtomicU64,
}

/// This process's part.
struct Attachment {
    table: &'static Table,
    is_on_virtual_time: bool,
    node: Option<usize>,
}

static ATTACHMENT: OnceLock<Attachment> = OnceLock::new();

thread_local! {
    static SEAT: Cell<Option<&'static Seat>> = const { Cell::new(None) };
    /// The period that this thread's counts belong to.
    static PERIOD: Cell<u32> = const { Cell::new(0) };
}

/// Creates the table, and starts the thread that gives the turns. The calling process keeps real time.
pub fn create(folder: &Path) -> Result<()> {
    File::create(folder.join(TABLE))?.set_len(size_of::<Table>() as u64)?;
    let table = map(folder, false, None)?;
    table.now_ns.store(START_NS, SeqCst);
    std::thread::spawn(|| give_turns(table));
    Ok(())
}

/// Puts a member's process on virtual time. The data path of a `node` takes turns.
pub fn attach(folder: &Path, node: Option<usize>) -> Result<()> {
    map(folder, true, node).map(drop)
}

pub fn is_attached() -> bool {
    ATTACHMENT.get().is_some()
}

pub fn is_seated() -> bool {
    SEAT.get().is_some()
}

/// The virtual time, if this process is on it.
pub fn now_ns() -> Option<u64> {
    ATTACHMENT.get().filter(|attachment| attachment.is_on_virtual_time).map(|_| table().now_ns.load(SeqCst))
}

/// The number so far. It shows where two runs begin to differ.
pub fn disk_operations() -> u64 {
    table().disk_operations.load(SeqCst)
}

pub fn count_disk_operation() {
    table().disk_operations.fetch_add(1, SeqCst);
    table().busy_turns.store(0, SeqCst);
    // Before the load begins, time passes in whole ticks. So all timers have the same phase in every run.
    if table().seats[0].is_taken.load(SeqCst) {
        advance(DISK_OPERATION_NS);
    }
}

/// Lets time pass until the disks are idle, so that the work which writes have caused is not counted for later commands.
pub fn settle() {
    let mut before = 0;
    while std::mem::replace(&mut before, table().disk_operations.load(SeqCst)) != before {
        wait(QUIET_MS, |_| 0);
    }
}

fn advance(time_ns: u64) {
    table().now_ns.fetch_add(time_ns, SeqCst);
}

/// Gives the calling thread the load's seat. From then on it must block only in `poll`.
pub fn seat_load() {
    take(&table().seats[0]);
    wait_for_whole_second();
}

/// The periods of the data path's timers divide a second. Work that begins now meets them at the same points in every run.
fn wait_for_whole_second() {
    wait(1000 - (table().now_ns.load(SeqCst) / TICK_NS % 1000) as c_int, |_| 0);
}

/// A number that is the same in every run, for a thread of the data path. It differs between threads, nodes and their starts.
pub fn seed() -> Option<u64> {
    Some(2 * seat_index()? as u64 + u64::from(callgrind::is_running()))
}

/// Frees all seats. Call it in the load's turn, after killing the nodes.
pub fn clear_seats() {
    table().seats.iter().for_each(|seat| seat.is_taken.store(false, SeqCst));
    advance(TICK_NS - table().now_ns.load(SeqCst) % TICK_NS);
    SEAT.take().into_iter().for_each(|seat| set(&seat.has_turn, 0));
}

/// Has each thread dump its counts under the number of their period, and count the next one as `period`.
pub fn begin_period(period: u32) {
    table().period.store(period, SeqCst);
    wait(0, |_| 0);
}

/// Waits like `poll`, which it calls with a timeout. A seated thread only waits for turns.
pub fn wait(timeout_ms: c_int, mut poll: impl FnMut(c_int) -> c_int) -> c_int {
    let Some(seat) = SEAT.get().or_else(seat_by_name) else { return poll(timeout_ms) };
    let now_ns = || table().now_ns.load(SeqCst);
    let deadline_ns =
        u64::try_from(timeout_ms).map_or(u64::MAX, |timeout_ms| (now_ns() / TICK_NS + timeout_ms) * TICK_NS);
    seat.idle_until_ns.store(0, SeqCst);
    loop {
        set(&seat.has_turn, 0);
        wait_for(&seat.has_turn, 1);
        follow_period();
        let ready = poll(0);
        if ready != 0 || now_ns() >= deadline_ns {
            return ready;
        }
        seat.idle_until_ns.store(deadline_ns, SeqCst);
    }
}

fn give_turns(table: &Table) -> ! {
    loop {
        let mut idle_until_ns = u64::MAX;
        for seat in table.seats.iter().filter(|seat| seat.is_taken.load(SeqCst)) {
            set(&seat.has_turn, 1);
            wait_for(&seat.has_turn, 0);
            idle_until_ns = idle_until_ns.min(seat.idle_until_ns.load(SeqCst));
        }
        // Threads that only yield still let time pass.
        let now_ns = table.now_ns.load(SeqCst);
        if idle_until_ns > now_ns || table.busy_turns.fetch_add(1, SeqCst) >= MAX_BUSY_TURNS {
            // No faster than real time, because the seats may be waiting for a thread that has none.
            let pause_ns = TICK_NS - now_ns % TICK_NS;
            std::thread::sleep(Duration::from_nanos(pause_ns));
            table.busy_turns.store(0, SeqCst);
            advance(pause_ns);
        }
    }
}

fn seat_by_name() -> Option<&'static Seat> {
    let seat = seat_index().map(|index| take(&table().seats[index]))?;
    wait_for_whole_second();
    Some(seat)
}

fn seat_index() -> Option<usize> {
    let node = ATTACHMENT.get()?.node?;
    // The allocator may be the caller, so this must not allocate.
    let mut name = [0u8; 16];
    plain_syscall(libc::SYS_prctl, [libc::PR_GET_NAME.into(), name.as_mut_ptr() as c_long, 0, 0, 0, 0]);
    let name = name.split(|byte| *byte == 0).next()?;
    Some(1 + node * THREADS.len() + THREADS.iter().position(|known| known.as_bytes() == name)?)
}

/// Returns in the seat's first turn.
fn take(seat: &'static Seat) -> &'static Seat {
    SEAT.set(Some(seat));
    seat.is_taken.store(true, SeqCst);
    wait_for(&seat.has_turn, 1);
    seat
}

fn follow_period() {
    let period = table().period.load(SeqCst);
    match PERIOD.replace(period) {
        ended if ended == period => {}
        0 => callgrind::start(),
        ended => {
            let label = format!("{ended} {}", std::thread::current().name().unwrap_or_default());
            callgrind::dump(&CString::new(label).expect("names have no NUL"));
        }
    }
}

fn set(futex: &AtomicU32, value: u32) {
    futex.store(value, SeqCst);
    plain_syscall(libc::SYS_futex, [futex.as_ptr() as c_long, libc::FUTEX_WAKE.into(), 1, 0, 0, 0]);
}

/// Waits until a futex of two states has `value`. Ends the process if a turn lasts so long that its holder has died.
fn wait_for(futex: &AtomicU32, value: u32) {
    let limit = libc::timespec { tv_sec: 120, tv_nsec: 0 };
    while futex.load(SeqCst) != value {
        let (address, other) = (futex.as_ptr() as c_long, c_long::from(1 - value));
        let arguments = [address, libc::FUTEX_WAIT.into(), other, (&raw const limit) as c_long, 0, 0];
        if plain_syscall(libc::SYS_futex, arguments) < 0
            && std::io::Error::last_os_error().raw_os_error() == Some(libc::ETIMEDOUT)
        {
            eprintln!("error: a thread has not ended its turn for two minutes");
            std::process::exit(1);
        }
    }
}

fn table() -> &'static Table {
    ATTACHMENT.get().expect("the process is attached").table
}

fn map(folder: &Path, is_on_virtual_time: bool, node: Option<usize>) -> Result<&'static Table> {
    let file = File::options().read(true).write(true).open(folder.join(TABLE))?;
    let memory = Box::leak(Box::new(memmap2::MmapRaw::map_raw(&file)?));
    // SAFETY: the mapping is aligned, has the table's size and is never unmapped. The table holds only atomics, which
    // are valid as zeros.
    let table = unsafe { &*memory.as_ptr().cast::<Table>() };
    ATTACHMENT.set(Attachment { table, is_on_virtual_time, node }).map_err(|_| "attached twice")?;
    Ok(table)
}

const TABLE: &str = "lockstep";
const NODES: usize = 2;
/// The threads of a node that take turns.
const THREADS: [&str; 3] = ["data", "io-0", "io-1"];
/// Some time after a boot.
const START_NS: u64 = 1_000_000_000_000;
const DISK_OPERATION_NS: u64 = 8_000;
/// Longer than the pauses within a merge or a round of cleaning.
const QUIET_MS: c_int = 200;
/// The resolution of the event loops' timers.
const TICK_NS: u64 = 1_000_000;
const MAX_BUSY_TURNS: u64 = 1000;
