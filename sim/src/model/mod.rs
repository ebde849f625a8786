//! An independent model that replays the committed log against a simple map.
//!
//! It was written without reference to the server's command code, and supports only the commands
//! that the workloads send. The replies that clients received must match the replies that the model
//! computes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::entry::{self, BatchPart, Op, RequestBody, UnblockMode};
use steadfast_core::machine::control::Control;
use steadfast_core::machine::request_number;
use steadfast_core::shard::SlotSet;

use reference::Reference;

use crate::history::ConnectionId;
use crate::history::value::{Argv, Value, range, readable_argv, slices};

mod blocking;
mod channels;
mod command;
mod departures;
mod eviction;
mod fair_locks;
mod feeds;
pub mod fields;
mod keys;
pub mod lists;
mod moves;
mod once;
mod pops;
mod reference;
mod reliable_queues;
pub mod scripts;
pub mod search;
mod shard;
mod streams;

pub use blocking::block_timeout_ms;
pub use channels::is_disconnect;
pub use fair_locks::is_expected_reply;
pub use moves::{BatchData, MoveInputs, slot_of_item};
pub use pops::SET_ASIDE_SUFFIX;

/// The range of log time, in milliseconds, in which a read ran according to bounded clocks.
#[derive(Debug, Clone, Copy)]
pub struct TimeWindow {
    /// The lower bound. A key that expired before this time must be absent.
    pub from_ms: u64,
    /// The upper bound. When the read returned, no clock was past this time.
    pub to_ms: u64,
}

/// The key with which a run finally checks that each node serves requests. It may be evicted.
pub const PROBE_KEY: &[u8] = b"asked";
/// The prefix of the keys that `evict-protect-keys` protects in the `full-cache` scenario.
pub const PROTECTED_PREFIX: &[u8] = b"protected:";

/// One version of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// The value.
    pub value: Vec<u8>,
    /// The log time at which the key expires, in milliseconds.
    pub deadline: Option<u64>,
}

/// A position in the log, as `(entry index, request number)`. Requests are numbered across the
/// whole log.
pub type Position = (u64, u64);

/// A logged request that passed the sequence check.
#[derive(Debug, Clone)]
pub struct ExecutedRequest {
    /// The position of the request in the log.
    pub at: Position,
    /// The node id of the gateway.
    pub node: u64,
    /// The incarnation of the gateway.
    pub incarnation: u64,
    /// The client's id on that gateway.
    pub client: u64,
    /// The number by which the gateway reports on the reply.
    pub number: u64,
    /// The commands of the request. Only a transaction has more than one.
    pub calls: Vec<Argv>,
    /// The expected reply, or `None` if the request missed its deadline, is blocked, or was refused
    /// by a shard because of its slots.
    pub reply: Option<Value>,
    /// The index of the entry that completed the request. This is a later entry if the request
    /// blocked.
    pub completed_at: u64,
    /// Whether a shard has refused the request because of its slot, or has ended its wait for a move.
    pub is_refused: bool,
}

impl ExecutedRequest {
    /// Returns the connection that sent the request.
    pub fn connection(&self) -> ConnectionId {
        ConnectionId { node: self.node, incarnation: self.incarnation, client: self.client }
    }

    /// Formats the request for violation messages.
    pub fn readable(&self) -> String {
        let calls: Vec<String> = self.calls.iter().map(readable_argv).collect();
        format!("entry {}: {} (n{})", self.at.0, calls.join("; "), self.node)
    }
}

#[derive(Debug, Clone, Default)]
struct Gateway {
    incarnation: u64,
    applied_sequence: u64,
    partial_batch: Vec<u8>,
    /// Whether parts of the current batch were dropped.
    dropped: bool,
    /// Whether this gateway's waiters are skipped.
    is_unreachable: bool,
}

/// The expected state and its history, built by replaying the log.
#[derive(Debug, Clone, Default)]
pub struct Model {
    items: BTreeMap<Vec<u8>, Item>,
    /// The position of each key's last change, not counting expiry.
    changed: BTreeMap<Vec<u8>, Position>,
    scripts: BTreeSet<Vec<u8>>,
    /// The connections whose scripts fail, because an earlier one has exhausted its budget.
    suspended: BTreeSet<ConnectionId>,
    channels: channels::Channels,
    /// The connection whose request is being executed.
    caller: Option<ConnectionId>,
    /// Whether the command that is being executed belongs to a transaction.
    is_in_transaction: bool,
    gateways: BTreeMap<u64, Gateway>,
    stamp: u64,
    /// Wall time minus `stamp`.
    wall_offset: i64,
    /// The wall offset at each index where it changed.
    wall_offsets: BTreeMap<u64, i64>,
    position: Position,
    /// If the current entry has cancelled requests, the number of requests left before them.
    skip_after: Option<u64>,
    /// The stamp after each index.
    stamps: BTreeMap<u64, u64>,
    /// The first index at which the server reached each revision.
    revision_indexes: BTreeMap<u64, u64>,
    /// Contains `(key, index)` if the key's last change in that entry was its expiry.
    expirations: BTreeSet<(Vec<u8>, u64)>,
    /// The version of each key at each index where it changed.
    history: BTreeMap<Vec<u8>, BTreeMap<u64, Option<Item>>>,
    /// Blocked requests, in arrival order.
    waiters: Vec<blocking::Waiter>,
    departures: departures::Departures,
    eviction: eviction::EvictionRules,
    /// The last request of each `ONCE` session.
    sessions: once::Sessions,
    queues: reliable_queues::ReliableQueues,
    pops: pops::Pops,
    streams: BTreeMap<Vec<u8>, streams::Stream>,
    /// The feeds, by the key of their stream.
    feeds: BTreeMap<Vec<u8>, feeds::Feed>,
    /// The names of the search indexes.
    indexes: BTreeSet<Vec<u8>>,
    /// The lists that the current request has created, and the streams that it has appended to.
    ready: Vec<Vec<u8>>,
    shard: shard::ShardState,
    moves: moves::Moves,
    /// If set, computes all replies in place of the model.
    reference: Option<Rc<RefCell<Reference>>>,
    /// The reference's digest.
    digest: Option<u128>,
}

impl Model {
    /// Creates a model that gets its replies from the reference state machine, for runs with
    /// commands that the model does not support.
    pub fn with_reference() -> Self {
        Self { reference: Some(Rc::default()), ..Self::default() }
    }

    /// Returns the digest that all nodes must have after the last entry, if it is known.
    pub fn digest(&self) -> Option<u128> {
        self.digest
    }

    /// Replays the next entry and returns the requests that it completes. `revision` is the
    /// server's revision after the entry, which WATCH refers to.
    ///
    /// # Errors
    /// Returns an error if the entry cannot be decoded.
    pub fn apply(
        &mut self,
        index: u64,
        payload: &[u8],
        revision: u64,
    ) -> Result<Vec<ExecutedRequest>, entry::EntryError> {
        let mut executed = Vec::new();
        self.position.0 = index;
        self.skip_after = None;
        if let Some(reference) = &self.reference {
            self.digest = Some(reference.borrow_mut().apply(index, payload)?);
        }
        if !payload.is_empty() {
            let (stamp, ops) = entry::decode_entry(payload)?;
            self.stamp = self.stamp.max(stamp.time.0);
            if std::mem::replace(&mut self.wall_offset, stamp.wall_offset.0) != self.wall_offset {
                self.wall_offsets.insert(index, self.wall_offset);
            }
            self.departures = departures::Departures::of(ops.clone());
            self.expire_keys();
            self.time_out(&mut executed);
            self.return_overdue_jobs();
            self.end_overdue_pops();
            self.serve(&mut executed);
            for op in ops {
                match op? {
                    Op::Register { node, incarnation, .. } => {
                        self.register(node, incarnation, &mut executed);
                    }
                    Op::Proposal(proposal) => self.proposal(&proposal, &mut executed)?,
                    Op::Retire { node, incarnation } => {
                        self.expire_session(node, incarnation, &mut executed);
                    }
                    Op::Unreachable { node, incarnation, is_unreachable } => {
                        self.set_unreachable(node, incarnation, is_unreachable, &mut executed);
                    }
                    Op::Skip { after } => self.skip_after = Some(after),
                    Op::Bootstrap { settings, .. } => self.eviction.bootstrap(settings),
                    Op::Level(level) => self.eviction.level = level,
                    Op::Tick | Op::Cancel(_) => {}
                }
            }
        }
        self.stamps.insert(index, self.stamp);
        self.revision_indexes.entry(revision).or_insert(index);
        Ok(executed)
    }

    fn register(&mut self, node: u64, incarnation: u64, executed: &mut Vec<ExecutedRequest>) {
        let gateway = self.gateways.entry(node).or_default();
        if incarnation > gateway.incarnation {
            *gateway = Gateway { incarnation, ..Gateway::default() };
            self.remove_clients(node, executed);
        }
    }

    fn expire_session(&mut self, node: u64, incarnation: u64, executed: &mut Vec<ExecutedRequest>) {
        let gateway = self.gateways.get_mut(&node);
        if let Some(gateway) = gateway.filter(|gateway| gateway.incarnation == incarnation) {
            self.departures.finish_expiry((node, incarnation));
            gateway.dropped |= !gateway.partial_batch.is_empty();
            self.remove_clients(node, executed);
        }
    }

    fn set_unreachable(
        &mut self,
        node: u64,
        incarnation: u64,
        is_unreachable: bool,
        executed: &mut Vec<ExecutedRequest>,
    ) {
        let gateway = self.gateways.get_mut(&node);
        if let Some(gateway) = gateway.filter(|gateway| gateway.incarnation == incarnation) {
            let was_unreachable = std::mem::replace(&mut gateway.is_unreachable, is_unreachable);
            if was_unreachable && !is_unreachable {
                self.make_ready_for(node);
                self.serve(executed);
            }
        }
    }

    /// Removes the waiters, subscriptions and suspensions of a node, and returns its pending jobs.
    fn remove_clients(&mut self, node: u64, executed: &mut Vec<ExecutedRequest>) {
        self.remove_waiters(executed, |request| request.node == node);
        self.channels.forget_node(node);
        self.suspended.retain(|connection| connection.node != node);
        self.await_reports(node);
        self.return_jobs_of(|owner| owner.node == node);
        self.serve(executed);
    }

    /// Returns whether a node has any waiter, subscription or pending job.
    pub fn has_clients_on(&self, node: u64) -> bool {
        self.blocked_requests().any(|request| request.node == node)
            || self.channels.has_node(node)
            || self.queues.has_node(node)
    }

    /// Returns the nodes that are marked as unreachable.
    pub fn unreachable_nodes(&self) -> impl Iterator<Item = u64> {
        self.gateways.iter().filter(|(_, gateway)| gateway.is_unreachable).map(|(node, _)| *node)
    }

    /// Counts the next request of the entry, and returns whether it is cancelled.
    fn take_cancelled(&mut self) -> bool {
        let is_cancelled = self.skip_after == Some(0);
        self.skip_after = self.skip_after.map(|left| left.saturating_sub(1));
        is_cancelled
    }

    fn close(
        &mut self,
        target: ConnectionId,
        mode: UnblockMode,
        executed: &mut Vec<ExecutedRequest>,
    ) {
        if mode == UnblockMode::Unanswered {
            self.cancel_pending_pop(target);
        }
        self.remove_waiters(executed, |blocked| blocked.connection() == target);
        self.suspended.remove(&target);
        self.return_jobs_of(|owner| owner == target);
        self.serve(executed);
    }

    fn proposal(
        &mut self,
        proposal: &entry::Proposal<'_>,
        executed: &mut Vec<ExecutedRequest>,
    ) -> Result<(), entry::EntryError> {
        let Some(gateway) = self.gateways.get_mut(&proposal.node) else { return Ok(()) };
        let expected = (gateway.incarnation, gateway.applied_sequence + 1);
        if (proposal.incarnation, proposal.sequence) != expected {
            return Ok(());
        }
        gateway.applied_sequence = proposal.sequence;
        gateway.partial_batch.extend_from_slice(proposal.bytes);
        if proposal.part == BatchPart::More {
            return Ok(());
        }
        let batch = std::mem::take(&mut gateway.partial_batch);
        if std::mem::take(&mut gateway.dropped) {
            return Ok(()); // the rest of the batch is rejected
        }
        for (position, request) in (0..).zip(entry::decode_batch(&batch)) {
            let logged = request?;
            let expanded = logged.expand();
            let request = expanded.as_ref().map_or(logged, |it| it.request(&logged));
            self.position.1 += 1;
            if self.take_cancelled() {
                continue;
            }
            let caller = connection_of(proposal, &request);
            if let RequestBody::Unblock { client, mode } = request.body {
                self.close(ConnectionId { client, ..caller }, mode, executed);
                continue;
            }
            let (calls, is_late) = (calls(&request.body), self.stamp > request.latest.0);
            if let Some(control) = Control::of(&request.body).filter(|_| !is_settle(&request.body))
            {
                if !is_late {
                    self.control(proposal.node, &control, executed);
                }
                continue;
            }
            if calls.first().is_some_and(|call| self.shard_command(call, is_late)) {
                continue;
            }
            self.caller = Some(caller);
            let mut done = ExecutedRequest {
                at: self.position,
                node: proposal.node,
                incarnation: proposal.incarnation,
                client: request.client,
                number: request_number(proposal.sequence, position),
                calls,
                reply: None,
                completed_at: self.position.0,
                is_refused: false,
            };
            if let Some(reference) = &self.reference {
                done.reply = reference.borrow().reply((proposal.node, proposal.sequence, position));
                // In runs that use the reference, single commands are sent by the simulator itself.
                // Their keys are later read without going through the log, so the model must track
                // these writes too.
                if let (RequestBody::Command(_), Some(_)) = (&request.body, &done.reply) {
                    self.request(&request.body, &done.calls);
                }
                executed.push(done);
                continue;
            }
            done.is_refused = !is_late && self.is_refused(&request, &done.calls);
            if is_late || done.is_refused {
                executed.push(done);
            } else if let Some(id) = request.once {
                self.run_once(id, &request.body, done, executed);
            } else {
                self.run(&request.body, done, None, executed);
            }
            self.serve(executed);
        }
        Ok(())
    }

    /// Executes a request that a node has issued itself.
    fn control(&mut self, node: u64, control: &Control, executed: &mut Vec<ExecutedRequest>) {
        match control {
            Control::Evict(victims) => {
                self.evict(victims);
                self.serve(executed);
            }
            Control::ReportPops(report) => {
                self.report_pops(node, report);
                self.serve(executed);
            }
            Control::NameShard(name) => self.shard.name = Some(name.clone().into_bytes()),
            Control::MergeLayout(_) => self.moves.join(self.position.0, SlotSet::default()),
            Control::InstallDefinitions(copy) => self.install_definitions(copy),
            Control::Move(message) => {
                message.step.iter().for_each(|step| self.move_step(step, executed));
            }
            // The replies to the workloads do not depend on these.
            Control::ReportReads(_)
            | Control::MakeRoom(_)
            | Control::SetCapacity(_)
            | Control::ClearCapacity(_)
            | Control::Announce(_)
            | Control::Configure(_)
            | Control::RaiseRevision(_)
            | Control::SetShardNodes(_) => {}
            Control::Settle(_) => unreachable!("it is executed like a request of its session"),
        }
    }

    /// Executes a request, or blocks it. `session` is the `ONCE` session that records its reply.
    fn run(
        &mut self,
        body: &RequestBody<'_>,
        mut request: ExecutedRequest,
        session: Option<&[u8]>,
        executed: &mut Vec<ExecutedRequest>,
    ) {
        let reply = self.request(body, &request.calls);
        if let (RequestBody::Command(_), Value::Nil) = (body, &reply)
            && let Some(ms) = request.calls.first().and_then(block_timeout_ms)
        {
            return self.block(request, ms, session);
        }
        self.keep_popped(&request, session);
        self.record_reply(session, &reply);
        request.reply = Some(reply);
        executed.push(request);
    }

    fn request(&mut self, body: &RequestBody<'_>, calls: &[Argv]) -> Value {
        let RequestBody::Transaction(transaction) = body else {
            return calls.first().map_or(Value::Nil, |call| self.command(call));
        };
        if calls.first().is_some_and(|call| call[0] == b"RAFT") {
            return self.purge_replies(); // a gateway logs it as a transaction
        }
        if calls.iter().any(|call| self.is_suspended_script(call)) {
            return Value::Error("EXECABORT the script was not run".to_owned());
        }
        let broken = transaction.watches().any(|watch| {
            watch.present != self.items.contains_key(watch.key)
                || self.may_have_returned(self.index_of(watch.revision), u64::MAX) && !watch.present
                || self.has_changed_since(watch.key, watch.revision)
        });
        if broken {
            return Value::Nil;
        }
        self.is_in_transaction = true;
        let replies = calls.iter().map(|call| self.command(call)).collect();
        self.is_in_transaction = false;
        Value::Array(replies)
    }

    /// Returns whether a key has changed since `revision`. Expiry does not count, because a key
    /// that had already expired when it was watched may be removed later.
    fn has_changed_since(&self, key: &[u8], revision: u64) -> bool {
        self.changed.get(key).is_some_and(|(index, _)| *index > self.index_of(revision))
    }

    /// Returns the first index at which the server had reached `revision`.
    fn index_of(&self, revision: u64) -> u64 {
        self.revision_indexes.range(revision..).next().map_or(u64::MAX, |(_, index)| *index)
    }

    /// Returns the Pub/Sub messages that a connection must have received.
    pub fn expected_messages(&self, connection: ConnectionId) -> &[Value] {
        self.channels.expected_messages(connection)
    }

    /// Returns how many of the `received` messages of a connection's subscription number `nth` were
    /// logged before that subscription.
    pub fn count_early(&self, connection: ConnectionId, nth: usize, received: &[Value]) -> usize {
        self.channels.count_early(connection, nth, received)
    }

    /// Returns the indexes in `from + 1..=to` at which any of these keys changed.
    pub fn changes(&self, keys: &[Vec<u8>], from: u64, to: u64) -> BTreeSet<u64> {
        let history = keys.iter().filter_map(|key| self.history.get(key));
        history
            .filter(|_| from < to)
            .flat_map(|history| history.range(from + 1..=to).map(|(index, _)| *index))
            .collect()
    }

    /// Returns the indexes in `from + 1..=to` at which wall time was stepped.
    pub fn wall_time_steps(&self, from: u64, to: u64) -> impl Iterator<Item = u64> {
        let later = self.wall_offsets.range(from + 1..).map(|(index, _)| *index);
        later.take_while(move |index| *index <= to)
    }

    /// Returns whether a key changed at exactly this index.
    pub fn changed_within(&self, key: &[u8], index: u64) -> bool {
        self.history.get(key).is_some_and(|history| history.contains_key(&index))
    }

    /// Returns whether a key's last change at this index was its expiry.
    pub fn expired_at(&self, key: &[u8], index: u64) -> bool {
        self.expirations.contains(&(key.to_vec(), index))
    }

    /// Returns whether reading the state after `index` can produce this reply. `real` is the time
    /// range in which the read ran, if it is known. Hash commands must first be translated by
    /// `fields::to_item_command`.
    pub fn read_matches(
        &self,
        call: &Argv,
        index: u64,
        reply: &Value,
        real: Option<TimeWindow>,
    ) -> bool {
        let item = |key: &Vec<u8>| self.item_at(key, index);
        let get =
            |key: &Vec<u8>| item(key).map_or(Value::Nil, |item| Value::Bulk(item.value.clone()));
        let Some((name, keys)) = call.split_first() else { return false };
        let deadline = |key: &Vec<u8>| item(key).and_then(|item| item.deadline);
        let is_search = name == b"FT.SEARCH";
        if keys.first().is_some_and(|key| !self.serves(slot_of_item(key), index)) {
            return false;
        }
        // A search waits for the expiry of a key only if the key matches.
        let is_seen =
            |key: &&Vec<u8>| !is_search || reply.elements().iter().any(|it| it.bytes() == *key);
        if let Some(TimeWindow { from_ms, .. }) = real
            && keys.iter().filter(is_seen).filter_map(deadline).any(|deadline| deadline < from_ms)
        {
            // a key that expired long before the read must be absent, even if the log is behind
            return false;
        }
        match (name.as_slice(), keys) {
            (b"GET", [key]) => get(key).is_equivalent(reply),
            (b"MGET", keys) => Value::Array(keys.iter().map(get).collect()).is_equivalent(reply),
            (b"EXISTS" | b"TOUCH", keys) => {
                Value::Int(keys.iter().filter(|key| item(key).is_some()).count() as i64)
                    .is_equivalent(reply)
            }
            (b"STRLEN", [key]) => {
                Value::Int(item(key).map_or(0, |item| item.value.len() as i64)).is_equivalent(reply)
            }
            (b"LLEN", [key]) => {
                let count = item(key).map_or(0, |item| lists::elements(&item.value).len());
                Value::Int(count as i64).is_equivalent(reply)
            }
            (b"LRANGE", [key, ..]) => item(key)
                .map_or(Value::Array(Vec::new()), |item| lists::all(&item.value))
                .is_equivalent(reply),
            (b"GETRANGE", [key, start, end]) => {
                let number = |arg: &Vec<u8>| command::number(arg).unwrap_or(0);
                let value = item(key).map_or(&[][..], |item| item.value.as_slice());
                Value::Bulk(range(value, number(start), number(end))).is_equivalent(reply)
            }
            (b"TYPE", [key]) => {
                let kind = if item(key).is_some() { "string" } else { "none" };
                Value::Simple(kind.to_owned()).is_equivalent(reply)
            }
            (b"PTTL" | b"TTL" | b"PEXPIRETIME", [key]) => {
                self.ttl_read_matches(name, item(key), index, reply, real)
            }
            (b"HPTTL" | b"HTTL" | b"HPEXPIRETIME", fields) => {
                let Value::Array(replies) = reply else { return false };
                let fits = |(field, reply): (&Vec<u8>, &Value)| {
                    self.ttl_read_matches(name, item(field), index, reply, real)
                };
                replies.len() == fields.len() && fields.iter().zip(replies).all(fits)
            }
            // The model cannot predict the token. The clients check that tokens increase.
            (b"FENCE", [key, value]) => match item(key).filter(|item| item.value == *value) {
                Some(_) => matches!(reply, Value::Int(_)),
                None => *reply == Value::Nil,
            },
            (b"FT.SEARCH", _) => {
                search::search(&slices(call)[1..], &|key| self.item_at(key, index)) == *reply
            }
            (b"WATCH" | b"UNWATCH", _) => Value::ok().is_equivalent(reply),
            _ => false,
        }
    }

    /// Checks a reply to PTTL, TTL or PEXPIRETIME, or to their equivalents for hash fields.
    fn ttl_read_matches(
        &self,
        name: &[u8],
        item: Option<&Item>,
        index: u64,
        reply: &Value,
        real: Option<TimeWindow>,
    ) -> bool {
        let deadline = match (item, reply) {
            (None, reply) => return reply.is_equivalent(&Value::Int(-2)),
            (Some(Item { deadline: None, .. }), reply) => {
                return reply.is_equivalent(&Value::Int(-1));
            }
            (Some(Item { deadline: Some(deadline), .. }), _) => *deadline,
        };
        let Value::Int(actual) = reply else { return false };
        if name.ends_with(b"PEXPIRETIME") {
            let offset = self.wall_offsets.range(..=index).next_back().map_or(0, |(_, ms)| *ms);
            return *actual == deadline as i64 + offset;
        }
        // The clock has advanced since the entry, but not beyond real time.
        let latest = real.map_or(u64::MAX, |real| real.to_ms);
        let min_ttl = deadline.saturating_sub(latest) as i64;
        let max_ttl = deadline.saturating_sub(self.stamp_at(index)) as i64;
        let rounded = |ms: i64| match name {
            b"TTL" => (ms + 500) / 1000,
            b"HTTL" => (ms + 999) / 1000,
            _ => ms,
        };
        (rounded(min_ttl)..=rounded(max_ttl)).contains(actual)
    }

    /// Returns the wall time of the last entry.
    fn wall_ms(&self) -> i64 {
        self.stamp as i64 + self.wall_offset
    }

    /// Returns the last stamp at or before `index`.
    pub fn stamp_at(&self, index: u64) -> u64 {
        self.stamps.range(..=index).next_back().map_or(0, |(_, stamp)| *stamp)
    }

    fn item_at(&self, key: &[u8], index: u64) -> Option<&Item> {
        let history = self.history.get(key)?;
        history.range(..=index).next_back().and_then(|(_, item)| item.as_ref())
    }

    /// Returns all keys as they were after `index`.
    pub fn items_at(&self, index: u64) -> BTreeMap<Vec<u8>, Item> {
        let item = |key: &Vec<u8>| Some((key.clone(), self.item_at(key, index)?.clone()));
        self.history.keys().filter_map(item).collect()
    }

    fn expire_keys(&mut self) {
        let due = |item: &Item| item.deadline.is_some_and(|deadline| deadline <= self.stamp);
        let mut expired: Vec<Vec<u8>> =
            self.items.iter().filter(|(_, item)| due(item)).map(|(key, _)| key.clone()).collect();
        expired
            .sort_by_key(|key| (self.items.get(key).and_then(|item| item.deadline), slot_of(key)));
        self.channels.publish_expired(&expired);
        for key in expired {
            self.items.remove(&key);
            self.wake_lock_waiters(&key);
            self.feed_event("expired", &key);
            self.history.entry(key.clone()).or_default().insert(self.position.0, None);
            self.expirations.insert((key, self.position.0));
        }
    }

    fn put(&mut self, key: &[u8], item: Option<Item>) {
        if item.is_none() {
            self.wake_lock_waiters(key);
            self.eviction.created_with_nx.remove(key);
        }
        self.changed.insert(key.to_vec(), self.position);
        self.expirations.remove(&(key.to_vec(), self.position.0));
        self.history.entry(key.to_vec()).or_default().insert(self.position.0, item.clone());
        match item {
            Some(item) => self.items.insert(key.to_vec(), item),
            None => self.items.remove(key),
        };
    }
}

/// Returns whether a request is a `ONCE` without a command.
fn is_settle(body: &RequestBody<'_>) -> bool {
    matches!(Control::of(body), Some(Control::Settle(_)))
}

fn connection_of(proposal: &entry::Proposal<'_>, request: &entry::Request<'_>) -> ConnectionId {
    let entry::Proposal { node, incarnation, .. } = *proposal;
    ConnectionId { node, incarnation, client: request.client }
}

fn calls(body: &RequestBody<'_>) -> Vec<Argv> {
    let owned = |call: &entry::Call<'_>| {
        let mut args = Vec::new();
        call.argv_into(&mut args);
        args.iter().map(|arg| arg.to_vec()).collect()
    };
    match body {
        RequestBody::Command(call) => vec![owned(call)],
        RequestBody::Transaction(transaction) => {
            transaction.calls().map(|call| owned(&call)).collect()
        }
        RequestBody::Unblock { .. } | RequestBody::Control(_) => Vec::new(),
    }
}
