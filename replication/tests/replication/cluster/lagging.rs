//! Tests how much log a leader retains for a lagging member, in memory and on disk.

use super::{TestCluster, VOTERS, settle};

/// Withholds entries from one follower while `proposals` proposals are applied, and then lets it
/// catch up.
fn starve(seed: u64, cluster: &mut TestCluster, proposals: u64) {
    let leader = cluster.leader().expect("there should be a leader");
    cluster.starved = Some(if leader == 1 { 2 } else { 1 });
    for round in 1..=proposals * 20 {
        if round % 20 == 0 {
            cluster.submit(leader);
        }
        cluster.round(round);
    }
    assert_eq!(cluster.leader(), Some(leader), "heartbeats should still be delivered");
    let snapshot = cluster.processes[&leader].node.raft().snapshot_index();
    assert!(snapshot > 25, "snapshots should have been taken: {snapshot}");
    cluster.starved = None;
    settle(seed, cluster);
}

/// For a member that is lagging but connected, the leader retains up to four times the snapshot
/// threshold of log, in memory or on disk. A member that lags further receives a snapshot.
#[test]
fn leader_retains_log_for_connected_member() {
    for seed in 0..20_u64 {
        for (proposals, is_installed) in [(60, false), (250, true)] {
            let held_bytes = if seed.is_multiple_of(2) { u64::MAX } else { 500 };
            let mut cluster = TestCluster::with_memory_limit(seed, held_bytes);
            settle(seed, &mut cluster);
            let before = cluster.installs;
            starve(seed, &mut cluster, proposals);
            assert_eq!(
                cluster.installs > before,
                is_installed,
                "seed {seed}, {proposals} proposals"
            );
        }
    }
}

#[test]
fn member_gets_entries_although_the_confirmation_of_its_snapshot_is_lost() {
    for seed in 0..6 {
        let mut cluster = TestCluster { has_silent_transfers: true, ..TestCluster::new(seed) };
        settle(seed, &mut cluster);
        starve(seed, &mut cluster, 250);
        assert!(cluster.installs > 0, "seed {seed}");
    }
}

/// With `snapshot_log_grows`, the in-memory log is capped at twice the initial snapshot threshold,
/// even if no memory limit is set. Older entries that a member needs are read from disk.
#[test]
fn growing_log_is_read_from_disk() {
    for seed in 0..6 {
        for log_grows in [false, true] {
            let mut cluster = TestCluster { log_grows, ..TestCluster::new(seed) };
            VOTERS.into_iter().for_each(|id| cluster.crash(id));
            settle(seed, &mut cluster);
            let before = (cluster.installs, cluster.reads);
            starve(seed, &mut cluster, 70);
            assert_eq!(cluster.installs, before.0, "seed {seed}");
            assert_eq!(cluster.reads > before.1, log_grows, "seed {seed}");
        }
    }
}
