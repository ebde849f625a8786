//! Converts replies to Lua values and back, following the rules at
//! <https://redis.io/docs/latest/develop/programmability/lua-api/>.

use std::borrow::Cow;

use steadfast_core::base::budget::{ALLOCATION_BYTES, REPLY_BYTES};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_double;
use steadfast_core::base::reply::Reply;

use crate::meter::VALUE_INSTRUCTIONS;
use crate::numbers::{canonical, print_score, truncate};
use crate::vm::{Lua, Str, Table, Value};

/// The maximum nesting depth of a script's result.
const DEPTH_MAX: usize = 128;
/// The cost of printing a double when the reply is encoded.
const DOUBLE_INSTRUCTIONS: u64 = 100;

/// Converts a command's reply to a Lua value. The reply's memory counts against the script's budget
/// until the conversion is done.
pub(crate) fn to_lua<'a>(lua: Lua<'a>, reply: Reply<'static>) -> Value<'a> {
    let mut converter =
        ToLua { lua, resp3: lua.context.resp3.get(), held_bytes: reply.allocated_bytes() };
    lua.meter().hold(converter.held_bytes);
    let value = converter.value(reply);
    lua.meter().free(converter.held_bytes);
    value
}

struct ToLua<'a> {
    lua: Lua<'a>,
    resp3: bool,
    /// Bytes of the reply that have not been freed yet.
    held_bytes: usize,
}

impl<'a> ToLua<'a> {
    fn value(&mut self, reply: Reply<'static>) -> Value<'a> {
        let (lua, resp3) = (self.lua, self.resp3);
        let tagged = |name, value| Value::Table(lua.table_with(name, value));
        lua.meter().charge(VALUE_INSTRUCTIONS);
        match reply {
            Reply::Ok => tagged("ok", lua.string("OK")),
            Reply::Status(text) => tagged("ok", self.string(text)),
            Reply::Error(error) => tagged("err", lua.string(error.text())),
            Reply::Int(value) => Value::Number(value as f64),
            Reply::Compressed(_) => unreachable!("a script gets replies that own their bytes"),
            Reply::Nil | Reply::NilArray if resp3 => Value::Nil,
            Reply::Nil | Reply::NilArray => Value::Boolean(false),
            Reply::Double(value) if resp3 => tagged("double", Value::Number(value)),
            Reply::Double(value) => lua.string(print_score(value, lua.meter())),
            Reply::Bool(value) if resp3 => Value::Boolean(value),
            Reply::Bool(value) => Value::Number(f64::from(u8::from(value))),
            Reply::BigNumber(digits) if resp3 => tagged("big_number", self.string(digits)),
            Reply::Decimal(digits) if resp3 => {
                tagged("double", Value::Number(parse_double(&digits).unwrap_or(f64::NAN)))
            }
            Reply::Verbatim(text) if resp3 => self.verbatim(*b"txt", text),
            Reply::VerbatimAs(format, text) if resp3 => self.verbatim(format, text),
            Reply::Bulk(bytes)
            | Reply::BigNumber(bytes)
            | Reply::Decimal(bytes)
            | Reply::Verbatim(bytes)
            | Reply::VerbatimAs(_, bytes) => self.string(bytes),
            Reply::ByProtocol(both) => {
                let [for_resp2, for_resp3] = *both;
                self.value(if resp3 { for_resp3 } else { for_resp2 })
            }
            Reply::Set(members) if resp3 => tagged(
                "set",
                self.map(members.into_iter().map(|element| (element, Reply::Bool(true)))),
            ),
            Reply::Array(replies)
            | Reply::Set(replies)
            | Reply::Push(replies)
            | Reply::Several(replies) => self.array(replies.len(), replies.into_iter()),
            Reply::Map(pairs) | Reply::Sections(pairs) if resp3 => {
                tagged("map", self.map(pairs.into_iter()))
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) if !resp3 => {
                self.array(2 * pairs.len(), pairs.into_iter().flat_map(<[_; 2]>::from))
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Sections(pairs) => {
                let table = lua.table(pairs.len());
                for (index, pair) in (1..).zip(pairs) {
                    lua.set_at(table, index, self.array(2, <[_; 2]>::from(pair).into_iter()));
                }
                Value::Table(table)
            }
        }
    }

    fn string(&mut self, bytes: Cow<'static, [u8]>) -> Value<'a> {
        let value = self.lua.string(&bytes);
        if let Cow::Owned(bytes) = bytes {
            let freed = self.held_bytes.min(bytes.len() + ALLOCATION_BYTES);
            self.held_bytes -= freed;
            self.lua.meter().free(freed);
        }
        value
    }

    fn array(&mut self, length: usize, replies: impl Iterator<Item = Reply<'static>>) -> Value<'a> {
        let (lua, table) = (self.lua, self.lua.table(length));
        for (index, reply) in (1..).zip(replies) {
            lua.set_at(table, index, self.value(reply));
        }
        Value::Table(table)
    }

    fn map(&mut self, pairs: impl Iterator<Item = (Reply<'static>, Reply<'static>)>) -> Value<'a> {
        let table = self.lua.table(0);
        for (key, value) in pairs {
            let (key, value) = (self.value(key), self.value(value));
            // Numbers in a reply are integers and cannot be NaN, so nil is the only invalid table
            // key that can occur.
            if !key.is_nil() {
                self.lua.set(table, key, value);
            }
        }
        Value::Table(table)
    }

    fn verbatim(&mut self, format: [u8; 3], text: Cow<'static, [u8]>) -> Value<'a> {
        let (lua, table) = (self.lua, self.lua.table_with("format", self.lua.string(format)));
        lua.set_field(table, "string", self.string(text));
        Value::Table(lua.table_with("verbatim_string", Value::Table(table)))
    }
}

/// Converts a script's result to a reply. Memory is charged before it is allocated, because the
/// same table may appear many times in the result.
pub(crate) fn to_reply<'a>(lua: Lua<'a>, value: Value<'a>) -> Reply<'static> {
    ToReply { lua }.value(value, DEPTH_MAX)
}

#[derive(Clone, Copy)]
struct ToReply<'a> {
    lua: Lua<'a>,
}

impl<'a> ToReply<'a> {
    fn value(self, value: Value<'a>, depth: usize) -> Reply<'static> {
        let Some(depth) = depth.checked_sub(1) else {
            return Reply::Error(ReplyError::from_static("ERR reached lua stack limit"));
        };
        self.lua.meter().charge(VALUE_INSTRUCTIONS);
        match value {
            Value::Boolean(flag) if self.lua.context.resp3.get() => Reply::Bool(flag),
            Value::Boolean(true) => Reply::Int(1),
            Value::Number(number) => Reply::Int(truncate(number)),
            Value::String(text) => Reply::bulk_owned(copy(self.lua, text)),
            Value::Table(table) => self.tagged(table, depth).unwrap_or_else(|| {
                Reply::Array(self.collect(
                    || table.elements(),
                    1,
                    |element| self.value(element, depth),
                ))
            }),
            _ => Reply::Nil,
        }
    }

    /// Converts each item of an iterator. `replies` is the number of reply elements per item.
    /// `items` is called twice, first to count the items and then to convert them.
    fn collect<I: Iterator, T>(
        self,
        items: impl Fn() -> I,
        replies: usize,
        convert: impl FnMut(I::Item) -> T,
    ) -> Vec<T> {
        let count = items().count();
        self.lua.meter().allocate(count * replies * REPLY_BYTES + ALLOCATION_BYTES);
        let mut converted = Vec::with_capacity(count);
        converted.extend(items().map(convert));
        converted
    }

    /// Copies a string, replacing CR and LF with spaces.
    fn single_line(self, text: Str<'a>) -> Vec<u8> {
        let mut single_line = copy(self.lua, text);
        single_line
            .iter_mut()
            .filter(|byte| matches!(byte, b'\r' | b'\n'))
            .for_each(|byte| *byte = b' ');
        single_line
    }

    /// Converts a table that has a reply-type field such as `err` or `ok`. Returns `None` for other
    /// tables.
    fn tagged(self, table: Table<'a>, depth: usize) -> Option<Reply<'static>> {
        if !table.may_have_fields() {
            return None;
        }
        let field = |name| self.lua.field(table, name);
        if let Value::String(text) = field("err") {
            return Some(Reply::Error(ReplyError::new(copy(self.lua, text))));
        }
        if let Value::String(text) = field("ok") {
            return Some(Reply::Status(self.single_line(text).into()));
        }
        if let Value::Number(number) = field("double") {
            self.lua.meter().charge(DOUBLE_INSTRUCTIONS);
            return Some(Reply::Double(canonical(number)));
        }
        if let Value::String(digits) = field("big_number") {
            return Some(Reply::BigNumber(self.single_line(digits).into()));
        }
        if let Value::Table(verbatim) = field("verbatim_string")
            && let Value::String(format) = self.lua.field(verbatim, "format")
            && let Value::String(text) = self.lua.field(verbatim, "string")
        {
            let mut letters = [b' '; 3];
            let format = format.bytes().iter().take_while(|byte| **byte != 0);
            letters.iter_mut().zip(format).for_each(|(letter, byte)| *letter = *byte);
            return Some(match (&letters, copy(self.lua, text).into()) {
                (b"txt", text) => Reply::Verbatim(text),
                (_, text) => Reply::VerbatimAs(letters, text),
            });
        }
        if let Value::Table(map) = field("map") {
            let pair = |(key, value)| (self.value(key, depth), self.value(value, depth));
            return Some(Reply::Map(self.collect(|| map.entries(), 2, pair)));
        }
        if let Value::Table(set) = field("set") {
            let member = |(key, _)| self.value(key, depth);
            return Some(Reply::Set(self.collect(|| set.entries(), 1, member)));
        }
        None
    }
}

/// Copies a string out of the Lua state. The copy counts against the memory budget until the run
/// ends.
pub(crate) fn copy(lua: Lua<'_>, text: Str<'_>) -> Vec<u8> {
    lua.meter().allocate(text.bytes().len() + ALLOCATION_BYTES);
    lua.meter().charge_bytes(text.bytes().len());
    text.bytes().to_vec()
}

/// Builds the error reply for a value that a script threw. The value is formatted as in Redis 7 and
/// placed between `prefix` and `suffix`.
pub(crate) fn to_error<'a>(
    lua: Lua<'a>,
    thrown: Value<'a>,
    prefix: &str,
    suffix: &str,
) -> ReplyError {
    let (code, text) = match thrown {
        Value::Table(table) => ("", lua.field(table, "err")),
        other => ("ERR ", other),
    };
    let (code, text) = match text {
        Value::String(text) => (code, text.bytes()),
        _ => ("ERR ", &b"unknown error"[..]),
    };
    lua.meter().allocate(text.len());
    lua.meter().charge_bytes(text.len());
    ReplyError::new([prefix.as_bytes(), code.as_bytes(), text, suffix.as_bytes()].concat())
}
