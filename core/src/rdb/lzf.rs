//! LZF, which Redis uses for long strings. The format consists of literal runs and back-references of up to
//! 8 KB. Each save of a full cache encodes several times its memory, and the crates for LZF take almost three
//! times as long for short strings.

use alloc::vec::Vec;

/// The work of producing one byte of output (see `base::cost`).
pub(super) const WORK_PER_BYTE: usize = 8;
/// The longest run of literals, the longest back-reference, and how far back that can point.
const LITERALS_MAX: usize = 32;
const MATCH_BYTES_MAX: usize = 264;
const DISTANCE_MAX: usize = 8 << 10;
/// The number of bits in the hash of four bytes. The table is cleared for each string, so it is small.
const HASH_BITS: u32 = 12;

/// Appends the compressed form of `text` to `out`. It can be longer than `text`.
pub(super) fn compress(text: &[u8], out: &mut Vec<u8>) {
    let put_literals = |literals: &[u8], out: &mut Vec<u8>| {
        for run in literals.chunks(LITERALS_MAX) {
            out.push(run.len() as u8 - 1);
            out.extend_from_slice(run);
        }
    };
    // The low bits of the last position of each hash, which suffice for a distance.
    let mut positions = [0_u16; 1 << HASH_BITS];
    let (mut at, mut written) = (1, 0);
    while let Some(next) = text.get(at..).and_then(<[u8]>::first_chunk::<4>) {
        let hash = u32::from_le_bytes(*next).wrapping_mul(0x9E37_79B1) >> (u32::BITS - HASH_BITS);
        let earlier = core::mem::replace(&mut positions[hash as usize], at as u16);
        let distance = usize::from((at as u16).wrapping_sub(earlier));
        if !(1..=DISTANCE_MAX).contains(&distance) || !text[at - distance..].starts_with(next) {
            at += 1 + (at - written) / 64; // hurries through bytes that do not repeat
            continue;
        }
        let rest = &text[at..text.len().min(at + MATCH_BYTES_MAX)];
        let length = common_length(rest, &text[at - distance..]);
        put_literals(&text[written..at], out);
        let ([low, high], code) = (((distance - 1) as u16).to_le_bytes(), length - 2);
        if code < 7 {
            out.extend_from_slice(&[(code as u8) << 5 | high, low]);
        } else {
            out.extend_from_slice(&[7 << 5 | high, (code - 7) as u8, low]);
        }
        at += length;
        written = at;
    }
    put_literals(&text[written..], out);
}

/// Returns the number of equal bytes at the start of both slices.
fn common_length(one: &[u8], other: &[u8]) -> usize {
    let mut length = 0;
    for (one, other) in one.as_chunks().0.iter().zip(other.as_chunks().0) {
        let difference = u64::from_le_bytes(*one) ^ u64::from_le_bytes(*other);
        if difference != 0 {
            return length + difference.trailing_zeros() as usize / 8;
        }
        length += 8;
    }
    length
        + one[length..].iter().zip(&other[length..]).take_while(|(one, other)| one == other).count()
}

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn compressed_bytes_expand_to_the_same() {
        let mut rng = Rng::seeded(1);
        for period in [1, 3, 9, 300, DISTANCE_MAX, DISTANCE_MAX + 1, 1 << 16] {
            for (symbols, length) in [(2, 5), (2, 700), (256, 40), (16, 9000), (256, 140_000)] {
                let block: Vec<u8> = (0..period).map(|_| (rng.next() % symbols) as u8).collect();
                let (text, mut packed): (Vec<u8>, _) =
                    (block.into_iter().cycle().take(length).collect(), Vec::new());
                compress(&text, &mut packed);
                assert!(period > 9 || length < 700 || packed.len() < length / 10);
                assert!(decompress(&packed, length) == Some(text), "{period} {symbols} {length}");
            }
        }
    }
}
