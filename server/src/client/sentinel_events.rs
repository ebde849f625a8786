//! Subscriptions at the sentinel's port. They are for events of this node, so they are neither logged nor replicated.

use std::collections::BTreeSet;

use steadfast_core::base::glob;
use steadfast_core::base::reply::Reply;
use steadfast_core::state::pubsub::Counts;

/// The memory of a subscription at the sentinel's port besides its name.
const EVENT_OVERHEAD_BYTES: usize = 80;

/// What a connection at the sentinel's port listens to.
#[derive(Debug, Default)]
pub struct Events {
    channels: BTreeSet<Vec<u8>>,
    patterns: BTreeSet<Vec<u8>>,
    /// The total length of all of them.
    name_bytes: usize,
}

impl Events {
    /// The memory that the subscriptions use.
    pub fn memory_bytes(&self) -> usize {
        self.name_bytes + (self.channels.len() + self.patterns.len()) * EVENT_OVERHEAD_BYTES
    }

    /// The number of subscriptions.
    pub fn counts(&self) -> Counts {
        Counts { channels: self.channels.len(), patterns: self.patterns.len(), shards: 0 }
    }

    /// SUBSCRIBE, PSUBSCRIBE, UNSUBSCRIBE and PUNSUBSCRIBE, as the core answers them; none for another command.
    pub(crate) fn change(&mut self, name: &str, argv: &[&[u8]]) -> Option<Reply<'static>> {
        let of_patterns = name.starts_with('P');
        let word = name.to_ascii_lowercase().into_bytes();
        let begins = match name {
            "SUBSCRIBE" | "PSUBSCRIBE" => true,
            "UNSUBSCRIBE" | "PUNSUBSCRIBE" => false,
            _ => return None,
        };
        if name == "PSUBSCRIBE"
            && let Err(error) = argv.iter().skip(1).try_for_each(|pattern| glob::check(pattern))
        {
            return Some(Reply::Error(error));
        }
        let own = if of_patterns { &self.patterns } else { &self.channels };
        let mut names: Vec<Option<Vec<u8>>> =
            argv.iter().skip(1).map(|name| Some(name.to_vec())).collect();
        if names.is_empty() {
            names = own.iter().cloned().map(Some).collect();
        }
        if names.is_empty() {
            names.push(None);
        }
        let confirmed = names.into_iter().map(|name| {
            let own = if of_patterns { &mut self.patterns } else { &mut self.channels };
            if let Some(name) = &name {
                if begins && own.insert(name.clone()) {
                    self.name_bytes += name.len();
                } else if !begins && own.remove(name) {
                    self.name_bytes -= name.len();
                }
            }
            let count = self.channels.len() + self.patterns.len();
            let name = name.map_or(Reply::Nil, Reply::bulk_owned);
            Reply::Push(vec![Reply::bulk_owned(word.clone()), name, Reply::Int(count as i64)])
        });
        Some(Reply::Several(confirmed.collect()))
    }

    /// The messages that this connection gets for an event.
    pub(crate) fn messages(&self, channel: &str, payload: &str) -> Vec<Reply<'static>> {
        let said = |text: &str| Reply::bulk_owned(text.as_bytes());
        let mut messages = Vec::new();
        if self.channels.contains(channel.as_bytes()) {
            messages.push(Reply::Push(vec![said("message"), said(channel), said(payload)]));
        }
        for pattern in self.patterns.iter().filter(|it| glob::matches(it, channel.as_bytes())) {
            let pattern = Reply::bulk_owned(pattern.clone());
            messages.push(Reply::Push(vec![
                said("pmessage"),
                pattern,
                said(channel),
                said(payload),
            ]));
        }
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::Protocol;

    /// Events are subscribed to and confirmed as channels are, and reach those who named them, or a pattern.
    #[test]
    fn events_are_as_channels() {
        let mut events = Events::default();
        let mut say = |words: &[&str]| {
            let argv: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            let mut bytes = Vec::new();
            let reply = events.change(words[0], &argv)?;
            crate::resp::encode(&reply, Protocol::Resp2, &mut bytes);
            Some(String::from_utf8_lossy(&bytes).replace("\r\n", " "))
        };
        assert_eq!(say(&["UNSUBSCRIBE"]).as_deref(), Some("*3 $11 unsubscribe $-1 :0 "));
        let told = say(&["SUBSCRIBE", "+switch-master", "x"]).expect("it is one of them");
        assert!(told.ends_with("+switch-master :1 *3 $9 subscribe $1 x :2 "), "{told}");
        assert_eq!(say(&["PSUBSCRIBE", "*"]).as_deref(), Some("*3 $10 psubscribe $1 * :3 "));
        assert_eq!(say(&["SSUBSCRIBE", "x"]), None);
        assert!(say(&["UNSUBSCRIBE"]).is_some_and(|told| told.ends_with(" x :1 ")));
        assert_eq!(events.messages("+switch-master", "p").len(), 1);
        assert_eq!(events.counts(), Counts { patterns: 1, ..Counts::default() });
    }
}
