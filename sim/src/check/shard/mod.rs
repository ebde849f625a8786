//! The checkers of what only shards do. Each shard also has all checkers of a single Raft group.
//!
//! `one-owner` is checked here, against the layouts that the shards have applied.
//!
//! * No two shards serve a slot at the same time.
//! * After every entry, a shard holds only keys of its own slots. This includes the keys that
//!   scripts and dead letters create.
//! * A shard answers a request only if it has served the one slot of the request's keys meanwhile.
//! * `MOVED` names the request's slot and a node of a shard that has owned it. A node that lags may
//!   name an earlier owner.
//! * `CROSSSLOT` has a reason.

mod definitions;
mod messages;
mod moves;
mod search;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::{ReadOutcome, StateMachine};
use steadfast_core::shard::{self, BatchPhase, SlotSet};

pub use definitions::{SETTINGS, check_convergence};
pub use messages::{check as check_messages, without_forwarded};
use moves::MoveObserver;
pub use moves::{Deployment, check_moves_ended, is_moving};
pub use search::Documents;

use super::observer::LogRecord;
use crate::base::Violation;
use crate::history::value::code;
use crate::history::{CLOSED, ConnectionId, Operation, Outcome, Request};
use crate::plan::Layout;
use crate::trace::readable;

/// The time after a shard has applied its slots in which another node of it may not know them yet.
const ASSIGNMENT_LAG: Duration = Duration::from_secs(1);
/// Only faults make a batch pause its slots for longer.
const PAUSE_MAX: Duration = Duration::from_millis(700);

/// Follows the state of one shard through its log.
#[derive(Debug, Clone)]
pub struct ShardObserver {
    layout: Layout,
    shard: usize,
    /// The layout that the shard has applied.
    applied: Option<shard::Layout>,
    /// Each set of slots that the shard has served since it joined, and when it first applied it.
    served: Vec<(Duration, SlotSet)>,
    /// When the shard applied its own removal.
    removed_at: Option<Duration>,
    /// The periods in which the shard had frozen slots.
    pauses: Vec<Range<Duration>>,
    /// When the shard has aborted a batch.
    aborts: Vec<Duration>,
    /// The served slots that have had keys.
    used_slots: BTreeSet<u16>,
    definitions: definitions::Versions,
    deployment: Rc<RefCell<Deployment>>,
    /// Set if slots move in this run.
    moves: Option<MoveObserver>,
}

impl ShardObserver {
    /// Creates the observer of the shard with this number.
    pub fn new(layout: &Layout, shard: usize, deployment: &Rc<RefCell<Deployment>>) -> Self {
        Self {
            layout: layout.clone(),
            shard,
            applied: None,
            served: Vec::new(),
            removed_at: None,
            pauses: Vec::new(),
            aborts: Vec::new(),
            used_slots: BTreeSet::new(),
            definitions: definitions::Versions::default(),
            deployment: Rc::clone(deployment),
            moves: layout.has_moves().then(MoveObserver::default),
        }
    }

    /// Returns whether the shard has applied its slots.
    pub const fn is_assigned(&self) -> bool {
        !self.served.is_empty()
    }

    fn assigned_at(&self) -> Option<Duration> {
        self.served.first().map(|(at, _)| *at)
    }

    fn first_slot_at(&self) -> Option<Duration> {
        self.served.iter().find(|(_, slots)| !slots.is_empty()).map(|(at, _)| *at)
    }

    /// Returns the period in which the shard belongs to the deployment.
    fn membership(&self) -> Range<Duration> {
        let is_added = self.layout.added_shards().contains(&self.shard);
        let joined_at = if is_added { self.assigned_at() } else { Some(Duration::ZERO) };
        joined_at.unwrap_or(Duration::MAX)..self.removed_at.unwrap_or(Duration::MAX)
    }

    /// Returns the layout that the shard has applied.
    pub const fn layout(&self) -> Option<&shard::Layout> {
        self.applied.as_ref()
    }

    /// Records the state after a new entry, and returns its first violation.
    pub fn observe(&mut self, machine: &StateMachine, record: &mut LogRecord) -> Option<Violation> {
        let (now, before) = (record.applied_at, self.applied.as_ref());
        let moves = self.moves.as_mut();
        let of_moves = moves.and_then(|it| it.observe(&self.deployment, before, machine, record));
        self.definitions.record(machine, now);
        let changed = machine.shard().filter(|layout| self.applied.as_ref() != Some(layout));
        let overlap = changed.and_then(|layout| self.record_layout(layout, now));
        let problem = overlap.or_else(|| self.foreign_key(machine));
        let text = problem.map(|text| format!("entry {} {text}", machine.applied_index()));
        text.map(|text| Violation::new("one-owner", text)).or(of_moves)
    }

    /// Records a new layout. Describes the slots that another shard serves too.
    fn record_layout(&mut self, layout: &shard::Layout, now: Duration) -> Option<String> {
        let before = self.applied.replace(layout.clone()).and_then(|it| it.outgoing());
        if layout
            .outgoing()
            .is_some_and(|it| it.phase() == BatchPhase::Aborted && before != Some(it))
        {
            self.aborts.push(now);
        }
        if layout.is_removed() {
            self.removed_at.get_or_insert(now);
        }
        self.used_slots.retain(|slot| layout.served_slots().contains(*slot));
        let is_frozen = !layout.frozen_slots().is_empty();
        match self.pauses.last_mut().filter(|pause| pause.end == Duration::MAX) {
            Some(pause) if !is_frozen => pause.end = now,
            None if is_frozen => self.pauses.push(now..Duration::MAX),
            _ => {}
        }
        let (served, all) = (layout.served_slots(), &mut self.deployment.borrow_mut().served);
        layout.local_index()?;
        self.served.push((now, served.clone()));
        all.insert(self.shard, served.clone());
        all.iter().filter(|(shard, _)| **shard != self.shard).find_map(|(shard, slots)| {
            let both = Some(slots.intersection(served)).filter(|both| !both.is_empty())?;
            Some(format!("serves the slots {both}, which shard {shard} serves too"))
        })
    }

    /// Returns whether the shard was recovered, and does not know yet which of its keys it may keep.
    fn is_repairing(&self) -> bool {
        self.moves.is_none() && self.applied.as_ref().is_some_and(|it| !it.is_serving())
    }

    /// Describes a key in a slot that the shard does not serve.
    fn foreign_key(&mut self, machine: &StateMachine) -> Option<String> {
        // KEYS visits all slots, which takes a quarter of a run if it follows every entry.
        let counts = self.used_slots.iter().map(|slot| machine.keys_of_slot((*slot).into(), 0).1);
        if counts.sum::<usize>() == machine.key_count(0) || self.is_repairing() {
            return None;
        }
        read_array(machine, &[b"KEYS", b"*"]).iter().find_map(|key| {
            let Reply::Bulk(key) = key else { panic!("KEYS returns bulk strings") };
            let slot = slot_of(key);
            self.used_slots.insert(slot);
            (!self.served.last().is_some_and(|(_, slots)| slots.contains(slot)))
                .then(|| format!("leaves {} in slot {slot}, which is not served", readable(key)))
        })
    }

    /// Returns whether the shard served `slot`, for each of its layouts between two times.
    fn served_between(
        &self,
        slot: u16,
        from: Duration,
        to: Duration,
    ) -> impl Iterator<Item = bool> {
        let first = self.served.partition_point(|(at, _)| *at < from).saturating_sub(1);
        let layouts = self.served[first..].iter().take_while(move |(at, _)| *at <= to);
        layouts.map(move |(_, slots)| slots.contains(slot))
    }

    /// Returns whether any map may name this shard as the owner of `slot` at the time `at`.
    fn has_owned(&self, slot: u16, at: Duration) -> bool {
        self.layout.owner_of(slot) == self.shard
            || self.served_between(slot, Duration::ZERO, at).any(|is_served| is_served)
    }

    /// Describes what is wrong with an outcome from this shard. `watched` has the slots of the keys
    /// that the connection may be watching.
    fn routing_problem(
        &self,
        operation: &Operation,
        watched: &BTreeSet<u16>,
        all: &[Self],
    ) -> Option<&str> {
        let (slots, at) = (operation.request.slots(), operation.returned?);
        match &operation.outcome {
            Outcome::Reply(_) if slots.len() > 1 => Some("a request for several slots was served"),
            Outcome::Reply(reply) => {
                // These replies depend only on the layout that the gateway has applied.
                let may_lag =
                    matches!(operation.request, Request::Stale(_) | Request::Discarded(_))
                        || reply.is_error("ERR") && operation.request.name().starts_with(b"EVAL");
                let from = if may_lag { Duration::ZERO } else { operation.invoked };
                (!self.served_between(*slots.first()?, from, at).any(|is_served| is_served))
                    .then_some("a shard served a slot that it does not own")
            }
            Outcome::NotApplied(error) if code(error) == "MOVED" => {
                let is_right = operation.outcome.moved_to().is_some_and(|(slot, node)| {
                    let owner = all.get(self.layout.shard_of(node));
                    (slots.contains(&slot) || watched.contains(&slot))
                        && self.served_between(slot, Duration::ZERO, at).any(|it| !it)
                        && owner.is_some_and(|owner| owner.has_owned(slot, at))
                });
                (!is_right).then_some("the redirect does not lead to an owner")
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

/// Runs `one-owner`, `definitions` and `complete-search` on the clients' history. `shards` has the
/// observers of all shards, and is empty in a run without shards.
pub fn check(operations: &[Operation], shards: &[ShardObserver]) -> Vec<Violation> {
    let mut watched: BTreeMap<ConnectionId, BTreeSet<u16>> = BTreeMap::new();
    let misrouted = operations.iter().find_map(|operation| {
        let watched = watched.entry(operation.connection).or_default();
        let problem = shard_of(operation, shards)?.routing_problem(operation, watched, shards);
        let request = operation.request.without_once();
        if request.name() == b"WATCH" {
            watched.extend(request.slots());
        } else if matches!(request, Request::Transaction(_) | Request::Discarded(_)) {
            watched.clear();
        }
        Some(Violation::new("one-owner", format!("{}: {}", problem?, operation.readable())))
    });
    let incomplete = shards.first().and_then(|_| search::check(operations));
    misrouted.into_iter().chain(definitions::check(operations, shards)).chain(incomplete).collect()
}

fn shard_of<'a>(operation: &Operation, shards: &'a [ShardObserver]) -> Option<&'a ShardObserver> {
    shards.get(shards.first()?.layout.shard_of(operation.connection.node))
}

/// Returns whether a shard has refused an operation because of its slots. Such a refusal is not a
/// failure, unless a shard that has its slots claims to have none. After an abort, a shard closes
/// a connection whose later write may have overtaken a refused one. A removed shard closes its
/// subscribers. `all` is the history of the operation.
pub fn is_expected_refusal(
    operation: &Operation,
    all: &[Operation],
    shards: &[ShardObserver],
) -> bool {
    let Some(shard) = shard_of(operation, shards) else { return false };
    let Outcome::NotApplied(error) = &operation.outcome else {
        let is_meanwhile =
            |at: &Duration| operation.invoked <= *at && Some(*at) <= operation.returned;
        let is_in_flight = |it: &&Operation| {
            it.connection == operation.connection
                && it.returned.is_none_or(|at| operation.invoked < at)
        };
        let is_out_of_order =
            || shard.aborts.iter().any(is_meanwhile) && all.iter().filter(is_in_flight).count() > 1;
        return matches!(&operation.outcome, Outcome::Unknown(text) if text == CLOSED)
            && (is_out_of_order() || was_subscribed_at_removal(operation, all, shard));
    };
    match code(error) {
        "MOVED" | "CROSSSLOT" => true,
        "CLUSTERDOWN" if error.contains("has been removed") => {
            shard.applied.as_ref().is_some_and(shard::Layout::is_removed)
        }
        "CLUSTERDOWN" => {
            shard.assigned_at().is_none_or(|at| operation.invoked < at + ASSIGNMENT_LAG)
        }
        "TRYAGAIN" => operation.request.name() == b"FLUSHALL" && error.contains("are moving"),
        _ => false,
    }
}

/// Returns whether the last reply on an operation's connection ended a subscription after the shard
/// was removed. The node sends that reply before it closes the connection.
fn was_subscribed_at_removal(
    operation: &Operation,
    all: &[Operation],
    shard: &ShardObserver,
) -> bool {
    let is_answered =
        |it: &&Operation| it.connection == operation.connection && it.outcome.reply().is_some();
    all.iter().rfind(is_answered).is_some_and(|last| {
        last.request.name().ends_with(b"UNSUBSCRIBE")
            && shard.removed_at.is_some_and(|at| Some(at) <= last.returned)
    })
}

/// Returns whether an operation has met a batch that faults have delayed. Such a batch also delays
/// the later requests of a connection. A follower sees its end a little later.
pub fn has_met_delayed_batch(operation: &Operation, shards: &[ShardObserver]) -> bool {
    shard_of(operation, shards).into_iter().flat_map(|shard| &shard.pauses).any(|pause| {
        pause.end.saturating_sub(pause.start) > PAUSE_MAX
            && Some(pause.start) <= operation.returned
            && operation.invoked <= pause.end.saturating_add(PAUSE_MAX)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{availability, test_history};
    use crate::history::value::{Argv, Value, argv};
    use crate::plan::key_in_slot;
    use crate::scenario;

    /// Returns three shards that were assigned at 10 ms. Node 1 belongs to the first.
    pub(super) fn observers() -> Vec<ShardObserver> {
        let layout = scenario::find("shard-loss").expect("the scenario exists").plan(0).layout();
        let observer = |shard| {
            let served = vec![(Duration::from_millis(10), layout.slots(shard).collect())];
            ShardObserver { served, ..ShardObserver::new(&layout, shard, &Rc::default()) }
        };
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

    /// Slot 0 leaves the first shard at 100 ms, and the last shard serves it from 200 ms on.
    #[test]
    fn replies_and_redirects_follow_a_move() {
        let mut shards = observers();
        shards[0].served.push((Duration::from_millis(100), SlotSet::default()));
        shards[2].served.push((Duration::from_millis(200), SlotSet::all()));
        let is_valid = |ms, request: fn(Argv) -> Request, outcome: &Outcome| {
            let request = request(argv([b"GET", &key_in_slot(b"key", 0)]));
            check(&test_history(vec![(ms, request, outcome.clone())]), &shards).is_empty()
        };
        let served = Outcome::Reply(Value::Nil);
        assert!(is_valid(99, Request::Command, &served) && is_valid(150, Request::Stale, &served));
        assert!(!is_valid(150, Request::Command, &served));
        let moved = |node| Outcome::NotApplied(format!("MOVED 0 n{node}:6379"));
        assert!(is_valid(250, Request::Command, &moved(7)));
        assert!(!is_valid(150, Request::Command, &moved(7)), "the target does not serve it yet");
        assert!(!is_valid(250, Request::Command, &moved(4)), "that shard has never owned it");
    }

    /// Regression test for seed 1799403675636 of the `moves` scenario.
    #[test]
    fn removed_shard_may_close_only_the_connections_of_its_subscribers() {
        let is_expected = |last_command: &[u8], removed_ms: Option<u64>| {
            let mut shards = observers();
            shards[0].removed_at = removed_ms.map(Duration::from_millis);
            let history = test_history(vec![
                (100, Request::command([last_command, b"a"]), Outcome::Reply(Value::Nil)),
                (200, Request::command([b"INCR", b"a"]), Outcome::Unknown(CLOSED.into())),
            ]);
            is_expected_refusal(&history[1], &history, &shards)
        };
        assert!(is_expected(b"UNSUBSCRIBE", Some(100)));
        assert!(!is_expected(b"UNSUBSCRIBE", Some(190)), "the subscription had ended");
        assert!(!is_expected(b"UNSUBSCRIBE", None) && !is_expected(b"GET", Some(100)));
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
