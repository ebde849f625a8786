//! The model of streams. Each stream has at most one consumer group. In the model's key map, a
//! stream is represented by an item whose value is the stream's length.

use std::collections::BTreeMap;

use super::command::{error, number};
use super::{Item, Model};
use crate::history::value::{Argv, Value};

/// XAUTOCLAIM scans at most this many pending entries for each entry that it is allowed to claim.
const CLAIM_SCAN_FACTOR: usize = 10;

/// A stream id: milliseconds and a sequence number.
type StreamId = (u64, u64);

/// The entries and the consumer group of one stream.
#[derive(Debug, Clone, Default)]
pub(super) struct Stream {
    /// The entries, in reply format.
    entries: BTreeMap<StreamId, Value>,
    last: StreamId,
    group: Option<ConsumerGroup>,
}

impl Stream {
    /// Removes all entries. Later entries still get higher ids.
    pub(super) fn clear(&mut self) {
        self.entries.clear();
    }
}

#[derive(Debug, Clone)]
struct ConsumerGroup {
    /// The last entry delivered to the group.
    last: StreamId,
    /// The consumer and the delivery stamp of each unacknowledged entry.
    pending: BTreeMap<StreamId, (Vec<u8>, u64)>,
}

fn id_reply((ms, sequence): StreamId) -> Value {
    Value::Bulk(format!("{ms}-{sequence}").into_bytes())
}

fn id(arg: &[u8]) -> StreamId {
    let text = String::from_utf8_lossy(arg);
    let (ms, sequence) = text.split_once('-').unwrap_or((&text, "0"));
    (ms.parse().unwrap_or(0), sequence.parse().unwrap_or(0))
}

fn bulks(args: &[&[u8]]) -> Value {
    Value::Array(args.iter().map(|arg| Value::Bulk(arg.to_vec())).collect())
}

impl Model {
    /// Executes a stream command. Returns nil if the command would block.
    pub(super) fn stream_command(&mut self, name: &[u8], args: &[&[u8]]) -> Value {
        match (name, args) {
            (b"XADD", [key, b"*", fields @ ..]) => {
                let wall_ms = self.wall_ms() as u64;
                let stream = self.streams.entry(key.to_vec()).or_default();
                let next = (stream.last.0, stream.last.1 + 1);
                stream.last = next.max((wall_ms, 0));
                let entry = Value::Array(vec![id_reply(stream.last), bulks(fields)]);
                stream.entries.insert(stream.last, entry);
                let reply = id_reply(stream.last);
                self.update_stream_item(key);
                self.make_ready(key);
                reply
            }
            (b"XGROUP", [b"CREATE", key, _, b"0", b"MKSTREAM"]) => {
                let stream = self.streams.entry(key.to_vec()).or_default();
                if stream.group.is_some() {
                    return error("BUSYGROUP the group exists");
                }
                stream.group = Some(ConsumerGroup { last: (0, 0), pending: BTreeMap::new() });
                self.update_stream_item(key);
                Value::ok()
            }
            (b"XREAD" | b"XREADGROUP", [.., key, after]) => self.read_stream(args, key, after),
            (b"XACK", [key, _, ids @ ..]) => {
                let group = self.streams.get_mut(*key).and_then(|stream| stream.group.as_mut());
                let known = |group: &mut ConsumerGroup| {
                    ids.iter().filter(|arg| group.pending.remove(&id(arg)).is_some()).count()
                };
                Value::Int(group.map_or(0, known) as i64)
            }
            (b"XAUTOCLAIM", [key, _, worker, idle_ms, b"0", b"COUNT", count]) => {
                let count = number(count).unwrap_or(0) as usize;
                self.auto_claim(key, worker, number(idle_ms).unwrap_or(0) as u64, count)
            }
            _ => error("MODEL does not know this command"),
        }
    }

    /// Stores the length of a stream in its item, which this creates if necessary.
    pub(super) fn update_stream_item(&mut self, key: &[u8]) {
        let count = self.streams.get(key).map_or(0, |stream| stream.entries.len());
        self.put(key, Some(Item { value: count.to_string().into_bytes(), deadline: None }));
    }

    /// Returns the call with `$` replaced by the stream's current last id.
    pub(super) fn resolve_last_id(&self, call: &Argv) -> Argv {
        let mut call = call.clone();
        if let [.., key, after] = call.as_mut_slice()
            && after == b"$"
            && let Value::Bulk(last) = id_reply(self.streams.get(key).map_or((0, 0), |it| it.last))
        {
            *after = last;
        }
        call
    }

    /// Executes XREAD or XREADGROUP on one stream.
    fn read_stream(&mut self, args: &[&[u8]], key: &[u8], after: &[u8]) -> Value {
        let option = |name: &'static [u8], at| args.iter().skip_while(|arg| **arg != name).nth(at);
        let count = option(b"COUNT", 1).and_then(|count| number(count)).unwrap_or(i64::MAX);
        let worker = option(b"GROUP", 2);
        let stream = self.streams.get_mut(key);
        let Some(worker) = worker else {
            let start = match (after, &stream) {
                (b"$", Some(stream)) => stream.last,
                _ => id(after),
            };
            let entries = stream.iter().flat_map(|stream| &stream.entries);
            let newer = entries.filter(|(id, _)| **id > start).take(count as usize);
            return read_reply(key, newer.map(|(_, entry)| entry.clone()).collect());
        };
        let Some(Stream { entries, group: Some(group), .. }) = stream else {
            return error("NOGROUP no such group");
        };
        if after != b">" {
            let owned = group
                .pending
                .iter_mut()
                .filter(|(at, (owner, _))| **at > id(after) && owner == worker);
            let redelivered = owned.take(count as usize).filter_map(|(at, (_, since))| {
                *since = self.stamp;
                entries.get(at).cloned()
            });
            return Value::Array(vec![section(key, redelivered.collect())]);
        }
        let new: Vec<StreamId> =
            entries.keys().filter(|id| **id > group.last).take(count as usize).copied().collect();
        group.last = new.last().copied().unwrap_or(group.last);
        if option(b"NOACK", 0).is_none() {
            let delivery = (worker.to_vec(), self.stamp);
            group.pending.extend(new.iter().map(|id| (*id, delivery.clone())));
        }
        read_reply(key, new.iter().filter_map(|id| entries.get(id).cloned()).collect())
    }

    /// Executes XAUTOCLAIM: assigns entries that have been idle for `idle_ms` to `worker`.
    fn auto_claim(&mut self, key: &[u8], worker: &[u8], idle_ms: u64, count: usize) -> Value {
        let stream = self.streams.get_mut(key);
        let Some(Stream { entries, group: Some(group), .. }) = stream else {
            return error("NOGROUP no such group");
        };
        let (mut claimed, mut scanned) = (Vec::new(), 0);
        let mut rest = group.pending.iter_mut();
        while scanned < count.saturating_mul(CLAIM_SCAN_FACTOR)
            && claimed.len() < count
            && let Some((id, (owner, since))) = rest.next()
        {
            scanned += 1;
            if self.stamp - *since >= idle_ms {
                (*owner, *since) = (worker.to_vec(), self.stamp);
                claimed.extend(entries.get(id).cloned());
            }
        }
        let next = rest.next().map_or((0, 0), |(id, _)| *id);
        Value::Array(vec![id_reply(next), Value::Array(claimed), Value::Array(Vec::new())])
    }
}

fn section(key: &[u8], entries: Vec<Value>) -> Value {
    Value::Array(vec![Value::Bulk(key.to_vec()), Value::Array(entries)])
}

/// Builds the reply for one stream, which is nil if there are no entries.
fn read_reply(key: &[u8], entries: Vec<Value>) -> Value {
    if entries.is_empty() { Value::Nil } else { Value::Array(vec![section(key, entries)]) }
}
