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
use steadfast_replication::storage::LogConfig;

pub use file::RdbDirectory;

use file::{SaveError, SaveRequest};

use super::Replica;
use crate::client::session::Consistency;
use crate::config::SaveRule;
use crate::errors;
use crate::frontend::Frontend;
use crate::lifecycle::FatalError;
use crate::ports::StopCause;
use crate::redis_format::Reads;

/// After a failed save, the `save` rules wait this long, as in Redis.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The number of snapshots that one save tries. A node abandons at most two in a row to free memory.
const ATTEMPTS_MAX: u32 = 3;
/// A save fails if no snapshot is in progress for this long, although it has requested one.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(60);

/// A save that has failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {path}: {source}")]
struct FailedSave {
    path: String,
    source: SaveError,
}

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
    /// The failure of the final save of a node without persistence, until [`Self::advance`] stops the node with it.
    data_loss: Option<FailedSave>,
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
    pub(crate) const fn new(
        directory: Option<RdbDirectory>,
        started: Duration,
        started_ms: u64,
    ) -> Self {
        Self {
            directory,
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
            data_loss: None,
        }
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

    /// Begins a save for SAVE or BGSAVE, and returns its number.
    ///
    /// # Errors
    /// A save is in progress.
    pub(crate) fn request(
        &mut self,
        replica: &mut Replica,
        front: &Frontend,
    ) -> Result<u64, ReplyError> {
        match self.current.as_mut().map(|save| &mut save.cause) {
            None => Ok(self.begin_requested_save(replica, front)),
            Some(Cause::Flush { has_queued_save }) if !*has_queued_save => {
                *has_queued_save = true;
                Ok(self.begun + 1)
            }
            Some(_) => Err(errors::SAVING_ALREADY),
        }
    }

    fn begin_requested_save(&mut self, replica: &mut Replica, front: &Frontend) -> u64 {
        let index = replica.read_index(&front.env, Consistency::Linearizable);
        let target =
            index.map_or_else(|| Target::Round(replica.reads.request_round()), Target::Index);
        let stage = Stage::CatchingUp { target, deadline: front.env.deadline() };
        self.begin(front.env.now(), Cause::CommandOrRule, stage);
        replica.begin_read_round();
        self.catch_up_for_save(replica, front, target, front.env.deadline());
        self.begun
    }

    /// Moves the save in progress on, or begins one if the `save` rules ask for it. Returns whether a save has ended.
    pub(crate) fn advance(
        &mut self,
        replica: &mut Replica,
        front: &mut Frontend,
        now: Duration,
    ) -> bool {
        let ended = |saves: &Self| saves.begun - u64::from(saves.current.is_some());
        let before = ended(self);
        self.step(replica, front, now);
        if let Some(error) = self.data_loss.take() {
            replica.stop(front, Err(FatalError::FinalSave(error.into())));
        }
        ended(self) > before
    }

    fn step(&mut self, replica: &mut Replica, front: &Frontend, now: Duration) {
        let Some(save) = &self.current else {
            let rules = front.env.config().persistence.save_rules();
            if Self::can_save(replica, front)
                && !front.lifecycle.is_closing()
                && let Some(cause) = self.take_cause(rules, &replica.machine, now)
            {
                self.begin_automatic_save(replica, front, cause);
            }
            return;
        };
        match save.stage {
            Stage::CatchingUp { target, deadline } => {
                self.catch_up_for_save(replica, front, target, deadline);
            }
            Stage::AwaitingSnapshot { .. } if replica.snapshots.is_encoding() => {
                self.await_snapshot(front);
            }
            Stage::AwaitingSnapshot { deadline }
                if now >= deadline || replica.check_health().is_err() =>
            {
                self.end(replica, front, Err(SaveError::NoSnapshot));
            }
            Stage::AwaitingSnapshot { .. } => {}
            // The save includes the snapshot, so that a client which waits for one knows that the log has been cut short.
            Stage::Writing { index, .. }
                if replica.status().snapshot_index() < index && replica.is_saving() => {}
            Stage::Writing { .. } => self.take_save_result(replica, front),
        }
    }

    /// Whether the state is complete and can be trusted.
    fn can_save(replica: &Replica, front: &Frontend) -> bool {
        front.lifecycle.is_serving() && !replica.is_restoring() && replica.check_health().is_ok()
    }

    fn begin_automatic_save(&mut self, replica: &mut Replica, front: &Frontend, cause: Cause) {
        let now = front.env.now();
        let stage = Stage::AwaitingSnapshot { deadline: now + SNAPSHOT_WAIT_MAX };
        self.begin(now, cause, stage);
        replica.request_snapshot();
    }

    fn catch_up_for_save(
        &mut self,
        replica: &mut Replica,
        front: &Frontend,
        target: Target,
        deadline: Duration,
    ) {
        let index = match target {
            Target::Index(index) => Some(index),
            Target::Round(round) => replica.reads.index_of(round),
        };
        if index.is_none() || index > replica.readable() {
            let has_leader = replica.status().leader_id() != 0;
            if has_leader && replica.is_stalled(&front.env) {
                return self.end(replica, front, Err(SaveError::Lagging));
            }
            if has_leader || front.env.now() < deadline {
                // A later round may return a higher index, which a busy follower would never reach.
                self.set_stage(Stage::CatchingUp {
                    target: index.map_or(target, Target::Index),
                    deadline,
                });
                return;
            }
            tracing::warn!(
                "this node knows no leader. It saves what it has, which may lack the latest writes"
            );
        }
        self.await_snapshot(front);
        replica.request_snapshot();
    }

    fn await_snapshot(&mut self, front: &Frontend) {
        self.set_stage(Stage::AwaitingSnapshot { deadline: front.env.now() + SNAPSHOT_WAIT_MAX });
    }

    fn set_stage(&mut self, stage: Stage) {
        if let Some(save) = &mut self.current {
            save.stage = stage;
        }
    }

    /// Starts writing the file from the snapshot that has just begun, if a save waits for one.
    pub(crate) fn copy_snapshot_to_file(
        &mut self,
        replica: &mut Replica,
        front: &Frontend,
        index: u64,
        reads: Reads,
    ) {
        let awaits = self.awaits_snapshot();
        let Some(save) = self.current.as_mut().filter(|_| awaits) else { return };
        let log_bytes = front.env.config().segment_bytes
            + LogConfig::default().reserve_bytes
            + replica.status().snapshot_bytes();
        let request = SaveRequest {
            name: front.env.config().persistence.rdb_name().to_owned(),
            reads,
            free_bytes_min: if front.env.config().persistence.is_off() { 0 } else { log_bytes },
            keeps_unknown_file: save.cause == Cause::Shutdown
                && !front.env.config().persistence.is_off(),
        };
        let (sender, result) = channel();
        save.attempts += 1;
        save.stage = Stage::Writing { index, changes: replica.machine.changes(), result };
        self.handled_flushes = replica.machine.flushes();
        // Without a directory or a thread the sender is dropped, which fails the save.
        let Some(directory) = self.directory.clone() else { return };
        let snapshot = replica.snapshots.copy_to_file();
        let write = move || drop(sender.send(directory.save(&request, snapshot)));
        if let Err(error) =
            std::thread::Builder::new().name("steadfast-rdb".to_owned()).spawn(write)
        {
            tracing::error!("cannot start the thread that writes the RDB file: {error}");
        }
    }

    fn take_save_result(&mut self, replica: &mut Replica, front: &Frontend) {
        let Some(Save { stage: Stage::Writing { result, .. }, attempts, .. }) = &self.current
        else {
            return;
        };
        let result = match result.try_recv() {
            Err(TryRecvError::Empty) => return,
            Err(TryRecvError::Disconnected) => Err(SaveError::ThreadEnded),
            Ok(Err(SaveError::Interrupted)) if *attempts < ATTEMPTS_MAX => {
                self.await_snapshot(front);
                return replica.request_snapshot();
            }
            Ok(result) => result,
        };
        self.end(replica, front, result);
    }

    fn end(&mut self, replica: &mut Replica, front: &Frontend, result: Result<(), SaveError>) {
        let now = front.env.now();
        let save = self.current.take().expect("only a save in progress ends");
        let path =
            format!("{}/{}", front.env.config().dir, front.env.config().persistence.rdb_name());
        let error = result.err().map(|source| FailedSave { path: path.clone(), source });
        let has_queued_save = save.cause == Cause::Flush { has_queued_save: true };
        if let Some(error) = &error {
            tracing::error!(
                "{error}. The previous file, if any, and the node's data are unchanged"
            );
        } else if let Stage::Writing { changes, .. } = save.stage {
            tracing::info!("DB saved on disk: {path}"); // begins with Redis's words, which scripts wait for
            (self.saved_changes, self.may_be_stale) = (Some(changes), false);
            // A client that waits for LASTSAVE to change means the queued save.
            if !has_queued_save {
                self.last_success = (now, front.env.wall_ms());
            }
            self.succeeded += 1;
        }
        self.last_attempt =
            Some((now, now.saturating_sub(save.began), error.as_ref().map(ToString::to_string)));
        if has_queued_save {
            self.begin_requested_save(replica, front);
        }
        if save.cause == Cause::Shutdown && front.env.config().persistence.is_off() {
            self.data_loss = error;
        }
    }

    /// Whether the shutdown must keep the log open for a save. Cancels the save in progress, and begins the final one if it is due.
    pub(crate) fn delays_shutdown(&mut self, replica: &mut Replica, front: &Frontend) -> bool {
        if self.has_handled_shutdown {
            return self.current.is_some();
        }
        if let Some(Save { stage: Stage::Writing { result, .. }, .. }) = &self.current {
            replica.snapshots.cancel_file_copy();
            if matches!(result.try_recv(), Err(TryRecvError::Empty)) {
                return true; // the thread is removing its temporary file
            }
        }
        (self.current, self.has_handled_shutdown) = (None, true);
        let persistence = &front.env.config().persistence;
        let option = self.shutdown_option.or_else(|| match front.env.process().stop_cause()? {
            StopCause::ShutdownNosave => Some(false),
            signal => persistence.saves_on_signal(signal == StopCause::Interrupt),
        });
        if !option.unwrap_or_else(|| !persistence.save_rules().is_empty())
            || !Self::can_save(replica, front)
        {
            return false;
        }
        tracing::info!("Saving the final RDB snapshot before exiting.");
        replica.raft.send(Intake::HandOver { to: None }); // clients that follow the leader need not wait for the save
        self.begin_automatic_save(replica, front, Cause::Shutdown);
        true
    }
}
