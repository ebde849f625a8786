//! The checksum of DUMP payloads and RDB files: CRC-64 with the Jones polynomial, reflected, with
//! an initial value of 0.

use crc::{CRC_64_REDIS, Crc, Table};

/// Processes 16 bytes per step.
static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Extends the checksum `sum` with `bytes`. Pass 0 to start a new checksum.
pub fn crc64(sum: u64, bytes: &[u8]) -> u64 {
    let mut digest = CRC.digest_with_initial(sum.reverse_bits()); // the library reflects it again
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_value_matches_redis() {
        assert_eq!(crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64(crc64(0, b"1234"), b"56789"), 0xe9c6_d914_c4b8_d9ca);
    }
}
