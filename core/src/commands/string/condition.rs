//! Compare-and-set conditions for SET and DELEX, and related commands. They let a client release a
//! lock without a script. Tests: tests/scripts/string.

use alloc::format;
use alloc::string::String;

use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::base::xxh3::xxh3_64;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags, wrong_arity,
};
use crate::txn::{Handler, Txn, View};

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::String,
    commands: &[
        CommandSpec {
            name: "DELEX",
            arity: Arity::AtLeast(2),
            keys: Keys::Variable {
                flags: KeyFlags::RW_DELETE,
                for_call: |argv| {
                    if argv.len() == 2 { KeyFlags::RM_DELETE } else { KeyFlags::RW_DELETE }
                },
            },
            flags: flags!(FAST | RELEASES),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(delex),
            summary: "Deletes a key, optionally only if its value or digest passes a comparison.",
            syntax: "key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]",
            since: "8.4.0",
            complexity: "O(N) for a value of N bytes",
        },
        CommandSpec {
            name: "DELIFEQ",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RM_DELETE),
            flags: flags!(FAST | RELEASES),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(delifeq),
            summary: "Deletes a key only if it holds the given value.",
            syntax: "key value",
            since: "9.0.0",
            complexity: "O(N) for a value of N bytes",
        },
        CommandSpec {
            name: "DIGEST",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | STRING),
            handler: Handler::Read(digest),
            summary: "Computes the 64-bit XXH3 hash of a string, in hexadecimal.",
            syntax: "key",
            since: "8.4.0",
            complexity: "O(N) for a value of N bytes",
        },
    ],
};

/// A condition on the string value of a key: IFEQ, IFNE, IFDEQ or IFDNE.
#[derive(Clone, Copy, Debug)]
pub(super) struct Condition<'a> {
    /// Whether to compare the value's digest instead of the value.
    by_digest: bool,
    /// Whether the condition tests for equality or inequality.
    equal: bool,
    operand: &'a [u8],
}

impl<'a> Condition<'a> {
    /// Consumes a condition and its operand, if the next argument names one.
    ///
    /// # Errors
    /// The operand is missing.
    pub(in crate::commands) fn parse_next(args: &mut Args<'a>) -> Result<Option<Self>> {
        const NAMES: [(&str, bool, bool); 4] = [
            ("IFEQ", false, true),
            ("IFNE", false, false),
            ("IFDEQ", true, true),
            ("IFDNE", true, false),
        ];
        let found = NAMES.into_iter().find(|(name, ..)| args.consume(name));
        let Some((_, by_digest, equal)) = found else { return Ok(None) };
        Ok(Some(Self { by_digest, equal, operand: args.bytes()? }))
    }

    /// Evaluates the condition for `key`. A missing key never equals the operand.
    ///
    /// # Errors
    /// The key does not hold a string, or the key exists and the digest has the wrong length.
    pub(super) fn holds(&self, view: &View<'_>, key: &[u8]) -> Result<bool> {
        let Some(value) = view.string(key)? else { return Ok(!self.equal) };
        view.work().add_bytes(value.len());
        let is_equal = if self.by_digest {
            let digest = digest_of(&value);
            if self.operand.len() != digest.len() {
                return Err(ReplyError::from_static(
                    "ERR must be exactly 16 hexadecimal characters",
                ));
            }
            digest.as_bytes().eq_ignore_ascii_case(self.operand)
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
        if args.remaining() != 2 {
            return Err(wrong_arity("delex"));
        }
        // As in Redis, a missing key takes precedence over an invalid condition.
        if tx.view().key_info(key).is_none() {
            return Ok(Reply::Int(0));
        }
        let not_a_string =
            ReplyError::from_static("ERR Key should be of string type if conditions are specified");
        tx.view().string_length(key).map_err(|_| not_a_string)?;
        let unknown =
            ReplyError::from_static("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
        let condition = Condition::parse_next(&mut args)?.ok_or(unknown)?;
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
    view.work().add_bytes(value.len());
    Ok(Reply::bulk_owned(digest_of(&value)))
}
