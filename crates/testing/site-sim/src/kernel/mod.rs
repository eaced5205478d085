//! A kernel for the simulated programs: processes, threads, clocks, sockets and disks, in one real thread and in virtual time.
//!
//! Its modules define the functions of libc through which these reach a program, and the linker prefers these definitions. Other
//! calls, such as those on directories, go to the real kernel.
//!
//! Guarantees: a thread runs until it waits, and a seed decides every order, delay and random byte. No packet leaves the process.

pub mod addresses;
pub mod clock;
mod descriptors;
pub mod disks;
mod heap;
mod memory;
mod polling;
mod processes;
mod real;
mod sockets;
mod threads;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::atomic::{AtomicPtr, Ordering};

use libc::c_int;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

pub use processes::{Image, copy_words};
use threads::Thread;

/// A program's file name, and its `main`.
pub type Program = (&'static str, fn() -> ExitCode);

/// It is on the heap, because each process has static variables of its own.
struct Kernel {
    /// The time since the machines were switched on.
    now_ns: Cell<u64>,
    random: RefCell<SmallRng>,
    /// A hash of all turns, with their times.
    trace: Cell<u64>,
    current: RefCell<Option<Rc<Thread>>>,
    ready: RefCell<Vec<Rc<Thread>>>,
    timers: RefCell<BTreeMap<TimerKey, Timer>>,
    timer_count: Cell<u64>,
    clock: clock::Clock,
    memory: memory::Memory,
    threads: threads::Threads,
    processes: processes::Processes,
    descriptors: descriptors::Descriptors,
    network: sockets::Network,
    addresses: addresses::Addresses,
    disks: disks::Disks,
}

/// When it is due, and a number that keeps the order of equal times.
type TimerKey = (u64, u64);

enum Timer {
    Wake(Rc<Thread>),
    Deliver(Rc<descriptors::Object>, sockets::Packet),
}

/// The threads that wait for something to change.
#[derive(Default)]
struct Waiters(RefCell<Vec<Rc<Thread>>>);

/// The error is an `errno`.
type Outcome<T = usize> = Result<T, c_int>;

/// It is set before the static variables are first copied, so all processes have the same.
static KERNEL: AtomicPtr<Kernel> = AtomicPtr::new(std::ptr::null_mut());

/// Runs `first` as a process that can start the `programs`, and returns its exit code.
pub fn run(first: fn() -> ExitCode, image: Image, programs: &'static [Program]) -> c_int {
    let created = Box::new(Kernel {
        now_ns: Cell::new(BOOT_NS),
        random: RefCell::new(SmallRng::seed_from_u64(0)),
        trace: Cell::default(),
        current: RefCell::default(),
        ready: RefCell::default(),
        timers: RefCell::default(),
        timer_count: Cell::default(),
        clock: clock::Clock::default(),
        memory: memory::Memory::default(),
        threads: threads::Threads::default(),
        processes: processes::Processes::new(programs),
        descriptors: descriptors::Descriptors::default(),
        network: sockets::Network::default(),
        addresses: addresses::Addresses::default(),
        disks: disks::Disks::default(),
    });
    KERNEL.store(Box::into_raw(created), Ordering::Relaxed);
    let kernel = kernel();
    let first = processes::start_first(first, image);
    loop {
        if let Some(status) = first.status.get() {
            return if libc::WIFEXITED(status) {
                libc::WEXITSTATUS(status)
            } else {
                128 + libc::WTERMSIG(status)
            };
        }
        match kernel.take_ready() {
            Some(thread) => kernel.give_turn(&thread),
            None => kernel.run_next_timer(),
        }
    }
}

/// Sets the seed of everything that follows.
pub fn reseed(seed: u64) {
    kernel().random.replace(SmallRng::seed_from_u64(seed));
}

/// A number that differs between two runs unless all their threads have had the same turns at the same times.
pub fn trace() -> u64 {
    kernel().trace.get()
}

fn kernel() -> &'static Kernel {
    // SAFETY: `run` sets it first, and it is never freed.
    unsafe { &*KERNEL.load(Ordering::Relaxed) }
}

impl Kernel {
    fn current(&self) -> Rc<Thread> {
        self.current.borrow().clone().expect("only threads make calls")
    }

    fn draw(&self, range: Range<u64>) -> u64 {
        self.random.borrow_mut().random_range(range)
    }

    fn set_timer(&self, due_ns: u64, timer: Timer) -> TimerKey {
        let key = (due_ns, self.timer_count.replace(self.timer_count.get() + 1));
        self.timers.borrow_mut().insert(key, timer);
        key
    }

    fn take_ready(&self) -> Option<Rc<Thread>> {
        let mut ready = self.ready.borrow_mut();
        let index = match ready.len() {
            0 => return None,
            1 => 0,
            count => self.draw(0..count as u64) as usize,
        };
        Some(ready.swap_remove(index))
    }

    fn give_turn(&self, thread: &Rc<Thread>) {
        let turn = self.now_ns.get() ^ thread.number;
        self.trace.set((self.trace.get().rotate_left(5) ^ turn).wrapping_mul(0x517c_c1b7_2722_0a95));
        self.current.replace(Some(thread.clone()));
        thread.resume();
    }

    fn run_next_timer(&self) {
        let ((due_ns, _), timer) =
            self.timers.borrow_mut().pop_first().expect("all threads wait without end");
        self.now_ns.set(self.now_ns.get().max(due_ns));
        match timer {
            Timer::Wake(thread) => thread.wake(),
            Timer::Deliver(socket, packet) => sockets::deliver(&socket, packet),
        }
    }
}

impl Waiters {
    /// The calling thread is woken at the next change.
    fn join(&self) {
        let (current, mut waiters) = (kernel().current(), self.0.borrow_mut());
        if !waiters.iter().any(|waiter| Rc::ptr_eq(waiter, &current)) {
            waiters.push(current);
        }
    }

    fn wake(&self) {
        self.0.borrow_mut().drain(..).for_each(|thread| thread.wake());
    }

    /// Repeats `attempt` after each change, until it has a result or the deadline has passed.
    fn wait_for<T>(&self, deadline_ns: Option<u64>, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
        loop {
            let result = attempt();
            if result.is_some() || deadline_ns.is_some_and(clock::has_passed) {
                return result;
            }
            self.join();
            threads::wait(deadline_ns);
        }
    }
}

/// The value that a function of libc returns. An error sets `errno`.
fn answer(outcome: Outcome) -> isize {
    outcome.map_or_else(
        |error| {
            // SAFETY: each thread has its `errno`.
            unsafe { *libc::__errno_location() = error };
            -1
        },
        usize::cast_signed,
    )
}

/// Programs subtract from the monotonic clock.
const BOOT_NS: u64 = 1_000_000_000_000;
