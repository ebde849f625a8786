//! Bit operations on byte strings: testing, counting and searching for bits, and reading and
//! writing BITFIELD integers of any width at any offset. Bit 0 is the most significant bit of the
//! first byte. Bits past the end read as 0.

use alloc::vec::Vec;

use steadfast_base::cpu::with_wide_vectors;

/// A search skips this many bytes at a time, which the compiler turns into vector instructions.
const BLOCK_BYTES: usize = 128;

/// Returns whether the bit at offset `at` is set.
pub(crate) fn is_set(bytes: &[u8], at: u64) -> bool {
    bytes.get((at / 8) as usize).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0)
}

/// Returns the bytes that cover the bits `start..end`, and the masks of those bits in the first and
/// last byte.
fn byte_span(bytes: &[u8], start: u64, end: u64) -> (&[u8], u8, u8) {
    let part = &bytes[(start / 8) as usize..end.div_ceil(8) as usize];
    let first_mask = 0xFF >> (start % 8);
    let last_mask = (0xFF_u16 << ((8 - end % 8) % 8)) as u8;
    (part, first_mask, last_mask)
}

/// Counts the set bits in `start..end`, which must lie within `bytes`.
pub(crate) fn count(bytes: &[u8], start: u64, end: u64) -> u64 {
    let (part, first_mask, last_mask) = byte_span(bytes, start, end);
    let (chunks, rest) = part.as_chunks::<8>();
    let count = |chunk: &[u8; 8]| u64::from(u64::from_le_bytes(*chunk).count_ones());
    let in_chunks: u64 = with_wide_vectors(
        #[inline(always)]
        || chunks.iter().map(count).sum(),
    );
    let all = in_chunks + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>();
    let outside = |byte: Option<&u8>, mask: u8| byte.map_or(0, |byte| (byte & !mask).count_ones());
    all - u64::from(outside(part.first(), first_mask) + outside(part.last(), last_mask))
}

/// Returns the offset of the first bit in `start..end` that equals `is_set`. The range must lie
/// within `bytes`.
pub(crate) fn find(bytes: &[u8], is_set: bool, start: u64, end: u64) -> Option<u64> {
    let (part, first_mask, _) = byte_span(bytes, start, end);
    let flip = if is_set { 0 } else { 0xFF };
    let first = part.first().map(|byte| (byte ^ flip) & first_mask).filter(|byte| *byte != 0);
    let (at, byte) = if let Some(byte) = first {
        (0, byte)
    } else {
        let rest = part.get(1..)?;
        let lacks_bit =
            |block: &&[u8; BLOCK_BYTES]| block.iter().fold(0, |all, it| all | (it ^ flip)) == 0;
        let skipped = BLOCK_BYTES * rest.as_chunks().0.iter().take_while(lacks_bit).count();
        let at = skipped + rest[skipped..].iter().position(|byte| byte ^ flip != 0)?;
        (at + 1, rest.get(at)? ^ flip)
    };
    let found = (start / 8 + at as u64) * 8 + u64::from(byte.leading_zeros());
    (found < end).then_some(found)
}

/// An operation of BITOP that has two operands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BitOperation {
    And,
    Or,
    Xor,
}

impl BitOperation {
    /// Combines `other` into the first bytes of `result`.
    pub(crate) fn apply(self, result: &mut [u8], other: &[u8]) {
        let pairs = result.iter_mut().zip(other);
        match self {
            Self::And => pairs.for_each(|(byte, other)| *byte &= other),
            Self::Or => pairs.for_each(|(byte, other)| *byte |= other),
            Self::Xor => pairs.for_each(|(byte, other)| *byte ^= other),
        }
    }
}

/// How BITFIELD handles a value that does not fit its type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Overflow {
    /// Discards the high bits.
    Wrap,
    /// Clamps to the type's range.
    Saturate,
    /// Skips the write.
    Fail,
}

/// An integer type of BITFIELD, such as `i5` or `u63`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BitfieldType {
    pub(crate) width: u32,
    is_signed: bool,
}

impl BitfieldType {
    /// Parses a type. Signed types have up to 64 bits, and unsigned types up to 63.
    pub(crate) fn parse(arg: &[u8]) -> Option<Self> {
        let (sign, width) = arg.split_first()?;
        let is_signed = match sign {
            b'i' => true,
            b'u' => false,
            _ => return None,
        };
        let width = u32::try_from(crate::base::number::parse_int(width)?).ok()?;
        let width_max = if is_signed { 64 } else { 63 };
        (1..=width_max).contains(&width).then_some(Self { width, is_signed })
    }

    /// Returns the minimum and maximum value.
    const fn bounds(self) -> (i128, i128) {
        let values = 1_i128 << self.width;
        if self.is_signed { (-values / 2, values / 2 - 1) } else { (0, values - 1) }
    }

    /// Interprets the low bits as a value of this type.
    const fn wrap(self, bits: u64) -> i64 {
        let unused_bits = 64 - self.width;
        if self.is_signed {
            (bits << unused_bits).cast_signed() >> unused_bits
        } else {
            (bits << unused_bits >> unused_bits).cast_signed()
        }
    }

    fn apply_overflow(self, exact: i128, overflow: Overflow) -> Option<i64> {
        let (min, max) = self.bounds();
        match overflow {
            _ if (min..=max).contains(&exact) => Some(exact as i64),
            Overflow::Wrap => Some(self.wrap(exact as u64)),
            Overflow::Saturate => Some(exact.clamp(min, max) as i64),
            Overflow::Fail => None,
        }
    }

    /// Returns the value that BITFIELD SET stores for `value`, or `None` if the write fails. As in
    /// Redis, a negative value counts as too large (not too small) if the type is unsigned, or if
    /// `max - value` overflows an `i64`.
    pub(crate) fn fit(self, value: i64, overflow: Overflow) -> Option<i64> {
        let (_, max) = self.bounds();
        let is_far = max - i128::from(value) > i128::from(i64::MAX);
        if overflow == Overflow::Saturate && is_far && self.width < 64 {
            return Some(max as i64);
        }
        let exact =
            if self.is_signed { i128::from(value) } else { i128::from(value.cast_unsigned()) };
        self.apply_overflow(exact, overflow)
    }

    /// Returns `value + by` after overflow handling, or `None` if the write fails.
    pub(crate) fn add(self, value: i64, by: i64, overflow: Overflow) -> Option<i64> {
        self.apply_overflow(i128::from(value) + i128::from(by), overflow)
    }

    /// Returns `(first, count, bits, trailing_bits)`. The field lies in the `count` bytes starting
    /// at index `first`. `bits` is those bytes read as one integer, and its lowest `trailing_bits`
    /// bits come after the field.
    fn window(self, bytes: &[u8], offset: u64) -> (usize, usize, u128, u32) {
        let (first, end) = ((offset / 8) as usize, (offset + u64::from(self.width)).div_ceil(8));
        let count = end as usize - first;
        let byte = |at| u128::from(bytes.get(first + at).copied().unwrap_or(0));
        let bits = (0..count).fold(0, |acc, at| acc << 8 | byte(at));
        (first, count, bits, (end * 8 - offset) as u32 - self.width)
    }

    /// Reads the integer at bit `offset`.
    pub(crate) fn read(self, bytes: &[u8], offset: u64) -> i64 {
        let (_, _, bits, trailing_bits) = self.window(bytes, offset);
        self.wrap((bits >> trailing_bits) as u64)
    }

    /// Computes the patch that stores `value` at bit `offset`. Returns the byte offset of the patch
    /// and the bytes to write there.
    pub(crate) fn encode_at(self, bytes: &[u8], offset: u64, value: i64) -> (usize, Vec<u8>) {
        let (first, count, bits, trailing_bits) = self.window(bytes, offset);
        let mask = ((1_u128 << self.width) - 1) << trailing_bits;
        let patched = bits & !mask | (u128::from(value.cast_unsigned()) << trailing_bits) & mask;
        (first, patched.to_be_bytes()[16 - count..].to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn count_and_find_match_bitwise_scan() {
        let mut rng = Rng::seeded(7);
        for _ in 0..2000 {
            let length = 1 + rng.below(600) as usize;
            let (dense, rarity) = (rng.below(3), 1 + rng.below(400));
            let byte = |rng: &mut Rng| match (dense, rng.below(rarity)) {
                (_, 0) | (1, _) => rng.below(256) as u8,
                (0, _) => 0,
                _ => 0xFF,
            };
            let bytes: Vec<u8> = (0..length).map(|_| byte(&mut rng)).collect();
            let start = rng.below(8 * length as u64);
            let end = start + 1 + rng.below(8 * length as u64 - start);
            let all = || (start..end).filter(|at| is_set(&bytes, *at));
            assert_eq!(count(&bytes, start, end), all().count() as u64);
            assert_eq!(find(&bytes, true, start, end), all().next());
            let clear = (start..end).find(|at| !is_set(&bytes, *at));
            assert_eq!(find(&bytes, false, start, end), clear);
        }
    }

    #[test]
    fn write_round_trips_and_preserves_other_bits() {
        let mut rng = Rng::seeded(8);
        for _ in 0..5000 {
            let is_signed = rng.below(2) == 0;
            let width = 1 + rng.below(if is_signed { 64 } else { 63 }) as u32;
            let encoding = BitfieldType { width, is_signed };
            let mut bytes: Vec<u8> = (0..20).map(|_| rng.below(256) as u8).collect();
            let original = bytes.clone();
            let offset = rng.below(8 * 20 - u64::from(width));
            let value = encoding.wrap(rng.below(u64::MAX));
            let (at, new) = encoding.encode_at(&bytes, offset, value);
            bytes[at..at + new.len()].copy_from_slice(&new);
            assert_eq!(encoding.read(&bytes, offset), value);
            let is_outside = |at: &u64| !(offset..offset + u64::from(width)).contains(at);
            let outside = |bytes: &[u8]| -> Vec<bool> {
                (0..160).filter(is_outside).map(|at| is_set(bytes, at)).collect()
            };
            assert_eq!(outside(&bytes), outside(&original));
        }
    }

    #[test]
    fn overflow_modes_match_redis() {
        let [i8, u8, i64] =
            [b"i8", &b"u8"[..], b"i64"].map(|arg| BitfieldType::parse(arg).expect("valid type"));
        let add_in_each_mode = |encoding: BitfieldType, value, by| {
            [Overflow::Wrap, Overflow::Saturate, Overflow::Fail]
                .map(|it| encoding.add(value, by, it))
        };
        assert_eq!(add_in_each_mode(i8, 127, 1), [Some(-128), Some(127), None]);
        assert_eq!(add_in_each_mode(i8, -100, -100), [Some(56), Some(-128), None]);
        assert_eq!(add_in_each_mode(u8, 250, 10), [Some(4), Some(255), None]);
        assert_eq!(add_in_each_mode(u8, 1, -2), [Some(255), Some(0), None]);
        assert_eq!(add_in_each_mode(i64, i64::MAX, 1), [Some(i64::MIN), Some(i64::MAX), None]);
        assert_eq!(
            u8.fit(-1, Overflow::Saturate),
            Some(255),
            "Redis treats -1 as a large unsigned value"
        );
        assert_eq!(i8.fit(i64::MIN, Overflow::Saturate), Some(127), "Redis overflows upward here");
        assert_eq!(i8.fit(-1000, Overflow::Saturate), Some(-128));
        for invalid in [&b"u64"[..], b"i65", b"i0", b"x8", b"u", b""] {
            assert_eq!(BitfieldType::parse(invalid), None);
        }
    }
}
