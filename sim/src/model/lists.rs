//! The model of lists. A list is stored in the item's value, with a newline after each element.

use super::command::error;
use super::pops::PoppedJob;
use super::{Item, Model};
use crate::history::value::Value;

/// The prefix of all list keys.
pub const PREFIX: &[u8] = b"queue:";
const END: u8 = b'\n';

/// Encodes a list as an item's value.
pub fn encode_list<'e>(elements: impl IntoIterator<Item = &'e [u8]>) -> Vec<u8> {
    elements.into_iter().flat_map(|element| [element, &[END]].concat()).collect()
}

/// Decodes an item's value into list elements.
pub fn elements(value: &[u8]) -> Vec<Vec<u8>> {
    let whole = value.strip_suffix(&[END]).map(|rest| rest.split(|byte| *byte == END));
    whole.map_or_default(|parts| parts.map(<[u8]>::to_vec).collect())
}

/// Returns the whole list as an array reply.
pub(super) fn all(value: &[u8]) -> Value {
    Value::Array(elements(value).into_iter().map(Value::Bulk).collect())
}

fn is_left(end: &[u8]) -> bool {
    end == b"LEFT"
}

impl Model {
    fn list(&self, key: &[u8]) -> Vec<Vec<u8>> {
        self.items.get(key).map_or_else(Vec::new, |item| elements(&item.value))
    }

    fn put_list(&mut self, key: &[u8], list: &[Vec<u8>]) {
        let existed = self.items.contains_key(key);
        if list.is_empty() {
            self.delete(key);
            return;
        }
        if !existed {
            self.make_ready(key);
        }
        let value = encode_list(list.iter().map(Vec::as_slice));
        let deadline = self.items.get(key).and_then(|item| item.deadline);
        self.put(key, Some(Item { value, deadline }));
    }

    pub(super) fn push_element(&mut self, key: &[u8], element: &[u8], left: bool) -> usize {
        let mut list = self.list(key);
        let at = if left { 0 } else { list.len() };
        list.insert(at, element.to_vec());
        self.put_list(key, &list);
        list.len()
    }

    fn pop_element(&mut self, key: &[u8], left: bool) -> Option<Vec<u8>> {
        let mut list = self.list(key);
        let last = list.len().checked_sub(1)?;
        let element = list.remove(if left { 0 } else { last });
        self.put_list(key, &list);
        Some(element)
    }

    /// Pops for a blocking command. `follows_rules` is set if `QUEUE` rules apply to that command.
    fn pop_job(&mut self, key: &[u8], is_from_left: bool, follows_rules: bool) -> Option<Vec<u8>> {
        let list_deadline = self.items.get(key)?.deadline;
        let job = self.pop_element(key, is_from_left)?;
        if !self.is_in_transaction {
            let is_pending = follows_rules && self.hold_job(key, &job, is_from_left);
            let (key, element) = (key.to_vec(), (!is_pending).then(|| job.clone()));
            self.pops.running = Some(PoppedJob { key, is_from_left, list_deadline, element });
        }
        Some(job)
    }

    fn move_element(&mut self, from: &[u8], to: &[u8], out: &[u8], into: &[u8]) -> Value {
        let Some(element) = self.pop_element(from, is_left(out)) else { return Value::Nil };
        self.push_element(to, &element, is_left(into));
        Value::Bulk(element)
    }

    /// Executes a list command. Returns nil if the command would block.
    pub(super) fn list_command(&mut self, name: &[u8], args: &[&[u8]]) -> Value {
        match (name, args) {
            (b"LPUSH" | b"RPUSH", [key, new @ ..]) => {
                let lengths = new.iter().map(|it| self.push_element(key, it, name == b"LPUSH"));
                Value::Int(lengths.last().unwrap_or(0) as i64)
            }
            (b"LPOP" | b"RPOP", [key]) => {
                self.pop_element(key, name == b"LPOP").map_or(Value::Nil, Value::Bulk)
            }
            (b"LLEN", [key]) => Value::Int(self.list(key).len() as i64),
            (b"LRANGE", [key, b"0", b"-1"]) => {
                self.items.get(*key).map_or(Value::Array(Vec::new()), |item| all(&item.value))
            }
            (b"LMOVE", [from, to, out, into]) | (b"BLMOVE", [from, to, out, into, _]) => {
                self.move_element(from, to, out, into)
            }
            (b"BLPOP" | b"BRPOP", [keys @ .., _]) => {
                self.acknowledge_before_pop(keys);
                for key in keys {
                    if let Some(element) = self.pop_job(key, name == b"BLPOP", true) {
                        return Value::Array(vec![Value::Bulk(key.to_vec()), Value::Bulk(element)]);
                    }
                }
                Value::Nil
            }
            (b"BLMPOP", [_, b"1", key, end]) => {
                self.pop_job(key, is_left(end), false).map_or(Value::Nil, |element| {
                    let elements = Value::Array(vec![Value::Bulk(element)]);
                    Value::Array(vec![Value::Bulk(key.to_vec()), elements])
                })
            }
            _ => error("MODEL does not know this command"),
        }
    }
}
