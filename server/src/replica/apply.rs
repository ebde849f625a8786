//! Applies committed entries, and delivers their effects to this node's clients: replies, messages, invalidations and statistics.
//! The time between two calls of the sink is the duration of the command that ran between them.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::acl::{Changed, Denial};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::Request;
use steadfast_core::machine::{Outcome, Ran, Sink, StateMachine};
use steadfast_core::spec::CommandSpec;
use steadfast_core::state::local::tracking::Touched;
use steadfast_core::state::pubsub::Subscriber;
use steadfast_core::txn::{Handler, Surroundings};
use steadfast_replication::api::Intake;
use steadfast_replication::types::{Checkpoint, Committed, is_checkpoint};

use super::blocked::{Blocked, UNBLOCK_TICKET, is_cleanup};
use super::{Origin, Proposals, Replica};
use crate::client::session::Session;
use crate::client::{Client, Clients, ExecPlan, ReplyTo};
use crate::config::limits::OutputLimits;
use crate::env::Env;
use crate::errors;
use crate::lifecycle::FatalError;
use crate::ports::Observer;
use crate::stats::{Activity, Counter, Counters, EXEC, Finished, Running};
use crate::tracking::{InvalidationContext, Own, Tracking};

/// What applied entries have done to users, and so to their connections.
#[derive(Debug, Default)]
pub(crate) struct UserEvents {
    /// Changed users, each with the log time of the change.
    pub(crate) changed: Vec<(Changed, UnixMillis)>,
    /// Users that `CLIENT KILL USER` named at another node.
    pub(crate) disconnected: Vec<Vec<u8>>,
    /// Whether any node ran `ACL LOAD`.
    pub(crate) is_file_loaded: bool,
}

impl UserEvents {
    /// The changes that an installed snapshot brings. It does not say when they happened, so each gets the earliest possible time.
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

/// The parts of the frontend that applying entries uses. The others stay available to serve clients during a long script.
pub(crate) struct ApplyContext<'a> {
    pub(crate) env: &'a Env,
    pub(crate) clients: &'a Clients,
    pub(crate) activity: &'a mut Activity,
    pub(crate) counters: &'a mut Counters,
    pub(crate) tracking: &'a mut Tracking,
}

impl Replica {
    /// Applies committed entries. Returns the denials for the ACL log, and what the entries did to users.
    ///
    /// # Errors
    /// An entry cannot be applied, so the node must stop.
    pub(crate) fn apply(
        &mut self,
        cx: ApplyContext<'_>,
        surroundings: &mut dyn Surroundings,
        entries: &[Committed],
    ) -> Result<(Vec<Denial>, UserEvents), FatalError> {
        let (budget, now, work) =
            (cx.clients.budget(), cx.env.now(), self.machine.work_instructions());
        self.prepare_machine(&cx);
        let mut sink = ClientSink {
            proposals: &mut self.proposals,
            blocked: &mut self.blocked,
            transactions: &mut self.transactions,
            origin: self.raft.origin(),
            observer: &*self.observer,
            limits: cx.env.config().output_limits,
            cx,
            last_client: None,
            now,
            began: now,
            first: None,
            is_transaction: false,
            index: 0,
            denials: Vec::new(),
            users: UserEvents::default(),
            own: Own::default(),
        };
        let mut checkpoints = Vec::new();
        for &Committed { index, term, ref payload, .. } in entries {
            self.observer.applying(index);
            (sink.index, sink.first) = (index, None);
            let (began, expired) = (sink.now, self.machine.expired());
            #[cfg(feature = "canaries")]
            expire_by_local_clock(&mut self.machine, sink.cx.env);
            let before = self.machine.last_stamp().time;
            let applied = self.machine.apply(
                index,
                &self.observer.payload_to_apply(index, payload),
                surroundings,
                &mut sink,
            );
            applied.map_err(|source| FatalError::Apply { index, source })?;
            assert_eq!(
                self.machine.applied_index(),
                index,
                "the state is at the entry that it has applied"
            );
            if self.machine.expired() != expired {
                sink.note_expiry(began);
            }
            budget.set_queue_bytes(sink.proposals.memory_bytes());
            budget.grow_data(self.machine.stored_bytes());
            self.observer.applied(index, term, payload, &self.machine);
            if is_checkpoint(index, before, self.machine.last_stamp().time) {
                checkpoints.push(Checkpoint { index, digest: self.machine.digest() });
            }
        }
        checkpoints.into_iter().for_each(|own| self.raft.send(Intake::Checkpoint(own)));
        let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
        self.snapshots.note_applied(bytes, self.machine.work_instructions().wrapping_sub(work));
        Ok((sink.denials, sink.users))
    }

    /// Gives the state machine the node-local settings that it needs to apply entries.
    fn prepare_machine(&mut self, cx: &ApplyContext<'_>) {
        self.machine.hear_scripts(cx.activity.has_monitors());
        self.machine.hear_touched(cx.tracking.is_on());
        self.machine.limit_memory(cx.env.config().apply_bytes_max());
        self.machine.limit_reads(cx.clients.budget().logged_read_bytes());
        self.machine.lend_memory(cx.clients.budget().borrowed());
    }

    /// Takes the applied transactions whose node-local commands have yet to run.
    pub(crate) fn take_transactions(&mut self) -> Vec<AppliedTransaction> {
        std::mem::take(&mut self.transactions)
    }
}

/// An injected bug: keys expire by this node's wall clock.
#[cfg(feature = "canaries")]
fn expire_by_local_clock(machine: &mut StateMachine, env: &Env) {
    use steadfast_core::base::canary::{Canary, is_planted};
    if is_planted(Canary::LocalClockExpiry) {
        machine.expire_by_local_clock(UnixMillis(env.wall_ms()));
    }
}

/// What a client is told of what became of its request.
fn reply_of(outcome: Outcome<'_>) -> Reply<'_> {
    match outcome {
        Outcome::Reply(reply) => reply,
        Outcome::TooLate => Reply::Error(errors::too_late()),
        Outcome::GivenUp => Reply::Error(errors::given_up()),
    }
}

/// Receives the effects of applied entries for this node's clients.
struct ClientSink<'a, 'c> {
    proposals: &'a mut Proposals<ReplyTo>,
    blocked: &'a mut Blocked,
    transactions: &'a mut Vec<AppliedTransaction>,
    origin: Origin,
    observer: &'a dyn Observer,
    limits: OutputLimits,
    cx: ApplyContext<'c>,
    /// The client of the last command. The commands of a pipeline follow each other, so this saves a lookup.
    last_client: Option<&'c Rc<Client>>,
    /// When the clock was last read.
    now: Duration,
    /// When the running request began.
    began: Duration,
    /// When this node's first batch in the entry began, if there is one.
    first: Option<Duration>,
    /// Whether the next reply is that of a transaction.
    is_transaction: bool,
    /// The index of the entry that is being applied.
    index: u64,
    denials: Vec<Denial>,
    users: UserEvents,
    /// The invalidations that the client of the running request gets after its reply.
    own: Own,
}

impl ClientSink<'_, '_> {
    /// Records the time that expiring keys took in an entry. They expire before its first command.
    fn note_expiry(&mut self, began: Duration) {
        let ended = self.first.unwrap_or_else(|| self.cx.env.now());
        self.cx.activity.note_event("expire-cycle", ended.saturating_sub(began), ended);
    }

    /// Sends a request's invalidations to its own client, and records the keys that it has read if `reader` caches them.
    fn tell_own(&mut self, reader: Option<u64>) {
        if self.own.is_empty() {
            return;
        }
        let own = std::mem::take(&mut self.own);
        for (letter, _) in
            own.letters.into_iter().filter(|(_, of_read)| !of_read || reader.is_some())
        {
            letter.send(self.limits.pubsub, self.now);
        }
        if let Some(reader) = reader {
            self.cx.tracking.record_applied(reader, &own.read);
        }
    }

    /// Sends the reply to a request. Returns the ID of its client if that caches what the request has read.
    fn answer(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) -> Option<u64> {
        let is_transaction = std::mem::take(&mut self.is_transaction);
        let began = std::mem::replace(&mut self.began, self.now);
        let to = self.proposals.settle(sequence, position)?;
        let (client, ticket) = (&to.client, to.ticket);
        let reader = client.replies.borrow_mut().keeps_reads(ticket).then_some(client.id);
        if client.block_state.blocking_ticket() == Some(ticket) || ticket == UNBLOCK_TICKET {
            client.block_state.unblock_from_keys();
        }
        let mut reply = reply_of(outcome);
        if let Reply::Array(applied) = &mut reply {
            let plan = client.replies.borrow_mut().take_plan(ticket);
            if let Some(plan) = plan {
                let replies = std::mem::take(applied).into_iter().map(Reply::into_owned).collect();
                self.transactions.push(AppliedTransaction { to, plan, replies, index: self.index });
                return reader;
            }
        }
        if is_transaction && !is_cleanup(ticket) {
            let took = self.now.saturating_sub(began);
            let Session { db, exec_name, .. } = *client.session.borrow();
            let finished =
                Finished { command: EXEC, argv: &[&exec_name], db, took, has_failed: false };
            self.cx.activity.finish(client, &finished, self.now, self.limits);
        }
        client.note_write(self.index);
        to.send(self.cx.clients, &reply);
        reader
    }
}

impl Sink for ClientSink<'_, '_> {
    fn wants(&self, node: u64, incarnation: u64) -> bool {
        node == self.origin.node && incarnation == self.origin.incarnation
    }

    fn begins(&mut self) {
        self.now = self.cx.env.now();
        self.began = self.now;
        self.first.get_or_insert(self.now);
    }

    fn running(&mut self, request: Option<&Request<'_>>) {
        self.observer.running(request);
    }

    fn ran(&mut self, ran: &Ran<'_>) {
        let began = std::mem::replace(&mut self.now, self.cx.env.now());
        if let Some(error) = ran.error {
            self.cx.activity.commands.note_error(error);
        }
        let same = self.last_client.filter(|client| client.id == ran.client);
        self.last_client = same.or_else(|| self.cx.clients.get(ran.client));
        let Some(client) = self.last_client else { return };
        let command = Running { name: ran.spec.name, flags: ran.spec.flags };
        let (argv, db, has_failed) = (ran.argv, ran.db, ran.error.is_some());
        let took = self.now.saturating_sub(began);
        let finished = Finished { command, argv, db, took, has_failed };
        self.cx.activity.finish(client, &finished, self.now, self.limits);
        if !ran.script.is_empty() {
            self.cx.activity.report_script(ran.script, self.now, self.limits);
        }
    }

    fn committed(&mut self) {
        self.is_transaction = true;
    }

    fn recall_memory(&mut self, bytes: u64) -> u64 {
        self.cx.clients.budget().grow_data(bytes);
        self.cx.clients.budget().borrowed()
    }

    fn rolled_back(&mut self, error: &ReplyError) {
        self.cx.activity.commands.note_error(error);
    }

    fn reply(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) {
        let reader = self.answer(sequence, position, outcome);
        self.tell_own(reader);
    }

    fn blocked(&mut self, sequence: u64, position: u32) {
        let mut reader = None;
        if let Some(to) = self.proposals.settle(sequence, position) {
            reader = to.client.replies.borrow().will_keep_reads(to.ticket).then_some(to.client.id);
            self.blocked.insert((sequence, position), to);
        }
        self.tell_own(reader); // it may end without an answer, and "nothing" is one that can grow old
    }

    fn failed(&mut self, spec: &'static CommandSpec<Handler>, error: &ReplyError) {
        self.cx.activity.commands.fail(spec.name, error);
    }

    fn served(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) {
        let mut reader = None;
        if let Some(to) = self.blocked.remove((sequence, position)) {
            reader = to.client.replies.borrow_mut().keeps_reads(to.ticket).then_some(to.client.id);
            to.client.note_write(self.index);
            to.send(self.cx.clients, &reply_of(outcome));
        }
        self.tell_own(reader);
    }

    fn cut_off(&mut self, subscriber: Subscriber) {
        if let Some(client) = self.cx.clients.get(subscriber.client) {
            client.replies.borrow_mut().miss_messages();
        }
    }

    fn message(&mut self, to: Subscriber, message: &Reply<'_>) {
        if let Some(client) = self.cx.clients.get(to.client) {
            let protocol = client.session.borrow().protocol;
            client.replies.borrow_mut().push(protocol, message, self.limits.pubsub, self.now);
        }
    }

    fn touched(&mut self, by: Option<u64>, touched: &Touched, state: &StateMachine) {
        let cx = InvalidationContext { env: self.cx.env, clients: self.cx.clients, state };
        self.own = self.cx.tracking.hear(by, touched, &cx);
    }

    fn denied(&mut self, denial: &Denial) {
        self.denials.push(denial.clone());
    }

    fn user_changed(&mut self, changed: &Changed, time: UnixMillis) {
        self.users.changed.push((changed.clone(), time));
    }

    fn user_disconnected(&mut self, name: Vec<u8>) {
        self.users.disconnected.push(name);
    }

    fn acl_file_loaded(&mut self) {
        self.users.is_file_loaded = true;
    }

    fn passed(&mut self, sequence: u64) {
        self.proposals.passed(sequence, |to| {
            coverage::reached(Mark::ReplyLost);
            self.cx.counters.add(Counter::UnknownOutcomes, 1);
            to.send(self.cx.clients, &Reply::Error(errors::reply_lost()));
        });
    }
}
