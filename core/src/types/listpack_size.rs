//! Computes sizes in Redis's listpack encoding. Steadfast does not store values as listpacks, but
//! needs these sizes to split a stream into nodes at the same points as Redis. `rdb/listpack.rs`
//! reads and writes the encoding.

use crate::base::number::parse_int;

/// The size of the header, which holds the total size and the entry count.
pub(crate) const HEADER_BYTES: usize = 6;
/// The size of a listpack without entries.
pub(super) const EMPTY_BYTES: usize = HEADER_BYTES + 1;

/// Returns the size of the listpack entry for a string.
pub(crate) fn entry_bytes(string: &[u8]) -> usize {
    if let Some(number) = parse_int(string) {
        return int_entry_bytes(number);
    }
    let prefix = match string.len() {
        0..64 => 1,
        64..4096 => 2,
        _ => 5,
    };
    prefix + string.len() + backlen_bytes(prefix + string.len()) as usize
}

/// Returns the size of the listpack entry for an integer.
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

/// Returns the size of the length field that follows an entry. The thresholds match Redis, which
/// switches to a wider field one value earlier than necessary.
pub(crate) const fn backlen_bytes(size: usize) -> u32 {
    match size {
        0..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}
