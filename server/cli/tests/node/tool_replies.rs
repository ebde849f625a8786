//! Replies and metrics that client libraries and monitoring tools rely on. Most tests also run
//! against Redis.

use crate::handshake::show;
use crate::harness::{Client, Node, next_reply, query, wait_for};
use crate::reference::{Server, test_on_node_and_redis};
use crate::three_nodes::Cluster;

test_on_node_and_redis!(
    approximate_trimming_bounds_a_stream_of_large_entries,
    a_stalled_subscriber_has_output_memory,
    paused_clients_count_as_blocked,
    one_large_reply_exceeds_the_output_limit,
    a_master_accepts_replicaof_no_one,
    an_empty_server_uses_memory,
    a_script_can_call_waitaof,
    errors_of_calls_in_scripts_count_once,
    a_transaction_can_log_in,
    a_transaction_can_change_the_protocol,
    monitor_shows_exec_as_it_was_sent,
    a_single_server_has_no_good_replicas,
);

const NO_REPLICAS: &str = "-NOREPLICAS Not enough good replicas to write.";

fn check(client: &mut Client, exchanges: &[(&str, &str)]) {
    for (command, expected) in exchanges {
        assert_eq!(query(client, command), *expected, "{command}");
    }
}

/// Returns the value of a field of INFO or CLIENT LIST. `name` includes the separator.
fn field(client: &mut Client, command: &str, name: &str) -> Option<u64> {
    query(client, command).split_whitespace().find_map(|it| it.strip_prefix(name)?.parse().ok())
}

/// BullMQ bounds its event streams with `MAXLEN ~`.
fn approximate_trimming_bounds_a_stream_of_large_entries(server: Server) {
    server.run("", |connect| {
        let (mut client, value) = (connect(), "x".repeat(10_000));
        for added in 1..=30 {
            query(&mut client, &format!("XADD events MAXLEN ~ 10 * data {value}"));
            assert_eq!(query(&mut client, "XLEN events"), added.min(10).to_string());
        }
    });
}

fn a_stalled_subscriber_has_output_memory(server: Server) {
    server.run("", |connect| {
        let (mut client, mut subscriber) = (connect(), connect());
        query(&mut subscriber, "SUBSCRIBE news");
        let publish = format!("PUBLISH news {}", "x".repeat(256 << 10));
        wait_for("the socket is full", || {
            assert_eq!(query(&mut client, &publish), "1");
            field(&mut client, "CLIENT LIST TYPE pubsub", "omem=").filter(|bytes| *bytes > 1 << 20)
        });
        assert!(field(&mut client, "CLIENT LIST TYPE pubsub", "oll=") > Some(0));
        assert!(field(&mut client, "CLIENT LIST TYPE pubsub", "obl=") < Some(32 << 10));
    });
}

fn paused_clients_count_as_blocked(server: Server) {
    server.run("", |connect| {
        let (mut client, mut writer) = (connect(), connect());
        let blocked = |client: &mut Client| field(client, "INFO clients", "blocked_clients:");
        assert_eq!(query(&mut client, "CLIENT PAUSE 600000 WRITE"), "OK");
        writer.send(&["SET", "key", "value"]).expect("the connection is open");
        wait_for("the writer is blocked", || (blocked(&mut client) == Some(1)).then_some(()));
        assert!(query(&mut client, "CLIENT LIST").contains(" flags=b "));
        assert_eq!(query(&mut client, "CLIENT UNPAUSE"), "OK");
        assert_eq!(next_reply(&mut writer), "OK");
        assert_eq!(blocked(&mut client), Some(0));
    });
}

/// The reply fits in the socket buffer, so the limit must be enforced even though the reply never
/// waits in the output buffer.
fn one_large_reply_exceeds_the_output_limit(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        let limit =
            ["CONFIG", "SET", "client-output-buffer-limit", "normal 50000 0 0 pubsub 0 0 0"];
        assert_eq!(show(&client.call(&limit).expect("the connection is open")), "+OK");
        for (key, bytes) in [("small", 20_000), ("large", 100_000)] {
            query(&mut client, &format!("SET {key} {}", "x".repeat(bytes)));
        }
        assert_eq!(query(&mut client, "GET small").len(), 20_000);
        assert!(connect().call(&["GET", "large"]).is_err());
        let mut former_subscriber = connect();
        query(&mut former_subscriber, "SUBSCRIBE news");
        query(&mut former_subscriber, "UNSUBSCRIBE");
        assert!(former_subscriber.call(&["GETDEL", "large"]).is_err());
        assert_eq!(query(&mut client, "EXISTS large"), "0", "the write was applied");
        wait_for("both disconnections are counted", || {
            field(&mut client, "INFO stats", "client_output_buffer_limit_disconnections:")
                .filter(|count| *count == 2)
        });
    });
}

fn a_master_accepts_replicaof_no_one(server: Server) {
    server.run("", |connect| {
        check(&mut connect(), &[("REPLICAOF NO ONE", "OK"), ("slaveof no one", "OK")]);
    });
}

fn an_empty_server_uses_memory(server: Server) {
    server
        .run("", |connect| assert!(field(&mut connect(), "INFO memory", "used_memory:") > Some(0)));
}

fn a_script_can_call_waitaof(server: Server) {
    server.run("", |connect| {
        check(&mut connect(), &[("EVAL return(redis.call('WAITAOF',0,1,0)) 0", "[0 0]")]);
    });
}

fn errors_of_calls_in_scripts_count_once(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        query(&mut client, "SET key 1");
        for (script, expected) in [
            ("EVAL redis.pcall('LPOP','key');redis.pcall('LPOP','key')", 2),
            ("EVAL return(redis.call('LPOP','key'))", 1),
            ("EVAL return(redis.pcall('LPOP','key'))", 1),
            ("EVAL_RO redis.pcall('LLEN','key')", 1),
        ] {
            query(&mut client, "CONFIG RESETSTAT");
            query(&mut client, &format!("{script} 0"));
            let count = field(&mut client, "INFO errorstats", "errorstat_WRONGTYPE:count=");
            assert_eq!(count, Some(expected), "{script}");
        }
    });
}

/// Commands that follow a successful AUTH in a transaction are checked against the new user's
/// permissions.
fn a_transaction_can_log_in(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        query(&mut client, "ACL SETUSER reader on >secret ~* +get +acl|whoami");
        query(&mut client, "MULTI");
        for command in [
            "SET key 1",
            "AUTH reader secret",
            "SELECT 1",
            "SET key 2",
            "CONFIG SET maxmemory 1",
            "GET key",
        ] {
            assert_eq!(query(&mut client, command), "QUEUED", "{command}");
        }
        let reply = query(&mut client, "EXEC");
        let is_code = |token: &&str| ["-NOPERM", "OK", "1"].contains(token);
        let codes: Vec<&str> = reply.split([' ', '[', ']']).filter(is_code).collect();
        assert_eq!(codes, ["OK", "OK", "-NOPERM", "-NOPERM", "-NOPERM", "1"]);
        check(&mut client, &[("ACL WHOAMI", "reader"), ("GET key", "1")]);
        check(&mut connect(), &[("CONFIG GET maxmemory", "[maxmemory 0]")]);
    });
}

fn a_transaction_can_change_the_protocol(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        check(&mut client, &[("HSET hash a 1", "1"), ("MULTI", "OK")]);
        check(&mut client, &[("HELLO 3", "QUEUED"), ("HGETALL hash", "QUEUED")]);
        let reply = show(&client.call(&["EXEC"]).expect("the connection is open"));
        assert!(reply.starts_with("[{server redis") && reply.ends_with("} {a 1}]"), "{reply}");
    });
}

fn monitor_shows_exec_as_it_was_sent(server: Server) {
    server.run("", |connect| {
        let (mut client, mut monitor) = (connect(), connect());
        query(&mut monitor, "MONITOR");
        for transaction in [["multi", "INCR key", "exec"], ["multi", "SELECT 0", "Exec"]] {
            for command in transaction {
                query(&mut client, command);
            }
            let lines = transaction.map(|_| next_reply(&mut monitor));
            assert!(lines[2].ends_with(&format!("\"{}\"", transaction[2])), "{lines:?}");
        }
    });
}

fn a_single_server_has_no_good_replicas(server: Server) {
    server.run("", |connect| {
        let (mut client, mut queued) = (connect(), connect());
        check(&mut queued, &[("SET key 1", "OK"), ("MULTI", "OK"), ("INCR key", "QUEUED")]);
        check(
            &mut client,
            &[
                ("CONFIG SET min-slaves-to-write 1", "OK"),
                ("CONFIG GET min-replicas-to-write", "[min-replicas-to-write 1]"),
                ("CONFIG GET min-slaves-to-write", "[min-slaves-to-write 1]"),
                ("SET key 2", NO_REPLICAS),
                ("DEL missing", NO_REPLICAS),
                ("GET key", "1"),
                ("PUBLISH news hello", "0"),
                ("EVAL return(redis.call('GET','key')) 0", "1"),
                ("EVAL return(redis.pcall('INCR','key')) 0", NO_REPLICAS),
                ("EVAL #!lua\nreturn(1) 0", NO_REPLICAS),
            ],
        );
        assert_eq!(field(&mut client, "INFO replication", "min_slaves_good_slaves:"), Some(0));
        let aborted = format!("-EXECABORT Transaction discarded because of: {}", &NO_REPLICAS[1..]);
        assert_eq!(query(&mut queued, "EXEC"), aborted);
        check(&mut client, &[("CONFIG SET min-replicas-max-lag 0", "OK"), ("INCR key", "2")]);
    });
}

#[test]
fn three_nodes_refuse_writes_while_a_required_replica_is_down() {
    let mut cluster = Cluster::start(&[]);
    let mut clients: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
    let set = "CONFIG SET min-replicas-to-write 2 min-replicas-max-lag 1 stream-node-max-entries 1";
    assert_eq!(query(&mut clients[0], set), "OK");
    let until = |client: &mut Client, expected: &str| {
        wait_for(expected, || (query(client, "SET key 1") == expected).then_some(()));
    };
    until(&mut clients[1], "OK");
    cluster.nodes[2].kill();
    for client in &mut clients[..2] {
        until(client, NO_REPLICAS);
        assert_eq!(query(client, "GET key"), "1");
    }
    cluster.nodes[2].restart();
    until(&mut cluster.nodes[2].client(), "OK");

    assert_eq!(query(&mut clients[0], "CONFIG SET min-replicas-to-write 0"), "OK");
    for node in &cluster.nodes {
        let mut client = node.client();
        assert_eq!(query(&mut client, "XLEN missing"), "0"); // the node has applied the setting
        query(&mut client, "XADD events MAXLEN ~ 1 * a b");
        assert_eq!(query(&mut client, "XLEN events"), "1");
    }
    cluster.assert_equal();
}

/// If each entry fills a whole stream node, every member trims the entries one by one, even after
/// restarting from a snapshot or from the log.
#[test]
fn three_nodes_trim_by_entry_size() {
    let mut cluster = Cluster::start(&[]);
    let add = format!("XADD events MAXLEN ~ 4 * data {}", "x".repeat(10_000));
    let add_on_each_node = |cluster: &Cluster, lengths: [&str; 3]| {
        for (node, length) in cluster.nodes.iter().zip(lengths) {
            let mut client = node.client();
            assert!(!query(&mut client, &add).starts_with('-'));
            assert_eq!(query(&mut client, "XLEN events"), length);
        }
    };
    add_on_each_node(&cluster, ["1", "2", "3"]);
    assert_eq!(query(&mut cluster.nodes[0].client(), "SAVE"), "OK");
    for node in &mut cluster.nodes {
        node.kill_and_restart_with(&[]);
    }
    add_on_each_node(&cluster, ["4"; 3]);
    cluster.assert_equal();
}

/// Random additions of all sizes, deletions and trims leave the same stream length and node count
/// as in Redis.
#[test]
#[ignore = "needs a real Redis"]
fn approximate_trimming_matches_redis() {
    const SCRIPT: &str = "
        local state, lengths = 1, {}
        local function below(limit) state = state * 16807 % 2147483647 return state % limit end
        for step = 1, 20000 do
            local kind, size = below(100), below(({10, 80, 80, 400, 6000})[1 + math.floor(step / 500) % 5])
            if kind < 85 then
                local name, value = below(9) == 0 and 'other' or 'name', below(4) == 0 and below(10^8) or string.rep('x', size)
                redis.call('XADD', 's', 'MAXLEN', '~', 100 + below(400), step * 7 .. '-' .. below(300), name, value)
            elseif kind < 97 then
                local entry = redis.call('XREVRANGE', 's', math.max(step - below(below(2) == 0 and 3 or 300), 1) * 7, '-', 'COUNT', 1)[1]
                if entry then redis.call('XDEL', 's', entry[1]) end
            elseif kind < 99 then
                redis.call('XTRIM', 's', 'MAXLEN', '~', below(200), 'LIMIT', below(150))
            else
                redis.call('XTRIM', 's', 'MAXLEN', below(300))
            end
            local info = redis.call('XINFO', 'STREAM', 's')
            lengths[step] = info[2] .. '/' .. info[4]
        end
        return lengths";
    let [steadfast, redis] = [Server::Node, Server::Redis].map(|server| {
        server.run("", |connect| {
            let mut client = connect();
            query(&mut client, "XADD s 1-1 a b");
            show(&client.call(&["EVAL", SCRIPT, "0"]).expect("the connection is open"))
        })
    });
    assert_eq!(steadfast.split(' ').count(), 20_000, "{steadfast}");
    for (step, (actual, reference)) in steadfast.split(' ').zip(redis.split(' ')).enumerate() {
        assert_eq!(actual, reference, "entries/nodes after step {step}");
    }
}
