//! Catches panics, which a `no_std` crate cannot do itself.

use core::panic::UnwindSafe;

/// Calls a pure function of a library that is known to panic on some inputs, and returns `None` if
/// it does. The result is the same on all replicas.
pub fn catch_panic<T>(function: impl FnOnce() -> T + UnwindSafe) -> Option<T> {
    std::panic::catch_unwind(function).ok()
}
