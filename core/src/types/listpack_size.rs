//! Sizes in Redis's listpack encoding. No value is stored as a listpack here, but the nodes of a stream end where a listpack would be
//! full. `rdb/listpack.rs` reads and writes the encoding.

use crate::base::number::parse_int;

/// The length in bytes and the number of entries.
pub(crate) const HEADER_BYTES: usize = 6;
/// The size of a listpack without entries.
pub(super) const EMPTY_BYTES: usize = HEADER_BYTES + 1;

/// The bytes that a listpack needs for a string.
pub(crate) fn entry_bytes(string: &[u8]) -> usize {
    if let Some(number) = parse_int(string) {
        return int_entry_bytes(number);
    }
    let prefix = match string.len() {
        0..64 => 1,
        64..4096 => 2,
        _ => 5,
    };
    prefix + string.len() + size_bytes(prefix + string.len()) as usize
}

/// The bytes that a listpack needs for an integer.
pub(super) const fn int_entry_bytes(number: i64) -> usize {
    match number {
        0..=127 => 2,
        -4096..=4095 => 3,
        -0x8000..=0x7FFF => 4,
        -0x80_0000..=0x7F_FFFF => 5,
        -0x8000_0000..=0x7FFF_FFFF => 6,
        _ => 10,
    }
}

/// The bytes of the size field that follows an entry. The limits are Redis's, one below what would fit.
pub(crate) const fn size_bytes(size: usize) -> u32 {
    match size {
        0..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}
