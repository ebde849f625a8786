//! The event loop: accepts connections, reads and dispatches commands, and runs timers.
//!
//! The shell around the state machine: it owns the machine, the clients and the requests under way, on one thread.
//! Writes go out through `replica::proposals`, reads wait in `replica::reads`, replies come back out of this node's own apply.
//! `dispatch` decides what a command needs; this file moves it along. Nothing here waits: every function runs to its end.

mod accept;
pub(crate) mod auth;
pub(crate) mod backpressure;
pub(crate) mod busy;
pub(crate) mod connection;
mod dispatch;
pub(crate) mod group_commit;
pub mod listeners;
mod prefetch;
mod queued_login;
pub(crate) mod timers;
mod wakes;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry;
use steadfast_core::machine::{ReadOutcome, StateMachine, WatchOutcome};
use steadfast_replication::api::{Intake, Outlet, PARCELS_INFLIGHT_BYTES_MAX, Status};
use steadfast_replication::ports::Clock;
use steadfast_replication::storage::Piece;
use steadfast_replication::types::{Checkpoint, Committed, Role, StateHealth, is_checkpoint};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

pub(crate) use wakes::Wakes;

use auth::UserEvents;
use backpressure::Backpressure;
use busy::{Busy, monitored};
use connection::Reader;
use listeners::{ListenError, Reconfigure};
use prefetch::Lookahead;

use crate::client::budget::Budget;
use crate::client::pause::Pause;
use crate::client::session::Consistency;
use crate::client::{Client, ExecPlan, Place, Purpose, WaitingRead};
use crate::config::Config;
use crate::errors;
use crate::os::logging;
use crate::ports::Process;
use crate::replica::apply::Replies;
use crate::replica::blocked::Waiting;
use crate::replica::eviction::Eviction;
use crate::replica::proposals::{Batches, Origin};
use crate::replica::raft::Wishes;
use crate::replica::rdb_save::RdbSaves;
use crate::replica::reads::Rounds;
use crate::replica::sandbox::{LuaSurroundings, contain_read};
use crate::replica::snapshot::rdb_stream::Dumps;
use crate::replica::snapshot::receivers::SnapshotCopies;
use crate::replica::snapshot::replay_cost::ReplayWork;
use crate::replica::snapshot::restore::Restore;
use crate::replica::startup::Startup;
use crate::replica::wait::Awaiting;
use crate::run::Observer;
use crate::stats::Activity;
use crate::stats::acl_log::AclLog;
use crate::tracking::{Own, Tracking};

/// Parcels under way at once. One is being synced while the next gathers; more would only make each one smaller.
const PARCELS_UNDERWAY_ALONE: usize = 2;
/// The same with peers: a round trip more is under way.
const PARCELS_UNDERWAY_CLUSTER: usize = 8;

/// The shell, shared by the tasks of one thread.
pub(crate) type SharedShell<C> = Rc<RefCell<Shell<C>>>;
/// Who is owed the reply of a request: a client, and the ticket of its place in the line.
pub(crate) type Owner = (Rc<Client>, u64);

/// See the file's head.
#[allow(clippy::struct_excessive_bools)] // each is a fact of its own
pub(crate) struct Shell<C> {
    pub(crate) machine: StateMachine,
    pub(crate) surroundings: LuaSurroundings,
    pub(crate) busy: Busy,
    pub(crate) config: Config,
    /// Lets CONFIG SET change the addresses and certificates of the client listeners.
    pub(crate) listeners: Box<dyn Reconfigure>,
    pub(crate) clock: C,
    pub(crate) status: Arc<Status>,
    intake: mpsc::Sender<Intake>,
    pub(crate) origin: Origin,
    pub(crate) observer: Rc<dyn Observer>,
    pub(crate) clients: BTreeMap<u64, Rc<Client>>,
    pub(crate) next_client: u64,
    /// The input buffer of all connections that have nothing unread.
    pub(crate) spare_reader: Option<Box<Reader>>,
    pub(crate) lookahead: Lookahead,
    /// When connections were last looked at for buffers that they do not use.
    pub(crate) idle_looked: Duration,
    pub(crate) batches: Batches<Owner>,
    /// A connection holds replies back for a write that has no number yet: that is not to wait for others.
    pub(crate) is_output_held: bool,
    pub(crate) backpressure: Backpressure,
    pub(crate) budget: Rc<Budget>,
    pub(crate) rounds: Rounds<Owner>,
    /// Who is owed the reply of a request that waits for a key.
    pub(crate) waiting: Waiting,
    /// Who waits for something else.
    pub(crate) awaiting: Awaiting,
    /// Who is to get a dump of the state.
    pub(crate) dumps: Dumps,
    /// CLIENT PAUSE.
    pub(crate) pause: Option<Pause>,
    /// Clients whose line may have come to a read while replies were filled in.
    pub(crate) stirred: Vec<Rc<Client>>,
    /// Transactions that were applied this turn and hold local commands, which need the whole shell to run.
    executed: Vec<Executed>,
    /// Applied index at which a tick was last asked for.
    pub(crate) tick_asked_at: Option<u64>,
    /// Whether this incarnation has registered and has applied its flags and files (`replica/startup.rs`), or serves the importer.
    pub(crate) serving: bool,
    pub(crate) startup: Startup,
    /// Whether clients may see the state (`replica/divergence.rs`).
    pub(crate) state_health: StateHealth,
    /// The client that brings in what was here before this node (`import/first_start.rs`): nobody else is served until it is done.
    pub(crate) importer: Option<u64>,
    pub(crate) closing: bool,
    /// Subscribers whose connections are gone, and whose subscriptions are to end.
    pub(crate) departed: Vec<Rc<Client>>,
    /// Who was last known to lead; 0 before anybody was.
    pub(crate) known_leader: u64,
    /// A client said SHUTDOWN.
    pub(crate) shutdown_asked: bool,
    pub(crate) rdb_saves: RdbSaves,
    pub(crate) snapshot_copies: SnapshotCopies,
    /// A snapshot was requested, and none has begun since.
    pub(crate) save_asked: bool,
    pub(crate) replay_work: ReplayWork,
    pub(crate) wishes: Wishes,
    pub(crate) eviction: Eviction,
    /// Where the state goes that is being written down.
    pub(crate) snapshot: Option<mpsc::Sender<Piece>>,
    /// The state that is being read, to replace this one.
    pub(crate) restore: Option<Restore>,
    /// The log was asked to close.
    log_closing: bool,
    /// Since when memory is due to be read again.
    pub(crate) scrub_from: Duration,
    /// Deadlines are looked at seldom, until something comes.
    pub(crate) rests: bool,
    /// When the state was last known to follow the log, and its index then.
    pub(crate) followed: (Duration, u64),
    end: Option<Result<(), String>>,
    pub(crate) wakes: Wakes,
    pub(crate) figures: crate::stats::counters::Figures,
    /// What it does for its clients.
    pub(crate) activity: Activity,
    pub(crate) process: Rc<dyn Process>,
    pub(crate) acl_log: AclLog,
    /// Which clients keep copies of what they have read.
    pub(crate) tracking: Tracking,
}

/// An empty state, as a release makes it that knows levels up to this one.
fn machine_of(level: u32) -> StateMachine {
    StateMachine::new().of_release(level).expect("a new state is of the first level")
}

/// The reason for which a node stops at a log entry.
fn cannot_apply(index: u64, error: &impl std::fmt::Display) -> String {
    format!(
        "the log entry {index} can't be applied: {error}. It was committed and is kept in the log; nothing \
         was changed or lost. It may come from a newer release: start that one here."
    )
}

impl<C: Clock> Shell<C> {
    pub(crate) fn new(
        config: Config,
        clock: C,
        status: Arc<Status>,
        intake: mpsc::Sender<Intake>,
        origin: Origin,
        observer: Rc<dyn Observer>,
    ) -> Self {
        let (started, wall_ms) = (clock.monotonic(), clock.wall_ms());
        let activity = Activity::new(started, wall_ms, &config.watching);
        Self {
            machine: machine_of(config.level),
            surroundings: LuaSurroundings::new(),
            busy: Busy::default(),
            budget: Budget::new(config.client_bytes(), config.room_bytes()),
            config,
            listeners: Box::new(()),
            clock,
            status,
            intake,
            origin,
            observer,
            clients: BTreeMap::new(),
            next_client: origin.first_client(),
            spare_reader: None,
            lookahead: Lookahead::default(),
            idle_looked: started,
            batches: Batches::new(),
            is_output_held: false,
            backpressure: Backpressure::default(),
            rounds: Rounds::new(),
            waiting: Waiting::new(),
            awaiting: Awaiting::default(),
            dumps: Dumps::default(),
            pause: None,
            stirred: Vec::new(),
            executed: Vec::new(),
            tick_asked_at: None,
            serving: false,
            startup: Startup::default(),
            state_health: StateHealth::Healthy,
            importer: None,
            closing: false,
            departed: Vec::new(),
            known_leader: 0,
            shutdown_asked: false,
            rdb_saves: RdbSaves::new(started, wall_ms),
            snapshot_copies: SnapshotCopies::default(),
            save_asked: false,
            replay_work: ReplayWork::default(),
            wishes: Wishes::default(),
            eviction: Eviction::default(),
            snapshot: None,
            restore: None,
            log_closing: false,
            scrub_from: started,
            rests: false,
            followed: (started, 0),
            end: None,
            wakes: Wakes::default(),
            figures: crate::stats::counters::Figures::new(started, wall_ms),
            activity,
            process: Rc::new(()),
            acl_log: AclLog::default(),
            tracking: Tracking::default(),
        }
    }

    pub(crate) fn wakes(&self) -> Wakes {
        self.wakes.clone()
    }

    /// Log time as this node estimates it.
    pub(crate) fn log_time(&self) -> UnixMillis {
        self.log_time_at(self.clock.monotonic())
    }

    /// The same for a moment at which the clock has been read.
    pub(crate) fn log_time_at(&self, now: Duration) -> UnixMillis {
        UnixMillis(self.status.log_time_ms_at(now)).max(self.machine.last_stamp().time)
    }

    /// When a request that arrives now has waited long enough, on the monotonic clock.
    pub(crate) fn deadline(&self) -> Duration {
        self.clock.monotonic() + self.config.request_timeout()
    }

    /// Changes settings. A shorter time-out holds for those who wait already.
    ///
    /// # Errors
    /// Their certificates or addresses cannot be used. No setting was changed.
    pub(crate) fn configure(&mut self, config: Config) -> Result<(), ListenError> {
        self.reconfigure_listeners(&config)?;
        let shorter = config.request_timeout() < self.config.request_timeout();
        if config.logs != self.config.logs {
            logging::follow(&config.logs);
        }
        let before = self.config.session_time();
        self.activity.configure(&config.watching);
        self.config = config;
        self.wishes.session_time |= self.config.session_time() != before;
        self.wakes.flush.notify_one();
        if shorter {
            let deadline = self.deadline();
            self.batches.shorten(deadline);
            self.rounds.shorten(deadline);
        }
        Ok(())
    }

    /// The applied index at which a read that comes now may run without asking anybody; none if it needs a round. A node that
    /// is the quorum alone acknowledges nothing that it has not applied. A leader under its lease knows what is committed, which
    /// may be more than it has applied: another node may have acknowledged it already.
    pub(crate) fn index_at_once(&self, consistency: Consistency) -> Option<u64> {
        let any = consistency == Consistency::Stale && !is_planted(Canary::StaleReadAsks)
            || self.status.sole_voter()
            || is_planted(Canary::ReadWithoutIndex);
        if any {
            return Some(0);
        }
        let index = self.status.lease_index(&self.clock)?;
        Some(if is_planted(Canary::LeaseReadsApplied) { 0 } else { index })
    }

    /// The time that a read goes by. One that may be stale sees the state as the last applied entry left it.
    pub(crate) fn reading_time(&self, consistency: Consistency, now: Duration) -> UnixMillis {
        match consistency {
            Consistency::Linearizable => self.log_time_at(now),
            Consistency::Stale => self.machine.last_stamp().time,
        }
    }

    // ---- writes ----------------------------------------------------------------------------------------------

    /// Whether no other node has a say in what is written.
    pub(crate) fn is_alone(&self) -> bool {
        self.status.sole_voter()
    }

    /// Ends a turn: begins a read round and numbers waiting requests, as far as the bounds let them go.
    pub(crate) fn flush(&mut self) {
        self.is_output_held = false;
        if self.shutdown_asked {
            self.begin_shutdown();
        }
        self.leave_departed();
        self.tend_copies();
        self.tell_wishes();
        self.begin_read_round();
        let underway_max =
            if self.is_alone() { PARCELS_UNDERWAY_ALONE } else { PARCELS_UNDERWAY_CLUSTER };
        let is_served = self.serving && self.restore.is_none() && self.status.leader_id() != 0;
        if is_served && (self.snapshot_strain() >= 1.0 || self.make_room()) {
            return; // what is applied next goes on, or the next step of the snapshot
        }
        // While a state is being put in place replies would wait for it: what is not sent is refused in time, and was not applied.
        while is_served
            && self.batches.has_waiting()
            && self.batches.parcels_inflight() < underway_max
            && self.batches.bytes_inflight() < PARCELS_INFLIGHT_BYTES_MAX
        {
            let latest = self.latest_by_size();
            let stamp = |request: &mut [u8]| {
                entry::raise_latest(request, latest(request.len())).expect("this node encoded it");
            };
            let (batches, intake) = (&mut self.batches, &self.intake);
            let mut sent = Ok(());
            batches.number(self.origin, stamp, |sequence, op| {
                let parcel = intake.try_send(Intake::Parcel { sequence, op });
                sent = std::mem::replace(&mut sent, Ok(())).and(parcel);
            });
            if let Err(error) = sent {
                self.not_sent(&error);
                return;
            }
        }
        self.unpark();
        self.budget.set_queue_bytes(self.batches.memory_bytes());
        self.budget.serve_waiters();
    }

    pub(crate) fn send(&mut self, message: Intake) {
        if let Err(error) = self.intake.try_send(message) {
            self.not_sent(&error);
        }
    }

    /// Replication takes nothing any more. If it has ended it has said why: its last word waits to be received, and is not cut short.
    fn not_sent(&mut self, error: &TrySendError<Intake>) {
        if let TrySendError::Full(_) = error {
            let text = "the replication thread takes nothing any more. Every acknowledged write is in the log; start this node \
                        again, and look at its disk if it comes back.";
            self.stop(Err(text.to_owned()));
        }
    }

    // ---- reads -----------------------------------------------------------------------------------------------

    /// Asks for the index of the reads that have joined the next round, if there are any.
    pub(crate) fn begin_read_round(&mut self) {
        if let Some(round) = self.rounds.begin() {
            self.send(Intake::Read { round });
        }
    }

    /// A read that can't run at once takes its place: it waits for its index to be applied, or joins the next round for one.
    pub(crate) fn enqueue_read(&mut self, client: &Rc<Client>, mut read: WaitingRead) {
        if read.purpose.is_answered() {
            self.activity.running = None; // its end is in `run_reads`
        }
        read.index = self.index_at_once(read.consistency);
        let index = read.index;
        let ticket = client.line.borrow_mut().stand(Place::Read(Box::new(read)));
        match index {
            Some(_) if index <= self.readable() => self.run_reads(client),
            Some(index) => {
                if self.readable().is_none() {
                    coverage::reached(Mark::ReadAwaitedState);
                }
                self.rounds.await_index(index, self.deadline(), (Rc::clone(client), ticket));
            }
            None => {
                if self.status.role() == Role::Leader {
                    coverage::reached(Mark::LeaseOver);
                }
                self.rounds.join(self.deadline(), (Rc::clone(client), ticket));
                self.wakes.flush.notify_one();
            }
        }
    }

    /// Runs the reads at the head of a client's line whose index the state has reached, in order.
    pub(crate) fn run_reads(&mut self, client: &Rc<Client>) {
        while let Some(clock) = self.run_reads_until_script(client)
            && self.run_script_read(client, clock)
        {}
    }

    /// Runs a client's reads up to the first script. If that script can run now, returns the log time that it must use.
    fn run_reads_until_script(&mut self, client: &Rc<Client>) -> Option<UnixMillis> {
        let applied = self.readable()?;
        let seed = self.figures.read_seed();
        let (mut wait_for, mut ran, mut dumps) = (None, Vec::new(), false);
        let (mut kept, mut watches, mut script_clock) = (Vec::new(), false, None);
        let mut line = client.line.borrow_mut();
        let first_ticket = line.head_read_ticket();
        while line.run_head(applied, |read| {
            let argv = read.command.first();
            let first = read.tick.map(|tick| tick.clock.max(self.machine.last_stamp().time));
            let began = self.clock.monotonic();
            let clock = first.unwrap_or_else(|| self.reading_time(read.consistency, began));
            let outcome = if let Err(refusal) = self.still_permits(read, &argv) {
                ReadOutcome::Reply(Reply::Error(refusal))
            } else if read.purpose == Purpose::Dump {
                dumps = true;
                return None;
            } else if read.purpose == Purpose::Script {
                script_clock = Some(clock);
                return None;
            } else if read.purpose == Purpose::Watch {
                watches = true;
                self.watch_keys(client, read.db, &argv, clock)
            } else {
                self.machine.limit_reads(self.budget.read_bytes());
                contain_read(|| self.machine.read(read.db, &argv, clock, seed))
            };
            if self.restore.is_some() {
                coverage::reached(Mark::ReadWhileRestoring);
            }
            match outcome {
                ReadOutcome::Reply(reply) => {
                    ran.extend(self.late_read(read, &argv, &reply, began));
                    if read.is_kept {
                        kept.push(read.command.clone());
                    }
                    Some(reply)
                }
                ReadOutcome::AwaitStamp(stamp) => {
                    wait_for = Some((stamp, clock));
                    None
                }
            }
        }) {}
        line.wake_after_reads(first_ticket);
        drop(line);
        ran.iter().for_each(|read| self.note_late(client, read));
        kept.iter().for_each(|command| self.remember_read(client, &command.first()));
        if watches {
            client.charge_session();
        }
        if let Some((stamp, clock)) = wait_for {
            self.await_tick(client, stamp, clock);
        }
        if dumps {
            self.await_dump(client);
        }
        script_clock
    }

    /// Makes the read at the head of a client's reply queue, which ran at `clock`, wait until log time has reached `stamp`.
    pub(crate) fn await_tick(&mut self, client: &Rc<Client>, stamp: UnixMillis, clock: UnixMillis) {
        coverage::reached(Mark::ReadAwaitedTick);
        let waits = client.line.borrow_mut().await_stamp(stamp, clock, self.deadline());
        if let Some((ticket, deadline)) = waits {
            self.rounds.await_stamp(stamp, deadline, (Rc::clone(client), ticket));
        }
        self.ask_for_tick();
    }

    /// WATCH: remembers the precondition of each key in the session.
    pub(crate) fn watch_keys(
        &self,
        client: &Rc<Client>,
        db: usize,
        argv: &[&[u8]],
        clock: UnixMillis,
    ) -> ReadOutcome<'static> {
        let mut watched = Vec::new();
        for key in argv.iter().skip(1) {
            match self.machine.watch(db, key, clock) {
                WatchOutcome::Token(token) => watched.push(token),
                WatchOutcome::AwaitStamp(stamp) => return ReadOutcome::AwaitStamp(stamp),
            }
        }
        client.session.borrow_mut().watch(watched);
        ReadOutcome::Reply(Reply::Ok)
    }

    pub(crate) fn ask_for_tick(&mut self) {
        let at = Some(self.machine.applied_index());
        if self.status.role() == Role::Leader && self.tick_asked_at != at {
            self.tick_asked_at = at;
            self.send(Intake::Tick);
        }
    }

    // ---- what comes back -------------------------------------------------------------------------------------

    /// Takes one message of replication.
    pub(crate) fn take(&mut self, message: Outlet) {
        self.follow_state_health();
        let is_last = matches!(message, Outlet::Fatal(_) | Outlet::Stopped);
        if self.restore.is_some() && !is_last {
            return; // it could not be read
        }
        match message {
            Outlet::Apply { entries } => {
                let before = self.machine.work_instructions();
                self.apply(&entries);
                let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
                self.replay_work.add(bytes, self.machine.work_instructions().wrapping_sub(before));
            }
            Outlet::Restore { .. } => {} // see `receive`
            Outlet::Replayed => self.tell_restored(),
            Outlet::ReadIndex { round, index } => self.confirm_round(round, index),
            Outlet::TakeSnapshot { pieces } => self.begin_snapshot(pieces),
            Outlet::SnapshotRead(reading) => self.begin_dump(reading),
            Outlet::Holders { question, holders } => self.awaiting.told(question, holders),
            Outlet::StatusChanged => {
                self.watch_leader();
                self.wakes.flush.notify_one();
            }
            Outlet::Fatal(error) => self.stop(Err(error.to_string())),
            Outlet::Stopped => self.stop(Ok(())),
        }
    }

    /// Gives the state machine the node-local settings that it needs to apply entries.
    fn prepare_machine(&mut self) {
        self.machine.hear_scripts(!self.activity.monitors.is_empty());
        self.machine.hear_touched(self.tracking.is_on());
        self.machine.limit_memory(self.config.apply_bytes_max());
        self.machine.limit_reads(self.budget.logged_read_bytes());
        self.machine.lend_memory(self.budget.borrowed());
    }

    fn apply(&mut self, entries: &[Committed]) {
        let mut checkpoints = Vec::new();
        let now = self.clock.monotonic();
        self.prepare_machine();
        let mut surroundings = monitored!(self, None);
        let mut replies = Replies {
            batches: &mut self.batches,
            waiting: &mut self.waiting,
            origin: self.origin,
            stirred: &mut self.stirred,
            executed: &mut self.executed,
            clients: &self.clients,
            last_client: None,
            limits: self.config.output_limits,
            clock: &self.clock,
            observer: &*self.observer,
            activity: &mut self.activity,
            unknown: &mut self.figures.unknown,
            now,
            began: now,
            first: None,
            is_transaction: false,
            index: 0,
            denials: Vec::new(),
            users: UserEvents::default(),
            tracking: &mut self.tracking,
            budget: &self.budget,
            own: Own::default(),
        };
        for entry in entries {
            self.observer.applying(entry.index);
            replies.index = entry.index;
            let (began, expired) = (replies.now, self.machine.expired());
            replies.first = None;
            #[cfg(feature = "canaries")]
            if is_planted(Canary::LocalClockExpiry) {
                self.machine.expire_by_local_clock(UnixMillis(self.clock.wall_ms()));
            }
            let before = self.machine.last_stamp().time;
            let applied = self.machine.apply(
                entry.index,
                &self.observer.payload_to_apply(entry.index, &entry.payload),
                &mut surroundings,
                &mut replies,
            );
            if let Err(error) = applied {
                return self.stop(Err(cannot_apply(entry.index, &error)));
            }
            if self.machine.expired() != expired {
                replies.note_expiry(began);
            }
            self.budget.set_queue_bytes(replies.batches.memory_bytes());
            self.budget.grow_data(self.machine.stored_bytes());
            self.observer.applied(entry.index, entry.term, &entry.payload, &self.machine);
            if is_checkpoint(entry.index, before, self.machine.last_stamp().time) {
                checkpoints.push(Checkpoint { index: entry.index, digest: self.machine.digest() });
            }
        }
        let (denials, users) = (replies.denials, replies.users);
        self.end_busy();
        self.note_denials(denials);
        self.follow_users(&users);
        self.broadcast_changes();
        checkpoints.into_iter().for_each(|own| self.send(Intake::Checkpoint(own)));
    }

    /// After a turn's messages: tells replication how far the state is, and runs what waited for that.
    pub(crate) fn settle(&mut self) {
        self.end_rest();
        let index = self.machine.applied_index();
        let own = self.machine.gateway(self.origin.node);
        let own = own.filter(|gateway| gateway.incarnation == self.origin.incarnation);
        let passed = own.map_or(0, |gateway| gateway.passed);
        self.send(Intake::Applied { index, passed, registered: own.is_some() });
        self.advance_startup();

        for Executed { owner: (client, ticket), plan, applied, index } in
            std::mem::take(&mut self.executed)
        {
            let reply = self.finish_exec(&client, *plan, applied);
            client.charge_session();
            client.wrote_at.set(index);
            fill(&mut self.stirred, &client, ticket, &reply);
        }
        self.look_at_awaited(false);
        for client in std::mem::take(&mut self.stirred) {
            self.run_reads(&client);
        }
        self.run_reached();
        let stamp = self.machine.last_stamp().time;
        let due = self.machine.next_deadline();
        for (client, _) in self.rounds.stamped(stamp, due) {
            self.run_reads(&client);
        }
        if due.is_some_and(|due| due <= stamp) {
            self.ask_for_tick(); // one entry deletes a bounded number of due keys
        }
        self.reclaim();
        self.update_budget();
        self.tell_room(passed);
        self.watch_room();
        if self.batches.has_waiting() {
            self.wakes.flush.notify_one(); // behind the replies, to which more writes may come at once
        } else {
            self.flush();
        }
        self.close_log();
    }

    /// Whether somebody waits for something that may take too long, or has to be asked for again.
    pub(crate) fn is_waited_for(&self) -> bool {
        self.batches.owes_answers() || !self.rounds.is_empty() || !self.awaiting.is_empty()
    }

    fn confirm_round(&mut self, round: u64, index: u64) {
        let index = if is_planted(Canary::ReadBeforeApplied) { 0 } else { index };
        self.rounds.finish(round, index, |(client, ticket)| {
            client.line.borrow_mut().confirm_read(*ticket, index);
        });
        self.run_reached();
    }

    /// Runs the reads whose index the state has reached.
    fn run_reached(&mut self) {
        while let Some(applied) = self.readable()
            && let Some(reads) = self.rounds.reached(applied)
        {
            reads.for_each(|(client, _)| self.run_reads(&client));
        }
    }

    // ---- the end ---------------------------------------------------------------------------------------------

    /// Runs no further command; what is under way is finished, then the log is closed.
    pub(crate) fn begin_shutdown(&mut self) {
        if !self.closing {
            self.leave_all();
        }
        self.closing = true;
        self.replay_work.begin_shutdown(self.clock.monotonic());
        self.look_at_awaited(false);
        self.close_log();
    }

    /// Once nobody waits for an answer any more. Without a quorum that is when all were told that the outcome is unknown.
    pub(crate) fn close_log(&mut self) {
        let may_close = self.closing && !self.log_closing && !self.batches.owes_answers();
        if may_close && !self.awaits_rdb_save_at_shutdown() && !self.awaits_last_snapshot() {
            self.log_closing = true;
            self.send(Intake::Shutdown);
        }
    }

    /// Replication is gone without a word: its thread died.
    pub(crate) fn replication_gone(&mut self) {
        let text = "the replication thread ended unexpectedly. Every acknowledged write is in the log; \
                    start this node again.";
        self.stop(Err(text.to_owned()));
    }

    pub(crate) fn stop(&mut self, end: Result<(), String>) {
        if self.end.is_none() {
            self.closing |= end.is_err();
            let stirred = &mut self.stirred;
            let refusal = Reply::Error(errors::ended(&end));
            let refused = |(client, ticket): Owner| {
                coverage::reached(Mark::RefusedAtEnd);
                fill(&mut Vec::new(), &client, ticket, &refusal);
            };
            let unknown = |(client, ticket): Owner| {
                fill(stirred, &client, ticket, &Reply::Error(errors::unknown_outcome()));
            };
            self.batches.abandon(refused, unknown);
            self.refuse_reads(Duration::MAX, false, &refusal);
            self.end = Some(end);
            self.wakes.stopped.notify_one();
        }
    }

    /// Answers reads whose deadline is not after `until`: all of them, or those that wait for a tick.
    pub(crate) fn refuse_reads(&mut self, until: Duration, only_ticks: bool, refusal: &Reply<'_>) {
        let (stirred, figures) = (&mut self.stirred, &mut self.figures);
        let refuse = |(client, ticket): Owner| {
            let waits = client.line.borrow_mut().is_waiting_read(ticket);
            if waits {
                coverage::reached(Mark::ReadGivenUp);
                figures.refused += 1;
                fill(stirred, &client, ticket, refusal);
            }
        };
        if only_ticks {
            self.rounds.overdue_ticks(until, refuse);
        } else {
            self.rounds.overdue(until, refuse);
        }
    }

    /// How it ended.
    pub(crate) fn end(&mut self) -> Result<(), String> {
        self.end.take().unwrap_or(Ok(()))
    }
}

/// Fills a place in a client's line and wakes its connection.
pub(crate) fn fill(
    stirred: &mut Vec<Rc<Client>>,
    client: &Rc<Client>,
    ticket: u64,
    reply: &Reply<'_>,
) {
    let mut line = client.line.borrow_mut();
    if line.fill(ticket, reply) {
        client.session.borrow_mut().watch_refused = true;
    }
    if line.heads_with_read() {
        stirred.push(Rc::clone(client));
    }
    line.wake();
}

/// A transaction that the state machine has run, and whose local commands are to run.
pub(crate) struct Executed {
    pub(crate) owner: Owner,
    pub(crate) plan: Box<ExecPlan>,
    pub(crate) applied: Vec<Reply<'static>>,
    /// The entry that it was in.
    pub(crate) index: u64,
}
