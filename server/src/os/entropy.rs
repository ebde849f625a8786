//! The system's entropy.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;

/// Fills `bytes` with cryptographically secure random data.
///
/// # Errors
/// The OS cannot provide entropy.
pub fn fill_entropy(bytes: &mut [u8]) -> io::Result<()> {
    getrandom::fill(bytes).map_err(io::Error::other)
}

/// Returns 64 random bits. Each `RandomState` has its own random keys, which its output does not
/// reveal.
pub fn random_seed() -> u64 {
    RandomState::new().build_hasher().finish()
}
