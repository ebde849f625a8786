//! Reads and writes the fields of stored formats. A reader advances the slice that it is given, and
//! returns `None` if the slice is too short.

use alloc::vec::Vec;

/// Reads the next `N` bytes.
pub(crate) fn read_array<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

/// Appends the length of `bytes` as a little-endian `u32`, and then the bytes.
pub(crate) fn put_prefixed(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// Reads the output of [`put_prefixed`].
pub(crate) fn read_prefixed<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_le_bytes(read_array(bytes)?);
    bytes.split_off(..length as usize)
}
