//! Runs read-only scripts as reads. Such a script waits in its client's reply queue like any other
//! read, until the state has reached its read index. The state machine then runs it without a log
//! entry.

use std::rc::Rc;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::machine::script_reads::{FinishedScript, ScriptRead, ScriptReadOutcome};
use steadfast_core::machine::script_suspension::SCRIPT_NOT_RUN;
use steadfast_core::script::report::ScriptReport;
use steadfast_core::state::local::tracking::TrackedKeys;

use super::EventLoop;
use super::busy::NodeParts;
use super::reads::{Read, ReadStatus};
use crate::client::{Client, CoreSpec, WaitingRead};

const REPLACED_DURING_PAUSE: ReplyError = ReplyError::from_static(
    "TRYAGAIN the script was replaced by one that may write, and writes are paused; it was not run. Send it again",
);

impl EventLoop {
    /// Runs the script of `waiting`, which is at the head of a client's reply queue.
    pub(super) fn run_script_read(
        &mut self,
        client: &Rc<Client>,
        read: &Read<'_>,
        waiting: &WaitingRead,
    ) -> ReadStatus {
        if client.has_suspended_scripts() {
            return answer(client, &Reply::Error(SCRIPT_NOT_RUN));
        }
        match self.read_script(read, waiting.login.user().as_deref()) {
            // The shutdown has killed the script.
            ScriptReadOutcome::Done(FinishedScript { reply: Reply::Error(_), .. })
                if self.front.env.process().is_stop_requested() =>
            {
                client.replies.borrow_mut().drop_replies_from(0);
                ReadStatus::Unsent
            }
            ScriptReadOutcome::Done(script) => self.answer_script(read, script),
            ScriptReadOutcome::AwaitStamp(stamp) => {
                // rerunning the script on the same state would be pointless
                waiting.index.set(Some(self.machine().applied_index() + 1));
                ReadStatus::AwaitStamp(stamp)
            }
            ScriptReadOutcome::MayWrite => self.propose_script(client, read.spec),
        }
    }

    fn answer_script(&mut self, read: &Read<'_>, script: FinishedScript) -> ReadStatus {
        let FinishedScript { reply, report, touched, denials, is_exhausted } = script;
        self.access().log_denials(denials);
        let (status, Self { front, replica, .. }) = (answer(read.client, &reply), self);
        if is_exhausted {
            read.client.suspend_scripts();
        }
        if status == ReadStatus::Answered {
            read.finish(front, replica, reply.as_error());
            let (now, limits) = (front.stats.activity.began(), front.env.config().output_limits);
            front.stats.activity.report_script(&report, now, limits);
            if read.settings.is_tracked {
                let (tracking, cx) = front.split_tracking(replica.machine());
                tracking.record_script(&cx, read.client.id, &touched);
            }
        }
        status
    }

    fn read_script(&mut self, read: &Read<'_>, user: Option<&[u8]>) -> ScriptReadOutcome {
        let Self { front, replica, scripts, .. } = self;
        let script = ScriptRead {
            spec: read.spec,
            argv: read.argv,
            context: read.context(front, replica),
            caller: front.clients.subscriber(read.client.id),
            principal: Some(front.env.config().script_caller(user)),
        };
        let mut sandbox = scripts.monitored(NodeParts {
            env: &front.env,
            lifecycle: &front.lifecycle,
            clients: &front.clients,
            acl_log: &front.stats.acl_log,
            users_digest: replica.machine().users().digest(),
            reading_client: Some(read.client.id),
        });
        let outcome =
            replica.read_script(&script, front.stats.activity.has_monitors(), &mut sandbox);
        let kill_error = sandbox.into_kill_error();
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

    /// Proposes the script at the head of the reply queue. This is needed if the script was
    /// replaced or flushed while it was waiting, because it may now write.
    ///
    /// Ordering is preserved: if a later write on the connection had been proposed, the script
    /// would have been proposed along with it.
    fn propose_script(&mut self, client: &Rc<Client>, spec: CoreSpec) -> ReadStatus {
        let admitted = if self.front.clients.pause_mode().is_some() {
            Err(REPLACED_DURING_PAUSE)
        } else {
            self.replica.admit_write(spec.flags)
        };
        if let Err(error) = admitted {
            self.front.stats.activity.record_rejection(Some(spec.name), &error);
            return answer(client, &Reply::Error(error));
        }
        self.replica.propose_head_read(&self.front.env, client);
        ReadStatus::Unsent
    }
}

fn answer(client: &Client, reply: &Reply<'_>) -> ReadStatus {
    let is_answered = client.replies.borrow_mut().answer_read(reply);
    if is_answered { ReadStatus::Answered } else { ReadStatus::Unsent }
}
