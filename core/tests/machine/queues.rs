//! `QUEUE`: what happens to pending jobs when clients and nodes fail, in a rollback and in a
//! backup. The commands themselves are tested in `scripts/list/queue.golden`.

use steadfast_core::base::stamp::Stamp;
use steadfast_core::commands::TABLE;
use steadfast_core::entry::{encode_register, encode_retire};
use steadfast_core::rdb::crc64;
use steadfast_core::snapshot::{DumpedPart, SnapshotDecoder};
use steadfast_core::state::pubsub::Subscriber;

use crate::two_gateways::{OTHER_NODE, TwoGateways, local, remote, served};
use crate::world::{Recorded, World, split_args};

/// Returns a cluster in which two clients of the other node hold the jobs `a` and `b`.
fn with_pending_jobs() -> TwoGateways {
    let mut cluster = TwoGateways::new();
    cluster.query("QUEUE SET q*");
    cluster.query("LPUSH q a b c");
    cluster.send(remote(2), "BRPOP q 0");
    cluster.send(remote(1), "BRPOP q 0");
    cluster
}

#[test]
fn a_disconnect_returns_only_the_job_of_that_client() {
    let mut cluster = with_pending_jobs();
    cluster.disconnect(local(1));
    cluster.disconnect(remote(1));
    assert_eq!(cluster.query("LRANGE q 0 -1"), "[c b]");
    assert_eq!(cluster.world.machine.memory_stats().pending_jobs, 1);
}

#[test]
fn the_jobs_of_a_failed_node_return_in_order_and_serve_waiters() {
    for op in [encode_register(OTHER_NODE, 2, ""), encode_retire(OTHER_NODE, 1)] {
        let mut cluster = with_pending_jobs();
        cluster.query("DEL q");
        cluster.send(local(1), "BRPOP q 0");
        assert_eq!(served(&cluster.entry(op)), ["[q a]"]);
        assert_eq!(cluster.query("LRANGE q 0 -1"), "[b]");
    }
}

#[test]
fn a_job_that_kills_every_worker_ends_in_the_dead_letter_list() {
    let mut cluster = TwoGateways::new();
    cluster.query("QUEUE SET q");
    cluster.query("LPUSH q poison next");
    for client in 1..=4 {
        assert_eq!(cluster.ask(local(client), "BRPOP q 0"), "[q poison]");
        cluster.disconnect(local(client));
    }
    assert_eq!(cluster.query("LRANGE q 0 -1"), "[next]");
    assert_eq!(cluster.query("LRANGE q:dead 0 -1"), "[poison]");
    let statistics = cluster.world.machine.statistics();
    assert_eq!((statistics.returned_jobs, statistics.dead_jobs), (3, 1));
}

#[test]
fn a_flush_resets_the_delivery_counts() {
    let mut cluster = with_pending_jobs();
    cluster.disconnect(remote(2));
    cluster.query("FLUSHDB");
    cluster.query("LPUSH q a");
    cluster.send(local(1), "BRPOP q 0");
    let deliveries = format!("{:?}), Int(1))", b"deliveries");
    assert!(cluster.query("QUEUE PENDING q").contains(&deliveries));
}

#[test]
fn a_rollback_restores_acknowledged_and_flushed_jobs() {
    let mut cluster = with_pending_jobs();
    for script in ["QUEUE\tACK;!budget", "FLUSHALL;!budget", "QUEUE\tACK;!panic"] {
        cluster.send(remote(1), &format!("EVAL {script} 0"));
        assert_eq!(cluster.world.machine.memory_stats().pending_jobs, 2);
    }
    cluster.send(remote(1), "EVAL QUEUE\tACK 0");
    assert_eq!(cluster.world.machine.memory_stats().pending_jobs, 1);
}

#[test]
fn pending_jobs_count_as_memory() {
    let mut cluster = TwoGateways::new();
    cluster.query("QUEUE SET q");
    cluster.query(&format!("LPUSH q {}", "x".repeat(100_000)));
    cluster.send(local(1), "BRPOP q 0");
    let pending = cluster.world.machine.stored_bytes();
    cluster.send(local(1), "QUEUE ACK");
    assert!(pending - cluster.world.machine.stored_bytes() > 100_000);
}

#[test]
fn recovery_into_a_new_cluster_returns_all_jobs() {
    let mut world = with_pending_jobs().world;
    world.machine.move_to_new_cluster(7, Stamp::default(), &mut Recorded::default());
    assert_eq!(world.read("LRANGE q 0 -1"), "[c b a]");
}

/// Converts a snapshot as a backup does, and restores its keys into a new state.
fn restored_backup(source: &World) -> World {
    let (mut decoder, mut keys) = (SnapshotDecoder::for_dump(), Vec::<(_, Vec<u8>)>::new());
    decoder.feed(&source.snapshot()).expect("the snapshot is valid");
    let mut stored_jobs = Vec::new();
    for dumped in decoder.dumped() {
        let mut extend = |bytes| keys.last_mut().expect("a part continues a key").1.extend(bytes);
        match dumped.part {
            DumpedPart::Job => stored_jobs.extend(dumped.payload),
            DumpedPart::Jobs(jobs) => jobs
                .into_iter()
                .for_each(|job| extend(stored_jobs[job.start as usize..job.end as usize].to_vec())),
            DumpedPart::Whole | DumpedPart::First => keys.push((dumped.key, dumped.payload)),
            _ => extend(dumped.payload),
        }
    }
    let mut target = World::new();
    for (key, mut payload) in keys {
        payload.extend(10_u16.to_le_bytes()); // the RDB version
        payload.extend(crc64(0, &payload).to_le_bytes());
        let restore = vec![b"RESTORE".to_vec(), key, b"0".to_vec(), payload];
        assert_eq!(target.run(0, &[restore]).replies(), ["Ok"]);
    }
    target
}

#[test]
fn a_backup_has_the_pending_jobs_in_their_queues() {
    let mut cluster = with_pending_jobs();
    let large = format!("RPUSH q:large left {}right", format!("{} ", "x".repeat(1000)).repeat(600));
    for line in ["RPUSH q:empty only", "RPUSH q:replaced job", "RPUSH q:expired job rest", &large] {
        cluster.query(line);
    }
    let pops =
        ["BRPOP q:empty", "BRPOP q:replaced", "BLPOP q:expired", "BLPOP q:large", "BRPOP q:large"];
    for (client, pop) in (1..).zip(pops) {
        cluster.send(local(client), &format!("{pop} 0"));
    }
    cluster.query("SET q:replaced text");
    cluster.query("PEXPIRE q:expired 1");
    cluster.advance(1);
    let mut backup = restored_backup(&cluster.world);
    assert_eq!(backup.read("LRANGE q 0 -1"), "[c b a]");
    assert_eq!(backup.read("LRANGE q:empty 0 -1"), "[only]");
    assert_eq!(backup.read("LRANGE q:expired 0 -1"), "[job]");
    assert_eq!(backup.read("GET q:replaced"), "text");
    let renamed = backup.read("KEYS q:replaced:pending:*").replace(['[', ']'], "");
    assert_eq!(backup.read(&format!("LRANGE {renamed} 0 -1")), "[job]");
    let ends = ["LLEN q:large", "LPOP q:large", "RPOP q:large"].map(split_args);
    assert_eq!(backup.run(0, &ends).replies(), [":602", "left", "right"]);
}

#[test]
fn a_backup_does_not_hold_the_pending_jobs_in_memory() {
    let mut cluster = TwoGateways::new();
    cluster.query("QUEUE SET q");
    for client in 1..=40 {
        cluster.query(&format!("LPUSH q {}", "x".repeat(100_000)));
        cluster.send(local(client), "BRPOP q 0");
    }
    let (snapshot, mut decoder) = (cluster.world.snapshot(), SnapshotDecoder::for_dump());
    let ((), peak) = crate::allocations::peak_of(|| {
        for chunk in snapshot.chunks(64 << 10) {
            decoder.feed(chunk).expect("the snapshot is valid");
            drop(decoder.dumped());
        }
    });
    assert!(decoder.is_complete() && peak < snapshot.len() as u64 / 4, "{peak}");
}

#[test]
fn the_number_of_rules_is_limited() {
    let mut world = World::new();
    (0..64).for_each(|number| assert_eq!(world.query(&format!("QUEUE SET q{number}")), "Ok"));
    assert!(world.query("QUEUE SET another").starts_with("-ERR there are already 64"));
    assert_eq!(world.query("QUEUE SET q0 RETRIES 1"), "Ok");
}

#[test]
fn a_fenced_pop_holds_its_job_unless_it_is_in_a_script_or_transaction() {
    let mut cluster = TwoGateways::new();
    cluster.query("QUEUE SET q");
    cluster.query("LPUSH q a b c d");
    let fenced = format!("FENCED lock {}", &cluster.query("BSETNX lock me 1000 0")[1..]);
    let pop = format!("{fenced} BRPOP q 0");
    assert_eq!([(); 2].map(|()| cluster.ask(local(1), &pop)), ["[q a]", "[q b]"]);
    assert_eq!(cluster.exec(local(1), &[], &[&pop]), "[[q c]]");
    assert_eq!(cluster.ask(local(1), &format!("{fenced} EVAL BRPOP\tq\t0 0")), "[q d]");
    cluster.disconnect(local(1));
    assert_eq!(cluster.query("LRANGE q 0 -1"), "[b]");
}

#[test]
fn acknowledgments_and_releases_are_recognized() {
    let mut cluster = with_pending_jobs();
    let token = "5f".repeat(16);
    for line in
        ["SET lock me NX", &format!("HSET reentrant {token} 1 count 1"), "EXPIRE reentrant 30"]
    {
        cluster.query(line);
    }
    let is_release = |client, line: &str| {
        let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let spec = TABLE.resolve(&argv).expect("the command exists");
        cluster.world.machine.is_release((Subscriber { node: OTHER_NODE, client }, 0), spec, &argv)
    };
    assert!(is_release(1, &format!("EVAL x 1 reentrant {token}")));
    assert!(!is_release(1, "EVAL x 1 reentrant count"));
    for line in ["QUEUE ACK", "BRPOP q 0", "XACK s g 1", "DELIFEQ k v", "EVALSHA x 1 lock me"] {
        assert!(is_release(1, line), "{line}");
    }
    for line in ["BRPOP q 0", "SET lock me", "EVAL x 1 lock other", "EVAL x 0", "EVAL x 9 lock me"]
    {
        assert!(!is_release(3, line), "{line}");
    }
}
