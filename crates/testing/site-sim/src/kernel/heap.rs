//! The heap of all processes: a list of free blocks for each small size, without locks. glibc has the large blocks.
//!
//! An allocator from a library would keep its state in static variables, of which each process has a copy.

use std::alloc::{GlobalAlloc, Layout, System, handle_alloc_error};
use std::ptr::{NonNull, null_mut};
use std::sync::atomic::{AtomicPtr, Ordering};

struct Heap;

struct Lists {
    /// By size class. A free block begins with the address of the next.
    free: [*mut u8; MAX_BYTES / STEP_BYTES + 1],
    unused: *mut u8,
    unused_bytes: usize,
}

#[global_allocator]
static HEAP: Heap = Heap;
/// The first allocation sets it, before the static variables are first copied.
static LISTS: AtomicPtr<Lists> = AtomicPtr::new(null_mut());

// SAFETY: there is one real thread, and no call ends a turn. A block is in use or in one list, and is aligned like its chunk.
unsafe impl GlobalAlloc for Heap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: see above. Zeros are valid `Lists`.
        unsafe {
            let Some(class) = class_of(layout) else { return System.alloc(layout) };
            if LISTS.load(Ordering::Relaxed).is_null() {
                LISTS.store(zeroed(size_of::<Lists>()).cast(), Ordering::Relaxed);
            }
            let (lists, bytes) = (&mut *LISTS.load(Ordering::Relaxed), class * STEP_BYTES);
            let block = lists.free[class];
            if !block.is_null() {
                lists.free[class] = block.cast::<*mut u8>().read();
                return block;
            }
            if lists.unused_bytes < bytes {
                (lists.unused, lists.unused_bytes) = (zeroed(CHUNK_BYTES), CHUNK_BYTES);
            }
            lists.unused_bytes -= bytes;
            lists.unused.add(lists.unused_bytes)
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block came from `alloc` with this layout.
        unsafe {
            let Some(class) = class_of(layout) else { return System.dealloc(block, layout) };
            let first = &mut (*LISTS.load(Ordering::Relaxed)).free[class];
            block.cast::<*mut u8>().write(std::mem::replace(first, block));
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_bytes: usize) -> *mut u8 {
        // SAFETY: the block came from `alloc` with this layout, and the caller's new size is valid for its alignment.
        unsafe {
            let new_layout = Layout::from_size_align_unchecked(new_bytes, layout.align());
            match (class_of(layout), class_of(new_layout)) {
                (None, None) => return System.realloc(block, layout, new_bytes),
                (old, new) if old == new => return block,
                _ => {}
            }
            let moved = self.alloc(new_layout);
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(block, layout.size().min(new_bytes));
                self.dealloc(block, layout);
            }
            moved
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the block has this size.
        unsafe {
            if class_of(layout).is_none() {
                return System.alloc_zeroed(layout);
            }
            let block = self.alloc(layout);
            block.write_bytes(0, layout.size());
            block
        }
    }
}

/// Memory that is never freed.
fn zeroed(bytes: usize) -> *mut u8 {
    let layout = Layout::from_size_align(bytes, STEP_BYTES).unwrap();
    // SAFETY: the size is not zero.
    NonNull::new(unsafe { System.alloc_zeroed(layout) })
        .unwrap_or_else(|| handle_alloc_error(layout))
        .as_ptr()
}

fn class_of(layout: Layout) -> Option<usize> {
    (layout.size() <= MAX_BYTES && layout.align() <= STEP_BYTES).then(|| layout.size().div_ceil(STEP_BYTES))
}

const STEP_BYTES: usize = 16;
const MAX_BYTES: usize = 4096;
const CHUNK_BYTES: usize = 1 << 20;
