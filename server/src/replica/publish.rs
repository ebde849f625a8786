//! Publishes messages without a log entry, on a node that has no peers.
//!
//! Such a PUBLISH waits in its reply slot for the earlier commands of its connection. It also waits
//! for other connections' in-flight subscriptions to its channel, because many libraries publish
//! without waiting for the confirmation. Later writes are proposed without delay, so a pipeline still
//! shares one sync. They cannot overtake the message, because it is sent between two requests of the
//! entry that it was waiting for.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::acl::AclRequest;
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::INTERNAL_CLIENT;
use steadfast_core::spec::{CommandSpec, Flags};
use steadfast_core::state::State;
use steadfast_core::state::pubsub::{Subscriber, SubscriptionKind};
use steadfast_core::txn::Handler;

use super::Replica;
use super::early_messages::EarlyMessages;
use crate::client::{Client, Clients, ReplySlot, ReplyTo, WaitingRead};
use crate::env::Env;
use crate::frontend::Frontend;
use crate::resp::Protocol;
use crate::stats::Activity;

/// A PUBLISH is compared with this many in-flight subscriptions, and waits for all older ones.
const COMPARED_SUBSCRIPTIONS_MAX: usize = 64;
/// A subscription to a longer channel name delays all messages, so that the name is not copied.
const COMPARED_CHANNEL_BYTES_MAX: usize = 256;

/// A request that adds subscriptions and has not been applied yet.
struct InflightSubscription {
    request: ReplyTo,
    /// The only channel of the request, or `None` if it may affect any channel.
    channel: Option<Box<[u8]>>,
    publishes: Vec<ReplyTo>,
}

impl InflightSubscription {
    fn has_ended(&self) -> bool {
        let ReplyTo { client, ticket } = &self.request;
        let mut replies = client.replies.borrow_mut();
        client.is_closed() || !replies.is_pending(*ticket) || replies.is_executing()
    }
}

/// Tracks when the waiting PUBLISH commands can run.
#[derive(Default)]
pub(super) struct WaitingPublishes {
    /// In log order.
    subscriptions: VecDeque<InflightSubscription>,
    /// The client that got the last reply, if its next command is a PUBLISH.
    next: Option<Rc<Client>>,
    /// The last request that may define a feed. Messages go through the log while it is in flight.
    feed_change: Option<ReplyTo>,
}

impl WaitingPublishes {
    /// Records that `client` got the reply to the request that is being applied.
    #[inline]
    pub(super) fn record_reply(&mut self, client: &Rc<Client>) {
        if client.replies.borrow().has_publish_at_head() {
            self.next = Some(Rc::clone(client));
        }
    }

    /// Returns whether [`Self::run`] has nothing to check.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.next.is_none() && self.subscriptions.is_empty()
    }

    /// Runs the commands that have nothing left to wait for.
    pub(super) fn run(&mut self, publisher: &mut Publisher<'_>) {
        while self.subscriptions.front().is_some_and(InflightSubscription::has_ended)
            && let Some(ended) = self.subscriptions.pop_front()
        {
            for ReplyTo { client, ticket } in ended.publishes {
                client.replies.borrow_mut().confirm_read(ticket, 0);
                publisher.run_waiting(&client);
                publisher.clients.mark_ready(&client); // a read may follow
            }
        }
        if let Some(client) = self.next.take() {
            publisher.run_waiting(&client);
        }
    }

    /// Returns the last in-flight request that may subscribe to `channel`.
    fn subscription_to(&mut self, channel: &[u8]) -> Option<&mut InflightSubscription> {
        self.subscriptions.iter_mut().rev().enumerate().find_map(|(compared, it)| {
            let may_match = compared == COMPARED_SUBSCRIPTIONS_MAX
                || it.channel.as_deref().is_none_or(|name| name == channel);
            may_match.then_some(it)
        })
    }
}

/// The parts of a node that are needed to send a message.
pub(super) struct Publisher<'a> {
    pub(super) machine: &'a State,
    pub(super) node: u64,
    pub(super) env: &'a Env,
    pub(super) clients: &'a Clients,
    pub(super) activity: &'a mut Activity,
    pub(super) early_messages: &'a mut EarlyMessages,
}

impl Publisher<'_> {
    /// Passes the command's reply to `reply`, and then sends its message.
    fn publish(
        &mut self,
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
        now: Duration,
        reply: impl FnOnce(Reply<'static>),
    ) {
        // Only a shard channel is declared as a key.
        self.send(!spec.keys.is_none(), (argv[1], argv[2]), now, reply);
    }

    /// Passes the number of receivers to `reply`, and then sends a message to this node's subscribers.
    fn send(
        &mut self,
        is_shard: bool,
        (channel, payload): (&[u8], &[u8]),
        now: Duration,
        reply: impl FnOnce(Reply<'static>),
    ) {
        let routes = match self.machine.route_message(is_shard, channel, payload) {
            Ok(routes) => routes,
            Err(error) => return reply(Reply::Error(error)),
        };
        // The state still lists closed connections until their departure is applied.
        let is_connected =
            |it: &&Subscriber| it.node == self.node && self.clients.get(it.client).is_some();
        let receivers = routes.iter().flat_map(|(_, all)| *all).filter(is_connected).count();
        reply(Reply::Int(receivers as i64));
        let mut send = message_sender(self.env, self.clients, now);
        for (message, subscribers) in &routes {
            for subscriber in subscribers.iter().filter(is_connected) {
                self.early_messages.deliver(subscriber.client, message, &mut send);
            }
        }
    }

    /// Runs the PUBLISH commands at the head of a client's reply queue.
    fn run_waiting(&mut self, client: &Rc<Client>) {
        loop {
            let Some((ticket, waiting)) = client.replies.borrow_mut().take_head_publish() else {
                return;
            };
            let (argv, began, mut error) = (waiting.command.first(), self.env.now(), None);
            let spec = waiting.route.spec().expect("PUBLISH is not node-local");
            let mut send = |reply: Reply<'static>| {
                ReplyTo::new(client, ticket).fill(&reply);
                if let Reply::Error(failure) = reply {
                    error = Some(failure);
                }
            };
            // The user may have lost the permission while the command waited.
            let (name, request) = (waiting.login.name(), AclRequest::new(spec, &argv));
            match self.machine.users().check(name, &request) {
                Err(denied) if client.id != INTERNAL_CLIENT => {
                    send(Reply::Error(request.error(name, denied)));
                }
                _ => self.publish(spec, &argv, began, send),
            }
            let command = (spec, &argv[..], waiting.settings.db);
            self.activity.record_read(self.env, client, command, began, error.as_ref());
        }
    }
}

impl Replica {
    fn publisher<'a>(
        &'a mut self,
        front: &'a mut Frontend,
    ) -> (Publisher<'a>, &'a mut WaitingPublishes) {
        let (node, Self { machine, early_messages, publishes, .. }) = (self.node_id(), self);
        let Frontend { env, clients, stats, .. } = front;
        let activity = &mut stats.activity;
        (Publisher { machine, node, env, clients, activity, early_messages }, publishes)
    }

    /// Returns whether all subscribers are on this node.
    #[inline]
    fn publishes_locally(&self) -> bool {
        self.status().is_only_member() && self.machine.shard().is_none()
    }

    /// Sends a message that was published on another shard to this node's subscribers.
    pub(crate) fn deliver_from_other_shard(
        &mut self,
        front: &mut Frontend,
        channel: &[u8],
        payload: &[u8],
    ) {
        let now = front.env.now();
        self.publisher(front).0.send(false, (channel, payload), now, drop);
    }

    /// Returns whether a command publishes a message and needs no log entry, unless it is in a
    /// transaction or was sent with ONCE.
    #[inline]
    pub(crate) fn is_local_publish(&self, flags: Flags, argv: &[&[u8]]) -> bool {
        flags.contains(Flags::PUBLISHES)
            && self.publishes_locally()
            && !self.is_restoring()
            && !self.machine.has_feed_for(argv[1])
            && !self
                .publishes
                .feed_change
                .as_ref()
                .is_some_and(|to| to.client.replies.borrow_mut().is_pending(to.ticket))
    }

    /// Runs a command for which [`Self::is_local_publish`] is true. If the command has to wait, calls
    /// `copy` and queues the result.
    pub(crate) fn publish(
        &mut self,
        front: &mut Frontend,
        client: &Rc<Client>,
        protocol: Protocol,
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
        copy: impl FnOnce() -> WaitingRead,
    ) {
        let subscription = self.publishes.subscription_to(argv[1]);
        if subscription.is_none() && client.replies.borrow().is_empty()
            || is_injected(Canary::PublishOvertakes)
        {
            front.stats.activity.restart_timer_if_stale(&front.env);
            let now = front.stats.activity.began();
            let reply = |reply| client.replies.borrow_mut().reply(protocol, &reply);
            return self.publisher(front).0.publish(spec, argv, now, reply);
        }
        front.stats.activity.leave_untimed(); // the command is timed when it runs
        let waiting = copy();
        waiting.index.set(subscription.is_none().then_some(0));
        let ticket = client.replies.borrow_mut().reserve(ReplySlot::Read(Rc::new(waiting)));
        if let Some(subscription) = subscription {
            subscription.publishes.push(ReplyTo::new(client, ticket));
        }
    }

    /// Keeps later messages from overtaking a proposed request that decides where they go. `flags`
    /// are those of all its commands, and `argv` is empty for a transaction.
    #[inline]
    pub(crate) fn order_publishes_after(
        &mut self,
        client: &Rc<Client>,
        ticket: u64,
        flags: Flags,
        argv: &[&[u8]],
    ) {
        if !flags.intersects(Flags::SUBSCRIBES | Flags::ADMIN) || !self.publishes_locally() {
            return;
        }
        if flags.contains(Flags::ADMIN) {
            client.replies.borrow_mut().stall(); // the request may change where messages go
            if flags.contains(Flags::DEFINES_FEED) {
                self.publishes.feed_change = Some(ReplyTo::new(client, ticket));
            }
        }
        if flags.contains(Flags::SUBSCRIBES) {
            let channel = match argv {
                _ if flags.contains(Flags::CHANNEL_PATTERNS) => None,
                [_, name] if name.len() <= COMPARED_CHANNEL_BYTES_MAX => Some((*name).into()),
                _ => None,
            };
            let (request, publishes) = (ReplyTo::new(client, ticket), Vec::new());
            self.publishes.subscriptions.push_back(InflightSubscription {
                request,
                channel,
                publishes,
            });
        }
    }

    /// Runs the PUBLISH commands at the head of a client's reply queue. Returns false if none can run.
    pub(crate) fn run_publishes(&mut self, front: &mut Frontend, client: &Rc<Client>) -> bool {
        let can_run = client.replies.borrow().has_publish_at_head();
        if can_run {
            self.publisher(front).0.run_waiting(client);
        }
        can_run
    }

    /// Runs the PUBLISH commands that were waiting for a subscription which has ended outside an
    /// entry, for example by timing out.
    pub(crate) fn release_publishes(&mut self, front: &mut Frontend) {
        let (mut publisher, publishes) = self.publisher(front);
        publishes.run(&mut publisher);
    }

    /// Starts to hold messages for a proposed command, if it subscribes. `request` is the client's
    /// id and the command's ticket.
    pub(crate) fn await_confirmation(
        &mut self,
        request: (u64, u64),
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
    ) {
        if !spec.flags.contains(Flags::SUBSCRIBES) {
            return;
        }
        let kind = if spec.flags.contains(Flags::CHANNEL_PATTERNS) {
            SubscriptionKind::Pattern
        } else if spec.keys.is_none() {
            SubscriptionKind::Channel
        } else {
            SubscriptionKind::Shard
        };
        self.early_messages.add_request(request, kind, &argv[1..]);
    }

    /// Stops holding messages for the requests that have failed without being applied, and for
    /// closed connections.
    pub(crate) fn forget_failed_subscriptions(&mut self, env: &Env, clients: &Clients) {
        let failed = self.early_messages.requests().filter(|(id, ticket)| {
            clients.get(*id).is_none_or(|client| !client.replies.borrow_mut().is_pending(*ticket))
        });
        for request in failed.collect::<Vec<_>>() {
            let send = &mut message_sender(env, clients, env.now());
            self.early_messages.after_reply(request, false, send);
        }
    }

    /// Drops the early messages, because a snapshot has replaced the entries that follow them.
    pub(crate) fn drop_early_messages(&mut self, env: &Env, clients: &Clients) {
        self.early_messages.drop_early(&mut message_sender(env, clients, env.now()));
    }
}

/// Returns a function that sends a message to the client with a given id, if it is connected.
pub(super) fn message_sender<'a>(
    env: &Env,
    clients: &'a Clients,
    now: Duration,
) -> impl FnMut(u64, &Reply<'_>) + use<'a> {
    let limit = env.config().output_limits.pubsub;
    move |id, message| {
        if let Some(client) = clients.get(id) {
            let protocol = client.session.borrow().protocol;
            client.replies.borrow_mut().push(protocol, message, limit, now);
        }
    }
}
