//! Checks what applications and operators see while faults are active.
//!
//! * `client-progress`: a client without timeouts completes writes while a majority serves.
//! * `readiness`: a node that completes no write stops reporting that it is ready.
//! * `outage`: the cluster completes writes while a majority is running and connected.
//! * `sessions`: the waiters of a node whose disk hangs get no values while a majority serves.
//! * `disk-usage`: a node with a working disk does not stay above the limits of `disk_usage.rs`.
//!
//! Whether a node serves is observed and not derived from the faults: each node has a client that
//! keeps writing to it (`workload/application.rs`).

use std::time::Duration;

use crate::base::Violation;

/// The time between two samples.
pub const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// A node counts as serving for this long after it has completed a write.
const SERVING_FOR: Duration = Duration::from_millis(1500);
/// A node that completes no write for this long has stalled, because its own client writes every 400 ms.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// A node that has completed no write for this long must no longer hold up a client that moves to it.
const FAULT_NOTICED_AFTER: Duration = Duration::from_secs(3);
/// How long a node may take to react to its own condition.
const REACTION_TIME: Duration = Duration::from_secs(5);
/// How long a slow cluster may take to elect a leader and complete a write.
pub const OUTAGE_MAX: Duration = Duration::from_secs(20);

/// The cluster and its clients at one point in time.
#[derive(Debug, Clone, Default)]
pub struct Sample {
    /// The simulated time.
    pub at: Duration,
    /// The number of nodes in earlier shards, whose ids precede those in `nodes`.
    pub id_offset: u64,
    /// The nodes, in the order of their ids.
    pub nodes: Vec<NodeSample>,
    /// The clients that may use any node.
    pub clients: Vec<ClientSample>,
}

/// One node at one point in time.
#[derive(Debug, Clone, Default)]
#[allow(clippy::struct_excessive_bools)] // the flags are independent
pub struct NodeSample {
    /// Whether `/readyz` succeeds.
    pub is_ready: bool,
    /// Whether the node can do nothing for its clients, because it is not running, they cannot
    /// reach it, full disks leave no majority, or most disks are very slow.
    pub is_exempt: bool,
    /// Whether the node belongs to the cluster once the requested changes of membership are complete.
    pub is_member: bool,
    /// Whether the node is running, and its faults only slow it down.
    pub should_serve: bool,
    /// Whether the node's disk hangs, and the log still lets its waiters pop values.
    pub is_hung_but_reachable: bool,
    /// When the node last completed a write.
    pub last_write: Duration,
    /// The violation of the limits on disk usage, if the node is able to remove files.
    pub excess_files: Option<Violation>,
}

/// One client at one point in time.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClientSample {
    /// The id of the node that the client uses.
    pub node: u64,
    /// When the client last completed a write.
    pub last_write: Duration,
}

impl Sample {
    fn has_majority(&self, counts: impl Fn(&NodeSample) -> bool) -> bool {
        let members = || self.nodes.iter().filter(|node| node.is_member);
        members().filter(|node| counts(node)).count() * 2 > members().count()
    }

    fn majority_serves(&self) -> bool {
        self.has_majority(|node| self.at < node.last_write + SERVING_FOR)
    }

    fn node_of(&self, client: usize) -> &NodeSample {
        &self.nodes[(self.clients[client].node - self.id_offset) as usize - 1]
    }

    fn id_of(&self, index: usize) -> u64 {
        self.id_offset + index as u64 + 1
    }
}

/// Checks the samples of a run, which are in chronological order.
pub fn check(samples: &[Sample], request_timeout: Duration) -> Vec<Violation> {
    let Some(first) = samples.first() else { return Vec::new() };
    let mut violations: Vec<Violation> = check_outages(samples).collect();
    for index in 0..first.nodes.len() {
        violations.extend(check_readiness(samples, index));
        violations.extend(check_hung_waiters(samples, index));
        let excess = |sample: &Sample| sample.nodes[index].excess_files.clone();
        let mut long = periods(samples, REACTION_TIME, |sample| excess(sample).map(drop));
        violations.extend(long.find_map(|period| excess(period.last()?)));
    }
    // A node must not close a connection while its write can still be logged.
    let limit = REACTION_TIME.max(request_timeout + SERVING_FOR);
    violations.extend((0..first.clients.len()).flat_map(|at| check_client(samples, at, limit)));
    violations
}

fn check_readiness(samples: &[Sample], index: usize) -> impl Iterator<Item = Violation> {
    let last_write = move |sample: &Sample| {
        let node = &sample.nodes[index];
        (node.is_ready && !node.is_exempt).then_some(node.last_write)
    };
    periods(samples, REACTION_TIME, last_write).map(move |period| {
        let node = period[0].id_of(index);
        let text = format!("n{node} was ready, but completed no write {}", span(period));
        Violation::new("readiness", text)
    })
}

fn check_hung_waiters(samples: &[Sample], index: usize) -> impl Iterator<Item = Violation> {
    let is_served = move |sample: &Sample| {
        (sample.majority_serves() && sample.nodes[index].is_hung_but_reachable).then_some(())
    };
    periods(samples, REACTION_TIME, is_served).map(move |period| {
        let node = period[0].id_of(index);
        let text = format!("n{node} had a hung disk, but was reachable {}", span(period));
        Violation::new("sessions", text)
    })
}

fn check_client(
    samples: &[Sample],
    client: usize,
    limit: Duration,
) -> impl Iterator<Item = Violation> {
    let moves = moves_to_failing_nodes(samples, client);
    let last_write = move |sample: &Sample| {
        let moves = moves.partition_point(|at| *at <= sample.at);
        (sample.majority_serves() && !sample.node_of(client).is_exempt)
            .then_some((sample.clients[client].last_write, moves))
    };
    periods(samples, limit, last_write).map(move |period| {
        let (node, span) = (period[period.len() / 2].clients[client].node, span(period));
        let text = format!("a majority served, but a client of n{node} completed no write {span}");
        Violation::new("client-progress", text)
    })
}

/// Returns the times at which a client moved to a node that a fault had just stalled, and that was still
/// ready. Such a node accepts the client's write, so the wait begins again.
fn moves_to_failing_nodes(samples: &[Sample], client: usize) -> Vec<Duration> {
    let stays = samples.chunk_by(|one, next| one.clients[client].node == next.clients[client].node);
    let is_failing = |stay: &&[Sample]| {
        let (arrival, node) = (stay[0].at, stay[0].node_of(client));
        let later = stay.iter().find(|sample| sample.at >= arrival + STALLED_AFTER);
        let has_stalled =
            |later: &NodeSample| !later.should_serve && later.last_write == node.last_write;
        node.is_ready
            && arrival < node.last_write + FAULT_NOTICED_AFTER
            && later.is_some_and(|sample| has_stalled(sample.node_of(client)))
    };
    stays.skip(1).filter(is_failing).map(|stay| stay[0].at).collect()
}

fn check_outages(samples: &[Sample]) -> impl Iterator<Item = Violation> {
    let last_write = |sample: &Sample| {
        let last = sample.nodes.iter().map(|node| node.last_write).max();
        last.filter(|_| sample.has_majority(|node| node.should_serve))
    };
    periods(samples, OUTAGE_MAX, last_write).map(|period| {
        let text = format!("a majority was running, but completed no write {}", span(period));
        Violation::new("outage", text)
    })
}

/// Returns the periods of more than `limit` in which `value` is present and does not change.
fn periods<T: PartialEq>(
    samples: &[Sample],
    limit: Duration,
    value: impl Fn(&Sample) -> Option<T>,
) -> impl Iterator<Item = &[Sample]> {
    samples
        .chunk_by(move |one, next| value(one).is_some() && value(one) == value(next))
        .filter(move |period| matches!(period, [first, .., last] if last.at > first.at + limit))
}

fn span(period: &[Sample]) -> String {
    format!("from {:?} to {:?}", period[0].at, period[period.len() - 1].at)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the checkers that reject a healthy cluster which is changed for `seconds`.
    fn found(seconds: u64, change: impl Fn(&mut Sample)) -> Vec<&'static str> {
        let sample = |second| {
            let at = Duration::from_secs(second);
            let node = NodeSample {
                is_ready: true,
                is_member: true,
                should_serve: true,
                last_write: at,
                ..NodeSample::default()
            };
            let clients = vec![ClientSample { node: 1, last_write: at }];
            Sample { at, id_offset: 0, nodes: vec![node; 3], clients }
        };
        let mut samples: Vec<Sample> = (10..60).map(sample).collect();
        samples.iter_mut().take(seconds as usize + 1).for_each(change);
        check(&samples, Duration::ZERO).iter().map(|violation| violation.check).collect()
    }

    fn stop_serving(nodes: &mut [NodeSample]) {
        nodes
            .iter_mut()
            .for_each(|node| (node.last_write, node.is_ready) = (Duration::ZERO, false));
    }

    #[test]
    fn node_that_does_not_serve_must_become_unready() {
        let stays_ready = |sample: &mut Sample| sample.nodes[1].last_write = Duration::ZERO;
        assert!(found(5, stays_ready).is_empty());
        assert_eq!(found(6, stays_ready), ["readiness"]);
        assert!(found(30, |sample| stop_serving(&mut sample.nodes[1..2])).is_empty());
    }

    #[test]
    fn client_must_progress_if_a_majority_serves_and_its_node_can_close_the_connection() {
        let stalled = |seconds, stopped: usize, is_exempt| {
            found(seconds, |sample| {
                sample.clients[0].last_write = Duration::ZERO;
                sample.nodes[0].is_exempt = is_exempt;
                stop_serving(&mut sample.nodes[..stopped]);
            })
        };
        assert_eq!(stalled(6, 1, false), ["client-progress"]);
        assert!(stalled(5, 1, false).is_empty());
        assert!(stalled(6, 2, false).is_empty() && stalled(6, 1, true).is_empty());
    }

    #[test]
    fn wait_begins_again_only_on_a_node_that_has_just_failed() {
        // The client moves to node 2 in second 14.
        let moved = |seconds, change: fn(&mut NodeSample, Duration)| {
            found(seconds, |sample| {
                sample.clients[0].last_write = Duration::ZERO;
                let second = sample.at.as_secs();
                if second < 14 {
                    return stop_serving(&mut sample.nodes[..1]);
                }
                sample.clients[0].node = 2;
                let node = &mut sample.nodes[1];
                node.last_write = Duration::from_secs(12);
                (node.should_serve, node.is_ready) = (false, second < 17);
                change(node, sample.at);
            })
        };
        assert!(moved(9, |_, _| ()).is_empty());
        for (case, violations) in [
            ("the new limit has passed", moved(10, |_, _| ())),
            ("not ready", moved(6, |node, _| node.is_ready = false)),
            ("serving", moved(6, |node, now| node.last_write = now)),
            ("only slow", moved(6, |node, _| node.should_serve = true)),
            ("failed earlier", moved(6, |node, _| node.last_write = Duration::from_secs(11))),
        ] {
            assert_eq!(violations, ["client-progress"], "{case}");
        }
    }

    #[test]
    fn slow_majority_must_serve() {
        let outage = |seconds, broken: usize| {
            found(seconds, |sample| {
                stop_serving(&mut sample.nodes);
                sample.nodes[..broken].iter_mut().for_each(|node| node.should_serve = false);
            })
        };
        assert_eq!(outage(21, 1), ["outage"]);
        assert!(outage(20, 1).is_empty() && outage(21, 2).is_empty());
    }

    #[test]
    fn excess_files_must_be_removed() {
        let keeps_files = |sample: &mut Sample| {
            sample.nodes[2].excess_files = Some(Violation::new("disk-usage", ""));
        };
        assert!(found(5, keeps_files).is_empty());
        assert_eq!(found(6, keeps_files), ["disk-usage"]);
    }
}
