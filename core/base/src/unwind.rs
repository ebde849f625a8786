//! Catches panics, which a `no_std` crate cannot do itself.

use core::panic::UnwindSafe;

/// Calls a function, and returns `None` if it panics. The caller must then discard any data that the
/// function may have changed.
pub fn catch_panic<T>(function: impl FnOnce() -> T + UnwindSafe) -> Option<T> {
    std::panic::catch_unwind(function).ok()
}
