//! `cjson.decode`: converts JSON to a Lua value. Open tables are kept in a list, so that deep nesting needs no deep stack.

use crate::arguments::{Result, bad_argument, error, one};
use crate::context::JsonSettings;
use crate::meter::{Output, VALUE_INSTRUCTIONS};
use crate::numbers::read_number;
use crate::vm::{Arguments, Error, Lua, Results, Table, Value};

/// `decode_max_depth` cannot raise the nesting above this. Redis runs out of Lua stack at a similar depth.
const DEPTH_MAX: i32 = 3000;

pub(super) fn decode<'a>(arguments: Arguments<'a>, settings: &JsonSettings) -> Result<Results<'a>> {
    if arguments.count() != 1 {
        return Err(bad_argument(1, "expected 1 argument"));
    }
    let text = arguments.string(1)?;
    if text.len() >= 2 && text.iter().take(2).any(|byte| *byte == 0) {
        return Err(error("JSON parser does not support UTF-16 or UTF-32"));
    }
    arguments.lua.meter().charge(text.len() as u64 / 2);
    let mut parser = Parser { text, at: 0, settings: *settings, lua: arguments.lua };
    let value = parser.document()?;
    match parser.token() {
        (Token::End, _) => one(value),
        (token, at) => Err(unexpected("the end", &token, at)),
    }
}

enum Token<'a> {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    String(Value<'a>),
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Error(&'static str),
}

fn unexpected(expected: &str, token: &Token<'_>, at: usize) -> Error {
    let found = match token {
        Token::ObjectBegin => "T_OBJ_BEGIN",
        Token::ObjectEnd => "T_OBJ_END",
        Token::ArrayBegin => "T_ARR_BEGIN",
        Token::ArrayEnd => "T_ARR_END",
        Token::String(_) => "T_STRING",
        Token::Number(_) => "T_NUMBER",
        Token::Boolean(_) => "T_BOOLEAN",
        Token::Null => "T_NULL",
        Token::Colon => "T_COLON",
        Token::Comma => "T_COMMA",
        Token::End => "T_END",
        Token::Error(what) => what,
    };
    error(format!("Expected {expected} but found {found} at character {}", at + 1))
}

/// A table that is being filled, with the key of its next value.
enum Open<'a> {
    Array(Table<'a>, usize),
    Object(Table<'a>, Value<'a>),
}

/// Either the first token of the next value, or the complete document.
enum Settled<'a> {
    Next((Token<'a>, usize)),
    Whole(Value<'a>),
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    settings: JsonSettings,
    lua: Lua<'a>,
}

impl<'a> Parser<'a> {
    /// Parses one value, including nested tables.
    fn document(&mut self) -> Result<Value<'a>> {
        let mut open: Vec<Open<'a>> = Vec::new();
        let mut next = self.token();
        loop {
            let (token, at) = next;
            let value = match token {
                Token::String(text) => text,
                Token::Number(number) => Value::Number(number),
                Token::Boolean(flag) => Value::Boolean(flag),
                Token::Null => Value::Null,
                Token::ObjectBegin => {
                    self.descend(open.len())?;
                    let table = self.lua.table(0);
                    match self.token() {
                        (Token::ObjectEnd, _) => Value::Table(table),
                        first => {
                            let key = self.key(first)?;
                            open.push(Open::Object(table, key));
                            next = self.token();
                            continue;
                        }
                    }
                }
                Token::ArrayBegin => {
                    self.descend(open.len())?;
                    let table = self.lua.table(0);
                    match self.token() {
                        (Token::ArrayEnd, _) => Value::Table(table),
                        first => {
                            open.push(Open::Array(table, 1));
                            next = first;
                            continue;
                        }
                    }
                }
                other => return Err(unexpected("value", &other, at)),
            };
            next = match self.settle(&mut open, value)? {
                Settled::Whole(value) => return Ok(value),
                Settled::Next(next) => next,
            };
        }
    }

    /// Stores a value in the innermost table, and closes the tables that end after it.
    fn settle(&mut self, open: &mut Vec<Open<'a>>, mut value: Value<'a>) -> Result<Settled<'a>> {
        loop {
            match open.pop() {
                None => return Ok(Settled::Whole(value)),
                Some(Open::Array(table, index)) => {
                    self.lua.set_at(table, index, value);
                    match self.token() {
                        (Token::ArrayEnd, _) => value = Value::Table(table),
                        (Token::Comma, _) => {
                            open.push(Open::Array(table, index + 1));
                            return Ok(Settled::Next(self.token()));
                        }
                        (other, at) => return Err(unexpected("comma or array end", &other, at)),
                    }
                }
                Some(Open::Object(table, key)) => {
                    self.lua.set(table, key, value);
                    match self.token() {
                        (Token::ObjectEnd, _) => value = Value::Table(table),
                        (Token::Comma, _) => {
                            let first = self.token();
                            let key = self.key(first)?;
                            open.push(Open::Object(table, key));
                            return Ok(Settled::Next(self.token()));
                        }
                        (other, at) => return Err(unexpected("comma or object end", &other, at)),
                    }
                }
            }
        }
    }

    fn descend(&self, depth: usize) -> Result<()> {
        let depth = depth + 1;
        if depth > self.settings.decode_depth_max.min(DEPTH_MAX) as usize {
            let at = self.at;
            let text = format!("Found too many nested data structures ({depth}) at character {at}");
            return Err(error(text));
        }
        Ok(())
    }

    /// Parses a key and its colon.
    fn key(&mut self, (token, at): (Token<'a>, usize)) -> Result<Value<'a>> {
        let Token::String(key) = token else {
            return Err(unexpected("object key string", &token, at));
        };

        match self.token() {
            (Token::Colon, _) => Ok(key),
            (other, at) => Err(unexpected("colon", &other, at)),
        }
    }

    /// The byte at an offset. It is zero after the end, as in a C string.
    fn byte(&self, at: usize) -> u8 {
        self.text.get(at).copied().unwrap_or(0)
    }

    /// Returns the next token and its offset.
    fn token(&mut self) -> (Token<'a>, usize) {
        self.lua.meter().charge(VALUE_INSTRUCTIONS / 2);
        while matches!(self.byte(self.at), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        let at = self.at;
        let rest = self.text.get(at..).unwrap_or_default();
        let (token, length) = match self.byte(at) {
            0 => (Token::End, 0),
            b'{' => (Token::ObjectBegin, 1),
            b'}' => (Token::ObjectEnd, 1),
            b'[' => (Token::ArrayBegin, 1),
            b']' => (Token::ArrayEnd, 1),
            b',' => (Token::Comma, 1),
            b':' => (Token::Colon, 1),
            b'"' => return self.string(at),
            b'-' | b'0'..=b'9' => {
                if !self.settings.decode_invalid && is_invalid_number(rest) {
                    (Token::Error("invalid number"), 0)
                } else {
                    self.number(rest)
                }
            }
            b'f' | b'i' | b'I' | b'n' | b'N' | b't' | b'+' => self.word(rest),
            _ => (Token::Error("invalid token"), 0),
        };
        self.at += length;
        (token, at)
    }

    fn word(&self, rest: &[u8]) -> (Token<'a>, usize) {
        if rest.starts_with(b"true") {
            (Token::Boolean(true), 4)
        } else if rest.starts_with(b"false") {
            (Token::Boolean(false), 5)
        } else if rest.starts_with(b"null") {
            (Token::Null, 4)
        } else if self.settings.decode_invalid && is_invalid_number(rest) {
            self.number(rest)
        } else {
            (Token::Error("invalid token"), 0)
        }
    }

    /// Parses the string whose opening quote is at `at`. An error token has the offset of the error.
    fn string(&mut self, at: usize) -> (Token<'a>, usize) {
        let mut text = Output::new(self.lua.meter());
        self.at += 1;
        let last = loop {
            let plain = self.text.get(self.at..).unwrap_or_default();
            let end = plain.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0));
            let plain = end.map_or(plain, |end| &plain[..end]);
            self.at += plain.len();
            match self.byte(self.at) {
                b'"' => break plain,
                0 => return (Token::Error("unexpected end of string"), self.at),
                _ => text.extend(plain),
            }
            self.lua.meter().charge(VALUE_INSTRUCTIONS);
            let escaped = match self.byte(self.at + 1) {
                b'u' => match unicode(self.text.get(self.at..).unwrap_or_default()) {
                    Some((character, length)) => {
                        text.extend(character.encode_utf8(&mut [0; 4]).as_bytes());
                        self.at += length;
                        continue;
                    }
                    None => return (Token::Error("invalid unicode escape code"), self.at),
                },
                byte @ (b'"' | b'\\' | b'/') => byte,
                b'b' => 8,
                b't' => b'\t',
                b'n' => b'\n',
                b'f' => 12,
                b'r' => b'\r',
                _ => return (Token::Error("invalid escape code"), self.at),
            };
            text.push(escaped);
            self.at += 2;
        };
        self.at += 1;
        if text.len() == 0 {
            return (Token::String(self.lua.string(last)), at);
        }
        text.extend(last);
        (Token::String(self.lua.string(text.bytes())), at)
    }

    fn number(&self, rest: &[u8]) -> (Token<'a>, usize) {
        match read_number(rest, self.lua.meter()) {
            Some((number, length)) => (Token::Number(number), length),
            None => (Token::Error("invalid number"), 0),
        }
    }
}

/// Whether `strtod` accepts the number although JSON does not.
fn is_invalid_number(text: &[u8]) -> bool {
    if text.first() == Some(&b'+') {
        return true;
    }
    let text = text.strip_prefix(b"-").unwrap_or(text);
    if text.first() == Some(&b'0') {
        return text.get(1).is_some_and(|next| matches!(next, b'x' | b'X' | b'0'..=b'9'));
    }
    let named = |word: &[u8]| text.get(..3).is_some_and(|start| start.eq_ignore_ascii_case(word));
    named(b"inf") || named(b"nan")
}

/// The character of an escape like `\u00e4`, or of a pair of them, and the bytes that it takes.
fn unicode(text: &[u8]) -> Option<(char, usize)> {
    let unit = |from: usize| -> Option<u32> {
        let digits = text.get(from..from + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |sum, digit| Some(sum << 4 | char::from(*digit).to_digit(16)?))
    };
    let first = unit(0)?;
    let (code, length) = match first {
        0xD800..0xDC00 => {
            let second = unit(6).filter(|second| (0xDC00..0xE000).contains(second))?;
            (0x10000 + ((first & 0x3FF) << 10 | second & 0x3FF), 12)
        }
        code => (code, 6),
    };
    Some((char::from_u32(code)?, length))
}
