//! Runs one read on the applied state. Every command that is answered without the log is a
//! [`Read`], whether it runs when it arrives, after waiting (`waiting_reads.rs`), in a transaction
//! (`multi.rs`), as a script (`script_reads.rs`) or in steps (`searches.rs`).

use std::time::Duration;

use steadfast_core::acl::AclContext;
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::{ReadContext, ReadOutcome};
use steadfast_core::txn::ReadHandler;

use crate::client::{CallSettings, Client, CoreSpec, WaitingRead};
use crate::commands::ResolvedCommand;
use crate::frontend::Frontend;
use crate::replica::Replica;
use crate::replica::sandbox::contain_read;

/// One run of a command that has passed the permission check.
#[derive(Clone, Copy)]
pub(super) struct Read<'a> {
    pub(super) client: &'a Client,
    pub(super) spec: CoreSpec,
    pub(super) argv: &'a [&'a [u8]],
    pub(super) user: &'a [u8],
    pub(super) settings: CallSettings,
    /// The log time at which the read runs.
    pub(super) clock: UnixMillis,
    /// When it began to run, on the monotonic clock.
    pub(super) began: Duration,
}

/// How [`Read::run`] has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadStatus {
    Answered,
    /// The read has no reply yet, for example because there was no memory for it.
    Unsent,
    /// As in [`ReadOutcome::AwaitStamp`].
    AwaitStamp(UnixMillis),
}

impl<'a> Read<'a> {
    /// Runs the read and passes its reply to `send`, which returns whether it has accepted it. An
    /// answered read is then tracked and timed.
    #[inline]
    pub(super) fn run(
        &self,
        front: &mut Frontend,
        replica: &Replica,
        handler: ReadHandler,
        send: impl FnOnce(&Reply<'_>) -> bool,
    ) -> ReadStatus {
        match self.call(front, replica, handler) {
            ReadOutcome::Reply(reply) if send(&reply) => {
                self.finish(front, replica, reply.as_error());
                ReadStatus::Answered
            }
            ReadOutcome::Reply(_) => ReadStatus::Unsent,
            ReadOutcome::AwaitStamp(stamp) => ReadStatus::AwaitStamp(stamp),
        }
    }

    /// The first half of [`Self::run`]: calls the handler.
    #[inline]
    pub(super) fn call(
        &self,
        front: &Frontend,
        replica: &'a Replica,
        handler: ReadHandler,
    ) -> ReadOutcome<'a> {
        let context = self.context(front, replica);
        contain_read(|| replica.machine().read_with(&context, handler, self.argv))
    }

    /// Returns the context in which the state machine runs the read.
    #[inline]
    pub(super) fn context(&self, front: &Frontend, replica: &Replica) -> ReadContext<'a> {
        let CallSettings { db, no_touch, is_tracked, .. } = self.settings;
        let (seed, bytes_max) = (replica.read_seed(), front.clients.budget().read_bytes());
        ReadContext {
            user: self.user,
            db,
            clock: self.clock,
            seed,
            bytes_max,
            no_touch,
            is_tracked,
        }
    }

    /// The second half of [`Self::run`]: records a read whose reply has been queued, for client-side
    /// caching, the statistics, the slow log and MONITOR.
    #[inline]
    pub(super) fn finish(
        &self,
        front: &mut Frontend,
        replica: &Replica,
        error: Option<&ReplyError>,
    ) {
        let Self { client, spec, argv, settings, began, .. } = *self;
        if settings.is_tracked {
            let (tracking, cx) = front.split_tracking(replica.machine());
            tracking.record_read(&cx, client.id, spec, argv);
        }
        front.stats.activity.record_read(
            &front.env,
            client,
            (spec, argv, settings.db),
            began,
            error,
        );
    }
}

/// Checks that a read which has waited may still run.
///
/// # Errors
/// The state is no longer healthy, or the user has lost a permission.
#[inline]
pub(super) fn authorize_again(
    front: &Frontend,
    replica: &Replica,
    client: &Client,
    read: &WaitingRead,
    argv: &[&[u8]],
) -> Result<(), ReplyError> {
    replica.check_health()?;
    let access = front.access(replica.status(), replica.machine());
    if !access.needs_acl_check(read.login.user()) {
        return Ok(());
    }
    let request = ResolvedCommand::of(read.route).acl_request(argv);
    access.authorize_as(&read.login, &client.session.borrow(), &request, AclContext::Toplevel)
}
