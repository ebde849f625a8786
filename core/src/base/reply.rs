//! Protocol-neutral replies. The server encodes them as RESP2 or RESP3, while scripts and golden
//! tests use them directly.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;

use super::budget::{ALLOCATION_BYTES, REPLY_BYTES};
use super::compression::Frame;
use super::error::ReplyError;

/// The reply to a command. It borrows from the keyspace where possible, so a read copies data only
/// once, into the socket buffer.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply<'a> {
    /// `+OK`.
    Ok,
    /// A simple string other than OK. Never contains a line break.
    Status(Cow<'a, [u8]>),
    /// An integer.
    Int(i64),
    /// A bulk string.
    Bulk(Cow<'a, [u8]>),
    /// A bulk string that is still compressed. Only a reply that borrows from the state has one.
    Compressed(Frame<'a>),
    /// The null reply: `$-1` in RESP2, `_` in RESP3.
    Nil,
    /// The null array, as for an aborted EXEC: `*-1` in RESP2, `_` in RESP3.
    NilArray,
    /// An array.
    Array(Vec<Self>),
    /// A map; a flat array in RESP2.
    Map(Vec<(Self, Self)>),
    /// Member-score or field-value pairs: an array of two-element arrays in RESP3, a flat array in
    /// RESP2.
    Pairs(Vec<(Self, Self)>),
    /// Named sections: a map in RESP3, an array of two-element arrays in RESP2.
    Sections(Vec<(Self, Self)>),
    /// A set; an array in RESP2.
    Set(Vec<Self>),
    /// A double; a bulk string in RESP2.
    Double(f64),
    /// A boolean; 1 or 0 in RESP2.
    Bool(bool),
    /// A verbatim string of format `txt`; a bulk string in RESP2.
    Verbatim(Cow<'a, [u8]>),
    /// An out-of-band message or subscription confirmation; an array in RESP2.
    Push(Vec<Self>),
    /// A sequence of replies without a header, such as the confirmations of SUBSCRIBE.
    Several(Vec<Self>),
    /// A verbatim string with the given three-letter format.
    VerbatimAs([u8; 3], Cow<'a, [u8]>),
    /// An integer of any size, as digits; a bulk string in RESP2. Never contains a line break.
    BigNumber(Cow<'a, [u8]>),
    /// A preformatted double; a bulk string in RESP2. Never contains a line break.
    Decimal(Cow<'a, [u8]>),
    /// A reply for RESP2 and a reply for RESP3, if their structure differs.
    ByProtocol(Box<[Self; 2]>),
    /// An error.
    Error(ReplyError),
}

impl<'a> Reply<'a> {
    /// Converts the reply into one that owns its bytes.
    pub fn into_owned(self) -> Reply<'static> {
        let to_owned = |bytes: Cow<'a, [u8]>| Cow::Owned(bytes.into_owned());
        let all = |replies: Vec<Self>| replies.into_iter().map(Self::into_owned).collect();
        let all_pairs = |pairs: Vec<(Self, Self)>| {
            pairs.into_iter().map(|(key, value)| (key.into_owned(), value.into_owned())).collect()
        };
        match self {
            Self::Ok => Reply::Ok,
            Self::Status(text) => Reply::Status(to_owned(text)),
            Self::Int(value) => Reply::Int(value),
            Self::Bulk(bytes) => Reply::Bulk(to_owned(bytes)),
            Self::Compressed(frame) => {
                frame.expand().map_or(Reply::Error(ReplyError::DAMAGED_VALUE), Reply::bulk_owned)
            }
            Self::Nil => Reply::Nil,
            Self::NilArray => Reply::NilArray,
            Self::Array(replies) => Reply::Array(all(replies)),
            Self::Map(pairs) => Reply::Map(all_pairs(pairs)),
            Self::Pairs(pairs) => Reply::Pairs(all_pairs(pairs)),
            Self::Sections(pairs) => Reply::Sections(all_pairs(pairs)),
            Self::Set(replies) => Reply::Set(all(replies)),
            Self::Push(replies) => Reply::Push(all(replies)),
            Self::Several(replies) => Reply::Several(all(replies)),
            Self::Double(value) => Reply::Double(value),
            Self::Bool(value) => Reply::Bool(value),
            Self::Verbatim(text) => Reply::Verbatim(to_owned(text)),
            Self::VerbatimAs(format, text) => Reply::VerbatimAs(format, to_owned(text)),
            Self::BigNumber(digits) => Reply::BigNumber(to_owned(digits)),
            Self::Decimal(digits) => Reply::Decimal(to_owned(digits)),
            Self::ByProtocol(both) => Reply::ByProtocol(Box::new(both.map(Self::into_owned))),
            Self::Error(error) => Reply::Error(error),
        }
    }

    /// Returns the error, if the reply is one.
    pub const fn as_error(&self) -> Option<&ReplyError> {
        if let Self::Error(error) = self { Some(error) } else { None }
    }

    /// Returns a lower bound on the bytes that a script needs to hold the reply.
    pub fn bytes(&self) -> usize {
        const VALUE_BYTES: usize = 16;
        VALUE_BYTES + self.sum(VALUE_BYTES, |length, _| length)
    }

    /// Bytes that [`Self::into_owned`] allocates.
    pub(crate) fn borrowed_bytes(&self) -> usize {
        self.sum(0, |length, is_owned| if is_owned { 0 } else { length + ALLOCATION_BYTES })
    }

    /// Returns the bytes that the reply has allocated. The result does not depend on the RESP
    /// version.
    pub fn allocated_bytes(&self) -> usize {
        self.sum(
            REPLY_BYTES,
            |length, is_owned| if is_owned { length + ALLOCATION_BYTES } else { 0 },
        )
    }

    /// Sums `element` for each nested reply and `string(length, is_owned)` for each string.
    fn sum(&self, element: usize, string: fn(usize, bool) -> usize) -> usize {
        let nested = |reply: &Self| element + reply.sum(element, string);
        match self {
            Self::Status(bytes)
            | Self::Bulk(bytes)
            | Self::Verbatim(bytes)
            | Self::VerbatimAs(_, bytes)
            | Self::BigNumber(bytes)
            | Self::Decimal(bytes) => string(bytes.len(), matches!(bytes, Cow::Owned(_))),
            Self::Compressed(frame) => string(frame.length(), false),
            Self::Error(error) => string(error.text().len(), true),
            Self::Array(replies)
            | Self::Set(replies)
            | Self::Push(replies)
            | Self::Several(replies) => replies.iter().map(nested).sum(),
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Sections(pairs) => {
                pairs.iter().map(|(key, value)| nested(key) + nested(value)).sum()
            }
            Self::ByProtocol(both) => both.iter().map(nested).sum(),
            _ => 0,
        }
    }

    /// A reply whose structure depends on the client's protocol.
    pub fn by_protocol(resp2: Self, resp3: Self) -> Self {
        Self::ByProtocol(Box::new([resp2, resp3]))
    }

    /// A borrowed bulk string.
    pub const fn bulk(bytes: &'a [u8]) -> Self {
        Self::Bulk(Cow::Borrowed(bytes))
    }

    /// A bulk string that owns its bytes.
    pub fn bulk_owned(bytes: impl Into<Vec<u8>>) -> Self {
        Self::Bulk(Cow::Owned(bytes.into()))
    }

    /// The integer 1 for true, or 0 for false.
    pub const fn flag(flag: bool) -> Self {
        Self::Int(flag as i64)
    }

    /// A fixed simple string.
    pub const fn status(text: &'static str) -> Self {
        Self::Status(Cow::Borrowed(text.as_bytes()))
    }
}
