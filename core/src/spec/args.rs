//! The argument cursor. A handler parses all its arguments into typed values and calls `end` before
//! it changes anything.

use alloc::format;
use alloc::vec::Vec;

use crate::base::cursor::excerpt;
use crate::base::error::{ReplyError, Result};
use crate::base::number::{Extended, parse_double, parse_int};

/// The maximum length of the name of a command, subcommand or option.
pub(crate) const KEYWORD_BYTES_MAX: usize = 64;

/// Returns an argument in upper case, for comparison with option names. Returns an empty vector if
/// the argument is longer than any name. This avoids a large copy that would not be charged to the
/// request.
pub(crate) fn keyword(arg: &[u8]) -> Vec<u8> {
    if arg.len() <= KEYWORD_BYTES_MAX { arg.to_ascii_uppercase() } else { Vec::new() }
}

/// Returns the error for an argument that Steadfast does not support. `description` says what the
/// argument is, such as `option`.
pub(crate) fn unsupported(description: &str, argument: &[u8]) -> ReplyError {
    let argument = excerpt(argument);
    ReplyError::new(format!(
        "ERR unsupported {description} '{argument}'; the command was not applied"
    ))
}

/// A cursor over the arguments of a command.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    argv: &'a [&'a [u8]],
    next: usize,
}

impl<'a> Args<'a> {
    /// Creates a cursor positioned after the command name.
    pub const fn new(argv: &'a [&'a [u8]]) -> Self {
        Self { argv, next: 1 }
    }

    /// Returns the number of remaining arguments.
    pub const fn remaining(&self) -> usize {
        self.argv.len() - self.next
    }

    /// Returns all arguments, including the command name.
    pub const fn argv(&self) -> &'a [&'a [u8]] {
        self.argv
    }

    /// Returns the next argument, if any.
    pub fn next_arg(&mut self) -> Option<&'a [u8]> {
        let arg = self.argv.get(self.next).copied()?;
        self.next += 1;
        Some(arg)
    }

    /// Returns the next argument.
    ///
    /// # Errors
    /// A syntax error if there is none.
    pub fn bytes(&mut self) -> Result<&'a [u8]> {
        self.next_arg().ok_or(ReplyError::SYNTAX)
    }

    /// Parses the next argument as a 64-bit integer.
    ///
    /// # Errors
    /// The argument is missing or is not an integer.
    pub fn int(&mut self) -> Result<i64> {
        parse_int(self.bytes()?).ok_or(ReplyError::NOT_AN_INTEGER)
    }

    /// Parses a database index, which Redis reads as a 32-bit integer.
    ///
    /// # Errors
    /// The argument is missing or is not a 32-bit integer.
    pub fn database_index(&mut self) -> Result<i32> {
        const RANGE: &str =
            "ERR value is out of range, value must between -2147483648 and 2147483647";
        i32::try_from(self.int()?).map_err(|_| ReplyError::from_static(RANGE))
    }

    /// Parses a number in the extended precision of INCRBYFLOAT.
    ///
    /// # Errors
    /// The argument is missing or is not a number.
    pub fn extended(&mut self) -> Result<Extended> {
        Extended::parse(self.bytes()?).ok_or(ReplyError::NOT_A_FLOAT)
    }

    /// Consumes the next argument if it equals `expected`, ignoring case.
    pub fn consume(&mut self, expected: &str) -> bool {
        let is_match = self
            .argv
            .get(self.next)
            .is_some_and(|next| next.eq_ignore_ascii_case(expected.as_bytes()));
        self.next += usize::from(is_match);
        is_match
    }

    /// Consumes the next argument if it is one of the names, ignoring case, and returns its value.
    pub(crate) fn consume_one_of<T: Copy>(&mut self, choices: &[(&str, T)]) -> Option<T> {
        choices.iter().find(|(name, _)| self.consume(name)).map(|(_, value)| *value)
    }

    /// Consumes the next `count` arguments, or returns `None` if fewer remain.
    pub fn next_n(&mut self, count: usize) -> Option<&'a [&'a [u8]]> {
        let args = self.argv.get(self.next..)?.get(..count)?;
        self.next += count;
        Some(args)
    }

    /// Consumes a count, and that many arguments.
    pub(crate) fn counted(&mut self) -> Result<&'a [&'a [u8]]> {
        usize::try_from(self.int()?)
            .ok()
            .and_then(|count| self.next_n(count))
            .ok_or(ReplyError::SYNTAX)
    }

    /// Parses the next argument as a double.
    pub(crate) fn double(&mut self) -> Result<f64> {
        parse_double(self.bytes()?).ok_or(ReplyError::NOT_A_FLOAT)
    }

    /// Returns the value that the next argument names, ignoring case. See [`unsupported`] for
    /// `description`.
    pub(crate) fn choice<T: Copy>(
        &mut self,
        description: &str,
        choices: &[(&str, T)],
    ) -> Result<T> {
        let name = self.bytes()?;
        let found = choices.iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|(_, value)| *value).ok_or_else(|| unsupported(description, name))
    }

    /// Consumes all remaining arguments.
    pub fn rest(&mut self) -> &'a [&'a [u8]] {
        let rest = &self.argv[self.next..];
        self.next = self.argv.len();
        rest
    }

    /// Returns whether any arguments remain.
    pub const fn has_more(&self) -> bool {
        self.next < self.argv.len()
    }

    /// Checks that all arguments were consumed.
    ///
    /// # Errors
    /// A syntax error if any arguments remain.
    pub fn end(&self) -> Result<()> {
        if self.has_more() { Err(ReplyError::SYNTAX) } else { Ok(()) }
    }
}
