//! Keeps the memory of a process from growing with its number of threads.
//!
//! Some versions of mimalloc give each thread its own pages of 4 MiB for each size of medium blocks,
//! and free them only when that thread allocates often. A busy node has dozens of threads that each
//! read a few such blocks from disk, so these pages could take several times the memory in use.

#![expect(unsafe_code, reason = "an allocator handles raw memory")]

use std::alloc::{GlobalAlloc, Layout, System};

/// Takes medium blocks from the system's allocator, and all others from the given one.
#[derive(Debug)]
pub struct SplitAllocator<A>(pub A);

#[inline(always)]
const fn is_medium(bytes: usize) -> bool {
    bytes > 64 << 10 && bytes <= 512 << 10
}

// SAFETY: the size alone chooses the allocator, and callers pass a block's size with the block.
unsafe impl<A: GlobalAlloc> GlobalAlloc for SplitAllocator<A> {
    #[inline(always)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: both allocators have the contract of this function.
        unsafe {
            if is_medium(layout.size()) { System.alloc(layout) } else { self.0.alloc(layout) }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: both allocators have the contract of this function.
        unsafe {
            if is_medium(layout.size()) {
                System.alloc_zeroed(layout)
            } else {
                self.0.alloc_zeroed(layout)
            }
        }
    }

    #[inline(always)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: a block of this size came from the same allocator.
        unsafe {
            if is_medium(layout.size()) {
                System.dealloc(block, layout);
            } else {
                self.0.dealloc(block, layout);
            }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller guarantees a valid new layout. A block is resized in place only if it
        // stays with its allocator. A new one does not overlap it, and both hold the copied bytes.
        unsafe {
            match (is_medium(layout.size()), is_medium(bytes)) {
                (true, true) => System.realloc(block, layout, bytes),
                (false, false) => self.0.realloc(block, layout, bytes),
                _ => {
                    let moved =
                        self.alloc(Layout::from_size_align_unchecked(bytes, layout.align()));
                    if !moved.is_null() {
                        moved.copy_from_nonoverlapping(block, bytes.min(layout.size()));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    struct Counting(Cell<usize>);

    // SAFETY: it passes each call on.
    unsafe impl GlobalAlloc for Counting {
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            self.0.set(self.0.get() + layout.size());
            // SAFETY: the contract is the same.
            unsafe { System.alloc(layout) }
        }

        unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
            self.0.set(self.0.get() - layout.size());
            // SAFETY: the contract is the same.
            unsafe { System.dealloc(block, layout) }
        }
    }

    #[test]
    fn resized_block_keeps_its_bytes_and_returns_to_its_allocator() {
        let allocator = SplitAllocator(Counting(Cell::new(0)));
        let layout = |bytes| Layout::from_size_align(bytes, 64).unwrap();
        let sizes = [(65_536, 65_536), (65_537, 0), (524_288, 0), (524_289, 524_289)];
        for (from, _) in sizes {
            for (to, counted) in sizes {
                // SAFETY: each call gets the layout of the block, and no access leaves it.
                unsafe {
                    let block = allocator.alloc_zeroed(layout(from));
                    block.write_bytes(7, from);
                    let block = allocator.realloc(block, layout(from), to);
                    assert_eq!(
                        std::slice::from_raw_parts(block, from.min(to)),
                        vec![7; from.min(to)]
                    );
                    assert_eq!(allocator.0.0.get(), counted);
                    allocator.dealloc(block, layout(to));
                }
                assert_eq!(allocator.0.0.get(), 0);
            }
        }
    }
}
