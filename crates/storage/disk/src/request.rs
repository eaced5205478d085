//! One operation in an engine: its parameters, its progress and its result.
//!
//! Invariant: a [`Work`] owns the memory of its operation from start to finish, so neither a dropped future nor a late
//! completion can cause a use after free. Short transfers resume where they stopped, and interrupted ones are retried.
//! Every other result is final and is reported once.

use std::os::fd::RawFd;
use std::sync::Arc;

use super::started::Pieces;

use super::DiskErrorKind;
use super::write_cache::WriteCache;
use gemel_base::buffer::AlignedBuf;

/// An operation and its memory.
pub(super) enum Work {
    /// Fill `buffer` from `offset` on.
    Read { offset: u64, buffer: AlignedBuf, done: usize, stalls: u32 },
    /// Write `pieces` from `offset` on, with these `RWF_*` flags.
    Write { offset: u64, pieces: Pieces, flags: i32, length: u64, done: u64, stalls: u32 },
    /// Make completed writes durable.
    Flush,
    /// Discard a range.
    Discard { offset: u64, length: u64 },
}

impl Work {
    pub(super) fn read(offset: u64, buffer: AlignedBuf) -> Self {
        Self::Read { offset, buffer, done: 0, stalls: 0 }
    }

    pub(super) fn write(offset: u64, pieces: Pieces, is_durable: bool) -> Self {
        let (length, flags) = (pieces.bytes() as u64, if is_durable { libc::RWF_DSYNC } else { 0 });
        Self::Write { offset, pieces, flags, length, done: 0, stalls: 0 }
    }

    /// The offset at which a transfer resumes.
    pub(super) fn position(&self) -> u64 {
        match self {
            Self::Read { offset, done, .. } => offset + *done as u64,
            Self::Write { offset, done, .. } => offset + done,
            Self::Discard { offset, .. } => *offset,
            Self::Flush => 0,
        }
    }

    /// Fills `segments` with the iovecs for the rest of a transfer. Adjacent pieces are merged, and the list is limited
    /// to what one system call accepts. It points into `self` and stays valid while `self` lives, even if `self` is
    /// moved: pieces and buffers are on the heap.
    pub(super) fn segments(&mut self, segments: &mut Segments) {
        segments.clear();
        match self {
            Self::Read { buffer, done, .. } => {
                let rest = &mut buffer[*done..];
                let length = rest.len().min(MAX_TRANSFER);
                segments.push(libc::iovec { iov_base: rest.as_mut_ptr().cast(), iov_len: length });
            }
            Self::Write { pieces, done, .. } => {
                segments.reserve_exact(pieces.len().min(MAX_SEGMENTS));
                let mut skip = *done;
                let mut total = 0;
                for piece in pieces.iter() {
                    let Ok(skipped) = usize::try_from(skip.min(piece.len() as u64)) else { break };
                    skip -= skipped as u64;
                    let rest = &piece[skipped..];
                    if !rest.is_empty() && !push_segment(segments, rest, &mut total) {
                        break;
                    }
                }
            }
            Self::Flush | Self::Discard { .. } => {}
        }
    }

    /// Processes the result of a system call (bytes or errno), and returns whether another call is needed.
    pub(super) fn advance(&mut self, result: Result<usize, i32>) -> Progress {
        let moved = match result {
            Ok(moved) => moved,
            Err(libc::EINTR) => return Progress::Again,
            // The kernel did not start the transfer. It may be temporarily short of memory.
            Err(libc::EAGAIN) if self.may_try_again() => return Progress::Again,
            Err(errno) => return self.failed(errno),
        };
        match self {
            Self::Read { buffer, done, .. } => {
                // Direct I/O can resume only at a sector boundary. A partial sector means the end of the file.
                let whole = whole_sectors(moved);
                *done += whole;
                match whole {
                    _ if *done >= buffer.len() => Progress::Done(Ok(())),
                    0 => Progress::Done(Err(DiskErrorKind::Short)),
                    _ => Progress::Again,
                }
            }
            Self::Write { length, done, .. } => {
                let whole = whole_sectors(moved) as u64;
                *done += whole;
                match whole {
                    _ if *done >= *length => Progress::Done(Ok(())),
                    0 => Progress::Done(Err(DiskErrorKind::Io(libc::EIO))),
                    _ => Progress::Again,
                }
            }
            Self::Flush | Self::Discard { .. } => Progress::Done(Ok(())),
        }
    }

    /// The result for the caller.
    pub(super) fn finish(self, outcome: Result<(), DiskErrorKind>) -> Finished {
        match self {
            Self::Read { buffer, .. } => Finished { buffer: Some(buffer), outcome },
            _ => Finished { buffer: None, outcome },
        }
    }

    fn may_try_again(&mut self) -> bool {
        match self {
            Self::Read { stalls, .. } | Self::Write { stalls, .. } => {
                *stalls += 1;
                *stalls <= MAX_STALLS
            }
            Self::Flush | Self::Discard { .. } => false,
        }
    }

    fn failed(&self, errno: i32) -> Progress {
        Progress::Done(match (self, errno) {
            // Not every device or file system supports discard, and the trait allows that.
            (Self::Discard { .. }, libc::EOPNOTSUPP | libc::ENOSYS | libc::ENOTTY | libc::EINVAL) => Ok(()),
            (_, libc::ENOSPC | libc::EDQUOT) => Err(DiskErrorKind::NoSpace),
            (_, libc::ENODEV | libc::ENXIO | libc::ENOMEDIUM) => Err(DiskErrorKind::Gone),
            (_, errno) => Err(DiskErrorKind::Io(errno)),
        })
    }
}

/// The memory of a transfer. A list of more than one is on the heap, and keeps its address when it is moved.
pub(super) type Segments = smallvec::SmallVec<libc::iovec, 1>;

/// Whether an operation is complete.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// Another system call is needed.
    Again,
    /// It is complete.
    Done(Result<(), DiskErrorKind>),
}

/// The result of an operation.
pub(super) struct Finished {
    /// The buffer of a read, filled if `outcome` is `Ok`.
    pub(super) buffer: Option<AlignedBuf>,
    pub(super) outcome: Result<(), DiskErrorKind>,
}

/// An open block device or regular file, as both engines use it. Its lock is released when the kernel has completed the
/// last operation on it.
pub(super) struct OpenFile {
    pub(super) file: std::fs::File,
    pub(super) discard: DiscardMethod,
    pub(super) cache: Arc<WriteCache>,
    /// Whether io_uring must leave its transfers to kernel workers.
    pub(super) needs_workers: bool,
}

impl OpenFile {
    pub(super) fn new(file: std::fs::File, discard: DiscardMethod, cache: Arc<WriteCache>) -> Self {
        Self { needs_workers: super::file::may_block_submission(&file), file, discard, cache }
    }

    pub(super) fn descriptor(&self) -> RawFd {
        std::os::fd::AsRawFd::as_raw_fd(&self.file)
    }
}

/// How a range is discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiscardMethod {
    /// Discards are ignored: a fully written file must stay fully written (see `file`).
    None,
    /// By punching a hole in the file.
    PunchHole,
    /// By a blocking ioctl on the block device.
    BlockDiscard,
}

fn push_segment(segments: &mut Segments, piece: &[u8], total: &mut usize) -> bool {
    let length = piece.len().min(MAX_TRANSFER - *total);
    if length == 0 {
        return false;
    }
    let start = piece.as_ptr().cast_mut();
    *total += length;
    let is_full = segments.len() == MAX_SEGMENTS;
    match segments.last_mut() {
        Some(last) if last.iov_base.addr() + last.iov_len == start.addr() => last.iov_len += length,
        _ if is_full => return false,
        _ => segments.push(libc::iovec { iov_base: start.cast(), iov_len: length }),
    }
    length == piece.len()
}

fn whole_sectors(bytes: usize) -> usize {
    bytes / SECTOR_BYTES * SECTOR_BYTES
}

/// The kernel takes at most this many segments in one call (UIO_MAXIOV).
const MAX_SEGMENTS: usize = 1024;

/// Maximum bytes per system call: below the kernel's limit of 2 GiB minus one page.
const MAX_TRANSFER: usize = 1 << 30;

/// The granularity at which direct I/O stops and resumes.
const SECTOR_BYTES: usize = 512;

/// Maximum retries of a transfer that the kernel could not start.
const MAX_STALLS: u32 = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    fn lengths(work: &mut Work) -> Vec<usize> {
        let mut segments = Segments::new();
        work.segments(&mut segments);
        segments.iter().map(|segment| segment.iov_len).collect()
    }

    #[test]
    fn adjacent_pieces_become_one_segment_and_short_writes_go_on() {
        let memory = AlignedBuf::zeroed(8 * 4096).freeze();
        let other = AlignedBuf::zeroed(4096).freeze();
        let pieces = vec![memory.slice(..4096), memory.slice(4096..12288), other, memory.slice(12288..)];
        let mut work = Work::write(1 << 20, pieces.into(), false);
        assert_eq!(lengths(&mut work), [12288, 4096, 20480]);
        assert_eq!(work.advance(Ok(13000)), Progress::Again);
        assert_eq!(work.position(), (1 << 20) + 12800);
        assert_eq!(lengths(&mut work), [4096 - 512, 20480]);
        assert_eq!(work.advance(Ok(0)), Progress::Done(Err(DiskErrorKind::Io(libc::EIO))));
    }

    #[test]
    fn no_call_takes_more_segments_than_the_kernel() {
        let memory = AlignedBuf::zeroed(2 * 4096).freeze();
        // Every second page, so that no two are adjacent.
        let mut work = Work::write(0, vec![memory.slice(..4096); 1500].into(), false);
        assert_eq!(lengths(&mut work).len(), 1024);
        assert_eq!(work.advance(Ok(1024 * 4096)), Progress::Again);
        assert_eq!(lengths(&mut work).len(), 1500 - 1024);
        assert_eq!(work.advance(Ok((1500 - 1024) * 4096)), Progress::Done(Ok(())));
    }

    #[test]
    fn results_are_final_unless_the_kernel_had_not_started() {
        let read = || Work::read(0, AlignedBuf::zeroed(8192));
        assert_eq!(read().advance(Err(libc::EINTR)), Progress::Again);
        assert_eq!(read().advance(Err(libc::EIO)), Progress::Done(Err(DiskErrorKind::Io(libc::EIO))));
        assert_eq!(read().advance(Err(libc::ENODEV)), Progress::Done(Err(DiskErrorKind::Gone)));
        assert_eq!(read().advance(Ok(100)), Progress::Done(Err(DiskErrorKind::Short)));
        let mut truncated = read();
        assert_eq!(truncated.advance(Ok(4096)), Progress::Again);
        assert_eq!(truncated.advance(Ok(0)), Progress::Done(Err(DiskErrorKind::Short)));
        let mut starved = read();
        let tries = (0..).take_while(|_| starved.advance(Err(libc::EAGAIN)) == Progress::Again).count();
        assert_eq!(tries, MAX_STALLS as usize);
        assert_eq!(
            Work::Flush.advance(Err(libc::EAGAIN)),
            Progress::Done(Err(DiskErrorKind::Io(libc::EAGAIN)))
        );
        let mut full = Work::write(0, vec![].into(), false);
        assert_eq!(full.advance(Err(libc::ENOSPC)), Progress::Done(Err(DiskErrorKind::NoSpace)));
        let mut discard = Work::Discard { offset: 0, length: 4096 };
        assert_eq!(discard.advance(Err(libc::EOPNOTSUPP)), Progress::Done(Ok(())));
    }
}
