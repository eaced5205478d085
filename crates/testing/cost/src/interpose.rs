//! Replaces the functions of libc through which timing and chance reach the data path. The linker prefers these definitions.
//!
//! Outside a lockstep, each makes the plain system call.

use std::cell::Cell;
use std::ffi::c_void;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicPtr, Ordering};

use libc::{c_int, c_long};

use crate::lockstep;

/// Monotonic clocks show virtual time.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    static REAL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    let Some(now_ns) =
        lockstep::now_ns().filter(|_| matches!(clock, libc::CLOCK_MONOTONIC | libc::CLOCK_BOOTTIME))
    else {
        type Real = unsafe extern "C" fn(libc::clockid_t, *mut libc::timespec) -> c_int;
        // SAFETY: this is the function's type, and the caller's arguments are valid for it.
        return unsafe {
            std::mem::transmute::<*mut c_void, Real>(real(&REAL, c"clock_gettime"))(clock, time)
        };
    };
    let now =
        libc::timespec { tv_sec: (now_ns / 1_000_000_000) as _, tv_nsec: (now_ns % 1_000_000_000) as _ };
    // SAFETY: the caller passes room for one timespec.
    unsafe { time.write(now) };
    0
}

/// The data path's random numbers are the same in every run. They decide hash tables' layouts and the order of ready tasks.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize {
    thread_local!(static DRAWN: Cell<u64> = const { Cell::new(0) });
    let Some(seed) = lockstep::seed() else {
        let arguments = [buffer as c_long, length as c_long, flags.into(), 0, 0, 0];
        return plain_syscall(libc::SYS_getrandom, arguments) as isize;
    };
    for index in 0..length {
        let hash =
            BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, DRAWN.replace(DRAWN.get() + 1)));
        // SAFETY: the caller passes room for `length` bytes.
        unsafe { buffer.wrapping_add(index).write(hash as u8) };
    }
    length as isize
}

/// An event loop of the data path waits for its turn.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    epoll: c_int,
    events: *mut libc::epoll_event,
    room: c_int,
    timeout_ms: c_int,
) -> c_int {
    // SAFETY: the caller's arguments are valid for this call too.
    lockstep::wait(timeout_ms, |timeout_ms| unsafe {
        libc::epoll_pwait(epoll, events, room, timeout_ms, std::ptr::null())
    })
}

/// So does the load.
#[unsafe(no_mangle)]
unsafe extern "C" fn poll(descriptors: *mut libc::pollfd, count: libc::nfds_t, timeout_ms: c_int) -> c_int {
    // SAFETY: the caller's arguments are valid for this call too.
    lockstep::wait(timeout_ms, |timeout_ms| unsafe { plain_poll(descriptors, count, timeout_ms) })
}

/// TCP sockets use Reno, because BBR paces them in real time.
#[unsafe(no_mangle)]
extern "C" fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int {
    let socket =
        plain_syscall(libc::SYS_socket, [domain, kind, protocol, 0, 0, 0].map(c_long::from)) as c_int;
    if socket >= 0 && domain == libc::AF_INET && lockstep::is_attached() {
        // SAFETY: the option has four bytes. A socket of another protocol refuses it.
        unsafe {
            libc::setsockopt(socket, libc::IPPROTO_TCP, libc::TCP_CONGESTION, c"reno".as_ptr().cast(), 4)
        };
    }
    socket
}

/// Disk operations complete in their order, before their submission returns. Variadic integers are passed like named ones.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: c_long,
    b: c_long,
    c: c_long,
    d: c_long,
    e: c_long,
    f: c_long,
) -> c_long {
    if number != libc::SYS_io_uring_enter || !lockstep::is_seated() {
        return plain_syscall(number, [a, b, c, d, e, f]);
    }
    let (ring, count) = (a as c_int, c_long::from(b as u32));
    let before = unreaped(ring);
    for completed in before + 1..=before + count {
        let enter = |entries| plain_syscall(number, [a, entries, completed, GET_EVENTS, 0, 0]);
        assert_eq!(enter(1), 1, "the kernel takes an entry");
        // A wait that follows a submission does not report an interruption.
        while enter(0) < 0 {}
        lockstep::count_disk_operation();
    }
    count
}

/// The completions that a ring holds.
fn unreaped(ring: c_int) -> c_long {
    let mut watched = libc::pollfd { fd: ring, events: libc::POLLIN, revents: 0 };
    // SAFETY: `watched` is one pollfd.
    if unsafe { plain_poll(&raw mut watched, 1, 0) } == 0 {
        return 0;
    }
    let facts = std::fs::read_to_string(format!("/proc/self/fdinfo/{ring}")).expect("a ring has facts");
    let fact = |name| facts.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u32>().ok());
    let (head, tail) = fact("CqHead:").zip(fact("CqTail:")).expect("the kernel shows a ring's completions");
    tail.wrapping_sub(head).into()
}

/// # Safety
/// `descriptors` points to `count` entries.
unsafe fn plain_poll(descriptors: *mut libc::pollfd, count: libc::nfds_t, timeout_ms: c_int) -> c_int {
    let timeout = libc::timespec {
        tv_sec: (timeout_ms / 1000).into(),
        tv_nsec: c_long::from(timeout_ms % 1000) * 1_000_000,
    };
    let timeout = if timeout_ms < 0 { std::ptr::null() } else { &raw const timeout };
    // SAFETY: by this function's condition, and the timeout lives through the call.
    unsafe { libc::ppoll(descriptors, count, timeout, std::ptr::null()) }
}

/// Makes a system call. Its arguments are those of a caller of libc, or this program's own.
pub fn plain_syscall(number: c_long, [a, b, c, d, e, f]: [c_long; 6]) -> c_long {
    static REAL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    type Real = unsafe extern "C" fn(c_long, ...) -> c_long;
    // SAFETY: this is the function's type, and the callers pass what their system call expects.
    unsafe { std::mem::transmute::<*mut c_void, Real>(real(&REAL, c"syscall"))(number, a, b, c, d, e, f) }
}

/// The address of libc's function. It takes no lock, because locks call `syscall`.
fn real(known: &AtomicPtr<c_void>, name: &std::ffi::CStr) -> *mut c_void {
    if known.load(Ordering::Relaxed).is_null() {
        // SAFETY: the name is a C string.
        known.store(unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) }, Ordering::Relaxed);
    }
    known.load(Ordering::Relaxed)
}

/// `IORING_ENTER_GETEVENTS`.
const GET_EVENTS: c_long = 1;
