//! Virtual time and seeded chance. Time advances while all threads wait, and a little each time that a program reads it.

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use libc::c_int;
use rand::Rng;

use super::{Waiters, kernel};

#[derive(Default)]
pub struct Clock {
    /// How far the wall clocks of all processes but the first are ahead.
    ahead_seconds: Cell<i64>,
}

/// Sets the wall clocks of the programs.
pub fn set_ahead(seconds: i64) {
    kernel().clock.ahead_seconds.set(seconds);
}

/// Lets time pass during which no thread runs.
pub fn skip(time: Duration) {
    kernel().now_ns.update(|now_ns| now_ns + time.as_nanos() as u64);
}

pub(super) fn has_passed(time_ns: u64) -> bool {
    kernel().now_ns.get() >= time_ns
}

/// The end of a timeout of `poll`, where a negative one is none.
pub(super) fn deadline_after(timeout_ms: c_int) -> Option<u64> {
    u64::try_from(timeout_ms).ok().map(|timeout_ms| kernel().now_ns.get() + timeout_ms * 1_000_000)
}

pub(super) fn nanoseconds(time: &libc::timespec) -> u64 {
    (time.tv_sec as u64).saturating_mul(SECOND_NS).saturating_add(time.tv_nsec as u64)
}

/// The calling thread sleeps for a time from this range.
pub(super) fn delay(range_ns: Range<u64>) {
    sleep_until(kernel().now_ns.get() + kernel().draw(range_ns));
}

/// For a thread that only polls: the others run, and time passes.
pub(super) fn give_way() {
    delay(1_000..10_000);
}

fn sleep_until(deadline_ns: u64) {
    Waiters::default().wait_for(Some(deadline_ns), || None::<()>);
}

#[unsafe(no_mangle)]
pub(super) extern "C" fn clock_gettime(clock: libc::clockid_t, time: &mut libc::timespec) -> c_int {
    let kernel = kernel();
    let is_first = kernel.current().process.is_first();
    // A line that is added to the walk's log leaves the run as it is.
    kernel.now_ns.update(|now_ns| now_ns + if is_first { 0 } else { READING_NS });
    time.tv_sec = (kernel.now_ns.get() / SECOND_NS).cast_signed();
    time.tv_nsec = (kernel.now_ns.get() % SECOND_NS).cast_signed();
    if clock == libc::CLOCK_REALTIME {
        time.tv_sec += BOOT_DATE_SECONDS + if is_first { 0 } else { kernel.clock.ahead_seconds.get() };
    }
    0
}

#[unsafe(no_mangle)]
extern "C" fn clock_nanosleep(
    _: libc::clockid_t,
    flags: c_int,
    time: *const libc::timespec,
    _: *mut libc::timespec,
) -> c_int {
    let start_ns = if flags == libc::TIMER_ABSTIME { 0 } else { kernel().now_ns.get() };
    // SAFETY: the caller passes a time, which may also be the room for the remainder.
    sleep_until(start_ns.saturating_add(nanoseconds(unsafe { &*time })));
    0
}

/// # Safety
/// There is room for `length` bytes.
#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _: u32) -> isize {
    if length > 0 {
        // SAFETY: by this function's condition.
        kernel().random.borrow_mut().fill_bytes(unsafe { std::slice::from_raw_parts_mut(buffer, length) });
    }
    length.cast_signed()
}

const SECOND_NS: u64 = 1_000_000_000;
const READING_NS: u64 = 30;
/// 2030-01-07 09:00 UTC, a Monday.
const BOOT_DATE_SECONDS: i64 = 1_894_006_800;
