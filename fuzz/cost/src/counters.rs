//! Counts the real work and the real memory of the current thread, without a clock and without the
//! state machine's own counters. It can also sample stack traces, to show the source of a cost.
//!
//! One unit of work is one instrumented edge of the control flow graph. `main.rs` reports the edges
//! and the bytes that the C library processes.

#![allow(unsafe_code)] // a counting global allocator that forwards to the system allocator

use std::alloc::{GlobalAlloc, Layout, System};
use std::backtrace::Backtrace;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// The bytes that are copied, filled or compared for one unit of work.
const BYTES_PER_UNIT: usize = 32;
/// The work of allocating a block and freeing it later.
const ALLOCATION_UNITS: u64 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Resource {
    /// The peak of the allocated bytes.
    Memory,
    /// Units of work.
    Work,
}

/// A part of a cost, and the stack trace of the code that caused it.
pub(crate) struct Sample {
    pub(crate) amount: u64,
    pub(crate) trace: Backtrace,
}

/// Takes one sample per `interval` bytes or units of work, on average.
pub(crate) struct Sampler {
    resource: Resource,
    interval: u64,
    /// The peak of memory, from an earlier run. The samples describe that moment.
    peak_bytes: u64,
    until_next: i64,
    rng: fastrand::Rng,
    /// A sample of memory is keyed by its address, and is removed when the block is freed.
    samples: BTreeMap<usize, Sample>,
}

impl Sampler {
    pub(crate) fn new(resource: Resource, interval: u64, peak_bytes: u64) -> Self {
        let (rng, samples) = (fastrand::Rng::with_seed(1), BTreeMap::new());
        Self { resource, interval, peak_bytes, until_next: interval as i64, rng, samples }
    }

    fn advance(&mut self, key: usize, cost: u64) {
        self.until_next -= cost as i64;
        let mut amount = 0;
        while self.until_next <= 0 {
            // With a constant distance, all samples could fall on the same part of a loop.
            self.until_next += (self.interval / 2 + self.rng.u64(..=self.interval)) as i64;
            amount += self.interval;
        }
        if amount > 0 {
            self.samples.insert(key, Sample { amount, trace: Backtrace::force_capture() });
        }
    }

    fn is_before_peak(&self) -> bool {
        (PEAK_BYTES.get() as u64) < self.peak_bytes
    }
}

thread_local! {
    static WORK: Cell<u64> = const { Cell::new(0) };
    static BYTES: Cell<i64> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<i64> = const { Cell::new(0) };
    /// The resource that is being sampled. It is `None` while the sampler itself runs.
    static SAMPLED: Cell<Option<Resource>> = const { Cell::new(None) };
    static SAMPLER: RefCell<Option<Sampler>> = const { RefCell::new(None) };
}

/// Runs `action` without counting its cost.
#[cold]
fn with_sampler(action: impl FnOnce(&mut Sampler)) {
    let (sampled, work, bytes, peak) = (SAMPLED.take(), WORK.get(), BYTES.get(), PEAK_BYTES.get());
    SAMPLER.with_borrow_mut(|sampler| sampler.as_mut().map(action));
    WORK.set(work);
    BYTES.set(bytes);
    PEAK_BYTES.set(peak);
    SAMPLED.set(sampled);
}

/// Counts units of work.
#[inline]
pub fn count_work(units: u64) {
    WORK.set(WORK.get() + units);
    if SAMPLED.get() == Some(Resource::Work) {
        with_sampler(move |sampler| sampler.advance(sampler.samples.len(), units));
    }
}

/// Counts the work of copying, filling or comparing bytes.
#[inline]
pub fn count_bytes(bytes: usize) {
    count_work((bytes / BYTES_PER_UNIT) as u64);
}

fn count_allocated(block: *mut u8, bytes: usize) -> *mut u8 {
    count_work(ALLOCATION_UNITS);
    if SAMPLED.get() == Some(Resource::Memory) {
        with_sampler(|sampler| {
            if sampler.is_before_peak() {
                sampler.advance(block.addr(), bytes as u64);
            }
        });
    }
    BYTES.set(BYTES.get() + bytes as i64);
    PEAK_BYTES.set(PEAK_BYTES.get().max(BYTES.get()));
    block
}

fn count_freed(block: *mut u8, bytes: usize) {
    if SAMPLED.get() == Some(Resource::Memory) {
        with_sampler(|sampler| {
            if sampler.is_before_peak() {
                sampler.samples.remove(&block.addr());
            }
        });
    }
    BYTES.set(BYTES.get() - bytes as i64);
}

#[global_allocator]
static ALLOCATOR: SamplingAllocator = SamplingAllocator;

struct SamplingAllocator;

// SAFETY: every method passes its arguments to the system allocator, and returns the result.
unsafe impl GlobalAlloc for SamplingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocated(unsafe { System.alloc(layout) }, layout.size())
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count_freed(block, layout.size());
        count_allocated(unsafe { System.realloc(block, layout, size) }, size)
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count_freed(block, layout.size());
        unsafe { System.dealloc(block, layout) }
    }
}

/// The real cost of an operation.
pub(crate) struct Usage {
    pub(crate) peak_bytes: u64,
    pub(crate) work: u64,
    pub(crate) samples: Vec<Sample>,
}

/// Runs `operation` and returns its cost.
pub(crate) fn measure(sampler: Option<Sampler>, operation: impl FnOnce()) -> Usage {
    let sampled = sampler.as_ref().map(|sampler| sampler.resource);
    SAMPLER.set(sampler);
    WORK.set(0);
    BYTES.set(0);
    PEAK_BYTES.set(0);
    SAMPLED.set(sampled);
    operation();
    SAMPLED.set(None);
    let (peak_bytes, work) = (PEAK_BYTES.get() as u64, WORK.get());
    let samples = SAMPLER.take().into_iter().flat_map(|it| it.samples.into_values()).collect();
    Usage { peak_bytes, work, samples }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    #[test]
    fn samples_describe_the_peak_and_do_not_change_the_count() {
        let operation = || {
            for bytes in [100_000, 300_000, 200_000] {
                black_box(vec![1_u8; bytes]);
            }
        };
        let usage = measure(Some(Sampler::new(Resource::Memory, 1000, 300_000)), operation);
        assert_eq!((usage.peak_bytes, usage.work), (300_000, measure(None, operation).work));
        assert!(matches!(usage.samples[..], [Sample { amount: 280_000..320_000, .. }]));
    }
}
