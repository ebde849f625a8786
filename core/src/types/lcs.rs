//! Computes the longest common subsequence of two strings. Like Redis's LCS command, it backtracks
//! from the ends of the strings, and steps back in the second string on a tie.

use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

/// The LCS length for every pair of prefixes.
pub(crate) struct LcsTable<'a> {
    a: &'a [u8],
    b: &'a [u8],
    lengths: Vec<u32>,
}

/// A common substring, as a byte range in each string.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LcsMatch {
    pub(crate) a: Range<usize>,
    pub(crate) b: Range<usize>,
}

/// Returns the table's size in bytes for two string lengths, or `None` on overflow.
pub(crate) fn table_bytes(a: usize, b: usize) -> Option<usize> {
    a.checked_add(1)?.checked_mul(b.checked_add(1)?)?.checked_mul(size_of::<u32>())
}

impl<'a> LcsTable<'a> {
    /// Builds the table. Time and memory are proportional to the product of the lengths.
    pub(crate) fn new(a: &'a [u8], b: &'a [u8]) -> Self {
        let width = b.len() + 1;
        let mut lengths = vec![0; (a.len() + 1) * width];
        for (row, byte) in a.iter().enumerate() {
            let (above, below) = lengths[row * width..(row + 2) * width].split_at_mut(width);
            for (column, b_byte) in b.iter().enumerate() {
                below[column + 1] = if byte == b_byte {
                    above[column] + 1
                } else {
                    above[column + 1].max(below[column])
                };
            }
        }
        Self { a, b, lengths }
    }

    fn at(&self, a: usize, b: usize) -> u32 {
        self.lengths[a * (self.b.len() + 1) + b]
    }

    /// Returns the length of the longest common subsequence.
    pub(crate) fn length(&self) -> u32 {
        self.at(self.a.len(), self.b.len())
    }

    /// Returns the substrings that make up the subsequence, from last to first.
    pub(crate) fn matches(&self) -> Vec<LcsMatch> {
        let mut result: Vec<LcsMatch> = Vec::new();
        let (mut i, mut j) = (self.a.len(), self.b.len());
        while i > 0 && j > 0 {
            if self.a[i - 1] == self.b[j - 1] {
                match result.last_mut() {
                    Some(last) if (last.a.start, last.b.start) == (i, j) => {
                        (last.a.start, last.b.start) = (i - 1, j - 1);
                    }
                    _ => result.push(LcsMatch { a: i - 1..i, b: j - 1..j }),
                }
                (i, j) = (i - 1, j - 1);
            } else if self.at(i - 1, j) > self.at(i, j - 1) {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    /// A naive reference implementation for short strings.
    fn naive_lcs_length(left: &[u8], right: &[u8]) -> usize {
        match (left.split_first(), right.split_first()) {
            (Some((a, one)), Some((b, other))) if a == b => 1 + naive_lcs_length(one, other),
            (Some((_, left_tail)), Some((_, right_tail))) => {
                naive_lcs_length(left_tail, right).max(naive_lcs_length(left, right_tail))
            }
            _ => 0,
        }
    }

    #[test]
    fn matches_form_a_longest_common_subsequence() {
        let mut rng = Rng::seeded(3);
        for _ in 0..500 {
            let mut random_string =
                || -> Vec<u8> { (0..rng.below(9)).map(|_| b'a' + rng.below(3) as u8).collect() };
            let (a, b) = (random_string(), random_string());
            let table = LcsTable::new(&a, &b);
            let matches = table.matches();
            let lengths = matches.iter().map(|it| it.a.len());
            assert_eq!(lengths.sum::<usize>(), table.length() as usize);
            assert_eq!(naive_lcs_length(&a, &b), table.length() as usize, "{a:?} {b:?}");
            for it in &matches {
                assert_eq!(a[it.a.clone()], b[it.b.clone()]);
            }
            for pair in matches.windows(2) {
                assert!(pair[1].a.end <= pair[0].a.start);
                assert!(pair[1].b.end <= pair[0].b.start);
            }
        }
    }

    #[test]
    fn table_bytes_detects_overflow() {
        assert_eq!(table_bytes(1, 2), Some(24));
        assert_eq!(table_bytes(usize::MAX, 0), None);
        assert_eq!(table_bytes(usize::MAX / 2, 7), None);
    }
}
