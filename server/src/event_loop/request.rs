//! Classifies a command once, when it has been decoded. All later steps only read the result.

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::commands::TABLE;
use steadfast_core::entry::OnceId;
use steadfast_core::spec::{CommandSpec, Flags, KeyAccess, Keys};
use steadfast_core::txn::ReadHandler;

use crate::client::login::UserName;
use crate::client::session::{Consistency, Session};
use crate::client::transaction::QueuedCalls;
use crate::client::{CallSettings, Client, CoreSpec, ReadRoute, SearchTarget};
use crate::commands::{LocalHandler, ResolvedCommand, find};
use crate::config::Config;
use crate::frontend::Frontend;
use crate::replica::Replica;
use crate::resp::Protocol;

/// Where a command runs.
#[derive(Clone, Copy)]
pub(super) enum Route {
    /// On the applied state, in the order of its connection (`waiting_reads.rs`).
    Read(ReadRoute),
    /// On the applied state, without waiting for a quorum. The command reads no key.
    KeylessRead(CoreSpec, ReadHandler),
    /// In the log (`writes.rs`).
    Log(CoreSpec),
    /// In the log of the configuration shard.
    ConfigurationShard,
    /// On this node (`local.rs`).
    Local(&'static CommandSpec<LocalHandler>),
    /// In the transaction of its connection (`multi.rs`). Its EXEC decides where.
    Queue,
    /// In the session: a subscription on the Sentinel port.
    Sentinel,
    /// In the session: a health check of a RESP2 subscriber.
    SubscriberHealthCheck,
}

/// A command that exists and has a valid number of arguments.
pub(super) struct Request<'a> {
    pub(super) command: ResolvedCommand,
    /// The arguments, with the original name of a renamed command, and without ONCE.
    pub(super) argv: &'a [&'a [u8]],
    pub(super) route: Route,
    /// The id that the client has sent with the command, using ONCE.
    pub(super) once: Option<&'a OnceId<'a>>,
    /// The command inside FENCED, if that call is valid.
    pub(super) fenced: Option<CoreSpec>,
    /// Whether the reply is recorded under the id. Repeating a read or a node-local command is harmless.
    pub(super) is_recorded: bool,
    /// Whether the command can change data or publish a message.
    pub(super) may_write: bool,
    /// Whether the client speaks RESP2 and has subscriptions. Few commands are allowed in this mode.
    pub(super) in_subscriber_mode: bool,
}

impl<'a> Request<'a> {
    /// Looks a command of `client` up, and decides where it runs.
    ///
    /// # Errors
    /// The command is unknown or has a wrong number of arguments.
    #[inline]
    pub(super) fn classify(
        front: &Frontend,
        replica: &Replica,
        client: &Client,
        argv: &'a [&'a [u8]],
        once: Option<&'a OnceId<'a>>,
    ) -> Result<Self, ReplyError> {
        let (command, session) = (find(argv)?, client.session.borrow());
        let in_subscriber_mode =
            client.is_subscriber() && has_resp2_subscriptions(front, replica, client);
        let (route, fenced, is_recorded, may_write) = (Route::Queue, None, false, false);
        let mut request =
            Self { command, argv, route, once, fenced, is_recorded, may_write, in_subscriber_mode };
        match command {
            ResolvedCommand::Core(spec) => request.classify_core(front, replica, &session, spec),
            ResolvedCommand::Local(spec) => request.classify_local(replica, &session, spec),
        }
        Ok(request)
    }

    #[inline]
    fn classify_core(
        &mut self,
        front: &Frontend,
        replica: &Replica,
        session: &Session,
        spec: CoreSpec,
    ) {
        let (flags, argv, reader) = (spec.flags, self.argv, spec.handler.reader(self.argv));
        let is_script_read = reader.is_none() && replica.machine().is_read_only_script(spec, argv);
        self.fenced = fenced_command(front.env.config(), spec, argv).unwrap_or_default();
        self.may_write = spec.handler.is_write() && !flags.is_subscription() && !is_script_read;
        self.is_recorded = self.once.is_some()
            && reader.is_none()
            && (self.may_write || is_script_read && may_become_write(spec));
        let bypasses_log = || !logs_reads(replica, session.consistency);
        self.route = match reader {
            _ if session.endpoints.is_sentinel_port && flags.is_subscription() => Route::Sentinel,
            _ if session.transaction.is_open() => Route::Queue,
            _ if self.in_subscriber_mode && flags.contains(Flags::HEALTH_CHECK) => {
                Route::SubscriberHealthCheck
            }
            Some(handler) if flags.contains(Flags::STALE) => Route::KeylessRead(spec, handler),
            Some(_) if flags.contains(Flags::ALL_SHARDS) => {
                let is_sharded = has_other_shards(front, replica);
                let target =
                    if is_sharded { SearchTarget::AllShards } else { SearchTarget::Cluster };
                Route::Read(ReadRoute::Search(spec, target))
            }
            Some(handler) if bypasses_log() => Route::Read(ReadRoute::Command(spec, handler)),
            None if is_script_read && !self.is_recorded && bypasses_log() => {
                Route::Read(ReadRoute::Script(spec))
            }
            None if replica.is_local_publish(flags, argv) && self.once.is_none() => {
                Route::Read(ReadRoute::Publish(spec))
            }
            _ if flags.contains(Flags::CHANGES_DEFINITIONS)
                && shares_definitions(front, replica) =>
            {
                Route::ConfigurationShard
            }
            _ => Route::Log(spec),
        };
    }

    fn classify_local(
        &mut self,
        replica: &Replica,
        session: &Session,
        spec: &'static CommandSpec<LocalHandler>,
    ) {
        use LocalHandler::{Discard, Exec, Logged, Multi, Watch};
        let is_queued = session.transaction.is_open()
            && !matches!(spec.handler, Multi | Exec | Discard | Watch)
            && !spec.flags.contains(Flags::NO_QUEUE);
        self.route = if is_queued { Route::Queue } else { Route::Local(spec) };
        self.is_recorded = self.once.is_some() && matches!(spec.handler, Exec | Logged(_));
        let calls = session.transaction.calls().filter(|_| self.is_exec());
        self.may_write =
            calls.is_some_and(|it| it.may_write() || has_writing_function(replica, it));
    }

    /// Returns the request for one command of this EXEC, as it was classified when it was queued.
    /// `spec` is `None` if the command is node-local.
    pub(super) fn queued(
        &self,
        config: &Config,
        spec: Option<CoreSpec>,
        argv: &'a [&'a [u8]],
    ) -> Self {
        let command = ResolvedCommand::queued(spec, argv);
        let fenced = spec.and_then(|spec| fenced_command(config, spec, argv).ok()?);
        Self { command, argv, route: Route::Queue, fenced, ..*self }
    }

    /// Returns the id under which the reply is recorded, if it is.
    #[inline]
    pub(super) fn recorded_id(&self) -> Option<&'a OnceId<'a>> {
        self.once.filter(|_| self.is_recorded)
    }

    #[inline]
    pub(super) const fn flags(&self) -> Flags {
        self.command.flags()
    }

    /// Returns the handler, if the command is node-local.
    #[inline]
    pub(super) const fn local_handler(&self) -> Option<LocalHandler> {
        if let ResolvedCommand::Local(spec) = self.command { Some(spec.handler) } else { None }
    }

    pub(super) const fn is_exec(&self) -> bool {
        matches!(self.local_handler(), Some(LocalHandler::Exec))
    }

    pub(super) const fn is_queued(&self) -> bool {
        matches!(self.route, Route::Queue)
    }

    /// Returns whether the command usually adds a request to the log now.
    pub(super) const fn needs_log(&self) -> bool {
        use LocalHandler::{Exec, Logged, Once, Unblock};
        match self.route {
            Route::Log(_) | Route::ConfigurationShard => true,
            Route::Local(spec) => matches!(spec.handler, Exec | Logged(_) | Once | Unblock),
            _ => false,
        }
    }
}

/// A copy of the session's state, taken when a command begins to run.
#[allow(clippy::struct_excessive_bools)] // the flags are independent
pub(super) struct CallState {
    pub(super) client_id: u64,
    pub(super) settings: CallSettings,
    pub(super) user: UserName,
    pub(super) in_multi: bool,
    pub(super) authenticated: bool,
    /// Whether the client has run MONITOR.
    pub(super) is_monitor: bool,
    /// Whether the node has started serving this client.
    pub(super) served: bool,
}

impl CallState {
    /// Advances the session to its next command, which has the given name in the command table.
    #[inline]
    pub(super) fn begin(front: &Frontend, client: &Client, name: &'static str) -> Self {
        let mut session = client.session.borrow_mut();
        session.begin_command();
        session.last_command = name;
        Self {
            client_id: client.id,
            settings: session.call_settings(),
            user: session.login.user().clone(),
            in_multi: session.transaction.is_open(),
            authenticated: session.login.is_authenticated(),
            is_monitor: session.is_monitor,
            served: front.lifecycle.serves(client.id),
        }
    }
}

/// Adds the immediate reply to a command.
pub(super) fn send_reply(client: &Client, call: &CallState, reply: &Reply<'_>) {
    client.replies.borrow_mut().reply(call.settings.protocol, reply);
}

/// Returns whether changes to users, settings, queue rules and indexes go to the configuration shard.
pub(super) fn shares_definitions(front: &Frontend, replica: &Replica) -> bool {
    has_other_shards(front, replica) && !is_injected(Canary::DefinitionsChangedLocally)
}

/// Returns whether the node has `--shard`, and its group has joined a deployment.
fn has_other_shards(front: &Frontend, replica: &Replica) -> bool {
    front.links.is_some() && replica.machine().shard().is_some_and(|it| !it.shards().is_empty())
}

/// Whether reads go through the log, so that they can publish `keymiss` events. Reads bypass the log
/// while it is not accepting writes.
#[inline]
fn logs_reads(replica: &Replica, consistency: Consistency) -> bool {
    replica.machine().settings().notifies_misses()
        && consistency == Consistency::Linearizable
        && !replica.is_unavailable()
        && !replica.status().lacks_disk_space()
}

fn has_resp2_subscriptions(front: &Frontend, replica: &Replica, client: &Client) -> bool {
    let session = client.session.borrow();
    let has_none = front.clients.subscriptions(replica.machine(), &session).is_empty();
    if has_none {
        client.record_no_subscriptions();
    }
    session.protocol == Protocol::Resp2 && !has_none
}

/// Returns whether a queued function may write. It can have been replaced since it was queued.
fn has_writing_function(replica: &Replica, calls: &QueuedCalls) -> bool {
    let writes = |spec, argv: &[&[u8]]| {
        may_become_write(spec) && !replica.machine().is_read_only_script(spec, argv)
    };
    calls.flags().contains(Flags::RUNS_LIBRARY)
        && calls.iter().any(|(spec, argv)| spec.is_some_and(|spec| writes(spec, &argv)))
}

/// Whether a call that is read-only now may write by the time it runs. That is true of FCALL,
/// because its function can be replaced.
fn may_become_write(spec: CoreSpec) -> bool {
    spec.flags.contains(Flags::RUNS_LIBRARY)
        && spec.keys.flags(0).access().contains(KeyAccess::WRITE)
}

/// Returns the inner command of FENCED, or `None` for any other command. Rejects a call that can never
/// run, because its inner command could be one like AUTH, whose arguments must not reach the log.
#[inline]
pub(super) fn fenced_command(
    config: &Config,
    spec: CoreSpec,
    argv: &[&[u8]],
) -> Result<Option<CoreSpec>, ReplyError> {
    if !matches!(spec.keys, Keys::Fenced { .. }) {
        return Ok(None);
    }
    let [_, _, token, name, rest @ ..] = argv else { return Err(ReplyError::SYNTAX) };
    parse_int(token).ok_or(ReplyError::NOT_AN_INTEGER)?;
    let real = config.real_name(name);
    TABLE.resolve_fenced(&[&[real.as_deref().unwrap_or(name)], rest].concat()).map(Some)
}
