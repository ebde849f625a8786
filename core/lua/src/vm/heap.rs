//! The memory of one Lua state. The heap tracks its own blocks, so it can free them without
//! accessing the Lua state.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::cell::Cell;
use std::ptr::null_mut;

use crate::meter::Meter;

/// A state's first objects are bump-allocated from one block of this size, and are not freed
/// individually. Most scripts fit entirely in this block.
const REGION_BYTES: usize = 8 << 10;
/// The alignment that Lua's objects need.
const ALIGNMENT: usize = 8;

/// Precedes each block, and links it into the heap's list.
#[repr(C)]
struct Header {
    previous: *mut Self,
    next: *mut Self,
    size: usize,
}

pub(super) struct Heap {
    /// The newest block.
    first: Cell<*mut Header>,
    region: *mut u8,
    region_used: Cell<usize>,
}

/// Returns the bytes charged for a block, including the allocator's rounding.
const fn charged_bytes(size: usize) -> usize {
    (size + size / 8 + size_of::<Header>()).next_multiple_of(16)
}

fn layout(size: usize) -> Layout {
    Layout::from_size_align(size_of::<Header>() + size, ALIGNMENT)
        .expect("the meter has already checked the size")
}

impl Heap {
    pub(super) fn new(meter: &Meter<'_>) -> Self {
        let mut heap =
            Self { first: Cell::new(null_mut()), region: null_mut(), region_used: Cell::new(0) };
        heap.region = heap.allocate_block(REGION_BYTES, meter);
        heap
    }

    /// Allocates `size` bytes, or stops the script.
    #[inline]
    pub(super) fn allocate(&self, size: usize, meter: &Meter<'_>) -> *mut u8 {
        let used = self.region_used.get();
        if size > REGION_BYTES - used {
            return self.allocate_block(size, meter);
        }
        self.region_used.set(used + size.next_multiple_of(ALIGNMENT));
        self.region.wrapping_add(used)
    }

    fn allocate_block(&self, size: usize, meter: &Meter<'_>) -> *mut u8 {
        meter.allocate(charged_bytes(size));
        let (layout, next) = (layout(size), self.first.get());
        // SAFETY: The layout has a non-zero size, and is large enough and suitably aligned for the
        // header. `next` is null or a block of this heap.
        unsafe {
            #[allow(clippy::cast_ptr_alignment)]
            let header = alloc(layout).cast::<Header>();
            if header.is_null() {
                handle_alloc_error(layout);
            }
            header.write(Header { previous: null_mut(), next, size });
            if !next.is_null() {
                (*next).previous = header;
            }
            self.first.set(header);
            header.add(1).cast()
        }
    }

    /// # Safety
    /// `block` must have come from [`Self::allocate`] on this heap, and must not be used again.
    #[inline]
    pub(super) unsafe fn free(&self, block: *mut u8, meter: &Meter<'_>) {
        if block.addr().wrapping_sub(self.region.addr()) < REGION_BYTES {
            return;
        }
        // SAFETY: A block outside the region is preceded by its header, whose links are null or
        // point to blocks of this heap.
        unsafe {
            #[allow(clippy::cast_ptr_alignment)]
            let header = block.cast::<Header>().sub(1);
            let Header { previous, next, size } = header.read();
            if previous.is_null() {
                self.first.set(next);
            } else {
                (*previous).next = next;
            }
            if !next.is_null() {
                (*next).previous = previous;
            }
            dealloc(header.cast(), layout(size));
            meter.free(charged_bytes(size));
        }
    }
}

impl Drop for Heap {
    fn drop(&mut self) {
        let mut header = self.first.get();
        while !header.is_null() {
            // SAFETY: The list holds each live block once, with its size.
            unsafe {
                let Header { next, size, .. } = header.read();
                dealloc(header.cast(), layout(size));
                header = next;
            }
        }
    }
}
