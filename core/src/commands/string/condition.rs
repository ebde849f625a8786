//! Strings that are changed only if they are what somebody thinks: the conditions of SET and DELEX, and what they compare by. A lock is
//! released so without a script. Table first; handlers below in the same order. Scripts: tests/scripts/string.

use alloc::format;
use alloc::string::String;

use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::base::xxh3::xxh3_64;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags, wrong_arity,
};
use crate::txn::{Handler, Txn, View};

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Group::String,
    commands: &[
        CommandSpec {
            name: "DELEX",
            arity: Arity::AtLeast(2),
            keys: Keys::Variable {
                flags: KeyFlags::RW_DELETE,
                of_call: |argv| {
                    if argv.len() == 2 { KeyFlags::RM_DELETE } else { KeyFlags::RW_DELETE }
                },
            },
            flags: flags!(FAST),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(delex),
            summary: "Deletes a key if its value, or the digest of that, is or is not the given one.",
            syntax: "key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]",
            since: "8.4.0",
            complexity: "O(N) with N being the length of the value.",
        },
        CommandSpec {
            name: "DELIFEQ",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RM_DELETE),
            flags: flags!(FAST),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(delifeq),
            summary: "Deletes a key if its value is the given one.",
            syntax: "key value",
            since: "9.0.0",
            complexity: "O(N) with N being the length of the value.",
        },
        CommandSpec {
            name: "DIGEST",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | STRING),
            handler: Handler::Read(digest),
            summary: "Returns the hash digest of a string value: XXH3 of 64 bits, in hexadecimal.",
            syntax: "key",
            since: "8.4.0",
            complexity: "O(N) with N being the length of the value.",
        },
    ],
};

/// What is asked of the string that a key holds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Condition<'a> {
    /// Whether the digest is compared, and not the value.
    by_digest: bool,
    /// Whether they are to be equal, or not.
    equal: bool,
    operand: &'a [u8],
}

impl<'a> Condition<'a> {
    /// Eats the name of one and its operand, if one comes next.
    ///
    /// # Errors
    /// It lacks its operand.
    pub(in crate::commands) fn eat(args: &mut Args<'a>) -> Result<Option<Self>> {
        const NAMES: [(&str, bool, bool); 4] = [
            ("IFEQ", false, true),
            ("IFNE", false, false),
            ("IFDEQ", true, true),
            ("IFDNE", true, false),
        ];
        let found = NAMES.into_iter().find(|(name, ..)| args.eat(name));
        let Some((_, by_digest, equal)) = found else { return Ok(None) };
        Ok(Some(Self { by_digest, equal, operand: args.bytes()? }))
    }

    /// Whether it holds for what is at this key. What is not there equals nothing.
    ///
    /// # Errors
    /// It is no string.
    pub(super) fn holds(&self, view: &View<'_>, key: &[u8]) -> Result<bool> {
        let Some(value) = view.string(key)? else { return Ok(!self.equal) };
        view.work().touch(value.len());
        let is_equal = if self.by_digest {
            digest_of(&value).as_bytes().eq_ignore_ascii_case(self.operand)
        } else {
            *value == *self.operand
        };
        Ok(is_equal == self.equal)
    }
}

fn digest_of(value: &[u8]) -> String {
    format!("{:016x}", xxh3_64(value))
}

fn delex(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    if args.has_more() {
        if args.left() != 2 {
            return Err(wrong_arity("delex"));
        }
        // A key that is not there answers for whatever is wrong besides, as in Redis.
        if tx.view().facts(key).is_none() {
            return Ok(Reply::Int(0));
        }
        let no_string =
            ReplyError::fixed("ERR Key should be of string type if conditions are specified");
        tx.view().string(key).map_err(|_| no_string)?;
        let unknown = ReplyError::fixed("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
        let condition = Condition::eat(&mut args)?.ok_or(unknown)?;
        if !condition.holds(&tx.view(), key)? {
            return Ok(Reply::Int(0));
        }
    }
    Ok(Reply::flag(tx.delete(key)))
}

fn delifeq(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, operand) = (args.bytes()?, args.bytes()?);
    let condition = Condition { by_digest: false, equal: true, operand };
    Ok(Reply::flag(condition.holds(&tx.view(), key)? && tx.delete(key)))
}

fn digest<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let Some(value) = view.string(args.bytes()?)? else { return Ok(Reply::Nil) };
    view.work().touch(value.len());
    Ok(Reply::bulk_owned(digest_of(&value)))
}
