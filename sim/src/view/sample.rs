//! A small sample run for testing the page. The leader is partitioned. One follower has a power cut
//! and loses acknowledged entries, and the other is paused.

use std::collections::BTreeMap;
use std::time::Duration;

use super::wire::message;
use crate::base::Violation;
use crate::base::fault_counts::FaultCounts;
use crate::check::observer::LogRecord;
use crate::history::value::Value;
use crate::history::{ConnectionId, Operation, Outcome, Request};
use crate::plan::{CutDirection, CutFrom, Fault, PlannedFault, Target, Trigger};
use crate::trace::{Actor, Event, EventKind, TracedMessage};
use crate::world::Report;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn operation(
    client: &str,
    text: &[u8],
    at: u64,
    returned: Option<u64>,
    outcome: Outcome,
) -> Operation {
    Operation {
        client: client.to_owned(),
        connection: ConnectionId { node: 2, incarnation: 1, client: 1 },
        request: Request::command([b"SET", b"key", text]),
        invoked: ms(at),
        applied_at_invocation: 6,
        returned: returned.map(ms),
        applied_at_return: 7,
        outcome,
    }
}

/// Returns one answered, one unknown and one rejected operation.
fn operations() -> Vec<Operation> {
    vec![
        operation("c1", b"<&>", 995, Some(1012), Outcome::Reply(Value::ok())),
        operation("c2", b"2", 1005, None, Outcome::Unknown("no reply".to_owned())),
        operation("c2", b"3", 2005, Some(2010), Outcome::NotApplied("TRYAGAIN".to_owned())),
    ]
}

fn events() -> Vec<Event> {
    let append = TracedMessage { entries: 1, ..message("MsgAppend", 1, 2, 1, 6) };
    let ack = message("MsgAppendResponse", 2, 1, 1, 7);
    let heartbeat = message("MsgHeartbeat", 1, 3, 1, 0);
    let lost = TracedMessage { entries: 1, ..message("MsgAppend", 1, 3, 1, 6) };
    let applied = |index| EventKind::Applied { index, term: 1, bytes: 9, digest: 1 };
    let disk = |kind| EventKind::Disk { kind, file: "log-1".to_owned(), bytes: 512 };
    let begins =
        |number: u32, text: &str| EventKind::Fault { number, begins: Some(text.to_owned()) };
    let (world, n) = (Actor::World, Actor::Node);
    let mut events: Vec<(u64, Actor, EventKind)> =
        (1..=3).map(|id| (0, n(id), EventKind::Started)).collect();
    events.extend([
        (500, n(1), EventKind::Sent(message("MsgRequestVote", 1, 2, 1, 0))),
        (502, n(2), EventKind::Received(message("MsgRequestVote", 1, 2, 1, 0))),
        (600, n(1), EventKind::Sent(heartbeat.clone())),
        (601, n(3), EventKind::Received(heartbeat)),
        (700, n(1), applied(6)),
        (1000, n(1), EventKind::Sent(append.clone())),
        (1001, n(1), EventKind::Sent(lost)),
        (1004, n(2), EventKind::Received(append)),
        (1005, n(2), disk("write")),
        (1006, n(2), EventKind::Sent(ack.clone())),
        (1010, n(1), EventKind::Received(ack)),
        (1011, n(1), applied(7)),
        (1500, world, begins(4, "the leader is cut off from its peers")),
        (1800, world, EventKind::Fault { number: 4, begins: None }),
        (1900, world, begins(9, "n2 loses power")),
        (1900, n(2), EventKind::Stopped("loses power: sectors_lost 3, names_lost 0".to_owned())),
        (1950, world, begins(11, "n3 is paused")),
        (2400, n(2), EventKind::Started),
        (2500, n(2), EventKind::Restored { index: 5, digest: 1 }),
    ]);
    let event = |(at, actor, kind)| Event { at: ms(at), actor, kind };
    events.into_iter().map(event).collect()
}

/// Returns the report of the sample run.
pub(super) fn report() -> Report {
    let mut plan = crate::scenario::find("calm").expect("the scenario exists").plan(7);
    plan.header.clocks.truncate(3);
    plan.header.clients = 2;
    let planned = |number, fault| PlannedFault {
        number,
        shard: 0,
        when: Trigger::At(0),
        duration_ms: 300,
        fault,
    };
    let cut = Fault::Cut {
        node: Target::Leader,
        direction: CutDirection::Both,
        from: CutFrom::Peers,
        held: false,
    };
    plan.faults = vec![
        planned(4, cut),
        planned(9, Fault::PowerCut { node: Target::Node(2), silent: false }),
        planned(11, Fault::Pause { node: Target::Node(3) }),
    ];
    let text = "n2 acknowledged entry 7 in term 1, but after a power cut its log ends at 5";
    let record = |at| LogRecord {
        term: 1,
        payload: Vec::new(),
        digest: 1,
        revision: 1,
        applied_at: ms(at),
        ..LogRecord::default()
    };
    Report {
        plan,
        violations: vec![Violation::new("persistence", text)],
        events: events(),
        hash: 0,
        hash_checkpoints: Vec::new(),
        operations: operations(),
        log: BTreeMap::from([(6, record(700)), (7, record(1011))]),
        steps: BTreeMap::new(),
        marks: BTreeMap::new(),
        counts: [1, 1, 1],
        simulated: ms(2500),
        fault_counters: FaultCounts::default(),
    }
}
