//! Bits of byte strings, the highest one of the first byte first: single ones, how many are set, where the first is, and numbers of any
//! width that begin anywhere, as BITFIELD has them. What lies behind the end is 0.

use alloc::vec::Vec;

/// Whether a bit is set.
pub(crate) fn is_set(bytes: &[u8], at: u64) -> bool {
    bytes.get((at / 8) as usize).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0)
}

/// The whole bytes between two bits, and how many bits of the bytes at both sides are no part of them.
fn parts(bytes: &[u8], start: u64, end: u64) -> (&[u8], u8, u8) {
    let part = &bytes[(start / 8) as usize..end.div_ceil(8) as usize];
    let before = 0xFF >> (start % 8);
    let behind = (0xFF_u16 << ((8 - end % 8) % 8)) as u8;
    (part, before, behind)
}

/// How many bits are set from `start` on and before `end`, which is none behind the last.
pub(crate) fn count(bytes: &[u8], start: u64, end: u64) -> u64 {
    let (part, before, behind) = parts(bytes, start, end);
    let (words, rest) = part.as_chunks::<8>();
    let words = words.iter().map(|word| u64::from_le_bytes(*word).count_ones());
    let all: u64 = words.chain(rest.iter().map(|byte| byte.count_ones())).map(u64::from).sum();
    let outside = |byte: Option<&u8>, mask: u8| byte.map_or(0, |byte| (byte & !mask).count_ones());
    all - u64::from(outside(part.first(), before) + outside(part.last(), behind))
}

/// The first bit that is so, from `start` on and before `end`, which is none behind the last.
pub(crate) fn find(bytes: &[u8], is_set: bool, start: u64, end: u64) -> Option<u64> {
    let (part, before, _) = parts(bytes, start, end);
    let flip = if is_set { 0 } else { 0xFF };
    let first = part.first().map(|byte| (byte ^ flip) & before).filter(|byte| *byte != 0);
    let (at, byte) = if let Some(byte) = first {
        (0, byte)
    } else {
        let rest = part.get(1..)?;
        let at = rest.iter().position(|byte| byte ^ flip != 0)?;
        (at + 1, rest.get(at)? ^ flip)
    };
    let found = (start / 8 + at as u64) * 8 + u64::from(byte.leading_zeros());
    (found < end).then_some(found)
}

/// What becomes of a number that does not fit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Overflow {
    /// It loses its highest bits.
    Wrap,
    /// It becomes the nearest that fits.
    Saturate,
    /// Nothing is written.
    Fail,
}

/// A kind of number: `i5`, `u63`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Encoding {
    pub(crate) width: u32,
    is_signed: bool,
}

impl Encoding {
    /// Up to 64 bits with a sign, and 63 without.
    pub(crate) fn parse(word: &[u8]) -> Option<Self> {
        let (sign, width) = word.split_first()?;
        let is_signed = match sign {
            b'i' => true,
            b'u' => false,
            _ => return None,
        };
        let width = u32::try_from(crate::base::number::parse_int(width)?).ok()?;
        let most = if is_signed { 64 } else { 63 };
        (1..=most).contains(&width).then_some(Self { width, is_signed })
    }

    /// The least and the greatest that fits.
    const fn bounds(self) -> (i128, i128) {
        let values = 1_i128 << self.width;
        if self.is_signed { (-values / 2, values / 2 - 1) } else { (0, values - 1) }
    }

    /// The lowest bits, as a number of this kind.
    const fn wrapped(self, bits: u64) -> i64 {
        let above = 64 - self.width;
        if self.is_signed {
            (bits << above).cast_signed() >> above
        } else {
            (bits << above >> above).cast_signed()
        }
    }

    fn settled(self, exact: i128, overflow: Overflow) -> Option<i64> {
        let (least, greatest) = self.bounds();
        match overflow {
            _ if (least..=greatest).contains(&exact) => Some(exact as i64),
            Overflow::Wrap => Some(self.wrapped(exact as u64)),
            Overflow::Saturate => Some(exact.clamp(least, greatest) as i64),
            Overflow::Fail => None,
        }
    }

    /// The number that is written for `value`. Without a sign, one below 0 is taken for a very large one; and with one, what is so far
    /// below that Redis can't count the distance.
    pub(crate) fn fit(self, value: i64, overflow: Overflow) -> Option<i64> {
        let (_, greatest) = self.bounds();
        let is_far = greatest - i128::from(value) > i128::from(i64::MAX);
        if overflow == Overflow::Saturate && is_far && self.width < 64 {
            return Some(greatest as i64);
        }
        let exact =
            if self.is_signed { i128::from(value) } else { i128::from(value.cast_unsigned()) };
        self.settled(exact, overflow)
    }

    /// The sum.
    pub(crate) fn add(self, value: i64, by: i64, overflow: Overflow) -> Option<i64> {
        self.settled(i128::from(value) + i128::from(by), overflow)
    }

    /// The bytes that hold the number, as one, and how many bits stand behind it.
    fn window(self, bytes: &[u8], offset: u64) -> (usize, usize, u128, u32) {
        let (first, end) = ((offset / 8) as usize, (offset + u64::from(self.width)).div_ceil(8));
        let count = end as usize - first;
        let byte = |at| u128::from(bytes.get(first + at).copied().unwrap_or(0));
        let held = (0..count).fold(0, |held, at| held << 8 | byte(at));
        (first, count, held, (end * 8 - offset) as u32 - self.width)
    }

    /// The number that begins at a bit.
    pub(crate) fn read(self, bytes: &[u8], offset: u64) -> i64 {
        let (_, _, held, behind) = self.window(bytes, offset);
        self.wrapped((held >> behind) as u64)
    }

    /// What the bytes become that hold the number, and where they begin.
    pub(crate) fn written(self, bytes: &[u8], offset: u64, value: i64) -> (usize, Vec<u8>) {
        let (first, count, held, behind) = self.window(bytes, offset);
        let mask = ((1_u128 << self.width) - 1) << behind;
        let held = held & !mask | (u128::from(value.cast_unsigned()) << behind) & mask;
        (first, held.to_be_bytes()[16 - count..].to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    /// Counted and found bit by bit.
    #[test]
    fn ranges_are_exact() {
        let mut rng = Rng::seeded(7);
        for _ in 0..2000 {
            let length = 1 + rng.below(40) as usize;
            let dense = rng.below(3);
            let byte = |rng: &mut Rng| match (dense, rng.below(5)) {
                (0, 0) | (1, _) => rng.below(256) as u8,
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

    /// A number is read as it was written, and nothing beside it has changed.
    #[test]
    fn numbers_stand_anywhere() {
        let mut rng = Rng::seeded(8);
        for _ in 0..5000 {
            let is_signed = rng.below(2) == 0;
            let width = 1 + rng.below(if is_signed { 64 } else { 63 }) as u32;
            let encoding = Encoding { width, is_signed };
            let mut bytes: Vec<u8> = (0..20).map(|_| rng.below(256) as u8).collect();
            let before = bytes.clone();
            let offset = rng.below(8 * 20 - u64::from(width));
            let value = encoding.wrapped(rng.below(u64::MAX));
            let (at, new) = encoding.written(&bytes, offset, value);
            bytes[at..at + new.len()].copy_from_slice(&new);
            assert_eq!(encoding.read(&bytes, offset), value);
            let is_beside = |at: &u64| !(offset..offset + u64::from(width)).contains(at);
            let beside = |bytes: &[u8]| -> Vec<bool> {
                (0..160).filter(is_beside).map(|at| is_set(bytes, at)).collect()
            };
            assert_eq!(beside(&bytes), beside(&before));
        }
    }

    #[test]
    fn what_does_not_fit_is_settled() {
        let [i8, u8, i64] =
            [b"i8", &b"u8"[..], b"i64"].map(|word| Encoding::parse(word).expect("one"));
        let settle = |encoding: Encoding, value, by| {
            [Overflow::Wrap, Overflow::Saturate, Overflow::Fail]
                .map(|it| encoding.add(value, by, it))
        };
        assert_eq!(settle(i8, 127, 1), [Some(-128), Some(127), None]);
        assert_eq!(settle(i8, -100, -100), [Some(56), Some(-128), None]);
        assert_eq!(settle(u8, 250, 10), [Some(4), Some(255), None]);
        assert_eq!(settle(u8, 1, -2), [Some(255), Some(0), None]);
        assert_eq!(settle(i64, i64::MAX, 1), [Some(i64::MIN), Some(i64::MAX), None]);
        assert_eq!(u8.fit(-1, Overflow::Saturate), Some(255), "Redis takes it for a large one");
        assert_eq!(i8.fit(i64::MIN, Overflow::Saturate), Some(127), "and this, too");
        assert_eq!(i8.fit(-1000, Overflow::Saturate), Some(-128));
        for wrong in [&b"u64"[..], b"i65", b"i0", b"x8", b"u", b""] {
            assert_eq!(Encoding::parse(wrong), None);
        }
    }
}
