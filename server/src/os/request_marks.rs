//! Marks the running request ([`ApplyRecord::mark`]) when it allocates a lot of memory, panics or raises
//! a fatal signal. `watchdog.rs` marks a request that runs for seconds.
#![allow(unsafe_code)] // installs a signal handler

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::panic;
use std::sync::OnceLock;

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, raise, sigaction};
use steadfast_core::entry::cancel::RequestPosition;

use super::apply_record::detach_after_fault;
use crate::apply_tracker::ApplyRecord;

/// A request is marked once its allocations add up to this, which is less than a full node has free.
const ALLOCATED_BYTES_MAX: usize = 16 << 20;
/// Allocations are attributed to requests in steps of this size.
const STEP_BYTES: usize = 1 << 20;
const FATAL_SIGNALS: [Signal; 6] = [
    Signal::SIGABRT,
    Signal::SIGBUS,
    Signal::SIGFPE,
    Signal::SIGILL,
    Signal::SIGSEGV,
    Signal::SIGTRAP,
];

static PREVIOUS_ACTIONS: OnceLock<Vec<(Signal, SigAction)>> = OnceLock::new();

thread_local! {
    /// Set only on the event loop's thread.
    static RECORD: Cell<Option<&'static ApplyRecord>> = const { Cell::new(None) };
    /// The bytes that this thread has allocated since the last step.
    static RECENT_BYTES: Cell<usize> = const { Cell::new(0) };
    /// The request that ran at the last step, and the bytes that are attributed to it.
    static REQUEST_BYTES: Cell<(Option<RequestPosition>, usize)> = const { Cell::new((None, 0)) };
}

/// Starts marking the requests that the calling thread applies. Call this once.
pub fn mark_unusual_requests(record: &'static ApplyRecord) {
    RECORD.set(Some(record));
    let report_panic = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        mark();
        report_panic(info);
    }));
    // After a stack overflow, only the alternate stack can run a handler.
    let action = SigAction::new(
        SigHandler::SigAction(on_fatal_signal),
        SaFlags::SA_ONSTACK,
        SigSet::empty(),
    );
    // SAFETY: the handler neither allocates nor locks, and calls only async-signal-safe functions.
    let install = |signal| Some((signal, unsafe { sigaction(signal, &action) }.ok()?));
    PREVIOUS_ACTIONS.get_or_init(|| FATAL_SIGNALS.into_iter().filter_map(install).collect());
}

fn mark() {
    RECORD.get().into_iter().for_each(ApplyRecord::mark);
}

/// Leaves the signal to its previous action. The handler of the standard library, which reports a stack
/// overflow, runs when the instruction faults again.
extern "C" fn on_fatal_signal(number: c_int, info: *mut libc::siginfo_t, _context: *mut c_void) {
    // SAFETY: the kernel passes a valid pointer, and the address is only compared.
    if number == libc::SIGBUS && detach_after_fault(unsafe { (*info).si_addr() }.addr()) {
        return;
    }
    mark();
    let mut actions = PREVIOUS_ACTIONS.get().into_iter().flatten();
    let Some((signal, previous)) = actions.find(|(it, _)| *it as c_int == number) else { return };
    // SAFETY: this restores an action that the process had before.
    let _ = unsafe { sigaction(*signal, previous) };
    if matches!(previous.handler(), SigHandler::SigDfl) {
        let _ = raise(*signal);
    }
}

/// Counts an allocation before it is made. This runs inside the allocator, so it must not allocate.
#[inline]
pub(super) fn count_allocation(bytes: usize) {
    let recent = RECENT_BYTES.get() + bytes;
    RECENT_BYTES.set(recent);
    if recent >= STEP_BYTES {
        attribute_recent_bytes();
    }
}

#[cold]
fn attribute_recent_bytes() {
    let (request, (last, earlier)) =
        (RECORD.get().and_then(ApplyRecord::running_request), REQUEST_BYTES.get());
    let bytes = RECENT_BYTES.take().saturating_add(if request == last { earlier } else { 0 });
    REQUEST_BYTES.set((request, bytes));
    if bytes >= ALLOCATED_BYTES_MAX {
        mark();
    }
}
