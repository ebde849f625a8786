//! The system's entropy.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;

/// As many random bytes as there is room for, good enough for passwords.
///
/// # Errors
/// The system has none.
pub fn fill_entropy(bytes: &mut [u8]) -> io::Result<()> {
    getrandom::fill(bytes).map_err(io::Error::other)
}

/// 64 bits of it, by the only door that the standard library leaves open: each hasher has keys of its own, and what it answers
/// does not tell them.
pub fn draw_entropy() -> u64 {
    RandomState::new().build_hasher().finish()
}
