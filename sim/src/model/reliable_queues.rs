//! The model of `QUEUE`: rules, pending jobs and dead letters. Every pattern that the workloads use
//! has a single `*`, at the end.

use std::collections::BTreeMap;
use std::ops::Range;

use steadfast_core::base::key_hash::slot_of;

use super::command::{error, number};
use super::{Item, Model, Position};
use crate::history::ConnectionId;
use crate::history::value::Value;

const DEFAULT_RETRIES: i64 = 3;

#[derive(Debug, Clone)]
struct Rule {
    timeout_ms: Option<i64>,
    retries: i64,
    dead_letter: Option<Vec<u8>>,
}

#[derive(Debug, Clone)]
struct PendingJob {
    owner: ConnectionId,
    key: Vec<u8>,
    element: Vec<u8>,
    is_from_left: bool,
    popped_at: u64,
    position: Position,
    deliveries: i64,
    rule: Rule,
}

/// The rules and the pending jobs.
#[derive(Debug, Clone, Default)]
pub(super) struct ReliableQueues {
    /// The rules, by the part of their pattern before the `*`.
    rules: BTreeMap<Vec<u8>, Rule>,
    /// The pending jobs, oldest first.
    pending: Vec<PendingJob>,
    deliveries: Deliveries,
}

/// How often each job that went back to its queue has been delivered, by queue and element.
pub(super) type Deliveries = BTreeMap<(Vec<u8>, Vec<u8>), i64>;

impl ReliableQueues {
    /// Returns whether any connection of this node has a pending job.
    pub(super) fn has_node(&self, node: u64) -> bool {
        self.pending.iter().any(|job| job.owner.node == node)
    }

    /// Takes back the delivery of each job whose owner has never received it. `is_unsent` gets the owner
    /// and the position of the pop.
    pub(super) fn cancel_delivery(&mut self, is_unsent: impl Fn(ConnectionId, Position) -> bool) {
        self.pending
            .iter_mut()
            .filter(|job| is_unsent(job.owner, job.position))
            .for_each(|job| job.deliveries -= 1);
    }

    /// Adds the counts of the queues that have arrived from another shard.
    pub(super) fn add_deliveries(&mut self, deliveries: &Deliveries) {
        self.deliveries.extend(deliveries.clone());
    }

    pub(super) fn clear_rules(&mut self) {
        self.rules.clear();
    }

    /// Returns the matching rule with the longest pattern.
    fn rule(&self, key: &[u8]) -> Option<&Rule> {
        self.rules.iter().rfind(|(prefix, _)| key.starts_with(prefix)).map(|(_, rule)| rule)
    }
}

impl Model {
    /// Executes a subcommand of QUEUE.
    pub(super) fn queue_command(&mut self, args: &[&[u8]]) -> Value {
        match args {
            [b"SET", [prefix @ .., b'*'], options @ ..] => {
                let option =
                    |name: &[u8]| options.iter().skip_while(|it| **it != name).nth(1).copied();
                let rule = Rule {
                    timeout_ms: option(b"TIMEOUT").and_then(number),
                    retries: option(b"RETRIES").and_then(number).unwrap_or(DEFAULT_RETRIES),
                    dead_letter: option(b"DEADLETTER").map(<[u8]>::to_vec),
                };
                self.queues.rules.insert(prefix.to_vec(), rule);
                Value::ok()
            }
            [b"DEL", [prefix @ .., b'*']] => {
                Value::Int(i64::from(self.queues.rules.remove(prefix).is_some()))
            }
            [b"ACK"] | [b"ACK", _] => Value::Int(i64::from(self.acknowledge_job())),
            [b"PENDING", key] => {
                let jobs = self.queues.pending.iter().filter(|job| job.key == *key);
                Value::Array(jobs.map(|job| self.describe_job(job)).collect())
            }
            _ => error("MODEL does not know this command"),
        }
    }

    fn describe_job(&self, job: &PendingJob) -> Value {
        let fields = [
            ("element", Value::Bulk(job.element.clone())),
            ("node", Value::Int(job.owner.node as i64)),
            ("client", Value::Int(job.owner.client as i64)),
            ("age", Value::Int((self.stamp - job.popped_at) as i64)),
            ("deliveries", Value::Int(job.deliveries)),
        ];
        let pair = |(name, value): (&str, Value)| [Value::Bulk(name.into()), value];
        Value::Array(fields.into_iter().flat_map(pair).collect())
    }

    fn acknowledge_job(&mut self) -> bool {
        let at = self.queues.pending.iter().position(|job| Some(job.owner) == self.caller);
        at.map(|at| self.queues.pending.remove(at)).is_some()
    }

    /// Acknowledges the caller's job if a BLPOP or BRPOP on these keys asks for the next job.
    pub(super) fn acknowledge_before_pop(&mut self, keys: &[&[u8]]) {
        if !self.is_in_transaction && keys.iter().any(|key| self.queues.rule(key).is_some()) {
            self.acknowledge_job();
        }
    }

    /// Makes the element of a BLPOP or BRPOP the caller's pending job, and returns true, if a rule
    /// covers the key.
    pub(super) fn hold_job(&mut self, key: &[u8], element: &[u8], is_from_left: bool) -> bool {
        let Some((rule, owner)) = self.queues.rule(key).cloned().zip(self.caller) else {
            return false;
        };
        let (job, popped_at, position) =
            ((key.to_vec(), element.to_vec()), self.stamp, self.position);
        let deliveries = self.queues.deliveries.remove(&job).unwrap_or(0) + 1;
        let (key, element) = job;
        let job =
            PendingJob { owner, key, element, is_from_left, popped_at, position, deliveries, rule };
        self.queues.pending.push(job);
        true
    }

    /// Returns the queues that have pending jobs, as a backup has them: with these jobs put back,
    /// however often they have been delivered.
    pub fn into_queues_of_backup(mut self) -> BTreeMap<Vec<u8>, Item> {
        let pending = std::mem::take(&mut self.queues.pending);
        for job in pending.iter().rev() {
            self.push_element(&job.key, &job.element, job.is_from_left);
        }
        self.items.retain(|key, _| pending.iter().any(|job| job.key == *key));
        self.items
    }

    /// Returns the jobs of the connections that `is_gone` accepts.
    pub(super) fn return_jobs_of(&mut self, is_gone: impl Fn(ConnectionId) -> bool) {
        self.return_jobs(|job| is_gone(job.owner));
    }

    /// Returns the jobs of the queues in `slots` without counting their last delivery, and then
    /// removes the counts of those queues.
    pub(super) fn take_jobs(&mut self, slots: &Range<u16>) -> Deliveries {
        let is_moving = |key: &[u8]| slots.contains(&slot_of(key));
        let pending = self.queues.pending.iter_mut();
        pending.filter(|job| is_moving(&job.key)).for_each(|job| job.deliveries -= 1);
        self.return_jobs(|job| is_moving(&job.key));
        let all = std::mem::take(&mut self.queues.deliveries).into_iter();
        let (moving, staying) = all.partition(|((key, _), _)| is_moving(key));
        self.queues.deliveries = staying;
        moving
    }

    /// Returns the jobs whose timeout has passed.
    pub(super) fn return_overdue_jobs(&mut self) {
        let now = self.stamp;
        self.return_jobs(|job| {
            job.rule.timeout_ms.is_some_and(|ms| job.popped_at + ms as u64 <= now)
        });
    }

    /// Returns the newest job first, so that the jobs regain their order in the queue.
    fn return_jobs(&mut self, matches: impl Fn(&PendingJob) -> bool) {
        while let Some(at) = self.queues.pending.iter().rposition(&matches) {
            let job = self.queues.pending.remove(at);
            if job.deliveries <= job.rule.retries {
                self.push_element(&job.key, &job.element, job.is_from_left);
                self.queues.deliveries.insert((job.key, job.element), job.deliveries);
            } else {
                let key = job
                    .rule
                    .dead_letter
                    .unwrap_or_else(|| self.shard.key_beside(&job.key, b":dead"));
                self.push_element(&key, &job.element, !job.is_from_left);
            }
        }
    }
}
