//! The path of a command from its decoded arguments to the code that runs it: classify it
//! (`request.rs`), let it wait or reject it (`admission.rs`), and follow its route.

use std::rc::Rc;

use steadfast_core::base::error::{Code, ReplyError};
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::OnceId;
use steadfast_core::spec::Flags;

use super::EventLoop;
use super::rejection::{fail_transaction, is_http};
use super::request::{CallState, Request, Route, send_reply};
use super::writes::write;
use crate::client::{Client, ReadRoute, WaitingRead};
use crate::commands::{LocalHandler, known_handler, known_name, unwrap_once};
use crate::errors;
use crate::info::health;
use crate::stats::{Counter, RunningCommand};

impl EventLoop {
    /// Runs, queues or rejects a client's command. Returns false if the command has to wait, and must
    /// be decoded again later. If `input_bytes` is given, the charge for the input is first lowered to
    /// that value, so that the command can use the memory that was reserved for its copy.
    #[inline]
    pub(super) fn dispatch(
        &mut self,
        client: &Rc<Client>,
        argv: &[&[u8]],
        input_bytes: Option<usize>,
    ) -> bool {
        let Some(name) = argv.first() else { return true }; // an empty array gets no reply
        let real = self.front.real_name(client, name);
        let renamed = real.as_ref().map(|real| [&[&**real], &argv[1..]].concat());
        let (mut argv, mut once) = (renamed.as_deref().unwrap_or(argv), None);
        let (id, inner_real, inner_renamed);
        if let Some((once_id, inner)) = unwrap_once(argv) {
            inner_real = self.front.real_name(client, inner[0]);
            inner_renamed = inner_real.as_ref().map(|real| [&[&**real], &inner[1..]].concat());
            let inner = inner_renamed.as_deref().unwrap_or(inner);
            // A queued command cannot have an id of its own. ONCE then stays in place, and is rejected.
            if !client.session.borrow().transaction.is_open()
                || matches!(known_handler(inner), Some(LocalHandler::Exec))
            {
                id = once_id;
                (argv, once) = (inner, Some(&id));
            }
        }
        let request = Request::classify(&self.front, &self.replica, client, argv, once);
        if request.as_ref().is_ok_and(|request| self.must_wait(client, request, input_bytes)) {
            return false;
        }
        if let Some(bytes) = input_bytes {
            client.account.release_input(bytes);
        }
        self.front.stats.counters.add(Counter::CommandsReceived, 1);
        match &request {
            Ok(request) => self.run_request(client, request),
            Err(error) => {
                let call = CallState::begin(&self.front, client, "NULL");
                self.reject(client, &call, argv, error.clone(), None);
            }
        }
        let has_failed = client.replies.borrow().has_error();
        if has_failed {
            self.record_error(client, argv);
        }
        self.front.stats.activity.end_command(&self.front.env, client, argv, has_failed);
        true
    }

    #[inline]
    fn run_request(&mut self, client: &Rc<Client>, request: &Request<'_>) {
        if self.replica.is_unavailable() && self.needs_cluster(client, request) {
            self.front.stats.counters.add(Counter::Refused, 1);
            return client.replies.borrow_mut().mute_and_close();
        }
        let (name, flags, argv) = (request.command.name(), request.flags(), request.argv);
        let call = &CallState::begin(&self.front, client, name);
        if let Err(error) = self.admit(client, call, request) {
            let explanation = self.explain_rejection(call, flags, request.once, &error);
            return self.reject(client, call, argv, error, explanation);
        }
        // A logged command is timed when it is applied, a queued one in its EXEC, and a read by itself.
        let activity = &mut self.front.stats.activity;
        if !matches!(request.route, Route::Log(_) | Route::Queue) {
            activity.restart_timer_if_stale(&self.front.env);
        }
        if !matches!(request.route, Route::Read(ReadRoute::Command(..)) | Route::KeylessRead(..)) {
            activity.begin_command(RunningCommand { name, flags });
        }
        match request.route {
            Route::Read(ReadRoute::Command(spec, handler)) => {
                self.read(client, call, (spec, handler), argv);
            }
            Route::Read(route @ ReadRoute::Publish(spec)) => {
                let login = || client.session.borrow().login.clone();
                let copy = || WaitingRead::new(route, argv, call.settings, login());
                self.replica.publish(
                    &mut self.front,
                    client,
                    call.settings.protocol,
                    spec,
                    argv,
                    copy,
                );
            }
            Route::Read(route) => self.enqueue_read(client, call.settings, route, argv),
            Route::KeylessRead(spec, handler) => {
                self.read_without_key(client, call, (spec, handler), argv);
            }
            Route::Log(spec) => {
                write(&mut self.front, &mut self.replica, client, call, (spec, request));
            }
            Route::ConfigurationShard => {
                self.shard_jobs().forward(self.machine(), client, call, argv, None);
            }
            Route::Local(spec) => {
                match spec.handler {
                    // WATCH charges its keys in advance, because it may run later.
                    LocalHandler::Watch => return self.watch(client, call, argv),
                    LocalHandler::Exec => self.exec(client, call, request),
                    _ => self.run_local(client, call, spec, request),
                }
                client.charge_session();
            }
            Route::Queue => self.queue(client, call, request),
            Route::Sentinel => subscribe_at_sentinel(client, call, request),
            Route::SubscriberHealthCheck => send_reply(client, call, &subscriber_pong(argv)),
        }
    }

    #[cold]
    fn record_error(&mut self, client: &Client, argv: &[&[u8]]) {
        let error =
            client.replies.borrow_mut().take_error().expect("the caller checked for an error");
        self.front.stats.activity.record_command_error(&error, || known_name(argv));
    }

    /// Sends the error for a command that is invalid or was not admitted, or else `explanation`.
    #[cold]
    fn reject(
        &mut self,
        client: &Client,
        call: &CallState,
        argv: &[&[u8]],
        error: ReplyError,
        explanation: Option<ReplyError>,
    ) {
        client.block_state.resume();
        if is_http(argv) {
            self.front.stats.counters.log_http_request(self.front.env.now());
            return client.replies.borrow_mut().abandon(); // close without a reply
        }
        if !matches!(known_handler(argv), Some(LocalHandler::Exec)) {
            self.front.stats.counters.record_rejection(&error);
        }
        let error = fail_transaction(client, argv, error, call.served);
        send_reply(client, call, &Reply::Error(explanation.unwrap_or(error)));
    }

    /// Returns a reply that tells the client more than `error`, if there is one.
    #[cold]
    fn explain_rejection(
        &self,
        call: &CallState,
        flags: Flags,
        once: Option<&OnceId<'_>>,
        error: &ReplyError,
    ) -> Option<ReplyError> {
        if error.code() == Some(Code::NoPermission) {
            // The error would wrongly say that an earlier attempt was not applied.
            return self.machine().erased_once_reply(call.user.as_deref(), *once?);
        }
        // A node that is not serving cannot check the password that INFO may need.
        let is_asked_for_reason = !call.served && flags.contains(Flags::WHILE_DIVERGED);
        is_asked_for_reason.then(|| health::loading_error(self.view()))?
    }
}

/// Handles SUBSCRIBE and related commands on the Sentinel port.
fn subscribe_at_sentinel(client: &Client, call: &CallState, request: &Request<'_>) {
    let confirmation = client.subscribe_at_sentinel(request.command.name(), request.argv);
    let reply = confirmation.filter(|_| !call.in_multi).unwrap_or_else(|| {
        client.session.borrow_mut().transaction.fail();
        Reply::Error(errors::NOT_AT_SENTINEL)
    });
    send_reply(client, call, &reply);
    client.charge_session();
}

/// Returns the PING reply for a RESP2 client with subscriptions. The reply is formatted like a
/// Pub/Sub message.
fn subscriber_pong(argv: &[&[u8]]) -> Reply<'static> {
    match argv {
        [_] => Reply::Array(vec![Reply::bulk(b"pong"), Reply::bulk(b"")]),
        [_, message] => Reply::Array(vec![Reply::bulk(b"pong"), Reply::bulk_owned(*message)]),
        _ => Reply::Error(steadfast_core::spec::wrong_arity("ping")),
    }
}
