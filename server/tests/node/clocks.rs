//! Nodes whose wall clocks are wrong and then corrected. A preloaded library shifts the clock, so these tests fail on a static build.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::harness::{Client, Node, TempDir, said, steadfast, wait_for};
use crate::three_nodes::Cluster;

const HOUR: i64 = 3600;
const YEAR: i64 = 365 * 24 * HOUR;
/// How many seconds a comparison of times allows for a slow machine. The clocks are shifted by far more.
const TOLERANCE: i64 = 300;

/// The wall clocks of up to three nodes.
struct Clocks(TempDir);

impl Clocks {
    /// Clocks that are so many seconds ahead.
    fn new(shifts: &[i64]) -> Self {
        let clocks = Self(TempDir::new());
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/node/shifted_clock.c");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o"]).arg(clocks.0.path().join("clock.so")).arg(source);
        assert!(compiler.status().expect("there is a C compiler").success());
        shifts.iter().enumerate().for_each(|(at, seconds)| clocks.set(at, *seconds));
        clocks
    }

    #[allow(clippy::host_endian_bytes)] // `shifted_clock.c` reads a native integer
    fn set(&self, at: usize, seconds: i64) {
        let path = self.0.path().join(at.to_string());
        let file = File::options().write(true).create(true).truncate(false).open(path);
        file.and_then(|file| file.write_all_at(&seconds.to_ne_bytes(), 0)).expect("there is room");
    }

    fn environment(&self, at: usize) -> Vec<(&'static str, PathBuf)> {
        let dir = self.0.path();
        vec![("LD_PRELOAD", dir.join("clock.so")), ("CLOCK_SHIFT", dir.join(at.to_string()))]
    }

    /// Starts a single node, and takes a lock for an hour.
    fn start(&self, dir: &TempDir, shift: i64) -> Node {
        let node = Node::start_in(self.environment(0), dir.path(), &[]);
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
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_millis() as i64
}

/// The first number in the reply to a command.
fn number(client: &mut Client, line: &str) -> i64 {
    let reply = said(client, line);
    let first = reply.trim_start_matches('[').split([' ', ']']).next();
    first.and_then(|first| first.parse().ok()).unwrap_or_else(|| panic!("{line}: {reply}"))
}

fn is_shifted_by(client: &mut Client, seconds: i64) -> bool {
    (number(client, "TIME") - real_ms() / 1000 - seconds).abs() < TOLERANCE
}

fn take_lock(node: &Node) {
    assert_eq!(said(&mut node.client(), "SET lock 1 NX EX 3600"), "OK");
}

/// Checks that the lock has kept its TTL, and that the node takes and returns dates in real time.
fn assert_right(node: &Node) {
    let client = &mut node.client();
    let left = number(client, "TTL lock");
    assert!((HOUR - TOLERANCE..=HOUR).contains(&left), "the lock has {left} s left");
    assert!(is_shifted_by(client, 0));
    let at = real_ms() / 1000 + 2 * HOUR;
    assert_eq!(said(client, &format!("SET token 1 EXAT {at}")), "OK");
    assert!((number(client, "TTL token") - 2 * HOUR).abs() < TOLERANCE);
    assert_eq!(number(client, "EXPIRETIME token"), at);
    for script in ["return(redis.call('TIME'))", "return(redis.call('LASTSAVE'))"] {
        assert!((number(client, &format!("EVAL {script} 0")) - real_ms() / 1000).abs() < TOLERANCE);
    }
    client.refused(&["AUTH", "nobody", "secret"]);
    let log = said(client, "ACL LOG 1");
    let updated =
        log.trim_end_matches(']').rsplit(' ').next().and_then(|ms| ms.parse::<i64>().ok());
    assert!(updated.is_some_and(|ms| (ms - real_ms()).abs() < 1000 * TOLERANCE), "{log}");
}

fn wait_until_right(node: &Node) {
    let mut client = node.client();
    wait_for("wall time steps", || is_shifted_by(&mut client, 0).then_some(()));
    assert_right(node);
}

fn assert_pttl_is_at_most_what_was_asked_for(node: &Node) {
    let mut client = node.client();
    for _ in 0..100 {
        said(&mut client, &format!("SET key 1 PXAT {}", real_ms() + 600_000));
        let left = number(&mut client, "PTTL key");
        assert!((0..=600_000).contains(&left), "{left}");
    }
}

#[test]
fn wall_time_follows_a_corrected_clock_and_survives_restarts() {
    for shift in [-8 * HOUR, 2 * HOUR] {
        let (clocks, dir) = (Clocks::new(&[shift]), TempDir::new());
        let mut node = clocks.start(&dir, shift);
        clocks.set(0, 0);
        wait_until_right(&node);
        assert_pttl_is_at_most_what_was_asked_for(&node);
        // The offset is read from the log first, and then from a snapshot.
        for _ in 0..2 {
            let deadline = said(&mut node.client(), "PEXPIRETIME lock");
            node.kill();
            node.restart();
            assert_right(&node);
            assert_eq!(said(&mut node.client(), "PEXPIRETIME lock"), deadline);
            assert_eq!(said(&mut node.client(), "SAVE"), "OK");
        }
    }
}

#[test]
fn a_clock_that_was_set_back_during_a_restart_counts_from_the_first_command() {
    let (clocks, dir) = (Clocks::new(&[2 * HOUR]), TempDir::new());
    let mut node = clocks.start(&dir, 2 * HOUR);
    node.kill();
    clocks.set(0, 0);
    node.restart();
    assert_right(&node);
}

#[test]
fn downtime_counts_by_the_wall_clock_however_old_the_volume_is() {
    let (clocks, dir) = (Clocks::new(&[-5 * YEAR]), TempDir::new());
    let mut node = clocks.start(&dir, -5 * YEAR);
    said(&mut node.client(), &format!("SET kept 1 EX {}", 5 * YEAR + HOUR));
    node.kill();
    clocks.set(0, 0);
    node.restart();
    let mut client = node.client();
    assert_eq!(number(&mut client, "EXISTS lock"), 0);
    assert!((number(&mut client, "TTL kept") - HOUR).abs() < TOLERANCE);
}

#[test]
fn recovery_to_an_entry_before_a_step_does_not_count_the_step_as_downtime() {
    let (clocks, dir, output) = (Clocks::new(&[-8 * HOUR]), TempDir::new(), TempDir::new());
    let mut node = clocks.start(&dir, -8 * HOUR);
    let before = node.info("raft_applied_index").expect("it serves");
    clocks.set(0, 0);
    wait_until_right(&node);
    node.kill();
    let mut recover = steadfast(&["recover", "--accept-loss", "--to", &before]);
    let ran = recover.arg("--dir").arg(dir.path()).arg("--output").arg(output.path()).output();
    assert!(ran.as_ref().is_ok_and(|ran| ran.status.success()), "{ran:?}");
    assert_right(&Node::start(output.path(), &[]));
}

#[test]
fn pttl_never_exceeds_what_was_asked_for() {
    let dir = TempDir::new();
    assert_pttl_is_at_most_what_was_asked_for(&Node::start(dir.path(), &[]));
    Cluster::start(&[]).nodes.iter().for_each(assert_pttl_is_at_most_what_was_asked_for);
}

#[test]
fn a_majority_corrects_wall_time_against_its_leader() {
    let clocks = Clocks::new(&[2 * HOUR; 3]);
    let mut cluster = Cluster::start_in(|at| clocks.environment(at), &[]);
    take_lock(&cluster.nodes[0]);
    assert!(is_shifted_by(&mut cluster.nodes[0].client(), 2 * HOUR));
    let leader = cluster.leader();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    others.iter().for_each(|at| clocks.set(*at, 0));
    cluster.nodes.iter().for_each(wait_until_right);
    cluster.nodes[leader].kill();
    others.iter().for_each(|at| assert_right(&cluster.nodes[*at]));
}

#[test]
fn three_nodes_follow_clocks_that_were_set_back_during_a_restart() {
    let clocks = Clocks::new(&[2 * HOUR; 3]);
    let mut cluster = Cluster::start_in(|at| clocks.environment(at), &[]);
    cluster.nodes.iter().for_each(|node| assert!(is_shifted_by(&mut node.client(), 2 * HOUR)));
    take_lock(&cluster.nodes[0]);
    cluster.nodes.iter_mut().for_each(Node::kill);
    (0..3).for_each(|at| clocks.set(at, 0));
    cluster.nodes.iter_mut().for_each(Node::restart);
    cluster.nodes.iter().for_each(wait_until_right);
}

/// Only the node with the wrong clock has the last write, so it must lead, and no node remembers log time.
#[test]
fn one_wrong_clock_does_not_end_locks_after_all_nodes_were_down() {
    let clocks = Clocks::new(&[0; 3]);
    let mut cluster = Cluster::start_in(|at| clocks.environment(at), &[]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    cluster.nodes[1].kill();
    take_lock(&cluster.nodes[0]);
    cluster.nodes.iter_mut().for_each(Node::kill);
    clocks.set(0, 100 * HOUR);
    cluster.nodes[..2].iter_mut().for_each(Node::restart);
    cluster.nodes[..2].iter().for_each(assert_right);
}
