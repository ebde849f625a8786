//! Tests of `INSPECT`, which reports what the web console shows.

use crate::harness::{Node, TempDir, query, wait_for};
use crate::three_nodes::Cluster;

#[test]
fn inspect_lists_only_the_locks_and_queues_that_the_user_may_read() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut client, mut worker) = (node.client(), node.client());
    for line in ["SET app:lock me NX EX 600", "SET app:cached 1", "RPUSH other:jobs first"] {
        assert!(!query(&mut client, line).starts_with('-'), "{line}");
    }
    worker.send(&["BLPOP", "other:empty", "0"]).expect("the request is sent");
    wait_for("the worker is blocked", || {
        (query(&mut client, "INSPECT AWAITED 10") == "[other:empty]").then_some(())
    });
    assert!(query(&mut client, "INSPECT KEY other:empty").contains("waiters 1"));
    assert_eq!(query(&mut client, "INSPECT SCAN 0 other:* 1000"), "[0 [other:empty other:jobs]]");

    assert_eq!(query(&mut client, "ACL SETUSER app on >secret %R~app:* +inspect"), "OK");
    assert_eq!(query(&mut client, "AUTH app secret"), "OK");
    assert_eq!(query(&mut client, "INSPECT SCAN 0 * 1000"), "[0 [app:lock]]");
    assert_eq!(query(&mut client, "INSPECT AWAITED 10"), "[]");
    for (line, start) in [
        ("INSPECT GROUPS 0 1000 3", "[0 [[lock app: "),
        ("INSPECT PREFIXES 0 1000 a string", "[0 [[prefix app: 0 2 "),
        ("INSPECT PREFIXES 0 1000 o list", "[0 []]"),
    ] {
        let reply = query(&mut client, line);
        assert!(reply.starts_with(start) && !reply.contains("other"), "{line}: {reply}");
    }
    assert!(query(&mut client, "INSPECT KEY other:jobs").starts_with("-NOPERM"));
}

#[test]
fn inspect_reports_flushes_and_lag() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(query(&mut client, "SET key value"), "OK");
    assert_eq!(query(&mut client, "FLUSHALL"), "OK");
    assert!(query(&mut client, "INSPECT EVENTS").contains("event flushall"));
    wait_for("the lag is known", || (query(&mut client, "INSPECT LAG") == "[1 0]").then_some(()));
    assert!(query(&mut client, "INSPECT HELP").contains("AWAITED"));
}

#[test]
fn inspect_reports_samples_and_the_summaries_of_peers() {
    let cluster = Cluster::start(&[]);
    let mut client = cluster.nodes[0].client();
    wait_for("both peers have announced that they are ready", || {
        (query(&mut client, "INSPECT STATUS").matches(r#""problems":[]"#).count() == 3)
            .then_some(())
    });
    wait_for("there is a sample", || {
        query(&mut client, "INSPECT SAMPLES HOUR").starts_with("[[").then_some(())
    });
    assert_eq!(query(&mut client, "INSPECT SAMPLES DAY"), "-ERR syntax error");
}
