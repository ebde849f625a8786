//! A state machine that applies one request or one tick per entry, and reports the entry's charge
//! and its real cost.

use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::entry::{self, BatchPart, OnceId};
use steadfast_core::machine::control::{Capacity, Control};
use steadfast_core::machine::{ExecutedCommand, ReadOutcome, Sink, StateMachine};
use steadfast_core::script::ScriptEngine;
use steadfast_core::state::pubsub::SubscriptionKind;
use steadfast_core::txn::{Sandbox, ScriptMonitor};
use steadfast_generate::Argv;
use steadfast_lua::LuaEngine;

use crate::counters::{Sampler, Usage, measure};
use crate::limits::Charge;

/// Small limits, so that a quick input can reach them.
const SETTINGS: &str = "CONFIG SET script-instructions-max 5000000";
const CAPACITY_BYTES: u64 = 2_000_000;
const READ_BYTES_MAX: u64 = 16 << 20;
/// With these settings, notifications and feed entries each have a buffer of about this size. They
/// are not charged to the request (`state/memory.rs`).
const BUFFER_BYTES: u64 = 4 << 20;
/// The time that the generator's absolute deadlines are based on.
const START: UnixMillis = UnixMillis(1_700_000_000_000);
const NO_DEADLINE: UnixMillis = UnixMillis(u64::MAX);

pub(crate) enum Request {
    Command(Argv),
    Transaction(Vec<Argv>),
}

/// Does not contain panics, so that the fuzzer reports them.
struct PlainSandbox(LuaEngine);

impl Sandbox for PlainSandbox {
    fn contain(
        &mut self,
        work: &mut dyn FnMut(&mut dyn ScriptEngine, &mut dyn ScriptMonitor),
    ) -> bool {
        work(&mut self.0, &mut ());
        true
    }
}

#[derive(Default)]
struct Gateway {
    sequence: u64,
    /// The commands of the current entry, without the calls of scripts.
    commands: u64,
    /// A blocked client sends nothing more, so later requests come from new clients.
    blocked_clients: u64,
}

impl Sink for Gateway {
    fn read_bytes_max(&self) -> u64 {
        READ_BYTES_MAX
    }

    fn is_local_gateway(&self, _node: u64, _incarnation: u64) -> bool {
        true
    }

    fn command_executed(&mut self, _command: &ExecutedCommand<'_>) {
        self.commands += 1;
    }

    fn blocked(&mut self, _sequence: u64, _position: u32) {
        self.blocked_clients += 1;
    }

    fn scripts_suspended(&mut self, _client: u64) {
        self.blocked_clients += 1; // a new client can run scripts
    }

    fn proposal_applied(&mut self, sequence: u64) {
        self.sequence = sequence;
    }
}

pub(crate) struct Replica {
    machine: StateMachine,
    sandbox: PlainSandbox,
    gateway: Gateway,
    now: UnixMillis,
}

impl Replica {
    pub(crate) fn new() -> Self {
        let (machine, sandbox) = (StateMachine::new(), PlainSandbox(LuaEngine::new()));
        let mut replica = Self { machine, sandbox, gateway: Gateway::default(), now: START };
        replica.apply(&entry::encode_bootstrap(1, [2, 3], &[], &[]), None);
        replica.apply(&entry::encode_register(1, 1, ""), None);
        let settings = Request::Command(SETTINGS.split(' ').map(Into::into).collect());
        replica.apply(&replica.proposal(&settings, 0, false), None);
        let (capacity, mut batch) =
            (Capacity { bytes: CAPACITY_BYTES, ..Capacity::default() }, Vec::new());
        Control::SetCapacity(capacity).push(&mut batch, entry::INTERNAL_CLIENT, NO_DEADLINE);
        let sequence = replica.gateway.sequence + 1;
        replica.apply(&entry::encode_proposal(1, 1, sequence, BatchPart::Whole, &batch), None);
        assert!(replica.machine.is_limited_by_capacity(), "the capacity was rejected");
        replica
    }

    pub(crate) const fn machine(&self) -> &StateMachine {
        &self.machine
    }

    pub(crate) const fn advance(&mut self, milliseconds: u64) {
        self.now.0 += milliseconds;
    }

    /// Returns whether a leader would propose a tick now.
    pub(crate) fn is_tick_due(&self) -> bool {
        self.machine.next_deadline().is_some_and(|deadline| deadline <= self.now)
    }

    /// Encodes the next proposal.
    pub(crate) fn proposal(&self, request: &Request, client: usize, is_once: bool) -> Vec<u8> {
        let client = (self.gateway.blocked_clients << 32) + client as u64 + 1;
        let (mut batch, sequence) = (Vec::new(), self.gateway.sequence + 1);
        let id = OnceId { session: &client.to_le_bytes(), number: sequence };
        entry::push_once(&mut batch, is_once.then_some(&id), |batch| match request {
            Request::Command(argv) => {
                let argv: Vec<_> = argv.iter().map(Vec::as_slice).collect();
                entry::push_command(batch, client, NO_DEADLINE, 0, &argv);
            }
            Request::Transaction(commands) => {
                let calls = commands.iter().map(|argv| (0, argv));
                entry::push_transaction_from(batch, client, NO_DEADLINE, &[], calls);
            }
        });
        entry::encode_proposal(1, 1, sequence, BatchPart::Whole, &batch)
    }

    /// Applies an entry with one operation.
    pub(crate) fn apply(&mut self, op: &[u8], sampler: Option<Sampler>) -> (Charge, Usage) {
        // This read also replaces the charge of the previous request, which a tick would report.
        let buffers_before = self.buffers_in_use();
        let Self { machine, sandbox, gateway, now } = self;
        let counted = |it: &StateMachine| it.work_instructions() - it.rollback_instructions();
        let (counted_before, stored_before) = (counted(machine), machine.stored_bytes());
        let index = machine.applied_index() + 1;
        let payload = entry::encode_entry(Stamp::new(*now, index), [op]);
        let usage = measure(sampler, || {
            machine.apply(index, &payload, sandbox, gateway).expect("the entry is valid");
        });
        while !machine.reclaim(usize::MAX) {}
        let charge = Charge {
            peak_bytes: machine.take_peak_charge(),
            instructions: counted(machine) - counted_before,
            entry_bytes: payload.len() as u64,
            commands: std::mem::take(&mut gateway.commands),
            stored_before,
            stored_after: machine.stored_bytes(),
            buffer_bytes: BUFFER_BYTES * buffers_before.max(self.buffers_in_use()),
            is_tick: op == entry::encode_tick(),
        };
        (charge, usage)
    }

    fn buffers_in_use(&self) -> u64 {
        let feeds = self.machine.read(0, &[b"FEED", b"LIST"], self.now, 0);
        let ReadOutcome::Reply(Reply::Array(feeds)) = feeds else { panic!("FEED LIST: {feeds:?}") };
        let kinds = [SubscriptionKind::Channel, SubscriptionKind::Pattern];
        let has_subscribers = kinds.iter().any(|it| self.machine.subscriptions().count(*it) > 0);
        u64::from(!feeds.is_empty()) + u64::from(has_subscribers)
    }
}
