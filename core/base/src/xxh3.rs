//! XXH3 (Collet, 2019), used for digests, snapshot checksums and the order of large hashes and
//! sets. The values are stored and compared between nodes, so they must be the same on every CPU
//! and instruction set.

use twox_hash::xxhash3_128::{RawHasher, SecretBuffer};
use twox_hash::{XxHash3_64, XxHash3_128};

/// Returns the 64-bit XXH3 hash of `bytes`.
pub fn xxh3_64(bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot(bytes)
}

/// Returns the 128-bit XXH3 hash of `bytes`.
pub fn xxh3_128(bytes: &[u8]) -> u128 {
    XxHash3_128::oneshot(bytes)
}

/// Returns the 128-bit XXH3 hash of `bytes` with a seed.
pub fn xxh3_128_with_seed(bytes: &[u8], seed: u64) -> u128 {
    XxHash3_128::oneshot_with_seed(seed, bytes)
}

/// Returns the 128-bit XXH3 hash of all parts that `write` passes to its argument, without joining them.
pub fn xxh3_128_of_parts(write: impl FnOnce(&mut dyn FnMut(&[u8]))) -> u128 {
    let mut hasher = RawHasher::new(SecretBuffer::default());
    write(&mut |part| hasher.write(part));
    hasher.finish_128()
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// Covers all seven length-dependent code paths. The expected sums come from the implementation
    /// that wrote the first snapshots.
    #[test]
    fn hash_values_are_stable() {
        let bytes: Vec<u8> = (0..4200_u32).map(|at| (at * 7 + at / 256) as u8).collect();
        let sum = |hash: &dyn Fn(&[u8]) -> u128| {
            (0..bytes.len()).map(|length| hash(&bytes[..length])).fold(0, u128::wrapping_add)
        };
        assert_eq!(sum(&|bytes| xxh3_64(bytes).into()), 0x848_af29_da33_1a42_d851);
        assert_eq!(sum(&xxh3_128), 0xb71c_b748_a0e8_0420_e53d_98c1_dd96_cfab);
        assert_eq!(
            sum(&|bytes| xxh3_128_of_parts(|out| bytes.chunks(99).for_each(out))),
            sum(&xxh3_128)
        );
        let seeded =
            sum(&|bytes| xxh3_128_with_seed(bytes, (bytes.len() as u64 % 3).wrapping_neg()));
        assert_eq!(seeded, 0x52ed_2083_1842_bc5d_a0c1_eb08_8f63_4b4a);
    }
}
