//! SAVE, BGSAVE, `save` rules, FLUSHALL and shutdowns: when a node writes the RDB file `dbfilename`, and what it reports about that.
//!
//! A save requests a snapshot, and gets a copy of the snapshot's bytes as they are encoded (`replica/snapshot/receivers.rs`). A thread
//! converts them and writes the file (`file.rs`). See `docs/decisions/2026-12-26-dump-rdb-is-written-and-recognized.md`.

mod file;

use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::machine::StateMachine;
use steadfast_replication::api::Intake;
use steadfast_replication::ports::Clock;
use steadfast_replication::storage::LogConfig;

pub use file::RdbDirectory;

use file::{SaveError, SaveRequest};

use crate::client::session::Consistency;
use crate::commands::NodeFacts;
use crate::config::SaveRule;
use crate::errors;
use crate::event_loop::Shell;
use crate::ports::StopCause;
use crate::redis_format::Reads;

/// After a failed save, the `save` rules wait this long, as in Redis.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The number of snapshots that one save tries. A node abandons at most two in a row to free memory.
const ATTEMPTS_MAX: u32 = 3;
/// A save fails if no snapshot is in progress for this long, although it has requested one.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(60);

/// The save in progress, and the statistics of earlier ones.
#[derive(Debug)]
pub struct RdbSaves {
    /// `None` in the simulator, where saves fail.
    directory: Option<RdbDirectory>,
    current: Option<Save>,
    /// The number of saves that have begun.
    begun: u64,
    /// The number of saves that have succeeded.
    succeeded: u64,
    /// When the last save ended, on the monotonic clock, how long it took, and why it failed.
    last_attempt: Option<(Duration, Duration, Option<String>)>,
    /// When the last save succeeded or the node started, on the monotonic clock and in milliseconds of Unix time.
    last_success: (Duration, u64),
    /// [`StateMachine::changes`] of the state that was saved last. `None` until the node serves.
    saved_changes: Option<u64>,
    /// Whether the file may lack changes that were not counted, because they came before the start or with a leader's snapshot.
    may_be_stale: bool,
    /// [`StateMachine::flushes`] up to the last FLUSHALL that needs no further save.
    handled_flushes: u64,
    /// The numbers of keys that the start has loaded from Redis's files, and that had expired.
    loaded_keys: (u64, u64),
    /// Whether SHUTDOWN had the option SAVE or NOSAVE.
    shutdown_option: Option<bool>,
    has_handled_shutdown: bool,
}

#[derive(Debug)]
struct Save {
    began: Duration,
    attempts: u32,
    cause: Cause,
    stage: Stage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    CommandOrRule,
    /// Redis has finished this save when FLUSHALL replies, so a SAVE or BGSAVE must not be refused because of it, and is queued.
    Flush {
        has_queued_save: bool,
    },
    Shutdown,
}

#[derive(Debug)]
enum Stage {
    /// Waits until this node has applied all that any node had acknowledged when the save began. Without a leader it waits only until
    /// `deadline`, so that the data of a cluster that has lost its quorum can be saved.
    CatchingUp { target: Target, deadline: Duration },
    /// Waits for the next snapshot to begin.
    AwaitingSnapshot { deadline: Duration },
    /// The thread is writing the state that had this index and this count of changes.
    Writing { index: u64, changes: u64, result: Receiver<Result<(), SaveError>> },
}

/// The log index that a save must include.
#[derive(Debug, Clone, Copy)]
enum Target {
    Index(u64),
    /// The index that this read round will return.
    Round(u64),
}

impl RdbSaves {
    /// No saves yet, on a node that started at these times.
    pub(crate) const fn new(started: Duration, started_ms: u64) -> Self {
        Self {
            directory: None,
            current: None,
            begun: 0,
            succeeded: 0,
            last_attempt: None,
            last_success: (started, started_ms),
            saved_changes: None,
            may_be_stale: false,
            handled_flushes: 0,
            loaded_keys: (0, 0),
            shutdown_option: None,
            has_handled_shutdown: false,
        }
    }

    pub(crate) fn set_directory(&mut self, directory: Option<RdbDirectory>) {
        self.directory = directory;
    }

    /// Counts changes from this state on, which the node has recovered at its start.
    pub(crate) fn start_counting(&mut self, state: &StateMachine) {
        self.saved_changes = Some(state.changes());
        self.handled_flushes = state.flushes();
        self.may_be_stale = state.changes() > 0 || self.may_be_stale;
    }

    /// Counts changes from this state on, which the node has imported at its start.
    pub(crate) fn note_import(&mut self, state: &StateMachine, loaded: u64, expired: u64) {
        (self.saved_changes, self.may_be_stale) = (Some(state.changes()), false);
        self.handled_flushes = state.flushes();
        self.loaded_keys = (loaded, expired);
    }

    /// Records that a snapshot has replaced the state, and with it the counter of changes.
    pub(crate) fn note_new_state(&mut self, state: &StateMachine) {
        self.saved_changes = self.saved_changes.map(|_| state.changes());
        self.handled_flushes = state.flushes();
        self.may_be_stale = true;
        if let Some(Save { stage: Stage::Writing { changes, .. }, .. }) = &mut self.current {
            *changes = state.changes();
        }
    }

    /// Records the option of SHUTDOWN: true for SAVE, false for NOSAVE.
    pub(crate) const fn note_shutdown_option(&mut self, saves: Option<bool>) {
        self.shutdown_option = saves;
    }

    /// CONFIG RESETSTAT.
    pub(crate) const fn reset_statistics(&mut self) {
        self.succeeded = 0;
    }

    /// When the save in progress began, on the monotonic clock.
    pub fn began(&self) -> Option<Duration> {
        self.current.as_ref().map(|save| save.began)
    }

    /// The number of successful saves.
    pub const fn count(&self) -> u64 {
        self.succeeded
    }

    /// The Unix time, in seconds, of the last successful save or else of the start.
    pub const fn last_save_seconds(&self) -> u64 {
        self.last_success.1 / 1000
    }

    /// How long the last save took.
    pub fn last_duration(&self) -> Option<Duration> {
        self.last_attempt.as_ref().map(|(_, took, _)| *took)
    }

    /// Why the last save failed.
    pub fn last_error(&self) -> Option<&str> {
        self.last_attempt.as_ref()?.2.as_deref()
    }

    /// The number of changes to `state` since the last successful save or else since the start.
    pub fn unsaved_changes(&self, state: &StateMachine) -> u64 {
        self.saved_changes.map_or(0, |saved| state.changes().saturating_sub(saved))
    }

    /// The numbers of keys that the start has loaded from Redis's files, and that had expired.
    pub const fn loaded_keys(&self) -> (u64, u64) {
        self.loaded_keys
    }

    /// Whether a save waits for the next snapshot.
    pub(crate) const fn awaits_snapshot(&self) -> bool {
        matches!(self.current, Some(Save { stage: Stage::AwaitingSnapshot { .. }, .. }))
    }

    /// The reply to the SAVE that began the save `number`. `None` while that save is in progress.
    pub(crate) fn reply(&self, number: u64) -> Option<Reply<'static>> {
        let reply =
            self.last_error().map_or(Reply::Ok, |why| Reply::Error(errors::save_failed(why)));
        (self.current.is_none() || self.begun > number).then_some(reply)
    }

    fn is_due(&self, rules: &[SaveRule], state: &StateMachine, now: Duration) -> bool {
        let changes = self.unsaved_changes(state).max(self.may_be_stale.into());
        let elapsed = now.saturating_sub(self.last_success.0);
        let is_delayed =
            matches!(self.last_attempt, Some((at, _, Some(_))) if now < at + RETRY_DELAY);
        !is_delayed && rules.iter().any(|rule| changes >= rule.changes && elapsed >= rule.after)
    }

    /// Why a save is to begin now, if one is. As in Redis, FLUSHALL is saved at once if there is any rule.
    fn take_cause(
        &mut self,
        rules: &[SaveRule],
        state: &StateMachine,
        now: Duration,
    ) -> Option<Cause> {
        let was_flushed =
            std::mem::replace(&mut self.handled_flushes, state.flushes()) < state.flushes();
        if was_flushed && !rules.is_empty() {
            return Some(Cause::Flush { has_queued_save: false });
        }
        self.is_due(rules, state, now).then_some(Cause::CommandOrRule)
    }

    fn begin(&mut self, now: Duration, cause: Cause, stage: Stage) {
        self.begun += 1;
        self.current = Some(Save { began: now, attempts: 0, cause, stage });
    }
}

impl<C: Clock> Shell<C> {
    /// Begins a save for SAVE or BGSAVE, and returns its number.
    ///
    /// # Errors
    /// A save is in progress.
    pub(crate) fn begin_rdb_save(&mut self) -> Result<u64, ReplyError> {
        match self.rdb_saves.current.as_mut().map(|save| &mut save.cause) {
            None => Ok(self.begin_requested_save()),
            Some(Cause::Flush { has_queued_save }) if !*has_queued_save => {
                *has_queued_save = true;
                Ok(self.rdb_saves.begun + 1)
            }
            Some(_) => Err(errors::SAVING_ALREADY),
        }
    }

    fn begin_requested_save(&mut self) -> u64 {
        let index = self.index_at_once(Consistency::Linearizable);
        let target = index.map_or_else(|| Target::Round(self.rounds.request()), Target::Index);
        let stage = Stage::CatchingUp { target, deadline: self.deadline() };
        self.rdb_saves.begin(self.clock.monotonic(), Cause::CommandOrRule, stage);
        self.begin_read_round();
        self.catch_up_for_save(target, self.deadline());
        self.end_rest();
        self.rdb_saves.begun
    }

    /// Moves the save in progress on, or begins one if the `save` rules ask for it.
    pub(crate) fn advance_rdb_save(&mut self, now: Duration) {
        let Some(save) = &self.rdb_saves.current else {
            let rules = self.config.persistence.save_rules();
            if self.can_save()
                && !self.closing
                && let Some(cause) = self.rdb_saves.take_cause(rules, &self.machine, now)
            {
                self.begin_automatic_save(cause);
            }
            return;
        };
        match save.stage {
            Stage::CatchingUp { target, deadline } => self.catch_up_for_save(target, deadline),
            Stage::AwaitingSnapshot { .. } if self.snapshot.is_some() => self.await_snapshot(),
            Stage::AwaitingSnapshot { deadline }
                if now >= deadline || self.check_state_health().is_err() =>
            {
                self.end_rdb_save(Err(
                    "this node can't take a snapshot of its state now".to_owned()
                ));
            }
            Stage::AwaitingSnapshot { .. } => {}
            // The save includes the snapshot, so that a client which waits for one knows that the log has been cut short.
            Stage::Writing { index, .. }
                if self.status.snapshot_index() < index && self.is_saving() => {}
            Stage::Writing { .. } => self.take_save_result(),
        }
    }

    /// Whether the state is complete and can be trusted.
    fn can_save(&self) -> bool {
        self.is_serving() && self.restore.is_none() && self.check_state_health().is_ok()
    }

    fn begin_automatic_save(&mut self, cause: Cause) {
        let now = self.clock.monotonic();
        let stage = Stage::AwaitingSnapshot { deadline: now + SNAPSHOT_WAIT_MAX };
        self.rdb_saves.begin(now, cause, stage);
        self.save();
    }

    fn catch_up_for_save(&mut self, target: Target, deadline: Duration) {
        let index = match target {
            Target::Index(index) => Some(index),
            Target::Round(round) => self.rounds.index_of(round),
        };
        if index.is_none() || index > self.readable() {
            let has_leader = self.status.leader_id() != 0;
            if has_leader && self.is_stalled() {
                return self
                    .end_rdb_save(Err("this node has not caught up with the leader".to_owned()));
            }
            if has_leader || self.clock.monotonic() < deadline {
                // A later round may return a higher index, which a busy follower would never reach.
                self.set_save_stage(Stage::CatchingUp {
                    target: index.map_or(target, Target::Index),
                    deadline,
                });
                return;
            }
            tracing::warn!(
                "this node knows no leader. It saves what it has, which may lack the latest writes"
            );
        }
        self.await_snapshot();
        self.save();
    }

    fn await_snapshot(&mut self) {
        self.set_save_stage(Stage::AwaitingSnapshot {
            deadline: self.clock.monotonic() + SNAPSHOT_WAIT_MAX,
        });
    }

    fn set_save_stage(&mut self, stage: Stage) {
        if let Some(save) = &mut self.rdb_saves.current {
            save.stage = stage;
        }
    }

    /// Starts writing the file from the snapshot that has just begun, if a save waits for one.
    pub(crate) fn copy_snapshot_to_file(&mut self, index: u64, reads: Reads) {
        let awaits = self.rdb_saves.awaits_snapshot();
        let Some(save) = self.rdb_saves.current.as_mut().filter(|_| awaits) else { return };
        let log_bytes = self.config.segment_bytes
            + LogConfig::default().reserve_bytes
            + self.status.snapshot_bytes();
        let request = SaveRequest {
            name: self.config.persistence.rdb_name().to_owned(),
            reads,
            free_bytes_min: if self.config.persistence.is_off() { 0 } else { log_bytes },
            keeps_unknown_file: save.cause == Cause::Shutdown && !self.config.persistence.is_off(),
        };
        let (sender, result) = channel();
        save.attempts += 1;
        save.stage = Stage::Writing { index, changes: self.machine.changes(), result };
        self.rdb_saves.handled_flushes = self.machine.flushes();
        // Without a directory or a thread the sender is dropped, which fails the save.
        let Some(directory) = self.rdb_saves.directory.clone() else { return };
        let snapshot = self.snapshot_copies.add_for_file();
        let write = move || drop(sender.send(directory.save(&request, snapshot)));
        if let Err(error) =
            std::thread::Builder::new().name("steadfast-rdb".to_owned()).spawn(write)
        {
            tracing::error!("cannot start the thread that writes the RDB file: {error}");
        }
    }

    fn take_save_result(&mut self) {
        let Some(Save { stage: Stage::Writing { result, .. }, attempts, .. }) =
            &self.rdb_saves.current
        else {
            return;
        };
        let result = match result.try_recv() {
            Err(TryRecvError::Empty) => return,
            Err(TryRecvError::Disconnected) => {
                Err("the thread that writes it has ended unexpectedly".to_owned())
            }
            Ok(Ok(())) => Ok(()),
            Ok(Err(SaveError::Failed(why))) => Err(why),
            Ok(Err(SaveError::Interrupted)) if *attempts >= ATTEMPTS_MAX => {
                Err("its snapshot was abandoned each time".to_owned())
            }
            Ok(Err(SaveError::Interrupted)) => {
                self.await_snapshot();
                return self.save();
            }
        };
        self.end_rdb_save(result);
    }

    fn end_rdb_save(&mut self, result: Result<(), String>) {
        let (saves, now) = (&mut self.rdb_saves, self.clock.monotonic());
        let Some(save) = saves.current.take() else { return };
        let path = format!("{}/{}", self.config.dir, self.config.persistence.rdb_name());
        let error = result.err().map(|why| format!("cannot write {path}: {why}"));
        let has_queued_save = save.cause == Cause::Flush { has_queued_save: true };
        if let Some(error) = &error {
            tracing::error!(
                "{error}. The previous file, if any, and the node's data are unchanged"
            );
        } else if let Stage::Writing { changes, .. } = save.stage {
            tracing::info!("DB saved on disk: {path}"); // begins with Redis's words, which scripts wait for
            (saves.saved_changes, saves.may_be_stale) = (Some(changes), false);
            // A client that waits for LASTSAVE to change means the queued save.
            if !has_queued_save {
                saves.last_success = (now, self.clock.wall_ms());
            }
            saves.succeeded += 1;
        }
        saves.last_attempt = Some((now, now.saturating_sub(save.began), error.clone()));
        if has_queued_save {
            self.begin_requested_save();
        }
        self.look_at_awaited(false);
        if let Some(error) =
            error.filter(|_| save.cause == Cause::Shutdown && self.config.persistence.is_off())
        {
            self.stop(Err(format!("{error}. This node had no persistence, so its data are lost")));
        }
    }

    /// Whether the shutdown must keep the log open for a save. Cancels the save in progress, and begins the final one if it is due.
    pub(crate) fn awaits_rdb_save_at_shutdown(&mut self) -> bool {
        if self.rdb_saves.has_handled_shutdown {
            return self.rdb_saves.current.is_some();
        }
        if let Some(Save { stage: Stage::Writing { result, .. }, .. }) = &self.rdb_saves.current {
            self.snapshot_copies.cancel_file();
            if matches!(result.try_recv(), Err(TryRecvError::Empty)) {
                return true; // the thread is removing its temporary file
            }
        }
        (self.rdb_saves.current, self.rdb_saves.has_handled_shutdown) = (None, true);
        let persistence = &self.config.persistence;
        let option =
            self.rdb_saves.shutdown_option.or_else(|| match self.process.stop_cause()? {
                StopCause::ShutdownNosave => Some(false),
                signal => persistence.saves_on_signal(signal == StopCause::Interrupt),
            });
        if !option.unwrap_or_else(|| !persistence.save_rules().is_empty()) || !self.can_save() {
            return false;
        }
        tracing::info!("Saving the final RDB snapshot before exiting.");
        self.send(Intake::HandOver { to: None }); // clients that follow the leader need not wait for the save
        self.begin_automatic_save(Cause::Shutdown);
        true
    }
}
