//! A simulated client. It connects to one node, sends requests one at a time or pipelined, and
//! records each outcome in the history. If the outcome of a request is unknown, the client drops
//! the connection and does not retry the request. Only `workload/once.rs` retries. With shards,
//! the client can also follow `MOVED` (`client/shard.rs`).

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::history::value::{Argv, Parsed, ReplyScanner, Value, argv, encode_command, parse};
use crate::history::{
    CLOSED, CLOSED_AT_STALE_READ, ConnectionId, Outcome, Request, SLOW_READ_BYTES, SLOW_READ_PAUSE,
    SharedHistory, SubscriptionRecord, TRUNCATED_BY_CLIENT, is_routing_error,
};

use crate::base::Violation;
use crate::check::client_cache::ClientCache;
use crate::check::observer::Observations;
use crate::check::shard::{Deployment, ShardObserver};
use crate::plan::Layout;
use crate::ports::net::{ClientOutputs, ClientStream};
use crate::trace::{Actor, EventKind, SharedTrace, readable, record_event};

mod shard;

pub use shard::{SlotMap, with_hash_tags};

/// How long a client waits for a reply. This is longer than a node may keep a request waiting.
const REPLY_TIMEOUT: Duration = Duration::from_secs(12);
/// The error that stands in for an unparsable reply. No node ever sends this text.
pub const MALFORMED: &str = "MALFORMED reply";
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// A timeout that is longer than any run.
const NEVER: Duration = Duration::from_secs(3600);

/// Shared handles through which clients record their activity.
#[derive(Clone)]
pub struct Recorder {
    /// The history of client operations.
    pub history: SharedHistory,
    /// The Raft groups.
    pub layout: Layout,
    /// For each group, the record of what its nodes have applied.
    pub observations: Vec<Rc<RefCell<Observations>>>,
    /// What the shards have applied about moves of slots.
    pub deployment: Rc<RefCell<Deployment>>,
    /// What the nodes have written to their clients, if a workload needs it.
    pub outputs: ClientOutputs,
    /// The event trace.
    pub trace: SharedTrace,
}

impl Recorder {
    /// Creates an empty recorder for the groups in `layout`.
    pub fn new(layout: Layout) -> Self {
        let deployment = Rc::default();
        let observations = layout.shards().map(|number| {
            let shard =
                layout.is_sharded().then(|| ShardObserver::new(&layout, number, &deployment));
            Rc::new(RefCell::new(Observations { shard, ..Observations::default() }))
        });
        let observations = observations.collect();
        let (history, trace) = (Rc::default(), SharedTrace::default());
        Self { history, layout, observations, deployment, outputs: ClientOutputs::default(), trace }
    }

    /// Returns the record of the group that `node` belongs to.
    pub fn observations_of(&self, node: u64) -> &Rc<RefCell<Observations>> {
        &self.observations[self.layout.shard_of(node)]
    }

    /// Returns the simulated time, and the highest index that the group of `node` has applied.
    fn now(&self, node: u64) -> (Duration, u64) {
        let applied = self.observations_of(node).borrow().highest_index();
        (turmoil::sim_elapsed().unwrap_or_default(), applied)
    }
}

struct Connection {
    stream: ClientStream,
    id: ConnectionId,
    input: Vec<u8>,
    /// Describes a protocol violation in the replies to the last request.
    violation: Option<String>,
    reads_slowly: bool,
}

/// A simulated client with at most one connection to each Raft group.
pub struct Client {
    name: String,
    node: u64,
    connection: Option<Connection>,
    /// A connection that stays open although the client no longer reads its replies.
    abandoned: Option<Connection>,
    /// Whether new connections use RESP3. RESP3 nulls and maps are converted to their RESP2 forms.
    pub resp3: bool,
    /// Whether the client reads replies in small chunks, with a pause before each.
    pub reads_slowly: bool,
    /// Whether the client gives up on a node that is slow to reply.
    has_timeouts: bool,
    /// Set if the client sends each request to the shard of its keys.
    router: Option<shard::Router>,
    recorder: Recorder,
}

impl Client {
    /// Creates a client of `node`. It connects on first use.
    pub fn new(name: String, node: u64, recorder: Recorder) -> Self {
        Self {
            name,
            node,
            connection: None,
            abandoned: None,
            resp3: false,
            reads_slowly: false,
            has_timeouts: true,
            router: None,
            recorder,
        }
    }

    /// Makes the client keep its connection however long the replies take.
    #[must_use]
    pub fn without_timeouts(self) -> Self {
        Self { has_timeouts: false, ..self }
    }

    fn limit(&self, usual: Duration) -> Duration {
        if self.has_timeouts { usual } else { NEVER }
    }

    /// Returns the Raft groups of the run.
    pub fn layout(&self) -> &Layout {
        &self.recorder.layout
    }

    /// Returns the id of the node that this client uses.
    pub fn node(&self) -> u64 {
        self.node
    }

    /// Returns the id of the open connection, if any.
    pub fn connection(&self) -> Option<ConnectionId> {
        self.connection.as_ref().map(|connection| connection.id)
    }

    /// Drops the connections and uses `node` from now on.
    pub fn move_to(&mut self, node: u64) {
        (self.node, self.connection) = (node, None);
        self.reset_routes();
    }

    /// Drops the connections, and also one that was abandoned.
    pub fn disconnect(&mut self) {
        self.move_to(self.node);
        self.abandoned = None;
    }

    /// Returns whether any group waits for the report of a pop.
    pub fn has_unconfirmed_pops(&self) -> bool {
        self.recorder.observations.iter().any(|group| group.borrow().unconfirmed_pops > 0)
    }

    /// Makes the nodes report their final state from now on.
    pub fn request_final_states(&self) {
        self.recorder.observations.iter().for_each(|group| group.borrow_mut().closing = true);
    }

    /// Sends one request and waits for its outcome.
    pub async fn call(&mut self, request: Request) -> Outcome {
        let outcomes = self.pipeline(vec![request]).await;
        outcomes.into_iter().next().expect("one outcome for each request")
    }

    /// Sends `requests` as one pipeline and waits for all outcomes.
    pub async fn pipeline(&mut self, requests: Vec<Request>) -> Vec<Outcome> {
        if self.router.is_some() {
            self.follow_redirects(requests).await
        } else {
            self.exchange(&requests).await
        }
    }

    /// Sends `requests` to the current node and waits for all outcomes.
    async fn exchange(&mut self, requests: &[Request]) -> Vec<Outcome> {
        let Some(mut connection) = self.take_connection().await else {
            return requests.iter().map(|_| Outcome::NotApplied("no connection".into())).collect();
        };
        let until = Instant::now() + self.limit(REPLY_TIMEOUT);
        connection.reads_slowly = self.reads_slowly;
        let mut bytes = Vec::new();
        requests.iter().for_each(|request| encode(&mut bytes, request));
        let op_indexes: Vec<usize> =
            requests.iter().map(|request| self.invoke(connection.id, request)).collect();
        let closed = || Outcome::Unknown(CLOSED.into());
        let mut failure = connection.stream.write_all(&bytes).await.err().map(|_| closed());
        let mut outcomes = Vec::with_capacity(requests.len());
        for (request, op_index) in requests.iter().zip(op_indexes) {
            let outcome = match failure.clone() {
                Some(failure) => failure,
                None => match timeout_at(until, connection.read_outcome(request)).await {
                    Ok(Ok(outcome)) => outcome,
                    Ok(Err(_)) => failure.insert(closed()).clone(),
                    Err(_) => failure.insert(Outcome::Unknown("no reply".into())).clone(),
                },
            };
            if let Some(text) = connection.violation.take() {
                self.report_violation(&format!("{}: {text}", request.readable()));
            }
            // An unknown outcome also has a return time: the time at which the client gave up.
            let now = self.recorder.now(self.node);
            self.recorder.history.borrow_mut().complete(op_index, outcome.clone(), now);
            outcomes.push(outcome);
        }
        self.trace_outcomes(requests, &outcomes);
        let is_known = !outcomes.iter().any(|outcome| matches!(outcome, Outcome::Unknown(_)));
        let is_closed_by_node = |(request, outcome): (&Request, &Outcome)| {
            outcome.is_stopped_script()
                || request.name() == b"WATCH" && outcome.reply().is_none_or(|it| it.is_error("OOM"))
        };
        if is_known && !requests.iter().zip(&outcomes).any(is_closed_by_node) {
            self.connection = Some(connection);
        }
        outcomes
    }

    /// Sends `requests` without the last `missing_bytes` bytes of the last request, and
    /// disconnects. The truncated request must never be executed. `send_twice` injects a bug that
    /// resends the last complete request.
    pub async fn disconnect_mid_request(
        &mut self,
        requests: Vec<Request>,
        missing_bytes: usize,
        send_twice: bool,
    ) {
        let requests = self.route(requests);
        let Some(mut connection) = self.take_connection().await else { return };
        let mut bytes = Vec::new();
        let mut last_start = 0;
        for request in &requests {
            last_start = bytes.len();
            encode(&mut bytes, request);
        }
        bytes.truncate(bytes.len().saturating_sub(missing_bytes.max(1)).max(last_start));
        if send_twice && let [.., again, _] = &requests[..] {
            bytes.truncate(last_start);
            encode(&mut bytes, again);
        }
        let op_indexes: Vec<usize> =
            requests.iter().map(|request| self.invoke(connection.id, request)).collect();
        // A write error does not matter, because no reply is awaited.
        let _ = connection.stream.write_all(&bytes).await;
        if let Some(last) = op_indexes.last() {
            let outcome = Outcome::NotApplied(TRUNCATED_BY_CLIENT.into());
            let now = self.recorder.now(self.node);
            self.recorder.history.borrow_mut().complete(*last, outcome, now);
        }
        self.trace_note(format!("disconnects in the middle of {}", format_requests(&requests)));
    }

    /// Sends `request` and does not wait for its outcome. Later requests use a new connection. If
    /// `stays_open` is set, the old one stays open until the next call of this method.
    pub async fn send_and_abandon(&mut self, request: &Request, stays_open: bool) {
        let request = &self.route(vec![request.clone()])[0];
        let Some(mut connection) = self.take_connection().await else { return };
        let mut bytes = Vec::new();
        encode(&mut bytes, request);
        self.invoke(connection.id, request);
        // A write error does not matter, because no reply is awaited.
        let _ = connection.stream.write_all(&bytes).await;
        self.trace_note(format!("n{}: abandons {}", self.node, request.readable()));
        self.abandoned = stays_open.then_some(connection);
    }

    /// Subscribes by sending `begin` and collects messages for the duration `time`. Then it sends
    /// `end`, or disconnects if `end` is `None`. If the node confirms `end`, the client must have
    /// received every message. Returns the outcomes of the requests.
    pub async fn listen(
        &mut self,
        begin: Request,
        end: Option<Request>,
        time: Duration,
    ) -> Vec<Outcome> {
        let Some(mut connection) = self.take_connection().await else {
            return vec![Outcome::NotApplied("no connection".into())];
        };
        let mut record = SubscriptionRecord {
            client: self.name.clone(),
            connection: connection.id,
            messages: Vec::new(),
            is_complete: false,
        };
        let mut outcomes = vec![
            self.call_collecting_messages(&mut connection, &begin, &mut record.messages).await,
        ];
        let is_confirmed = |outcome: &Outcome| matches!(outcome, Outcome::Reply(Value::Array(_)));
        if outcomes.iter().all(is_confirmed) {
            let until = Instant::now() + time;
            let mut is_open = true;
            while is_open && Instant::now() < until {
                match timeout_at(until, connection.read_value()).await {
                    Ok(Ok(message)) => record.messages.push(message),
                    Ok(Err(_)) => is_open = false,
                    Err(_) => break,
                }
            }
            if let Some(end) = end.filter(|_| is_open) {
                let outcome = self
                    .call_collecting_messages(&mut connection, &end, &mut record.messages)
                    .await;
                record.is_complete = is_confirmed(&outcome);
                outcomes.push(outcome);
            }
            self.trace_note(format!("n{}: received {} messages", self.node, record.messages.len()));
        }
        if record.is_complete {
            self.connection = Some(connection); // the connection has left subscriber mode
        }
        self.recorder.history.borrow_mut().subscriptions.push(record);
        outcomes
    }

    /// Reads `keys` into a client-side cache, using `CLIENT TRACKING` with the given mode, and
    /// reads them again after each pause. If a value has changed, its invalidation must have
    /// arrived on the same connection before the reply.
    pub async fn read_with_cache(
        &mut self,
        mode: &[&[u8]],
        keys: &[Vec<u8>],
        pauses: &[Duration],
    ) -> Vec<Outcome> {
        let Some(mut connection) = self.take_connection().await else {
            return vec![Outcome::NotApplied("no connection".into())];
        };
        let mut outcomes = Vec::new();
        let mut cache = ClientCache::default();
        let label = format!("{} on n{}", self.name, self.node);
        if !connection.enable_tracking(mode).await {
            return outcomes; // the node is shutting down
        }
        for pause in pauses {
            for key in keys {
                let (read, mut pushed) = (Request::command([b"GET", &key[..]]), Vec::new());
                let outcome =
                    self.call_collecting_messages(&mut connection, &read, &mut pushed).await;
                pushed.iter().for_each(|message| cache.invalidate(message));
                outcomes.push(outcome.clone());
                match outcome {
                    Outcome::Reply(value) => {
                        let violation = cache.read(&label, key, &value);
                        let observations = self.recorder.observations_of(self.node);
                        observations.borrow_mut().violations.extend(violation);
                    }
                    Outcome::NotApplied(_) => {} // the cached value stays as it is
                    Outcome::Unknown(_) => return outcomes,
                }
            }
            let until = Instant::now() + *pause;
            while let Ok(pushed) = timeout_at(until, connection.read_value()).await {
                let Ok(message) = pushed else { return outcomes };
                cache.invalidate(&message);
            }
        }
        outcomes
    }

    /// Sends one request. Messages that arrive before the reply are appended to `messages`.
    async fn call_collecting_messages(
        &mut self,
        connection: &mut Connection,
        request: &Request,
        messages: &mut Vec<Value>,
    ) -> Outcome {
        let until = Instant::now() + self.limit(REPLY_TIMEOUT);
        let mut bytes = Vec::new();
        encode(&mut bytes, request);
        let op_index = self.invoke(connection.id, request);
        let mut outcome = Outcome::Unknown("no reply".into());
        if connection.stream.write_all(&bytes).await.is_ok() {
            while let Ok(value) = timeout_at(until, connection.read_value()).await {
                let Ok(value) = value else {
                    outcome = Outcome::Unknown(CLOSED.into());
                    break;
                };
                if is_message(&value) {
                    messages.push(value);
                } else {
                    outcome = Outcome::from_reply(value);
                    break;
                }
            }
        }
        let now = self.recorder.now(self.node);
        self.recorder.history.borrow_mut().complete(op_index, outcome.clone(), now);
        self.trace_outcomes(std::slice::from_ref(request), std::slice::from_ref(&outcome));
        outcome
    }

    /// Reports a violation if the server sent data between two requests. An extra reply would be
    /// mistaken for the reply to the next request.
    fn check_no_unsolicited_data(&self, connection: &Connection) {
        if !connection.input.is_empty() {
            let text = readable(&connection.input);
            self.report_violation(&format!("received {text} with no request outstanding"));
        }
    }

    fn report_violation(&self, description: &str) {
        let text = format!("{} on n{}: {description}", self.name, self.node);
        let mut observations = self.recorder.observations_of(self.node).borrow_mut();
        observations.violations.push(Violation::new("protocol", text));
    }

    fn invoke(&self, connection: ConnectionId, request: &Request) -> usize {
        let now = self.recorder.now(self.node);
        let mut history = self.recorder.history.borrow_mut();
        history.invoke(&self.name, connection, request.clone(), now)
    }

    fn trace_outcomes(&self, requests: &[Request], outcomes: &[Outcome]) {
        for (request, outcome) in requests.iter().zip(outcomes) {
            let description =
                format!("n{}: {} -> {}", self.node, request.readable(), outcome.readable());
            self.trace_note(description);
        }
    }

    /// Adds a note from this client to the trace.
    fn trace_note(&self, description: String) {
        let number = self.name.trim_start_matches('c').parse().unwrap_or_default();
        record_event(&self.recorder.trace, Actor::Client(number), EventKind::Note(description));
    }

    /// Takes the open connection, or opens a new one. After connecting, the client fetches its
    /// client id and checks that the node is serving requests.
    async fn take_connection(&mut self) -> Option<Connection> {
        if let Some(mut connection) = self.connection.take() {
            let is_open = connection.read_available().await;
            self.check_no_unsolicited_data(&connection);
            // The caller may rely on the state of this connection, so it is not replaced silently.
            return is_open.then_some(connection);
        }
        let connect = ClientStream::connect(self.node);
        let stream = timeout(CONNECT_TIMEOUT, connect).await.ok()?.ok()?;
        let id = ConnectionId { node: self.node, incarnation: 0, client: 0 };
        let mut connection =
            Connection { stream, id, input: Vec::new(), violation: None, reads_slowly: false };
        let handshake = async {
            let mut bytes = Vec::new();
            if self.resp3 {
                encode_command(&mut bytes, &argv([b"HELLO", b"3"]));
            }
            encode_command(&mut bytes, &argv([b"CLIENT", b"ID"]));
            encode_command(&mut bytes, &argv([b"PING"]));
            connection.stream.write_all(&bytes).await?;
            if self.resp3 {
                connection.read_value().await?;
            }
            let id = connection.read_value().await?;
            io::Result::Ok((id, connection.read_value().await?))
        };
        let (Value::Int(client), pong) =
            timeout(self.limit(CONNECT_TIMEOUT), handshake).await.ok()?.ok()?
        else {
            return None;
        };
        if !matches!(pong, Value::Simple(_)) {
            return None;
        }
        let incarnation =
            self.recorder.observations_of(self.node).borrow().incarnation_of(self.node);
        connection.id = ConnectionId { node: self.node, incarnation, client: client as u64 };
        Some(connection)
    }
}

impl Connection {
    /// Reads the next reply.
    async fn read_value(&mut self) -> io::Result<Value> {
        read_reply(&mut self.stream, &mut self.input, self.reads_slowly).await
    }

    /// Enables `CLIENT TRACKING` with the given mode. Returns whether the node accepted it.
    async fn enable_tracking(&mut self, mode: &[&[u8]]) -> bool {
        let args = [&b"CLIENT"[..], b"TRACKING", b"ON"].into_iter().chain(mode.iter().copied());
        let mut bytes = Vec::new();
        encode_command(&mut bytes, &args.map(<[u8]>::to_vec).collect::<Vec<_>>());
        let exchange = async {
            self.stream.write_all(&bytes).await?;
            self.read_value().await
        };
        matches!(timeout(REPLY_TIMEOUT, exchange).await, Ok(Ok(reply)) if reply == Value::ok())
    }

    /// Reads buffered input without waiting. Returns false if the stream has ended.
    async fn read_available(&mut self) -> bool {
        let mut bytes = [0; 4096];
        let mut buffer = ReadBuf::new(&mut bytes);
        let stream = &mut self.stream;
        let read = poll_fn(|context| {
            Poll::Ready(Pin::new(&mut *stream).poll_read(context, &mut buffer).is_ready())
        });
        let is_ready = read.await;
        self.input.extend_from_slice(buffer.filled());
        !is_ready || !buffer.filled().is_empty()
    }

    /// Reads the outcome of `request`. The outcome of a transaction is the reply to `EXEC` or
    /// `DISCARD`, unless a shard has refused the slot of a command.
    async fn read_outcome(&mut self, request: &Request) -> io::Result<Outcome> {
        let calls = match request.without_once() {
            Request::Command(_) | Request::Once(..) | Request::Settle(..) => {
                return self.read_value().await.map(Outcome::from_reply);
            }
            Request::Stale(_) => return self.read_stale_outcome().await,
            Request::Transaction(calls) | Request::Discarded(calls) => calls,
        };
        let mut before = Vec::with_capacity(calls.len() + 1);
        for _ in 0..=calls.len() {
            before.push(self.read_value().await?);
        }
        let exec = self.read_value().await?;
        self.violation = match request {
            Request::Discarded(_) => check_discard_replies(&before, &exec),
            _ => check_transaction_replies(&before, &exec),
        };
        let refusal =
            before.into_iter().find(|it| matches!(it, Value::Error(it) if is_routing_error(it)));
        Ok(Outcome::from_reply(refusal.unwrap_or(exec)))
    }

    /// Reads the outcome of a read that was sent between two `CLIENT CONSISTENCY` commands.
    async fn read_stale_outcome(&mut self) -> io::Result<Outcome> {
        let before = self.read_value().await?;
        let Ok(outcome) = self.read_value().await.map(Outcome::from_reply) else {
            return Ok(Outcome::Unknown(CLOSED_AT_STALE_READ.into()));
        };
        for switched in [before, self.read_value().await?] {
            if switched != Value::ok() {
                let text = format!("CLIENT CONSISTENCY returned {}", switched.readable());
                self.violation = Some(text);
            }
        }
        Ok(outcome)
    }
}

/// Reads the next reply from `stream`. `input` holds bytes that were read but not yet consumed.
///
/// # Errors
/// Returns any error of the stream, or `UnexpectedEof` if the stream ends in the middle of the
/// reply.
pub async fn read_reply(
    stream: &mut ClientStream,
    input: &mut Vec<u8>,
    slowly: bool,
) -> io::Result<Value> {
    let mut scanner = ReplyScanner::default();
    loop {
        if !scanner.needs_more(input) {
            // No command returns this error, so the log checker will report it as a violation.
            let Parsed::Value(value, used) = parse(input) else {
                return Ok(Value::Error(MALFORMED.into()));
            };
            input.drain(..used);
            return Ok(value);
        }
        let mut buffer = [0; 4096];
        let mut limit = buffer.len();
        if slowly {
            sleep(SLOW_READ_PAUSE).await;
            limit = SLOW_READ_BYTES;
        }
        let read = stream.read(buffer.get_mut(..limit).unwrap_or_default()).await?;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        input.extend_from_slice(buffer.get(..read).unwrap_or_default());
    }
}

/// Checks the replies to a transaction, and returns a description of the first problem.
///
/// `MULTI` must return OK, and each command must return QUEUED. If a command is rejected, `EXEC`
/// must fail too.
fn check_transaction_replies(before: &[Value], exec: &Value) -> Option<String> {
    let queued = Value::Simple("QUEUED".to_owned());
    let (multi, calls) = before.split_first()?;
    let is_error = |reply: &Value| matches!(reply, Value::Error(_));
    let refused = calls.iter().any(is_error);
    let unexpected = calls.iter().find(|reply| **reply != queued && !is_error(reply));
    if *multi != Value::ok() {
        Some(format!("MULTI returned {}", multi.readable()))
    } else if let Some(reply) = unexpected {
        Some(format!("a command inside MULTI returned {}", reply.readable()))
    } else if refused && !is_error(exec) {
        Some(format!("a command inside MULTI was rejected, but EXEC returned {}", exec.readable()))
    } else {
        None
    }
}

/// Like `check_transaction_replies`, but for `DISCARD`, which must return OK.
fn check_discard_replies(before: &[Value], discard: &Value) -> Option<String> {
    let unexpected = || format!("DISCARD returned {}", discard.readable());
    let refused = Value::Error(String::new());
    check_transaction_replies(before, &refused)
        .or_else(|| (*discard != Value::ok()).then(unexpected))
}

fn encode(out: &mut Vec<u8>, request: &Request) {
    match request {
        Request::Command(argv) => encode_command(out, argv),
        Request::Stale(read) => {
            encode_command(out, &argv([b"CLIENT", b"CONSISTENCY", b"stale"]));
            encode_command(out, read);
            encode_command(out, &argv([b"CLIENT", b"CONSISTENCY", b"linearizable"]));
        }
        Request::Transaction(calls) => encode_multi(out, calls, &argv([b"EXEC"])),
        Request::Discarded(calls) => encode_multi(out, calls, &argv([b"DISCARD"])),
        Request::Once(id, request) if request.is_transaction() => {
            encode_multi(out, request.calls(), &[id.prefix(), argv([b"EXEC"])].concat());
        }
        Request::Once(id, _) => {
            encode_command(out, &[id.prefix(), request.calls().concat()].concat());
        }
        Request::Settle(id, key) => encode_command(out, &id.settle(key.as_deref())),
    }
}

fn encode_multi(out: &mut Vec<u8>, calls: &[Argv], end: &Argv) {
    encode_command(out, &argv([b"MULTI"]));
    calls.iter().for_each(|call| encode_command(out, call));
    encode_command(out, end);
}

fn is_message(value: &Value) -> bool {
    let Value::Array(items) = value else { return false };
    let kind = items.first();
    [&b"message"[..], b"pmessage", b"invalidate"]
        .iter()
        .any(|it| kind == Some(&Value::Bulk(it.to_vec())))
}

fn format_requests(requests: &[Request]) -> String {
    requests.iter().map(Request::readable).collect::<Vec<_>>().join(" | ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_replies_are_validated() {
        let (ok, queued) = (Value::ok(), Value::Simple("QUEUED".into()));
        let (refused, ran) = (Value::Error("LOADING".into()), Value::Array(Vec::new()));
        let aborted = Value::Error("EXECABORT".into());
        let is_valid = |multi: &Value, call: &Value, exec: &Value| {
            check_transaction_replies(&[multi.clone(), call.clone()], exec).is_none()
        };
        assert!(is_valid(&ok, &queued, &ran) && is_valid(&ok, &queued, &Value::Nil));
        assert!(is_valid(&ok, &refused, &aborted));
        assert!(!is_valid(&ok, &refused, &ran));
        assert!(!is_valid(&refused, &refused, &aborted));
        assert!(!is_valid(&refused, &queued, &aborted) && !is_valid(&refused, &refused, &ran));
        assert!(!is_valid(&refused, &ran, &aborted), "the command ran outside a transaction");
        assert!(!is_valid(&queued, &queued, &ran));
        assert!(!is_valid(&ok, &ok, &ran));
        assert!(!is_valid(&ok, &Value::Int(1), &ran));
        let discard = |call: &Value, last: &Value| {
            check_discard_replies(&[ok.clone(), call.clone()], last).is_none()
        };
        assert!(discard(&queued, &ok) && discard(&refused, &ok));
        assert!(!discard(&queued, &ran) && !discard(&ok, &ok) && !discard(&queued, &refused));
    }
}
