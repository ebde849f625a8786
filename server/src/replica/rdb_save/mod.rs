//! Schedules and reports saves of the RDB file `dbfilename` for SAVE, BGSAVE, `save` rules,
//! FLUSHALL and shutdown.
//!
//! A save receives a copy of a snapshot's bytes as they are encoded
//! (`replica/snapshot/receivers.rs`). A thread converts them and writes the file (`file.rs`). The
//! snapshot itself is stored only if that shortens the next start (`replica/snapshot/replay_cost.rs`).

mod file;

use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::machine::StateMachine;
use steadfast_replication::api::DriverRequest;
use steadfast_replication::storage::LogConfig;

pub use file::RdbDirectory;

use file::{SaveError, SaveRequest};

use super::Replica;
use crate::client::PauseMode;
use crate::client::session::Consistency;
use crate::config::SaveRule;
use crate::errors;
use crate::frontend::Frontend;
use crate::lifecycle::FatalError;
use crate::ports::StopCause;
use crate::redis_format::RdbCompatibility;

/// How long the `save` rules wait before retrying a failed save, as in Redis.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Maximum number of snapshot attempts for one save. The first can be replaced by a snapshot for
/// the log, and a node aborts at most two snapshots in a row to free memory.
const ATTEMPTS_MAX: u32 = 4;
/// A save fails if the snapshot that it requested has not started within this time.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(60);

/// How long a shutdown waits for a final save that only the `save` rules ask for, if the log has
/// the data. It gives up earlier if the save is too slow to finish by then. `docker stop` kills the
/// process after ten seconds.
const FINAL_SAVE_MAX: Duration = Duration::from_secs(7);

/// A save error with the path of the file.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {path}: {source}")]
struct FailedSave {
    path: String,
    source: SaveError,
}

/// The save in progress, and statistics about earlier saves.
#[derive(Debug, Default)]
pub struct RdbSaves {
    /// `None` in the simulator, where saves fail.
    directory: Option<RdbDirectory>,
    current: Option<ActiveSave>,
    /// The number of saves that have begun.
    started_count: u64,
    /// The number of saves that have succeeded.
    succeeded: u64,
    /// `(end time, duration, error)` of the last save. The end time is monotonic.
    last_attempt: Option<(Duration, Duration, Option<String>)>,
    /// The time of the last successful save or of startup, as monotonic time and as Unix
    /// milliseconds.
    last_success: (Duration, u64),
    /// The value of `KeyspaceStats::changes` at the last save. `None` until the node starts
    /// serving.
    saved_changes: Option<u64>,
    /// Set if the file may be missing changes that were not counted, because they were made before
    /// startup or arrived in a snapshot from the leader.
    may_be_stale: bool,
    /// The value of `KeyspaceStats::flushes` when FLUSHALL was last handled. A higher value
    /// triggers a save.
    handled_flushes: u64,
    /// `(loaded, expired)`: how many keys were loaded from Redis files at startup, and how many
    /// were skipped because they had expired.
    loaded_keys: (u64, u64),
    /// The option given to SHUTDOWN, if any: true for SAVE, false for NOSAVE.
    shutdown_option: Option<bool>,
    before_shutdown: SaveBeforeShutdown,
    failed_shutdowns: u64,
    has_handled_shutdown: bool,
    /// When the final save is given up, if it is optional.
    final_save_deadline: Option<Duration>,
    /// Set if the final save failed on a node without persistence. [`Self::advance`] then stops the
    /// node with this error.
    data_loss: Option<FailedSave>,
}

/// The progress of `SHUTDOWN SAVE`. It saves while the node still serves, because a shutdown that has
/// closed the connections cannot be taken back.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum SaveBeforeShutdown {
    #[default]
    None,
    Due,
    Running,
    Saved,
}

#[derive(Debug)]
struct ActiveSave {
    started_at: Duration,
    attempts: u32,
    cause: SaveCause,
    stage: SaveStage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SaveCause {
    CommandOrRule,
    /// A save triggered by FLUSHALL. Redis completes this save before FLUSHALL replies, so a SAVE
    /// or BGSAVE that arrives while it is running is queued instead of rejected.
    Flush {
        has_queued_save: bool,
    },
    Shutdown,
}

#[derive(Debug)]
enum SaveStage {
    /// Waiting until this node has applied every write that was acknowledged before the save began.
    /// Without a leader, the wait ends at `deadline`, so that the data can still be saved after the
    /// cluster has lost its quorum.
    CatchingUp { target: SaveTarget, deadline: Duration },
    /// Waiting for the next snapshot to begin.
    AwaitingSnapshot { deadline: Duration },
    /// The thread is writing the state at `index`, whose change counter is `changes`. `is_stored`
    /// tells whether the log writer stores the same snapshot.
    Writing { index: u64, changes: u64, is_stored: bool, result: Receiver<Result<(), SaveError>> },
}

/// The log index that a save must include.
#[derive(Debug, Clone, Copy)]
enum SaveTarget {
    Index(u64),
    /// The index that this read round will return.
    Round(u64),
}

impl RdbSaves {
    /// Creates the initial state. `started` and `started_ms` are the node's start time, as
    /// monotonic time and as Unix milliseconds.
    pub(crate) fn new(directory: Option<RdbDirectory>, started: Duration, started_ms: u64) -> Self {
        Self { directory, last_success: (started, started_ms), ..Self::default() }
    }

    /// Starts counting changes from the state recovered at startup.
    pub(crate) fn start_counting(&mut self, state: &StateMachine) {
        self.saved_changes = Some(state.stats().changes());
        self.handled_flushes = state.stats().flushes();
        self.may_be_stale = state.stats().changes() > 0 || self.may_be_stale;
    }

    /// Starts counting changes from the state imported at startup.
    pub(crate) fn record_import(&mut self, state: &StateMachine, loaded: u64, expired: u64) {
        (self.saved_changes, self.may_be_stale) = (Some(state.stats().changes()), false);
        self.handled_flushes = state.stats().flushes();
        self.loaded_keys = (loaded, expired);
    }

    /// Records that a snapshot has replaced the state and its change counter.
    pub(crate) fn record_new_state(&mut self, state: &StateMachine) {
        self.saved_changes = self.saved_changes.map(|_| state.stats().changes());
        self.handled_flushes = state.stats().flushes();
        self.may_be_stale = true;
        if let Some(ActiveSave { stage: SaveStage::Writing { changes, .. }, .. }) =
            &mut self.current
        {
            *changes = state.stats().changes();
        }
    }

    /// Records the option of SHUTDOWN: true for SAVE, false for NOSAVE.
    pub(crate) const fn set_shutdown_option(&mut self, saves: Option<bool>) {
        self.shutdown_option = saves;
    }

    /// Implements `SHUTDOWN SAVE`. Returns [`Self::failed_shutdowns`]. Without persistence, a write
    /// after the start of the save would be lost, so writes wait.
    pub(crate) fn request_before_shutdown(&mut self, front: &mut Frontend) -> u64 {
        if front.env.config().persistence.is_off() {
            front.clients.pause(PauseMode::Writes, front.env.now(), Duration::from_hours(24));
        }
        if self.before_shutdown == SaveBeforeShutdown::None {
            tracing::info!("shutdown requested by a client: saving the RDB file first");
            self.before_shutdown = SaveBeforeShutdown::Due;
        }
        self.failed_shutdowns
    }

    /// Returns how often the node has kept running because `SHUTDOWN SAVE` could not save.
    pub(crate) const fn failed_shutdowns(&self) -> u64 {
        self.failed_shutdowns
    }

    /// Implements CONFIG RESETSTAT.
    pub(crate) const fn reset_statistics(&mut self) {
        self.succeeded = 0;
    }

    /// Returns the monotonic start time of the save in progress.
    pub fn started_at(&self) -> Option<Duration> {
        self.current.as_ref().map(|save| save.started_at)
    }

    /// Returns the number of successful saves.
    pub const fn count(&self) -> u64 {
        self.succeeded
    }

    /// Returns the Unix time in seconds of the last successful save, or of startup if there was
    /// none.
    pub const fn last_save_seconds(&self) -> u64 {
        self.last_success.1 / 1000
    }

    /// Returns the duration of the last save.
    pub fn last_duration(&self) -> Option<Duration> {
        self.last_attempt.as_ref().map(|(_, elapsed, _)| *elapsed)
    }

    /// Returns the error of the last save, if it failed.
    pub fn last_error(&self) -> Option<&str> {
        self.last_attempt.as_ref()?.2.as_deref()
    }

    /// Returns the number of changes to `state` since the last successful save, or since startup if
    /// there was none.
    pub fn unsaved_changes(&self, state: &StateMachine) -> u64 {
        self.saved_changes.map_or(0, |saved| state.stats().changes().saturating_sub(saved))
    }

    /// Returns `(loaded, expired)`: how many keys were loaded from Redis files at startup, and how
    /// many were skipped because they had expired.
    pub const fn loaded_keys(&self) -> (u64, u64) {
        self.loaded_keys
    }

    /// Returns true if a save is waiting for the next snapshot.
    pub(crate) const fn awaits_snapshot(&self) -> bool {
        matches!(self.current, Some(ActiveSave { stage: SaveStage::AwaitingSnapshot { .. }, .. }))
    }

    /// Returns the reply to the SAVE that started save `number`, or `None` while that save is in
    /// progress.
    pub(crate) fn reply(&self, number: u64) -> Option<Reply<'static>> {
        let reply =
            self.last_error().map_or(Reply::Ok, |reason| Reply::Error(errors::save_failed(reason)));
        (self.current.is_none() || self.started_count > number).then_some(reply)
    }

    fn is_due(&self, rules: &[SaveRule], state: &StateMachine, now: Duration) -> bool {
        let changes = self.unsaved_changes(state).max(self.may_be_stale.into());
        let elapsed = now.saturating_sub(self.last_success.0);
        let is_delayed =
            matches!(self.last_attempt, Some((at, _, Some(_))) if now < at + RETRY_DELAY);
        !is_delayed && rules.iter().any(|rule| changes >= rule.changes && elapsed >= rule.after)
    }

    /// Returns the cause if a save should start now. As in Redis, FLUSHALL triggers a save if any
    /// rule is configured.
    fn take_cause(
        &mut self,
        rules: &[SaveRule],
        state: &StateMachine,
        now: Duration,
    ) -> Option<SaveCause> {
        let was_flushed = std::mem::replace(&mut self.handled_flushes, state.stats().flushes())
            < state.stats().flushes();
        if was_flushed && !rules.is_empty() {
            return Some(SaveCause::Flush { has_queued_save: false });
        }
        self.is_due(rules, state, now).then_some(SaveCause::CommandOrRule)
    }

    fn begin(&mut self, now: Duration, cause: SaveCause, stage: SaveStage) {
        self.started_count += 1;
        self.current = Some(ActiveSave { started_at: now, attempts: 0, cause, stage });
    }

    /// Begins a save for SAVE or BGSAVE, and returns its number.
    ///
    /// # Errors
    /// Fails if a save is already in progress.
    pub(crate) fn request(
        &mut self,
        replica: &mut Replica,
        front: &Frontend,
    ) -> Result<u64, ReplyError> {
        match self.current.as_mut().map(|save| &mut save.cause) {
            None => Ok(self.begin_requested_save(replica, front)),
            Some(SaveCause::Flush { has_queued_save }) if !*has_queued_save => {
                *has_queued_save = true;
                Ok(self.started_count + 1)
            }
            Some(_) => Err(errors::SAVE_IN_PROGRESS),
        }
    }

    fn begin_requested_save(&mut self, replica: &mut Replica, front: &Frontend) -> u64 {
        let index = replica.read_index(&front.env, Consistency::Linearizable);
        let target = index
            .map_or_else(|| SaveTarget::Round(replica.reads.request_round()), SaveTarget::Index);
        let stage = SaveStage::CatchingUp { target, deadline: front.env.deadline() };
        self.begin(front.env.now(), SaveCause::CommandOrRule, stage);
        replica.begin_read_round();
        self.catch_up_for_save(replica, front, target, front.env.deadline());
        self.started_count
    }

    /// Advances the save in progress, or starts one if a `save` rule is met. Returns true if a save
    /// has finished.
    pub(crate) fn advance(
        &mut self,
        replica: &mut Replica,
        front: &mut Frontend,
        now: Duration,
    ) -> bool {
        let ended = |saves: &Self| saves.started_count - u64::from(saves.current.is_some());
        let (before, failures) = (ended(self), self.failed_shutdowns);
        self.step(replica, front, now);
        if self.failed_shutdowns > failures && front.env.config().persistence.is_off() {
            front.clients.unpause();
        }
        if self.before_shutdown == SaveBeforeShutdown::Saved && !front.lifecycle.is_stopping() {
            front.lifecycle.request_shutdown();
            front.env.wake();
        }
        if let Some(error) = self.data_loss.take() {
            replica.stop(front, Err(FatalError::FinalSave(error.into())));
        }
        ended(self) > before
    }

    fn step(&mut self, replica: &mut Replica, front: &mut Frontend, now: Duration) {
        let Some(save) = &self.current else {
            let rules = front.env.config().persistence.save_rules();
            if self.before_shutdown == SaveBeforeShutdown::Due && !front.lifecycle.is_closing() {
                if !front.env.config().persistence.is_off()
                    || replica.proposals.owners().next().is_none()
                {
                    self.before_shutdown = SaveBeforeShutdown::Running;
                    self.begin_automatic_save(front, SaveCause::Shutdown);
                }
            } else if Self::can_save(replica, front)
                && !front.lifecycle.is_closing()
                && let Some(cause) = self.take_cause(rules, &replica.machine, now)
            {
                self.begin_automatic_save(front, cause);
            }
            return;
        };
        match save.stage {
            SaveStage::CatchingUp { target, deadline } => {
                self.catch_up_for_save(replica, front, target, deadline);
            }
            SaveStage::AwaitingSnapshot { .. } if replica.snapshots.is_encoding() => {
                self.await_snapshot(front);
            }
            SaveStage::AwaitingSnapshot { deadline }
                if now >= deadline || replica.check_health().is_err() =>
            {
                self.end(replica, front, Err(SaveError::NoSnapshot));
            }
            SaveStage::AwaitingSnapshot { .. }
                if replica.is_saving() || !Self::can_save(replica, front) => {}
            // No other snapshot replaces one for the log, so a second attempt uses one.
            SaveStage::AwaitingSnapshot { .. }
                if save.attempts > 0 || replica.is_snapshot_due_with_save() =>
            {
                replica.request_snapshot(&front.env);
            }
            SaveStage::AwaitingSnapshot { .. } => {
                let (index, compatibility) = replica.begin_encoding(front, None);
                self.copy_snapshot_to_file(replica, front, index, compatibility);
                replica.raft(&front.env).request_sync(index);
            }
            // The next start does not load the file, so its state must also be durable in the log.
            SaveStage::Writing { index, is_stored: true, .. }
                if replica.status().snapshot_index() < index && replica.is_saving() => {}
            SaveStage::Writing { index, is_stored: false, .. }
                if replica.status().synced_index() < index => {}
            SaveStage::Writing { .. } => self.take_save_result(replica, front),
        }
    }

    /// Returns true if the state is complete and can be trusted.
    fn can_save(replica: &Replica, front: &Frontend) -> bool {
        front.lifecycle.is_serving() && !replica.is_restoring() && replica.check_health().is_ok()
    }

    fn begin_automatic_save(&mut self, front: &Frontend, cause: SaveCause) {
        let now = front.env.now();
        let stage = SaveStage::AwaitingSnapshot { deadline: now + SNAPSHOT_WAIT_MAX };
        self.begin(now, cause, stage);
    }

    fn catch_up_for_save(
        &mut self,
        replica: &mut Replica,
        front: &Frontend,
        target: SaveTarget,
        deadline: Duration,
    ) {
        let index = match target {
            SaveTarget::Index(index) => Some(index),
            SaveTarget::Round(round) => replica.reads.index_of(round),
        };
        if index.is_none() || index > replica.readable_index() {
            let has_leader = replica.status().leader_id() != 0;
            if has_leader && (replica.has_timed_out(&front.env) || replica.is_unavailable()) {
                return self.end(replica, front, Err(SaveError::Lagging));
            }
            if has_leader || front.env.now() < deadline {
                // Keep the first index that was returned. Later rounds may return ever higher
                // indexes, which a busy follower would never reach.
                self.set_stage(SaveStage::CatchingUp {
                    target: index.map_or(target, SaveTarget::Index),
                    deadline,
                });
                return;
            }
            tracing::warn!(
                "no leader is known; saving the local state, which may lack the latest writes"
            );
        }
        self.await_snapshot(front);
    }

    fn await_snapshot(&mut self, front: &Frontend) {
        self.set_stage(SaveStage::AwaitingSnapshot {
            deadline: front.env.now() + SNAPSHOT_WAIT_MAX,
        });
    }

    fn set_stage(&mut self, stage: SaveStage) {
        if let Some(save) = &mut self.current {
            save.stage = stage;
        }
    }

    /// If a save is waiting for a snapshot, starts writing the file from the snapshot that has just
    /// begun.
    pub(crate) fn copy_snapshot_to_file(
        &mut self,
        replica: &mut Replica,
        front: &Frontend,
        index: u64,
        compatibility: RdbCompatibility,
    ) {
        let awaits = self.awaits_snapshot();
        let Some(save) = self.current.as_mut().filter(|_| awaits) else { return };
        let log_bytes = front.env.config().segment_bytes
            + LogConfig::default().reserve_bytes
            + replica.status().snapshot_bytes();
        let request = SaveRequest {
            name: front.env.config().persistence.rdb_name().to_owned(),
            compatibility,
            free_bytes_min: if front.env.config().persistence.is_off() { 0 } else { log_bytes },
            keeps_unknown_file: save.cause == SaveCause::Shutdown
                && !front.env.config().persistence.is_off(),
        };
        let (sender, result) = channel();
        save.attempts += 1;
        let (changes, is_stored) =
            (replica.machine.stats().changes(), replica.snapshots.log_output().is_some());
        save.stage = SaveStage::Writing { index, changes, is_stored, result };
        self.handled_flushes = replica.machine.stats().flushes();
        // If there is no directory, or the thread cannot start, the sender is dropped and the save
        // fails.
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
        let Some(ActiveSave { stage: SaveStage::Writing { result, .. }, attempts, .. }) =
            &self.current
        else {
            return;
        };
        let result = match result.try_recv() {
            Err(TryRecvError::Empty) => return,
            Err(TryRecvError::Disconnected) => Err(SaveError::ThreadEnded),
            Ok(Err(SaveError::Interrupted)) if *attempts < ATTEMPTS_MAX => {
                return self.await_snapshot(front);
            }
            Ok(result) => result,
        };
        self.end(replica, front, result);
    }

    fn end(&mut self, replica: &mut Replica, front: &Frontend, result: Result<(), SaveError>) {
        let now = front.env.now();
        let save = self.current.take().expect("a save is in progress");
        let path =
            format!("{}/{}", front.env.config().dir, front.env.config().persistence.rdb_name());
        let error = result.err().map(|source| FailedSave { path: path.clone(), source });
        let has_queued_save = save.cause == SaveCause::Flush { has_queued_save: true };
        if let Some(error) = &error {
            tracing::error!(
                "{error}. The previous file, if any, and the node's data are unchanged"
            );
        } else if let SaveStage::Writing { changes, .. } = save.stage {
            tracing::info!("DB saved on disk: {path}"); // scripts wait for this Redis log message
            (self.saved_changes, self.may_be_stale) = (Some(changes), false);
            // A client that polls LASTSAVE is waiting for the queued save, so LASTSAVE must not
            // change yet.
            if !has_queued_save {
                self.last_success = (now, front.env.wall_ms());
            }
            self.succeeded += 1;
        }
        self.last_attempt = Some((
            now,
            now.saturating_sub(save.started_at),
            error.as_ref().map(ToString::to_string),
        ));
        if has_queued_save {
            self.begin_requested_save(replica, front);
        }
        if save.cause != SaveCause::Shutdown {
            return;
        }
        if self.has_handled_shutdown {
            self.data_loss = error.filter(|_| front.env.config().persistence.is_off());
        } else if error.is_none() {
            self.before_shutdown = SaveBeforeShutdown::Saved;
        } else {
            tracing::warn!(
                "this node keeps running. To stop without the file, use SHUTDOWN NOSAVE"
            );
            self.before_shutdown = SaveBeforeShutdown::None;
            self.failed_shutdowns += 1;
        }
    }

    /// Returns true if shutdown must keep the log open for a save. Cancels the save in progress,
    /// and starts the final save if one is required.
    pub(crate) fn delays_shutdown(&mut self, replica: &mut Replica, front: &Frontend) -> bool {
        let now = front.env.now();
        let ends_at = now + replica.remaining_snapshot_time(now);
        let is_overdue = self.final_save_deadline.is_some_and(|at| ends_at >= at);
        if is_overdue {
            self.final_save_deadline = Some(now); // a cancelled save has no estimate
        }
        if self.has_handled_shutdown && !is_overdue {
            return self.current.is_some();
        }
        if let Some(ActiveSave { stage: SaveStage::Writing { result, .. }, .. }) = &self.current {
            replica.snapshots.cancel_file_copy();
            if matches!(result.try_recv(), Err(TryRecvError::Empty)) {
                return true; // the thread is removing its temporary file
            }
        }
        let unfinished = self.current.take();
        if std::mem::replace(&mut self.has_handled_shutdown, true) {
            if unfinished.is_some() {
                tracing::warn!(
                    "stopping without waiting longer for the final RDB file, which may be out of date. \
                     No data is lost, because the next start uses the log. To always wait, use \
                     SHUTDOWN or set `shutdown-on-sigterm save`"
                );
            }
            return false;
        }
        let (persistence, cause) =
            (&front.env.config().persistence, front.env.process().stop_cause());
        let option = self.shutdown_option.or_else(|| match cause? {
            StopCause::ShutdownNosave => Some(false),
            signal => persistence.saves_on_signal(signal == StopCause::Interrupt),
        });
        let is_saved = self.before_shutdown == SaveBeforeShutdown::Saved
            && (persistence.is_off() || self.unsaved_changes(&replica.machine) == 0);
        let is_requested = self.before_shutdown != SaveBeforeShutdown::None;
        let option = option.or_else(|| is_requested.then_some(true));
        if is_saved
            || !option.unwrap_or_else(|| !persistence.save_rules().is_empty())
            || !Self::can_save(replica, front)
        {
            return false;
        }
        tracing::info!("Saving the final RDB snapshot before exiting.");
        let is_optional = cause.is_some() && option.is_none() && !persistence.is_off();
        self.final_save_deadline =
            is_optional.then(|| front.lifecycle.stopping_since() + FINAL_SAVE_MAX);
        // so that clients of the leader do not have to wait for the save
        replica.raft.send(DriverRequest::TransferLeadership { to: None });
        self.begin_automatic_save(front, SaveCause::Shutdown);
        true
    }
}
