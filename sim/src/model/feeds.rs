//! The model of `FEED`. It knows the events of SET, DEL and expiry, and it never trims a feed.
//! Every pattern that the workloads use has a single `*`, at the end.

use super::Model;
use super::command::error;
use crate::history::value::Value;

/// The ACL user of all clients.
const USER: &[u8] = b"default";

/// What a feed records.
#[derive(Debug, Clone)]
pub(super) struct Feed {
    /// Whether the feed records messages rather than keyspace events.
    has_messages: bool,
    /// The part of the pattern before the `*`.
    prefix: Vec<u8>,
    /// The `seq` field of the last entry.
    sequence: u64,
}

impl Model {
    /// Executes a subcommand of FEED.
    pub(super) fn feed_command(&mut self, args: &[&[u8]]) -> Value {
        let (key, has_messages, prefix) = match *args.trim_suffix(&[&b"LOCAL"[..]]) {
            [b"SET", key, b"CHANNELS", [prefix @ .., b'*']] => (key, true, prefix),
            [b"SET", key, b"EVENTS", b"g$x", b"MATCH", [prefix @ .., b'*']] => (key, false, prefix),
            _ => return error("MODEL does not know this command"),
        };
        let sequence = self.feeds.get(key).map_or(0, |feed| feed.sequence);
        self.feeds.insert(key.to_vec(), Feed { has_messages, prefix: prefix.to_vec(), sequence });
        self.update_stream_item(key);
        Value::ok()
    }

    /// Executes FLUSHALL, in a run whose only streams are those of feeds.
    pub(super) fn flush_all(&mut self) -> Value {
        let keys: Vec<Vec<u8>> = self.items.keys().cloned().collect();
        keys.iter().for_each(|key| self.put(key, None));
        self.streams.values_mut().for_each(super::streams::Stream::clear);
        self.pops.clear();
        self.feed_flush(None);
        Value::ok()
    }

    /// Records a published message.
    pub(super) fn feed_message(&mut self, channel: &[u8], message: &[u8]) {
        let matches = |feed: &Feed| feed.has_messages && channel.starts_with(&feed.prefix);
        self.append_to_feeds(matches, "message", [b"channel", channel, b"message", message]);
    }

    /// Records a keyspace event in database 0.
    pub(super) fn feed_event(&mut self, event: &str, key: &[u8]) {
        let matches = |feed: &Feed| !feed.has_messages && key.starts_with(&feed.prefix);
        self.append_to_feeds(matches, event, [b"db", b"0", b"key", key]);
    }

    /// Records the flush of a database other than 0, or of all databases.
    pub(super) fn feed_flush(&mut self, db: Option<i64>) {
        let number = db.unwrap_or(-1).to_string();
        let fields: [&[u8]; 4] = [b"db", number.as_bytes(), b"key", b""];
        self.append_to_feeds(|feed| !feed.has_messages, "flush", fields);
        let is_flushed = |feed: &Feed| feed.has_messages && db.is_none();
        self.append_to_feeds(is_flushed, "flush", [b"channel", b"", b"message", b""]);
    }

    fn append_to_feeds(&mut self, matches: impl Fn(&Feed) -> bool, event: &str, rest: [&[u8]; 4]) {
        let mut streams = Vec::new();
        for (key, feed) in self.feeds.iter_mut().filter(|(_, feed)| matches(feed)) {
            feed.sequence += 1;
            streams.push((key.clone(), feed.sequence.to_string()));
        }
        let user = if event == "expired" { b"" } else { USER };
        for (key, sequence) in streams {
            let start: [&[u8]; 8] = [
                &key,
                b"*",
                b"seq",
                sequence.as_bytes(),
                b"user",
                user,
                b"event",
                event.as_bytes(),
            ];
            self.stream_command(b"XADD", &[&start[..], &rest].concat());
        }
    }
}
