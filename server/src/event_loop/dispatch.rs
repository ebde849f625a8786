//! The gate: what one command needs, decided in one place and in this order: lookup, arity, auth, loading, MULTI, room, route.
//! Reads run at once where applied state may answer, else they take a place in the line; writes go into the open batch,
//! unless they would change nothing; node-local commands are answered here.

use std::rc::Rc;

use steadfast_core::acl::Context;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry;
use steadfast_core::machine::ReadOutcome;
use steadfast_core::spec::{CommandSpec, Flags};
use steadfast_core::txn::{Handler, NoOpHandler, ReadHandler};
use steadfast_replication::ports::Clock;

use super::Shell;
use super::auth::UserName;
use super::queued_login::QueuedLogin;
use crate::client::packed::PackedCommands;
use crate::client::session::{Consistency, Session};
use crate::client::{Client, ExecPlan, Place, Planned, Purpose, WaitingRead};
use crate::commands::{
    Found, LocalHandler, LocalOutcome, check_enabled, find, planned_select, selected_database,
};
use crate::errors;
use crate::replica::apply::EXEC;
use crate::replica::pubsub::{is_for_subscribers, is_subscription, pong};
use crate::replica::sandbox::{contain_no_op, contain_read};
use crate::resp::{Protocol, encoded_bytes_max};
use crate::stats::Running;

/// Commands that make room and are therefore taken even when the disk is full.
const MAKES_ROOM: [&str; 4] = ["DEL", "UNLINK", "FLUSHDB", "FLUSHALL"];

/// The memory that a node-local command may use for each byte of its arguments, and for each argument. Handlers copy their arguments, and
/// errors quote them.
const LOCAL_BYTES_PER_BYTE: usize = 8;
const LOCAL_BYTES_PER_ARGUMENT: usize = 256;
/// The size of a reply tree that describes one command with its subcommands.
const DESCRIPTION_BYTES: usize = 64 << 10;

/// What the gate has to know of the session, read once.
#[allow(clippy::struct_excessive_bools)] // each is a fact of its own
struct Facts {
    protocol: Protocol,
    db: usize,
    consistency: Consistency,
    in_multi: bool,
    authenticated: bool,
    /// Its ACL user.
    user: UserName,
    /// Whether it speaks RESP2 and has subscriptions.
    only_listens: bool,
    /// Whether it watches what others do.
    monitors: bool,
    /// Whether what it reads counts for no use of the keys.
    no_touch: bool,
    /// Whether the client keeps what this command reads, and is to be told when that is old.
    is_kept: bool,
    at_sentinel: bool,
    /// Whether the node serves this client yet.
    served: bool,
}

impl<C: Clock> Shell<C> {
    /// Runs one command of a client, or sees to it that it is run in its turn.
    #[inline]
    pub(crate) fn dispatch(&mut self, client: &Rc<Client>, argv: &[&[u8]]) {
        if argv.is_empty() {
            return; // an empty multibulk is no command, and is owed no reply
        }
        self.figures.command_received();
        let (only_listens, served) = (self.only_listens(client), self.serves(client.id));
        let facts = {
            let mut session = client.session.borrow_mut();
            session.begin_command();
            Facts {
                protocol: session.answers_in(),
                db: session.db,
                consistency: session.consistency,
                in_multi: session.multi.is_some(),
                authenticated: session.authenticated,
                user: session.user.clone(),
                only_listens,
                monitors: session.monitors,
                no_touch: session.no_touch,
                is_kept: session.remembers_reads(),
                at_sentinel: session.ends.at_sentinel,
                served,
            }
        };
        let found = find(argv);
        client.session.borrow_mut().last_command =
            found.as_ref().map_or("NULL", |found| found.name());
        let answered = found.and_then(|found| {
            self.admit_command(&facts, found, argv)?;
            self.activity.running = Some(Running { name: found.name(), flags: found.flags() });
            if !matches!(found, Found::Core(spec) if spec.handler.is_write()) {
                self.catch_up();
            }
            if self.is_guarded(&facts.user) {
                self.permit(client, found, argv, Context::Toplevel)?;
            }
            if matches!(found, Found::Local(_)) || facts.at_sentinel {
                self.admit_local(found, argv)?;
                if found.name() == "CONFIG|SET" {
                    self.config
                        .mode
                        .check_config_set(client.session.borrow().ends.client.is_local(), argv)?;
                }
            }
            Ok(found)
        });
        match answered {
            Ok(found) if facts.at_sentinel && is_subscription(found.flags()) => {
                listen(client, &facts, found, argv);
            }
            Ok(found) if facts.in_multi && !leaves_multi(found) => {
                if matches!(found, Found::Local(spec) if matches!(spec.handler, LocalHandler::Await(_)))
                {
                    self.ask_holders(); // when it runs it can't wait for the answer
                }
                queue(client, &facts, found, argv, self.config.max_request);
                self.activity.running = None; // it runs with its EXEC
            }
            Ok(Found::Core(spec)) if only_listens && spec.name == "PING" => {
                answer(client, &facts, &pong(argv));
            }
            Ok(Found::Core(spec)) => self.route(client, &facts, spec, argv),
            Ok(Found::Local(spec)) => {
                self.run_local(client, &facts, spec, argv);
                if !matches!(spec.handler, LocalHandler::Watch) {
                    client.charge_session(); // WATCH charges its keys ahead, because it may run later
                }
            }
            Err(error) => self.refuse_command(client, &facts, argv, error),
        }
    }

    /// Answers a command that was not admitted.
    #[cold]
    fn refuse_command(
        &mut self,
        client: &Rc<Client>,
        facts: &Facts,
        argv: &[&[u8]],
        error: ReplyError,
    ) {
        if argv.first().is_some_and(is_exec) {
            client.session.borrow_mut().discard(); // an EXEC ends its transaction, whatever is wrong with it
            client.charge_session();
            answer(client, facts, &Reply::Error(errors::exec_aborted_by(&error)));
        } else if is_http(argv) {
            self.figures.cut_off_http(self.clock.monotonic());
            client.line.borrow_mut().abandon(); // it is told nothing
        } else {
            self.figures.answered_by(&error);
            client.session.borrow_mut().fail_multi();
            answer(client, facts, &Reply::Error(error));
        }
    }

    /// Checks that there is enough memory to run a command on this node.
    fn admit_local(&self, found: Found, argv: &[&[u8]]) -> Result<(), ReplyError> {
        // WATCH has a check of its own, which also makes the next EXEC fail.
        let fits =
            local_bytes(found, argv) as u64 <= self.budget.read_bytes() || found.name() == "WATCH";
        if fits { Ok(()) } else { Err(errors::NO_MEMORY_FOR_REQUEST) }
    }

    /// Checks that need no state: authentication, loading.
    fn admit_command(
        &mut self,
        facts: &Facts,
        found: Found,
        argv: &[&[u8]],
    ) -> Result<(), ReplyError> {
        let flags = found.flags();
        self.let_in(facts.served, facts.authenticated, flags)?;
        if self.closing {
            return Err(errors::shutting_down());
        }
        if self.check_state_health().is_err() {
            self.admit_while_unhealthy(found)?;
        }
        let early = is_planted(Canary::ServesTooEarly) && self.status.leader_id() != 0;
        let serving = facts.served || early;
        if !serving && !flags.contains(Flags::STALE) {
            coverage::reached(Mark::RefusedLoading);
            return Err(self.loading());
        }
        if facts.only_listens && !is_for_subscribers(found.name(), flags) {
            return Err(errors::only_listens(found.name()));
        }
        if facts.monitors && touches_keys(found) {
            return Err(errors::ONLY_MONITORS);
        }
        match found {
            Found::Core(spec) if spec.handler.is_write() => {
                // The log would refuse it as well.
                let may_grow = spec.flags.contains(Flags::DENY_OOM) && self.importer.is_none();
                if may_grow && self.machine.is_full() {
                    return Err(self.refuse_when_full());
                }
                if self.machine.lacks_replicas() && self.importer.is_none() && spec.writes_data() {
                    return Err(ReplyError::NO_REPLICAS);
                }
                self.admit_write(spec.name).or_else(|error| {
                    let is_read = !facts.in_multi && self.machine.is_read_only_script(spec, argv);
                    if is_read { Ok(()) } else { Err(error) }
                })
            }
            _ => Ok(()),
        }
    }

    /// This node does not serve yet, and why.
    pub(crate) fn loading(&self) -> ReplyError {
        let is_importing = self.importer.is_some();
        if is_importing { errors::IMPORTING } else { errors::loading(&self.status.waiting()) }
    }

    /// Whether there is room for a write.
    pub(crate) fn admit_write(&self, name: &str) -> Result<(), ReplyError> {
        let makes_room = || MAKES_ROOM.contains(&name) && !is_planted(Canary::DeletesNeedRoom);
        if self.status.disk_full() && !makes_room() {
            coverage::reached(Mark::RefusedDiskFull);
            return Err(errors::disk_full());
        }
        if self.refuses_writes() {
            let no_leader = self.status.leader_id() == 0;
            return Err(if no_leader { errors::no_quorum() } else { errors::no_progress() });
        }
        Ok(())
    }

    fn admit_queued(&mut self, facts: &Facts, argv: &[&[u8]]) -> Result<(), ReplyError> {
        self.admit_command(facts, find(argv)?, argv).map_err(|error| {
            let aborts = error.text().starts_with(b"OOM ") || error == ReplyError::NO_REPLICAS;
            if aborts { errors::exec_aborted_by(&error) } else { error }
        })?;
        self.shared_part(&mut None, argv).map(drop)
    }

    fn route(
        &mut self,
        client: &Rc<Client>,
        facts: &Facts,
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
    ) {
        match spec.handler.reader(argv) {
            // It looks at no key: it is answered as what the node knows by itself, also without a quorum.
            Some(read) if spec.flags.contains(Flags::STALE) => {
                let clock = self.log_time_at(self.activity.began);
                let seed = self.figures.read_seed();
                self.machine.limit_reads(self.budget.read_bytes());
                let run = || self.machine.read_by(read, facts.db, argv, clock, seed);
                match contain_read(run) {
                    ReadOutcome::Reply(reply) => answer(client, facts, &reply),
                    ReadOutcome::AwaitStamp(_) => {
                        self.enqueue_read(
                            client,
                            waiting_read(client, facts, argv, Purpose::Answer),
                        );
                    }
                }
            }
            Some(read) if !self.logs_reads(facts) => self.read(client, facts, read, argv),
            None if self.machine.is_read_only_script(spec, argv) && !self.logs_reads(facts) => {
                self.enqueue_read(client, waiting_read(client, facts, argv, Purpose::Script));
            }
            _ => {
                if let Handler::Unless { no_op, .. } = spec.handler
                    && self.answer_no_op(client, facts, no_op, argv)
                {
                    return;
                }
                let may_wait = spec.handler.may_wait(argv);
                if may_wait
                    && !spec.handler.is_write()
                    && let Err(refusal) = self.admit_write(spec.name)
                {
                    return answer(client, facts, &Reply::Error(refusal)); // others were asked before
                }
                // Confirmations are what a subscriber is told, not answers.
                let told = is_subscription(spec.flags).then(|| client.session.borrow().protocol);
                let protocol = told.unwrap_or(facts.protocol);
                let place = Place::Batched { protocol, exec: None };
                let (id, db) = (client.id, facts.db as u16);
                let ticket = self.submit(client, place, |batch, latest| {
                    entry::push_command(batch, id, latest, db, argv);
                });
                if is_subscription(spec.flags) {
                    client.begins_subscribing();
                }
                if may_wait {
                    client.may_wait.set(Some(ticket));
                    client.line.borrow_mut().stalled = true; // what follows must not overtake it
                }
                if is_planted(Canary::AnswersAhead) && spec.name == "SET" && argv.len() == 3 {
                    client.line.borrow_mut().fill_last(&Reply::Ok);
                }
            }
        }
    }

    /// Answers a write that would change nothing, where a linearizable read could run at once; whether it has. It overtakes nothing
    /// that it would stand behind in the log: who has given up on a `SET` cleans up by a `DEL`, on any connection and any node.
    fn answer_no_op(
        &mut self,
        client: &Client,
        facts: &Facts,
        no_op: NoOpHandler,
        argv: &[&[u8]],
    ) -> bool {
        let mut line = client.line.borrow_mut();
        if !(line.is_empty() && self.batches.is_empty() && self.config.answers_no_ops) {
            return false;
        }
        let index = self.index_at_once(Consistency::Linearizable);
        let index = index.map(|index| index.max(self.status.last_index()));
        let index = if is_planted(Canary::NoOpWithoutIndex) { Some(0) } else { index };
        if index.is_none() || index > self.readable() {
            return false;
        }
        self.catch_up();
        let clock = self.log_time_at(self.activity.began);
        self.machine.look_away(facts.no_touch);
        let reply = contain_no_op(|| self.machine.answer_no_op(no_op, facts.db, argv, clock));
        self.machine.look_away(false);
        let Some(reply) = reply else { return false };
        line.answer(facts.protocol, &reply);
        client.wrote_at.set(self.machine.applied_index()); // WAIT is for what it has found, as in Redis
        true
    }

    /// Whether reads go through the log, which tells of keys that are not there. They do not where it takes nothing.
    fn logs_reads(&self, facts: &Facts) -> bool {
        self.machine.hears_misses()
            && facts.consistency == Consistency::Linearizable
            && !self.refuses_writes()
            && !self.status.disk_full()
    }

    /// The hot path: parse, look up, append to the output; no channel, no lock, no allocation.
    fn read(&mut self, client: &Rc<Client>, facts: &Facts, handler: ReadHandler, argv: &[&[u8]]) {
        let index = self.index_at_once(facts.consistency);
        if index.is_some() && index <= self.readable() {
            let mut line = client.line.borrow_mut();
            let overtakes = is_planted(Canary::KnownRepliesOvertake)
                || is_planted(Canary::StaleReadOvertakes)
                    && facts.consistency == Consistency::Stale;
            if line.is_empty() || overtakes {
                let now = self.activity.began;
                let (clock, seed) =
                    (self.reading_time(facts.consistency, now), self.figures.read_seed());
                self.machine.look_away(facts.no_touch);
                self.machine.limit_reads(self.budget.read_bytes());
                let read = || self.machine.read_by(handler, facts.db, argv, clock, seed);
                let outcome = contain_read(read);
                self.machine.look_away(false);
                if let ReadOutcome::Reply(reply) = outcome
                    && line.try_answer(facts.protocol, &reply)
                {
                    drop((reply, line));
                    if facts.is_kept {
                        self.remember_read(client, argv);
                    }
                    return;
                }
            }
        }
        self.enqueue_read(client, waiting_read(client, facts, argv, Purpose::Answer));
    }

    fn run_local(
        &mut self,
        client: &Rc<Client>,
        facts: &Facts,
        spec: &'static CommandSpec<LocalHandler>,
        argv: &[&[u8]],
    ) {
        match spec.handler {
            LocalHandler::Plain(_)
                if spec.name == "RESET" && client.subscriber.get() && !facts.at_sentinel =>
            {
                let protocol = client.session.borrow().protocol;
                self.reset_subscriber(client, protocol);
            }
            LocalHandler::Plain(_) if facts.monitors && spec.name == "MONITOR" => {} // Redis sends no reply either
            LocalHandler::Plain(_) => match self.shared_part(&mut None, argv) {
                Ok(None) => self.run_plain(client, spec, argv),
                Ok(Some(shared)) => self.set_shared(client, facts.protocol, argv, shared),
                Err(error) => answer(client, facts, &Reply::Error(error)),
            },
            LocalHandler::Multi => {
                let reply = client.session.borrow_mut().begin_multi();
                answer(client, facts, &reply);
            }
            LocalHandler::Discard => {
                let reply = client.session.borrow_mut().discard();
                answer(client, facts, &reply);
                if is_planted(Canary::DiscardAnswersTwice) {
                    answer(client, facts, &reply);
                }
            }
            LocalHandler::Watch if facts.in_multi => {
                answer(client, facts, &Reply::Error(errors::WATCH_IN_MULTI));
            }
            LocalHandler::Watch => self.watch(client, facts, argv),
            LocalHandler::Dump if !client.session.borrow().takes_dump => {
                answer(client, facts, &Reply::Error(errors::NO_REPLICAS));
            }
            LocalHandler::Dump => {
                self.enqueue_read(client, waiting_read(client, facts, argv, Purpose::Dump));
                client.line.borrow_mut().stalled = true; // nothing comes behind it
            }
            LocalHandler::Exec => {
                client.session.borrow_mut().note_exec(argv);
                self.exec(client, facts);
            }
            LocalHandler::Await(parse) => match parse(argv) {
                Ok(awaited) => self.begin_to_await(client, facts.protocol, awaited),
                Err(error) => answer(client, facts, &Reply::Error(error)),
            },
            LocalHandler::Logged(words) => match self.words_for_log(words, argv) {
                Ok(words) => {
                    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
                    let place = Place::Batched { protocol: facts.protocol, exec: None };
                    let id = client.id;
                    self.submit(client, place, |batch, latest| {
                        entry::push_command(batch, id, latest, 0, &words);
                    });
                    client.line.borrow_mut().stalled = true; // what follows must see what it changes
                }
                Err(error) => answer(client, facts, &Reply::Error(error)),
            },
            LocalHandler::Unblock => {
                let place = Place::Batched { protocol: facts.protocol, exec: None };
                let running = self.activity.running;
                self.unblock(client, place, argv);
                self.activity.running = running; // no command is applied for it
            }
        }
    }

    fn run_plain(
        &mut self,
        client: &Rc<Client>,
        spec: &'static CommandSpec<LocalHandler>,
        argv: &[&[u8]],
    ) {
        let (reply, close) = self.call_local(client, spec, argv);
        let protocol = client.session.borrow().answers_in(); // HELLO answers in the new one
        let mut line = client.line.borrow_mut();
        if let Some(reply) = &reply {
            line.answer(protocol, reply);
        }
        line.closing |= close;
    }

    /// Calls a node-local handler; answers its reply, if it has one, and whether the connection then closes.
    fn call_local(
        &mut self,
        client: &Rc<Client>,
        spec: &'static CommandSpec<LocalHandler>,
        argv: &[&[u8]],
    ) -> (Option<Reply<'static>>, bool) {
        let run = match spec.handler {
            LocalHandler::Plain(run) => run,
            LocalHandler::Await(parse) => {
                let known = parse(argv).map(|awaited| self.known_now(client, awaited));
                return (Some(known.unwrap_or_else(Reply::Error)), false);
            }
            LocalHandler::Unblock => return (Some(self.unblock_here(argv)), false),
            LocalHandler::Logged(words) => {
                let refused = self.words_for_log(words, argv).err();
                return (Some(Reply::Error(refused.unwrap_or(ReplyError::SYNTAX))), false);
            }
            _ => return (Some(Reply::Error(ReplyError::SYNTAX)), false),
        };
        if let Err(error) = check_enabled(&self.config, spec) {
            return (Some(Reply::Error(error)), false);
        }
        let outcome = run(&mut client.session.borrow_mut(), self, argv);
        match outcome {
            LocalOutcome::Reply(reply) => (Some(reply), false),
            LocalOutcome::Close(reply) => (reply, true),
        }
    }

    /// WATCH. It is refused if EXEC could not carry the keys in its one request, or the node has no memory for them.
    fn watch(&mut self, client: &Rc<Client>, facts: &Facts, argv: &[&[u8]]) {
        let more: usize = argv.iter().map(|key| key.len()).sum();
        let mut session = client.session.borrow_mut();
        let refusal = if session.watched_bytes() + more > self.config.max_request {
            errors::TRANSACTION_TOO_LARGE
        } else if client.account.set_session(session.memory_bytes(argv)) {
            drop(session);
            self.enqueue_read(client, waiting_read(client, facts, argv, Purpose::Watch));
            // What follows may need the precondition (EXEC), so it waits until there is one.
            let mut line = client.line.borrow_mut();
            line.stalled = !line.is_empty() && !is_planted(Canary::WatchNotAwaited);
            return;
        } else {
            errors::NO_MEMORY_FOR_REQUEST
        };
        session.watch_refused = true;
        answer(client, facts, &Reply::Error(refusal));
    }

    /// EXEC: one request with the watched revisions as preconditions. Local commands wait for its answer.
    fn exec(&mut self, client: &Rc<Client>, facts: &Facts) {
        let (multi, watched, watch_refused) = {
            let mut session = client.session.borrow_mut();
            let Some(multi) = session.multi.take() else {
                drop(session);
                return answer(client, facts, &Reply::Error(errors::EXEC_WITHOUT_MULTI));
            };
            let refused = session.watch_refused;
            (multi, session.unwatch(), refused)
        };
        if multi.failed {
            return answer(client, facts, &Reply::Error(errors::EXEC_ABORTED));
        }
        if watch_refused {
            coverage::reached(Mark::WatchRefused);
            return answer(client, facts, &Reply::Error(errors::EXEC_WITHOUT_ITS_WATCH));
        }
        if multi.calls.count() == 0 && watched.is_empty() {
            return answer(client, facts, &Reply::Array(Vec::new()));
        }
        if let Err(error) =
            multi.calls.commands().try_for_each(|argv| self.admit_queued(facts, &argv))
        {
            return answer(client, facts, &Reply::Error(error)); // the disk has filled up since it was queued, say
        }
        let (plan, replacements) = if multi.local_bytes > 0 {
            self.plan_exec(client, &multi.calls)
        } else {
            Default::default()
        };
        let mut replacements = replacements.iter();
        let (mut db, mut subscribes) = (facts.db, false);
        let databases = self.machine.settings().databases();
        let mut refused = plan.refused().into_iter();
        let calls = multi.calls.commands().filter(|_| refused.next() != Some(true));
        let calls = calls.filter_map(|argv| match find(&argv) {
            Ok(Found::Local(_)) => {
                db = selected_database(&argv, databases).unwrap_or(db); // a SELECT moves the commands behind it, though it has not run
                let replacement = replacements.next()?.as_ref()?;
                Some((db as u16, replacement.iter().map(Vec::as_slice).collect()))
            }
            found => {
                subscribes |= found.is_ok_and(|found| is_subscription(found.flags()));
                Some((db as u16, argv))
            }
        });
        let has_local = plan.calls.iter().any(|call| *call != Planned::Logged);
        #[cfg(feature = "canaries")]
        if is_planted(Canary::ExecInPieces) && !has_local && watched.is_empty() {
            return self.exec_in_pieces(client, facts, &calls.collect::<Vec<_>>());
        }
        let exec = has_local.then(|| Box::new(plan));
        let (id, place) = (client.id, Place::Batched { protocol: facts.protocol, exec });
        self.submit(client, place, |batch, latest| {
            entry::push_transaction_from::<&[u8]>(batch, id, latest, &watched, calls);
        });
        if has_local {
            client.line.borrow_mut().stalled = true; // what follows must see what they change
        }
        if subscribes {
            client.begins_subscribing();
        }
    }

    /// Decides where each queued command runs. Also returns, for each node-local one, the command that replaces it in the log, if any.
    fn plan_exec(
        &self,
        client: &Client,
        calls: &PackedCommands,
    ) -> (ExecPlan, Vec<Option<Vec<Vec<u8>>>>) {
        let mut config = None; // a change of settings holds for the commands behind it, though it has not run
        let (mut plan, mut replacements) = (ExecPlan::default(), Vec::new());
        let mut login = QueuedLogin::new(&client.session.borrow());
        for argv in calls.commands() {
            let found = find(&argv).ok();
            if let Some(Err(refusal)) = found.map(|found| login.admit(self, found, &argv)) {
                plan.calls.push(Planned::Refused(refusal));
                continue;
            }
            if found.is_some_and(|found| found.name() == "MONITOR") {
                plan.calls.push(Planned::Refused(errors::MONITOR_IN_MULTI));
                continue;
            }
            if !matches!(found, Some(Found::Local(_))) {
                plan.calls.push(Planned::Logged);
                continue;
            }
            let own = || planned_select(&argv, self.machine.settings().databases());
            let (planned, replacement) =
                if let Ok(Some(shared)) = self.shared_part(&mut config, &argv) {
                    (Planned::Behind(own()), Some(shared))
                } else if let Some(words) =
                    self.unblocks_in_log(&argv).or_else(|| self.logged_words(&argv))
                {
                    (Planned::Logged, Some(words))
                } else {
                    (Planned::Here(own()), None)
                };
            plan.calls.push(planned);
            replacements.push(replacement);
        }
        (plan, replacements)
    }

    /// A planted bug: each command of a transaction is a request of its own.
    #[cfg(feature = "canaries")]
    fn exec_in_pieces(&mut self, client: &Rc<Client>, facts: &Facts, calls: &[(u16, Vec<&[u8]>)]) {
        client.line.borrow_mut().answer_head(calls.len());
        for (db, argv) in calls {
            let place = Place::Batched { protocol: facts.protocol, exec: None };
            self.submit(client, place, |batch, latest| {
                entry::push_command(batch, client.id, latest, *db, argv);
            });
        }
    }

    /// The state machine has run a transaction: its local commands run now.
    pub(crate) fn finish_exec(
        &mut self,
        client: &Rc<Client>,
        plan: ExecPlan,
        applied: Vec<Reply<'static>>,
    ) -> Reply<'static> {
        let (mut closes, answers_last, mut reply_bytes) = (false, plan.answers_last, 0);
        self.begin_commands();
        let reply = plan.carry_out(applied, |argv| {
            let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
            let Ok(found @ Found::Local(spec)) = find(&argv) else {
                return Reply::Error(ReplyError::SYNTAX);
            };
            let user = client.session.borrow().user.clone();
            if self.is_guarded(&user)
                && let Err(refusal) = self.permit(client, found, &argv, Context::Multi)
            {
                return Reply::Error(refusal);
            }
            let (reply, close) = self.call_local(client, spec, &argv);
            closes |= close;
            let reply = reply.unwrap_or(Reply::Ok);
            reply_bytes += LOCAL_BYTES_PER_BYTE * encoded_bytes_max(&reply, Protocol::Resp2);
            if reply_bytes as u64 > self.budget.read_bytes() {
                client.line.borrow_mut().evict(); // the transaction was applied, so its remaining commands still run
                return Reply::Nil;
            }
            let command = Running { name: spec.name, flags: spec.flags };
            self.note_local(client, command, &argv, &reply);
            reply
        });
        if !answers_last {
            let Session { exec_name, protocol, .. } = *client.session.borrow();
            self.note_local(client, EXEC, &[&exec_name], &reply);
            client.line.borrow_mut().answer_exec_in(protocol);
        }
        client.line.borrow_mut().closing |= closes;
        reply
    }
}

/// SUBSCRIBE and the like at the sentinel's port.
fn listen(client: &Rc<Client>, facts: &Facts, found: Found, argv: &[&[u8]]) {
    client.subscriber.set(true);
    let told = client.session.borrow_mut().events.change(found.name(), argv);
    let reply = told.filter(|_| !facts.in_multi).unwrap_or_else(|| {
        client.session.borrow_mut().fail_multi();
        Reply::Error(errors::NOT_AT_SENTINEL)
    });
    answer(client, facts, &reply);
    client.charge_session();
}

/// An upper bound of the memory that a node-local command needs because of its arguments.
fn local_bytes(found: Found, argv: &[&[u8]]) -> usize {
    let describes = matches!(found.name(), "COMMAND|INFO" | "COMMAND|DOCS");
    let per_argument = if describes { DESCRIPTION_BYTES } else { LOCAL_BYTES_PER_ARGUMENT };
    argv.iter().map(|argument| LOCAL_BYTES_PER_BYTE * argument.len() + per_argument).sum()
}

/// Whether this is a line of an HTTP request, which a web page may have had somebody's browser send. The lines behind it may be commands.
pub(crate) fn is_http(argv: &[&[u8]]) -> bool {
    let name = argv.first().copied().unwrap_or_default();
    name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"Host:")
}

/// Whether a command is about keys, or sends a message: to Redis a client that monitors is a replica, which may do neither.
fn touches_keys(found: Found) -> bool {
    matches!(found, Found::Core(spec)
        if !spec.keys.is_none() || spec.handler.is_write() && !is_subscription(spec.flags))
}

pub(crate) fn is_exec(name: &&[u8]) -> bool {
    name.eq_ignore_ascii_case(b"EXEC")
}

/// Commands that are run, not queued, inside MULTI.
fn leaves_multi(found: Found) -> bool {
    match found {
        Found::Core(_) => false,
        Found::Local(spec) => {
            !matches!(
                spec.handler,
                LocalHandler::Plain(_)
                    | LocalHandler::Unblock
                    | LocalHandler::Logged(_)
                    | LocalHandler::Await(_)
                    | LocalHandler::Dump
            ) || ["QUIT", "RESET"].contains(&spec.name)
        }
    }
}

fn waiting_read(client: &Client, facts: &Facts, argv: &[&[u8]], purpose: Purpose) -> WaitingRead {
    let command = PackedCommands::of(argv);
    let (protocol, db, user) = (facts.protocol, facts.db, facts.user.clone());
    // An old precondition would only let EXEC fail, and an old backup may lack what somebody counts on.
    let is_answered = purpose.is_answered();
    let consistency = if is_answered { facts.consistency } else { Consistency::Linearizable };
    let is_kept = facts.is_kept && is_answered;
    WaitingRead {
        protocol,
        db,
        user,
        credential: client.session.borrow().credential,
        command,
        consistency,
        purpose,
        is_kept,
        index: None,
        tick: None,
    }
}

fn answer(client: &Rc<Client>, facts: &Facts, reply: &Reply<'_>) {
    client.line.borrow_mut().answer(facts.protocol, reply);
}

/// Inside MULTI: keeps the command for EXEC.
fn queue(client: &Rc<Client>, facts: &Facts, found: Found, argv: &[&[u8]], bytes_max: usize) {
    let mut session = client.session.borrow_mut();
    let reply = if found.flags().contains(Flags::NO_MULTI) {
        session.fail_multi();
        Reply::Error(errors::NOT_IN_MULTI)
    } else {
        if found.name() == "CLIENT|CACHING" {
            session.queue_caching(argv.get(2).copied().unwrap_or_default());
        }
        let local_bytes =
            if matches!(found, Found::Local(_)) { local_bytes(found, argv) } else { 0 };
        session.queue(argv, local_bytes, bytes_max, |bytes| client.account.fits_session(bytes))
    };
    drop(session);
    client.charge_session();
    answer(client, facts, &reply);
}
