//! Ids of a stream's entries: milliseconds, and a number among those of one millisecond. As text, and as bytes in whose order they are.

use alloc::vec::Vec;

use crate::base::number::push_int;

/// See the file's head.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Id {
    pub(crate) ms: u64,
    pub(crate) seq: u64,
}

impl Id {
    /// Room for one as text or as bytes, if its milliseconds are a date.
    pub(super) const BYTES_USUAL: usize = 24;
    pub(crate) const MIN: Self = Self { ms: 0, seq: 0 };
    pub(crate) const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    /// Reads `5-3`, or `5`, behind which `seq` is meant.
    pub(crate) fn parse(text: &[u8], seq: u64) -> Option<Self> {
        let mut parts = text.splitn(2, |byte| *byte == b'-');
        let ms = number(parts.next()?)?;
        Some(Self { ms, seq: parts.next().map_or(Some(seq), number)? })
    }

    /// The one right behind it.
    pub(crate) fn next(self) -> Option<Self> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => Some(Self { ms: self.ms.checked_add(1)?, seq: 0 }),
        }
    }

    /// The one right in front of it.
    pub(crate) fn before(self) -> Option<Self> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => Some(Self { ms: self.ms.checked_sub(1)?, seq: u64::MAX }),
        }
    }

    pub(crate) fn show(self) -> Vec<u8> {
        let push = |text: &mut Vec<u8>, number: u64| match i64::try_from(number) {
            Ok(number) => push_int(text, number),
            Err(_) => text.extend(alloc::format!("{number}").bytes()),
        };
        let mut text = Vec::with_capacity(Self::BYTES_USUAL);
        push(&mut text, self.ms);
        text.push(b'-');
        push(&mut text, self.seq);
        text
    }

    /// Appends it so that bytes are in the order of ids.
    pub(super) fn put(self, out: &mut Vec<u8>) {
        put_ordered(out, self.ms);
        put_ordered(out, self.seq);
    }

    /// Takes one off the front.
    pub(super) fn take(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self { ms: ordered(bytes)?, seq: ordered(bytes)? })
    }
}

fn number(text: &[u8]) -> Option<u64> {
    core::str::from_utf8(text).ok()?.parse().ok()
}

/// Appends a number so that bytes are in the order of numbers: as many ones stand in front as bytes follow the first (as in UTF-8, and in
/// the integers of Matroska).
pub(super) fn put_ordered(out: &mut Vec<u8>, number: u64) {
    let bits = u64::BITS - number.leading_zeros();
    let behind = (bits.max(1) - 1) / 7;
    if behind >= 8 {
        out.push(u8::MAX);
        out.extend_from_slice(&number.to_be_bytes());
        return;
    }
    let ones = u64::from(!(u8::MAX >> behind)) << (8 * behind);
    // All eight bytes and then fewer: a copy of a length that is not known is a call.
    let end = out.len() + 1 + behind as usize;
    out.extend_from_slice(&((ones | number) << (8 * (7 - behind))).to_be_bytes());
    out.truncate(end);
}

/// Takes such a number off the front; none if it ends too early, or has more bytes than it needs.
#[inline]
pub(super) fn ordered(bytes: &mut &[u8]) -> Option<u64> {
    let (&first, rest) = bytes.split_first()?;
    let behind = first.leading_ones();
    let (own, rest) = rest.split_at_checked(behind as usize)?;
    let top = if behind < 8 { u64::from(first & (u8::MAX >> behind)) } else { 0 };
    let number = own.iter().fold(top, |number, byte| number << 8 | u64::from(*byte));
    *bytes = rest;
    (behind == 0 || number >> (7 * behind) > 0).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    /// Bytes are in the order of numbers, and can be read again, whatever follows.
    #[test]
    fn bytes_are_in_the_order_of_numbers() {
        let mut rng = Rng::seeded(3);
        let mut numbers: Vec<u64> = (0..64).flat_map(|bit| [1 << bit, (1 << bit) - 1]).collect();
        numbers.extend((0..500).map(|_| rng.next() >> rng.below(64)));
        numbers.push(u64::MAX);
        numbers.sort_unstable();
        numbers.dedup();
        let mut before = Vec::new();
        for number in numbers {
            let mut bytes = Vec::new();
            put_ordered(&mut bytes, number);
            assert!(before < bytes, "{number}");
            before.clone_from(&bytes);
            bytes.push(7);
            let mut rest = &bytes[..];
            assert_eq!((ordered(&mut rest), rest), (Some(number), &[7][..]));
            assert_eq!(ordered(&mut &bytes[..bytes.len() - 2]), None, "cut short");
        }
        assert_eq!(ordered(&mut &[0x80, 5][..]), None, "5 needs one byte");
    }

    #[test]
    fn ids_are_read_as_redis_reads_them() {
        let id = |ms, seq| Some(Id { ms, seq });
        for (text, expected) in [
            ("5-3", id(5, 3)),
            ("5", id(5, 9)),
            ("007-01", id(7, 1)),
            ("18446744073709551615-18446744073709551615", Some(Id::MAX)),
            ("18446744073709551616-0", None),
            ("5-", None),
            ("-5", None),
            ("5-3-1", None),
            ("", None),
            ("x", None),
        ] {
            assert_eq!(Id::parse(text.as_bytes(), 9), expected, "{text}");
        }
        assert_eq!(Id::MAX.show(), b"18446744073709551615-18446744073709551615");
        assert_eq!(Id { ms: 4, seq: u64::MAX }.next(), id(5, 0));
        assert_eq!(Id { ms: 5, seq: 0 }.before(), id(4, u64::MAX));
        assert_eq!((Id::MAX.next(), Id::MIN.before()), (None, None));
    }
}
