//! A test harness around a state machine. It has a gateway that numbers proposals, a sink that
//! records every outcome, and a simple script engine, so that most tests do not depend on Lua.

#![allow(dead_code, unreachable_pub)] // each test crate uses only part of this module

pub mod recording;

use std::panic::{AssertUnwindSafe, catch_unwind};

use steadfast_core::base::compression::compress;
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::{Stamp, UnixMillis, WallOffset};
use steadfast_core::entry::{
    BatchPart, INTERNAL_CLIENT, Request, RequestBody, SEMANTICS_LEVEL, UnblockMode, WatchedKey,
    compress_request, encode_bootstrap, encode_entry, encode_level, encode_proposal,
    encode_register, push_command, push_transaction, push_unblock,
};
use steadfast_core::machine::control::{Capacity, Control, PopReport};
use steadfast_core::machine::{
    Applied, Outcome, ReadContext, ReadOutcome, Sink, StateMachine, WatchOutcome,
};
use steadfast_core::script::functions::Function;
use steadfast_core::script::{FunctionRef, ScriptEngine, ScriptFailure, ScriptHost};
use steadfast_core::state::Replicated;
use steadfast_core::state::local::tracking::TrackedKeys;
use steadfast_core::state::pubsub::{PublishedMessage, Subscriber};
use steadfast_core::txn::{Sandbox, ScriptMonitor};

/// The id of the gateway node in the tests.
pub const NODE: u64 = 1;
/// The default client id of requests.
pub const CLIENT: u64 = 7;
/// The log time of the bootstrap entry, in milliseconds.
pub const START: u64 = 1_700_000_000_000;
/// A request deadline that is never reached.
pub const NO_LIMIT: UnixMillis = UnixMillis(u64::MAX);

/// A script engine whose scripts are lists of commands, separated by `;`. Arguments are separated
/// by spaces. `!panic`, `!budget` and `!error` end the script with a panic, an exceeded budget or
/// an error.
#[derive(Default)]
pub struct CommandListEngine;

impl ScriptEngine for CommandListEngine {
    fn check(&mut self, _: &str, _: &[u8], _: &mut dyn ScriptHost) -> Result<(), ReplyError> {
        Ok(())
    }

    fn run(
        &mut self,
        _sha: &str,
        body: &[u8],
        _keys: &[&[u8]],
        _argv: &[&[u8]],
        _instructions_max: u64,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure> {
        let mut last = Reply::Nil;

        let seed = host.seed();

        for line in body.split(|&byte| byte == b';') {
            let args: Vec<&[u8]> =
                line.split(u8::is_ascii_whitespace).filter(|arg| !arg.is_empty()).collect();
            assert_eq!(host.seed(), seed, "the seed must not change during a run");
            match args.first().copied() {
                None => {}
                Some(b"!panic") => panic!("injected"),
                Some(b"!budget") => {
                    return Err(ScriptFailure::BudgetExceeded(ReplyError::from_static(
                        "ERR budget",
                    )));
                }
                Some(b"!error") => {
                    return Err(ScriptFailure::Error(ReplyError::from_static("ERR injected")));
                }
                Some(_) => {
                    last = host.call(&args).map_err(ScriptFailure::BudgetExceeded)?.reply;
                }
            }
        }
        Ok(last)
    }

    fn load(
        &mut self,
        _code: &[u8],
        _instructions_max: u64,
        _host: &mut dyn ScriptHost,
    ) -> Result<Vec<Function>, ReplyError> {
        Err(ReplyError::from_static("ERR functions need Lua"))
    }

    fn call(
        &mut self,
        _callee: FunctionRef<'_>,
        _keys: &[&[u8]],
        _argv: &[&[u8]],
        _instructions_max: u64,
        _host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure> {
        Err(ScriptFailure::Error(ReplyError::from_static("ERR functions need Lua")))
    }

    fn flush_cache(&mut self) {}
}

/// Creates a script engine.
pub type EngineFactory = fn() -> Box<dyn ScriptEngine>;

/// Owns a script engine and catches panics.
pub struct TestSandbox {
    engine: Box<dyn ScriptEngine>,
    factory: EngineFactory,
}

impl TestSandbox {
    pub fn new(factory: EngineFactory) -> Self {
        Self { engine: factory(), factory }
    }
}

/// Uses the engine that runs lists of commands.
impl Default for TestSandbox {
    fn default() -> Self {
        Self::new(|| Box::new(CommandListEngine))
    }
}

impl Sandbox for TestSandbox {
    fn contain(
        &mut self,
        work: &mut dyn FnMut(&mut dyn ScriptEngine, &mut dyn ScriptMonitor),
    ) -> bool {
        catch_unwind(AssertUnwindSafe(|| work(&mut *self.engine, &mut ()))).is_ok()
    }
}

/// A sink that records every outcome as text.
#[derive(Debug, Default, PartialEq, Eq, Clone)]
pub struct Recorded {
    pub muted: bool,
    /// Set during a request with which [`World::proposal`] ends a connection.
    pub is_reconnecting: bool,
    pub read_bytes_max: Option<u64>,
    pub outcomes: Vec<(u64, u32, String)>,
    pub applied_proposals: Vec<u64>,
    /// Delivered messages, as `(client, message, number of outcomes recorded before it)`.
    pub messages: Vec<(u64, String, usize)>,
    /// The sequence numbers and positions of requests that blocked.
    pub blocked: Vec<(u64, u32)>,
    /// The encoded requests that a shard may have to propose again.
    pub kept: Vec<Vec<u8>>,
    /// The replies to blocked requests, in order.
    pub served: Vec<(u64, u32, String)>,
    /// The request numbers of the pops that the gateway must report.
    pub pops: Vec<u64>,
    /// Clients whose subscriptions ended because their gateway's session expired.
    pub unsubscribed: Vec<u64>,
    /// The keys that each request accessed, with its client. Empty unless key tracking is enabled.
    pub touched: Vec<(Option<u64>, TrackedKeys)>,
}

fn format_outcome(outcome: &Outcome<'_>) -> String {
    match outcome {
        Outcome::Reply(reply) => show(reply),
        Outcome::TooLate => "too late".to_owned(),
        Outcome::SessionExpired => "session expired".to_owned(),
        Outcome::NotServed(slot) => format!("-TRYAGAIN slot {slot} is not served"),
        Outcome::StepFailed(it) if it.is_temporary() => format!("-TRYAGAIN {}", it.text()),
        Outcome::StepFailed(it) => format!("-ERR {}", it.text()),
    }
}

impl Sink for Recorded {
    fn read_bytes_max(&self) -> u64 {
        self.read_bytes_max.unwrap_or(u64::MAX)
    }

    fn is_local_gateway(&self, node: u64, _incarnation: u64) -> bool {
        node == NODE && !self.muted
    }

    fn set_current_request(&mut self, request: Option<&Request<'_>>) {
        self.is_reconnecting = request.is_some_and(|it| {
            it.client == INTERNAL_CLIENT && matches!(it.body, RequestBody::Unblock { .. })
        });
    }

    fn reply(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) {
        if !self.is_reconnecting {
            self.outcomes.push((sequence, position, format_outcome(&outcome)));
        }
    }

    fn keep_request(&mut self, encoded: &[u8]) {
        self.kept.push(encoded.to_vec());
    }

    fn popped(&mut self, pop: steadfast_core::machine::PopId) {
        self.pops.push(pop.request);
    }

    fn blocked(&mut self, sequence: u64, position: u32) {
        self.blocked.push((sequence, position));
    }

    fn served(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) {
        self.served.push((sequence, position, format_outcome(&outcome)));
    }

    fn messages_lost(&mut self, subscriber: Subscriber) {
        self.unsubscribed.push(subscriber.client);
    }

    fn message(&mut self, to: Subscriber, message: &Reply<'_>) {
        assert!(
            to.node == NODE && !self.muted,
            "a message was sent to a subscriber that is not local"
        );
        self.messages.push((to.client, show(message), self.outcomes.len()));
    }

    /// Records an observed message as a message for client 0.
    fn message_published(&mut self, message: Option<&PublishedMessage>, _: &Replicated) {
        let text = message.map_or_else(|| "omitted".into(), |it| show(&it.to_reply(None)));
        self.messages.push((0, text, self.outcomes.len()));
    }

    fn keys_touched(
        &mut self,
        client: Option<u64>,
        touched: &TrackedKeys,
        _state: &steadfast_core::state::State,
    ) {
        self.touched.push((client, touched.clone()));
    }

    fn proposal_applied(&mut self, sequence: u64) {
        self.applied_proposals.push(sequence);
    }
}

impl Recorded {
    /// Returns the outcomes without their sequence numbers and positions.
    pub fn replies(&self) -> Vec<&str> {
        self.outcomes.iter().map(|(_, _, replies)| replies.as_str()).collect()
    }
}

/// Formats a reply as text.
pub fn show(reply: &Reply<'_>) -> String {
    match reply {
        Reply::Bulk(bytes) if bytes.len() > 64 => {
            format!(
                "{}… of {} bytes, sum {}",
                String::from_utf8_lossy(&bytes[..8]),
                bytes.len(),
                sum(bytes)
            )
        }
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Status(text) => format!("+{}", String::from_utf8_lossy(text)),
        Reply::Error(error) => format!("-{}", String::from_utf8_lossy(error.text())),
        Reply::Int(number) => format!(":{number}"),
        Reply::Array(replies) => {
            format!("[{}]", replies.iter().map(show).collect::<Vec<_>>().join(" "))
        }
        Reply::Push(replies) => {
            format!(">[{}]", replies.iter().map(show).collect::<Vec<_>>().join(" "))
        }
        Reply::Compressed(_) => show(&reply.clone().into_owned()),
        Reply::ByProtocol(both) => show(&both[0]),
        Reply::Several(replies) => replies.iter().map(show).collect::<Vec<_>>().join(" "),
        other => format!("{other:?}"),
    }
}

fn sum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(7, |sum: u64, &byte| sum.wrapping_mul(31).wrapping_add(u64::from(byte)))
}

/// The name and arguments of a command.
pub type Argv = Vec<Vec<u8>>;

/// Splits a command line at spaces.
pub fn split_args(line: &str) -> Argv {
    line.split(' ').map(|arg| arg.as_bytes().to_vec()).collect()
}

/// Encodes a batch of commands from `CLIENT` for one database.
pub fn batch(db: u16, commands: &[Argv]) -> Vec<u8> {
    batch_of(CLIENT, db, commands)
}

/// Encodes a batch of commands from `client` for one database.
pub fn batch_of(client: u64, db: u16, commands: &[Argv]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for command in commands {
        let argv: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        push_command(&mut bytes, client, NO_LIMIT, db, &argv);
    }
    bytes
}

/// Returns a request as a gateway logs it that compresses at this Zstandard level.
pub fn compressed(request: &[u8], level: i32) -> Vec<u8> {
    compress_request(request, |_, text| compress(text, level)).unwrap_or_else(|| request.to_vec())
}

/// Encodes a batch with one control request.
pub fn control_batch(control: &Control) -> Vec<u8> {
    let mut bytes = Vec::new();
    control.push(&mut bytes, INTERNAL_CLIENT, NO_LIMIT);
    bytes
}

/// Returns the report of a node that can hold `bytes` of data.
pub fn capacity(bytes: u64) -> Control {
    Control::SetCapacity(Capacity { bytes, ..Capacity::default() })
}

/// Returns a complete snapshot. Equal bytes mean equal state, including the order of keys.
pub fn snapshot_of(machine: &StateMachine) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot(&mut |chunk| bytes.extend(chunk));
    bytes
}

/// A state machine and the gateway that feeds it.
pub struct World {
    pub machine: StateMachine,
    pub sandbox: TestSandbox,
    pub now: u64,
    /// The offset to put in subsequent stamps: wall time minus log time.
    pub wall_offset: i64,
    pub sequence: u64,
    pub muted: bool,
    /// The memory limit of each read.
    pub read_bytes_max: Option<u64>,
}

impl World {
    /// Returns a world that is bootstrapped and has a registered gateway.
    pub fn new() -> Self {
        Self::with(TestSandbox::default())
    }

    /// Returns a bootstrapped world that uses the given sandbox.
    pub fn with(sandbox: TestSandbox) -> Self {
        let mut world = Self { sandbox, ..Self::empty() };
        world.bootstrap();
        world
    }

    /// Applies the first entry of a cluster.
    pub fn bootstrap(&mut self) {
        self.bootstrap_at(SEMANTICS_LEVEL);
    }

    /// Applies the first entry of a cluster that has this semantics level.
    pub fn bootstrap_at(&mut self, level: u32) {
        let ops = [
            encode_bootstrap(0xC1, [11, 22], &[], &[]),
            encode_level(level),
            encode_register(NODE, 1, ""),
        ];
        self.entry(&ops);
    }

    /// Returns a world that has applied no entry.
    pub fn empty() -> Self {
        Self {
            machine: StateMachine::new(),
            sandbox: TestSandbox::default(),
            now: START,
            wall_offset: 0,
            sequence: 0,
            muted: false,
            read_bytes_max: None,
        }
    }

    /// Returns a copy of this world, restored from a snapshot that is read in chunks of the given
    /// size.
    pub fn restored(&self, chunk_bytes: usize) -> Self {
        let bytes = self.snapshot();
        let machine = StateMachine::restore(&mut bytes.chunks(chunk_bytes))
            .expect("the snapshot should be valid");
        Self {
            machine,
            sandbox: TestSandbox::new(self.sandbox.factory),
            now: self.now,
            wall_offset: self.wall_offset,
            sequence: self.sequence,
            muted: self.muted,
            read_bytes_max: self.read_bytes_max,
        }
    }

    /// Returns a complete snapshot of the state machine.
    pub fn snapshot(&self) -> Vec<u8> {
        snapshot_of(&self.machine)
    }

    /// Applies the next entry, stamped with the current time.
    pub fn entry(&mut self, ops: &[Vec<u8>]) -> Recorded {
        self.entry_at(self.now, ops).0
    }

    /// Applies the next entry with this stamp time.
    pub fn entry_at(&mut self, time: u64, ops: &[Vec<u8>]) -> (Recorded, Applied) {
        let index = self.machine.applied_index() + 1;
        let wall_offset = WallOffset(self.wall_offset);
        let seed = time.saturating_add_signed(self.wall_offset) ^ 0x5eed;
        let stamp = Stamp { time: UnixMillis(time), seed, wall_offset };
        let payload = encode_entry(stamp, ops.iter().map(Vec::as_slice));
        let mut recorded = Recorded {
            muted: self.muted,
            read_bytes_max: self.read_bytes_max,
            ..Recorded::default()
        };
        let applied = self
            .machine
            .apply(index, &payload, &mut self.sandbox, &mut recorded)
            .expect("the entry is well formed");
        recording::add(&self.machine, &payload);
        assert_eq!(applied.index, index);
        assert_eq!(self.machine.applied_index(), index);
        (recorded, applied)
    }

    /// Encodes a complete batch as the next proposal, for clients that have read all earlier replies.
    /// A client whose scripts are suspended reconnects first, and keeps its id.
    pub fn proposal(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut ops = Vec::new();
        for client in self.machine.suspended_clients(NODE) {
            let mut close = Vec::new();
            push_unblock(&mut close, INTERNAL_CLIENT, NO_LIMIT, client, UnblockMode::Disconnected);
            ops.extend(self.pipelined_proposal(&close));
        }
        ops.extend(self.pipelined_proposal(bytes));
        ops
    }

    /// Encodes a complete batch as the next proposal, without reconnecting any client.
    pub fn pipelined_proposal(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.sequence += 1;
        encode_proposal(NODE, 1, self.sequence, BatchPart::Whole, bytes)
    }

    /// Applies commands as one batch in one entry.
    pub fn run(&mut self, db: u16, commands: &[Argv]) -> Recorded {
        let proposal = self.proposal(&batch(db, commands));
        self.entry(&[proposal])
    }

    /// Applies one command from `client` in database 0.
    pub fn run_as(&mut self, client: u64, line: &str) -> Recorded {
        let proposal = self.proposal(&batch_of(client, 0, &[split_args(line)]));
        self.entry(&[proposal])
    }

    /// Applies one command in database 0 and returns its reply as text.
    pub fn query(&mut self, line: &str) -> String {
        let recorded = self.run(0, &[split_args(line)]);
        recorded.replies().first().expect("every request gets a reply").to_string()
    }

    /// Applies a control request.
    pub fn control(&mut self, control: &Control) -> Recorded {
        let proposal = self.proposal(&control_batch(control));
        self.entry(&[proposal])
    }

    /// Reports that the replies of all blocking pops were sent.
    pub fn confirm_pops(&mut self) {
        let sent = self.machine.unconfirmed_pops(NODE).iter().map(|(_, pop)| pop.request).collect();
        self.control(&Control::ReportPops(PopReport {
            incarnation: 1,
            sent,
            ..PopReport::default()
        }));
    }

    /// Reports that the gateway's node can hold `bytes` of data.
    pub fn set_capacity(&mut self, bytes: u64) {
        assert_eq!(self.control(&capacity(bytes)).replies(), ["Ok"]);
    }

    /// Applies an EVAL of `body` and returns its reply as text.
    pub fn script(&mut self, body: &str) -> String {
        let command = vec![b"EVAL".to_vec(), body.as_bytes().to_vec(), b"0".to_vec()];
        let recorded = self.run(0, &[command]);
        recorded.replies().first().expect("every request gets a reply").to_string()
    }

    /// Returns the WATCH token of a key in database 0.
    pub fn watch(&self, key: &str) -> WatchedKey {
        match self.machine.watch(0, key.as_bytes(), UnixMillis(self.now)) {
            WatchOutcome::Token(token) => token,
            WatchOutcome::AwaitStamp(_) => panic!("unexpected wait for a stamp"),
        }
    }

    /// Returns whether a transaction that watches `token` runs.
    pub fn watch_is_valid(&mut self, token: &WatchedKey) -> bool {
        match self.exec(std::slice::from_ref(token), &[(0, split_args("ECHO ran"))]).as_str() {
            "[ran]" => true,
            "NilArray" => false,
            other => panic!("EXEC returned {other}"),
        }
    }

    /// Applies a transaction.
    pub fn exec(&mut self, watched: &[WatchedKey], calls: &[(u16, Argv)]) -> String {
        let mut bytes = Vec::new();
        push_transaction(&mut bytes, CLIENT, NO_LIMIT, watched, calls);
        let proposal = self.proposal(&bytes);
        let recorded = self.entry(&[proposal]);
        recorded.replies().first().expect("every request gets a reply").to_string()
    }

    /// Runs a read in database 0 with the clock at log time.
    pub fn read(&self, line: &str) -> String {
        self.read_at(self.now, line)
    }

    /// Returns the context of a read in database 0 at the current time, with all permissions.
    pub fn read_context(&self, seed: u64) -> ReadContext<'static> {
        let bytes_max = self.read_bytes_max.unwrap_or(u64::MAX);
        ReadContext { bytes_max, ..ReadContext::unrestricted(0, UnixMillis(self.now), seed) }
    }

    /// Runs a read in database 0 with the clock at `clock`.
    pub fn read_at(&self, clock: u64, line: &str) -> String {
        let command = split_args(line);
        let argv: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        match self
            .machine
            .read_as(&ReadContext { clock: UnixMillis(clock), ..self.read_context(42) }, &argv)
        {
            ReadOutcome::Reply(reply) => show(&reply),
            ReadOutcome::AwaitStamp(time) => format!("await {}", time.0 - START),
        }
    }
}
