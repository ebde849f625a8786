//! Checks the users, settings and queue rules that all shards share.
//!
//! * Once a change is acknowledged, every shard has its value, or that of a change which may have
//!   come later. An added shard is checked from its join to its removal.
//! * No shard ever has the value of a rejected change.
//! * After the faults have healed, all shards end with the same definitions.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_core::base::reply::Reply;
use steadfast_core::machine::StateMachine;

use super::{ShardObserver, read_array};
use crate::base::Violation;
use crate::history::value::slices;
use crate::history::{Operation, Outcome};

/// The settings that clients change. Neither affects the replies to any workload.
pub const SETTINGS: [&str; 2] = ["hll-sparse-max-bytes", "stream-node-max-bytes"];

/// The name of each user, setting and queue rule, with the part that clients change: a user's key
/// pattern, or the `RETRIES` of a rule.
type Values = BTreeMap<Vec<u8>, Vec<u8>>;

/// The definitions that one shard has had.
#[derive(Debug, Clone, Default)]
pub(super) struct Versions {
    /// The digest of the latest definitions.
    digest: u128,
    /// Each state of the definitions, and when a node first applied it.
    states: Vec<(Duration, Values)>,
}

impl Versions {
    pub(super) fn record(&mut self, machine: &StateMachine, now: Duration) {
        let digest = machine.shared_definitions().digest();
        if std::mem::replace(&mut self.digest, digest) != digest {
            self.states.push((now, values(machine)));
        }
    }

    /// Returns the states that the shard has had at or after the time `since`.
    fn since(&self, since: Duration) -> &[(Duration, Values)] {
        &self.states[self.states.partition_point(|(at, _)| *at <= since).saturating_sub(1)..]
    }
}

fn values(machine: &StateMachine) -> Values {
    let settings = machine.settings().all().map(|(name, value)| (name.into(), value.into()));
    let users = machine.users().iter().filter_map(|(name, user)| {
        Some((name.to_vec(), user.rules().into_iter().find(|rule| rule.starts_with(b"~"))?))
    });
    let rules = read_array(machine, &[b"QUEUE", b"LIST"]).into_iter().map(|rule| {
        let Reply::Map(fields) = rule else { panic!("QUEUE LIST returns maps") };
        let [(_, Reply::Bulk(pattern)), _, _, (_, Reply::Int(retries)), ..] = &fields[..] else {
            panic!("QUEUE LIST returns the pattern first and the retries fourth")
        };
        (pattern.to_vec(), retries.to_string().into_bytes())
    });
    settings.chain(users).chain(rules).collect()
}

/// A request that sets or deletes one definition.
struct Change<'a> {
    operation: &'a Operation,
    name: &'a [u8],
    value: Option<&'a [u8]>,
}

impl<'a> Change<'a> {
    fn of(operation: &'a Operation) -> Option<Self> {
        let call = operation.request.calls().first().filter(|_| operation.request.is_definition());
        let (name, value) = match slices(call?)[1..] {
            [b"DEL" | b"DELUSER", name] => (name, None),
            [b"SET", name, .., b"RETRIES", value] | [b"SETUSER", name, .., value] => {
                (name, Some(value))
            }
            [b"SET", name, value] => (name, Some(value)),
            _ => panic!("the checker cannot follow {}", operation.request.readable()),
        };
        Some(Self { operation, name, value })
    }

    fn acknowledged_at(&self) -> Option<Duration> {
        let reply = self.operation.outcome.reply();
        self.operation.returned.filter(|_| reply.is_some_and(|reply| !reply.is_error("")))
    }

    /// Returns whether this change may be in effect at the time `at`, although `acknowledged` has
    /// been applied. A change with an unknown outcome may take effect at any time.
    fn may_follow(&self, acknowledged: &Self, at: Duration) -> bool {
        self.name == acknowledged.name
            && self.operation.invoked <= at
            && !matches!(self.operation.outcome, Outcome::NotApplied(_))
            && self.acknowledged_at().is_none_or(|done| done >= acknowledged.operation.invoked)
    }

    /// Describes how the definitions of a shard contradict the outcome of this change.
    fn problem(&self, all: &[Self], shard: &ShardObserver) -> Option<String> {
        let (versions, membership) = (&shard.definitions, shard.membership());
        let value_in = |values: &Values| values.get(self.name).cloned();
        let Some(done) = self.acknowledged_at() else {
            let is_unique = all.iter().filter(|it| it.value == self.value).count() == 1;
            let has_value = |(_, values): &(_, Values)| value_in(values).as_deref() == self.value;
            return match self.operation.outcome {
                Outcome::Reply(_) => Some("a valid change failed".to_owned()),
                Outcome::NotApplied(_) if is_unique && self.value.is_some() => {
                    let (at, _) = versions.states.iter().find(|state| has_value(state))?;
                    Some(format!("a rejected change took effect at {at:?}"))
                }
                _ => None,
            };
        };
        // A shard copies the earlier changes only after its join (known problem `added-shard-lags`).
        let is_earlier = self.operation.invoked < membership.start;
        let since = if is_earlier { done.max(shard.first_slot_at()?) } else { done };
        versions.since(since).iter().find_map(|(at, values)| {
            let (at, value) = (since.max(*at), value_in(values));
            let explains = |it: &Self| it.value == value.as_deref() && it.may_follow(self, at);
            (membership.contains(&at) && !all.iter().any(explains)).then(|| {
                let value = value.map(|value| value.escape_ascii().to_string());
                format!(
                    "an acknowledged change does not hold at {at:?}, when the value is {value:?}"
                )
            })
        })
    }
}

/// Returns a violation for the first change whose outcome some shard contradicts.
pub(super) fn check(operations: &[Operation], shards: &[ShardObserver]) -> Option<Violation> {
    shards.first()?;
    let changes: Vec<Change<'_>> = operations.iter().filter_map(Change::of).collect();
    changes.iter().find_map(|change| {
        shards.iter().find_map(|observer| {
            let problem = change.problem(&changes, observer)?;
            let (shard, operation) = (observer.shard, change.operation.readable());
            Some(Violation::new("definitions", format!("shard {shard}: {problem}: {operation}")))
        })
    })
}

/// Returns a violation unless `other` has the definitions of `first`, the configuration shard.
pub fn check_convergence(first: &ShardObserver, other: &ShardObserver) -> Option<Violation> {
    (first.definitions.digest != other.definitions.digest && other.removed_at.is_none()).then(
        || {
            let text = format!("shard {} does not have the definitions of shard 0", other.shard);
            Violation::new("definitions", text)
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::shard::tests::observers;
    use crate::check::test_history;
    use crate::history::Request;
    use crate::history::value::Value;

    /// The setting is set to 1 at 10 ms, and to 2 at 20 ms. `states` are those of the only shard.
    fn is_valid(outcomes: [&Outcome; 2], states: &[(u64, &str)]) -> bool {
        let set = |value: &[u8]| Request::command([b"CONFIG", b"SET", b"name", value]);
        let [first, second] = outcomes.map(Outcome::clone);
        let history = test_history(vec![(10, set(b"1"), first), (20, set(b"2"), second)]);
        let mut shards = observers();
        shards[0].definitions.states = states
            .iter()
            .map(|(ms, it)| (Duration::from_millis(*ms), [("name".into(), (*it).into())].into()))
            .collect();
        check(&history, &shards[..1]).is_none()
    }

    #[test]
    fn shards_must_agree_with_the_outcome_of_each_change() {
        let ok = &Outcome::Reply(Value::ok());
        let (unknown, rejected) =
            (&Outcome::Unknown(String::new()), &Outcome::NotApplied(String::new()));
        assert!(is_valid([ok, ok], &[(0, "0"), (11, "1"), (21, "2")]));
        assert!(!is_valid([ok, ok], &[(0, "0"), (11, "1"), (22, "2")]), "the copy is late");
        assert!(!is_valid([ok, ok], &[(11, "1"), (21, "2"), (30, "1")]), "an old copy returns");
        assert!(is_valid([unknown, ok], &[(21, "2"), (30, "1")]));
        assert!(is_valid([ok, rejected], &[(11, "1")]) && is_valid([ok, unknown], &[(11, "1")]));
        assert!(!is_valid([unknown, rejected], &[(0, "0"), (21, "2")]));
    }
}
