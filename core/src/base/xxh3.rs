//! XXH3 (Collet, 2019), of which digests, checksums of snapshots and the order of large hashes and sets are made. Its values are stored,
//! and compared between nodes: they are the same on every processor, whichever instructions compute them.

use twox_hash::{XxHash3_64, XxHash3_128};

pub(crate) fn xxh3_64(bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot(bytes)
}

pub(crate) fn xxh3_128(bytes: &[u8]) -> u128 {
    XxHash3_128::oneshot(bytes)
}

pub(crate) fn xxh3_128_with_seed(bytes: &[u8], seed: u64) -> u128 {
    XxHash3_128::oneshot_with_seed(seed, bytes)
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// Each length takes one of seven ways. The sums are those of another implementation, which has written the first snapshots.
    #[test]
    fn values_are_those_that_are_stored() {
        let bytes: Vec<u8> = (0..4200_u32).map(|at| (at * 7 + at / 256) as u8).collect();
        let sum = |hash: &dyn Fn(&[u8]) -> u128| {
            (0..bytes.len()).map(|length| hash(&bytes[..length])).fold(0, u128::wrapping_add)
        };
        assert_eq!(sum(&|bytes| xxh3_64(bytes).into()), 0x848_af29_da33_1a42_d851);
        assert_eq!(sum(&xxh3_128), 0xb71c_b748_a0e8_0420_e53d_98c1_dd96_cfab);
        let seeded =
            sum(&|bytes| xxh3_128_with_seed(bytes, (bytes.len() as u64 % 3).wrapping_neg()));
        assert_eq!(seeded, 0x52ed_2083_1842_bc5d_a0c1_eb08_8f63_4b4a);
    }
}
