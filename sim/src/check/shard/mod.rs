//! The checkers of what only shards do. Each shard also has all checkers of a single Raft group.
//!
//! `one-owner` is checked here. The plan decides which shard owns a slot.
//!
//! * After every entry, a shard holds only keys of its own slots. This includes the keys that
//!   scripts and dead letters create.
//! * A shard answers a request only if it has been assigned the one slot of the request's keys.
//! * `MOVED` names the request's slot and a node of its owner, and `CROSSSLOT` has a reason.

mod definitions;
mod messages;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::{ReadOutcome, StateMachine};

pub use definitions::{SETTINGS, check_convergence};
pub use messages::{check as check_messages, without_forwarded};

use crate::base::Violation;
use crate::history::value::code;
use crate::history::{ConnectionId, Operation, Outcome, Request};
use crate::plan::Layout;
use crate::trace::readable;

/// The time after a shard has applied its slots in which another node of it may not know them yet.
const ASSIGNMENT_LAG: Duration = Duration::from_secs(1);

/// Follows the state of one shard through its log.
#[derive(Debug, Clone)]
pub struct ShardObserver {
    layout: Layout,
    shard: usize,
    /// When the shard first applied its slots.
    assigned_at: Option<Duration>,
    definitions: definitions::Versions,
}

impl ShardObserver {
    /// Creates the observer of the shard with this number.
    pub fn new(layout: &Layout, shard: usize) -> Self {
        let definitions = definitions::Versions::default();
        Self { layout: layout.clone(), shard, assigned_at: None, definitions }
    }

    /// Returns whether the shard has applied its slots.
    pub const fn is_assigned(&self) -> bool {
        self.assigned_at.is_some()
    }

    /// Records the state after a new entry. Returns a violation if it has a key of another shard.
    pub fn observe(&mut self, machine: &StateMachine) -> Option<Violation> {
        let now = turmoil::sim_elapsed().unwrap_or_default();
        if machine.shard().is_some_and(|layout| layout.local_index().is_some()) {
            self.assigned_at.get_or_insert(now);
        }
        self.definitions.record(machine, now);
        read_array(machine, &[b"KEYS", b"*"]).iter().find_map(|key| {
            let Reply::Bulk(key) = key else { panic!("KEYS returns bulk strings") };
            let (slot, index) = (slot_of(key), machine.applied_index());
            (!self.owns(slot, now)).then(|| {
                let key = readable(key);
                let text = format!("entry {index} leaves {key} in slot {slot}, which is not owned");
                Violation::new("one-owner", text)
            })
        })
    }

    /// Returns whether the shard owns `slot` at the time `at`.
    fn owns(&self, slot: u16, at: Duration) -> bool {
        self.assigned_at.is_some_and(|since| since <= at)
            && self.layout.owner_of(slot) == self.shard
    }

    /// Describes what is wrong with an outcome from this shard. `watched` has the slots of the keys
    /// that the connection may be watching.
    fn routing_problem(&self, operation: &Operation, watched: &BTreeSet<u16>) -> Option<&str> {
        let (slots, at) = (operation.request.slots(), operation.returned?);
        match &operation.outcome {
            Outcome::Reply(_) if slots.len() > 1 => Some("a request for several slots was served"),
            Outcome::Reply(_) => (!self.owns(*slots.first()?, at))
                .then_some("a shard served a slot that it does not own"),
            Outcome::NotApplied(error) if code(error) == "MOVED" => {
                let is_right = operation.outcome.moved_to().is_some_and(|(slot, node)| {
                    slots.contains(&slot)
                        && !self.owns(slot, operation.invoked)
                        && self.layout.nodes(self.layout.owner_of(slot)).contains(&node)
                });
                (!is_right).then_some("the redirect does not lead to the owner")
            }
            Outcome::NotApplied(error) if code(error) == "CROSSSLOT" => {
                (slots.union(watched).count() < 2).then_some("all keys were in one slot")
            }
            Outcome::NotApplied(_) | Outcome::Unknown(_) => None,
        }
    }
}

fn read_array<'a>(machine: &'a StateMachine, argv: &[&[u8]]) -> Vec<Reply<'a>> {
    match machine.read(0, argv, UnixMillis(0), 0) {
        ReadOutcome::Reply(Reply::Array(elements)) => elements,
        _ => panic!("{} did not return an array", readable(argv[0])),
    }
}

/// Runs `one-owner` and `definitions` on the clients' history. `shards` has the observers of all
/// shards, and is empty in a run without shards.
pub fn check(operations: &[Operation], shards: &[ShardObserver]) -> Vec<Violation> {
    let mut watched: BTreeMap<ConnectionId, BTreeSet<u16>> = BTreeMap::new();
    let misrouted = operations.iter().find_map(|operation| {
        let watched = watched.entry(operation.connection).or_default();
        let problem = shard_of(operation, shards)?.routing_problem(operation, watched);
        let request = operation.request.without_once();
        if request.name() == b"WATCH" {
            watched.extend(request.slots());
        } else if matches!(request, Request::Transaction(_) | Request::Discarded(_)) {
            watched.clear();
        }
        Some(Violation::new("one-owner", format!("{}: {}", problem?, operation.readable())))
    });
    misrouted.into_iter().chain(definitions::check(operations, shards)).collect()
}

fn shard_of<'a>(operation: &Operation, shards: &'a [ShardObserver]) -> Option<&'a ShardObserver> {
    shards.get(shards.first()?.layout.shard_of(operation.connection.node))
}

/// Returns whether a shard has refused an operation because of its slots. Such a refusal is not a
/// failure, unless a shard that has its slots claims to have none.
pub fn is_expected_refusal(operation: &Operation, shards: &[ShardObserver]) -> bool {
    let (Outcome::NotApplied(error), Some(shard)) =
        (&operation.outcome, shard_of(operation, shards))
    else {
        return false;
    };
    match code(error) {
        "MOVED" | "CROSSSLOT" => true,
        "CLUSTERDOWN" => shard.assigned_at.is_none_or(|at| operation.invoked < at + ASSIGNMENT_LAG),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{availability, test_history};
    use crate::history::value::Value;
    use crate::plan::key_in_slot;
    use crate::scenario;

    /// Returns three shards that were assigned at 10 ms. Node 1 belongs to the first.
    pub(super) fn observers() -> Vec<ShardObserver> {
        let layout = scenario::find("shard-loss").expect("the scenario exists").plan(0).layout();
        let assigned_at = Some(Duration::from_millis(10));
        let observer = |shard| ShardObserver { assigned_at, ..ShardObserver::new(&layout, shard) };
        layout.shards().map(observer).collect()
    }

    #[test]
    fn only_the_owner_serves_a_slot() {
        let is_valid = |ms, slots: &[u16], outcome: &Outcome| {
            let keys = slots.iter().map(|slot| key_in_slot(b"key", *slot));
            let request = Request::Command([b"DEL".to_vec()].into_iter().chain(keys).collect());
            check(&test_history(vec![(ms, request, outcome.clone())]), &observers()).is_empty()
        };
        let (served, refused) =
            (Outcome::Reply(Value::Int(0)), |text: &str| Outcome::NotApplied(text.to_owned()));
        assert!(is_valid(20, &[0, 0], &served));
        assert!(!is_valid(5, &[0], &served) && !is_valid(20, &[16383], &served));
        assert!(!is_valid(20, &[0, 1], &served));
        assert!(is_valid(20, &[0, 1], &refused("CROSSSLOT")));
        assert!(!is_valid(20, &[0, 0], &refused("CROSSSLOT")));
        assert!(is_valid(20, &[16383], &refused("MOVED 16383 n7:6379")));
        for error in ["MOVED 16383 n1:6379", "MOVED 16382 n7:6379", "MOVED 16383 n7:7000"] {
            assert!(!is_valid(20, &[16383], &refused(error)), "{error}");
        }
        assert!(!is_valid(20, &[0], &refused("MOVED 0 n2:6379")));
    }

    #[test]
    fn shard_without_faults_must_not_pause() {
        let mut history =
            test_history(vec![(20, Request::command([b"GET", b"a"]), Outcome::Reply(Value::Nil))]);
        assert_eq!(availability::check_undisturbed(&history, &[]), None);
        history[0].returned = Some(Duration::from_secs(4));
        assert!(availability::check_undisturbed(&history, &[]).is_some());
    }
}
