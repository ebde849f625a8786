//! Decompresses LZF, which Redis uses for long strings. The format consists of literal runs and
//! back-references of up to 8 KB.

use alloc::vec::Vec;

/// The work of producing one byte of output (see `base::cost`).
pub(super) const WORK_PER_BYTE: usize = 8;

/// Returns the decompressed bytes, or `None` if the input is corrupted or does not expand to
/// `length` bytes. The output is not preallocated, because `length` is untrusted.
pub(super) fn decompress(bytes: &[u8], length: usize) -> Option<Vec<u8>> {
    let (mut output, mut rest) = (Vec::new(), bytes);
    expand_lzf(&mut rest, &mut output, length)?;
    (output.len() == length && rest.is_empty()).then_some(output)
}

/// Decompresses LZF data from `rest` until it is empty or `output` has at least `length` bytes.
/// `output` must end with the last 8 KB that were decompressed. Returns `None` if the data is
/// corrupted.
pub fn expand_lzf(rest: &mut &[u8], output: &mut Vec<u8>, length: usize) -> Option<()> {
    while output.len() < length
        && let Some(control) = rest.split_off_first().copied().map(usize::from)
    {
        if control < 32 {
            output.extend_from_slice(rest.split_off(..=control)?);
        } else {
            let mut match_len = control >> 5;
            if match_len == 7 {
                match_len += usize::from(*rest.split_off_first()?);
            }
            let distance = ((control & 31) << 8) + usize::from(*rest.split_off_first()?) + 1;
            let start = output.len().checked_sub(distance)?;
            // Copy byte by byte, because the source may overlap the output.
            for at in start..start + match_len + 2 {
                output.push(output[at]);
            }
        }
    }
    Some(())
}
