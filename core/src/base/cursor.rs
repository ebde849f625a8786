//! A position in a text, for the parsers of JSON paths, search queries and expressions.

use alloc::format;

use super::error::{ReplyError, Result};

/// How deeply brackets and prefix operators may be nested. This bounds the stack of a parser, and of
/// the code that evaluates its result.
const DEPTH_MAX: usize = 64;
/// How much of an argument an error message quotes, in bytes.
const QUOTED_BYTES_MAX: usize = 64;

/// Returns the start of an argument as printable text, for an error message.
pub(crate) fn excerpt(argument: &[u8]) -> impl core::fmt::Display {
    alloc::string::String::from_utf8_lossy(&argument[..argument.len().min(QUOTED_BYTES_MAX)])
}

/// A cursor over the bytes of a text.
#[derive(Clone)]
pub(crate) struct Cursor<'a> {
    text: &'a [u8],
    offset: usize,
    depth: usize,
    /// What the text is, for error messages. For example, `query`.
    subject: &'static str,
}

impl<'a> Cursor<'a> {
    /// Starts at the first byte.
    ///
    /// # Errors
    /// The text is longer than `bytes_max`.
    pub(crate) fn new(text: &'a [u8], subject: &'static str, bytes_max: usize) -> Result<Self> {
        if text.len() > bytes_max {
            let message =
                format!("ERR the {subject} is longer than the limit of {bytes_max} bytes");
            return Err(ReplyError::new(message));
        }
        Ok(Self { text, offset: 0, depth: 0, subject })
    }

    /// Returns the bytes that have not been consumed.
    pub(crate) fn rest(&self) -> &'a [u8] {
        &self.text[self.offset..]
    }

    /// Returns the number of bytes that have been consumed.
    pub(crate) const fn offset(&self) -> usize {
        self.offset
    }

    pub(crate) fn peek(&self) -> Option<u8> {
        self.rest().first().copied()
    }

    pub(crate) fn next_byte(&mut self) -> Option<u8> {
        self.peek().inspect(|_| self.offset += 1)
    }

    /// Consumes `token` if it comes next.
    pub(crate) fn eat(&mut self, token: &str) -> bool {
        let is_next = self.rest().starts_with(token.as_bytes());
        self.offset += if is_next { token.len() } else { 0 };
        is_next
    }

    /// Skips spaces, and then consumes `token` if it comes next.
    pub(crate) fn eat_token(&mut self, token: &str) -> bool {
        self.skip_spaces();
        self.eat(token)
    }

    /// Like [`Self::eat_token`], but fails if the token is missing.
    pub(crate) fn expect(&mut self, token: &str) -> Result<()> {
        if self.eat_token(token) { Ok(()) } else { Err(self.error(&format!("expected '{token}'"))) }
    }

    /// Fails unless only spaces remain.
    pub(crate) fn expect_end(&mut self) -> Result<()> {
        self.skip_spaces();
        if self.rest().is_empty() { Ok(()) } else { Err(self.error("unexpected text")) }
    }

    pub(crate) fn skip_spaces(&mut self) {
        self.take_while(|byte| byte.is_ascii_whitespace());
    }

    pub(crate) fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = self.rest();
        let length = rest.iter().take_while(|byte| accepts(**byte)).count();
        self.offset += length;
        &rest[..length]
    }

    /// Like [`Self::take_while`], but a backslash and the byte after it are always accepted. The
    /// result includes the backslashes.
    pub(crate) fn take_escaped(&mut self, accepts: impl Fn(u8) -> bool) -> &'a [u8] {
        let start = self.offset;
        while let Some(byte) = self.peek().filter(|byte| *byte == b'\\' || accepts(*byte)) {
            self.offset = self.text.len().min(self.offset + if byte == b'\\' { 2 } else { 1 });
        }
        &self.text[start..self.offset]
    }

    /// If a string in single or double quotes comes next, returns the text between the quotes,
    /// including its backslashes.
    pub(crate) fn quoted(&mut self) -> Result<Option<&'a [u8]>> {
        let Some(quote @ (b'"' | b'\'')) = self.peek() else { return Ok(None) };
        self.offset += 1;
        let text = self.take_escaped(|byte| byte != quote);
        self.next_byte().map(|_| Some(text)).ok_or_else(|| self.error("a quote is not closed"))
    }

    /// Returns the byte before the current position.
    pub(crate) fn previous(&self) -> Option<u8> {
        self.text[..self.offset].last().copied()
    }

    /// Enters a level of nesting. Call [`Self::leave`] at its end.
    pub(crate) fn enter(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(self.error(&format!("more than {DEPTH_MAX} levels of nesting")));
        }
        Ok(())
    }

    pub(crate) const fn leave(&mut self) {
        self.depth -= 1;
    }

    /// Returns a syntax error at the current position.
    pub(crate) fn error(&self, problem: &str) -> ReplyError {
        let (subject, offset, near) = (self.subject, self.offset, excerpt(self.rest()));
        ReplyError::new(format!(
            "ERR Syntax error at offset {offset} of the {subject}, near '{near}': {problem}"
        ))
    }
}
