//! Counts the bytes on the heap, so that a run can tell how much memory a node has held.

#![expect(unsafe_code, reason = "an allocator handles raw memory")]

use std::alloc::{GlobalAlloc, Layout};
use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering};

use mimalloc::MiMalloc;

/// Counting all the time would slow every allocation down.
static IS_COUNTING: AtomicBool = AtomicBool::new(false);

/// The bytes freed, less those allocated, since the counting began.
static FREED_BYTES: AtomicIsize = AtomicIsize::new(0);

/// The global allocator that the simulation needs for its check of memory.
#[derive(Debug)]
pub struct CountingAllocator;

/// Returns by how many bytes `work` shrinks the heap. No other thread may run meanwhile.
pub(super) fn freed_by(work: impl FnOnce()) -> u64 {
    IS_COUNTING.store(true, Ordering::Relaxed);
    work();
    IS_COUNTING.store(false, Ordering::Relaxed);
    u64::try_from(FREED_BYTES.swap(0, Ordering::Relaxed)).unwrap_or(0)
}

#[inline]
fn count(freed: usize, allocated: usize) {
    if IS_COUNTING.load(Ordering::Relaxed) {
        FREED_BYTES.fetch_add(freed.cast_signed() - allocated.cast_signed(), Ordering::Relaxed);
    }
}

// SAFETY: every call is passed on unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(0, layout.size());
        // SAFETY: both functions have the same contract.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(0, layout.size());
        // SAFETY: both functions have the same contract.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(layout.size(), 0);
        // SAFETY: both functions have the same contract.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count(layout.size(), bytes);
        // SAFETY: both functions have the same contract.
        unsafe { MiMalloc.realloc(block, layout, bytes) }
    }
}
