//! The system's clocks that the standard library does not give as a number.

/// The time of a clock in nanoseconds, or zero if there is no such clock. It asks libc, where the simulators put their time.
#[inline]
pub fn read_ns(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writes. With an invalid clock, the call fails and leaves it unchanged.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    // 2^64 ns are 584 years.
    time.tv_sec.cast_unsigned() * 1_000_000_000 + time.tv_nsec.cast_unsigned()
}
