//! Counts the bytes on the heap, so that a run can tell how much memory a node has held.

use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering};

/// Counting all the time would slow every allocation down.
static IS_COUNTING: AtomicBool = AtomicBool::new(false);

/// The bytes freed, less those allocated, since the counting began.
static FREED_BYTES: AtomicIsize = AtomicIsize::new(0);

/// Returns by how many bytes `work` shrinks the heap. No other thread may run meanwhile.
pub(super) fn freed_by(work: impl FnOnce()) -> u64 {
    IS_COUNTING.store(true, Ordering::Relaxed);
    work();
    IS_COUNTING.store(false, Ordering::Relaxed);
    u64::try_from(FREED_BYTES.swap(0, Ordering::Relaxed)).unwrap_or(0)
}

/// The global allocator must report each change, in bytes.
#[inline]
pub fn count_heap(freed: usize, allocated: usize) {
    if IS_COUNTING.load(Ordering::Relaxed) {
        FREED_BYTES.fetch_add(freed.cast_signed() - allocated.cast_signed(), Ordering::Relaxed);
    }
}
