//! Nodes whose wall clocks are wrong and then corrected. A preloaded library shifts the clock, so
//! these tests fail on a static build.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::harness::{Client, Node, TempDir, compile_library, query, steadfast, wait_for};
use crate::three_nodes::Cluster;

const HOUR: i64 = 3600;
const YEAR: i64 = 365 * 24 * HOUR;
/// The tolerance of time comparisons in seconds, for slow machines. The clocks are shifted by far
/// more.
const TOLERANCE: i64 = 300;

/// The wall clocks of up to three nodes.
struct Clocks(TempDir);

impl Clocks {
    /// Creates one clock per element of `shifts`, each offset by that many seconds.
    fn new(shifts: &[i64]) -> Self {
        let clocks = Self(TempDir::new());
        compile_library("shifted_clock.c", &clocks.0.path().join("clock.so"));
        shifts.iter().enumerate().for_each(|(index, seconds)| clocks.set(index, *seconds));
        clocks
    }

    #[allow(clippy::host_endian_bytes)] // `shifted_clock.c` reads a native integer
    fn set(&self, index: usize, seconds: i64) {
        let path = self.0.path().join(index.to_string());
        let file = File::options().write(true).create(true).truncate(false).open(path);
        file.and_then(|file| file.write_all_at(&seconds.to_ne_bytes(), 0)).expect("write file");
    }

    fn environment(&self, index: usize) -> Vec<(&'static str, PathBuf)> {
        let dir = self.0.path();
        vec![("LD_PRELOAD", dir.join("clock.so")), ("CLOCK_SHIFT", dir.join(index.to_string()))]
    }

    /// Starts a single node and acquires a lock with a TTL of one hour.
    fn start(&self, dir: &TempDir, shift: i64) -> Node {
        let node = Node::start_with_env(self.environment(0), dir.path(), &[]);
        assert!(
            is_shifted_by(&mut node.client(), shift),
            "the clock was not shifted; is the binary linked statically?"
        );
        take_lock(&node);
        node
    }
}

#[allow(clippy::disallowed_methods)] // the node's time is compared with the machine's
fn real_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970").as_millis()
        as i64
}

/// Returns the first number in the reply to a command.
fn number(client: &mut Client, line: &str) -> i64 {
    let reply = query(client, line);
    let first = reply.trim_start_matches('[').split([' ', ']']).next();
    first.and_then(|first| first.parse().ok()).unwrap_or_else(|| panic!("{line}: {reply}"))
}

fn is_shifted_by(client: &mut Client, seconds: i64) -> bool {
    (number(client, "TIME") - real_ms() / 1000 - seconds).abs() < TOLERANCE
}

fn take_lock(node: &Node) {
    assert_eq!(query(&mut node.client(), "SET lock 1 NX EX 3600"), "OK");
}

/// Checks that the lock has kept its TTL, and that the node accepts and returns timestamps in real
/// time.
fn assert_time_is_correct(node: &Node) {
    let client = &mut node.client();
    let remaining = number(client, "TTL lock");
    assert!((HOUR - TOLERANCE..=HOUR).contains(&remaining), "the lock has {remaining} s left");
    assert!(is_shifted_by(client, 0));
    let deadline = real_ms() / 1000 + 2 * HOUR;
    assert_eq!(query(client, &format!("SET token 1 EXAT {deadline}")), "OK");
    assert!((number(client, "TTL token") - 2 * HOUR).abs() < TOLERANCE);
    assert_eq!(number(client, "EXPIRETIME token"), deadline);
    for script in ["return(redis.call('TIME'))", "return(redis.call('LASTSAVE'))"] {
        assert!((number(client, &format!("EVAL {script} 0")) - real_ms() / 1000).abs() < TOLERANCE);
    }
    client.call_error(&["AUTH", "nobody", "secret"]);
    let log = query(client, "ACL LOG 1");
    let updated =
        log.trim_end_matches(']').rsplit(' ').next().and_then(|ms| ms.parse::<i64>().ok());
    assert!(updated.is_some_and(|ms| (ms - real_ms()).abs() < 1000 * TOLERANCE), "{log}");
}

fn wait_until_time_is_correct(node: &Node) {
    let mut client = node.client();
    wait_for("wall time is corrected", || is_shifted_by(&mut client, 0).then_some(()));
    assert_time_is_correct(node);
}

fn assert_pttl_within_requested_ttl(node: &Node) {
    let mut client = node.client();
    for _ in 0..100 {
        query(&mut client, &format!("SET key 1 PXAT {}", real_ms() + 600_000));
        let remaining = number(&mut client, "PTTL key");
        assert!((0..=600_000).contains(&remaining), "{remaining}");
    }
}

#[test]
#[cfg_attr(not(target_env = "gnu"), ignore = "needs Linux with glibc: LD_PRELOAD")]
fn wall_time_follows_a_corrected_clock_and_survives_restarts() {
    for shift in [-8 * HOUR, 2 * HOUR] {
        let (clocks, dir) = (Clocks::new(&[shift]), TempDir::new());
        let mut node = clocks.start(&dir, shift);
        clocks.set(0, 0);
        wait_until_time_is_correct(&node);
        assert_pttl_within_requested_ttl(&node);
        // The offset is read from the log first, and then from a snapshot.
        for _ in 0..2 {
            let deadline = query(&mut node.client(), "PEXPIRETIME lock");
            node.kill();
            node.restart();
            assert_time_is_correct(&node);
            assert_eq!(query(&mut node.client(), "PEXPIRETIME lock"), deadline);
            assert_eq!(query(&mut node.client(), "SAVE"), "OK");
        }
    }
}

#[test]
#[cfg_attr(not(target_env = "gnu"), ignore = "needs Linux with glibc: LD_PRELOAD")]
fn clock_step_just_before_a_restart_keeps_locks_and_applies_to_the_first_command() {
    for shift in [2 * HOUR, -2 * HOUR] {
        let (clocks, dir) = (Clocks::new(&[shift]), TempDir::new());
        let mut node = clocks.start(&dir, shift);
        clocks.set(0, 0);
        node.kill();
        node.restart();
        assert_time_is_correct(&node);
    }
}

#[test]
#[cfg_attr(not(target_env = "gnu"), ignore = "needs Linux with glibc: LD_PRELOAD")]
fn downtime_of_any_length_counts_against_ttls() {
    let (clocks, dir) = (Clocks::new(&[-5 * YEAR]), TempDir::new());
    let mut node = clocks.start(&dir, -5 * YEAR);
    query(&mut node.client(), &format!("SET kept 1 EX {}", 5 * YEAR + HOUR));
    node.kill();
    clocks.set(0, 0);
    // Has the effect of a reboot. Otherwise the monotonic clock would show the true downtime.
    std::fs::remove_file(dir.path().join("apply-position")).expect("remove file");
    node.restart();
    let mut client = node.client();
    assert_eq!(number(&mut client, "EXISTS lock"), 0);
    assert!((number(&mut client, "TTL kept") - HOUR).abs() < TOLERANCE);
}

#[test]
#[cfg_attr(not(target_env = "gnu"), ignore = "needs Linux with glibc: LD_PRELOAD")]
fn recovery_to_an_entry_before_a_step_does_not_count_the_step_as_downtime() {
    let (clocks, dir, output) = (Clocks::new(&[-8 * HOUR]), TempDir::new(), TempDir::new());
    let mut node = clocks.start(&dir, -8 * HOUR);
    let before = node.info("raft_applied_index").expect("INFO has the field");
    clocks.set(0, 0);
    wait_until_time_is_correct(&node);
    node.kill();
    let mut recover = steadfast(&["recover", "--accept-loss", "--to", &before]);
    let result = recover.arg("--dir").arg(dir.path()).arg("--output").arg(output.path()).output();
    assert!(result.as_ref().is_ok_and(|result| result.status.success()), "{result:?}");
    assert_time_is_correct(&Node::start(output.path(), &[]));
}

#[test]
#[cfg_attr(not(target_env = "gnu"), ignore = "needs Linux with glibc: LD_PRELOAD")]
fn pttl_never_exceeds_requested_ttl() {
    let dir = TempDir::new();
    assert_pttl_within_requested_ttl(&Node::start(dir.path(), &[]));
    Cluster::start(&[]).nodes.iter().for_each(assert_pttl_within_requested_ttl);
}

#[test]
#[cfg_attr(not(target_env = "gnu"), ignore = "needs Linux with glibc: LD_PRELOAD")]
fn a_majority_corrects_wall_time_against_its_leader() {
    let clocks = Clocks::new(&[2 * HOUR; 3]);
    let mut cluster = Cluster::start_in(|index| clocks.environment(index), &[]);
    take_lock(&cluster.nodes[0]);
    assert!(is_shifted_by(&mut cluster.nodes[0].client(), 2 * HOUR));
    let leader = cluster.leader();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    others.iter().for_each(|index| clocks.set(*index, 0));
    cluster.nodes.iter().for_each(wait_until_time_is_correct);
    cluster.nodes[leader].kill();
    others.iter().for_each(|index| assert_time_is_correct(&cluster.nodes[*index]));
}

#[test]
#[cfg_attr(not(target_env = "gnu"), ignore = "needs Linux with glibc: LD_PRELOAD")]
fn three_nodes_follow_clocks_that_were_set_back_during_a_restart() {
    let clocks = Clocks::new(&[2 * HOUR; 3]);
    let mut cluster = Cluster::start_in(|index| clocks.environment(index), &[]);
    cluster.nodes.iter().for_each(|node| assert!(is_shifted_by(&mut node.client(), 2 * HOUR)));
    take_lock(&cluster.nodes[0]);
    cluster.nodes.iter_mut().for_each(Node::kill);
    (0..3).for_each(|index| clocks.set(index, 0));
    cluster.nodes.iter_mut().for_each(Node::restart);
    cluster.nodes.iter().for_each(wait_until_time_is_correct);
}

/// Only the node with the wrong clock has the last write, so it must become the leader. After all
/// nodes restart, none of them still has the earlier log time to compare against.
#[test]
#[cfg_attr(not(target_env = "gnu"), ignore = "needs Linux with glibc: LD_PRELOAD")]
fn one_wrong_clock_does_not_expire_locks_after_full_restart() {
    let clocks = Clocks::new(&[0; 3]);
    let mut cluster = Cluster::start_in(|index| clocks.environment(index), &[]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    cluster.nodes[1].kill();
    take_lock(&cluster.nodes[0]);
    cluster.nodes.iter_mut().for_each(Node::kill);
    clocks.set(0, 100 * HOUR);
    cluster.nodes[..2].iter_mut().for_each(Node::restart);
    cluster.nodes[..2].iter().for_each(assert_time_is_correct);
}
