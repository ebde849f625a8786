//! The model's hashes. Each field is an item of its own, named after itself and its hash: so fields end, are judged by time, and are
//! compared with what the nodes hold, just as keys are. A hash is there as long as one of its fields is.

use std::borrow::Cow;

use super::Model;
use super::command::{error, number};
use crate::history::value::{Argv, Value};

/// All fields that a hash may have.
pub const FIELDS: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];

/// The name of a field's item.
pub fn item_of(hash: &[u8], field: &[u8]) -> Vec<u8> {
    [field, b" of ", hash].concat()
}

/// A command on fields as one on their items: mostly the one that does the same with keys. The read-only script becomes its `GET`.
pub fn on_items(call: &Argv) -> Cow<'_, Argv> {
    let words: Vec<&[u8]> = call.iter().map(Vec::as_slice).collect();
    let (name, hash, fields): (&[u8], &[u8], &[&[u8]]) = match words.as_slice() {
        [b"EVAL_RO", _, _, key] => return Cow::Owned(vec![b"GET".to_vec(), key.to_vec()]),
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
    let items = fields.iter().map(|field| item_of(hash, field));
    Cow::Owned([name.to_vec()].into_iter().chain(items).collect())
}

impl Model {
    /// Executes one of the commands on fields that are none on keys.
    pub(super) fn field_command(&mut self, name: &[u8], words: &[&[u8]]) -> Value {
        match (name, words) {
            (b"HPTTL" | b"HTTL" | b"HPEXPIRETIME", items) => {
                let of_key = if name == b"HPEXPIRETIME" { &b"PEXPIRETIME"[..] } else { b"PTTL" };
                let answer = |item: &&[u8]| match self.key_command(of_key, &[item]) {
                    Value::Int(left @ 0..) if name == b"HTTL" => Value::Int((left + 999) / 1000),
                    answer => answer,
                };
                Value::Array(items.iter().map(answer).collect())
            }
            (b"HSET", [hash, pairs @ ..]) => {
                let (pairs, _) = pairs.as_chunks::<2>();
                let set = |[field, value]: &[&[u8]; 2]| {
                    let item = item_of(hash, field);
                    let is_new = !self.items.contains_key(&item);
                    self.write(&item, value.to_vec(), None);
                    i64::from(is_new)
                };
                Value::Int(pairs.iter().map(set).sum())
            }
            (b"HSETEX", [hash, options @ ..]) => self.set_fields(hash, options),
            (b"HGETEX", [hash, options @ ..]) => {
                let (options, fields) = options_and_fields(options);
                on_each(hash, fields, |item| self.getex(item, options))
            }
            (b"HGETDEL", [hash, _, _, fields @ ..]) => on_each(hash, fields, |item| {
                let value = self.get(item);
                self.delete(item);
                value
            }),
            (b"HINCRBY", [hash, field, by]) => {
                self.add(&item_of(hash, field), number(by).unwrap_or(0))
            }
            (b"HPERSIST", [hash, _, _, fields @ ..]) => {
                let persist = |item: &[u8]| match self.pttl(item) {
                    Value::Int(0..) => self.persist(item),
                    none => none,
                };
                on_each(hash, fields, persist)
            }
            (b"HPEXPIRE" | b"HEXPIRE" | b"HPEXPIREAT", [hash, time, rest @ ..]) => {
                self.end_fields(name, hash, time, rest)
            }
            _ => error("MODEL does not know this command"),
        }
    }

    /// All fields of a hash go, and it with them; whether it was there.
    pub(super) fn delete_hash(&mut self, hash: &[u8]) -> bool {
        FIELDS.map(|field| self.delete(&item_of(hash, field))).contains(&true)
    }

    /// Sets fields with their ends, on a condition perhaps.
    fn set_fields(&mut self, hash: &[u8], options: &[&[u8]]) -> Value {
        let (options, pairs) = options_and_fields(options);
        let (pairs, _) = pairs.as_chunks::<2>();
        let (is_there, ends) = match options {
            [b"FNX", ends @ ..] => (Some(false), ends),
            [b"FXX", ends @ ..] => (Some(true), ends),
            ends => (None, ends),
        };
        let has = |field: &[u8]| self.items.contains_key(&item_of(hash, field));
        if is_there.is_some_and(|must| pairs.iter().any(|[field, _]| has(field) != must)) {
            return Value::Int(0);
        }
        for [field, value] in pairs {
            let item = item_of(hash, field);
            let [b"PXAT", at] = ends else {
                self.set(&item, value, ends);
                continue;
            };
            self.set(&item, value, &[]);
            let left = number(at).unwrap_or(0) - self.wall_ms();
            self.expire(&item, left.to_string().as_bytes(), 1, &[]);
        }
        Value::Int(1)
    }

    /// Fields get their ends, on a condition perhaps. One whose end has passed is gone at once.
    fn end_fields(&mut self, name: &[u8], hash: &[u8], time: &[u8], rest: &[&[u8]]) -> Value {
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
            let answer = self.expire(item, ms.to_string().as_bytes(), 1, conditions);
            if self.items.contains_key(item) { answer } else { Value::Int(2) }
        };
        on_each(hash, fields, expire)
    }
}

/// What is in front of FIELDS, and what is behind their number.
fn options_and_fields<'a, 'b>(words: &'a [&'b [u8]]) -> (&'a [&'b [u8]], &'a [&'b [u8]]) {
    let at = words.iter().position(|word| *word == b"FIELDS").unwrap_or(words.len());
    (&words[..at], words.get(at + 2..).unwrap_or_default())
}

fn on_each(hash: &[u8], fields: &[&[u8]], answer: impl FnMut(&[u8]) -> Value) -> Value {
    let items: Vec<Vec<u8>> = fields.iter().map(|field| item_of(hash, field)).collect();
    Value::Array(items.iter().map(Vec::as_slice).map(answer).collect())
}
