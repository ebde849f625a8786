//! Subscriptions on the Sentinel port. They deliver node-local events, so they are neither logged
//! nor replicated.

use std::collections::BTreeSet;

use steadfast_core::base::glob;
use steadfast_core::base::reply::Reply;
use steadfast_core::state::pubsub::SubscriptionCounts;

/// The memory used by a subscription, excluding its name.
const EVENT_OVERHEAD_BYTES: usize = 80;

/// The subscriptions of a connection on the Sentinel port.
#[derive(Debug, Default)]
pub struct SentinelSubscriptions {
    channels: BTreeSet<Vec<u8>>,
    patterns: BTreeSet<Vec<u8>>,
    /// The total length of all channel names and patterns.
    name_bytes: usize,
}

impl SentinelSubscriptions {
    /// Returns the memory used by the subscriptions, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.name_bytes + (self.channels.len() + self.patterns.len()) * EVENT_OVERHEAD_BYTES
    }

    /// Returns the number of subscriptions of each kind.
    pub fn counts(&self) -> SubscriptionCounts {
        SubscriptionCounts {
            channels: self.channels.len(),
            patterns: self.patterns.len(),
            shards: 0,
        }
    }

    /// Runs SUBSCRIBE, PSUBSCRIBE, UNSUBSCRIBE or PUNSUBSCRIBE, with the same replies as the state
    /// machine. Returns `None` for any other command.
    pub(crate) fn run_command(&mut self, name: &str, argv: &[&[u8]]) -> Option<Reply<'static>> {
        let is_pattern = name.starts_with('P');
        let reply_kind = name.to_ascii_lowercase().into_bytes();
        let is_subscribe = match name {
            "SUBSCRIBE" | "PSUBSCRIBE" => true,
            "UNSUBSCRIBE" | "PUNSUBSCRIBE" => false,
            _ => return None,
        };
        if name == "PSUBSCRIBE"
            && let Err(error) = argv.iter().skip(1).try_for_each(|pattern| glob::check(pattern))
        {
            return Some(Reply::Error(error));
        }
        let subscribed = if is_pattern { &self.patterns } else { &self.channels };
        let mut names: Vec<Option<Vec<u8>>> =
            argv.iter().skip(1).map(|name| Some(name.to_vec())).collect();
        if names.is_empty() {
            names = subscribed.iter().cloned().map(Some).collect();
        }
        if names.is_empty() {
            names.push(None);
        }
        let confirmed = names.into_iter().map(|name| {
            let subscribed = if is_pattern { &mut self.patterns } else { &mut self.channels };
            if let Some(name) = &name {
                if is_subscribe && subscribed.insert(name.clone()) {
                    self.name_bytes += name.len();
                } else if !is_subscribe && subscribed.remove(name) {
                    self.name_bytes -= name.len();
                }
            }
            let count = self.channels.len() + self.patterns.len();
            let name = name.map_or(Reply::Nil, Reply::bulk_owned);
            Reply::Push(vec![Reply::bulk_owned(reply_kind.clone()), name, Reply::Int(count as i64)])
        });
        Some(Reply::Several(confirmed.collect()))
    }

    /// Returns the messages that this connection receives for an event.
    pub(crate) fn messages(&self, channel: &str, payload: &str) -> Vec<Reply<'static>> {
        let bulk = |text: &str| Reply::bulk_owned(text.as_bytes());
        let mut messages = Vec::new();
        if self.channels.contains(channel.as_bytes()) {
            messages.push(Reply::Push(vec![bulk("message"), bulk(channel), bulk(payload)]));
        }
        for pattern in self.patterns.iter().filter(|it| glob::matches(it, channel.as_bytes())) {
            let pattern = Reply::bulk_owned(pattern.clone());
            messages.push(Reply::Push(vec![
                bulk("pmessage"),
                pattern,
                bulk(channel),
                bulk(payload),
            ]));
        }
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::Protocol;

    #[test]
    fn sentinel_subscriptions_behave_like_pubsub() {
        let mut events = SentinelSubscriptions::default();
        let mut run = |args: &[&str]| {
            let argv: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
            let mut bytes = Vec::new();
            let reply = events.run_command(args[0], &argv)?;
            crate::resp::encode(&reply, Protocol::Resp2, &mut bytes);
            Some(String::from_utf8_lossy(&bytes).replace("\r\n", " "))
        };
        assert_eq!(run(&["UNSUBSCRIBE"]).as_deref(), Some("*3 $11 unsubscribe $-1 :0 "));
        let reply_text =
            run(&["SUBSCRIBE", "+switch-master", "x"]).expect("SUBSCRIBE is supported");
        assert!(reply_text.ends_with("+switch-master :1 *3 $9 subscribe $1 x :2 "), "{reply_text}");
        assert_eq!(run(&["PSUBSCRIBE", "*"]).as_deref(), Some("*3 $10 psubscribe $1 * :3 "));
        assert_eq!(run(&["SSUBSCRIBE", "x"]), None);
        assert!(run(&["UNSUBSCRIBE"]).is_some_and(|reply_text| reply_text.ends_with(" x :1 ")));
        assert_eq!(events.messages("+switch-master", "p").len(), 1);
        assert_eq!(
            events.counts(),
            SubscriptionCounts { patterns: 1, ..SubscriptionCounts::default() }
        );
    }
}
