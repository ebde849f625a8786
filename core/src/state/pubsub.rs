//! The subscriptions of the whole cluster, and the messages that the running request has published.
//!
//! Subscriptions are replicated: SUBSCRIBE and its variants go through the log. Every replica
//! therefore counts the same receivers for a message, and delivers it to its own clients. A node's
//! subscriptions end when it restarts or its session expires. Messages, including keyspace
//! notifications, are recorded in the undo list, so a request that is rolled back sends none.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::num::NonZeroU32;
use core::ops::{Range, RangeInclusive};

use super::State;
use super::local::observed_messages::ObservedMessage;
use super::memory::notification_bytes_max;
use super::notify::{can_match_notification, charge_matching};
use super::tables::feeds::{feed_message, has_feeds};
use super::undo::Undo;
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::DUE_WORK_MAX;
use crate::base::glob;
use crate::base::key_hash::slot_of;
use crate::base::reply::Reply;
use crate::base::xxh3::{xxh3_64, xxh3_128};

/// The limit on the total bytes of all subscriptions.
const SUBSCRIPTIONS_BYTES_MAX: usize = 256 << 20;
/// The bytes that each subscription counts against the size limit, excluding its name.
const SUBSCRIPTION_BYTES: usize = 96;
/// The estimated memory usage of a subscription, excluding the two copies of its name. The estimate
/// includes the undo record and the confirmation for a later UNSUBSCRIBE, so that unsubscribing
/// never needs additional memory.
pub(crate) const SUBSCRIPTION_MEMORY_BYTES: usize = 768;
/// The estimated bytes of a message awaiting delivery, and of each of its receivers.
const MESSAGE_BYTES: usize = 384;
const RECEIVER_BYTES: usize = 96;
/// The maximum bytes of messages that one command, such as a script, may publish. The first message
/// is always allowed.
const PUBLISHED_BYTES_MAX: usize = 64 << 20;

/// The type of a Pub/Sub subscription.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SubscriptionKind {
    /// A channel (SUBSCRIBE).
    Channel,
    /// A glob pattern for channel names (PSUBSCRIBE).
    Pattern,
    /// A shard channel (SSUBSCRIBE).
    Shard,
}

impl SubscriptionKind {
    /// All kinds, in discriminant order.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];
}

/// A subscribed client, identified by its node and its client id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Subscriber {
    /// The gateway's node id.
    pub node: u64,
    /// The client's id on that node.
    pub client: u64,
}

impl Subscriber {
    /// The range of all clients of a node.
    const fn all_of(node: u64) -> RangeInclusive<Self> {
        Self { node, client: 0 }..=Self { node, client: u64::MAX }
    }
}

/// A message that this node passes on once its request has committed.
#[derive(Debug)]
pub(crate) enum Delivery {
    /// A message for the clients of one node. There may be many deliveries of one message, so they
    /// share its channel and payload.
    Subscribed {
        node: u64,
        clients: Vec<u64>,
        published: Arc<PublishedMessage>,
        /// The matching pattern, for a pattern subscription.
        pattern: Option<Arc<[u8]>>,
    },
    /// A message for the subscriptions that are not in the log yet.
    Observed(ObservedMessage),
    /// A message for the nodes of the other shards.
    Forwarded(Arc<PublishedMessage>),
}

/// Builds the push message for the subscribers of a channel, or of a `pattern` that matches it.
pub(crate) fn push_message<'a>(
    is_shard: bool,
    pattern: Option<&'a [u8]>,
    channel: &'a [u8],
    payload: &'a [u8],
) -> Reply<'a> {
    let message_type = if is_shard { &b"smessage"[..] } else { b"message" };
    let (channel, payload) = (Reply::bulk(channel), Reply::bulk(payload));
    Reply::Push(match pattern {
        Some(pattern) => vec![Reply::bulk(b"pmessage"), Reply::bulk(pattern), channel, payload],
        None => vec![Reply::bulk(message_type), channel, payload],
    })
}

/// How many subscriptions a client has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SubscriptionCounts {
    /// The number of channel subscriptions.
    pub channels: usize,
    /// The number of pattern subscriptions.
    pub patterns: usize,
    /// The number of shard channel subscriptions.
    pub shards: usize,
}

impl SubscriptionCounts {
    /// Returns whether the client has no subscriptions.
    pub const fn is_empty(self) -> bool {
        self.channels + self.patterns + self.shards == 0
    }
}

/// A subscription change that [`Subscriptions::undo`] can revert.
#[derive(Debug)]
pub(crate) enum SubscriptionChange {
    Added(SubscriptionKind, Arc<[u8]>, Subscriber),
    Removed(SubscriptionKind, Arc<[u8]>, Subscriber),
}

impl SubscriptionChange {
    /// Returns the estimated bytes that this record retains until the request ends.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Removed(_, name, _) => name.len(),
            Self::Added(..) => 0,
        }
    }
}

/// A change to the pending messages that [`PendingMessages::undo`] can revert.
#[derive(Clone, Copy, Debug)]
pub(super) enum MessageUndo {
    /// A message sent with PUBLISH, and its estimated size in bytes.
    Published(usize),
    /// A keyspace notification, with its estimated bytes.
    Notification(usize),
    /// A subscriber has missed its first keyspace notification.
    Missed(Subscriber),
}

/// A message that has been published but not delivered yet.
#[derive(Debug)]
pub struct PublishedMessage {
    is_shard: bool,
    channel: Box<[u8]>,
    payload: Box<[u8]>,
    /// The gateway that sends the message to the other shards, if any. Node ids fit in 32 bits.
    forwarded_by: Option<NonZeroU32>,
}

impl PublishedMessage {
    /// Copies a message. `is_shard` is set for SPUBLISH.
    pub fn new(is_shard: bool, channel: &[u8], payload: &[u8]) -> Self {
        Self { is_shard, channel: channel.into(), payload: payload.into(), forwarded_by: None }
    }

    /// Returns the kind of subscription that names the message's channel.
    pub const fn kind(&self) -> SubscriptionKind {
        if self.is_shard { SubscriptionKind::Shard } else { SubscriptionKind::Channel }
    }

    /// Returns the channel that the message was published to.
    pub fn channel(&self) -> &[u8] {
        &self.channel
    }

    /// Returns the content of the message.
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// Returns the push message for a subscriber of the channel, or of a matching `pattern`.
    pub fn to_reply<'a>(&'a self, pattern: Option<&'a [u8]>) -> Reply<'a> {
        push_message(self.is_shard, pattern, &self.channel, &self.payload)
    }
}

type SubscribersByName = BTreeMap<Arc<[u8]>, BTreeSet<Subscriber>>;

/// All subscriptions of the cluster.
#[derive(Debug, Default)]
pub struct Subscriptions {
    /// For each kind, maps each name to its subscribers. The sets are never empty.
    names: [SubscribersByName; 3],
    /// For each subscribed client, the names that it subscribes to, by kind.
    clients: BTreeMap<Subscriber, [BTreeSet<Arc<[u8]>>; 3]>,
    /// The number of `clients` of each node.
    clients_by_node: BTreeMap<u64, usize>,
    bytes: usize,
    digest: u128,
    /// The number of subscriptions of all kinds.
    count: usize,
}

/// The running request's messages that have not been delivered yet.
#[derive(Debug, Default)]
pub(crate) struct PendingMessages {
    /// The messages that have not been routed to their receivers.
    published: Vec<PublishedMessage>,
    routed: Vec<Delivery>,
    published_bytes: usize,
    /// Estimated bytes of the request's keyspace notifications.
    notification_bytes: usize,
    /// Subscribers that have missed a keyspace notification of the request. They are disconnected.
    missed: BTreeSet<Subscriber>,
}

impl PendingMessages {
    fn push(&mut self, message: PublishedMessage) {
        self.published_bytes += message.channel.len() + message.payload.len();
        self.published.push(message);
    }

    pub(super) fn undo(&mut self, queued: MessageUndo) {
        match queued {
            MessageUndo::Missed(subscriber) => {
                self.missed.remove(&subscriber);
                return;
            }
            MessageUndo::Notification(bytes) => self.notification_bytes -= bytes,
            MessageUndo::Published(_) => {}
        }
        // The messages of a transaction's earlier commands have already been taken.
        if let Some(last) = self.published.pop() {
            self.published_bytes -= last.channel.len() + last.payload.len();
        }
    }

    /// Ends a request.
    pub(super) const fn commit(&mut self) {
        self.notification_bytes = 0;
    }

    /// Returns whether [`Self::take_routed`] would return anything.
    pub(super) fn has_routed(&self) -> bool {
        !self.routed.is_empty() || !self.missed.is_empty()
    }

    pub(super) const fn routed_count(&self) -> usize {
        self.routed.len()
    }

    pub(super) fn truncate_routed(&mut self, count: usize) {
        self.routed.truncate(count);
    }

    /// Takes the routed messages, and the subscribers that have missed a keyspace notification.
    pub(crate) fn take_routed(&mut self) -> (Vec<Delivery>, BTreeSet<Subscriber>) {
        (core::mem::take(&mut self.routed), core::mem::take(&mut self.missed))
    }
}

impl Subscriptions {
    /// Adds a subscription. Returns `None` if it already exists.
    pub(crate) fn add(
        &mut self,
        kind: SubscriptionKind,
        name: &[u8],
        subscriber: Subscriber,
    ) -> Option<SubscriptionChange> {
        let names = &mut self.names[kind as usize];
        let name = match names.get_key_value(name) {
            Some((_, all)) if all.contains(&subscriber) => return None,
            Some((existing, _)) => Arc::clone(existing),
            None => Arc::from(name),
        };
        names.entry(Arc::clone(&name)).or_default().insert(subscriber);
        let client_names = self.clients.entry(subscriber).or_insert_with(|| {
            *self.clients_by_node.entry(subscriber.node).or_default() += 1;
            Default::default()
        });
        client_names[kind as usize].insert(Arc::clone(&name));
        self.bytes += cost(&name);
        self.count += 1;
        self.digest = self.digest.wrapping_add(digest_term(kind, &name, subscriber));
        Some(SubscriptionChange::Added(kind, name, subscriber))
    }

    /// Removes a subscription. Returns `None` if it does not exist.
    pub(crate) fn remove(
        &mut self,
        kind: SubscriptionKind,
        name: &[u8],
        subscriber: Subscriber,
    ) -> Option<SubscriptionChange> {
        let names = &mut self.names[kind as usize];
        let (existing, _) = names.get_key_value(name)?;
        let name = Arc::clone(existing);
        let all = names.get_mut(&name)?;
        if !all.remove(&subscriber) {
            return None;
        }
        if all.is_empty() {
            names.remove(&name);
        }
        if let Some(client_names) = self.clients.get_mut(&subscriber) {
            client_names[kind as usize].remove(&name);
            if client_names.iter().all(BTreeSet::is_empty) {
                self.clients.remove(&subscriber);
                self.clients_by_node.entry(subscriber.node).and_modify(|count| *count -= 1);
            }
        }
        self.bytes -= cost(&name);
        self.count -= 1;
        self.digest = self.digest.wrapping_sub(digest_term(kind, &name, subscriber));
        Some(SubscriptionChange::Removed(kind, name, subscriber))
    }

    /// Returns how many clients of a node have subscriptions.
    pub fn subscriber_count(&self, node: u64) -> usize {
        self.clients_by_node.get(&node).copied().unwrap_or(0)
    }

    /// Removes all subscriptions of a node's clients, and returns those clients.
    pub(super) fn remove_node(&mut self, node: u64) -> Vec<Subscriber> {
        let clients = self.clients.range(Subscriber::all_of(node));
        let removed: Vec<Subscriber> = clients.map(|(subscriber, _)| *subscriber).collect();
        for subscriber in &removed {
            for kind in SubscriptionKind::ALL {
                for name in self.names_of(kind, *subscriber) {
                    self.remove(kind, &name, *subscriber);
                }
            }
        }
        removed
    }

    /// Estimated bytes of all subscriptions.
    pub(crate) const fn used_bytes(&self) -> usize {
        2 * self.bytes + self.count * (SUBSCRIPTION_MEMORY_BYTES - 2 * SUBSCRIPTION_BYTES)
    }

    pub(super) fn undo(&mut self, change: SubscriptionChange) {
        let inverse = match change {
            SubscriptionChange::Added(kind, name, subscriber) => {
                self.remove(kind, &name, subscriber)
            }
            SubscriptionChange::Removed(kind, name, client) => self.add(kind, &name, client),
        };
        assert!(inverse.is_some(), "subscription changes are undone in reverse order");
    }

    /// Returns the subscribers of `channel` itself, and then each matching pattern with its
    /// subscribers.
    pub(crate) fn routes<'a>(
        &'a self,
        is_shard: bool,
        channel: &'a [u8],
    ) -> impl Iterator<Item = (Option<&'a Arc<[u8]>>, &'a BTreeSet<Subscriber>)> {
        let kind = if is_shard { SubscriptionKind::Shard } else { SubscriptionKind::Channel };
        let named = self.names[kind as usize].get(channel).map(|all| (None, all));
        let matched = (!is_shard).then(|| self.matching(channel)).into_iter().flatten();
        named.into_iter().chain(matched.map(|(pattern, all)| (Some(pattern), all)))
    }

    fn matching<'a>(
        &'a self,
        channel: &'a [u8],
    ) -> impl Iterator<Item = (&'a Arc<[u8]>, &'a BTreeSet<Subscriber>)> {
        let patterns = self.names[SubscriptionKind::Pattern as usize].iter();
        patterns.filter(move |(pattern, _)| glob::matches(pattern, channel))
    }

    /// Returns the channel and the subscriber of each subscription to a shard channel in `slots`.
    pub fn in_slots(&self, slots: &Range<u16>) -> Vec<(Arc<[u8]>, Subscriber)> {
        let channels = self.names[SubscriptionKind::Shard as usize].iter();
        let wanted = channels.filter(|(name, _)| slots.contains(&slot_of(name)));
        wanted.flat_map(|(name, all)| all.iter().map(|it| (Arc::clone(name), *it))).collect()
    }

    /// Iterates over the subscribed patterns in sorted order.
    pub(super) fn patterns(&self) -> impl Iterator<Item = &Arc<[u8]>> {
        self.names[SubscriptionKind::Pattern as usize].keys()
    }

    /// Returns the number of distinct subscribed names of a kind.
    pub fn count(&self, kind: SubscriptionKind) -> usize {
        self.names[kind as usize].len()
    }

    /// Returns the names that a client subscribes to, in sorted order.
    pub fn names_of(&self, kind: SubscriptionKind, subscriber: Subscriber) -> Vec<Arc<[u8]>> {
        let client_names = self
            .clients
            .get(&subscriber)
            .map(|names| names[kind as usize].iter().cloned().collect());
        client_names.unwrap_or_default()
    }

    /// Returns a client's number of subscriptions of each kind.
    pub fn counts_of(&self, subscriber: Subscriber) -> SubscriptionCounts {
        let client_names = self.clients.get(&subscriber);
        client_names.map_or_else(SubscriptionCounts::default, |[channels, patterns, shards]| {
            SubscriptionCounts {
                channels: channels.len(),
                patterns: patterns.len(),
                shards: shards.len(),
            }
        })
    }

    /// Returns whether subscriptions to these names fit within the size limit.
    pub(crate) fn has_capacity(&self, names: &[&[u8]]) -> bool {
        let needed: usize = names.iter().map(|name| cost(name)).sum();
        self.bytes + needed <= SUBSCRIPTIONS_BYTES_MAX
    }

    /// Returns the contribution to the state digest: the sum of one term per subscription.
    pub(crate) const fn digest(&self) -> u128 {
        self.digest
    }

    /// Returns all subscriptions in chunks. Each chunk covers one name and at most `count` clients.
    pub(crate) fn chunks(&self, count: usize) -> Vec<SubscriptionChunk> {
        let mut chunks = Vec::new();
        for kind in SubscriptionKind::ALL {
            for (name, all) in &self.names[kind as usize] {
                let all: Vec<Subscriber> = all.iter().copied().collect();
                chunks.extend(all.chunks(count.max(1)).map(|subscribers| SubscriptionChunk {
                    kind,
                    name: Arc::clone(name),
                    subscribers: subscribers.to_vec(),
                }));
            }
        }
        chunks
    }

    /// Returns whether a client is subscribed to a channel or pattern.
    pub fn is_subscribed(
        &self,
        subscriber: Subscriber,
        kind: SubscriptionKind,
        name: &[u8],
    ) -> bool {
        self.names[kind as usize].get(name).is_some_and(|all| all.contains(&subscriber))
    }
}

/// A subset of one name's subscribers, as stored in a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SubscriptionChunk {
    pub(crate) kind: SubscriptionKind,
    pub(crate) name: Arc<[u8]>,
    pub(crate) subscribers: Vec<Subscriber>,
}

/// Builds the delivery for the subscribers on `node`, or returns `None` if it has none.
fn delivery(
    node: u64,
    all: &BTreeSet<Subscriber>,
    published: &Arc<PublishedMessage>,
    pattern: Option<&Arc<[u8]>>,
) -> Option<Delivery> {
    let clients: Vec<u64> = all.range(Subscriber::all_of(node)).map(|it| it.client).collect();
    let (published, pattern) = (Arc::clone(published), pattern.cloned());
    (!clients.is_empty()).then_some(Delivery::Subscribed { node, clients, published, pattern })
}

pub(super) const fn message_bytes(length: usize, receivers: usize) -> usize {
    MESSAGE_BYTES + length + receivers * RECEIVER_BYTES
}

fn cost(name: &[u8]) -> usize {
    name.len() + SUBSCRIPTION_BYTES
}

fn digest_term(kind: SubscriptionKind, name: &[u8], subscriber: Subscriber) -> u128 {
    let mut encoded = [0; 26];
    (encoded[0], encoded[1]) = (3, kind as u8); // tags 1 and 2 are used by `digest`
    encoded[2..10].copy_from_slice(&xxh3_64(name).to_le_bytes());
    encoded[10..18].copy_from_slice(&subscriber.node.to_le_bytes());
    encoded[18..].copy_from_slice(&subscriber.client.to_le_bytes());
    xxh3_128(&encoded)
}

/// Returns the number of subscribers to a name, without those on unreachable nodes.
pub(crate) fn reachable_subscribers(state: &State, kind: SubscriptionKind, name: &[u8]) -> usize {
    state.subscriptions.names[kind as usize].get(name).map_or(0, |all| count_reachable(state, all))
}

/// Iterates over the subscribed names of a kind in sorted order, each with the number of its
/// subscribers on reachable nodes.
pub(crate) fn subscribed(
    state: &State,
    kind: SubscriptionKind,
) -> impl Iterator<Item = (&[u8], usize)> {
    let names = state.subscriptions.names[kind as usize].iter();
    names.map(|(name, all)| (&**name, count_reachable(state, all)))
}

/// The subscribers of an unreachable node get their messages if the node returns. They are not
/// counted, because a publisher may wait for an answer from each subscriber.
fn count_reachable(state: &State, all: &BTreeSet<Subscriber>) -> usize {
    let on_node = |node| all.range(Subscriber::all_of(node));
    let unreachable = state.gateways.unreachable().flat_map(on_node).count();
    state.work().visit(unreachable);
    all.len() - unreachable
}

/// Returns the number of subscriptions that match a channel, and how many of them are on
/// reachable nodes.
fn count_receivers(state: &State, is_shard: bool, channel: &[u8]) -> (usize, usize) {
    let (mut total, mut reachable) = (0, 0);
    for (pattern, all) in state.subscriptions.routes(is_shard, channel) {
        total += all.len();
        if pattern.is_none() || !is_injected(Canary::PatternsUncounted) {
            reachable += count_reachable(state, all);
        }
    }
    (total, reachable)
}

/// Queues a message, and returns the number of its reachable receivers. A client counts once
/// for the channel, and once for each matching pattern. Returns `None` if the command has
/// exceeded its limit on published bytes. `forwarded_by` is the gateway that sends the message to
/// the other shards.
pub(crate) fn publish(
    state: &mut State,
    is_shard: bool,
    (channel, payload): (&[u8], &[u8]),
    forwarded_by: Option<u64>,
) -> Option<usize> {
    let (receivers, reachable) = count_receivers(state, is_shard, channel);
    let position = state.request.messages.published.len();
    charge_matching(state, channel);
    if receivers > 0 || forwarded_by.is_some() {
        let (messages, bytes) = (&mut state.request.messages, channel.len() + payload.len());
        if !messages.published.is_empty() && messages.published_bytes + bytes > PUBLISHED_BYTES_MAX
        {
            return None;
        }
        let forwarded_by = forwarded_by.and_then(|node| NonZeroU32::new(node as u32));
        let message = PublishedMessage::new(is_shard, channel, payload);
        messages.push(PublishedMessage { forwarded_by, ..message });
        state.push_undo(Undo::Message(MessageUndo::Published(message_bytes(bytes, receivers))));
    }
    if has_feeds(state) {
        feed_message(state, channel, payload);
    }
    state.local.messages.record(position, is_shard, channel, payload);
    state.work().visit(reachable);
    Some(reachable)
}

/// Queues a keyspace notification. If it would push the request's notifications over their
/// limit, this notification and all later ones are dropped, and their receivers are marked as
/// having missed a message. If matching the channel would take too long, it is dropped too, and
/// the expensive patterns count as matches.
pub(super) fn publish_notification(state: &mut State, channel: &[u8], payload: &[u8]) {
    state.local.messages.record(state.request.messages.published.len(), false, channel, payload);
    if !can_match_notification(state, channel) {
        let share = DUE_WORK_MAX as usize / state.subscriptions.count(SubscriptionKind::Pattern);
        state.work().add_bytes(DUE_WORK_MAX as usize);
        return drop_notification(state, channel, |pattern| {
            glob::work(pattern, channel.len()) > share || glob::matches(pattern, channel)
        });
    }
    let (receivers, _) = count_receivers(state, false, channel);
    charge_matching(state, channel);
    state.work().visit(receivers);
    if receivers == 0 {
        return;
    }
    let bytes = message_bytes(channel.len() + payload.len(), receivers);
    let bytes_max = notification_bytes_max(state);
    let messages = &mut state.request.messages;
    if messages.missed.is_empty() && messages.notification_bytes + bytes <= bytes_max {
        messages.notification_bytes += bytes;
        messages.push(PublishedMessage::new(false, channel, payload));
        return state.push_undo(Undo::Message(MessageUndo::Notification(bytes)));
    }
    drop_notification(state, channel, |pattern| glob::matches(pattern, channel));
}

/// Records a missed message for the subscribers of `channel` and of the patterns that `is_match`
/// accepts.
fn drop_notification(state: &mut State, channel: &[u8], is_match: impl Fn(&[u8]) -> bool) {
    let [channels, patterns, _] = &state.subscriptions.names;
    let matched = patterns.iter().filter(|(pattern, _)| is_match(pattern)).map(|(_, all)| all);
    let all = channels.get(channel).into_iter().chain(matched).flatten();
    let all = all.inspect(|_| state.work().visit(1)).copied();
    let new: BTreeSet<_> = all.filter(|it| !state.request.messages.missed.contains(it)).collect();
    for subscriber in new {
        state.request.messages.missed.insert(subscriber);
        state.push_undo(Undo::Message(MessageUndo::Missed(subscriber)));
    }
}

/// Returns whether there are messages for [`route_messages`].
pub(crate) fn has_published(state: &State) -> bool {
    !state.request.messages.published.is_empty() || state.local.messages.len() > 0
}

/// Routes the queued messages to the currently subscribed clients on `nodes`.
pub(crate) fn route_messages(state: &mut State, nodes: &[u64]) {
    let mut into = core::mem::take(&mut state.request.messages.routed);
    state.request.messages.published_bytes = 0;
    let mut observed = state.local.messages.take().into_iter().peekable();
    for (position, message) in (0..).zip(core::mem::take(&mut state.request.messages.published)) {
        while let Some((_, earlier)) = observed.next_if(|(at, _)| *at <= position) {
            into.push(Delivery::Observed(earlier));
        }
        let message = Arc::new(message);
        if message.forwarded_by.is_some_and(|node| {
            nodes.contains(&node.get().into()) || is_injected(Canary::MessageForwardedByAll)
        }) {
            into.push(Delivery::Forwarded(Arc::clone(&message)));
        }
        for node in nodes {
            for (pattern, all) in state.subscriptions.routes(message.is_shard, &message.channel) {
                into.extend(delivery(*node, all, &message, pattern));
            }
        }
    }
    into.extend(observed.map(|(_, message)| Delivery::Observed(message)));
    state.request.messages.routed = into;
}
