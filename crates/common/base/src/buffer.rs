//! Page-aligned buffers for direct I/O, reused while they are still in the CPU cache.
//!
//! An [`AlignedBuf`] is writable and is owned by one operation at a time. [`AlignedBuf::freeze`] turns it into shared,
//! immutable [`Bytes`], which stay aligned when sliced at block boundaries. The memory returns to its pool when the
//! last holder drops it. A pool limits only the memory that it keeps for reuse. Admission control (the iSCSI budgets)
//! limits the memory in use.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::sync::Arc;

use bytes::Bytes;

use super::units::BLOCK_SIZE;

use crate::sync::Mutex;

/// A writable buffer whose address and capacity are multiples of [`BLOCK_SIZE`].
pub struct AlignedBuf {
    region: Region,
    length: usize,
}

impl AlignedBuf {
    /// A buffer of `length` bytes outside any pool, filled with zeros.
    pub fn zeroed(length: usize) -> Self {
        Self { region: Region::allocate(capacity_for(length), None), length }
    }

    /// A copy of `data` outside any pool.
    pub fn copy_of(data: &[u8]) -> Self {
        let mut buffer = Self::zeroed(data.len());
        buffer.copy_from_slice(data);
        buffer
    }

    /// Makes the buffer shared and immutable.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        // SAFETY: the region holds at least `length` initialised bytes and lives as long as `self`.
        unsafe { std::slice::from_raw_parts(self.region.address.as_ptr(), self.length) }
    }
}

impl DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and `&mut self` makes this the only reference.
        unsafe { std::slice::from_raw_parts_mut(self.region.address.as_ptr(), self.length) }
    }
}

impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl std::fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "AlignedBuf({} bytes)", self.length)
    }
}

/// Whether `data` is aligned for a direct disk write.
pub fn is_block_aligned(data: &[u8]) -> bool {
    data.as_ptr().addr().is_multiple_of(BLOCK_SIZE) && data.len().is_multiple_of(BLOCK_SIZE)
}

/// Keeps released buffers for reuse in power-of-two size classes, up to a byte limit.
#[derive(Clone)]
pub struct BufferPool {
    // A lock because a buffer may be dropped on another thread (a mirror stream holds a slice of it). It is never
    // contended on the data path.
    free_lists: Arc<Mutex<FreeLists>>,
}

impl BufferPool {
    /// A pool that keeps at most `keep_bytes` of released memory.
    pub fn new(keep_bytes: usize) -> Self {
        let free_lists = FreeLists {
            classes: Default::default(),
            wanted: [0; CLASSES],
            takes: 0,
            kept_bytes: 0,
            keep_bytes,
        };
        Self { free_lists: Arc::new(Mutex::new(free_lists)) }
    }

    /// A buffer of `length` bytes. Its contents are unspecified (zeros, or its previous contents), so the caller must
    /// overwrite it before exposing it.
    pub fn get(&self, length: usize) -> AlignedBuf {
        let capacity = capacity_for(length);
        let kept = self.free_lists.lock().take(capacity);
        let region = match kept {
            Some(mut region) => {
                region.home = Some(self.free_lists.clone());
                region
            }
            None => Region::allocate(capacity, Some(self.free_lists.clone())),
        };
        AlignedBuf { region, length }
    }

    /// A pooled copy of `data`.
    pub fn copy_of(&self, data: &[u8]) -> AlignedBuf {
        let mut buffer = self.get(data.len());
        buffer.copy_from_slice(data);
        buffer
    }
}

impl std::fmt::Debug for BufferPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BufferPool({} bytes kept)", self.free_lists.lock().kept_bytes)
    }
}

/// Free lists by size class: class `n` holds regions of `BLOCK_SIZE << n` bytes.
struct FreeLists {
    classes: [Vec<Region>; CLASSES],
    /// The value of `takes` when each class was last asked for.
    wanted: [u64; CLASSES],
    takes: u64,
    kept_bytes: usize,
    keep_bytes: usize,
}

impl FreeLists {
    fn take(&mut self, capacity: usize) -> Option<Region> {
        self.takes += 1;
        *self.wanted.get_mut(class_of(capacity))? = self.takes;
        let region = self.classes[class_of(capacity)].pop()?;
        self.kept_bytes -= capacity;
        Some(region)
    }

    /// Whether a region of `capacity` can be kept. It displaces regions of sizes that were last asked for before its own.
    fn make_room(&mut self, capacity: usize) -> bool {
        let Some(own) = self.wanted.get(class_of(capacity)).copied() else { return false };
        while self.kept_bytes + capacity > self.keep_bytes {
            let older =
                (0..CLASSES).filter(|class| self.wanted[*class] < own && !self.classes[*class].is_empty());
            let oldest = older.min_by_key(|class| self.wanted[*class]);
            let Some(region) = oldest.and_then(|class| self.classes[class].pop()) else { return false };
            self.kept_bytes -= region.capacity;
        }
        true
    }
}

/// One allocation. It is zeroed when allocated, so a recycled one is safe to read.
struct Region {
    address: NonNull<u8>,
    capacity: usize,
    /// The pool that the memory returns to when it is released; `None` while it is on a free list.
    home: Option<Arc<Mutex<FreeLists>>>,
}

// SAFETY: a region is plain memory owned through one handle; nothing in it is tied to a thread.
unsafe impl Send for Region {}
// SAFETY: shared access gives only `&[u8]`.
unsafe impl Sync for Region {}

impl Region {
    fn allocate(capacity: usize, home: Option<Arc<Mutex<FreeLists>>>) -> Self {
        let layout = layout_of(capacity);
        // SAFETY: the layout's size is at least BLOCK_SIZE, never zero.
        let raw = unsafe { alloc(layout) };
        let Some(address) = NonNull::new(raw) else { handle_alloc_error(layout) };
        // SAFETY: `address` points at `capacity` bytes that were just allocated.
        unsafe { address.write_bytes(0, capacity) };
        Self { address, capacity, home }
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        if let Some(home) = self.home.take() {
            let mut free_lists = home.lock();
            if free_lists.make_room(self.capacity) {
                free_lists.kept_bytes += self.capacity;
                let region = Self { address: self.address, capacity: self.capacity, home: None };
                free_lists.classes[class_of(self.capacity)].push(region);
                return;
            }
        }
        // SAFETY: `address` came from `alloc` with this same layout and is freed only here: if the region was put on a
        // free list above, the function has already returned.
        unsafe { dealloc(self.address.as_ptr(), layout_of(self.capacity)) };
    }
}

/// Largest size class kept: 4 KiB << 12 = 16 MiB.
const CLASSES: usize = 13;

fn capacity_for(length: usize) -> usize {
    length.max(BLOCK_SIZE).next_power_of_two()
}

fn class_of(capacity: usize) -> usize {
    (capacity / BLOCK_SIZE).trailing_zeros() as usize
}

fn layout_of(capacity: usize) -> Layout {
    match Layout::from_size_align(capacity, BLOCK_SIZE) {
        Ok(layout) => layout,
        Err(_) => panic!("buffer of {capacity} bytes exceeds the address space"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_aligned_and_reused() {
        let pool = BufferPool::new(1 << 20);
        let first = pool.get(5000);
        let address = first.as_ptr();
        assert!(address.addr().is_multiple_of(BLOCK_SIZE));
        assert_eq!(first.len(), 5000);
        let shared = first.freeze();
        let slice = shared.slice(4096..);
        drop(shared);
        assert_ne!(pool.get(8192).as_ptr(), address, "still held by a slice");
        drop(slice);
        assert_eq!(pool.get(8192).as_ptr(), address);
    }

    #[test]
    fn new_buffers_are_zeros_whatever_their_memory_held() {
        for _ in 0..100 {
            let mut buffer = AlignedBuf::zeroed(8192);
            assert!(buffer.iter().all(|&byte| byte == 0));
            buffer.fill(1);
        }
    }

    #[test]
    fn a_pool_keeps_no_more_than_its_limit() {
        let pool = BufferPool::new(8192);
        let held: Vec<_> = (0..4).map(|_| pool.get(4096)).collect();
        drop(held);
        assert_eq!(pool.free_lists.lock().kept_bytes, 8192);
    }

    #[test]
    fn a_size_that_is_in_use_displaces_one_that_is_not() {
        let pool = BufferPool::new(8192);
        drop((pool.get(4096), pool.get(4096)));
        drop(pool.get(8192));
        let kept = pool.free_lists.lock().classes.each_ref().map(Vec::len);
        assert_eq!(kept[..2], [0, 1]);
    }

    #[test]
    fn outlives_its_pool() {
        let pool = BufferPool::new(1 << 20);
        let buffer = pool.copy_of(b"kept");
        drop(pool);
        assert_eq!(&buffer.freeze()[..], b"kept");
    }
}
