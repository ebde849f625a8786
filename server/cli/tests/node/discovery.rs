//! Discovery through the Cluster and Sentinel commands. A node reports itself at the address that
//! the client connected to, or at its announced address. It also reports the other nodes, with the
//! leader first.

use redis::Commands as _;
use redis::cluster::ClusterClient;
use redis::sentinel::Sentinel;

use crate::harness::{Client, Node, TempDir, format_reply, free_port, startup_error, wait_for};
use crate::reference::{Server, test_on_node_and_redis};
use crate::shards::Shards;
use crate::three_nodes::Cluster;

const ENABLED: &str = "--cluster-enabled yes";

/// Sends a command and returns the formatted reply.
fn query_args(client: &mut Client, argv: &[&str]) -> String {
    format_reply(&client.call(argv).expect("connection is open"))
}

/// A single node reports the address that the client connected to, unless it is configured to
/// announce another.
#[test]
fn single_node_reports_a_complete_cluster() {
    let (dir, announcing_dir) = (TempDir::new(), TempDir::new());
    let node = Node::start(dir.path(), &[ENABLED]);
    let announcing = Node::start(
        announcing_dir.path(),
        &[
            ENABLED,
            "--cluster-announce-ip",
            "cache.example",
            "--cluster-announce-port",
            "7",
            "--sentinel-master",
            "locks",
        ],
    );
    let (mut client, mut other) = (node.client(), announcing.client());
    let port = node.port;
    let name = query_args(&mut client, &["CLUSTER", "MYID"]);
    assert!(name.len() == 40 && name.chars().all(|c| c.is_ascii_hexdigit()), "{name}");
    let slots = format!("[[0 16383 [127.0.0.1 {port} {name} []]]]");
    assert_eq!(query_args(&mut client, &["CLUSTER", "SLOTS"]), slots);
    let nodes = query_args(&mut client, &["RAFT", "NODES"]);
    assert!(nodes.starts_with(&format!("{name} 127.0.0.1:{port}@")), "{nodes}");
    let address = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"];
    assert_eq!(query_args(&mut client, &address), format!("[127.0.0.1 {port}]"));
    assert_eq!(
        query_args(&mut other, &address),
        "NilArray",
        "this node has a different master name"
    );
    assert_eq!(
        query_args(&mut other, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "locks"]),
        "[cache.example 7]"
    );
    assert!(
        query_args(&mut other, &["CLUSTER", "NODES"])
            .contains(" cache.example:7@7 myself,master - ")
    );
    assert!(query_args(&mut client, &["ROLE"]).starts_with("[master "));
    assert_eq!(query_args(&mut client, &["CONFIG", "SET", "cluster-announce-port", "8"]), "OK");
    assert_eq!(query_args(&mut client, &address), "[127.0.0.1 8]", "the host is unchanged");
    assert!(
        query_args(&mut client, &["CLIENT", "INFO"]).contains(&format!(" laddr=127.0.0.1:{port} "))
    );
    for (argv, prefix) in [
        (["CLUSTER", "INFO"].as_slice(), "cluster_enabled:1\r\ncluster_state:ok\r\n"),
        (&["CLUSTER", "HELP"], "[CLUSTER <subcommand> "),
        (&["INFO", "cluster"], "# Cluster\r\ncluster_enabled:1\r\n"),
        (&["CLUSTER", "SHARDS"], "[[slots [0 16383] nodes [[id "),
        (&["SENTINEL", "MASTERS"], "[[name mymaster ip 127.0.0.1 port 8 "),
        (&["SENTINEL", "MYID"], &name),
        (&["SENTINEL", "SENTINELS", "mymaster"], "[]"),
        (&["SENTINEL", "SLAVES", "mymaster"], "[]"),
    ] {
        let reply = query_args(&mut client, argv);
        assert!(reply.starts_with(prefix), "{argv:?}: {reply}");
    }
    assert!(query_args(&mut client, &["HELLO"]).contains(" mode cluster role master "));
    for command in ["READONLY", "READWRITE", "ASKING"] {
        assert_eq!(query_args(&mut client, &[command]), "OK");
    }
}

fn assert_standalone(client: &mut Client) {
    for command in ["CLUSTER NODES", "CLUSTER SLOTS", "CLUSTER INFO", "CLUSTER HELP", "READONLY"] {
        let argv: Vec<&str> = command.split(' ').collect();
        assert_eq!(client.call_error(&argv), "ERR This instance has cluster support disabled");
    }
    let info = query_args(client, &["INFO"]);
    let in_script = query_args(client, &["EVAL", "return redis.call('INFO')", "0"]);
    for line in ["cluster_enabled:0", "redis_mode:standalone", "role:master", "connected_slaves:0"]
    {
        assert!(info.contains(line) && in_script.contains(line), "{line}");
    }
    let role = query_args(client, &["ROLE"]);
    assert!(role.starts_with("[master ") && role.ends_with(" []]"), "{role}");
    assert!(query_args(client, &["HELLO"]).contains(" mode standalone role master "));
    assert_eq!(query_args(client, &["CONFIG", "GET", "cluster-enabled"]), "[cluster-enabled no]");
}

/// Without `cluster-enabled`, a server reports itself as a standalone Redis.
fn standalone_by_default(server: Server) {
    server.run("", |connect| assert_standalone(&mut connect()));
}

test_on_node_and_redis!(standalone_by_default);

/// Each of three nodes also reports standalone mode, and Sentinel clients still find the leader.
#[test]
fn three_nodes_are_standalone_by_default() {
    let cluster = Cluster::start(&[]);
    for node in &cluster.nodes {
        let mut client = node.client();
        assert_standalone(&mut client);
        wait_for("the leader is reported", || {
            let master =
                query_args(&mut client, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"]);
            (master == format!("[127.0.0.1 {}]", cluster.nodes[cluster.leader()].port))
                .then_some(())
        });
    }
}

/// With a Sentinel port, followers report themselves as replicas in ROLE, INFO and HELLO. redis-rs
/// checks the role before it reads from a replica.
#[test]
fn redis_rs_finds_a_replica() {
    let mut cluster = Cluster::start(&[]);
    let ports: Vec<u16> = (0..3).map(|_| free_port()).collect();
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    for (node, port) in cluster.nodes.iter_mut().zip(&ports) {
        node.kill();
        node.restart_once_with(&["--sentinel-port", &port.to_string()]);
    }
    let mut clients: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
    let urls = ports.iter().map(|port| format!("redis://127.0.0.1:{port}")).collect();
    let mut sentinel = Sentinel::build::<String>(urls).expect("the addresses are well formed");
    wait_for("a replica is found", || sentinel.replica_for("mymaster", None).ok());
    wait_for("ROLE, INFO and HELLO agree on one master and two replicas", || {
        let roles = clients.iter_mut().map(|client| {
            let replies =
                [&["ROLE"][..], &["INFO"], &["HELLO"]].map(|argv| query_args(client, argv));
            let has =
                |texts: [&str; 3]| replies.iter().zip(texts).all(|(it, text)| it.contains(text));
            let is_master = has(["[master ", "role:master\r\nconnected_slaves:2", "role master"]);
            (is_master, has(["[slave ", "\nrole:slave", "role replica"]))
        });
        let mut roles: Vec<_> = roles.collect();
        roles.sort_unstable();
        (roles == [(false, true), (false, true), (true, false)]).then_some(())
    });
}

/// StackExchange.Redis uses a server as a sentinel only if INFO reports sentinel mode.
#[test]
fn only_the_sentinel_port_reports_the_sentinel_mode() {
    let (dir, port) = (TempDir::new(), free_port());
    let node = Node::start(dir.path(), &["--sentinel-port", &port.to_string()]);
    let plain = node.client();
    let sentinel = wait_for("the Sentinel port is open", || Client::connect(port).ok());
    for (mut client, mode) in [(plain, "standalone"), (sentinel, "sentinel")] {
        let info = query_args(&mut client, &["INFO", "server"]);
        assert!(info.contains(&format!("redis_mode:{mode}\r\n")), "{info}");
        let hello = query_args(&mut client, &["HELLO"]);
        assert!(hello.contains(&format!(" mode {mode} ")), "{hello}");
    }
}

#[test]
fn slots_and_keys() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[ENABLED]);
    let mut client = node.client();
    assert_eq!(query_args(&mut client, &["SET", "{foo}1", "x"]), "OK");
    assert_eq!(query_args(&mut client, &["CLUSTER", "KEYSLOT", "{foo}1"]), "12182");
    assert_eq!(query_args(&mut client, &["CLUSTER", "COUNTKEYSINSLOT", "12182"]), "1");
    assert_eq!(query_args(&mut client, &["CLUSTER", "GETKEYSINSLOT", "12182", "9"]), "[{foo}1]");
    for (argv, text) in [
        (&["CLUSTER", "COUNTKEYSINSLOT", "16384"][..], "ERR Invalid slot"),
        (&["CLUSTER", "COUNTKEYSINSLOT", "x"], "ERR value is not an integer or out of range"),
        (&["CLUSTER", "GETKEYSINSLOT", "-1", "1"], "ERR Invalid slot or number of keys"),
        (&["CLUSTER", "GETKEYSINSLOT", "0", "-1"], "ERR Invalid slot or number of keys"),
        (&["SENTINEL", "MASTER", "nobody"], "ERR No such master with that name"),
    ] {
        assert_eq!(client.call_error(argv), text);
    }
    for argv in [&["REPLICAOF", "a", "1"][..], &["SLAVEOF", "a", "1"], &["FAILOVER"]] {
        let text = client.call_error(argv);
        assert!(text.contains("has no effect"), "{text}");
    }
}

/// Every node reports all nodes at their announced addresses, and the same leader. A killed node is
/// reported as down.
#[test]
fn nodes_report_the_same_topology() {
    let mut cluster = Cluster::start(&[ENABLED]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let leader = cluster.leader();
    let address_of = |node: &Node| format!("[127.0.0.1 {}]", node.port);
    for node in &cluster.nodes {
        wait_for("every node is reported as up, with its own port", || {
            let mut client = node.client();
            let slots = query_args(&mut client, &["CLUSTER", "SLOTS"]);
            let all =
                cluster.nodes.iter().all(|n| slots.contains(&format!("[127.0.0.1 {} ", n.port)));
            let master =
                query_args(&mut client, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"]);
            let agreed = master == address_of(&cluster.nodes[leader]);
            let quorum = query_args(&mut client, &["SENTINEL", "CKQUORUM", "mymaster"]);
            (all && agreed && quorum.starts_with("OK 3 ")).then_some(())
        });
    }
    let follower = (leader + 1) % 3;
    let role = query_args(&mut cluster.nodes[follower].client(), &["ROLE"]);
    let port = cluster.nodes[leader].port;
    assert!(role.starts_with(&format!("[slave 127.0.0.1 {port} connected ")), "{role}");
    cluster.nodes[follower].kill();
    let killed_port = cluster.nodes[follower].port;
    let mut client = cluster.nodes[leader].client();
    wait_for("the killed node is reported as down", || {
        let nodes = query_args(&mut client, &["CLUSTER", "NODES"]);
        let line = nodes.lines().find(|line| line.contains(&format!(":{killed_port}@")))?;
        let replicas = query_args(&mut client, &["SENTINEL", "REPLICAS", "mymaster"]);
        (line.contains("slave,fail? ") && replicas.contains("s_down")).then_some(())
    });
}

/// When a node's announced address changes at runtime, the other nodes report the new one.
#[test]
fn announced_address_changes_at_runtime() {
    let cluster = Cluster::start(&[
        ENABLED,
        "--cluster-announce-port",
        "7",
        "--cluster-announce-bus-port",
        "8",
    ]);
    let [one, two] = [0, 1].map(|index| cluster.nodes[index].client());
    let (mut one, mut two) = (one, two);
    let wait_for_address = |client: &mut Client, address: &str| {
        wait_for("the address is reported", || {
            query_args(client, &["CLUSTER", "NODES"])
                .contains(&format!(" {address}@"))
                .then_some(())
        });
    };
    wait_for_address(&mut two, "127.0.0.1:7");
    let set = ["CONFIG", "SET", "replica-announce-ip", "a.example", "cluster-announce-port", "9"];
    assert_eq!(query_args(&mut one, &set), "OK");
    assert!(query_args(&mut one, &["CLUSTER", "NODES"]).contains(" a.example:9@9 myself,"));
    wait_for_address(&mut two, "a.example:9");
    let reply = query_args(&mut one, &["CONFIG", "GET", "cluster-announce-ip"]);
    assert_eq!(reply, "[cluster-announce-ip a.example]");
    // In a transaction, each `CONFIG SET` builds on the previous one.
    for set in [
        &["MULTI"][..],
        &["CONFIG", "SET", "cluster-announce-ip", "b.example"],
        &["CONFIG", "SET", "maxclients", "500"],
        &["CONFIG", "SET", "cluster-announce-port", "10"],
    ] {
        query_args(&mut one, set);
    }
    assert_eq!(query_args(&mut one, &["EXEC"]), "[OK OK OK]");
    assert!(query_args(&mut one, &["CLUSTER", "NODES"]).contains(" b.example:10@10 myself,"));
    wait_for_address(&mut two, "b.example:10");
    cluster.assert_equal();
}

/// The Cluster and Sentinel clients of redis-rs find the nodes, before and after the leader is
/// killed.
#[test]
fn redis_rs_finds_the_nodes() {
    let mut cluster = Cluster::start(&[ENABLED]);
    let sentinels: Vec<u16> = (0..3).map(|_| free_port()).collect();
    for (node, port) in cluster.nodes.iter_mut().zip(&sentinels) {
        node.kill();
        node.restart_once_with(&["--sentinel-port", &port.to_string()]);
    }
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let urls = |ports: &mut dyn Iterator<Item = u16>| -> Vec<String> {
        ports.map(|port| format!("redis://127.0.0.1:{port}")).collect()
    };
    let addresses = urls(&mut cluster.nodes.iter().map(|node| node.port));
    let client = ClusterClient::new(addresses).expect("the addresses are well formed");
    let mut connection = client.get_connection().expect("connect to cluster");
    let set: () = connection.mset(&[("{t}a", 1), ("{t}b", 2)]).expect("all slots are served");
    let mut sentinel = Sentinel::build(urls(&mut sentinels.iter().copied()))
        .expect("the addresses are well formed");
    let mut master = || -> redis::RedisResult<redis::Connection> {
        sentinel.master_for("mymaster", None)?.get_connection()
    };
    let sum: i64 = master()
        .and_then(|mut master| master.incr("{t}a", 5))
        .expect("the leader accepts the write");
    assert_eq!((set, sum), ((), 6));
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    wait_for("the sentinels report a new leader", || {
        master().and_then(|mut m| m.incr("{t}b", 5)).ok() as Option<i64>
    });
    // redis-rs does not refresh the topology while its node refuses connections (the same happens
    // with Redis). Opening a new connection refreshes it.
    wait_for("the cluster client recovers", || {
        let values: Vec<i64> = client.get_connection().ok()?.mget(&["{t}a", "{t}b"]).ok()?;
        (values == [6, 7]).then_some(())
    });
}

/// The Cluster client of redis-rs routes to three shards, and finds its writes after the leader of
/// each has been killed.
#[test]
fn redis_rs_keeps_its_writes_on_shards() {
    let mut shards = Shards::start(3, 3, &[]);
    let urls = shards.nodes.iter().flatten().map(|node| format!("redis://127.0.0.1:{}", node.port));
    let client = ClusterClient::new(urls).expect("the addresses are well formed");
    let keys: Vec<String> = (0..3).map(|shard| shards.key(shard, "set")).collect();
    let mut connection = client.get_connection().expect("connect to cluster");
    for killed in 0..3 {
        for key in &keys {
            assert_eq!(connection.sadd(key, killed), Ok(1));
        }
        let leader = shards.leader(killed);
        shards.nodes[killed][leader].kill();
        // Only a new connection refreshes the topology, as in `redis_rs_finds_the_nodes`.
        connection = wait_for("the cluster client recovers", || {
            let mut connection = client.get_connection().ok()?;
            let sizes: Result<Vec<usize>, _> = keys.iter().map(|it| connection.scard(it)).collect();
            assert_eq!(sizes.ok()?, [killed + 1; 3]);
            Some(connection)
        });
    }
}

#[test]
fn invalid_announce_address_fails_startup() {
    let dir = TempDir::new();
    let path = dir.path().display().to_string();
    let text = startup_error(&["server", "--dir", &path, "--announce", "nowhere"]);
    assert!(text.contains("--announce nowhere") && text.contains("host:port"), "{text}");
}
