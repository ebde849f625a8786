//! The argument cursor: a handler reads all its arguments into typed values, says `end`, and only then acts.

use alloc::vec::Vec;

use crate::base::error::{ReplyError, Result};
use crate::base::number::{Extended, parse_int};

/// No name of a command, a subcommand or an option has more bytes than this.
pub(crate) const KEYWORD_BYTES_MAX: usize = 64;

/// Returns an argument in upper case, for comparison with the names of options. A longer argument than any name is not copied, because
/// the copy would not be charged to the request; the result is then empty.
pub(crate) fn keyword(word: &[u8]) -> Vec<u8> {
    if word.len() <= KEYWORD_BYTES_MAX { word.to_ascii_uppercase() } else { Vec::new() }
}

/// The words of one command, its name first.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    argv: &'a [&'a [u8]],
    next: usize,
}

impl<'a> Args<'a> {
    /// Behind the name.
    pub const fn new(argv: &'a [&'a [u8]]) -> Self {
        Self { argv, next: 1 }
    }

    /// How many words are left.
    pub const fn left(&self) -> usize {
        self.argv.len() - self.next
    }

    /// All words, the name included.
    pub const fn argv(&self) -> &'a [&'a [u8]] {
        self.argv
    }

    /// The next word, if there is one.
    pub fn maybe(&mut self) -> Option<&'a [u8]> {
        let word = self.argv.get(self.next).copied()?;
        self.next += 1;
        Some(word)
    }

    /// The next word.
    pub fn bytes(&mut self) -> Result<&'a [u8]> {
        self.maybe().ok_or(ReplyError::SYNTAX)
    }

    /// A 64-bit integer.
    pub fn int(&mut self) -> Result<i64> {
        parse_int(self.bytes()?).ok_or(ReplyError::NOT_AN_INTEGER)
    }

    /// The index of a database, which Redis reads as a 32-bit integer.
    pub fn database_index(&mut self) -> Result<i32> {
        const RANGE: &str =
            "ERR value is out of range, value must between -2147483648 and 2147483647";
        i32::try_from(self.int()?).map_err(|_| ReplyError::fixed(RANGE))
    }

    /// A finite decimal number, in the precision of INCRBYFLOAT.
    pub fn extended(&mut self) -> Result<Extended> {
        Extended::parse(self.bytes()?).ok_or(ReplyError::NOT_A_FLOAT)
    }

    /// Eats the next word if it is this one, in any case.
    pub fn eat(&mut self, word: &str) -> bool {
        let is =
            self.argv.get(self.next).is_some_and(|next| next.eq_ignore_ascii_case(word.as_bytes()));
        self.next += usize::from(is);
        is
    }

    /// The next words, if there are so many.
    pub fn take(&mut self, count: usize) -> Option<&'a [&'a [u8]]> {
        let words = self.argv.get(self.next..)?.get(..count)?;
        self.next += count;
        Some(words)
    }

    /// The words that are left.
    pub fn rest(&mut self) -> &'a [&'a [u8]] {
        let rest = &self.argv[self.next..];
        self.next = self.argv.len();
        rest
    }

    /// Whether words are left.
    pub const fn has_more(&self) -> bool {
        self.next < self.argv.len()
    }

    /// Nothing may be left.
    pub fn end(&self) -> Result<()> {
        if self.has_more() { Err(ReplyError::SYNTAX) } else { Ok(()) }
    }
}
