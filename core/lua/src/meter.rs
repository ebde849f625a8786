//! Tracks the instruction count and memory usage of one run, and stops the script when it exhausts
//! a budget.
//!
//! A script is stopped by unwinding to [`Meter::contain`]. As a result, `pcall` cannot intercept
//! it, and library code does not need to check for budget errors.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use steadfast_core::base::cost::BYTES_PER_INSTRUCTION;
use steadfast_core::base::error::ReplyError;
use steadfast_core::script::ScriptHost;

/// The cost of converting one value between Lua and another format, in instructions.
pub(crate) const VALUE_INSTRUCTIONS: u64 = 6;
/// The fixed cost of allocating and later freeing a block, in instructions. A size-dependent cost
/// is added to it.
const ALLOCATION_INSTRUCTIONS: u64 = 12;
/// The number of instructions between polls of the host.
const POLL_INSTRUCTIONS: u64 = 100_000;
/// Memory is reserved from the host in chunks of this size. The first chunk is free, so that a
/// small script can still run on a node that has reached its memory limit.
const STEP_BYTES: usize = 32 << 10;
/// The minimum heap growth that triggers a collection when memory is plentiful.
const GARBAGE_BYTES_MIN: usize = 256 << 10;

pub(crate) const OUT_OF_INSTRUCTIONS: ReplyError = ReplyError::from_static(
    "ERR the script was stopped: it used up its budget of instructions (script-instructions-max); nothing that it wrote was kept",
);

/// The unwind payload used to stop a script.
struct StopPayload(ReplyError);

/// The budgets of one run.
pub(crate) struct Meter<'h> {
    host: RefCell<&'h mut dyn ScriptHost>,
    instructions: Cell<u64>,
    instructions_max: u64,
    /// The instruction count at which the limit is next checked and the host is polled.
    next_check: Cell<u64>,
    /// Bytes in use, including garbage.
    used_bytes: Cell<usize>,
    /// Bytes reserved from the host, plus the initial free chunk.
    reserved_bytes: Cell<usize>,
    /// Bytes that were in use after the last collection.
    live_bytes: Cell<usize>,
    collection_requested: Cell<bool>,
}

impl<'h> Meter<'h> {
    pub(crate) fn new(host: &'h mut dyn ScriptHost, instructions_max: u64) -> Self {
        Self {
            host: RefCell::new(host),
            instructions: Cell::new(0),
            instructions_max,
            next_check: Cell::new(POLL_INSTRUCTIONS.min(instructions_max)),
            used_bytes: Cell::new(0),
            reserved_bytes: Cell::new(STEP_BYTES),
            live_bytes: Cell::new(0),
            collection_requested: Cell::new(false),
        }
    }

    /// Runs `work`, then releases all reserved memory back to the host. Catches the unwind that
    /// stops a script, and propagates any other panic.
    ///
    /// # Errors
    /// Fails if the script was stopped.
    pub(crate) fn contain<T>(&self, work: impl FnOnce() -> T) -> Result<T, ReplyError> {
        let outcome = catch_unwind(AssertUnwindSafe(work));
        let reserved = self.reserved_bytes.replace(STEP_BYTES) - STEP_BYTES;
        if reserved > 0 {
            self.host.borrow_mut().release(reserved);
        }
        let is_exhausted = self.instructions() > self.instructions_max;
        if is_exhausted {
            self.host.borrow_mut().report_exhausted_budget();
        }
        match outcome {
            Ok(_) if is_exhausted => Err(OUT_OF_INSTRUCTIONS),
            Ok(result) => Ok(result),
            Err(payload) => match payload.downcast::<StopPayload>() {
                Ok(stop) => Err(stop.0),
                Err(panic) => resume_unwind(panic),
            },
        }
    }

    /// Stops the running script with `error`.
    #[cold]
    pub(crate) fn stop(error: ReplyError) -> ! {
        resume_unwind(Box::new(StopPayload(error)))
    }

    /// Calls the host. `work` must not use the meter or the Lua state.
    pub(crate) fn with_host<T>(&self, work: impl FnOnce(&mut dyn ScriptHost) -> T) -> T {
        work(&mut **self.host.borrow_mut())
    }

    /// Returns the number of instructions counted so far.
    pub(crate) const fn instructions(&self) -> u64 {
        self.instructions.get()
    }

    /// Counts instructions without checking the limit.
    #[inline]
    pub(crate) fn count(&self, instructions: u64) {
        self.instructions.set(self.instructions().saturating_add(instructions));
    }

    /// Counts instructions, and stops the script if they exceed the limit.
    #[inline]
    pub(crate) fn charge(&self, instructions: u64) {
        self.count(instructions);
        if self.instructions() > self.next_check.get() {
            self.check();
        }
    }

    /// Charges for copying or scanning `bytes`.
    #[inline]
    pub(crate) fn charge_bytes(&self, bytes: usize) {
        self.charge(bytes as u64 / BYTES_PER_INSTRUCTION);
    }

    #[cold]
    fn check(&self) {
        if self.instructions() > self.instructions_max {
            Self::stop(OUT_OF_INSTRUCTIONS);
        }
        self.next_check.set((self.instructions() + POLL_INSTRUCTIONS).min(self.instructions_max));
        self.with_host(|host| host.poll()).unwrap_or_else(|error| Self::stop(error));
    }

    /// Returns the bytes in use, including garbage.
    pub(crate) const fn used_bytes(&self) -> usize {
        self.used_bytes.get()
    }

    /// Returns the additional cost of a table lookup, in instructions. It grows with the heap,
    /// because more lookups miss the CPU caches.
    pub(crate) fn lookup_cost(&self) -> u64 {
        (self.used_bytes() as u64 >> 22).min(10)
    }

    /// Charges the instructions and memory for a new block. Call this before allocating the block.
    #[inline]
    pub(crate) fn allocate(&self, bytes: usize) {
        self.hold(bytes);
        self.charge(ALLOCATION_INSTRUCTIONS + bytes as u64 / (2 * BYTES_PER_INSTRUCTION));
    }

    /// Counts `bytes` as in use until [`Self::free`] is called. Stops the script if the host is out
    /// of memory.
    #[inline]
    pub(crate) fn hold(&self, bytes: usize) {
        self.used_bytes.set(self.used_bytes() + bytes);
        if self.used_bytes() > self.reserved_bytes.get() {
            self.reserve();
        }
    }

    #[cold]
    fn reserve(&self) {
        let shortfall =
            (self.used_bytes() - self.reserved_bytes.get()).next_multiple_of(STEP_BYTES);
        self.with_host(|host| host.reserve(shortfall)).unwrap_or_else(|error| Self::stop(error));
        self.reserved_bytes.set(self.reserved_bytes.get() + shortfall);
        self.plan_collection();
    }

    #[inline]
    pub(crate) fn free(&self, bytes: usize) {
        self.used_bytes.set(self.used_bytes() - bytes);
        let spare = self.reserved_bytes.get().saturating_sub(self.used_bytes());
        if spare > 2 * STEP_BYTES {
            self.reserved_bytes.set(self.reserved_bytes.get() - (spare - STEP_BYTES));
            self.host.borrow_mut().release(spare - STEP_BYTES);
        }
    }

    /// Requests a garbage collection if memory usage has doubled since the last one, or has grown
    /// by more than half of the available memory. Call this after each command too, because the
    /// command may have reduced the available memory.
    pub(crate) fn plan_collection(&self) {
        let live = self.live_bytes.get();
        let growth = self.used_bytes().saturating_sub(live);
        // This threshold keeps a script that is close to its limit from collecting constantly.
        if growth > STEP_BYTES.max(live / 16) {
            let available = self.with_host(|host| host.available_bytes());
            if growth > GARBAGE_BYTES_MIN.max(live).min(available / 2) {
                self.request_collection();
            }
        }
    }

    pub(crate) fn request_collection(&self) {
        self.collection_requested.set(true);
    }

    #[inline]
    pub(crate) const fn collection_requested(&self) -> bool {
        self.collection_requested.get()
    }

    pub(crate) fn finish_collection(&self) {
        self.collection_requested.set(false);
        self.live_bytes.set(self.used_bytes());
        // The collector's loops are metered, but each live object may also cost a cache miss.
        self.charge(self.used_bytes() as u64 / 32);
    }
}

/// The output buffer of a library function. Memory and time are charged as it grows.
pub(crate) struct MeteredBuffer<'a> {
    meter: &'a Meter<'a>,
    bytes: Vec<u8>,
    charged: usize,
}

impl<'a> MeteredBuffer<'a> {
    pub(crate) const fn new(meter: &'a Meter<'a>) -> Self {
        Self { meter, bytes: Vec::new(), charged: 0 }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) const fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) const fn meter(&self) -> &'a Meter<'a> {
        self.meter
    }

    #[inline]
    pub(crate) fn push(&mut self, byte: u8) {
        self.extend(&[byte]);
    }

    #[inline]
    pub(crate) fn extend(&mut self, bytes: &[u8]) {
        if self.len() + bytes.len() > self.charged {
            self.grow(self.len() + bytes.len());
        }
        self.bytes.extend_from_slice(bytes);
    }

    fn grow(&mut self, length: usize) {
        let capacity = length + length / 2 + 256;
        self.meter.allocate(capacity);
        self.bytes.reserve_exact(capacity - self.len());
        self.meter.free(std::mem::replace(&mut self.charged, capacity));
    }
}

impl Drop for MeteredBuffer<'_> {
    fn drop(&mut self) {
        self.meter.free(self.charged);
    }
}
