//! The subscriptions of the whole cluster, and the messages that the running request has published.
//!
//! Subscriptions are replicated: SUBSCRIBE and its variants are requests like any other. So every replica counts the same receivers for a
//! message, and knows which of its own clients get it. A node's subscriptions end when it restarts or its session expires.
//! Messages, including keyspace notifications, are in the undo list, so a request that is rolled back sends none.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use super::State;
use super::undo::Undo;
use crate::base::canary::{Canary, is_planted};
use crate::base::glob;
use crate::base::reply::Reply;
use crate::base::xxh3::{xxh3_64, xxh3_128};

/// Bytes that all subscriptions together may take.
const SUBSCRIPTIONS_BYTES_MAX: usize = 256 << 20;
/// What a subscription takes beside its name.
const SUBSCRIPTION_BYTES: usize = 96;
/// Estimated bytes of a subscription in memory, beside two copies of its name. This includes the undo record and the confirmation of an
/// UNSUBSCRIBE, so that ending a subscription never needs more memory.
pub(crate) const SUBSCRIPTION_MEMORY_BYTES: usize = 768;
/// Estimated bytes of a message that waits for delivery, and of each of its receivers.
const MESSAGE_BYTES: usize = 384;
const RECEIVER_BYTES: usize = 96;
/// Bytes of messages beyond the first that one command (a script) may publish.
const PUBLISHED_BYTES_MAX: usize = 64 << 20;

/// What a subscription is to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// A channel by its name (SUBSCRIBE).
    Channel,
    /// All channels whose name matches (PSUBSCRIBE).
    Pattern,
    /// A shard channel by its name (SSUBSCRIBE).
    Shard,
}

impl Kind {
    /// All of them, in their order.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];
}

/// A client of the gateway that is registered for a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Subscriber {
    /// The gateway's node id.
    pub node: u64,
    /// The client's id there.
    pub client: u64,
}

impl Subscriber {
    /// The least of a node's clients.
    const fn first_of(node: u64) -> Self {
        Self { node, client: 0 }
    }

    /// The greatest of them.
    const fn last_of(node: u64) -> Self {
        Self { node, client: u64::MAX }
    }
}

/// A message for the clients of one node. There may be very many at once, so they share their words.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) node: u64,
    pub(crate) clients: Vec<u64>,
    published: Arc<Published>,
    /// The pattern by which they hear it, if it is not the channel.
    pattern: Option<Arc<[u8]>>,
}

impl Delivery {
    /// What they are told.
    pub(crate) fn message(&self) -> Reply<'_> {
        let Published { is_shard, channel, payload } = &*self.published;
        let word = if *is_shard { &b"smessage"[..] } else { b"message" };
        let told = [Reply::bulk(channel), Reply::bulk(payload)];
        let by = match &self.pattern {
            Some(pattern) => vec![Reply::bulk(b"pmessage"), Reply::bulk(pattern)],
            None => vec![Reply::bulk(word)],
        };
        Reply::Push(by.into_iter().chain(told).collect())
    }
}

/// How many subscriptions a client has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    /// To channels.
    pub channels: usize,
    /// To patterns.
    pub patterns: usize,
    /// To shard channels.
    pub shards: usize,
}

impl Counts {
    /// Whether there are none.
    pub const fn is_empty(self) -> bool {
        self.channels + self.patterns + self.shards == 0
    }
}

/// A change of the subscriptions, which [`Subscriptions::undo`] reverses.
#[derive(Debug)]
pub(crate) enum Change {
    Added(Kind, Arc<[u8]>, Subscriber),
    Removed(Kind, Arc<[u8]>, Subscriber),
}

impl Change {
    /// Estimated bytes that the change keeps until the request ends.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Removed(_, name, _) => name.len(),
            Self::Added(..) => 0,
        }
    }
}

/// An addition to the messages, which [`Messages::undo`] reverses.
#[derive(Clone, Copy, Debug)]
pub(super) enum Queued {
    /// A message of PUBLISH, with its estimated bytes.
    Published(usize),
    /// A keyspace notification, with its estimated bytes.
    Announced(usize),
    /// A subscriber has missed its first keyspace notification.
    Missed(Subscriber),
}

/// A message that a command has published and that nobody has heard yet.
#[derive(Debug)]
struct Published {
    is_shard: bool,
    channel: Box<[u8]>,
    payload: Box<[u8]>,
}

type Names = BTreeMap<Arc<[u8]>, BTreeSet<Subscriber>>;

/// All subscriptions of the cluster.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    /// For each kind, the subscribers of each name. No set is empty.
    names: [Names; 3],
    /// For each client that has a subscription, its names of each kind.
    clients: BTreeMap<Subscriber, [BTreeSet<Arc<[u8]>>; 3]>,
    bytes: usize,
    digest: u128,
    /// The number of subscriptions of all kinds.
    count: usize,
}

/// The messages of the running request that are not addressed to their receivers yet.
#[derive(Debug, Default)]
pub(super) struct Messages {
    published: Vec<Published>,
    published_bytes: usize,
    /// Estimated bytes of the request's keyspace notifications.
    announced_bytes: usize,
    /// Subscribers that have missed a keyspace notification of the request. They are disconnected.
    missed: BTreeSet<Subscriber>,
}

impl Messages {
    fn push(&mut self, is_shard: bool, channel: &[u8], payload: &[u8]) {
        self.published_bytes += channel.len() + payload.len();
        self.published.push(Published {
            is_shard,
            channel: channel.into(),
            payload: payload.into(),
        });
    }

    pub(super) fn undo(&mut self, queued: Queued) {
        match queued {
            Queued::Missed(who) => {
                self.missed.remove(&who);
                return;
            }
            Queued::Announced(bytes) => self.announced_bytes -= bytes,
            Queued::Published(_) => {}
        }
        // The messages of a transaction's earlier commands are no longer here.
        if let Some(last) = self.published.pop() {
            self.published_bytes -= last.channel.len() + last.payload.len();
        }
    }

    /// Ends a request.
    pub(super) const fn commit(&mut self) {
        self.announced_bytes = 0;
    }

    /// Whether a subscriber has missed a keyspace notification.
    pub(super) fn has_missed(&self) -> bool {
        !self.missed.is_empty()
    }
}

impl State {
    /// Begins a subscription. Returns false if it exists.
    pub(crate) fn subscribe(&mut self, kind: Kind, name: &[u8], who: Subscriber) -> bool {
        self.change_subscriptions(|subscriptions| subscriptions.add(kind, name, who))
    }

    /// Ends a subscription. Returns false if it does not exist.
    pub(crate) fn unsubscribe(&mut self, kind: Kind, name: &[u8], who: Subscriber) -> bool {
        self.change_subscriptions(|subscriptions| subscriptions.remove(kind, name, who))
    }

    fn change_subscriptions(
        &mut self,
        change: impl FnOnce(&mut Subscriptions) -> Option<Change>,
    ) -> bool {
        self.mutate(|Self { replicated, pending, .. }| {
            let change = change(&mut replicated.subscriptions);
            change.map(|change| pending.undo.push(Undo::Subscription(change))).is_some()
        })
    }

    /// Ends all subscriptions of a node between requests, and returns the clients that had any.
    pub(crate) fn unsubscribe_node(&mut self, node: u64) -> Vec<Subscriber> {
        self.assert_committed();
        self.replicated.subscriptions.remove_node(node)
    }

    /// Queues a message, and returns the number of its receivers. A client counts once for the channel, and once for each pattern that
    /// matches. `None` if the command has published too much.
    pub(crate) fn publish(
        &mut self,
        is_shard: bool,
        channel: &[u8],
        payload: &[u8],
    ) -> Option<usize> {
        let (named, matched) = self.subscriptions.receivers(is_shard, channel);
        if named + matched > 0 {
            let (messages, bytes) = (&mut self.pending.messages, channel.len() + payload.len());
            if !messages.published.is_empty()
                && messages.published_bytes + bytes > PUBLISHED_BYTES_MAX
            {
                return None;
            }
            messages.push(is_shard, channel, payload);
            self.pending
                .undo
                .push(Undo::Message(Queued::Published(message_bytes(bytes, named + matched))));
        }
        let receivers = named + if is_planted(Canary::PatternsUncounted) { 0 } else { matched };
        self.note_published(channel, receivers);
        Some(receivers)
    }

    /// Queues a keyspace notification. If the request's notifications would exceed their limit, the receivers miss this one and all
    /// later ones.
    pub(super) fn announce(&mut self, channel: &[u8], payload: &[u8]) {
        let (named, matched) = self.subscriptions.receivers(false, channel);
        self.note_published(channel, named + matched);
        if named + matched == 0 {
            return;
        }
        let bytes = message_bytes(channel.len() + payload.len(), named + matched);
        let bytes_max = self.notification_bytes_max();
        let (messages, undo) = (&mut self.pending.messages, &mut self.pending.undo);
        if messages.missed.is_empty() && messages.announced_bytes + bytes <= bytes_max {
            messages.announced_bytes += bytes;
            messages.push(false, channel, payload);
            return undo.push(Undo::Message(Queued::Announced(bytes)));
        }
        let subscriptions = &self.replicated.subscriptions;
        let named = subscriptions.names[Kind::Channel as usize].get(channel).into_iter();
        for who in named.chain(subscriptions.matching(channel).map(|(_, all)| all)).flatten() {
            if messages.missed.insert(*who) {
                undo.push(Undo::Message(Queued::Missed(*who)));
            }
        }
    }

    /// Whether [`Self::take_messages`] has any messages to take.
    pub(crate) const fn has_published(&self) -> bool {
        !self.pending.messages.published.is_empty()
    }

    /// Takes the queued messages, and addresses them to the clients of `nodes` that are subscribed now.
    pub(crate) fn take_messages(&mut self, nodes: &[u64], into: &mut Vec<Delivery>) {
        self.pending.messages.published_bytes = 0;
        for message in core::mem::take(&mut self.pending.messages.published) {
            let message = Arc::new(message);
            let kind = if message.is_shard { Kind::Shard } else { Kind::Channel };
            for node in nodes {
                if let Some(all) = self.subscriptions.names[kind as usize].get(&*message.channel) {
                    into.extend(delivery(*node, all, &message, None));
                }
                if message.is_shard {
                    continue;
                }
                for (pattern, all) in self.subscriptions.matching(&message.channel) {
                    into.extend(delivery(*node, all, &message, Some(pattern)));
                }
            }
        }
    }

    /// Whether [`Self::take_missed`] has any subscribers to take.
    pub(crate) fn has_missed(&self) -> bool {
        self.pending.messages.has_missed()
    }

    /// Takes the subscribers that have missed a keyspace notification.
    pub(crate) fn take_missed(&mut self) -> BTreeSet<Subscriber> {
        core::mem::take(&mut self.pending.messages.missed)
    }
}

impl Subscriptions {
    /// Begins a subscription; none if there is one already.
    pub(crate) fn add(&mut self, kind: Kind, name: &[u8], who: Subscriber) -> Option<Change> {
        let names = &mut self.names[kind as usize];
        let name = match names.get_key_value(name) {
            Some((_, all)) if all.contains(&who) => return None,
            Some((known, _)) => Arc::clone(known),
            None => Arc::from(name),
        };
        names.entry(Arc::clone(&name)).or_default().insert(who);
        self.clients.entry(who).or_default()[kind as usize].insert(Arc::clone(&name));
        self.bytes += cost(&name);
        self.count += 1;
        self.digest = self.digest.wrapping_add(term(kind, &name, who));
        Some(Change::Added(kind, name, who))
    }

    /// Ends a subscription; none if there is none.
    fn remove(&mut self, kind: Kind, name: &[u8], who: Subscriber) -> Option<Change> {
        let names = &mut self.names[kind as usize];
        let (known, _) = names.get_key_value(name)?;
        let name = Arc::clone(known);
        let all = names.get_mut(&name)?;
        if !all.remove(&who) {
            return None;
        }
        if all.is_empty() {
            names.remove(&name);
        }
        if let Some(own) = self.clients.get_mut(&who) {
            own[kind as usize].remove(&name);
            if own.iter().all(BTreeSet::is_empty) {
                self.clients.remove(&who);
            }
        }
        self.bytes -= cost(&name);
        self.count -= 1;
        self.digest = self.digest.wrapping_sub(term(kind, &name, who));
        Some(Change::Removed(kind, name, who))
    }

    /// Nobody is subscribed on this node any more; answers who was.
    fn remove_node(&mut self, node: u64) -> Vec<Subscriber> {
        let range = Subscriber::first_of(node)..=Subscriber::last_of(node);
        let gone: Vec<Subscriber> = self.clients.range(range).map(|(who, _)| *who).collect();
        for who in &gone {
            for kind in Kind::ALL {
                for name in self.names_of(kind, *who) {
                    self.remove(kind, &name, *who);
                }
            }
        }
        gone
    }

    /// Estimated bytes of all subscriptions.
    pub(crate) const fn used_bytes(&self) -> usize {
        2 * self.bytes + self.count * (SUBSCRIPTION_MEMORY_BYTES - 2 * SUBSCRIPTION_BYTES)
    }

    /// How many are subscribed to a channel, and how many to patterns that it matches.
    fn receivers(&self, is_shard: bool, channel: &[u8]) -> (usize, usize) {
        if is_shard {
            return (self.subscribers(Kind::Shard, channel), 0);
        }
        let matched = self.matching(channel).map(|(_, all)| all.len()).sum();
        (self.subscribers(Kind::Channel, channel), matched)
    }

    pub(super) fn undo(&mut self, change: Change) {
        let inverse = match change {
            Change::Added(kind, name, who) => self.remove(kind, &name, who),
            Change::Removed(kind, name, who) => self.add(kind, &name, who),
        };
        assert!(inverse.is_some(), "later changes of a subscription are undone first");
    }

    fn matching<'a>(
        &'a self,
        channel: &'a [u8],
    ) -> impl Iterator<Item = (&'a Arc<[u8]>, &'a BTreeSet<Subscriber>)> {
        let patterns = self.names[Kind::Pattern as usize].iter();
        patterns.filter(move |(pattern, _)| glob::matches(pattern, channel))
    }

    /// Names of a kind that somebody is subscribed to, in order, with how many are.
    pub(crate) fn subscribed(&self, kind: Kind) -> impl Iterator<Item = (&Arc<[u8]>, usize)> {
        self.names[kind as usize].iter().map(|(name, all)| (name, all.len()))
    }

    /// How many names of a kind somebody is subscribed to.
    pub(crate) fn count(&self, kind: Kind) -> usize {
        self.names[kind as usize].len()
    }

    /// How many are subscribed to a name.
    pub(crate) fn subscribers(&self, kind: Kind, name: &[u8]) -> usize {
        self.names[kind as usize].get(name).map_or(0, BTreeSet::len)
    }

    /// What a client is subscribed to, in order.
    pub(crate) fn names_of(&self, kind: Kind, who: Subscriber) -> Vec<Arc<[u8]>> {
        let own = self.clients.get(&who).map(|own| own[kind as usize].iter().cloned().collect());
        own.unwrap_or_default()
    }

    /// How much a client is subscribed to.
    pub(crate) fn counts_of(&self, who: Subscriber) -> Counts {
        let own = self.clients.get(&who);
        own.map_or_else(Counts::default, |[channels, patterns, shards]| Counts {
            channels: channels.len(),
            patterns: patterns.len(),
            shards: shards.len(),
        })
    }

    /// Whether there is room for subscriptions to these names.
    pub(crate) fn has_room(&self, names: &[&[u8]]) -> bool {
        let more: usize = names.iter().map(|name| cost(name)).sum();
        self.bytes + more <= SUBSCRIPTIONS_BYTES_MAX
    }

    /// Share of the state digest: a sum of one term a subscription.
    pub(crate) const fn digest(&self) -> u128 {
        self.digest
    }

    /// Every subscription, in pieces of one name and at most `count` clients.
    pub(crate) fn pieces(&self, count: usize) -> Vec<Piece> {
        let mut pieces = Vec::new();
        for kind in Kind::ALL {
            for (name, all) in &self.names[kind as usize] {
                let all: Vec<Subscriber> = all.iter().copied().collect();
                pieces.extend(all.chunks(count.max(1)).map(|subscribers| Piece {
                    kind,
                    name: Arc::clone(name),
                    subscribers: subscribers.to_vec(),
                }));
            }
        }
        pieces
    }
}

/// Some of those who are subscribed to a name, as a snapshot has them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Piece {
    pub(crate) kind: Kind,
    pub(crate) name: Arc<[u8]>,
    pub(crate) subscribers: Vec<Subscriber>,
}

/// A message for those of a node; none if there are none.
fn delivery(
    node: u64,
    all: &BTreeSet<Subscriber>,
    published: &Arc<Published>,
    pattern: Option<&Arc<[u8]>>,
) -> Option<Delivery> {
    let range = Subscriber::first_of(node)..=Subscriber::last_of(node);
    let clients: Vec<u64> = all.range(range).map(|who| who.client).collect();
    let (published, pattern) = (Arc::clone(published), pattern.cloned());
    (!clients.is_empty()).then_some(Delivery { node, clients, published, pattern })
}

const fn message_bytes(length: usize, receivers: usize) -> usize {
    MESSAGE_BYTES + length + receivers * RECEIVER_BYTES
}

fn cost(name: &[u8]) -> usize {
    name.len() + SUBSCRIPTION_BYTES
}

fn term(kind: Kind, name: &[u8], who: Subscriber) -> u128 {
    let mut fact = [0; 26];
    (fact[0], fact[1]) = (3, kind as u8); // 1 and 2 are those of `digest`
    fact[2..10].copy_from_slice(&xxh3_64(name).to_le_bytes());
    fact[10..18].copy_from_slice(&who.node.to_le_bytes());
    fact[18..].copy_from_slice(&who.client.to_le_bytes());
    xxh3_128(&fact)
}
