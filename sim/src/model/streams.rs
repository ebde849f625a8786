//! The model's streams. Each has one group at the most, whose workers share what comes; whoever reads for himself gets all of it. As an
//! item a stream is how many entries it has.

use std::collections::BTreeMap;

use super::command::{error, number};
use super::{Item, Model};
use crate::history::value::{Argv, Value};

/// How many pending entries XAUTOCLAIM looks at for each that it may claim.
const LOOKED_AT: usize = 10;

/// Milliseconds, and a number within them.
type Id = (u64, u64);

/// See the file's head.
#[derive(Debug, Clone, Default)]
pub(super) struct Stream {
    /// As they are answered.
    entries: BTreeMap<Id, Value>,
    last: Id,
    group: Option<Group>,
}

#[derive(Debug, Clone)]
struct Group {
    /// The last entry that it was given.
    last: Id,
    /// Whom each entry was given that nobody has acknowledged, and at which stamp.
    pending: BTreeMap<Id, (Vec<u8>, u64)>,
}

fn shown((ms, within): Id) -> Value {
    Value::Bulk(format!("{ms}-{within}").into_bytes())
}

fn id(word: &[u8]) -> Id {
    let text = String::from_utf8_lossy(word);
    let (ms, within) = text.split_once('-').unwrap_or((&text, "0"));
    (ms.parse().unwrap_or(0), within.parse().unwrap_or(0))
}

fn bulks(words: &[&[u8]]) -> Value {
    Value::Array(words.iter().map(|word| Value::Bulk(word.to_vec())).collect())
}

impl Model {
    /// Executes one of the commands on streams. One that would wait answers that nothing came.
    pub(super) fn stream_command(&mut self, name: &[u8], words: &[&[u8]]) -> Value {
        match (name, words) {
            (b"XADD", [key, b"*", fields @ ..]) => {
                let wall_ms = self.wall_ms() as u64;
                let stream = self.streams.entry(key.to_vec()).or_default();
                let next = (stream.last.0, stream.last.1 + 1);
                stream.last = next.max((wall_ms, 0));
                let entry = Value::Array(vec![shown(stream.last), bulks(fields)]);
                stream.entries.insert(stream.last, entry);
                let answer = shown(stream.last);
                self.note_stream(key);
                self.make_ready(key);
                answer
            }
            (b"XGROUP", [b"CREATE", key, _, b"0", b"MKSTREAM"]) => {
                let stream = self.streams.entry(key.to_vec()).or_default();
                if stream.group.is_some() {
                    return error("BUSYGROUP it is there");
                }
                stream.group = Some(Group { last: (0, 0), pending: BTreeMap::new() });
                self.note_stream(key);
                Value::ok()
            }
            (b"XREAD" | b"XREADGROUP", [.., key, behind]) => self.read_stream(words, key, behind),
            (b"XACK", [key, _, ids @ ..]) => {
                let group = self.streams.get_mut(*key).and_then(|stream| stream.group.as_mut());
                let known = |group: &mut Group| {
                    ids.iter().filter(|word| group.pending.remove(&id(word)).is_some()).count()
                };
                Value::Int(group.map_or(0, known) as i64)
            }
            (b"XAUTOCLAIM", [key, _, worker, idle_ms, b"0", b"COUNT", count]) => {
                let count = number(count).unwrap_or(0) as usize;
                self.take_over(key, worker, number(idle_ms).unwrap_or(0) as u64, count)
            }
            _ => error("MODEL does not know this command"),
        }
    }

    fn note_stream(&mut self, key: &[u8]) {
        let count = self.streams.get(key).map_or(0, |stream| stream.entries.len());
        self.put(key, Some(Item { value: count.to_string().into_bytes(), deadline: None }));
    }

    /// The same call, which asks for what comes behind the last entry that there is by now, if it asks for what comes from now on.
    pub(super) fn behind_the_last(&self, call: &Argv) -> Argv {
        let mut call = call.clone();
        if let [.., key, behind] = call.as_mut_slice()
            && behind == b"$"
            && let Value::Bulk(last) = shown(self.streams.get(key).map_or((0, 0), |it| it.last))
        {
            *behind = last;
        }
        call
    }

    /// XREAD and XREADGROUP of one stream: what is behind an id; or, for a group, what is new to it, or what is pending with its worker.
    fn read_stream(&mut self, words: &[&[u8]], key: &[u8], behind: &[u8]) -> Value {
        let option =
            |name: &'static [u8], at| words.iter().skip_while(|word| **word != name).nth(at);
        let count = option(b"COUNT", 1).and_then(|count| number(count)).unwrap_or(i64::MAX);
        let worker = option(b"GROUP", 2);
        let stream = self.streams.get_mut(key);
        let Some(worker) = worker else {
            let behind = match (behind, &stream) {
                (b"$", Some(stream)) => stream.last,
                _ => id(behind),
            };
            let entries = stream.iter().flat_map(|stream| &stream.entries);
            let newer = entries.filter(|(id, _)| **id > behind).take(count as usize);
            return answer(key, newer.map(|(_, entry)| entry.clone()).collect());
        };
        let Some(Stream { entries, group: Some(group), .. }) = stream else {
            return error("NOGROUP it is not there");
        };
        if behind != b">" {
            let own = group
                .pending
                .iter_mut()
                .filter(|(at, (whose, _))| **at > id(behind) && whose == worker);
            let again = own.take(count as usize).filter_map(|(at, (_, since))| {
                *since = self.stamp;
                entries.get(at).cloned()
            });
            return Value::Array(vec![section(key, again.collect())]);
        }
        let new: Vec<Id> =
            entries.keys().filter(|id| **id > group.last).take(count as usize).copied().collect();
        group.last = new.last().copied().unwrap_or(group.last);
        if option(b"NOACK", 0).is_none() {
            let given = (worker.to_vec(), self.stamp);
            group.pending.extend(new.iter().map(|id| (*id, given.clone())));
        }
        answer(key, new.iter().filter_map(|id| entries.get(id).cloned()).collect())
    }

    /// XAUTOCLAIM: what others have been given so long ago is a worker's own.
    fn take_over(&mut self, key: &[u8], worker: &[u8], idle_ms: u64, count: usize) -> Value {
        let stream = self.streams.get_mut(key);
        let Some(Stream { entries, group: Some(group), .. }) = stream else {
            return error("NOGROUP it is not there");
        };
        let (mut claimed, mut looks) = (Vec::new(), 0);
        let mut rest = group.pending.iter_mut();
        while looks < count.saturating_mul(LOOKED_AT)
            && claimed.len() < count
            && let Some((id, (whose, since))) = rest.next()
        {
            looks += 1;
            if self.stamp - *since >= idle_ms {
                (*whose, *since) = (worker.to_vec(), self.stamp);
                claimed.extend(entries.get(id).cloned());
            }
        }
        let next = rest.next().map_or((0, 0), |(id, _)| *id);
        Value::Array(vec![shown(next), Value::Array(claimed), Value::Array(Vec::new())])
    }
}

fn section(key: &[u8], entries: Vec<Value>) -> Value {
    Value::Array(vec![Value::Bulk(key.to_vec()), Value::Array(entries)])
}

/// What one stream answers; nothing if it has nothing.
fn answer(key: &[u8], entries: Vec<Value>) -> Value {
    if entries.is_empty() { Value::Nil } else { Value::Array(vec![section(key, entries)]) }
}
