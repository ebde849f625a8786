//! CONFIG SET of `port`, `bind` and `tls-port`.

use std::fs;
use std::net::{TcpListener, TcpStream};

use crate::certificates::{Identity, authority};
use crate::harness::{Client, Node, TempDir, free_port, query, wait_for};
use crate::logins::run;
use crate::three_nodes::Cluster;

fn serves(port: u16) -> bool {
    Client::connect(port).is_ok_and(|mut client| query(&mut client, "PING") == "PONG")
}

/// The new port replaces the old one immediately, the connection stays open, and the node reports
/// and saves the new port.
#[test]
fn port_changes_at_runtime() {
    let dir = TempDir::new();
    let file = dir.path().join("redis.conf");
    fs::write(&file, "").expect("write file");
    let node = Node::start_with_file(Some(&file), &dir.path().join("data"), &[]);
    let (mut client, old, new) = (node.client(), node.port, free_port());
    run(&mut client, "MULTI");
    for port in [new, old, new] {
        assert_eq!(query(&mut client, &format!("CONFIG SET port {port}")), "QUEUED");
    }
    assert_eq!(query(&mut client, "EXEC"), "[OK OK OK]");
    assert!(serves(new) && Client::connect(old).is_err());
    assert_eq!(query(&mut client, "CONFIG GET port"), format!("[port {new}]"));
    assert!(query(&mut client, "INFO server").contains(&format!("tcp_port:{new}")));
    run(&mut client, "CONFIG REWRITE");
    assert!(fs::read_to_string(&file).expect("read config file").contains(&format!("port {new}")));
}

/// If an address cannot be used, `CONFIG SET` changes nothing, not even a replicated setting in the
/// same command.
#[test]
fn an_unusable_address_changes_nothing() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--bind", "127.0.0.1"]);
    let (mut client, taken) = (node.client(), free_port());
    let _other = TcpListener::bind(("127.0.0.1", taken)).expect("the port is free");
    for (setting, expected) in [
        (format!("port {taken}"), "'port') - Unable to listen on this port. Check server logs."),
        ("bind 192.0.2.1".to_owned(), "'bind') - Failed to bind to specified addresses."),
        (
            format!("tls-port {}", free_port()),
            "Unable to update TLS configuration. Check server logs.",
        ),
    ] {
        let reply = query(&mut client, &format!("CONFIG SET maxmemory 1gb {setting}"));
        assert!(reply.ends_with(expected), "{reply}");
        assert_eq!(query(&mut client, "CONFIG GET maxmemory"), "[maxmemory 0]");
        assert_eq!(query(&mut client, "CONFIG GET port"), format!("[port {}]", node.port));
        assert!(serves(node.port));
    }
}

/// `bind` can switch between addresses that cannot be bound to the same port simultaneously. If
/// binding the new address fails, the node listens on the old one again.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: a second loopback address")]
fn bind_changes_on_the_same_port() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--bind", "127.0.0.1"]);
    let (mut client, second) = (node.client(), ("127.0.0.2", node.port));
    let other = TcpListener::bind(second).expect("the address is free");
    assert!(query(&mut client, "CONFIG SET bind *").contains("Failed to bind"));
    assert!(serves(node.port));
    drop(other);
    wait_for("no child process holds the address", || {
        (query(&mut client, "CONFIG SET bind *") == "OK").then_some(())
    });
    assert!(TcpStream::connect(second).is_ok());
    run(&mut client, "CONFIG SET bind 127.0.0.1");
    assert!(serves(node.port) && TcpStream::connect(second).is_err());
}

/// `tls-port` can be opened and closed.
#[test]
fn the_tls_port_opens_and_closes() {
    let (dir, authority, port) = (TempDir::new(), authority(), free_port());
    let identity = Identity::new("127.0.0.1", &authority, &authority);
    let node = Node::start(dir.path(), &identity.flags());
    let mut client = node.client();
    run(&mut client, &format!("CONFIG SET tls-port {port}"));
    let mut plain = Client::connect(port).expect("connect to node");
    assert!(plain.call(&["PING"]).is_err(), "the port speaks only TLS");
    run(&mut client, "CONFIG SET tls-port 0");
    assert!(Client::connect(port).is_err());
}

/// The other members report the new port to clients.
#[test]
fn a_member_announces_its_new_port() {
    let (cluster, new) = (Cluster::start(&[]), free_port());
    let mut client = cluster.nodes[0].client();
    wait_for("the port is set", || {
        (query(&mut client, &format!("CONFIG SET port {new}")) == "OK").then_some(())
    });
    assert!(serves(new));
    let mut other = cluster.nodes[1].client();
    wait_for("the other member reports the port", || {
        query(&mut other, "RAFT NODES").contains(&new.to_string()).then_some(())
    });
}
