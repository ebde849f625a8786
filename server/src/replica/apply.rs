//! Applies committed entries and delivers their effects to this node's clients: replies, messages,
//! invalidations and statistics. A command's duration is measured as the time between two
//! consecutive calls to the sink.

use std::borrow::Cow;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::acl::{Denial, UserChange};
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::Request;
use steadfast_core::machine::{ExecutedCommand, Outcome, PopId, Sink, StateMachine};
use steadfast_core::shard::Rejection;
use steadfast_core::spec::CommandSpec;
use steadfast_core::state::local::tracking::TrackedKeys;
use steadfast_core::state::pubsub::{PublishedMessage, Subscriber};
use steadfast_core::state::{Replicated, State};
use steadfast_core::txn::{Handler, Sandbox};
use steadfast_replication::api::DriverRequest;
use steadfast_replication::types::{
    Checkpoint, CommittedEntry, DatabaseSet, DigestError, LogDigests, is_checkpoint,
};

use super::blocked::{
    BlockedRequest, BlockedRequests, UNBLOCK_TICKET, is_cleanup, report_lost_reply,
};
use super::early_messages::EarlyMessages;
use super::publish::{Publisher, WaitingPublishes, message_sender};
use super::refused::{RefusedRequest, RequestFlags};
use super::writes::AwaitedReplies;
use super::{Origin, Proposals, Replica};
use crate::client::pops::{OpenPop, PopLedger};
use crate::client::session::Session;
use crate::client::{Client, Clients, ExecPlan, ReplyTo};
use crate::config::limits::{OutputLimit, OutputLimits};
use crate::env::Env;
use crate::lifecycle::FatalError;
use crate::ports::Observer;
use crate::resp::Protocol;
use crate::shard::Links;
use crate::stats::events::Event;
use crate::stats::flush_log::Flush;
use crate::stats::{Activity, Counter, Counters, EXEC, FinishedCommand, RunningCommand};
use crate::tracking::{DeferredTracking, InvalidationContext, Tracking};

/// Changes to ACL users, made by applied entries, that may affect connections.
#[derive(Debug, Default)]
pub(crate) struct UserEvents {
    /// Changed users, each with the log time of the change.
    pub(crate) changed: Vec<(UserChange, UnixMillis)>,
    /// Users named by `CLIENT KILL USER` on another node.
    pub(crate) disconnected: Vec<Vec<u8>>,
    /// Whether any node ran `ACL LOAD`.
    pub(crate) is_file_loaded: bool,
}

impl UserEvents {
    /// Returns the user changes caused by installing a snapshot. The times of the changes are
    /// unknown, so each is assigned the earliest possible time.
    pub(crate) fn between(before: &StateMachine, now: &StateMachine) -> Self {
        let changed = now.users().changes_since(before.users()).into_iter();
        let changed = changed.map(|changed| (changed, before.last_stamp().time)).collect();
        Self { changed, ..Self::default() }
    }
}

/// An applied transaction whose node-local commands have yet to run.
pub(crate) struct AppliedTransaction {
    pub(crate) to: ReplyTo,
    pub(crate) plan: Box<ExecPlan>,
    /// The replies of its logged commands.
    pub(crate) replies: Vec<Reply<'static>>,
    /// The index of its entry.
    pub(crate) index: u64,
}

/// The parts of the frontend that are needed to apply entries. The other parts stay available, so
/// that clients can be served during a long-running script.
pub(crate) struct ApplyContext<'a> {
    pub(crate) env: &'a Env,
    pub(crate) clients: &'a Clients,
    pub(crate) activity: &'a mut Activity,
    pub(crate) counters: &'a mut Counters,
    pub(crate) tracking: &'a mut Tracking,
    pub(crate) links: Option<&'a Links>,
    /// False while the node replays its log at startup.
    pub(crate) has_started: bool,
}

/// Ends the process if a panic interrupts an entry. The connections could otherwise still send the
/// reply to a request that is recorded as unfinished, and that may be cancelled later.
struct ExitOnPanic<'a>(&'a Env);

impl Drop for ExitOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!("{}", FatalError::TaskPanicked);
            self.0.process().exit();
        }
    }
}

impl Replica {
    /// Applies committed entries. Returns the denials for the ACL log and the changes to users.
    ///
    /// # Errors
    /// Fails if an entry cannot be applied, or gives another state than before a restart. The node
    /// must then stop.
    pub(crate) fn apply(
        &mut self,
        cx: ApplyContext<'_>,
        sandbox: &mut dyn Sandbox,
        entries: &[CommittedEntry],
    ) -> Result<(Vec<Denial>, UserEvents), FatalError> {
        let (now, work) = (self.observe_time(cx.env), self.machine.work_instructions());
        self.prepare_machine(&cx);
        let (_guard, was_on_hold) = (ExitOnPanic(cx.env), self.skipped.is_on_hold());
        let mut sink = ClientSink {
            proposals: &mut self.proposals,
            awaited: &mut self.awaited,
            blocked: &mut self.blocked,
            ledger: &self.pops.ledger,
            pop: None,
            early_messages: &mut self.early_messages,
            running_client: None,
            transactions: &mut self.transactions,
            refused: &mut self.refused,
            kept_request: Vec::new(),
            publishes: &mut self.publishes,
            origin: self.raft.origin(),
            observer: &*self.observer,
            limits: cx.env.config().output_limits,
            cx,
            last_client: None,
            now,
            started: now,
            first_batch_at: None,
            is_transaction: false,
            index: 0,
            flushall_count: 0,
            flushed_databases: 0,
            denials: Vec::new(),
            users: UserEvents::default(),
            tracking_effects: DeferredTracking::default(),
        };
        let (mut checkpoints, mut flushes) = (Vec::new(), Vec::new());
        for &CommittedEntry { index, term, ref payload, .. } in entries {
            let skip = self.skipped.begin_entry(index, payload)?;
            let payload =
                &skip.map_or_else(|| Cow::from(&payload[..]), |it| it.skip_from(index, payload));
            self.observer.applying(index);
            self.raft.count_applied(payload.len());
            sink.begin_entry(index, &self.machine);
            let (started, expired) = (sink.now, self.machine.expired());
            #[cfg(feature = "canaries")]
            expire_by_local_clock(&mut self.machine, sink.cx.env);
            let (before, flushed) =
                (self.machine.last_stamp().time, self.machine.stats().flushed());
            let altered = self.observer.payload_to_apply(index, payload);
            let applied = self.machine.apply(index, &altered, sandbox, &mut sink);
            applied.map_err(|source| FatalError::Apply { index, source })?;
            assert_eq!(self.machine.applied_index(), index, "an entry advances the applied index");
            sink.finish_entry(&self.machine, started, expired);
            self.observer.applied(index, term, payload, &self.machine);
            if skip.is_some() {
                continue; // the digests would be wrong if the requests are not cancelled
            }
            if is_checkpoint(index, before, self.machine.last_stamp().time) {
                checkpoints.push(Checkpoint { index, digest: self.machine.digest() });
            }
            let removed = self.machine.stats().flushed().since(flushed);
            check_replay(&self.expected_digests, &self.machine, removed.map_or(0, |it| it.digest))?;
            if let Some(removed) = removed {
                let databases = self.machine.stats().flushed_databases().collect();
                flushes.push((Checkpoint { index, digest: removed.digest }, databases));
                record_flush(sink.cx.activity, &self.machine, removed.count, sink.flushall_count);
            }
        }
        let ClientSink { denials, users, .. } = sink;
        self.report_cancellation(was_on_hold);
        self.record_digests(checkpoints, flushes);
        self.record_replay_cost(entries, work);
        Ok((denials, users))
    }

    fn record_digests(&mut self, states: Vec<Checkpoint>, flushes: Vec<(Checkpoint, DatabaseSet)>) {
        if !flushes.is_empty() {
            self.last_flush_ms = self.machine.last_stamp().wall_ms();
        }
        self.raft.report_digests(states, flushes);
    }

    /// Returns whether a flush of `db` may still be in the history of this node, or of another node
    /// with the same settings.
    pub(crate) fn may_undo_flush(&self, env: &Env, db: usize) -> bool {
        if !self.machine.was_flushed(db) {
            return false;
        }
        let limits = env.config().history_limits();
        let age = Duration::from_millis(env.wall_ms().saturating_sub(self.last_flush_ms));
        limits.is_enabled()
            && (age <= limits.retention || self.status().history_oldest_ms() <= self.last_flush_ms)
    }

    /// Returns the monotonic time, and tells the observer how it relates to log time.
    fn observe_time(&self, env: &Env) -> Duration {
        let now = env.now();
        if let Some(reading) = self.status().log_time_reading(now) {
            self.observer.log_time_read(reading);
        }
        now
    }

    /// Records how long a replay of `entries` would take. `work` is the count before the first one.
    fn record_replay_cost(&mut self, entries: &[CommittedEntry], work: u64) {
        let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
        self.snapshots.record_applied(bytes, self.machine.work_instructions().wrapping_sub(work));
    }

    /// Reports a cancellation, if one has ended the hold.
    fn report_cancellation(&mut self, was_on_hold: bool) {
        if was_on_hold && !self.skipped.is_on_hold() {
            self.observer.cancelled(self.machine.statistics().cancelled_requests);
            self.raft.send(DriverRequest::HoldEnded);
        }
    }

    /// Gives the state machine the node-local settings that it needs to apply entries.
    fn prepare_machine(&mut self, cx: &ApplyContext<'_>) {
        self.machine.set_script_monitoring(cx.activity.has_monitors());
        self.machine.set_key_tracking(cx.tracking.is_on());
        self.machine.set_message_observation(!self.early_messages.is_empty());
        self.machine.limit_memory(cx.env.config().apply_bytes_max());
        self.machine.set_client_memory(cx.clients.budget().borrowed());
    }

    /// Takes the applied transactions whose node-local commands have yet to run.
    pub(crate) fn take_transactions(&mut self) -> Vec<AppliedTransaction> {
        std::mem::take(&mut self.transactions)
    }

    /// Takes the requests whose slots this shard did not serve when they were applied.
    pub(crate) fn take_refused(&mut self) -> Vec<RefusedRequest> {
        std::mem::take(&mut self.refused)
    }
}

/// Records the event for the entry that was just applied, which has flushed `keys` keys.
/// `flushall_count` is the number of calls of FLUSHALL before that entry.
fn record_flush(activity: &mut Activity, machine: &StateMachine, keys: u64, flushall_count: u64) {
    let (index, stats) = (machine.applied_index(), machine.stats());
    let Some(first) = stats.flushed_databases().next() else { return };
    let db = stats.flushed_databases().all(|db| db == first).then_some(first as u64);
    let flush = Event::Flush { index, keys, db, is_flushall: stats.flushes() != flushall_count };
    activity.events.add(machine.last_stamp().wall_ms(), flush);
}

/// Compares the entry that was just applied with the digests that an earlier process has recorded.
/// `flushed` is the digest of the keys that the entry has flushed.
fn check_replay(
    expected: &LogDigests,
    machine: &StateMachine,
    flushed: u128,
) -> Result<(), FatalError> {
    match expected.check(machine.applied_index(), flushed, || machine.digest()) {
        Err(error @ DigestError::Mismatch(_)) => return Err(FatalError::ReplayDiffers(error)),
        Err(error @ DigestError::OtherVersion(_)) => tracing::info!("{error}"),
        Ok(_) => {}
    }
    Ok(())
}

/// An injected bug: keys expire by this node's wall clock.
#[cfg(feature = "canaries")]
fn expire_by_local_clock(machine: &mut StateMachine, env: &Env) {
    if is_injected(Canary::LocalClockExpiry) {
        machine.expire_by_local_clock(UnixMillis(env.wall_ms()));
    }
}

/// Receives the effects of applied entries for this node's clients.
struct ClientSink<'a, 'c> {
    proposals: &'a mut Proposals<ReplyTo>,
    awaited: &'a mut AwaitedReplies,
    blocked: &'a mut BlockedRequests,
    ledger: &'a Rc<PopLedger>,
    /// The pop whose jobs are in the next reply.
    pop: Option<OpenPop>,
    early_messages: &'a mut EarlyMessages,
    /// The client of the running request. Client ids are unique in the cluster.
    running_client: Option<u64>,
    transactions: &'a mut Vec<AppliedTransaction>,
    refused: &'a mut Vec<RefusedRequest>,
    /// The copy that [`Sink::keep_request`] has made for the next outcome.
    kept_request: Vec<u8>,
    publishes: &'a mut WaitingPublishes,
    origin: Origin,
    observer: &'a dyn Observer,
    limits: OutputLimits,
    cx: ApplyContext<'c>,
    /// The client that sent the last command. Caching it saves a lookup, because pipelined commands
    /// are consecutive.
    last_client: Option<&'c Rc<Client>>,
    /// When the clock was last read.
    now: Duration,
    /// When the running request started.
    started: Duration,
    /// When this node's first batch in the current entry started to run, if the entry contains such
    /// a batch.
    first_batch_at: Option<Duration>,
    /// Set if the next reply belongs to a transaction.
    is_transaction: bool,
    /// The index of the entry that is being applied.
    index: u64,
    /// The number of calls of FLUSHALL before that entry.
    flushall_count: u64,
    /// How many databases that entry has flushed so far.
    flushed_databases: usize,
    denials: Vec<Denial>,
    users: UserEvents,
    /// Tracking work for the running request's client, deferred until after its reply.
    tracking_effects: DeferredTracking,
}

impl ClientSink<'_, '_> {
    #[inline]
    fn begin_entry(&mut self, index: u64, machine: &StateMachine) {
        (self.index, self.first_batch_at) = (index, None);
        (self.flushall_count, self.flushed_databases) = (machine.stats().flushes(), 0);
    }

    /// Ends an entry. `started` and `expired` are the time and the count of expired keys before it.
    #[inline]
    fn finish_entry(&mut self, machine: &StateMachine, started: Duration, expired: u64) {
        self.ledger.finish_entry();
        self.refused.iter_mut().for_each(|it| it.record_batch(machine.shard()));
        if machine.expired() != expired {
            self.record_expiry_latency(started);
        }
        self.update_budget(machine);
    }

    fn update_budget(&self, machine: &StateMachine) {
        self.cx.clients.budget().set_queue_bytes(self.proposals.memory_bytes());
        self.cx.clients.budget().grow_data(machine.stored_bytes());
    }

    /// Records the time spent expiring keys in an entry. Keys expire before the entry's first
    /// command.
    fn record_expiry_latency(&mut self, started: Duration) {
        let finished_at = self.first_batch_at.unwrap_or_else(|| self.cx.env.now());
        self.cx.activity.record_event(
            "expire-cycle",
            finished_at.saturating_sub(started),
            finished_at,
        );
    }

    /// Sends a request's invalidations to its own client. If `reader` is set, also records the keys
    /// that the request read.
    fn finish_tracking(&mut self, reader: Option<u64>) {
        if self.tracking_effects.is_empty() {
            return;
        }
        let tracking_effects = std::mem::take(&mut self.tracking_effects);
        for (invalidation, _) in tracking_effects
            .invalidations
            .into_iter()
            .filter(|(_, is_for_read)| !is_for_read || reader.is_some())
        {
            invalidation.send(self.limits.pubsub, self.now);
        }
        if let Some(reader) = reader {
            self.cx.tracking.record_applied(reader, &tracking_effects.read_keys);
        }
    }

    #[inline]
    fn send_outcome(&mut self, to: &ReplyTo, outcome: &Outcome<'_>, flags: RequestFlags) {
        match outcome {
            Outcome::Reply(reply) => {
                if let Some(pop) = self.pop.take().filter(|_| !to.client.is_closed()) {
                    to.client.replies.borrow_mut().add_pop(to.ticket, pop);
                }
                to.send(self.cx.clients, reply);
            }
            Outcome::NotServed(slot) => self.refuse(to, *slot, flags),
            Outcome::TooLate | Outcome::SessionExpired | Outcome::StepFailed(_) => {
                to.close_without_reply();
            }
        }
    }

    /// Leaves a request for a slot that this shard does not serve to the event loop, which replies
    /// with `MOVED` or proposes it again.
    #[cold]
    fn refuse(&mut self, to: &ReplyTo, slot: u16, flags: RequestFlags) {
        if self.cx.links.is_some() {
            let (to, encoded) =
                (ReplyTo::new(&to.client, to.ticket), std::mem::take(&mut self.kept_request));
            self.refused.push(RefusedRequest::hold(to, slot, encoded, flags));
        } else {
            to.send(self.cx.clients, &Reply::Error(Rejection::NotServed(slot).into_error()));
        }
    }

    /// Sends the reply to a request. Returns the client's ID if the request's reads are tracked.
    fn send_reply(
        &mut self,
        sequence: u64,
        position: u32,
        mut outcome: Outcome<'_>,
    ) -> Option<u64> {
        let is_transaction = std::mem::take(&mut self.is_transaction);
        let started = std::mem::replace(&mut self.started, self.now);
        let Some(to) = self.proposals.take_owner(sequence, position) else {
            drop(self.awaited.remove(&sequence)?.send(outcome.into_owned()));
            return None;
        };
        let (client, ticket) = (&to.client, to.ticket);
        let reader = client.replies.borrow_mut().take_tracked(ticket).then_some(client.id);
        if ticket == UNBLOCK_TICKET {
            self.blocked.cancel(client);
        }
        let may_block = client.block_state.blocking_ticket() == Some(ticket);
        if may_block || ticket == UNBLOCK_TICKET {
            client.block_state.unblock_from_keys();
        }
        if !matches!(outcome, Outcome::Reply(_) | Outcome::NotServed(_)) {
            self.cx.counters.add(Counter::Refused, 1);
            to.close_without_reply();
            return None;
        }
        if !self.early_messages.is_empty() {
            let send = &mut message_sender(self.cx.env, self.cx.clients, self.now);
            self.early_messages.before_reply((client.id, ticket), send);
        }
        if let Outcome::Reply(Reply::Array(applied)) = &mut outcome {
            let plan = client.replies.borrow_mut().take_plan(ticket);
            if let Some(plan) = plan {
                let replies = std::mem::take(applied).into_iter().map(Reply::into_owned).collect();
                self.transactions.push(AppliedTransaction { to, plan, replies, index: self.index });
                return reader;
            }
        }
        if is_transaction && !is_cleanup(ticket) {
            let elapsed = self.now.saturating_sub(started);
            let Session { db, exec_name, .. } = *client.session.borrow();
            let finished = FinishedCommand {
                command: EXEC,
                argv: &[&exec_name],
                db,
                took: elapsed,
                has_failed: false,
            };
            self.cx.activity.finish(client, &finished, self.now, self.limits);
        }
        client.record_write(self.index);
        self.send_outcome(&to, &outcome, RequestFlags { may_block, is_tracked: reader.is_some() });
        self.publishes.record_reply(client);
        if !self.early_messages.is_empty() {
            let send = &mut message_sender(self.cx.env, self.cx.clients, self.now);
            let is_confirmed =
                !matches!(outcome, Outcome::Reply(Reply::Error(_)) | Outcome::NotServed(_));
            self.early_messages.after_reply((client.id, ticket), is_confirmed, send);
        }
        reader
    }
}

impl Sink for ClientSink<'_, '_> {
    fn is_local_gateway(&self, node: u64, incarnation: u64) -> bool {
        node == self.origin.node && incarnation == self.origin.incarnation
    }

    fn batch_started(&mut self, _node: u64) {
        self.now = self.cx.env.now();
        self.started = self.now;
        self.first_batch_at.get_or_insert(self.now);
    }

    fn set_current_request(&mut self, request: Option<&Request<'_>>) {
        self.running_client = request.map(|request| request.client);
        self.observer.running(request);
    }

    fn command_executed(&mut self, executed: &ExecutedCommand<'_>) {
        let started = std::mem::replace(&mut self.now, self.cx.env.now());
        if let Some(error) = executed.error {
            self.cx.activity.commands.record_error(error);
        }
        let same = self.last_client.filter(|client| client.id == executed.client);
        self.last_client = same.or_else(|| self.cx.clients.get(executed.client));
        let Some(client) = self.last_client else { return };
        let command = RunningCommand { name: executed.spec.name, flags: executed.spec.flags };
        let (argv, db, has_failed) = (executed.argv, executed.db, executed.error.is_some());
        let elapsed = self.now.saturating_sub(started);
        let finished = FinishedCommand { command, argv, db, took: elapsed, has_failed };
        self.cx.activity.finish(client, &finished, self.now, self.limits);
        if !executed.script.is_empty() {
            self.cx.activity.report_script(executed.script, self.now, self.limits);
        }
    }

    fn flushed(&mut self, node: u64, request: &Request<'_>, keys: u64, state: &State) {
        if !self.cx.has_started {
            return; // the flush was logged before the restart, or by the other nodes
        }
        let databases = state.stats().flushed_databases().skip(self.flushed_databases).collect();
        let client = self.cx.clients.get(request.client).filter(|_| node == self.origin.node);
        let flush = Flush {
            index: self.index,
            node,
            request,
            address: client.map(|it| it.session.borrow().endpoints.client.to_string()),
            keys,
            databases,
            is_flushall: state.stats().flushes() != self.flushall_count,
            has_history: self.cx.env.config().history_limits().is_enabled(),
        };
        self.flushed_databases += flush.databases.len();
        self.cx.activity.flush_log.write(&flush, self.now);
    }

    fn request_finished(&mut self, machine: &State) {
        if !self.publishes.is_idle() {
            let ApplyContext { env, clients, activity, .. } = &mut self.cx;
            self.publishes.run(&mut Publisher {
                early_messages: self.early_messages,
                machine,
                node: self.origin.node,
                env,
                clients,
                activity,
            });
            self.now = env.now();
            self.started = self.now;
        }
    }

    fn transaction_finished(&mut self) {
        self.is_transaction = true;
    }

    fn recall_memory(&mut self, bytes: u64) -> u64 {
        self.cx.clients.budget().grow_data(bytes);
        self.cx.clients.budget().borrowed()
    }

    fn read_bytes_max(&self) -> u64 {
        self.cx.clients.budget().logged_read_bytes()
    }

    fn rolled_back(&mut self, error: &ReplyError) {
        self.cx.activity.commands.record_error(error);
    }

    fn reply(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) {
        let reader = self.send_reply(sequence, position, outcome);
        self.pop = None;
        self.finish_tracking(reader);
    }

    fn keep_request(&mut self, encoded: &[u8]) {
        self.kept_request = encoded.to_vec();
    }

    fn blocked(&mut self, sequence: u64, position: u32) {
        let (mut reader, encoded) = (None, std::mem::take(&mut self.kept_request));
        if let Some(to) = self.proposals.take_owner(sequence, position) {
            reader = to.client.replies.borrow().is_tracked(to.ticket).then_some(to.client.id);
            self.blocked.insert((sequence, position), to, encoded);
        }
        // the command may time out, and the client may cache that empty result
        self.finish_tracking(reader);
    }

    fn blocked_command_failed(&mut self, spec: &'static CommandSpec<Handler>, error: &ReplyError) {
        self.cx.activity.commands.count_late_failure(spec.name, error);
    }

    fn served(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) {
        let mut reader = None;
        if let Some(BlockedRequest { to, encoded }) = self.blocked.remove((sequence, position)) {
            reader = to.client.replies.borrow_mut().take_tracked(to.ticket).then_some(to.client.id);
            to.client.record_write(self.index);
            let flags = RequestFlags { may_block: true, is_tracked: reader.is_some() };
            self.kept_request = encoded;
            self.send_outcome(&to, &outcome, flags);
        }
        self.pop = None;
        self.finish_tracking(reader);
    }

    fn popped(&mut self, pop: PopId) {
        self.pop = self.ledger.open(pop);
    }

    fn messages_lost(&mut self, subscriber: Subscriber) {
        if let Some(client) = self.cx.clients.get(subscriber.client) {
            client.replies.borrow_mut().mute_and_close();
        }
    }

    fn message(&mut self, to: Subscriber, message: &Reply<'_>) {
        let send = &mut message_sender(self.cx.env, self.cx.clients, self.now);
        self.early_messages.deliver(to.client, message, send);
    }

    fn message_published(&mut self, message: Option<&PublishedMessage>, state: &Replicated) {
        let send = &mut message_sender(self.cx.env, self.cx.clients, self.now);
        let Some(message) = message else { return self.early_messages.drop_early(send) };
        // A client's own commands keep their order: it does not get what it published earlier.
        let is_wanted = |client, kind, name: &[u8]| {
            self.running_client != Some(client)
                && !state.subscriptions().is_subscribed(
                    self.cx.clients.subscriber(client),
                    kind,
                    name,
                )
        };
        self.early_messages.observe(message, is_wanted, send);
    }

    fn forward_message(&mut self, message: &PublishedMessage) {
        if let Some(links) = self.cx.links.filter(|_| !is_injected(Canary::MessageNotForwarded)) {
            links.publish(
                message.channel(),
                message.payload(),
                self.cx.clients.budget().available(),
            );
        }
    }

    fn keys_touched(&mut self, by: Option<u64>, touched: &TrackedKeys, state: &State) {
        let cx = InvalidationContext { env: self.cx.env, clients: self.cx.clients, state };
        self.tracking_effects = self.cx.tracking.invalidate_keys(by, touched, &cx);
    }

    fn denied(&mut self, denial: &Denial) {
        self.denials.push(denial.clone());
    }

    fn user_changed(&mut self, changed: &UserChange, time: UnixMillis) {
        self.users.changed.push((changed.clone(), time));
    }

    fn user_disconnected(&mut self, name: Vec<u8>) {
        self.users.disconnected.push(name);
    }

    fn scripts_suspended(&mut self, client: u64) {
        self.cx.clients.get(client).into_iter().for_each(|client| client.suspend_scripts());
    }

    fn may_run_local_script(&self, client: u64) -> bool {
        self.cx.clients.get(client).is_some_and(|client| !client.has_suspended_scripts())
    }

    fn evicted_during_load(&mut self, loader: Subscriber, db: usize, key: &[u8]) {
        let client = self.cx.clients.get(loader.client).filter(|it| it.may_run_load());
        if let Some(client) = client.filter(|_| loader.node == self.origin.node) {
            // Only RESP3 tells a message from a reply, and the tools read it on any connection.
            let message = Reply::Push(vec![Reply::Int(db as i64), Reply::bulk(key)]);
            let mut replies = client.replies.borrow_mut();
            replies.push(Protocol::Resp3, &message, OutputLimit::default(), self.now);
        }
    }

    fn victim_spared(&mut self, key: &[u8]) {
        self.observer.victim_spared(key);
    }

    fn acl_file_loaded(&mut self) {
        self.users.is_file_loaded = true;
    }

    fn proposal_applied(&mut self, sequence: u64) {
        self.proposals.mark_applied(sequence, |to| {
            self.cx.counters.add(Counter::UnknownOutcomes, 1);
            report_lost_reply(self.cx.clients, &to);
        });
    }
}
