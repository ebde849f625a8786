//! Per-node heap accounting. All nodes of a run share one process, so each allocation is charged to
//! the node that is being polled. A byte before each block records the owner, because the block may
//! be freed while another node is running.
//!
//! Counting works only in a binary whose global allocator is `TaggingAllocator`. It is per thread,
//! since a run uses one thread. Allocations of the simulated environment (disk, network and trace)
//! are not charged to any node.
#![allow(unsafe_code)] // required to implement `GlobalAlloc`

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::ptr::null_mut;
use std::task::{Context, Poll};

/// The maximum number of owners. Owner 0 is used for allocations that do not belong to any node.
const OWNERS: usize = 32;
/// The minimum size of the header before each block. The header is larger if the block's alignment
/// requires it.
const HEADER_BYTES: usize = 8;

/// The heap usage of one owner.
#[derive(Debug, Clone, Copy, Default)]
struct HeapUsage {
    /// Currently allocated bytes. Signed, because blocks allocated before a reset may be freed
    /// after it.
    held: isize,
    /// The highest value of `held`.
    peak: isize,
}

thread_local! {
    static OWNER: Cell<u8> = const { Cell::new(0) };
    static USAGE: [Cell<HeapUsage>; OWNERS] =
        const { [const { Cell::new(HeapUsage { held: 0, peak: 0 }) }; OWNERS] };
}

#[inline]
fn count(owner: u8, bytes: isize) {
    USAGE.with(|usages| {
        if let Some(usage) = usages.get(usize::from(owner)) {
            let HeapUsage { held, peak } = usage.get();
            let held = held + bytes;
            usage.set(HeapUsage { held, peak: held.max(peak) });
        }
    });
}

/// Resets the usage of all owners to zero at the start of a run.
pub fn reset() {
    USAGE.with(|usages| usages.iter().for_each(|usage| usage.set(HeapUsage::default())));
}

/// Returns the peak heap usage of `node` on this thread, in bytes.
pub fn peak(node: u64) -> u64 {
    let peak = USAGE.with(|usages| usages.get(owner(node)).map(|usage| usage.get().peak));
    peak.map_or(0, |peak| peak.max(0) as u64)
}

fn owner(node: u64) -> usize {
    usize::try_from(node).ok().filter(|owner| *owner < OWNERS).unwrap_or(0)
}

/// Sets the owner of new allocations, and restores the previous owner when dropped.
#[must_use]
pub struct OwnerGuard {
    previous: u8,
}

/// Charges allocations to `node` until the guard is dropped.
fn charge_to(node: u64) -> OwnerGuard {
    OwnerGuard { previous: OWNER.replace(owner(node) as u8) }
}

/// Stops charging allocations to any node until the guard is dropped. Used by the simulated
/// environment.
pub fn untracked() -> OwnerGuard {
    charge_to(0)
}

impl Drop for OwnerGuard {
    fn drop(&mut self) {
        OWNER.set(self.previous);
    }
}

/// A future whose allocations are charged to one node.
pub struct TrackedFuture<F> {
    node: u64,
    future: Pin<Box<F>>,
}

impl<F> TrackedFuture<F> {
    /// Wraps a future so that its allocations are charged to `node`.
    pub fn new(node: u64, future: F) -> Self {
        Self { node, future: Box::pin(future) }
    }
}

impl<F: Future> Future for TrackedFuture<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let _owner = charge_to(self.node);
        self.future.as_mut().poll(context)
    }
}

/// An allocator that tags each block with its owner and counts the usage per owner.
#[derive(Debug)]
pub struct TaggingAllocator<A>(pub A);

/// Returns the layout extended by a header, and the size of the header.
#[inline]
fn with_header(layout: Layout) -> Option<(Layout, usize)> {
    let header = layout.align().max(HEADER_BYTES);
    let bytes = layout.size().checked_add(header)?;
    Layout::from_size_align(bytes, layout.align()).ok().map(|outer| (outer, header))
}

/// Tags and counts a new block for the current owner. Returns the address after the header, or null
/// if `base` is null.
///
/// # Safety
/// `base` must be null or point to an allocation of `header + bytes` bytes.
#[inline]
unsafe fn tag_block(base: *mut u8, header: usize, bytes: usize) -> *mut u8 {
    if base.is_null() {
        return base;
    }
    let owner = OWNER.get();
    count(owner, bytes as isize);
    // SAFETY: the header is at least one byte long and directly precedes the block.
    unsafe {
        let block = base.add(header);
        block.sub(1).write(owner);
        block
    }
}

// SAFETY: each block lies inside an allocation of the inner allocator, after a header that the
// caller never sees. The header size is a multiple of the alignment, because both are powers of two
// and the header size is at least the alignment. The block therefore has the same alignment as the
// inner allocation.
unsafe impl<A: GlobalAlloc> GlobalAlloc for TaggingAllocator<A> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some((outer, header)) = with_header(layout) else { return null_mut() };
        // SAFETY: `outer` has a non-zero size.
        unsafe { tag_block(self.0.alloc(outer), header, layout.size()) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let Some((outer, header)) = with_header(layout) else { return null_mut() };
        // SAFETY: `outer` has a non-zero size.
        unsafe { tag_block(self.0.alloc_zeroed(outer), header, layout.size()) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // `alloc` would have failed for this layout
        let Some((outer, header)) = with_header(layout) else { return };
        // SAFETY: this allocator returned the block for this layout, so a header precedes it.
        unsafe {
            count(block.sub(1).read(), -(layout.size() as isize));
            self.0.dealloc(block.sub(header), outer);
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        let Some((outer, header)) = with_header(layout) else { return null_mut() };
        let larger = Layout::from_size_align(bytes, layout.align()).ok().and_then(with_header);
        let Some((larger, _)) = larger else { return null_mut() };
        // SAFETY: a header precedes the block, as in `dealloc`, and is moved with it. `larger` is a
        // valid layout, so its size does not overflow.
        unsafe {
            let owner = block.sub(1).read();
            let base = self.0.realloc(block.sub(header), outer, larger.size());
            if base.is_null() {
                return base;
            }
            count(owner, bytes as isize - layout.size() as isize);
            base.add(header)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::alloc::System;

    const HEAP: TaggingAllocator<System> = TaggingAllocator(System);

    fn held(node: usize) -> isize {
        USAGE.with(|usages| usages[node].get().held)
    }

    /// A block stays charged to the node that allocated it, regardless of which node frees it.
    /// Contents and alignment are preserved.
    #[test]
    fn allocations_are_charged_to_their_owner() {
        reset();
        let layout =
            |bytes, align| Layout::from_size_align(bytes, align).expect("the layout is valid");
        for align in [1, 8, 16, 64, 4096] {
            let previous = held(3);
            // SAFETY: each block is accessed within its bounds and freed with its own layout.
            unsafe {
                let one = {
                    let _owner = charge_to(3);
                    HEAP.alloc(layout(100, align))
                };
                let unowned = HEAP.alloc_zeroed(layout(50, align));
                assert!([one, unowned].iter().all(|block| (*block as usize).is_multiple_of(align)));
                assert_eq!((held(3) - previous, *unowned.add(49)), (100, 0));
                one.write_bytes(7, 100);
                let grown = HEAP.realloc(one, layout(100, align), 5000);
                assert_eq!((held(3) - previous, *grown, *grown.add(99)), (5000, 7, 7));
                let _owner = charge_to(2);
                HEAP.dealloc(grown, layout(5000, align));
                HEAP.dealloc(unowned, layout(50, align));
            }
            assert_eq!((held(0), held(2), held(3)), (0, 0, 0));
        }
        assert_eq!((peak(3), peak(2)), (5000, 0));
        reset();
        assert_eq!(peak(3), 0);
    }

    #[test]
    fn owner_guards_nest() {
        let future = TrackedFuture::new(5, async {
            let inside = OWNER.get();
            let guard = untracked();
            let no_owner = OWNER.get();
            drop(guard);
            (inside, no_owner, OWNER.get())
        });
        let mut context = Context::from_waker(std::task::Waker::noop());
        let polled = Box::pin(future).as_mut().poll(&mut context);
        assert_eq!((polled, OWNER.get()), (Poll::Ready((5, 0, 5)), 0));
    }
}
