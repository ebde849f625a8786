//! Delivers the messages that this node applies between reading a SUBSCRIBE and confirming it.
//!
//! Many clients publish, or read a result, without waiting for the confirmation. A PUBLISH on
//! another node or in a transaction can reach the log first. Such an *early* message is held, and
//! sent after the confirmation. The client's other messages wait behind it, to keep their order.
//!
//! Memory and matching work are limited. At a limit, all early messages are dropped, so that each
//! subscription starts later but has no gap.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use steadfast_core::base::glob;
use steadfast_core::base::reply::Reply;
use steadfast_core::state::pubsub::{PublishedMessage, SubscriptionKind};

/// The limit on the names of unconfirmed subscriptions, and the limit on the held messages.
const BYTES_MAX: usize = 1 << 20;
/// The estimated overhead of a name or a message.
const ITEM_BYTES: usize = 256;
/// The limit on the work of matching channels against the unconfirmed patterns, in the unit of
/// [`glob::work`]. It applies to all messages between two confirmations.
const MATCHING_WORK_MAX: usize = 1 << 22;
/// The work of visiting one pattern.
const PATTERN_WORK: usize = 32;

/// Sends a message to the client with this id.
pub(super) type SendMessage<'a> = &'a mut dyn FnMut(u64, &Reply<'_>);
/// A client's id, and the ticket of one of its requests.
type RequestKey = (u64, u64);
type Name = (SubscriptionKind, Rc<[u8]>);

struct HeldMessage {
    /// The ticket of the confirmation that must be sent first, if it is still outstanding.
    awaits: Option<u64>,
    message: Reply<'static>,
}

/// The unconfirmed subscriptions of this node's clients, and the messages that wait for them.
#[derive(Default)]
pub(super) struct EarlyMessages {
    requests: BTreeMap<RequestKey, Vec<Name>>,
    /// For each kind of subscription, the requests for each name.
    by_name: [BTreeMap<Rc<[u8]>, BTreeSet<RequestKey>>; 3],
    name_bytes: usize,
    matching_work: usize,
    /// The messages of each client, in log order. The first one always awaits a confirmation.
    held: BTreeMap<u64, VecDeque<HeldMessage>>,
    held_bytes: usize,
}

impl EarlyMessages {
    /// Returns true if no subscription is unconfirmed.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns the unconfirmed requests.
    pub(super) fn requests(&self) -> impl Iterator<Item = RequestKey> {
        self.requests.keys().copied()
    }

    /// Starts to hold the messages for a request that subscribes to `names`.
    pub(super) fn add_request(&mut self, key: RequestKey, kind: SubscriptionKind, names: &[&[u8]]) {
        let bytes: usize = names.iter().map(|name| ITEM_BYTES + name.len()).sum();
        if self.name_bytes + bytes > BYTES_MAX
            || kind == SubscriptionKind::Pattern && names.iter().any(|it| glob::check(it).is_err())
        {
            return;
        }
        self.name_bytes += bytes;
        let names: Vec<Name> = names.iter().map(|name| (kind, Rc::from(*name))).collect();
        for (_, name) in &names {
            self.by_name[kind as usize].entry(Rc::clone(name)).or_default().insert(key);
        }
        self.requests.insert(key, names);
    }

    /// Holds a message for each matching unconfirmed subscription that `is_wanted` accepts.
    pub(super) fn observe(
        &mut self,
        message: &PublishedMessage,
        is_wanted: impl Fn(u64, SubscriptionKind, &[u8]) -> bool,
        send: SendMessage<'_>,
    ) {
        let (kind, channel) = (message.kind(), message.channel());
        let patterns = self.by_name[SubscriptionKind::Pattern as usize].iter();
        let patterns = patterns.take_while(|_| kind == SubscriptionKind::Channel);
        if self.matching_work <= MATCHING_WORK_MAX {
            let work = patterns.clone().map(|(it, _)| PATTERN_WORK + glob::work(it, channel.len()));
            self.matching_work += work.sum::<usize>();
        }
        if self.matching_work > MATCHING_WORK_MAX {
            return self.drop_early(send);
        }
        let named = self.by_name[kind as usize].get_key_value(channel).map(|it| (kind, it));
        let matched = patterns.filter(|(pattern, _)| glob::matches(pattern, channel));
        let mut receivers = Vec::new();
        for (kind, (name, requests)) in
            named.into_iter().chain(matched.map(|it| (SubscriptionKind::Pattern, it)))
        {
            let wanted = requests.iter().filter(|(client, _)| is_wanted(*client, kind, name));
            let pattern = (kind == SubscriptionKind::Pattern).then_some(name);
            receivers.extend(wanted.map(|&(client, ticket)| (client, ticket, pattern.cloned())));
        }
        // A client can ask for the same name twice.
        receivers.dedup_by_key(|(client, _, pattern)| (*client, pattern.clone()));
        for (client, ticket, pattern) in receivers {
            if !self.hold(client, Some(ticket), &message.to_reply(pattern.as_deref())) {
                return self.drop_early(send);
            }
        }
    }

    /// Sends a message of a confirmed subscription, unless it must wait behind an early message.
    #[inline]
    pub(super) fn deliver(&mut self, client: u64, message: &Reply<'_>, send: SendMessage<'_>) {
        if self.held.contains_key(&client) {
            if self.hold(client, None, message) {
                return;
            }
            self.drop_early(send);
        }
        send(client, message);
    }

    /// Appends a message to a client's held messages. Returns false if it does not fit.
    fn hold(&mut self, client: u64, awaits: Option<u64>, message: &Reply<'_>) -> bool {
        let total = self.held_bytes + ITEM_BYTES + message.bytes();
        if total <= BYTES_MAX {
            self.held_bytes = total;
            let message = message.clone().into_owned();
            self.held.entry(client).or_default().push_back(HeldMessage { awaits, message });
        }
        total <= BYTES_MAX
    }

    /// Must be called before a request gets its reply. The reply to a command such as UNSUBSCRIBE
    /// must follow all earlier messages of confirmed subscriptions.
    pub(super) fn before_reply(&mut self, key: RequestKey, send: SendMessage<'_>) {
        if !self.requests.contains_key(&key) {
            self.release(key.0, send, |held| held.awaits.is_none());
        }
    }

    /// Must be called after a request got its reply. Sends the request's early messages if the
    /// subscription is confirmed, and drops them otherwise.
    pub(super) fn after_reply(
        &mut self,
        key: RequestKey,
        is_confirmed: bool,
        send: SendMessage<'_>,
    ) {
        let Some(names) = self.requests.remove(&key) else { return };
        self.matching_work = 0;
        for (kind, name) in names {
            self.name_bytes -= ITEM_BYTES + name.len();
            let by_name = &mut self.by_name[kind as usize];
            if by_name.get_mut(&name).is_some_and(|all| all.remove(&key) && all.is_empty()) {
                by_name.remove(&name);
            }
        }
        let ((client, ticket), mut is_first) = (key, true);
        self.release(client, send, |held| {
            if held.awaits == Some(ticket) && !is_confirmed {
                return true;
            }
            held.awaits.take_if(|awaited| *awaited == ticket);
            is_first &= held.awaits.is_none();
            is_first
        });
    }

    /// Drops the early messages, because a later one is missing, and sends all others.
    pub(super) fn drop_early(&mut self, send: SendMessage<'_>) {
        while let Some(&client) = self.held.keys().next() {
            self.release(client, send, |_| true);
        }
    }

    /// Removes the client's messages that `select` accepts, and sends those that await nothing.
    fn release(
        &mut self,
        client: u64,
        send: SendMessage<'_>,
        mut select: impl FnMut(&mut HeldMessage) -> bool,
    ) {
        let Some(queue) = self.held.get_mut(&client) else { return };
        queue.retain_mut(|held| {
            if !select(held) {
                return true;
            }
            self.held_bytes -= ITEM_BYTES + held.message.bytes();
            if held.awaits.is_none() {
                send(client, &held.message);
            }
            false
        });
        if queue.is_empty() {
            self.held.remove(&client);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs steps for a client that is subscribed to `a`, and whose requests 1, 2 and 4 subscribe to
    /// `b`, `b` again and `c*`. A step is a message, whose first letter is its channel, or the reply
    /// to a request (`+ticket` or `-ticket`). Returns the steps that the client receives.
    fn received(steps: &str) -> String {
        let (mut early, output) = (EarlyMessages::default(), std::cell::RefCell::new(Vec::new()));
        early.add_request((7, 1), SubscriptionKind::Channel, &[b"a", b"b", b"b"]);
        early.add_request((7, 2), SubscriptionKind::Channel, &[b"b"]);
        early.add_request((7, 4), SubscriptionKind::Pattern, &[b"c*"]);
        let send: SendMessage<'_> = &mut |_, message| {
            let Reply::Push(parts) = message else { panic!("{message:?}") };
            let Some(Reply::Bulk(payload)) = parts.last() else { panic!("{message:?}") };
            output.borrow_mut().push(String::from_utf8_lossy(&payload[..2]).into_owned());
        };
        for step in steps.split(' ') {
            let (first, rest) = step.split_at(1);
            if first == "+" || first == "-" {
                let key = (7, rest.parse().expect("a ticket"));
                early.before_reply(key, send);
                output.borrow_mut().push(step.to_owned());
                early.after_reply(key, first == "+", send);
                continue;
            }
            let message = PublishedMessage::new(false, first.as_bytes(), step.as_bytes());
            early.observe(&message, |_, _, name| name != b"a", send);
            if first == "a" {
                early.deliver(7, &message.to_reply(None), send);
            }
        }
        assert!(early.is_empty() && early.by_name.iter().all(BTreeMap::is_empty));
        assert_eq!((early.name_bytes, early.held_bytes, early.held.len()), (0, 0, 0));
        output.take().join(" ")
    }

    #[test]
    fn messages_follow_their_confirmation_once_and_in_order() {
        assert_eq!(received("a1 b2 a3 c4 x5 b6 +1 +2 +4"), "a1 +1 b2 a3 +2 +4 c4 b6");
    }

    #[test]
    fn rejected_subscription_gets_no_messages() {
        assert_eq!(received("b1 a2 c3 -1 -2 -4"), "-1 a2 -2 -4");
    }

    #[test]
    fn other_reply_follows_the_messages_of_confirmed_subscriptions() {
        assert_eq!(received("c1 a2 +1 +2 +3 +4"), "+1 +2 a2 +3 +4 c1");
    }

    #[test]
    fn matching_work_is_limited_across_messages() {
        let unmatched = "x2 ".repeat(MATCHING_WORK_MAX / PATTERN_WORK);
        assert_eq!(received(&format!("c1 {unmatched}c3 +1 c4 +2 +4")), "+1 +2 +4 c4");
    }

    #[test]
    fn memory_limit_leaves_no_gap() {
        let large = "x".repeat(BYTES_MAX);
        assert_eq!(received(&format!("b1 a2 b3{large} b4 +1 +2 +4")), "a2 +1 b4 +2 +4");
        assert_eq!(received(&format!("b1 a2 a3{large} b4 +1 +2 +4")), "a2 a3 +1 b4 +2 +4");
    }
}
