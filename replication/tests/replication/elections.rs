//! Tests of elections among in-memory nodes with the default timeouts, whose disks and network take
//! a fixed time. All times are simulated milliseconds.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use steadfast_replication::node::io::{Input, Output};
use steadfast_replication::node::{Node, NodeConfig};
use steadfast_replication::types::Role;
use steadfast_replication::wire::ProgressReport;

use crate::harness::{new_voter, node_config};

const TICK_MS: u64 = 50;

#[derive(Default)]
struct TimedCluster {
    /// The running nodes. Inputs for other nodes are lost.
    nodes: BTreeMap<u64, Node>,
    now: u64,
    /// The inputs that are due at each time, with their nodes.
    inputs: BTreeMap<u64, VecDeque<(u64, Input)>>,
    latency: u64,
    sync_times: BTreeMap<u64, u64>,
    /// The node whose messages are lost.
    silent: Option<u64>,
    /// The node whose links close, and open again, whenever it sends entries.
    behind_firewall: Option<u64>,
}

impl TimedCluster {
    /// Starts a cluster with fast disks and a fast network. Returns it with its leader's id.
    fn new(size: u64, seed: u64, failover_ms: u64) -> (Self, u64) {
        let mut cluster = Self { latency: 1, ..Self::default() };
        let voters: Vec<u64> = (1..=size).collect();
        for id in 1..=size {
            let config = NodeConfig {
                tick: Duration::from_millis(TICK_MS),
                election_ticks: 14,
                heartbeat_ticks: 1,
                failover_timeout: Duration::from_millis(failover_ms),
                seed: seed * 10 + id,
                ..node_config(id)
            };
            cluster.nodes.insert(id, new_voter(config, &voters));
            // With seed 0, all nodes tick at the same time. No heartbeat is in flight at the end.
            cluster.schedule(seed * id * 7 % (TICK_MS - 5), id, Input::Tick);
            for peer in (1..=size).filter(|peer| *peer != id) {
                cluster.schedule(0, id, Input::PeerLevel { peer, incarnation: 1, level: 1 });
            }
        }
        cluster.run(3000);
        let (leader, term) = cluster.leader().expect("there should be a leader");
        assert_eq!(term, 1);
        (cluster, leader)
    }

    fn schedule(&mut self, delay: u64, id: u64, input: Input) {
        self.inputs.entry(self.now + delay).or_default().push_back((id, input));
    }

    fn run(&mut self, duration: u64) {
        for _ in 0..duration {
            while let Some(inputs) = self.inputs.remove(&self.now) {
                inputs.into_iter().for_each(|(id, input)| self.step(id, input));
            }
            self.now += 1;
        }
    }

    fn step(&mut self, id: u64, input: Input) {
        if matches!(input, Input::Tick) {
            self.schedule(TICK_MS, id, Input::Tick);
        }
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let (now, wall_us) = (Duration::from_millis(self.now), self.now * 1000);
        node.step(now, wall_us, input);
        node.flush(now, wall_us);
        let outputs: Vec<Output> = std::iter::from_fn(|| node.poll()).collect();
        for output in outputs {
            match output {
                Output::Persist { number, .. } => {
                    let sync_time = self.sync_times.get(&id).copied().unwrap_or(1);
                    self.schedule(sync_time, id, Input::Persisted { number });
                }
                Output::Send { message, .. }
                    if self.behind_firewall == Some(id) && !message.entries.is_empty() =>
                {
                    self.schedule(self.latency, id, Input::Unreachable { peer: message.to });
                }
                Output::Send { message, time_sample } if self.silent != Some(id) => {
                    self.schedule(self.latency, message.to, Input::Peer { message, time_sample });
                }
                _ => {}
            }
        }
    }

    /// Returns the id and the term of the newest leader.
    fn leader(&self) -> Option<(u64, u64)> {
        let leaders = self.nodes.iter().filter(|(_, node)| node.raft().role() == Role::Leader);
        leaders.map(|(id, node)| (*id, node.raft().term())).max_by_key(|(_, term)| *term)
    }

    fn leader_term(&self) -> Option<u64> {
        self.leader().map(|(_, term)| term)
    }

    fn notify_others(&mut self, peer: u64, input: impl Fn() -> Input) {
        let others: Vec<u64> = self.nodes.keys().copied().filter(|id| *id != peer).collect();
        others.into_iter().for_each(|id| self.step(id, input()));
    }

    fn kill(&mut self, peer: u64) {
        self.nodes.remove(&peer);
        self.notify_others(peer, || Input::Unreachable { peer });
    }

    fn silence(&mut self, id: u64, duration: u64) {
        self.silent = Some(id);
        self.run(duration);
        self.silent = None;
    }
}

/// Returns clusters of three and of five nodes with different timers, each with its leader.
fn clusters() -> impl Iterator<Item = (TimedCluster, u64)> {
    (0..8).flat_map(|seed| [3, 5].map(|size| TimedCluster::new(size, seed, 300)))
}

#[test]
fn killed_leader_is_replaced_as_soon_as_its_lease_has_ended() {
    for (mut cluster, leader) in clusters() {
        let lease = cluster.nodes[&leader].lease_until().expect("there should be a lease");
        cluster.kill(leader);
        cluster.run(lease.as_millis() as u64 + 20 - cluster.now);
        assert!(cluster.nodes.values().all(|node| node.raft().leader_id() == leader));
        cluster.run(TICK_MS + 10);
        assert_eq!(cluster.leader_term(), Some(2));
    }
}

#[test]
fn leader_whose_links_carry_only_heartbeats_is_replaced() {
    for (mut cluster, leader) in clusters() {
        cluster.behind_firewall = Some(leader);
        cluster.step(leader, Input::TickRequested);
        cluster.run(2500);
        assert_eq!(cluster.leader(), Some((leader, 1)));
        cluster.run(2500);
        assert!(cluster.leader().is_some_and(|(id, _)| id != leader));
    }
}

#[test]
fn silent_leader_is_replaced_after_the_failover_timeout() {
    for timeout in [200, 300, 5000] {
        let (mut cluster, leader) = TimedCluster::new(3, 1, timeout);
        cluster.silence(leader, timeout - TICK_MS);
        assert_eq!(cluster.leader(), Some((leader, 1)), "{timeout}");
        cluster.silence(leader, 2 * TICK_MS + 10);
        assert_eq!(cluster.leader_term(), Some(2), "{timeout}");
    }
}

#[test]
fn followers_wait_longer_for_a_leader_that_was_recently_late() {
    let (mut cluster, leader) = TimedCluster::new(3, 1, 300);
    for gap in [200, 400] {
        cluster.silence(leader, gap);
        cluster.run(1000);
    }
    cluster.run(30_000);
    assert_eq!(cluster.leader(), Some((leader, 1)));
    cluster.silence(leader, 400);
    assert_eq!(cluster.leader_term(), Some(2));
}

#[test]
fn recurring_network_delays_cause_one_election_but_every_paused_leader_is_replaced() {
    for (was_paused, term) in [(false, 2), (true, 6)] {
        let (mut cluster, _) = TimedCluster::new(3, 1, 300);
        let report = ProgressReport { was_paused, ..ProgressReport::default() };
        for _ in 0..5 {
            let (leader, _) = cluster.leader().expect("there should be a leader");
            cluster.silence(leader, 450);
            cluster.notify_others(leader, || Input::PeerProgress(leader, report.clone()));
            cluster.run(3000);
        }
        assert_eq!(cluster.leader_term(), Some(term));
    }
}

#[test]
fn large_frame_on_a_slow_link_causes_no_election() {
    let (mut cluster, leader) = TimedCluster::new(3, 1, 300);
    for _ in 0..50 {
        cluster.silence(leader, 100);
        cluster.notify_others(leader, || Input::PartialFrame { from: leader });
    }
    assert_eq!(cluster.leader(), Some((leader, 1)));
}

#[test]
fn leader_is_elected_and_stays_on_slow_disks() {
    for sync_times in [[800, 800], [10_000, 10_000], [1, 5000], [5000, 1], [2000, 3000]] {
        for (mut cluster, leader) in clusters() {
            cluster.kill(leader);
            let ids = cluster.nodes.keys().copied();
            cluster.sync_times = ids.zip(sync_times.into_iter().cycle()).collect();
            cluster.run(40_000);
            // Three other voters can start a second election while a slower candidate syncs.
            let may_split = cluster.nodes.len() > 2 && sync_times[0] != sync_times[1];
            let term = cluster.leader_term().expect("there should be a leader");
            assert!(term == 2 || may_split, "{sync_times:?}: term {term}");
            cluster.run(20_000);
            assert_eq!(cluster.leader_term(), Some(term), "{sync_times:?}");
        }
    }
}

#[test]
fn leader_is_elected_and_stays_on_a_slow_network() {
    for latency in [200, 500, 1000] {
        for (mut cluster, leader) in clusters() {
            cluster.kill(leader);
            cluster.latency = latency;
            cluster.run(15 * latency);
            let elected = cluster.leader();
            cluster.run(20_000);
            assert!(elected.is_some() && cluster.leader() == elected, "{latency}: {elected:?}");
        }
    }
}

#[test]
fn candidate_repeats_a_lost_vote_request() {
    let (mut cluster, leader) = TimedCluster::new(3, 1, 300);
    cluster.kill(leader);
    cluster.sync_times = (1..=3).map(|id| (id, 200)).collect();
    cluster.run(200);
    let candidate = cluster.nodes.iter().find(|(_, node)| node.raft().term() == 2);
    let candidate = *candidate.expect("there should be a candidate").0;
    cluster.silence(candidate, 1400);
    cluster.run(2000);
    assert_eq!(cluster.leader(), Some((candidate, 2)));
}

#[test]
fn transfer_succeeds_under_load_on_slow_disks() {
    let (mut cluster, leader) = TimedCluster::new(3, 1, 300);
    cluster.sync_times = (1..=3).map(|id| (id, 2000)).collect();
    let target = leader % 3 + 1;
    (0..200).for_each(|nth| cluster.schedule(nth * 100, leader, Input::TickRequested));
    cluster.schedule(5000, leader, Input::TransferLeadership { to: Some(target) });
    cluster.run(20_000);
    assert_eq!(cluster.leader(), Some((target, 2)));
}
