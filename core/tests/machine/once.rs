//! `ONCE`: a request runs at most once, and every attempt gets the same reply.

use steadfast_core::entry::{encode_register, encode_retire, encode_unreachable};

use crate::two_gateways::{OTHER_NODE, Sender, TwoGateways, code, local, remote, served};

#[test]
fn a_retry_through_another_node_gets_the_recorded_reply() {
    let mut cluster = TwoGateways::new();
    cluster.send(remote(1).once("s", 1), "INCR n");
    cluster.entry(encode_register(OTHER_NODE, 2, ""));
    cluster.query("INCRBY n 10");
    cluster.query("FLUSHALL");
    assert_eq!(cluster.ask(local(1).once("s", 1), "INCR n"), ":1");
    assert_eq!(cluster.query("EXISTS n"), ":0");
    assert_eq!(cluster.ask(local(1).once("s", 5), "INCR n"), ":1");
    for (number, line) in [(4, "INCR n"), (5, "INCR other"), (5, "DECR n")] {
        assert_eq!(code(&cluster.ask(local(1).once("s", number), line)), "-ERR");
    }
    assert_eq!(cluster.query("MGET n other"), "[1 Nil]");
    assert_eq!(cluster.world.machine.statistics().once_retries, 1);
}

/// A delayed attempt must not succeed after the client has been told that the request failed.
#[test]
fn errors_and_no_ops_are_recorded() {
    let mut cluster = TwoGateways::new();
    cluster.query("SET key text");
    let error = cluster.ask(local(1).once("a", 1), "INCR key");
    assert_eq!(cluster.ask(local(2).once("b", 1), "SET key mine NX"), "Nil");
    cluster.query("DEL key");
    assert_eq!(cluster.ask(local(1).once("a", 1), "INCR key"), error);
    assert_eq!(cluster.ask(local(2).once("b", 1), "SET key mine NX"), "Nil");
    assert_eq!(cluster.query("EXISTS key"), ":0");
}

#[test]
fn a_retry_gets_its_reply_when_memory_is_full() {
    let mut cluster = TwoGateways::new();
    cluster.send(remote(1).once("s", 1), "INCR n");
    cluster.query("CONFIG SET maxmemory 1");
    assert_eq!(cluster.ask(local(1).once("s", 1), "INCR n"), ":1");
    assert_eq!(code(&cluster.ask(local(1).once("s", 2), "INCR n")), "-OOM");
}

/// Every replica runs the reads, and the record is consulted before the watches.
#[test]
fn a_transaction_is_recorded_with_its_reads() {
    let mut cluster = TwoGateways::new();
    let (watched, lines) = ([cluster.world.watch("n")], ["INCR n", "GET n", "OBJECT IDLETIME n"]);
    cluster.exec(remote(1).once("s", 1), &watched, &lines);
    cluster.query("SET n 50");
    assert_eq!(cluster.exec(local(1).once("s", 1), &watched, &lines), "[:1 1 :0]");
    assert_eq!(cluster.exec(local(1).once("s", 1), &[], &lines), "[:1 1 :0]");
    assert_eq!(cluster.exec(local(1).once("s", 2), &watched, &lines), "NilArray");
    assert_eq!(cluster.exec(local(1).once("s", 2), &[], &lines), "NilArray");
}

#[test]
fn each_user_has_its_own_sessions() {
    let mut cluster = TwoGateways::new();
    assert_eq!(cluster.query("ACL SETUSER allchannels ann on ~* +@all"), "Ok");
    let ann = Sender { user: Some("ann"), ..local(2) };
    assert_eq!(cluster.ask(local(1).once("s", 1), "INCR n"), ":1");
    assert_eq!(code(&cluster.ask(ann.once("s", 1), "ONCE")), "-CANCELLED");
    assert_eq!(cluster.ask(ann.once("s", 2), "INCR n"), ":2");
    assert_eq!(cluster.ask(local(1).once("s", 1), "INCR n"), ":1");
    cluster.query("ACL DELUSER ann");
    cluster.query("ACL SETUSER allchannels ann on ~* +@all");
    assert_eq!(code(&cluster.ask(ann.once("s", 2), "INCR n")), "-NOREPLY");
    assert_eq!(cluster.ask(local(1).once("s", 1), "INCR n"), ":1");
}

#[test]
fn replies_are_erased_only_if_their_user_loses_a_permission() {
    let rules = "on ~k ~q +@write -del +get (~other +get)";
    let rules = rules.replace("~other ", "~other\t");
    let again = format!("reset {rules} >new");
    let kept = ["resetpass >new", "~more", "allkeys", "+del", "+@read", "+@all", "(+set)", &again];
    let lost =
        ["resetkeys ~q", "resetkeys %W~k ~q", "-getdel", "-@string", "clearselectors", "reset"];
    for change in kept.iter().chain(&lost) {
        let (mut cluster, ann) = (TwoGateways::new(), Sender { user: Some("ann"), ..local(2) });
        cluster.exec(local(1), &[], &["SET k value", "QUEUE SET q", "LPUSH q job"]);
        assert_eq!(cluster.query(&format!("ACL SETUSER allchannels ann {rules}")), "Ok");
        assert_eq!(cluster.ask(ann.once("a", 1), "GETDEL k"), "value");
        assert_eq!(cluster.ask(ann.once("b", 1), "BRPOP q 0"), "[q job]");
        assert_eq!(cluster.query(&format!("ACL SETUSER allchannels ann {change}")), "Ok");
        for (session, line, reply) in
            [("a", "ONCE", "value"), ("a", "GETDEL k", "value"), ("b", "ONCE", "[q")]
        {
            let expected = if lost.contains(change) { "-NOREPLY" } else { reply };
            assert_eq!(code(&cluster.ask(ann.once(session, 1), line)), expected, "{change}");
        }
    }
}

#[test]
fn one_user_cannot_take_all_sessions() {
    let mut cluster = TwoGateways::new();
    cluster.set_capacity(131_072);
    cluster.query(&format!("SET k {}", "x".repeat(120)));
    // The second round stores the longest replies that are always kept.
    for (number, line) in [(1, "DEL n"), (2, "GETEX k PERSIST")] {
        let names = "a b c d e f g h i j k l m n o p q r s t u v w x y z".split(' ');
        let replies: Vec<_> =
            names.map(|it| cluster.ask(local(1).once(it, number), line)).collect();
        assert_eq!(code(&replies[25]), "-TRYAGAIN");
    }
    for user in ["ann", "bob"] {
        cluster.query(&format!("ACL SETUSER allchannels {user} on ~* +@all"));
        let sender = Sender { user: Some(user), ..local(2) };
        assert_eq!(cluster.ask(sender.once("s", 1), "DEL n"), ":0");
    }
}

/// The retry must not get a job that another worker gets too.
#[test]
fn a_retried_pop_takes_over_its_pending_job_or_runs_again() {
    let mut cluster = TwoGateways::new();
    cluster.query("QUEUE SET q");
    cluster.send(remote(1).once("s", 1), "BRPOP q 0");
    cluster.query("LPUSH q a b c");
    assert_eq!(cluster.ask(local(1).once("s", 1), "BRPOP q 0"), "[q a]");
    cluster.disconnect(remote(1));
    assert_eq!(cluster.ask(local(1).once("s", 1), "BRPOP q 0"), "[q a]");
    assert_eq!(cluster.ask(local(1).once("s", 2), "BRPOP q 0"), "[q b]");
    cluster.disconnect(local(1));
    assert_eq!(cluster.ask(local(2), "BRPOP q 0"), "[q b]");
    assert_eq!(cluster.ask(local(3).once("s", 2), "BRPOP q 0"), "[q c]");
    assert_eq!(cluster.ask(local(3).once("s", 3), "INCR n"), ":1");
    assert_eq!(cluster.ask(local(4).once("s", 3), "INCR n"), ":1");
    assert_eq!(cluster.ask(local(3), "QUEUE ACK"), ":1");
    assert_eq!(cluster.query("EXISTS q"), ":0");
}

#[test]
fn a_pop_is_final_once_its_job_is_acknowledged_and_undone_otherwise() {
    let ends = [
        (1, "QUEUE ACK", "-NOREPLY"),
        (1, "BRPOP q 0", "-NOREPLY"),
        (2, "FLUSHALL", "-CANCELLED"),
        (2, "PING", "-CANCELLED"), // the job returns when its client disconnects
    ];
    for (client, end, expected) in ends {
        let mut cluster = TwoGateways::new();
        cluster.exec(local(9), &[], &["QUEUE SET q", "LPUSH q a b c"]);
        cluster.send(remote(1).once("s", 1), "BRPOP q 1");
        assert_eq!(cluster.ask(local(1).once("s", 1), "BRPOP q 1"), "[q a]");
        cluster.send(local(client), end);
        cluster.disconnect(local(1));
        let queue = cluster.query("LRANGE q 0 -1");
        for line in ["ONCE", "BRPOP q 1"] {
            assert_eq!(code(&cluster.ask(local(3).once("s", 1), line)), expected, "{end}, {line}");
        }
        assert_eq!(cluster.query("LRANGE q 0 -1"), queue, "{end}");
    }
}

#[test]
fn settling_returns_the_reply_or_stops_a_delayed_attempt() {
    let mut cluster = TwoGateways::new();
    cluster.send(remote(1).once("s", 1), "INCR n");
    assert_eq!(cluster.ask(local(1).once("s", 1), "ONCE"), ":1");
    assert_eq!(code(&cluster.ask(local(1).once("s", 2), "ONCE")), "-CANCELLED");
    assert_eq!(code(&cluster.ask(local(2).once("s", 2), "INCR n")), "-CANCELLED");
    assert_eq!(cluster.query("GET n"), "1");
}

#[test]
fn a_session_expires_after_its_last_use() {
    let mut cluster = TwoGateways::new();
    let empty = cluster.world.machine.stored_bytes();
    cluster.query("CONFIG SET once-window 10");
    cluster.send(local(1).once("s", 1), "DEL n");
    cluster.advance(9_999);
    cluster.send(local(1).once("s", 1), "DEL n");
    let deadline = cluster.world.machine.next_deadline().expect("the session has a deadline");
    assert_eq!(deadline.0, cluster.world.now + 10_000);
    cluster.advance(9_999);
    assert!(cluster.world.machine.stored_bytes() > empty);
    cluster.advance(1);
    assert_eq!(cluster.world.machine.stored_bytes(), empty);
}

#[test]
fn a_large_reply_is_discarded_but_the_request_does_not_run_again() {
    let mut cluster = TwoGateways::new();
    cluster.query(&format!("RPUSH list {} next", "x".repeat(70_000)));
    assert!(cluster.ask(local(1).once("s", 1), "LPOP list").contains("70000 bytes"));
    assert_eq!(code(&cluster.ask(local(1).once("s", 1), "LPOP list")), "-NOREPLY");
    assert_eq!(cluster.query("LLEN list"), ":1");
}

/// With a capacity of 64 KiB, the sessions may use 4 KiB.
#[test]
fn new_sessions_are_rejected_when_their_memory_is_full() {
    let mut cluster = TwoGateways::new();
    cluster.set_capacity(65_536);
    let names = "a b c d e f g h i j k l m n o p q r s t".split(' ');
    let replies: Vec<_> = names.map(|it| cluster.ask(local(1).once(it, 1), "DEL n")).collect();
    let admitted = replies.iter().take_while(|reply| *reply == ":0").count();
    assert!((5..15).contains(&admitted), "{replies:?}");
    assert!(replies[admitted..].iter().all(|reply| code(reply) == "-TRYAGAIN"));
    assert_eq!(cluster.ask(local(1).once("a", 2), "DEL n"), ":0");
    assert_eq!(cluster.ask(local(1).once("a", 2), "DEL n"), ":0");
    // Small replies and the start of an error still fit.
    let line = format!("NOSUCH {}", "x".repeat(200));
    let error = cluster.ask(local(1).once("a", 3), &line);
    assert_eq!(cluster.ask(local(1).once("a", 3), &line), error[..129]);
    let reply = cluster.exec(local(1).once("a", 4), &[], &["DEL n"; 20]);
    assert_eq!(cluster.ask(local(1).once("a", 4), "ONCE"), reply);
    cluster.advance(300_000);
    assert_eq!(cluster.ask(local(1).once("t", 1), "DEL n"), ":0");
}

#[test]
fn a_retry_takes_over_a_blocked_request_and_keeps_its_place() {
    let mut cluster = TwoGateways::new();
    cluster.send(remote(1).once("s", 1), "BLPOP q 0");
    cluster.send(local(2), "BLPOP q 0");
    cluster.advance(1_000_000); // a blocked request keeps its session
    assert_eq!(cluster.send(local(1).once("s", 1), "BLPOP q 0").blocked.len(), 1);
    let recorded = cluster.send(local(3).once("s", 1), "BLPOP q 0");
    assert_eq!(code(&served(&recorded).concat()), "-UNKNOWN");
    cluster.disconnect(remote(1));
    cluster.disconnect(local(1));
    assert_eq!(cluster.send(local(4), "RPUSH q a").served, {
        let (sequence, position) = recorded.blocked[0];
        [(sequence, position, "[q a]".to_owned())]
    });
    assert_eq!(cluster.ask(local(5).once("s", 1), "BLPOP q 0"), "[q a]");
    assert_eq!(cluster.world.machine.waiter_count(), 1);
}

#[test]
fn a_retry_gets_the_element_that_its_unreachable_node_was_denied() {
    let mut cluster = TwoGateways::new();
    cluster.send(remote(1).once("s", 1), "BLPOP q 0");
    cluster.entry(encode_unreachable(OTHER_NODE, 1, true));
    cluster.query("RPUSH q a");
    assert_eq!(served(&cluster.send(local(1).once("s", 1), "BLPOP q 0")), ["[q a]"]);
}

#[test]
fn a_blocked_request_runs_again_only_if_it_ended_without_a_reply() {
    let mut cluster = TwoGateways::new();
    cluster.send(remote(1).once("closed", 1), "BLPOP q 0");
    cluster.send(remote(2).once("retired", 1), "BLPOP q 0");
    cluster.send(remote(3).once("timeout", 1), "BLPOP q 1");
    cluster.send(local(4).once("cancelled", 1), "BLPOP q 0");
    cluster.send(local(5).once("abandoned", 1), "BLPOP q 0");
    cluster.advance(1000);
    cluster.disconnect(remote(1));
    cluster.entry(encode_retire(OTHER_NODE, 1));
    let recorded = cluster.send(local(6).once("cancelled", 1), "ONCE");
    assert_eq!([code(served(&recorded)[0]), code(recorded.replies()[0])], ["-CANCELLED"; 2]);
    assert_eq!(cluster.ask(local(6).once("abandoned", 2), "RPUSH q a b c"), ":3");
    for (session, reply) in
        [("timeout", "NilArray"), ("closed", "[q a]"), ("retired", "[q b]"), ("closed", "[q a]")]
    {
        let line = if session == "timeout" { "BLPOP q 1" } else { "BLPOP q 0" };
        assert_eq!(cluster.ask(local(1).once(session, 1), line), reply);
    }
    assert_eq!(code(&cluster.ask(local(1).once("cancelled", 1), "BLPOP q 0")), "-CANCELLED");
    assert_eq!(cluster.query("LRANGE q 0 -1"), "[c]");
}

#[test]
fn a_purge_erases_replies_and_keeps_numbers_jobs_and_blocked_requests() {
    let mut cluster = TwoGateways::with_lua();
    cluster.exec(local(1), &[], &["SET k secret", "QUEUE SET q", "LPUSH q job"]);
    cluster.send(remote(1).once("error", 1), "EVAL return{err=redis.call('get','k')} 0");
    cluster.send(remote(1).once("value", 2), "GETDEL k");
    cluster.send(remote(2).once("job", 1), "BRPOP q 0");
    cluster.send(remote(3).once("blocked", 1), "BRPOP list 0");
    let has_secret = |it: &TwoGateways| it.world.snapshot().windows(6).any(|it| it == b"secret");
    assert!(has_secret(&cluster));
    assert_eq!(cluster.query("RAFT PURGE"), "Ok");
    assert!(!has_secret(&cluster));
    for (number, line, reply) in
        [(2, "GETDEL k", "-NOREPLY"), (2, "DEL k", "-ERR"), (1, "DEL k", "-ERR")]
    {
        assert_eq!(code(&cluster.ask(local(1).once("value", number), line)), reply);
    }
    assert_eq!(cluster.ask(local(1).once("job", 1), "ONCE"), "[q job]");
    cluster.query("LPUSH list a");
    assert_eq!(cluster.ask(local(1).once("blocked", 1), "ONCE"), "[list a]");
}
