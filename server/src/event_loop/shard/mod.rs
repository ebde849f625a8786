//! Runs a node as part of a shard. The request path uses `routing.rs`, `redirects.rs` and `jobs.rs`.
//! This module has the tasks behind them, which keep the users, settings, queue rules and indexes equal
//! on all shards, search all shards (`search.rs`), and move slots (`moves.rs`). `crate::shard` has the
//! links that they use.
//!
//! A change to those definitions takes three steps. The gateway sends it to the configuration
//! shard, whose log gives it a version. The leader of each other shard sees that version in a
//! status, fetches a copy and logs it. The gateway replies once every shard reports the version.

mod copy;
pub(super) mod jobs;
mod moves;
pub(super) mod redirects;
pub(super) mod routing;
mod search;
pub(super) mod status;
mod upkeep;

use std::cmp::Reverse;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_core::acl::PasswordHash;
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::error::{Code, ReplyError};
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{self, Principal, SHARD_CLIENT};
use steadfast_core::machine::Outcome;
use steadfast_core::machine::control::{Control, DefinitionsCopy};
use steadfast_core::shard::steps::MoveFailure;
use steadfast_core::shard::{
    CONFIGURATION_SHARD, Layout, REVISION_MARGIN, Rejection, UNCONFIRMED_VERSION,
};
use steadfast_replication::types::Role;
use tokio::io::DuplexStream;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use self::jobs::{Charge, Charged, Job, Jobs};
use self::status::Sharding;
use super::{EventLoop, SharedEventLoop};
use crate::client::ReplyTo;
use crate::lifecycle::FatalError;
use crate::replica::AppliedTransaction;
use crate::shard::{Command, Links, Receiver, Request, RequestError, Response, encode_nodes};

/// The configuration shard logs a change only within this time after it began to wait for
/// it. A change whose outcome is unknown can then not overtake the client's next one.
const CHANGE_WINDOW: Duration = Duration::from_secs(5);
/// Added to [`CHANGE_WINDOW`] by the sender, for the error of the receiver's estimate of log time.
const CLOCK_MARGIN: Duration = Duration::from_secs(1);
const NO_DEADLINE: UnixMillis = UnixMillis(u64::MAX);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The pause before a leader tries again to log the change of another shard.
const UPDATE_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How often a starting node logs that it waits for the configuration shard.
const STARTUP_WARNING_INTERVAL: Duration = Duration::from_secs(5);
/// How long after its start a node of the configuration shard waits to hear from another shard.
const FIRST_LINK_WAIT: Duration = Duration::from_secs(10);
/// How many changes a node sends to the configuration shard at once.
const FORWARDED_MAX: usize = 4;

const CONFIGURATION_SHARD_UNAVAILABLE: ReplyError = ReplyError::from_static(
    "TRYAGAIN the configuration shard is not available; the command was not applied. See `steadfast \
     shard status`",
);
const NOT_LOGGED: ReplyError =
    ReplyError::from_static("TRYAGAIN the shard cannot log the command now; it was not applied");
const CHANGE_UNANSWERED: ReplyError = ReplyError::from_static(
    "UNKNOWN the configuration shard did not answer; the command may have been applied. Repeat it",
);

/// Makes the node part of a shard, and starts the tasks that this needs.
pub(crate) fn spawn(
    tasks: &mut JoinSet<()>,
    event_loop: &SharedEventLoop,
    links: Links,
    is_copy: bool,
) {
    let (links, (jobs, pending)) = (Rc::new(links), Jobs::new());
    let charged = jobs.charged.clone();
    event_loop.borrow_mut().sharding = Some(Sharding::new(jobs));
    event_loop.borrow_mut().front.links = Some(Rc::clone(&links));
    let node = ShardNode {
        event_loop: Rc::clone(event_loop),
        links: Rc::clone(&links),
        charged,
        changes: Rc::new(Semaphore::new(FORWARDED_MAX)),
        searches: Rc::new(Semaphore::new(search::SEARCHES_MAX as usize)),
    };
    tasks.spawn_local(links.dial_all(node.clone()));
    tasks.spawn_local(node.clone().listen());
    tasks.spawn_local(node.clone().follow_other_shards());
    tasks.spawn_local(node.clone().follow_layouts());
    tasks.spawn_local(node.clone().move_slots());
    if is_copy && !is_injected(Canary::ShardCopyServes) {
        event_loop.borrow_mut().front.lifecycle.set_unconfirmed_copy(true);
        tasks.spawn_local(node.clone().confirm_slots_of_copy());
    }
    tasks.spawn_local(node.run_jobs(pending));
}

/// The handle of the tasks that serve a shard.
#[derive(Clone)]
struct ShardNode {
    event_loop: SharedEventLoop,
    links: Rc<Links>,
    charged: Charged,
    /// The permits to send a change, and to collect the parts of a search.
    changes: Rc<Semaphore>,
    searches: Rc<Semaphore>,
}

/// What a leader must add to its log, because a shard has changed.
enum Update {
    /// A copy of the definitions from the shard at this position.
    Definitions(usize),
    /// The addresses of this shard's nodes. They reach the other shards with the layout.
    Nodes(String),
    /// A revision of another shard that is far ahead of this shard's.
    Revision(u64),
}

impl ShardNode {
    async fn listen(self) {
        let (host, port) = {
            let event_loop = self.event_loop.borrow();
            (event_loop.config().peer_bind_host(), event_loop.config().shard.port)
        };
        match self.links.bind(&host, port).await {
            Ok(listener) => Rc::clone(&self.links).accept_all(listener, self).await,
            Err(source) => {
                self.event_loop.borrow_mut().stop(Err(FatalError::ShardPort {
                    host,
                    port,
                    source,
                }));
            }
        }
    }

    /// Runs each job in a task of its own, because all of them may wait for the same shard.
    async fn run_jobs(self, mut pending: mpsc::UnboundedReceiver<(Job, Charge)>) {
        let mut tasks = JoinSet::new();
        loop {
            tokio::select! {
                biased; // a panic must stop the node
                Some(ended) = tasks.join_next() => ended.expect("a job does not panic"),
                Some(job) = pending.recv() => drop(tasks.spawn_local(self.clone().run_job(job))),
            }
        }
    }

    async fn run_job(self, (job, _charge): (Job, Charge)) {
        match job {
            Job::Change(change, to) => self.change_for_client(&Request::Change(change), to).await,
            Job::Startup(config) => self.change_for_startup(&Request::Configure(config)).await,
            Job::Search { command, to, read_index } => {
                self.search_all_shards(command, to, read_index).await;
            }
        }
    }

    /// Adds `bytes` to a charge, unless the memory for clients has no room for them.
    fn grow_charge(&self, charge: &mut Charge, bytes: usize) -> bool {
        let node = self.event_loop.borrow();
        self.charged.update(&node.front, &self.links);
        let fits = bytes <= node.budget().available();
        if fits {
            charge.grow(bytes);
            self.charged.update(&node.front, &self.links);
        }
        fits
    }

    async fn change_for_client(&self, change: &Request, to: ReplyTo) {
        // The change must not overtake the earlier commands of its connection.
        while !to.client.replies.borrow().is_head(to.ticket) {
            if to.client.is_closed() {
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
        let request_timeout = self.event_loop.borrow().config().request_timeout();
        let result = async {
            let response = self.commit(change, Instant::now() + request_timeout).await?;
            let is_done = || self.unconfirmed_shards(&response).is_empty().then_some(());
            let confirmed = timeout(request_timeout, self.links.wait_for(is_done)).await;
            // An error also waits, because "Index already exists" must hold on all shards.
            let reply = response.to_reply();
            match confirmed {
                Ok(()) => reply,
                Err(_) => Err(unconfirmed(reply.err(), &self.unconfirmed_shards(&response))),
            }
        };
        let reply = result.await.unwrap_or_else(Reply::Error);
        let mut node = self.event_loop.borrow_mut();
        if let Reply::Error(error) = &reply {
            node.front.stats.activity.commands.record_error(error);
        }
        let plan = to.client.replies.borrow_mut().take_plan(to.ticket);
        match plan {
            Some(plan) => {
                let index = node.machine().applied_index();
                node.finish_exec(AppliedTransaction { to, plan, replies: vec![reply], index });
            }
            None => to.send(&node.front.clients, &reply),
        }
    }

    /// Applies this node's changed flags and config files. The node serves once its own shard has
    /// them, so that it does not depend on any shard but the configuration shard.
    async fn change_for_startup(&self, change: &Request) {
        let response = loop {
            let deadline = Instant::now() + STARTUP_WARNING_INTERVAL;
            if let Ok(response) = self.commit(change, deadline).await {
                break response;
            }
            tracing::warn!(
                "this node's flags or config files change users or settings of all shards, but the \
                 configuration shard is not available. The node serves once it is"
            );
        };
        let rejection = response.to_reply().err();
        if let Some(error) = &rejection {
            let error = error.text().escape_ascii();
            tracing::warn!("the configuration shard has rejected the changed flags: {error}");
        }
        self.links.wait_for(|| (self.version() >= response.version).then_some(())).await;
        self.event_loop.borrow_mut().startup.finish_shared_changes(rejection.is_none());
    }

    /// Commits a change in the configuration shard. Starts no attempt after `deadline`.
    async fn commit(&self, change: &Request, deadline: Instant) -> Result<Response, ReplyError> {
        let _permit = timeout_at(deadline, self.changes.acquire()).await;
        while Instant::now() < deadline {
            let request = change.clone();
            let is_local = self.with_layout(Layout::local_index) == Some(CONFIGURATION_SHARD);
            let outcome = if is_local || self.is_detached() {
                let unanswered = RequestError::Unanswered(Instant::now());
                self.respond(request, self.log_time()).await.ok_or(unanswered)
            } else {
                self.links.request(CONFIGURATION_SHARD, request).await
            };
            match outcome {
                Ok(response) if !response.to_reply().is_err_and(|it| is_temporary(&it)) => {
                    return Ok(response);
                }
                Ok(_) | Err(RequestError::NotSent) => {}
                Err(RequestError::Unanswered(sent_at)) => {
                    sleep_until(sent_at + CHANGE_WINDOW + CLOCK_MARGIN).await;
                    return Err(CHANGE_UNANSWERED);
                }
            }
            sleep(RETRY_PAUSE).await;
        }
        Err(CONFIGURATION_SHARD_UNAVAILABLE)
    }

    /// Returns the names of the shards that are not known to have the version in `response`.
    fn unconfirmed_shards(&self, response: &Response) -> Vec<String> {
        let version = response.version;
        self.with_layout(|layout| {
            let has_version = |at| match at {
                _ if Some(at) == layout.local_index() => layout.version() >= version,
                CONFIGURATION_SHARD => true,
                _ if is_injected(Canary::DefinitionsConfirmedEarly) => true,
                _ => self.links.version_of(at) >= Some(version),
            };
            let missing = layout.members().filter(|at| !has_version(*at));
            // This node may not know of the latest shards yet. They are at the end of the list.
            let added = response.shard_names.iter().skip(layout.shards().len());
            Some(missing.map(|at| &layout.shards()[at].name).chain(added).cloned().collect())
        })
        .unwrap_or_else(|| vec![self.event_loop.borrow().config().shard.name.clone()])
    }

    /// Returns whether no other shard has newer definitions, as far as this node can tell. That is
    /// false after a recovery from an old state, when a change would bring back the old definitions.
    fn has_newest_definitions(&self) -> bool {
        let shards = self.members();
        match shards.iter().filter_map(|at| self.links.version_of(*at)).max() {
            Some(newest) => newest <= self.version(),
            None if shards.len() == 1 || self.is_detached() => true,
            None if self.version() == UNCONFIRMED_VERSION => false,
            None if self.with_layout(|it| Some(it.is_serving())) == Some(false) => false,
            None => self.event_loop.borrow().view().uptime() >= FIRST_LINK_WAIT,
        }
    }

    /// While this node leads, logs the newer definitions and revisions that other shards report, and this shard's addresses.
    async fn follow_other_shards(self) {
        loop {
            let control = match self.links.wait_for(|| self.next_update()).await {
                Update::Nodes(nodes) => Control::SetShardNodes(nodes),
                Update::Revision(revision) => Control::RaiseRevision(revision),
                Update::Definitions(shard) => {
                    match self.links.request(shard, Request::Definitions(())).await {
                        Ok(Response { version, bytes, .. }) if version > self.version() => {
                            Control::InstallDefinitions(DefinitionsCopy { version, bytes })
                        }
                        _ => {
                            sleep(RETRY_PAUSE).await;
                            continue;
                        }
                    }
                }
            };
            let outcome = self.propose_control(&control, NO_DEADLINE).await;
            if let Some(Reply::Error(error)) = outcome.map(reply_of) {
                if !is_temporary(&error) {
                    let error = error.text().escape_ascii();
                    tracing::warn!("cannot log a change of another shard: {error}. Retrying");
                }
                sleep(UPDATE_RETRY_PAUSE).await;
            }
        }
    }

    fn revision_max(&self) -> u64 {
        self.event_loop.borrow().machine().revision_max()
    }

    fn is_detached(&self) -> bool {
        self.with_layout(|layout| Some(layout.is_detached())) == Some(true)
    }

    fn next_update(&self) -> Option<Update> {
        if self.event_loop.borrow().replica.status().role() != Role::Leader {
            return None;
        }
        self.with_layout(|layout| {
            // Any shard can supply a copy. For equal versions, the configuration shard is preferred.
            let newest =
                layout.others().max_by_key(|at| (self.links.version_of(*at), Reverse(*at)));
            if newest.is_some_and(|at| self.links.version_of(at) > Some(layout.version())) {
                return newest.map(Update::Definitions);
            }
            let revision = layout.others().filter_map(|at| self.links.revision_max_of(at)).max();
            let revision = revision.map(|it| it.min(i64::MAX as u64));
            if revision > Some(self.revision_max().saturating_add(REVISION_MARGIN / 2)) {
                return revision.map(Update::Revision);
            }
            let local =
                layout.local_index().filter(|_| !layout.is_detached() && !layout.is_removed())?;
            // A copy gets no link, so its addresses never enter a layout that another shard could merge.
            let is_accepted = newest.is_none_or(|at| self.links.version_of(at).is_some());
            let status =
                Some(self.links.own_status()).filter(|it| it.is_available && is_accepted)?;
            let nodes = encode_nodes(&status.nodes);
            (nodes != layout.shards()[local].nodes).then_some(Update::Nodes(nodes))
        })
    }

    /// Logs a client's command in this shard, unless log time has passed `latest`. The result is that
    /// of [`Self::propose`].
    async fn propose_command(
        &self,
        change: &Command,
        latest: UnixMillis,
    ) -> Option<Outcome<'static>> {
        let principal = Principal { user: &change.user, ..Principal::INTERNAL };
        let argv: Vec<&[u8]> = change.argv.iter().map(|argument| &argument[..]).collect();
        let encode = |batch: &mut Vec<u8>| {
            entry::push_command(batch, SHARD_CLIENT, latest, change.db as u16, &argv);
        };
        self.propose((principal, change.password[..].try_into().ok()), encode).await
    }

    /// Logs a control request in this shard, unless log time has passed `latest`. The result is that
    /// of [`Self::propose`].
    async fn propose_control(
        &self,
        control: &Control,
        latest: UnixMillis,
    ) -> Option<Outcome<'static>> {
        self.propose((Principal::INTERNAL, None), |it| control.push(it, SHARD_CLIENT, latest)).await
    }

    /// Logs the request that `encode` writes. Returns `None` if its outcome is unknown.
    async fn propose(
        &self,
        caller: (Principal<'_>, Option<&PasswordHash>),
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Option<Outcome<'static>> {
        let (receiver, request_timeout) = {
            let EventLoop { front, replica, .. } = &mut *self.event_loop.borrow_mut();
            (replica.propose_awaited(front, caller, encode), front.env.config().request_timeout())
        };
        match receiver {
            Some(receiver) => timeout(request_timeout, receiver).await.ok()?.ok(),
            None => Some(Outcome::TooLate), // it will never be applied
        }
    }

    fn with_layout<T>(&self, read: impl FnOnce(&Layout) -> Option<T>) -> Option<T> {
        self.event_loop.borrow().machine().shard().and_then(read)
    }

    /// Returns the positions in the layout of all shards that were not removed.
    fn members(&self) -> Vec<usize> {
        self.with_layout(|layout| Some(layout.members().collect())).unwrap_or_default()
    }

    /// Returns the names of all shards in the layout, including those that were removed.
    fn shard_names(&self) -> Vec<String> {
        self.with_layout(|layout| Some(layout.shards().iter().map(|it| it.name.clone()).collect()))
            .unwrap_or_default()
    }

    fn version(&self) -> u64 {
        self.with_layout(|layout| Some(layout.version())).unwrap_or(0)
    }
}

impl Receiver for ShardNode {
    fn log_time(&self) -> UnixMillis {
        let node = self.event_loop.borrow();
        node.replica.log_time(&node.front.env)
    }

    fn layout(&self) -> Bytes {
        let is_healthy = self.event_loop.borrow().replica.check_health().is_ok();
        let encode = |it: &Layout| (is_healthy && !it.is_detached()).then(|| it.encode().into());
        self.with_layout(encode).unwrap_or_default()
    }

    async fn merge(&self, layout: Bytes) {
        if let Some(other) = Layout::decode(&layout) {
            self.merge_if_new(&other).await;
        }
    }

    fn deliver(&self, channel: &[u8], payload: &[u8]) {
        let EventLoop { front, replica, .. } = &mut *self.event_loop.borrow_mut();
        replica.deliver_from_other_shard(front, channel, payload);
    }

    async fn search(&self, command: &Command, output: DuplexStream) {
        self.run_part(command, output).await;
    }

    async fn respond(&self, request: Request, accepted: UnixMillis) -> Option<Response> {
        let latest = accepted.plus(CHANGE_WINDOW.as_millis() as u64);
        let is_usable = {
            let replica = &self.event_loop.borrow().replica;
            replica.check_health().is_ok() && replica.is_registered()
        };
        let answer = |reply: Reply<'_>| {
            Some(Response::from_reply(&reply, self.version(), self.shard_names()))
        };
        match request {
            Request::Change(_) | Request::Configure(_) if !self.has_newest_definitions() => {
                answer(Reply::Error(CONFIGURATION_SHARD_UNAVAILABLE))
            }
            Request::Change(change) => {
                answer(reply_of(self.propose_command(&change, latest).await?))
            }
            Request::Configure(config) => {
                answer(reply_of(self.propose_control(&Control::Configure(config), latest).await?))
            }
            Request::MoveStep(step) if !self.has_room_for(&step) => {
                self.layout_response(Err(MoveFailure::TooLarge))
            }
            Request::MoveStep(step) => {
                let outcome = self.propose_control(&Control::Move(step), latest).await?;
                self.layout_response(moves::step_result(&outcome))
            }
            Request::Layout(()) if is_usable => self.layout_response(Ok(())),
            Request::Definitions(()) if is_usable => {
                let copy = self.event_loop.borrow().machine().shared_definitions();
                Some(Response::from_copy(copy.version, copy.bytes))
            }
            Request::Layout(()) | Request::Definitions(()) | Request::Search(_) => None,
        }
    }
}

/// Returns the reply to a change of the definitions or the layout.
fn reply_of(outcome: Outcome<'static>) -> Reply<'static> {
    match outcome {
        Outcome::Reply(reply) => reply,
        Outcome::NotServed(slot) => Reply::Error(Rejection::NotServed(slot).into_error()),
        Outcome::TooLate | Outcome::SessionExpired | Outcome::StepFailed(_) => {
            Reply::Error(NOT_LOGGED)
        }
    }
}

/// Returns whether an error means that the change was not applied, and may succeed later.
fn is_temporary(error: &ReplyError) -> bool {
    error.code() == Some(Code::TryAgain)
}

/// Returns the error for a change that `shards` lack. If the configuration shard has rejected it, the
/// reason may be an earlier attempt of the same change.
fn unconfirmed(rejection: Option<ReplyError>, shards: &[String]) -> ReplyError {
    let outcome = rejection.map_or_else(
        || "applied the change".to_owned(),
        |error| format!("replied `{}`", error.text().escape_ascii()),
    );
    ReplyError::new(format!(
        "UNKNOWN the configuration shard has {outcome}, but these shards have not confirmed it: {}. \
         See `steadfast shard status`, and repeat the command to wait again",
        shards.join(", ")
    ))
}
