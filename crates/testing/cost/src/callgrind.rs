//! Starts a program under callgrind, and controls callgrind from inside by valgrind's client requests.

use std::ffi::CStr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// Replaces this process by `program` under callgrind, which counts nothing until [`start`]. Returns only on failure.
pub fn exec(dumps: &Path, program: &[String]) -> std::io::Error {
    if cfg!(not(target_arch = "x86_64")) {
        return std::io::Error::other("counting needs x86-64");
    }
    Command::new("valgrind")
        .args([
            "--quiet",
            "--tool=callgrind",
            "--instr-atstart=no",
            "--separate-threads=yes",
            "--fair-sched=yes",
        ])
        // The same caches on every machine. The last level is small in proportion to the pool.
        .args(["--cache-sim=yes", "--I1=32768,8,64", "--D1=32768,8,64", "--LL=1048576,16,64"])
        .arg(format!("--callgrind-out-file={}", dumps.display()))
        .args(program)
        // Valgrind counts `rep movsb` and `rep stosb` as one instruction for each byte.
        .env(
            "GLIBC_TUNABLES",
            "glibc.cpu.x86_rep_movsb_threshold=0x40000000:glibc.cpu.x86_rep_stosb_threshold=0x40000000",
        )
        .exec()
}

/// Whether this process runs under valgrind.
pub fn is_running() -> bool {
    request(RUNNING_ON_VALGRIND, 0) > 0
}

/// Starts counting in all threads.
pub fn start() {
    request(START_INSTRUMENTATION, 0);
}

/// Writes the calling thread's counts to a new file, and resets them.
pub fn dump(label: &CStr) {
    request(DUMP_STATS_AT, label.as_ptr().expose_provenance());
}

#[cfg(target_arch = "x86_64")]
fn request(code: usize, argument: usize) -> usize {
    let (words, mut result) = ([code, argument, 0, 0, 0, 0], 0);
    // SAFETY: the rotations add up to 128 bits, so a processor changes only its flags. Valgrind recognizes the sequence,
    // reads the six words and sets `rdx`.
    unsafe {
        std::arch::asm!(
            "rol rdi, 3", "rol rdi, 13", "rol rdi, 61", "rol rdi, 51", "xchg rbx, rbx",
            in("rax") words.as_ptr(),
            inout("rdx") result,
        );
    }
    result
}

#[cfg(not(target_arch = "x86_64"))]
fn request(_code: usize, _argument: usize) -> usize {
    0
}

const RUNNING_ON_VALGRIND: usize = 0x1001;
const CALLGRIND: usize = (b'C' as usize) << 24 | (b'T' as usize) << 16;
const DUMP_STATS_AT: usize = CALLGRIND + 3;
const START_INSTRUMENTATION: usize = CALLGRIND + 4;
