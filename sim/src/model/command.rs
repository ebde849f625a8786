//! The model of string and scripting commands, written from the Redis documentation.

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::machine::control::DefinitionsCopy;
use steadfast_core::shard::SlotSet;

use super::{Item, Model, fields, scripts};
use crate::history::needs_all_shards;
use crate::history::value::{Argv, Value, overwrite, range, slices};

pub(super) fn error(text: &str) -> Value {
    Value::Error(text.to_owned())
}

pub(super) fn number(bytes: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(bytes).ok()?;
    let number: i64 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}

impl Model {
    /// Executes one call at the current log position.
    pub(super) fn command(&mut self, argv: &Argv) -> Value {
        let argv = fields::to_item_command(argv);
        let name = argv.first().map_or_default(|name| name.to_ascii_uppercase());
        let args: Vec<&[u8]> = argv.iter().skip(1).map(Vec::as_slice).collect();
        match (name.as_slice(), args.as_slice()) {
            _ if self.is_suspended_script(&argv) => error("ERR the script was not run"),
            (b"GET", [key]) => self.get(key),
            (b"SET", [key, value, options @ ..]) => self.set(key, value, options),
            (b"GETSET", [key, value]) => {
                let old = self.get(key);
                self.write(key, value.to_vec(), None);
                old
            }
            (b"APPEND", [key, value]) => self.append(key, value),
            (b"GETDEL", [key]) => {
                let old = self.get(key);
                self.delete(key);
                old
            }
            (b"GETEX", [key, options @ ..]) => self.getex(key, options),
            (b"SETNX", [key, value]) => {
                Value::Int(i64::from(self.set(key, value, &[b"NX"]) == Value::ok()))
            }
            (b"BSETNX", [key, value, ttl_ms, _]) => self.take_fair_lock(key, value, ttl_ms),
            (b"SETEX", [key, seconds, value]) => self.set(key, value, &[b"EX", seconds]),
            (b"PSETEX", [key, ms, value]) => self.set(key, value, &[b"PX", ms]),
            (b"MSETNX", pairs) => {
                let taken = pairs.iter().step_by(2).any(|key| self.items.contains_key(*key));
                for [key, value] in pairs.as_chunks().0.iter().filter(|_| !taken) {
                    self.write(key, value.to_vec(), None);
                }
                Value::Int(i64::from(!taken))
            }
            (b"DEL" | b"UNLINK", keys) => self.delete_keys(keys),
            (b"EXISTS" | b"TOUCH", keys) => {
                Value::Int(keys.iter().map(|key| i64::from(self.items.contains_key(*key))).sum())
            }
            (b"MGET", keys) => Value::Array(keys.iter().map(|key| self.get(key)).collect()),
            (b"MSET", pairs) => {
                for [key, value] in pairs.as_chunks().0 {
                    self.write(key, value.to_vec(), None);
                }
                Value::ok()
            }
            (b"SCRIPT", [load, body]) if load.eq_ignore_ascii_case(b"LOAD") => {
                let sha = scripts::sha(body);
                self.scripts.insert(sha.clone());
                Value::Bulk(sha)
            }
            (b"CONFIG", [b"SET", b"notify-keyspace-events", b"Ex"]) => {
                self.channels.notify_expired = true;
                Value::ok()
            }
            (b"CONFIG", [b"SET", b"script-instructions-max", _]) => Value::ok(),
            (b"SCRIPT", [flush]) if flush.eq_ignore_ascii_case(b"FLUSH") => {
                self.scripts.clear();
                Value::ok()
            }
            (b"EVALSHA", [sha, _, args @ ..]) => self.evalsha(sha, args),
            (b"EVAL", [body, _, script_args @ ..]) => {
                let sha = scripts::sha(body);
                self.scripts.insert(sha.clone());
                self.evalsha(&sha, script_args)
            }
            (name, args) => self.counter_or_range_command(name, args),
        }
    }

    /// Executes a call if it changes a shard's layout or definitions, and returns whether it is
    /// such a call. Its client may belong to another shard, so `check/shard` checks the reply.
    pub(super) fn shard_command(&mut self, call: &Argv, is_late: bool) -> bool {
        match slices(call)[..] {
            [b"CLUSTER", b"ASSIGN", ref shards @ ..] if !is_late => {
                self.moves.join(self.position.0, self.shard.assign(shards));
            }
            [b"CLUSTER", b"MERGE", _] if !is_late => {
                self.moves.join(self.position.0, SlotSet::default());
            }
            [b"CLUSTER" | b"FENCEFLOOR", ..] => {}
            _ if self.shard.name.is_none() || !needs_all_shards(call) => return false,
            _ if is_late => {}
            [name, ..] => {
                self.shard.raise_version(self.stamp);
                match name {
                    b"QUEUE" => drop(self.command(call)),
                    b"ACL" => self.moves.change_users(),
                    _ => {}
                }
            }
            [] => {}
        }
        true
    }

    /// Installs a copy of the definitions, if it is newer.
    pub(super) fn install_definitions(&mut self, copy: &DefinitionsCopy) {
        if let Some(rules) = self.shard.accept_copy(copy.version, &copy.bytes) {
            self.moves.change_users();
            self.queues.clear_rules();
            rules.iter().for_each(|rule| drop(self.command(rule)));
        }
    }

    /// Executes the counter and substring commands, and dispatches all others.
    fn counter_or_range_command(&mut self, name: &[u8], args: &[&[u8]]) -> Value {
        match (name, args) {
            (b"STRLEN", [key]) => {
                Value::Int(self.items.get(*key).map_or(0, |item| item.value.len() as i64))
            }
            (b"INCR", [key]) => self.add(key, 1),
            (b"DECR", [key]) => self.add(key, -1),
            (b"INCRBY", [key, by]) => {
                number(by).map_or_else(|| error("ERR by"), |by| self.add(key, by))
            }
            (b"DECRBY", [key, by]) => match number(by).and_then(i64::checked_neg) {
                Some(by) => self.add(key, by),
                None => error("ERR by"),
            },
            (b"GETRANGE", [key, start, end]) => match (number(start), number(end)) {
                (Some(start), Some(end)) => {
                    let value = self.items.get(*key).map_or(&[][..], |item| &item.value);
                    Value::Bulk(range(value, start, end))
                }
                _ => error("ERR range"),
            },
            (b"SETRANGE", [key, offset, new]) => self.set_range(key, offset, new),
            (b"PUBLISH", [channel, message]) => {
                self.feed_message(channel, message);
                self.channel_command(name, args)
            }
            (b"FEED", args) => self.feed_command(args),
            (b"FLUSHALL", []) => self.flush_all(),
            _ if name.ends_with(b"SUBSCRIBE") => self.channel_command(name, args),
            (b"QUEUE", args) => self.queue_command(args),
            _ if name.contains(&b'.') => self.search_command(name, args),
            _ if name.starts_with(b"H") => self.field_command(name, args),
            _ if name.starts_with(b"X") => self.stream_command(name, args),
            _ => self.key_command(name, args),
        }
    }

    fn channel_command(&mut self, name: &[u8], args: &[&[u8]]) -> Value {
        let unreachable: Vec<u64> = self.unreachable_nodes().collect();
        self.channels.command(self.caller, name, args, &unreachable)
    }

    pub(super) fn get(&self, key: &[u8]) -> Value {
        self.items.get(key).map_or(Value::Nil, |item| Value::Bulk(item.value.clone()))
    }

    pub(super) fn write(&mut self, key: &[u8], value: Vec<u8>, deadline: Option<u64>) {
        self.put(key, Some(Item { value, deadline }));
    }

    pub(super) fn set(&mut self, key: &[u8], value: &[u8], options: &[&[u8]]) -> Value {
        let old = self.items.get(key).cloned();
        let (mut deadline, mut permitted, mut returns_old) = (None, true, false);
        let mut rest = options.iter();
        while let Some(option) = rest.next() {
            match option.to_ascii_uppercase().as_slice() {
                b"NX" => permitted = old.is_none(),
                b"XX" => permitted = old.is_some(),
                b"GET" => returns_old = true,
                b"KEEPTTL" => deadline = old.as_ref().and_then(|item| item.deadline),
                unit @ (b"PX" | b"EX") => {
                    let factor = if unit == b"EX" { 1000 } else { 1 };
                    let Some(ttl) =
                        rest.next().and_then(|span| number(span)).filter(|span| *span > 0)
                    else {
                        return error("ERR invalid expire time in 'set' command");
                    };
                    deadline = Some(self.stamp + ttl as u64 * factor);
                }
                _ => return error("ERR syntax error"),
            }
        }
        if permitted {
            self.write(key, value.to_vec(), deadline);
            if options.iter().any(|it| it.eq_ignore_ascii_case(b"NX")) {
                self.eviction.created_with_nx.insert(key.to_vec());
            }
            self.feed_event("set", key);
            if deadline.is_some() {
                self.feed_event("expire", key);
            }
        }
        match (returns_old, permitted) {
            (true, _) => old.map_or(Value::Nil, |item| Value::Bulk(item.value)),
            (false, true) => Value::ok(),
            (false, false) => Value::Nil,
        }
    }

    fn append(&mut self, key: &[u8], tail: &[u8]) -> Value {
        let mut item =
            self.items.get(key).cloned().unwrap_or(Item { value: Vec::new(), deadline: None });
        item.value.extend_from_slice(tail);
        let length = item.value.len() as i64;
        self.put(key, Some(item));
        Value::Int(length)
    }

    pub(super) fn add(&mut self, key: &[u8], by: i64) -> Value {
        let mut item = self
            .items
            .get(key)
            .cloned()
            .unwrap_or_else(|| Item { value: b"0".to_vec(), deadline: None });
        let Some(sum) = number(&item.value).and_then(|old| old.checked_add(by)) else {
            return error("ERR value is not an integer or out of range");
        };
        item.value = sum.to_string().into_bytes();
        self.put(key, Some(item));
        Value::Int(sum)
    }

    fn delete_keys(&mut self, keys: &[&[u8]]) -> Value {
        let deleted: Vec<_> = keys.iter().filter(|key| self.delete(key)).collect();
        deleted.iter().for_each(|key| self.feed_event("del", key));
        Value::Int(deleted.len() as i64)
    }

    pub(super) fn delete(&mut self, key: &[u8]) -> bool {
        if key.starts_with(crate::history::HASH_PREFIX) {
            return self.delete_hash(key);
        }
        let exists = self.items.contains_key(key);
        if exists {
            self.put(key, None);
        }
        exists
    }

    pub(super) fn getex(&mut self, key: &[u8], options: &[&[u8]]) -> Value {
        let old = self.get(key);
        match options {
            [] => {}
            [b"PERSIST"] => drop(self.persist(key)),
            [unit @ (b"PX" | b"EX"), ttl] => {
                let factor = if *unit == b"EX" { 1000 } else { 1 };
                match number(ttl).filter(|ttl| *ttl > 0) {
                    Some(ttl) => drop(self.expire_in(key, ttl * factor)),
                    None => return error("ERR invalid expire time in 'getex' command"),
                }
            }
            _ => return error("ERR syntax error"),
        }
        old
    }

    fn set_range(&mut self, key: &[u8], offset: &[u8], new: &[u8]) -> Value {
        let Some(offset) = number(offset).filter(|offset| *offset >= 0) else {
            return error("ERR offset is out of range");
        };
        let mut item =
            self.items.get(key).cloned().unwrap_or(Item { value: Vec::new(), deadline: None });
        if !new.is_empty() {
            overwrite(&mut item.value, offset as usize, new);
            self.put(key, Some(item.clone()));
        }
        Value::Int(item.value.len() as i64)
    }

    /// Returns whether a call is a script of a connection whose scripts are suspended.
    pub(super) fn is_suspended_script(&self, call: &Argv) -> bool {
        self.caller.is_some_and(|caller| self.suspended.contains(&caller))
            && matches!(
                slices(call)[..],
                [b"EVAL" | b"EVALSHA" | b"EVAL_RO", ..] | [b"SCRIPT", b"LOAD", _]
            )
    }

    /// Emulates the workloads' scripts. `args` holds the keys, followed by the arguments.
    fn evalsha(&mut self, sha: &[u8], args: &[&[u8]]) -> Value {
        let Some((key, arguments)) = args.split_first() else { return error("ERR no key") };

        let sha = sha.to_ascii_lowercase();
        if !self.scripts.contains(&sha) {
            return error("NOSCRIPT No matching script.");
        }
        let Some(script) = scripts::named(&sha) else {
            return error("MODEL does not know this script");
        };
        match (script, arguments) {
            (scripts::LIMIT, [ms]) => {
                let count = self.add(key, 1);
                if let (Value::Int(1), Some(ms)) = (&count, number(ms)) {
                    self.expire_in(key, ms);
                }
                return count;
            }
            (scripts::TRANSFER, [to, by]) => return self.transfer(key, to, by),
            (scripts::SET_UNDECLARED, [other, it]) => return self.set_undeclared(key, other, it),
            (scripts::RUNAWAY | scripts::RUNAWAY_EVENTS | scripts::RUNAWAY_CALL, _) => {
                self.suspended.extend(self.caller);
                return error("ERR the script was stopped");
            }
            (scripts::FLUSH_OTHER, _) => {
                self.feed_flush(Some(1));
                return Value::Int(1);
            }
            (scripts::RANDOM | scripts::FLUSH, _) => return Value::Int(1),
            _ => {}
        }
        let owns_lock = self
            .items
            .get(*key)
            .is_some_and(|item| Some(item.value.as_slice()) == arguments.first().copied());
        if !owns_lock && script != scripts::RELEASE_UNCHECKED {
            return Value::Int(0);
        }
        match script {
            scripts::EXTEND => {
                let Value::Int(remaining) = self.pttl(key) else { return Value::Int(0) };
                if remaining < 0 {
                    return Value::Int(0);
                }
                let ttl = arguments.get(1).and_then(|ms| number(ms)).unwrap_or(0);
                let replaces = arguments.get(2) != Some(&&b"0"[..]);
                self.expire_in(key, if replaces { ttl } else { ttl + remaining })
            }
            scripts::REACQUIRE => {
                self.expire_in(key, arguments.get(1).and_then(|ms| number(ms)).unwrap_or(0));
                Value::Int(1)
            }
            _ => {
                self.delete(key);
                Value::Int(1)
            }
        }
    }

    fn set_undeclared(&mut self, declared: &[u8], other: &[u8], value: &[u8]) -> Value {
        if slot_of(declared) != slot_of(other) {
            return error("ERR the script left its slot");
        }
        self.set(declared, value, &[]);
        self.set(other, value, &[]);
        Value::Int(1)
    }

    fn transfer(&mut self, from: &[u8], to: &[u8], by: &[u8]) -> Value {
        let balance = self.items.get(from).map_or(Some(0), |item| number(&item.value));
        match (balance, number(by)) {
            (Some(balance), Some(by)) if balance >= by => {
                self.add(from, -by);
                self.add(to, by);
                Value::Int(1)
            }
            (Some(_), Some(_)) => Value::Int(0),
            _ => error("ERR the script compared a value that is not a number"),
        }
    }
}
