//! Selects machine code for the CPU at run time, which a `no_std` crate cannot do itself.

use multiversion::multiversion;

/// Calls `work`. The code that is inlined into it counts bits with one instruction, if the CPU has
/// one. The baseline of x86-64 does not, and takes six times as long. The result is the same.
#[multiversion(targets("x86_64+popcnt"))]
pub fn with_population_count<F: FnOnce()>(work: F) {
    work();
}

/// Like [`with_population_count`], but loops over bytes and integers also use 256-bit vectors.
#[multiversion(targets("x86_64+avx2+popcnt", "x86_64+popcnt"))]
pub fn with_wide_vectors<T, F: FnOnce() -> T>(work: F) -> T {
    work()
}
