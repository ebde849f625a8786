//! Decides whether a request may run now, must wait, or is rejected. A feature that restricts
//! requests has one line in [`EventLoop::must_wait`], [`EventLoop::admit`] or
//! [`EventLoop::check_state`].

use std::rc::Rc;

use steadfast_core::acl::{AclContext, AclRequest, DEFAULT};
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::commands::lookup;
use steadfast_core::machine::StateMachine;
use steadfast_core::spec::{Flags, Keys};
use steadfast_core::txn::Handler;

use super::EventLoop;
use super::request::{CallState, Request, Route, fenced_command};
use super::shard::routing;
use crate::client::session::Consistency;
use crate::client::{Client, CoreSpec, PauseMode};
use crate::commands::{LocalHandler, ONCE, ResolvedCommand, login_awaits_users};
use crate::errors;
use crate::frontend::{Access, Frontend};
use crate::info::health;
use crate::replica::Replica;
use crate::resp::Protocol;
use crate::stats::Counter;

/// The memory that a node-local command may use per byte of its arguments, and per argument. It is
/// needed because handlers copy their arguments, and error messages quote them.
pub(super) const LOCAL_BYTES_PER_BYTE: usize = 8;
const LOCAL_BYTES_PER_ARGUMENT: usize = 256;
/// The size of a reply tree that describes one command with its subcommands.
const DESCRIPTION_BYTES: usize = 64 << 10;

impl EventLoop {
    /// Returns true if a request must stay in the input of its connection, which is woken when the
    /// reason has ended. `input_bytes` is as in [`Client::wait_to_queue`].
    #[inline]
    pub(super) fn must_wait(
        &mut self,
        client: &Rc<Client>,
        request: &Request<'_>,
        input_bytes: Option<usize>,
    ) -> bool {
        let is_paused = self.front.clients.pause_mode().is_some()
            && is_paused(self.access(), client, request)
            || self.machine().shard().is_some() && self.awaits_moving_slot(client, request)
            || !self.front.lifecycle.is_serving()
                && login_awaits_users(self.access(), client, request.local_handler(), request.argv)
                && health::is_loading(self.view());
        if is_paused {
            client.block_state.pause();
        } else {
            client.block_state.resume();
        }
        if is_paused || awaits_earlier_replies(client, request) {
            client.replies.borrow_mut().stall();
            return true;
        }
        self.backpressure.park_if_full(&self.front, &self.replica, client, request)
            || client.wait_to_queue(request.argv, input_bytes)
    }

    fn awaits_moving_slot(&mut self, client: &Rc<Client>, request: &Request<'_>) -> bool {
        let (redirects, node) = self.split_redirects();
        redirects.holds(node, client, request)
    }

    /// Runs all checks that a request must pass before it runs or is queued.
    #[inline]
    pub(super) fn admit(
        &mut self,
        client: &Client,
        call: &CallState,
        request: &Request<'_>,
    ) -> Result<(), ReplyError> {
        self.access().check_authenticated(call.served, call.authenticated, request.flags())?;
        check_service(&mut self.front, &self.replica, call, request)?;
        check_connection_mode(call, request)?;
        self.check_state(call, request)?;
        authorize(self.access(), client, call, request)?;
        check_local(&self.front, client, request)
    }

    /// The checks of [`Self::admit`] whose result depends on the replicated state or the disks. EXEC
    /// repeats them for each queued command.
    #[inline]
    pub(super) fn check_state(
        &mut self,
        call: &CallState,
        request: &Request<'_>,
    ) -> Result<(), ReplyError> {
        if self.machine().shard().is_some() {
            routing::admit(self.view(), call, request)?;
        } else if self.front.links.is_some() {
            routing::record_cross_slot(
                &mut self.front,
                request,
                [request.command.slot(request.argv)],
            );
        }
        let ResolvedCommand::Core(spec) = request.command else { return Ok(()) };
        if request.fenced.is_none() {
            fenced_command(self.config(), spec, request.argv)?; // for its error
        }
        // The state machine repeats the next two checks. It exempts imports, and a retry must get its
        // recorded reply.
        if spec.handler.is_write() && !self.front.lifecycle.is_importing() && request.once.is_none()
        {
            if spec.flags.contains(Flags::DENY_OOM) && self.machine().is_full() {
                return Err(self.evictor.reject_out_of_memory(&self.replica, &mut self.front));
            }
            if self.machine().has_too_few_replicas() && spec.writes_data() {
                return Err(ReplyError::NO_REPLICAS);
            }
        }
        if request.needs_log() || request.is_queued() && spec.handler.is_write() {
            let is_release = || is_release(&self.front, self.machine(), call, spec, request);
            self.replica
                .admit_write(spec.flags)
                .or_else(|error| is_release().then_some(()).ok_or(error))?;
        }
        Ok(())
    }

    /// Returns whether an unavailable node must close the connection instead of running a request,
    /// because it needs the log or the address of the leader. A read that has to wait ends at the next
    /// tick.
    #[cold]
    pub(super) fn needs_cluster(&self, client: &Client, request: &Request<'_>) -> bool {
        // A Sentinel subscriber would not learn of a new leader here.
        let needs_leader = request.needs_log() || matches!(request.route, Route::Sentinel);
        needs_leader && self.access().is_logged_in(&client.session.borrow())
            || match request.command {
                // A node that is too small never starts, so its reads would get LOADING forever.
                ResolvedCommand::Core(spec) if self.replica.is_too_small() => {
                    !spec.flags.contains(Flags::HEALTH_CHECK)
                }
                ResolvedCommand::Core(spec) => request.is_queued() && spec.handler.is_write(),
                ResolvedCommand::Local(spec) => spec.flags.contains(Flags::DISCOVERY),
            }
    }
}

/// Returns whether the current CLIENT PAUSE delays a request. Unauthenticated clients are rejected
/// immediately instead, so that their commands are never buffered.
#[cold]
fn is_paused(access: Access<'_>, client: &Client, request: &Request<'_>) -> bool {
    let session = client.session.borrow();
    // The client that will end the pause may have to connect and authenticate first.
    let is_exempt = request.flags().intersects(Flags::NO_AUTH | Flags::NO_PAUSE)
        || session.endpoints.is_sentinel_port
        || access.is_unauthenticated(&session);
    !is_exempt && (access.clients.pause_mode() == Some(PauseMode::All) || request.may_write)
}

/// Returns whether a request must wait until its connection has no outstanding reply.
#[inline]
fn awaits_earlier_replies(client: &Client, request: &Request<'_>) -> bool {
    let (replies, flags) = (client.replies.borrow(), request.flags());
    if replies.is_empty() {
        return false;
    }
    flags.contains(Flags::AWAITS_REPLIES)
        || flags.contains(Flags::AWAITS_MESSAGES) && client.is_subscriber()
        // Other commands must see the change. For the same one, the state machine checks the permission.
        || replies.is_changing_users() && !client.session.borrow().is_repeating(request.command.name())
        // A write would take the search into the log, where it would block the node.
        || replies.is_searching() && !matches!(request.route, Route::Read(_))
        // The change decides which commands a RESP2 client may send.
        || replies.is_subscribing()
            && !flags.is_subscription()
            && client.session.borrow().protocol == Protocol::Resp2
}

/// Checks that the node has started, is available and has a healthy state, as far as the request needs.
#[inline]
fn check_service(
    front: &mut Frontend,
    replica: &Replica,
    call: &CallState,
    request: &Request<'_>,
) -> Result<(), ReplyError> {
    let flags = request.flags();
    if flags.contains(Flags::HEALTH_CHECK)
        && replica.is_unavailable()
        && !request.is_queued()
        && call.settings.consistency == Consistency::Linearizable
    {
        return Err(errors::LOADING);
    }
    // An operator may have to remove a dead voter to resolve a dispute about digests.
    if let Err(error) = replica.check_health()
        && !flags.intersects(Flags::STALE | Flags::WHILE_DIVERGED)
        && !is_injected(Canary::DivergedNodeServes)
    {
        front.stats.counters.add(Counter::Refused, 1);
        return Err(error);
    }
    let is_early = is_injected(Canary::ServesTooEarly) && replica.status().leader_id() != 0;
    if !call.served && !is_early && !flags.contains(Flags::STALE) {
        coverage::reached(Mark::RejectedLoading);
        return Err(errors::LOADING);
    }
    Ok(())
}

/// Checks the restrictions of subscribers and of MONITOR clients.
#[inline]
fn check_connection_mode(call: &CallState, request: &Request<'_>) -> Result<(), ReplyError> {
    let flags = request.flags();
    if request.in_subscriber_mode
        && !flags.is_subscription()
        && !flags.contains(Flags::WHILE_SUBSCRIBED)
    {
        return Err(errors::subscriber_mode(request.command.name()));
    }
    // Redis treats a MONITOR client as a replica, which may neither use keys nor publish.
    match request.command {
        ResolvedCommand::Core(spec)
            if call.is_monitor
                && (!spec.keys.is_none()
                    || spec.handler.is_write() && !flags.is_subscription()) =>
        {
            Err(errors::MONITOR_MODE)
        }
        _ => Ok(()),
    }
}

/// Checks the user's permissions for a request, and for ONCE if the reply is recorded.
#[inline]
fn authorize(
    access: Access<'_>,
    client: &Client,
    call: &CallState,
    request: &Request<'_>,
) -> Result<(), ReplyError> {
    if !access.needs_acl_check(&call.user) {
        return Ok(());
    }
    let session = client.session.borrow();
    access.authorize(&session, &request.command.acl_request(request.argv), AclContext::Toplevel)?;
    if request.is_recorded {
        let argv = [ONCE.name.as_bytes()];
        access.authorize(&session, &AclRequest::new(ONCE, &argv), AclContext::Toplevel)?;
    }
    Ok(())
}

/// Checks that a command which this node answers itself fits into memory, and changes no protected
/// setting.
#[inline]
fn check_local(front: &Frontend, client: &Client, request: &Request<'_>) -> Result<(), ReplyError> {
    let handler = request.local_handler();
    // WATCH charges its keys itself.
    let is_local = handler.is_some_and(|it| !matches!(it, LocalHandler::Watch))
        || matches!(request.route, Route::Sentinel);
    if is_local && local_bytes(request) as u64 > front.clients.budget().read_bytes() {
        return Err(errors::NO_MEMORY_FOR_REQUEST);
    }
    if let Some(LocalHandler::ConfigSet(_)) = handler {
        let is_on_this_machine = client.session.borrow().endpoints.client.is_local();
        front.env.config().mode.check_config_set(is_on_this_machine, request.argv)?;
    }
    Ok(())
}

/// Returns an upper bound on the memory that a node-local command needs for its arguments.
pub(super) fn local_bytes(request: &Request<'_>) -> usize {
    let describes = request.flags().contains(Flags::DESCRIBES_COMMANDS);
    let per_argument = if describes { DESCRIPTION_BYTES } else { LOCAL_BYTES_PER_ARGUMENT };
    request.argv.iter().map(|argument| LOCAL_BYTES_PER_BYTE * argument.len() + per_argument).sum()
}

/// Returns whether a command, with or without FENCED, acknowledges a job or releases a lock.
#[cold]
fn is_release(
    front: &Frontend,
    machine: &StateMachine,
    call: &CallState,
    spec: CoreSpec,
    request: &Request<'_>,
) -> bool {
    let (spec, argv) = match request.fenced {
        Some(inner) => (inner, &request.argv[Keys::FENCED_AT..]),
        None => (spec, request.argv),
    };
    // For a script, the result tells the user whether an argument equals the value of a key.
    let may_get = |key: &[u8]| {
        let (user, get) = (call.user.as_deref().unwrap_or(DEFAULT), [&b"GET"[..], key]);
        lookup(get[0])
            .is_some_and(|it| machine.users().check(user, &AclRequest::new(it, &get)).is_ok())
    };
    (!matches!(spec.handler, Handler::Script { .. }) || spec.keys.extract(argv).all(may_get))
        && machine.is_release(
            (front.clients.subscriber(call.client_id), call.settings.db),
            spec,
            argv,
        )
        && !is_injected(Canary::DeletesNeedDiskSpace)
}
