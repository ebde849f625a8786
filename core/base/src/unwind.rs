//! Catches panics, which a `no_std` crate cannot do itself.

use core::panic::UnwindSafe;

/// Calls a function that changes no stored data, and returns `None` if it panics. The result is the
/// same on all replicas.
pub fn catch_panic<T>(function: impl FnOnce() -> T + UnwindSafe) -> Option<T> {
    std::panic::catch_unwind(function).ok()
}
