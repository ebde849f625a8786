//! Parses JSON paths in the dialect of RedisJSON
//! (<https://redis.io/docs/latest/develop/data-types/json/path/>). It is close to RFC 9535, but it
//! allows more characters in names, and it has a legacy form without `$`.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::Node;
use crate::base::cursor::Cursor;
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::base::number::parse_int;

const PATH_BYTES_MAX: usize = 16 << 10;

/// A parsed path.
#[derive(Debug)]
pub(crate) struct JsonPath {
    pub(super) segments: Vec<Segment>,
    is_legacy: bool,
}

/// One step from a node to some of its children, or to some of its descendants.
#[derive(Debug)]
pub(super) struct Segment {
    /// Whether the selectors also apply to every descendant (`..`).
    pub(super) is_recursive: bool,
    pub(super) selectors: Vec<Selector>,
}

#[derive(Debug)]
pub(super) enum Selector {
    Name(String),
    All,
    /// A negative index counts from the end, and stops at the first element.
    Index(i64),
    Slice {
        start: Option<i64>,
        end: Option<i64>,
        step: usize,
    },
    Filter(Box<Condition>),
}

#[derive(Debug)]
pub(super) enum Condition {
    Any(Vec<Self>),
    All(Vec<Self>),
    Not(Box<Self>),
    Exists(Operand),
    /// True if the order of the two operands is one of the listed ones.
    Compare(Operand, &'static [Ordering], Operand),
    /// True if the first operand is a string that the regular expression in the second matches.
    Matches(Operand, Operand),
}

#[derive(Debug)]
pub(super) enum Operand {
    Literal(Node),
    /// A path that starts with `@`.
    Relative(Vec<Segment>),
    /// A path that starts with `$`.
    Absolute(Vec<Segment>),
}

impl JsonPath {
    /// An upper bound on the memory of a parsed path, in bytes per byte of its text.
    pub(crate) const MEMORY_PER_BYTE: usize = 128;

    /// Parses a path.
    ///
    /// # Errors
    /// The path is invalid, too long or too deep, or `meter` is exhausted.
    pub(crate) fn parse(text: &[u8], meter: &Meter<'_>) -> Result<Self> {
        let mut cursor = Cursor::new(text, "JSON path", PATH_BYTES_MAX)?;
        meter.allocate(Self::MEMORY_PER_BYTE * text.len())?;
        let is_legacy = !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..]);
        let mut segments = Vec::new();
        match text {
            b"." => drop(cursor.next_byte()),
            [b'.' | b'[', ..] => {}
            _ if is_legacy => segments.push(Segment::named(&mut cursor, false, false)?),
            _ => drop(cursor.next_byte()),
        }
        segments.extend(parse_segments(&mut cursor, false)?);
        cursor.expect_end()?;
        Ok(Self { segments, is_legacy })
    }

    /// Returns whether the path does not start with `$`. A command then replies with one result
    /// rather than with an array.
    pub(crate) const fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    pub(crate) const fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// If the path names a single member of an object, returns the path of the object and the name.
    pub(crate) fn into_member(mut self) -> Option<(Self, String)> {
        let is_single = |segment: &Segment| {
            !segment.is_recursive
                && matches!(segment.selectors[..], [Selector::Name(_) | Selector::Index(_)])
        };
        self.segments.iter().all(is_single).then_some(())?;
        let Selector::Name(name) = self.segments.pop()?.selectors.pop()? else { return None };
        Some((self, name))
    }
}

fn parse_segments(cursor: &mut Cursor<'_>, is_in_filter: bool) -> Result<Vec<Segment>> {
    let mut segments = Vec::new();
    while matches!(cursor.peek(), Some(b'.' | b'[')) {
        let is_recursive = cursor.eat("..");
        if !is_recursive {
            cursor.eat(".");
        }
        segments.push(if cursor.eat("[") {
            let selectors = separated(cursor, ",", parse_selector)?;
            cursor.expect("]").map(|()| Segment { is_recursive, selectors })?
        } else {
            Segment::named(cursor, is_recursive, is_in_filter)?
        });
    }
    Ok(segments)
}

impl Segment {
    /// Parses the name or the `*` after a dot.
    fn named(cursor: &mut Cursor<'_>, is_recursive: bool, is_in_filter: bool) -> Result<Self> {
        let ends: &[u8] = if is_in_filter { b".[] ,()=!<>&|" } else { b".[]" };
        let selector = match cursor.take_while(|byte| !ends.contains(&byte)) {
            b"" => return Err(cursor.error("expected a name")),
            b"*" => Selector::All,
            [.., b'(', b')'] => return Err(cursor.error("functions are not supported")),
            name => Selector::Name(
                String::from_utf8(name.into()).map_err(|_| cursor.error("invalid UTF-8"))?,
            ),
        };
        Ok(Self { is_recursive, selectors: vec![selector] })
    }
}

fn separated<T>(
    cursor: &mut Cursor<'_>,
    separator: &str,
    parse: fn(&mut Cursor<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    let mut items = vec![parse(cursor)?];
    while cursor.eat_token(separator) {
        items.push(parse(cursor)?);
    }
    Ok(items)
}

fn parse_selector(cursor: &mut Cursor<'_>) -> Result<Selector> {
    if cursor.eat_token("*") {
        return Ok(Selector::All);
    }
    if cursor.eat("?") {
        return Ok(Selector::Filter(Box::new(parse_any(cursor)?)));
    }
    if let Some(name) = parse_string(cursor)? {
        return Ok(Selector::Name(name));
    }
    let start = parse_index(cursor)?;
    if !cursor.eat_token(":") {
        return start.map(Selector::Index).ok_or_else(|| cursor.error("expected a selector"));
    }
    let end = parse_index(cursor)?;
    let step = if cursor.eat_token(":") { parse_index(cursor)? } else { None };
    let step = usize::try_from(step.unwrap_or(1)).ok().filter(|step| *step > 0);
    let step = step.ok_or_else(|| cursor.error("the step of a slice must be positive"))?;
    Ok(Selector::Slice { start, end, step })
}

fn parse_index(cursor: &mut Cursor<'_>) -> Result<Option<i64>> {
    cursor.skip_spaces();
    match cursor.take_while(|byte| byte == b'-' || byte.is_ascii_digit()) {
        b"" => Ok(None),
        digits => parse_int(digits).map(Some).ok_or_else(|| cursor.error("invalid index")),
    }
}

/// Parses a quoted string, if one comes next. It has the escapes of JSON, and `\'`.
fn parse_string(cursor: &mut Cursor<'_>) -> Result<Option<String>> {
    let Some(text) = cursor.quoted()? else { return Ok(None) };
    let (mut json, mut bytes) = (vec![b'"'], text.iter());
    while let Some(byte) = bytes.next() {
        match (byte, if *byte == b'\\' { bytes.next() } else { None }) {
            (_, Some(b'\'')) => json.push(b'\''),
            (b'"', _) => json.extend(b"\\\""),
            (byte, escaped) => json.extend(core::iter::once(byte).chain(escaped)),
        }
    }
    json.push(b'"');
    serde_json::from_slice(&json).map(Some).map_err(|_| cursor.error("invalid string"))
}

fn parse_any(cursor: &mut Cursor<'_>) -> Result<Condition> {
    let parse_all =
        |cursor: &mut Cursor<'_>| separated(cursor, "&&", parse_test).map(Condition::All);
    separated(cursor, "||", parse_all).map(Condition::Any)
}

fn parse_test(cursor: &mut Cursor<'_>) -> Result<Condition> {
    cursor.enter()?;
    let condition = if cursor.eat_token("!") {
        Condition::Not(Box::new(parse_test(cursor)?))
    } else if cursor.eat("(") {
        let inner = parse_any(cursor)?;
        cursor.expect(")").map(|()| inner)?
    } else {
        parse_comparison(cursor)?
    };
    cursor.leave();
    Ok(condition)
}

fn parse_comparison(cursor: &mut Cursor<'_>) -> Result<Condition> {
    use Ordering::{Equal, Greater, Less};
    const OPERATORS: [(&str, &[Ordering]); 5] = [
        ("==", &[Equal]),
        ("<=", &[Less, Equal]),
        (">=", &[Greater, Equal]),
        ("<", &[Less]),
        (">", &[Greater]),
    ];
    let left = parse_operand(cursor)?;
    if cursor.eat_token("=~") {
        return match (left, parse_operand(cursor)?) {
            (Operand::Literal(_), _) => Err(cursor.error("expected a path before =~")),
            (_, Operand::Literal(Node::String(pattern))) if pattern.contains('\u{8}') => {
                Err(cursor.error(r"write a word boundary as \\b"))
            }
            (text, pattern) => Ok(Condition::Matches(text, pattern)),
        };
    }
    if cursor.eat("!=") {
        let is_equal = Condition::Compare(left, &[Equal], parse_operand(cursor)?);
        return Ok(Condition::Not(Box::new(is_equal)));
    }
    Ok(match OPERATORS.iter().find(|(operator, _)| cursor.eat(operator)) {
        Some((_, orders)) => Condition::Compare(left, orders, parse_operand(cursor)?),
        None => Condition::Exists(left),
    })
}

fn parse_operand(cursor: &mut Cursor<'_>) -> Result<Operand> {
    if cursor.eat_token("@") {
        return parse_segments(cursor, true).map(Operand::Relative);
    }
    if cursor.eat("$") {
        return parse_segments(cursor, true).map(Operand::Absolute);
    }
    if let Some(text) = parse_string(cursor)? {
        return Ok(Operand::Literal(Node::String(text)));
    }
    let literal = cursor.take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
    serde_json::from_slice(literal)
        .map(Operand::Literal)
        .map_err(|_| cursor.error("expected a path or a literal; functions are not supported"))
}
