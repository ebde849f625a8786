//! The model of hashes.
//!
//! Each field is a separate item, named after the field and its hash. Fields therefore expire and
//! are checked exactly like keys. A hash exists as long as it has at least one field.

use std::borrow::Cow;

use super::Model;
use super::command::{error, number};
use super::search::searched_items;
use crate::history::value::{Argv, Value};

/// All fields that a hash may have.
pub const FIELDS: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];

/// Returns the name of a field's item.
pub fn item_key(hash: &[u8], field: &[u8]) -> Vec<u8> {
    [field, b" of ", hash].concat()
}

/// Returns the key of an item: the hash of a field, or else the item's own name.
pub(super) fn key_of_item(name: &[u8]) -> &[u8] {
    name.get(1..).and_then(|rest| rest.strip_prefix(b" of ")).unwrap_or(name)
}

/// Translates a hash command into a command on the fields' items, usually the equivalent key
/// command. The read-only script becomes `GET`, and a search gets its items as extra arguments.
pub fn to_item_command(call: &Argv) -> Cow<'_, Argv> {
    let args: Vec<&[u8]> = call.iter().map(Vec::as_slice).collect();
    let (name, hash, fields): (&[u8], &[u8], &[&[u8]]) = match args.as_slice() {
        [b"EVAL_RO", _, _, key] => return Cow::Owned(vec![b"GET".to_vec(), key.to_vec()]),
        [b"FT.SEARCH", index, ..] => {
            return Cow::Owned([call.clone(), searched_items(index)].concat());
        }
        [b"HGET", hash, fields @ ..] => (b"GET", hash, fields),
        [b"HMGET", hash, fields @ ..] => (b"MGET", hash, fields),
        [b"HEXISTS", hash, fields @ ..] => (b"EXISTS", hash, fields),
        [b"HLEN", hash] => (b"EXISTS", hash, &FIELDS),
        [b"HDEL", hash, fields @ ..] => (b"DEL", hash, fields),
        [name @ (b"HPTTL" | b"HTTL" | b"HPEXPIRETIME"), hash, _, _, fields @ ..] => {
            (name, hash, fields)
        }
        _ => return Cow::Borrowed(call),
    };
    let items = fields.iter().map(|field| item_key(hash, field));
    Cow::Owned([name.to_vec()].into_iter().chain(items).collect())
}

impl Model {
    /// Executes a hash command that has no equivalent key command.
    pub(super) fn field_command(&mut self, name: &[u8], args: &[&[u8]]) -> Value {
        match (name, args) {
            (b"HPTTL" | b"HTTL" | b"HPEXPIRETIME", items) => {
                let key_command_name =
                    if name == b"HPEXPIRETIME" { &b"PEXPIRETIME"[..] } else { b"PTTL" };
                let reply = |item: &&[u8]| match self.key_command(key_command_name, &[item]) {
                    Value::Int(remaining @ 0..) if name == b"HTTL" => {
                        Value::Int((remaining + 999) / 1000)
                    }
                    other => other,
                };
                Value::Array(items.iter().map(reply).collect())
            }
            (b"HSET", [hash, pairs @ ..]) => {
                let (pairs, _) = pairs.as_chunks::<2>();
                let set = |[field, value]: &[&[u8]; 2]| {
                    let item = item_key(hash, field);
                    let is_new = !self.items.contains_key(&item);
                    self.write(&item, value.to_vec(), None);
                    i64::from(is_new)
                };
                Value::Int(pairs.iter().map(set).sum())
            }
            (b"HSETEX", [hash, options @ ..]) => self.set_fields(hash, options),
            (b"HGETEX", [hash, options @ ..]) => {
                let (options, fields) = options_and_fields(options);
                map_fields(hash, fields, |item| self.getex(item, options))
            }
            (b"HGETDEL", [hash, _, _, fields @ ..]) => map_fields(hash, fields, |item| {
                let value = self.get(item);
                self.delete(item);
                value
            }),
            (b"HINCRBY", [hash, field, by]) => {
                self.add(&item_key(hash, field), number(by).unwrap_or(0))
            }
            (b"HPERSIST", [hash, _, _, fields @ ..]) => {
                let persist = |item: &[u8]| match self.pttl(item) {
                    Value::Int(0..) => self.persist(item),
                    none => none,
                };
                map_fields(hash, fields, persist)
            }
            (b"HPEXPIRE" | b"HEXPIRE" | b"HPEXPIREAT", [hash, time, rest @ ..]) => {
                self.expire_fields(name, hash, time, rest)
            }
            _ => error("MODEL does not know this command"),
        }
    }

    /// Deletes all fields of a hash. Returns whether the hash existed.
    pub(super) fn delete_hash(&mut self, hash: &[u8]) -> bool {
        FIELDS.map(|field| self.delete(&item_key(hash, field))).contains(&true)
    }

    /// Executes HSETEX.
    fn set_fields(&mut self, hash: &[u8], options: &[&[u8]]) -> Value {
        let (options, pairs) = options_and_fields(options);
        let (pairs, _) = pairs.as_chunks::<2>();
        let (must_exist, expiry) = match options {
            [b"FNX", after_fnx @ ..] => (Some(false), after_fnx),
            [b"FXX", after_fxx @ ..] => (Some(true), after_fxx),
            unconditional => (None, unconditional),
        };
        let has = |field: &[u8]| self.items.contains_key(&item_key(hash, field));
        if must_exist.is_some_and(|must| pairs.iter().any(|[field, _]| has(field) != must)) {
            return Value::Int(0);
        }
        for [field, value] in pairs {
            let item = item_key(hash, field);
            let [b"PXAT", at] = expiry else {
                self.set(&item, value, expiry);
                continue;
            };
            self.set(&item, value, &[]);
            let remaining = number(at).unwrap_or(0) - self.wall_ms();
            self.expire(&item, remaining.to_string().as_bytes(), 1, &[]);
        }
        Value::Int(1)
    }

    /// Executes HEXPIRE, HPEXPIRE or HPEXPIREAT. A deadline in the past deletes the field.
    fn expire_fields(&mut self, name: &[u8], hash: &[u8], time: &[u8], rest: &[&[u8]]) -> Value {
        let (conditions, fields) = options_and_fields(rest);
        let time = number(time).unwrap_or(0);
        let ms = match name {
            b"HEXPIRE" => time * 1000,
            b"HPEXPIREAT" => time - self.wall_ms(),
            _ => time,
        };
        let expire = |item: &[u8]| {
            if !self.items.contains_key(item) {
                return Value::Int(-2);
            }
            let reply = self.expire(item, ms.to_string().as_bytes(), 1, conditions);
            if self.items.contains_key(item) { reply } else { Value::Int(2) }
        };
        map_fields(hash, fields, expire)
    }
}

/// Splits the arguments into those before FIELDS and those after the field count.
fn options_and_fields<'a, 'b>(args: &'a [&'b [u8]]) -> (&'a [&'b [u8]], &'a [&'b [u8]]) {
    let at = args.iter().position(|arg| *arg == b"FIELDS").unwrap_or(args.len());
    (&args[..at], args.get(at + 2..).unwrap_or_default())
}

fn map_fields(hash: &[u8], fields: &[&[u8]], reply: impl FnMut(&[u8]) -> Value) -> Value {
    let items: Vec<Vec<u8>> = fields.iter().map(|field| item_key(hash, field)).collect();
    Value::Array(items.iter().map(Vec::as_slice).map(reply).collect())
}
