//! `CLIENT KILL` and `CLIENT PAUSE`. Their argument errors are tested in `handshake`.

use crate::harness::{Client, Node, TempDir, next_reply, query, wait_for};

fn is_open(client: &mut Client) -> bool {
    client.call(&["PING"]).is_ok()
}

/// Returns the value of a field of `CLIENT INFO`.
fn client_info_field(client: &mut Client, field: &str) -> String {
    let line = query(client, "CLIENT INFO");
    let value = line.split(' ').find_map(|pair| pair.strip_prefix(field));
    value.expect("CLIENT INFO has the field").to_owned()
}

/// A connection is closed only if it matches all filters. The caller is skipped unless it passes
/// `SKIPME no`.
#[test]
fn kill_closes_matching_connections() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut admin = node.client();
    for (kind, field) in [("ID", "id="), ("ADDR", "addr=")] {
        let (mut target, mut spared) = (node.client(), node.client());
        let value = client_info_field(&mut target, field);
        assert_eq!(query(&mut admin, &format!("CLIENT KILL {kind} {value} TYPE pubsub")), "0");
        assert_eq!(query(&mut admin, &format!("CLIENT KILL {kind} {value}")), "1");
        assert!(!is_open(&mut target) && is_open(&mut spared));
        assert_eq!(query(&mut admin, &format!("CLIENT KILL {kind} {value}")), "0");
    }
    let (mut subscriber, mut blocked, mut plain) = (node.client(), node.client(), node.client());
    assert_eq!(query(&mut subscriber, "SUBSCRIBE c"), "[subscribe c 1]");
    blocked.send(&["BLPOP", "q", "0"]).expect("send request");
    assert_eq!(query(&mut admin, "CLIENT KILL TYPE pubsub"), "1");
    assert!(subscriber.receive().is_err() && is_open(&mut plain));
    let port = client_info_field(&mut admin, "laddr=");
    wait_for("the killed clients are removed", || {
        (query(&mut admin, "CLIENT LIST").lines().count() == 3).then_some(())
    });
    assert_eq!(query(&mut admin, &format!("CLIENT KILL LADDR {port} USER default")), "2");
    assert!(blocked.receive().is_err() && !is_open(&mut plain) && is_open(&mut admin));
    assert_eq!(query(&mut admin, "RPUSH q a"), "1", "a killed client pops nothing");
    assert_eq!(query(&mut admin, "CLIENT KILL TYPE normal SKIPME no"), "1");
    assert!(!is_open(&mut admin));
    let mut admin = node.client();
    let value = client_info_field(&mut admin, "addr=");
    assert_eq!(query(&mut admin, &format!("CLIENT KILL {value}")), "OK");
    assert!(!is_open(&mut admin));
}

/// A write pause delays writes, including those in a transaction. A full pause delays all commands
/// until it expires or is lifted.
#[test]
fn pause_delays_commands() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut admin, mut other) = (node.client(), node.client());
    for (pause, unpause) in
        [("CLIENT PAUSE 3600000 WRITE", true), ("CLIENT PAUSE 200 WRITE", false)]
    {
        assert_eq!(query(&mut admin, pause), "OK");
        other.send_raw(b"GET k\r\nMULTI\r\nINCR k\r\nEXEC\r\n").expect("send request");
        let before = next_reply(&mut other);
        assert_eq!(next_reply(&mut other), "OK");
        if unpause {
            assert_eq!(query(&mut admin, "GET k"), before, "nothing was written");
            assert_eq!(query(&mut admin, "CLIENT UNPAUSE"), "OK");
        }
        assert_eq!(next_reply(&mut other), "QUEUED");
        assert!(next_reply(&mut other).starts_with('['));
    }
    assert_eq!(query(&mut admin, "GET k"), "2");
    assert_eq!(query(&mut admin, "CLIENT PAUSE 3600000"), "OK");
    other.send(&["PING"]).expect("send request");
    admin.send_raw(b"CLIENT UNPAUSE\r\nPING\r\n").expect("send request");
    assert_eq!(
        [next_reply(&mut admin), next_reply(&mut admin), next_reply(&mut other)],
        ["OK", "PONG", "PONG"]
    );
    assert_eq!(query(&mut admin, "CLIENT PAUSE 0"), "OK");
    assert_eq!(query(&mut admin, "PING"), "PONG");
}

/// A function that was read-only when it was queued can write by the time of EXEC.
#[test]
fn pause_delays_a_transaction_whose_function_was_replaced() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut admin, mut other) = (node.client(), node.client());
    let load = |admin: &mut Client, flags: &str| {
        let library = format!(
            "#!lua name=l\nredis.register_function{{function_name = 'f', flags = {{{flags}}}, \
             callback = function() return redis.call('INCR', 'n') end}}"
        );
        admin.send(&["FUNCTION", "LOAD", "REPLACE", &library]).expect("send request");
        assert_eq!(next_reply(admin), "l");
    };
    load(&mut admin, "'no-writes'");
    assert_eq!([query(&mut other, "MULTI"), query(&mut other, "FCALL f 0")], ["OK", "QUEUED"]);
    load(&mut admin, "");
    assert_eq!(query(&mut admin, "CLIENT PAUSE 3600000 WRITE"), "OK");
    other.send(&["EXEC"]).expect("send request");
    wait_for("EXEC is paused", || (node.info("blocked_clients")? == "1").then_some(()));
    assert_eq!(query(&mut admin, "GET n"), "Nil");
    assert_eq!(query(&mut admin, "CLIENT UNPAUSE"), "OK");
    assert_eq!(next_reply(&mut other), "[1]");
}

/// A delayed command does not run if its client has disconnected. A new client can connect during a
/// pause and lift it.
#[test]
fn pause_drops_closed_clients_and_allows_unpause() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(query(&mut client, "CONFIG SET requirepass secret"), "OK");
    assert_eq!(query(&mut client, "AUTH secret"), "OK");
    assert_eq!(query(&mut client, "CLIENT PAUSE 100000000"), "OK");
    for _ in 0..20 {
        let mut closing = Client::connect(node.port).expect("connect to node");
        closing.send_raw(b"AUTH secret\r\nINCR n\r\n").expect("send request");
        assert_eq!(next_reply(&mut closing), "OK");
        closing.shutdown_write().expect("shut down write half");
        assert!(closing.receive().is_err(), "the connection closes without a reply");
    }
    let mut other = Client::connect(node.port).expect("connect to node");
    for line in ["AUTH secret", "CLIENT SETNAME x", "SELECT 0", "CLIENT UNPAUSE"] {
        assert_eq!(query(&mut other, line), "OK");
    }
    assert_eq!(query(&mut client, "GET n"), "Nil");
}

#[test]
fn client_kills_itself_in_transaction() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let id = query(&mut client, "CLIENT ID");
    assert_eq!(query(&mut client, "MULTI"), "OK");
    assert_eq!(query(&mut client, &format!("CLIENT KILL ID {id} SKIPME no")), "QUEUED");
    assert_eq!(query(&mut client, "EXEC"), "[1]");
    assert!(client.call(&["PING"]).is_err());
}
