//! Splits a query into tokens. Tags, numbers and names have rules of their own, and the parser asks
//! for them where they can occur.

use alloc::format;
use alloc::vec::Vec;

use crate::base::cursor::{Cursor, excerpt};
use crate::base::error::{ReplyError, Result};
use crate::search::text::{is_in_word, unescape};

const QUERY_BYTES_MAX: usize = 1 << 20;
const NO_WILDCARDS: ReplyError = ReplyError::from_static(
    "ERR the wildcard syntax w'...' is not supported. Search for a prefix, a suffix or an infix",
);

/// A text in a query, with its backslashes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Text<'q> {
    Bare(&'q [u8]),
    Quoted(&'q [u8]),
    /// The name after a `$`.
    Parameter(&'q [u8]),
}

/// A word or a tag, with the signs around it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Word<'q> {
    pub(super) text: Text<'q>,
    /// Whether there is a `*` before the text, and after it.
    pub(super) stars: [bool; 2],
    /// The number of `%` signs on each side.
    pub(super) distance: usize,
    /// Whether the text is bare, and has only digits.
    pub(super) is_number: bool,
}

impl Word<'_> {
    pub(super) const fn is_pattern(&self) -> bool {
        self.stars[0] || self.stars[1] || self.distance > 0
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Token<'q> {
    /// The end of the query, `)` or `=>`. It consumes nothing.
    End,
    Or,
    Not,
    Optional,
    Open,
    /// `@`
    Field,
    /// `ismissing(`
    Missing,
    /// `*`
    Everything,
    Phrase(&'q [u8]),
    Word(Word<'q>),
}

pub(super) struct Lexer<'q> {
    cursor: Cursor<'q>,
    has_single_quotes: bool,
    /// The next token and the position after it. Every enclosing operator asks for that token.
    peeked: Option<(Token<'q>, Cursor<'q>)>,
    /// Whether there is a space before the token that was peeked last.
    is_after_space: bool,
    /// The number of punctuation marks that have been skipped, apart from those that follow a word.
    skipped_marks: usize,
    /// The last word or name, which errors quote.
    last_word: &'q [u8],
}

impl<'q> Lexer<'q> {
    /// # Errors
    /// The query is too long.
    pub(super) fn new(text: &'q [u8], has_single_quotes: bool) -> Result<Self> {
        let cursor = Cursor::new(text, "query", QUERY_BYTES_MAX)?;
        Ok(Self {
            cursor,
            has_single_quotes,
            peeked: None,
            is_after_space: false,
            skipped_marks: 0,
            last_word: b"",
        })
    }

    pub(super) const fn offset(&self) -> usize {
        self.cursor.offset()
    }

    pub(super) const fn skipped_marks(&self) -> usize {
        self.skipped_marks
    }

    /// Returns a syntax error at the current position.
    pub(super) fn error(&self) -> ReplyError {
        error_at("Syntax error", self.offset(), self.last_word)
    }

    /// Skips separators, and returns the next token without consuming it.
    pub(super) fn peek(&mut self) -> Result<Token<'q>> {
        if let Some((token, _)) = self.peeked {
            return Ok(token);
        }
        self.is_after_space = self.cursor.previous().is_some_and(|it| it.is_ascii_whitespace());
        let mut is_after_word = self.cursor.previous().is_some_and(is_in_word);
        while self.is_at_separator() {
            if self.cursor.next_byte().is_some_and(|it| it.is_ascii_whitespace()) {
                (self.is_after_space, is_after_word) = (true, false);
            } else if !is_after_word {
                self.skipped_marks += 1;
            }
        }
        let (start, token) = (self.cursor.clone(), self.scan()?);
        self.peeked = Some((token, core::mem::replace(&mut self.cursor, start)));
        Ok(token)
    }

    /// Consumes the next token.
    pub(super) fn take(&mut self) -> Result<Token<'q>> {
        let token = self.peek()?;
        self.cursor = self.peeked.take().expect("a token was just peeked").1;
        Ok(token)
    }

    /// Returns whether there is a space before the result of [`Self::peek`].
    pub(super) const fn is_after_space(&self) -> bool {
        self.is_after_space
    }

    /// Skips separators, and returns whether they are a value of their own, as in `@field:?! word`.
    pub(super) fn skip_punctuation(&mut self) -> Result<bool> {
        self.cursor.skip_spaces();
        let (start, rest) = (self.offset(), self.cursor.rest());
        // In dialect 1, the single quotes in which Redis OM puts a value are only separators.
        let is_quote = matches!(self.peek()?, Token::Word(_)) && rest.starts_with(b"' ");
        Ok(!is_quote && rest[..self.offset() - start].iter().any(u8::is_ascii_whitespace))
    }

    /// Punctuation without a meaning separates words, as it does in a document.
    fn is_at_separator(&self) -> bool {
        match self.cursor.rest() {
            [] | [b'=', b'>', ..] => false,
            [b'-', next, ..] => {
                next.is_ascii_digit()
                    || is_in_word(*next) && self.cursor.previous().is_some_and(is_in_word)
            }
            [b'\'', ..] => !self.is_at_quotes(),
            [byte, ..] => !is_in_word(*byte) && !b"()[]{}|@:\"$%*-~\\".contains(byte),
        }
    }

    /// Returns whether a quoted text comes next. An apostrophe inside a word neither starts nor ends
    /// such a text.
    fn is_at_quotes(&self) -> bool {
        let mut ahead = self.cursor.clone();
        ahead.peek() == Some(b'"')
            || self.has_single_quotes
                && ahead.peek() == Some(b'\'')
                && !ahead.previous().is_some_and(is_in_word)
                && ahead.quoted().is_ok()
                && !ahead.peek().is_some_and(is_in_word)
    }

    fn scan(&mut self) -> Result<Token<'q>> {
        let signs = [
            ("|", Token::Or),
            ("-", Token::Not),
            ("~", Token::Optional),
            ("(", Token::Open),
            ("@", Token::Field),
            ("ismissing(", Token::Missing),
        ];
        if let Some((_, token)) = signs.into_iter().find(|(sign, _)| self.cursor.eat(sign)) {
            return Ok(token);
        } else if matches!(self.cursor.peek(), None | Some(b')' | b'=')) {
            return Ok(Token::End);
        }
        let distance = self.cursor.take_while(|byte| byte == b'%').len();
        let word = Word { distance, ..self.word(is_in_word)? };
        match word.text {
            _ if !(0..distance).all(|_| self.cursor.eat("%")) => Err(self.error()),
            Text::Bare(b"") if word.stars[0] && distance == 0 => Ok(Token::Everything),
            Text::Bare(b"") => Err(self.error()),
            Text::Quoted(text) if !word.is_pattern() => Ok(Token::Phrase(text)),
            _ => Ok(Token::Word(word)),
        }
    }

    /// Reads a text and its stars. Without quotes, the text consists of the bytes that `accepts`.
    fn word(&mut self, accepts: fn(u8) -> bool) -> Result<Word<'q>> {
        let has_star_before = self.cursor.eat("*");
        let text = if self.is_at_quotes() {
            Text::Quoted(self.cursor.quoted().map_err(|_| self.error())?.unwrap_or_default())
        } else if matches!(self.cursor.rest(), [b'w', b'\'', next, ..] if !b" )".contains(next)) {
            return Err(NO_WILDCARDS);
        } else {
            self.bare_or_parameter(accepts)
        };
        let is_number = matches!(text, Text::Bare(it) if it.iter().all(u8::is_ascii_digit));
        Ok(Word { text, is_number, stars: [has_star_before, self.cursor.eat("*")], distance: 0 })
    }

    fn bare_or_parameter(&mut self, accepts: fn(u8) -> bool) -> Text<'q> {
        if self.cursor.eat("$") {
            Text::Parameter(self.bare(is_in_word))
        } else {
            Text::Bare(self.bare(accepts))
        }
    }

    fn bare(&mut self, accepts: fn(u8) -> bool) -> &'q [u8] {
        let text = self.cursor.take_escaped(accepts);
        if !text.is_empty() {
            (self.last_word, self.peeked) = (text, None);
        }
        text
    }

    /// Reads one tag of a list.
    pub(super) fn tag(&mut self) -> Result<Word<'q>> {
        self.cursor.skip_spaces();
        let tag = self.word(|byte| !b"|}*".contains(&byte))?;
        if tag.text == Text::Bare(b"") && !tag.is_pattern() { Err(self.error()) } else { Ok(tag) }
    }

    /// Reads a parameter, or the text up to the next space or delimiter.
    pub(super) fn value(&mut self) -> Text<'q> {
        self.cursor.skip_spaces();
        self.bare_or_parameter(|byte| !byte.is_ascii_whitespace() && !b"()[]{},;|=".contains(&byte))
    }

    /// Reads the name of a field, after its `@` or `|`.
    pub(super) fn field_name(&mut self) -> FieldName {
        let offset = self.offset() - 1;
        let text = self.bare(|byte| !byte.is_ascii_whitespace() && !b":|=!<>)".contains(&byte));
        FieldName { text: unescape(text), offset }
    }

    /// Returns whether these signs come next, with any spaces before each.
    pub(super) fn is_at(&mut self, signs: &[&str]) -> bool {
        self.cursor.skip_spaces();
        let mut ahead = self.cursor.clone();
        signs.iter().all(|sign| ahead.eat_token(sign))
    }

    /// Skips spaces, and then consumes `sign` if it comes next.
    pub(super) fn eat(&mut self, sign: &str) -> bool {
        let is_next = self.cursor.eat_token(sign);
        self.peeked.take_if(|_| is_next);
        is_next
    }

    /// Like [`Self::eat`], but fails if the sign is missing.
    pub(super) fn expect(&mut self, sign: &str) -> Result<()> {
        if self.eat(sign) { Ok(()) } else { Err(self.error()) }
    }

    /// Skips spaces, and then consumes a word that equals `keyword` in any case.
    pub(super) fn eat_keyword(&mut self, keyword: &str) -> bool {
        self.cursor.skip_spaces();
        self.cursor.clone().take_escaped(is_in_word).eq_ignore_ascii_case(keyword.as_bytes())
            && !self.bare(is_in_word).is_empty()
    }

    /// Fails unless only spaces remain.
    pub(super) fn expect_end(&mut self) -> Result<()> {
        self.cursor.expect_end().map_err(|_| self.error())
    }
}

/// The unescaped name of a field, and its position in the query.
pub(super) struct FieldName {
    pub(super) text: Vec<u8>,
    pub(super) offset: usize,
}

impl FieldName {
    pub(super) fn error(&self, problem: &str) -> ReplyError {
        error_at(problem, self.offset, &self.text)
    }
}

fn error_at(problem: &str, offset: usize, near: &[u8]) -> ReplyError {
    ReplyError::new(format!("{problem} at offset {offset} near {}", excerpt(near)))
}
