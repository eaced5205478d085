//! Files as disks: each access at an offset takes a random time, and a write is in a volatile cache until it is flushed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ffi::c_void;
use std::io::IoSlice;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;

use libc::c_int;

use super::{Outcome, answer, clock, kernel, real};

#[derive(Default)]
pub struct Disks {
    has_caches: Cell<bool>,
    /// The inodes of the sparse files that cannot grow.
    full: RefCell<Vec<u64>>,
    /// Those of the files that take no write.
    failed: RefCell<Vec<u64>>,
    /// Those of the files that are as slow as a busy hard disk.
    slow: RefCell<Vec<u64>>,
    /// In the order of their first write.
    caches: RefCell<Vec<Cache>>,
}

/// The writes to one file that a power cut may undo.
struct Cache {
    machine: String,
    inode: u64,
    /// Opened anew, so that it holds no lock.
    file: c_int,
    /// By offset, the contents that a block has had since the last flush, without the present ones.
    earlier: BTreeMap<u64, Vec<Vec<u8>>>,
    /// The file's length before what was appended since the last flush.
    flushed_bytes: Option<u64>,
}

/// Without this, writes are durable at once, which is faster to simulate.
pub fn enable_caches() {
    kernel().disks.has_caches.set(true);
}

/// Each block that the machine has written and not flushed keeps any of the contents that it has had, and a file any part of
/// what was appended. Kill its processes first.
pub fn cut_power(machine: &str) {
    let kernel = kernel();
    for cache in kernel.disks.caches.borrow_mut().extract_if(.., |cache| cache.machine == machine) {
        for (offset, earlier) in &cache.earlier {
            if let Some(contents) = earlier.get(kernel.draw(0..earlier.len() as u64 + 1) as usize) {
                real::write_at(cache.file, contents, *offset).unwrap();
            }
        }
        if let Some(flushed_bytes) = cache.flushed_bytes {
            let length = facts_of(cache.file).st_size.cast_unsigned();
            let kept = kernel.draw(flushed_bytes.min(length)..length + 1);
            // SAFETY: no memory is passed.
            unsafe { real::call(libc::SYS_ftruncate, [cache.file as usize, kept as usize]) }.unwrap();
        }
        real::close(cache.file).unwrap();
    }
}

/// From now on, only these sparse files have no room for their holes.
pub fn set_full(files: &[String]) {
    kernel().disks.full.replace(inodes_of(files));
}

/// From now on, only these files take no write.
pub fn set_failed(files: &[String]) {
    kernel().disks.failed.replace(inodes_of(files));
}

/// From now on, only these files are slow.
pub fn set_slow(files: &[String]) {
    kernel().disks.slow.replace(inodes_of(files));
}

fn is_among(inodes: &RefCell<Vec<u64>>, descriptor: c_int) -> bool {
    let inodes = inodes.borrow();
    !inodes.is_empty() && inodes.contains(&inode_of(descriptor))
}

fn inodes_of(files: &[String]) -> Vec<u64> {
    files.iter().map(|path| std::fs::metadata(path).unwrap().ino()).collect()
}

fn lacks_room(descriptor: c_int, range: Range<u64>) -> bool {
    // SAFETY: no memory is passed.
    let hole = || unsafe { libc::lseek(descriptor, range.start.cast_signed(), libc::SEEK_HOLE) };
    is_among(&kernel().disks.full, descriptor) && range.contains(&hole().cast_unsigned())
}

/// The walk's own access takes no time.
fn wait_for_disk(descriptor: c_int) {
    if !kernel().current().process.is_first() {
        clock::delay(if is_among(&kernel().disks.slow, descriptor) { SLOW_ACCESS_NS } else { ACCESS_NS });
    }
}

fn check_failure(descriptor: c_int) -> Outcome<()> {
    if is_among(&kernel().disks.failed, descriptor) { Err(libc::EIO) } else { Ok(()) }
}

/// Makes a `write` that has no offset, and dates the file by the virtual clock.
pub(super) fn append(descriptor: c_int, write: impl FnOnce() -> Outcome) -> Outcome {
    check_failure(descriptor)?;
    with_cache(descriptor, |cache| {
        _ = cache.flushed_bytes.get_or_insert(facts_of(descriptor).st_size.cast_unsigned())
    });
    let written = write()?;
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    clock::clock_gettime(libc::CLOCK_REALTIME, &mut now);
    // SAFETY: the call gets two times.
    unsafe { libc::futimens(descriptor, [now; 2].as_ptr()) };
    Ok(written)
}

fn inode_of(descriptor: c_int) -> u64 {
    facts_of(descriptor).st_ino
}

fn facts_of(descriptor: c_int) -> libc::stat {
    // SAFETY: zeros are a valid `stat`, and the call gets room for one.
    unsafe {
        let mut facts: libc::stat = std::mem::zeroed();
        real::call(libc::SYS_fstat, [descriptor as usize, &raw mut facts as usize]).unwrap();
        facts
    }
}

/// Calls `change` with the file's cache, if there are caches and the caller is on a machine.
fn with_cache(descriptor: c_int, change: impl FnOnce(&mut Cache)) {
    let (disks, thread) = (&kernel().disks, kernel().current());
    if !disks.has_caches.get() || thread.process.machine.is_empty() {
        return;
    }
    let inode = inode_of(descriptor);
    let mut caches = disks.caches.borrow_mut();
    let index = caches.iter().position(|cache| cache.inode == inode).unwrap_or_else(|| {
        let path = format!("/proc/self/fd/{descriptor}\0");
        // SAFETY: the path ends with a zero.
        let file = unsafe { real::call(libc::SYS_open, [path.as_ptr() as usize, libc::O_RDWR as usize]) };
        let (machine, earlier) = (thread.process.machine.clone(), BTreeMap::new());
        caches.push(Cache { machine, inode, file: file.unwrap() as c_int, earlier, flushed_bytes: None });
        caches.len() - 1
    });
    change(&mut caches[index]);
}

fn write(descriptor: c_int, pieces: &[IoSlice<'_>], offset: u64, flags: c_int) -> Outcome {
    wait_for_disk(descriptor);
    let end = offset + pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
    check_failure(descriptor)?;
    if lacks_room(descriptor, offset..end) {
        return Err(libc::ENOSPC);
    }
    with_cache(descriptor, |cache| {
        for block in (offset - offset % BLOCK..end).step_by(BLOCK as usize) {
            if flags & libc::RWF_DSYNC != 0 {
                cache.earlier.remove(&block);
                continue;
            }
            let mut contents = vec![0; BLOCK as usize];
            real::read_at(cache.file, &mut contents, block).unwrap();
            cache.earlier.entry(block).or_default().push(contents);
        }
    });
    // SAFETY: an `IoSlice` is an `iovec`.
    unsafe {
        real::call(
            libc::SYS_pwritev,
            [descriptor as usize, pieces.as_ptr() as usize, pieces.len(), offset as usize],
        )
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pread64(descriptor: c_int, buffer: *mut c_void, length: usize, offset: u64) -> isize {
    wait_for_disk(descriptor);
    // SAFETY: the caller passes room for `length` bytes.
    answer(real::read_at(
        descriptor,
        unsafe { std::slice::from_raw_parts_mut(buffer.cast(), length) },
        offset,
    ))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(descriptor: c_int, data: *const c_void, length: usize, offset: u64) -> isize {
    // SAFETY: the caller passes `length` bytes.
    let data = unsafe { std::slice::from_raw_parts(data.cast(), length) };
    answer(write(descriptor, &[IoSlice::new(data)], offset, 0))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwritev64(
    descriptor: c_int,
    pieces: *const IoSlice<'_>,
    count: c_int,
    offset: u64,
) -> isize {
    // SAFETY: the conditions are the same.
    unsafe { pwritev64v2(descriptor, pieces, count, offset, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwritev64v2(
    descriptor: c_int,
    pieces: *const IoSlice<'_>,
    count: c_int,
    offset: u64,
    flags: c_int,
) -> isize {
    // SAFETY: the caller passes so many pieces.
    answer(write(descriptor, unsafe { std::slice::from_raw_parts(pieces, count as usize) }, offset, flags))
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(descriptor: c_int) -> c_int {
    clock::delay(FLUSH_NS);
    let inode = inode_of(descriptor);
    for cache in kernel().disks.caches.borrow_mut().extract_if(.., |cache| cache.inode == inode) {
        real::close(cache.file).unwrap();
    }
    0
}

#[unsafe(no_mangle)]
extern "C" fn fsync(descriptor: c_int) -> c_int {
    fdatasync(descriptor)
}

const BLOCK: u64 = 4096;
const ACCESS_NS: Range<u64> = 20_000..300_000;
const SLOW_ACCESS_NS: Range<u64> = 10_000_000..40_000_000;
const FLUSH_NS: Range<u64> = 100_000..1_000_000;
