//! Calls of the real kernel. They bypass libc, whose functions are replaced.

use std::arch::asm;

use libc::{c_int, c_long};

use super::Outcome;

/// # Safety
/// The arguments are valid for this system call.
pub unsafe fn call<const COUNT: usize>(number: c_long, given: [usize; COUNT]) -> Outcome {
    let mut arguments = [0; 6];
    arguments[..COUNT].copy_from_slice(&given);
    let result: isize;
    // SAFETY: these are the registers of a system call on x86-64.
    unsafe {
        asm!(
            "syscall",
            inlateout("rax") number => result,
            in("rdi") arguments[0], in("rsi") arguments[1], in("rdx") arguments[2],
            in("r10") arguments[3], in("r8") arguments[4], in("r9") arguments[5],
            lateout("rcx") _, lateout("r11") _,
            options(nostack),
        );
    }
    if (-4095..0).contains(&result) { Err(-result as c_int) } else { Ok(result.cast_unsigned()) }
}

pub fn socket(domain: c_int, kind: c_int) -> Outcome {
    // SAFETY: no memory is passed.
    unsafe { call(libc::SYS_socket, [domain as usize, kind as usize]) }
}

/// A descriptor that only reserves its number.
pub fn placeholder() -> Outcome {
    // SAFETY: no memory is passed.
    unsafe { call(libc::SYS_eventfd2, []) }
}

/// The same, which also takes the options of a socket.
pub fn placeholder_socket() -> Outcome {
    socket(libc::AF_UNIX, libc::SOCK_DGRAM)
}

/// A file without a name.
pub fn file_with(contents: &[u8]) -> Outcome {
    // SAFETY: the call gets a C string.
    let descriptor = unsafe { call(libc::SYS_memfd_create, [c"".as_ptr() as usize]) }?;
    write_at(descriptor as c_int, contents, 0).map(|_| descriptor)
}

pub fn duplicate(descriptor: c_int) -> Outcome {
    // SAFETY: no memory is passed.
    unsafe { call(libc::SYS_dup, [descriptor as usize]) }
}

pub fn close(descriptor: c_int) -> Outcome {
    // SAFETY: no memory is passed.
    unsafe { call(libc::SYS_close, [descriptor as usize]) }
}

pub fn read_at(descriptor: c_int, buffer: &mut [u8], offset: u64) -> Outcome {
    let arguments = [descriptor as usize, buffer.as_mut_ptr() as usize, buffer.len(), offset as usize];
    // SAFETY: the buffer has this length.
    unsafe { call(libc::SYS_pread64, arguments) }
}

pub fn write_at(descriptor: c_int, data: &[u8], offset: u64) -> Outcome {
    // SAFETY: the data has this length.
    unsafe {
        call(libc::SYS_pwrite64, [descriptor as usize, data.as_ptr() as usize, data.len(), offset as usize])
    }
}
