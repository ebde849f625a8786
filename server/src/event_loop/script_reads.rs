//! Runs read-only scripts as reads. Such a script waits in its client's reply queue like any other
//! read, until the state has reached its read index. The state machine then runs it without a log
//! entry.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::commands::resolve;
use steadfast_core::machine::script_reads::{FinishedScript, ScriptRead, ScriptReadOutcome};
use steadfast_core::machine::script_suspension::SCRIPT_NOT_RUN;
use steadfast_core::script::report::ScriptReport;
use steadfast_core::spec::CommandSpec;
use steadfast_core::state::local::tracking::TrackedKeys;
use steadfast_core::state::pubsub::Subscriber;
use steadfast_core::txn::Handler;

use super::EventLoop;
use super::busy::NodeParts;
use crate::client::Client;
use crate::client::login::UserName;
use crate::stats::{FinishedCommand, RunningCommand};

const REPLACED_DURING_PAUSE: ReplyError = ReplyError::from_static(
    "TRYAGAIN the script was replaced by one that may write, and writes are paused; it was not run. Send it again",
);

impl EventLoop {
    /// Runs the script at the head of a client's reply queue at log time `clock`. Returns true if
    /// the script was answered.
    pub(super) fn run_script_read(&mut self, client: &Rc<Client>, clock: UnixMillis) -> bool {
        if client.has_suspended_scripts() {
            return answer_head(
                client,
                self.machine().applied_index(),
                Reply::Error(SCRIPT_NOT_RUN),
            );
        }
        let mut replies = client.replies.borrow_mut();
        let Some(read) = replies.head_read() else { return false };
        let (db, user, tracks_keys) = (read.db, read.login.user().clone(), read.is_tracked);
        // The command may be large, so it is moved out and back rather than copied.
        let command = std::mem::take(&mut read.command);
        drop(replies);
        let argv = command.first();
        let spec = resolve(&argv).expect("the command was resolved when it arrived");
        let began = self.front.env.now();
        let caller = Subscriber { node: self.replica.node_id(), client: client.id };
        let seed = self.replica.read_seed();
        let read = ScriptRead { spec, argv: &argv, db, clock, seed, caller, principal: None };
        let outcome = self.read_script(client, &read, &user, tracks_keys);
        if let ScriptReadOutcome::Done(script) = &outcome {
            self.record_script(client, &read, script, began);
        }
        let applied = self.machine().applied_index();
        if let Some(read) = client.replies.borrow_mut().head_read() {
            read.command = command;
            if matches!(outcome, ScriptReadOutcome::AwaitStamp(_)) {
                // rerunning the script on the same state would be pointless
                read.index = Some(applied + 1);
            }
        }
        match outcome {
            // The shutdown has killed the script.
            ScriptReadOutcome::Done(FinishedScript { reply: Reply::Error(_), .. })
                if self.front.env.process().is_stop_requested() =>
            {
                client.replies.borrow_mut().drop_replies_from(0);
                false
            }
            ScriptReadOutcome::Done(FinishedScript {
                reply,
                touched,
                denials,
                is_exhausted,
                ..
            }) => {
                self.access().log_denials(denials);
                let is_answered = answer_head(client, applied, reply);
                if is_exhausted {
                    client.suspend_scripts();
                }
                if is_answered && tracks_keys {
                    let (tracking, cx) = self.front.split_tracking(self.replica.machine());
                    tracking.record_script(&cx, client.id, &touched);
                }
                is_answered
            }
            ScriptReadOutcome::AwaitStamp(stamp) => {
                self.replica.await_tick(&self.front.env, client, stamp, clock);
                false
            }
            ScriptReadOutcome::MayWrite => self.propose_script(client, spec),
        }
    }

    fn read_script(
        &mut self,
        client: &Client,
        read: &ScriptRead<'_>,
        user: &UserName,
        tracks_keys: bool,
    ) -> ScriptReadOutcome {
        let Self { front, replica, scripts, .. } = self;
        replica.machine().limit_reads(front.clients.budget().read_bytes());
        replica.machine().set_no_touch(client.session.borrow().no_touch);
        let read = ScriptRead {
            principal: Some(front.env.config().script_caller(user.as_deref())),
            ..*read
        };
        let mut sandbox = scripts.monitored(NodeParts {
            env: &front.env,
            lifecycle: &front.lifecycle,
            clients: &front.clients,
            acl_log: &front.stats.acl_log,
            users_digest: replica.machine().users().digest(),
            reading_client: Some(client.id),
        });
        let outcome = replica.read_script(
            &read,
            tracks_keys,
            front.stats.activity.has_monitors(),
            &mut sandbox,
        );
        let kill_error = sandbox.into_kill_error();
        replica.machine().set_no_touch(false);
        scripts.end_busy(front);
        match (outcome, kill_error) {
            // A script that was killed must not run again.
            (ScriptReadOutcome::AwaitStamp(_), Some(error)) => {
                ScriptReadOutcome::Done(FinishedScript {
                    reply: Reply::Error(error),
                    report: ScriptReport::default(),
                    touched: TrackedKeys::default(),
                    denials: Vec::new(),
                    is_exhausted: false,
                })
            }
            // As in Redis, a kill stops only one script.
            (ScriptReadOutcome::Done(script), Some(_)) => {
                ScriptReadOutcome::Done(FinishedScript { is_exhausted: false, ..script })
            }
            (outcome, _) => outcome,
        }
    }

    /// Records a script in the statistics, the slow log and the server log, and sends it to MONITOR
    /// clients.
    fn record_script(
        &mut self,
        client: &Client,
        read: &ScriptRead<'_>,
        script: &FinishedScript,
        began: Duration,
    ) {
        let (now, limits) = (self.front.env.now(), self.config().output_limits);
        if let Reply::Error(error) = &script.reply {
            self.front.stats.activity.commands.record_error(error);
        }
        let finished = FinishedCommand {
            command: RunningCommand { name: read.spec.name, flags: read.spec.flags },
            argv: read.argv,
            db: read.db,
            took: now.saturating_sub(began),
            has_failed: matches!(script.reply, Reply::Error(_)),
        };
        self.front.stats.activity.finish(client, &finished, now, limits);
        self.front.stats.activity.report_script(&script.report, now, limits);
    }

    /// Proposes the script at the head of the reply queue. This is needed if the script was
    /// replaced or flushed while it was waiting, because it may now write. Returns true if the
    /// script was rejected instead.
    ///
    /// Ordering is preserved: if a later write on the connection had been proposed, the script
    /// would have been proposed along with it.
    fn propose_script(&mut self, client: &Rc<Client>, spec: &CommandSpec<Handler>) -> bool {
        let admitted = if self.front.clients.pause_mode().is_some() {
            Err(REPLACED_DURING_PAUSE)
        } else {
            self.replica.admit_write(spec.flags)
        };
        if let Err(error) = admitted {
            self.front.stats.activity.record_rejection(Some(spec.name), &error);
            return answer_head(client, self.machine().applied_index(), Reply::Error(error));
        }
        self.replica.propose_head_read(&self.front.env, client);
        false
    }
}

/// Answers the read at the head of the reply queue. Returns false if the reply must wait for
/// memory, in which case the read is retried later.
fn answer_head(client: &Client, applied: u64, reply: Reply<'_>) -> bool {
    client.replies.borrow_mut().run_head(applied, |_| Some(reply))
}
