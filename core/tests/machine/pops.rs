//! A blocking pop is final only when its gateway has reported that the reply was sent.

use steadfast_core::entry::{encode_register, encode_retire};
use steadfast_core::machine::REPORT_WAIT_MS;
use steadfast_core::machine::control::{Control, PopReport};

use crate::level_2::before_upgrade;
use crate::two_gateways::{OTHER_NODE, TwoGateways, code, local, remote, served};
use crate::world::{Recorded, split_args};

const SET_ASIDE: &str = "LRANGE q:steadfast:unconfirmed 0 -1";

/// Reports the sent, the unsent and the unknown pops of the local gateway.
pub fn report(cluster: &mut TwoGateways, pops: [&[u64]; 3]) -> Recorded {
    let [sent, unsent, unknown] = pops.map(<[u64]>::to_vec);
    cluster.control(&Control::ReportPops(PopReport { incarnation: 1, sent, unsent, unknown }))
}

fn pop(cluster: &mut TwoGateways, line: &str) -> u64 {
    cluster.send(local(1), line).pops[0]
}

fn with_jobs() -> TwoGateways {
    let mut cluster = TwoGateways::new();
    cluster.query("RPUSH q a b c d e");
    cluster
}

#[test]
fn report_decides_where_a_job_ends() {
    let mut cluster = with_jobs();
    let [sent, unsent, unknown] = [(); 3].map(|()| pop(&mut cluster, "BRPOP q 0"));
    assert_eq!(cluster.query("KEYS *"), "[q]");
    for _ in 0..2 {
        report(&mut cluster, [&[sent], &[unsent], &[unknown]]);
        assert_eq!([cluster.query("LRANGE q 0 -1"), cluster.query(SET_ASIDE)], ["[a b d]", "[c]"]);
    }
    report(&mut cluster, [&[], &[sent, unknown], &[]]);
    assert_eq!(cluster.query("LLEN q"), ":3");
    let machine = &cluster.world.machine;
    assert_eq!((machine.memory_stats().unconfirmed_pops, machine.set_aside_jobs()), (0, 1));
}

#[test]
fn unsent_jobs_regain_their_places() {
    let mut cluster = with_jobs();
    let lines = ["BLPOP q 0", "BLMPOP 0 1 q RIGHT COUNT 2", "BLPOP other q 0", "BRPOP q 0"];
    let pops = lines.map(|line| pop(&mut cluster, line));
    report(&mut cluster, [&[], &pops, &[]]);
    assert_eq!(cluster.query("LRANGE q 0 -1"), "[a b c d e]");
}

#[test]
fn unsent_job_goes_to_the_next_waiter() {
    let mut cluster = TwoGateways::new();
    cluster.send(local(1), "BRPOP q 0");
    cluster.send(local(2), "BRPOP q 0");
    let first = cluster.send(local(3), "LPUSH q job").pops;
    cluster.disconnect(local(1));
    assert_eq!(served(&report(&mut cluster, [&[], &first, &[]])), ["[q job]"]);
}

#[test]
fn unsent_job_keeps_the_deadline_of_its_list() {
    for (elapsed_ms, ttl) in [(400, ":600"), (1000, ":-2")] {
        let mut cluster = with_jobs();
        cluster.query("PEXPIRE q 1000");
        let all = pop(&mut cluster, "BLMPOP 0 1 q LEFT COUNT 5");
        cluster.advance(elapsed_ms);
        report(&mut cluster, [&[], &[all], &[]]);
        assert_eq!(cluster.query("PTTL q"), ttl);
    }
}

#[test]
fn unsent_job_is_set_aside_if_its_key_has_another_type() {
    let mut cluster = with_jobs();
    let unsent = pop(&mut cluster, "BRPOP q 0");
    cluster.query("SET q text");
    report(&mut cluster, [&[], &[unsent], &[]]);
    assert_eq!([cluster.query("GET q"), cluster.query(SET_ASIDE)], ["text", "[e]"]);
}

#[test]
fn job_waits_while_the_reserved_name_has_another_type() {
    let mut cluster = with_jobs();
    let unknown = pop(&mut cluster, "BRPOP q 0");
    cluster.query("SET q:steadfast:unconfirmed text");
    report(&mut cluster, [&[], &[], &[unknown]]);
    report(&mut cluster, [&[unknown], &[], &[]]);
    cluster.query("DEL q:steadfast:unconfirmed");
    cluster.advance(REPORT_WAIT_MS);
    assert_eq!(cluster.query(SET_ASIDE), "[e]");
}

#[test]
fn set_aside_jobs_last_as_long_as_their_queue() {
    let mut cluster = with_jobs();
    for (change, ttl) in
        [("PEXPIRE q 900", ":900"), ("PEXPIRE q 500", ":900"), ("PERSIST q", ":-1")]
    {
        cluster.query(change);
        let unknown = pop(&mut cluster, "BRPOP q 0");
        report(&mut cluster, [&[], &[], &[unknown]]);
        assert_eq!(cluster.query("PTTL q:steadfast:unconfirmed"), ttl);
    }
}

#[test]
fn flush_deletes_unconfirmed_jobs() {
    let mut cluster = with_jobs();
    let unsent = pop(&mut cluster, "BRPOP q 0");
    cluster.query("EVAL FLUSHALL;!budget 0");
    assert_eq!(cluster.world.machine.memory_stats().unconfirmed_pops, 1);
    cluster.query("FLUSHDB");
    report(&mut cluster, [&[], &[unsent], &[]]);
    assert_eq!(cluster.query("DBSIZE"), ":0");
}

#[test]
fn other_pops_are_final() {
    let mut cluster = with_jobs();
    cluster.exec(local(1), &[], &["BRPOP q 0"]);
    for line in ["EVAL BRPOP\tq\t0 0", "RPOP q", "BLMOVE q next LEFT LEFT 0"] {
        cluster.query(line);
    }
    assert_eq!(cluster.query("LLEN q"), ":1");
    assert_eq!(cluster.world.machine.memory_stats().unconfirmed_pops, 0);
    let mut old = before_upgrade();
    old.query("RPUSH q a");
    assert_eq!(old.run(0, &[split_args("BRPOP q 0")]).pops.len(), 0);
}

#[test]
fn jobs_of_a_silent_node_are_set_aside_and_never_requeued() {
    for departure in [encode_register(OTHER_NODE, 2, ""), encode_retire(OTHER_NODE, 1)] {
        let mut cluster = with_jobs();
        cluster.send(remote(1), "BRPOP q 0");
        cluster.send(remote(2), "BRPOP q 0");
        cluster.disconnect(remote(1));
        cluster.advance(10 * REPORT_WAIT_MS);
        cluster.entry(departure);
        cluster.advance(REPORT_WAIT_MS - 1);
        assert_eq!(cluster.query("KEYS *"), "[q]");
        cluster.advance(1);
        assert_eq!(
            [cluster.query("LRANGE q 0 -1"), cluster.query(SET_ASIDE)],
            ["[a b c]", "[d e]"]
        );
    }
}

#[test]
fn recovery_sets_unconfirmed_jobs_aside() {
    let mut cluster = with_jobs();
    pop(&mut cluster, "BLPOP q 0");
    cluster.recover();
    assert_eq!([cluster.query("LRANGE q 0 -1"), cluster.query(SET_ASIDE)], ["[b c d e]", "[a]"]);
}

#[test]
fn repeated_reply_is_never_followed_by_a_second_delivery() {
    let worker = |client| local(client).once("worker", 1);
    for (is_retried_first, left) in [(true, ":4"), (false, ":5")] {
        let mut cluster = with_jobs();
        let unsent = cluster.send(worker(1), "BRPOP q 0").pops;
        if is_retried_first {
            assert_eq!(cluster.ask(worker(2), "BRPOP q 0"), "[q e]");
        }
        report(&mut cluster, [&[], &unsent, &[]]);
        assert_eq!(cluster.query("LLEN q"), left);
        assert_eq!(cluster.ask(worker(3), "BRPOP q 0"), "[q e]");
        assert_eq!(cluster.query("LLEN q"), ":4");
    }
}

#[test]
fn unsent_pending_job_counts_no_delivery() {
    for (is_sent, list) in [(true, "[q:dead]"), (false, "[q]")] {
        let mut cluster = TwoGateways::new();
        cluster.query("QUEUE SET q RETRIES 0");
        cluster.query("LPUSH q job");
        let pops = [pop(&mut cluster, "BRPOP q 0")];
        report(&mut cluster, if is_sent { [&pops, &[], &[]] } else { [&[], &pops, &[]] });
        cluster.disconnect(local(1));
        assert_eq!(cluster.query("KEYS *"), list);
    }
}

#[test]
fn full_memory_refuses_neither_a_pop_nor_its_return() {
    let mut cluster = TwoGateways::new();
    cluster.query(&format!("RPUSH q first {}", "x".repeat(200_000)));
    cluster.query("CONFIG SET maxmemory 100000");
    assert_eq!(code(&cluster.query("RPUSH q more")), "-OOM");
    let unsent = pop(&mut cluster, "BRPOP q 0");
    assert!(cluster.world.machine.stored_bytes() > 200_000, "the job still counts");
    report(&mut cluster, [&[], &[unsent], &[]]);
    assert_eq!(cluster.query("LLEN q"), ":2");
}

#[test]
fn list_of_set_aside_jobs_is_bounded_and_never_evicted() {
    let mut cluster = TwoGateways::new();
    cluster.query("CONFIG SET maxmemory 400000 maxmemory-policy allkeys-lru evict-protect no");
    for number in 0..5 {
        cluster.query(&format!("LPUSH q {number}{}", "x".repeat(40_000)));
        let unknown = pop(&mut cluster, "BRPOP q 0");
        report(&mut cluster, [&[], &[], &[unknown]]);
    }
    (0..60).for_each(|it| drop(cluster.query(&format!("SET cache:{it} {}", "v".repeat(20_000)))));
    assert!(cluster.query(SET_ASIDE).starts_with("[4"), "the newest jobs stay");
    assert_eq!(cluster.world.machine.statistics().dropped_jobs, 3);
    cluster.query("LMOVE q:steadfast:unconfirmed q RIGHT RIGHT");
    cluster.query("SWAPDB 0 3");
    assert_eq!(cluster.world.machine.set_aside_jobs(), 1);
}
