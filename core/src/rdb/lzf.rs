//! Decompresses LZF, which Redis uses for long strings. The format consists of literal runs and
//! back-references of up to 8 KB.

use alloc::vec::Vec;

/// The work of producing one byte of output (see `base::cost`).
pub(super) const WORK_PER_BYTE: usize = 8;

/// Returns the decompressed bytes, or `None` if the input is corrupted or does not expand to
/// `length` bytes. The output is not preallocated, because `length` is untrusted.
pub(super) fn decompress(bytes: &[u8], length: usize) -> Option<Vec<u8>> {
    let (mut output, mut rest) = (Vec::new(), bytes);
    while let Some((&control, tail)) = rest.split_first() {
        if control < 32 {
            let (literal, remaining) = tail.split_at_checked(usize::from(control) + 1)?;
            output.extend_from_slice(literal);
            rest = remaining;
        } else {
            let (match_len, remaining) = match control >> 5 {
                7 => tail
                    .split_first()
                    .map(|(more, after_length)| (7 + usize::from(*more), after_length))?,
                short => (usize::from(short), tail),
            };
            let (low, tail) = remaining.split_first()?;
            let distance = (usize::from(control & 31) << 8) + usize::from(*low) + 1;
            let start = output.len().checked_sub(distance)?;
            // Copy byte by byte, because the source may overlap the output.
            for at in start..start + match_len + 2 {
                output.push(output[at]);
            }
            rest = tail;
        }
        if output.len() > length {
            return None;
        }
    }
    (output.len() == length).then_some(output)
}
