//! The tree of a JSON document. `serde_json` parses and prints it.
//!
//! `serde_json::Value` is not used, because it keeps the order of an object's members only with a
//! feature that needs the standard library's random hashing.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Number;

use super::{TOO_DEEP, check_size, count_nodes};
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;

/// The estimated memory of a node or a member name, in bytes, including spare capacity.
const NODE_BYTES: usize = 64;
/// The length of the longest printed number with its separator.
const NUMBER_BYTES_MAX: usize = 25;
/// The work of parsing or printing a byte of text.
const WORK_PER_BYTE: usize = 8;
/// The work of creating a node, and of the later passes that measure, print and free it.
const WORK_PER_NODE: usize = 256;

/// A JSON value.
#[derive(Clone, Debug)]
pub(crate) enum Node {
    Null,
    Bool(bool),
    /// An integer of up to 64 bits, or a finite double. `1` and `1.0` are different values.
    Number(Number),
    String(String),
    Array(Vec<Self>),
    /// The members in the order in which they are printed. Their names are unique.
    Object(Vec<(String, Self)>),
}

/// The white space of JSON.GET's options `INDENT`, `NEWLINE` and `SPACE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Indentation<'a> {
    pub(crate) indent: &'a [u8],
    pub(crate) newline: &'a [u8],
    pub(crate) space: &'a [u8],
}

/// Estimates the temporary memory for parsing a JSON text and printing it again, in bytes.
pub(crate) fn parsed_bytes(text: &[u8]) -> usize {
    2 * text.len() + count_nodes(text) * (NODE_BYTES + NUMBER_BYTES_MAX)
}

impl Node {
    /// Parses JSON text (RFC 8259). If an object repeats a name, the last value is kept.
    ///
    /// # Errors
    /// The text is invalid, too large or too deep, or `meter` is exhausted.
    pub(crate) fn parse(text: &[u8], meter: &Meter<'_>) -> Result<Self> {
        let nodes = check_size(text, meter)?;
        meter.allocate(text.len() + nodes * NODE_BYTES)?;
        meter.spend(text.len() * WORK_PER_BYTE + nodes * WORK_PER_NODE)?;
        serde_json::from_slice(text).map_err(|error| parse_error(&error))
    }

    /// Like [`Self::parse`], but does not build the tree, which can be 30 times as large as the text.
    pub(super) fn validate(text: &[u8], meter: &Meter<'_>) -> Result<()> {
        meter.spend(text.len() * WORK_PER_BYTE + check_size(text, meter)? * WORK_PER_NODE)?;
        meter.temporarily(|| meter.allocate(text.len()))?; // for the longest string
        serde_json::from_slice(text).map(|Discarded| ()).map_err(|error| parse_error(&error))
    }

    /// Returns the compact text of the node.
    pub(crate) fn print(&self, meter: &Meter<'_>) -> Result<Vec<u8>> {
        meter.allocate(self.printed_bytes_max())?;
        let text = serde_json::to_vec(self).expect("every name is a string");
        meter.spend(text.len() * WORK_PER_BYTE)?;
        Ok(text)
    }

    /// Appends the text of the node with white space. `level` is its depth in the output.
    pub(crate) fn print_indented(
        &self,
        (style, level): (&Indentation<'_>, usize),
        out: &mut Vec<u8>,
        meter: &Meter<'_>,
    ) -> Result<()> {
        let (open, close) = match self {
            Self::Array(_) if self.len() > 0 => (b'[', b']'),
            Self::Object(_) if self.len() > 0 => (b'{', b'}'),
            _ => return self.print(meter).map(|text| out.extend(text)),
        };
        let start_line = |out: &mut Vec<u8>, level: usize| {
            meter.allocate(style.newline.len() + level * style.indent.len() + style.space.len())?;
            meter.spend(WORK_PER_NODE + WORK_PER_BYTE * level)?;
            out.extend_from_slice(style.newline);
            (0..level).for_each(|_| out.extend_from_slice(style.indent));
            Ok(())
        };
        for (position, child) in self.children().enumerate() {
            out.push(if position == 0 { open } else { b',' });
            start_line(out, level + 1)?;
            if let Self::Object(members) = self {
                out.extend(Self::String(members[position].0.clone()).print(meter)?);
                out.push(b':');
                out.extend_from_slice(style.space);
            }
            child.print_indented((style, level + 1), out, meter)?;
        }
        start_line(out, level).map(|()| out.push(close))
    }

    fn printed_bytes_max(&self) -> usize {
        let string = |text: &str| {
            let escaped = text.bytes().filter(|byte| matches!(byte, 0..b' ' | b'"' | b'\\'));
            3 + text.len() + 5 * escaped.count()
        };
        match self {
            Self::Null | Self::Bool(_) => 6,
            Self::Number(_) => NUMBER_BYTES_MAX,
            Self::String(text) => string(text),
            Self::Array(elements) => {
                3 + elements.iter().map(Self::printed_bytes_max).sum::<usize>()
            }
            Self::Object(members) => {
                let member =
                    |(name, value): &(String, Self)| string(name) + value.printed_bytes_max();
                3 + members.iter().map(member).sum::<usize>()
            }
        }
    }

    /// Returns the estimated memory of the node and its descendants, in bytes.
    pub(crate) fn used_bytes(&self) -> usize {
        let own = match self {
            Self::String(text) => text.len(),
            Self::Object(members) => members.iter().map(|(name, _)| NODE_BYTES + name.len()).sum(),
            _ => 0,
        };
        NODE_BYTES + own + self.children().map(Self::used_bytes).sum::<usize>()
    }

    /// Returns a copy, and charges it to `meter`.
    pub(crate) fn copy(&self, meter: &Meter<'_>) -> Result<Self> {
        meter.allocate(self.used_bytes()).map(|()| self.clone())
    }

    /// Returns the number of nested arrays and objects on the deepest branch.
    pub(super) fn depth(&self) -> usize {
        let is_container = matches!(self, Self::Array(_) | Self::Object(_));
        usize::from(is_container) + self.children().map(Self::depth).max().unwrap_or(0)
    }

    /// Returns the name that JSON.TYPE reports.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "boolean",
            Self::Number(number) if number.is_f64() => "number",
            Self::Number(_) => "integer",
            Self::String(_) => "string",
            Self::Array(_) => "array",
            Self::Object(_) => "object",
        }
    }

    pub(crate) fn as_f64(&self) -> Option<f64> {
        if let Self::Number(number) = self { number.as_f64() } else { None }
    }

    /// Returns the number of elements or members, or 0 for a scalar.
    pub(crate) const fn len(&self) -> usize {
        match self {
            Self::Array(elements) => elements.len(),
            Self::Object(members) => members.len(),
            _ => 0,
        }
    }

    /// Returns the element or the value of the member at `position`.
    pub(super) fn child(&self, position: usize) -> Option<&Self> {
        match self {
            Self::Array(elements) => elements.get(position),
            Self::Object(members) => members.get(position).map(|(_, value)| value),
            _ => None,
        }
    }

    pub(crate) fn children(&self) -> impl Iterator<Item = &Self> {
        (0..).map_while(|position| self.child(position))
    }

    /// Returns the descendant at a [`super::select::Match::location`], which must exist.
    pub(crate) fn at_mut(&mut self, location: &[usize]) -> &mut Self {
        location.iter().fold(self, |node, position| match node {
            Self::Array(elements) => &mut elements[*position],
            Self::Object(members) => &mut members[*position].1,
            _ => unreachable!("a location leads only through arrays and objects"),
        })
    }
}

fn parse_error(error: &serde_json::Error) -> ReplyError {
    match format!("ERR invalid JSON: {error}") {
        // The library has no other way to tell this error from a syntax error.
        message if message.contains("recursion limit") => TOO_DEEP,
        message => ReplyError::new(message),
    }
}

fn by_name(members: &[(String, Node)]) -> BTreeMap<&str, &Node> {
    members.iter().map(|(name, value)| (name.as_str(), value)).collect()
}

/// The order of an object's members does not matter.
impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Null, Self::Null) => true,
            (Self::Bool(one), Self::Bool(other)) => one == other,
            (Self::Number(one), Self::Number(other)) => one == other,
            (Self::String(one), Self::String(other)) => one == other,
            (Self::Array(one), Self::Array(other)) => one == other,
            (Self::Object(one), Self::Object(other)) => {
                one.len() == other.len() && by_name(one) == by_name(other)
            }
            _ => false,
        }
    }
}

impl Serialize for Node {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => serializer.serialize_unit(),
            Self::Bool(value) => serializer.serialize_bool(*value),
            Self::Number(number) => number.serialize(serializer),
            Self::String(text) => serializer.serialize_str(text),
            Self::Array(elements) => serializer.collect_seq(elements),
            Self::Object(members) => {
                serializer.collect_map(members.iter().map(|(name, value)| (name, value)))
            }
        }
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor { keeps_contents: true })
    }
}

/// A value that was parsed and dropped. `serde::de::IgnoredAny` would not check its depth, its
/// numbers or its UTF-8.
struct Discarded;

impl<'de> Deserialize<'de> for Discarded {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor { keeps_contents: false }).map(|_| Self)
    }
}

struct NodeVisitor {
    /// If false, strings, arrays and objects are parsed but yield `Node::Null`.
    keeps_contents: bool,
}

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Node, E> {
        Ok(Node::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Node, E> {
        Ok(Node::Number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Node, E> {
        Ok(Node::Number(value.into()))
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<Node, E> {
        Number::from_f64(value).map(Node::Number).ok_or_else(|| E::custom("number out of range"))
    }

    fn visit_str<E>(self, text: &str) -> Result<Node, E> {
        Ok(if self.keeps_contents { Node::String(text.into()) } else { Node::Null })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        if !self.keeps_contents {
            while access.next_element::<Discarded>()?.is_some() {}
            return Ok(Node::Null);
        }
        let mut elements = Vec::new();
        while let Some(element) = access.next_element()? {
            elements.push(element);
        }
        elements.shrink_to_fit();
        Ok(Node::Array(elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        if !self.keeps_contents {
            while access.next_entry::<Discarded, Discarded>()?.is_some() {}
            return Ok(Node::Null);
        }
        let mut members = Vec::new();
        while let Some(member) = access.next_entry()? {
            members.push(member);
        }
        remove_repeated_names(&mut members);
        members.shrink_to_fit();
        Ok(Node::Object(members))
    }
}

/// Keeps the last value of each name, at the position of the first.
fn remove_repeated_names(members: &mut Vec<(String, Node)>) {
    let mut order: Vec<usize> = (0..members.len()).collect();
    order.sort_by_key(|position| &members[*position].0);
    let mut is_kept = alloc::vec![true; members.len()];
    for pair in order.windows(2).rev() {
        if members[pair[0]].0 == members[pair[1]].0 {
            members.swap(pair[0], pair[1]);
            is_kept[pair[1]] = false;
        }
    }
    let mut is_kept = is_kept.into_iter();
    members.retain(|_| is_kept.next() == Some(true));
}
