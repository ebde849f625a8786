//! Nodes whose disk, name server, log reader or service manager hangs. A preloaded library causes
//! the first two faults, so those tests fail on a static build.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::process::Command;

use crate::harness::{
    Client, Node, TempDir, compile_library, free_port, next_reply, query, steadfast, wait_for,
    wait_for_log,
};

/// The directory whose files control `slow_system.c`.
struct Faults(TempDir);

impl Faults {
    fn new() -> Self {
        let dir = TempDir::new();
        compile_library("slow_system.c", &dir.path().join("faults.so"));
        Self(dir)
    }

    fn start(&self, name: &str, flags: &[&str]) -> Node {
        let dir = self.0.path();
        let environment = vec![("LD_PRELOAD", dir.join("faults.so")), ("FAULTS", dir.into())];
        Node::start_with_env(environment, &dir.join(name), flags)
    }

    fn begin(&self, fault: &str) {
        fs::write(self.0.path().join(fault), "").expect("create file");
    }

    fn end(&self, fault: &str) {
        fs::remove_file(self.0.path().join(fault)).expect("remove file");
    }

    fn wait_until_hanging(&self) {
        wait_for("a call hangs", || self.0.path().join("is-hanging").exists().then_some(()));
    }
}

/// Sends a command, and returns once the node has read it.
fn submit(client: &mut Client, line: &str) {
    client.send_raw(format!("PING\r\n{line}\r\n").as_bytes()).expect("send request");
    assert_eq!(next_reply(client), "PONG");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn reads_do_not_wait_for_another_clients_sync() {
    let faults = Faults::new();
    let node = faults.start("data", &[]);
    let mut writer = node.client();
    assert_eq!(query(&mut writer, "SET k old"), "OK");
    faults.begin("syncs-hang");
    submit(&mut writer, "SET k new");
    faults.wait_until_hanging();
    assert_eq!(query(&mut node.client(), "GET k"), "old");
    let mut reader = node.client();
    let replies = ["MULTI", "GET k", "STRLEN k", "EXEC"].map(|line| query(&mut reader, line));
    assert_eq!(replies, ["OK", "QUEUED", "QUEUED", "[old 3]"]);
    faults.end("syncs-hang");
    assert_eq!(next_reply(&mut writer), "OK");
}

/// The save would take twenty minutes.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn stop_gives_up_a_slow_save_that_only_the_rules_ask_for() {
    let faults = Faults::new();
    let mut node = faults.start("data", &["--save", "900", "1", "--rdbcompression", "no"]);
    let fill = "for key = 1, 5000 do redis.call('SETRANGE', key, 10000, 'x') end";
    node.client().call(&["EVAL", fill, "0"]).expect("the node replies");
    faults.begin("saves-are-slow");
    node.signal("TERM");
    assert_eq!(node.exit_code(), Some(0));
    assert!(!faults.0.path().join("data/dump.rdb").exists());
    node.restart();
    assert_eq!(query(&mut node.client(), "DBSIZE"), "5000");
}

/// Without this node nothing is committed, so it never lacks a committed entry.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn node_that_the_quorum_needs_closes_connections_if_only_its_disk_hangs() {
    let (faults, healthy) = (Faults::new(), Faults::new());
    let list = format!("1=127.0.0.1:{},2=127.0.0.1:{}", free_port(), free_port());
    let [node, _other] = [(&faults, "1"), (&healthy, "2")].map(|(it, id)| {
        it.start(id, &["--node-id", id, "--cluster", &list, "--request-timeout", "3s"])
    });
    let (mut idle, mut writer) = (node.client(), node.client());
    faults.begin("syncs-hang");
    writer.assert_closed_by(&["SET", "k", "v"]);
    idle.assert_closed();
    assert_eq!(node.info("health_ready").as_deref(), Some("0"));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn publish_waits_only_for_the_sync_of_a_subscription_to_its_channel() {
    let faults = Faults::new();
    let node = faults.start("data", &[]);
    let (mut early, mut late, mut publisher) = (node.client(), node.client(), node.client());
    assert_eq!(query(&mut early, "SUBSCRIBE a"), "[subscribe a 1]");
    faults.begin("syncs-hang");
    submit(&mut late, "SUBSCRIBE b");
    faults.wait_until_hanging();
    assert_eq!(query(&mut publisher, "PUBLISH a 1"), "1");
    assert_eq!(next_reply(&mut early), "[message a 1]");
    submit(&mut publisher, "PUBLISH b 2\r\nEXISTS k");
    faults.end("syncs-hang");
    assert_eq!([next_reply(&mut publisher), next_reply(&mut publisher)], ["1", "0"]);
    assert_eq!(
        [next_reply(&mut late), next_reply(&mut late)],
        ["[subscribe b 1]", "[message b 2]"]
    );
}

/// Celery subscribes to a result, and reads its key without waiting for the confirmation.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn subscriber_that_misses_a_write_gets_its_message() {
    let faults = Faults::new();
    let node = faults.start("data", &[]);
    let (mut worker, mut subscriber, mut other) = (node.client(), node.client(), node.client());
    assert_eq!(query(&mut subscriber, "SUBSCRIBE a"), "[subscribe a 1]");
    for line in ["MULTI", "SET result 1", "PUBLISH result 1", "PUBLISH a 2"] {
        query(&mut worker, line);
    }
    faults.begin("syncs-hang");
    worker.send_raw(b"EXEC\r\nPUBLISH a 3\r\n").expect("send request");
    faults.wait_until_hanging();
    subscriber.send_raw(b"PING\r\nSUBSCRIBE result\r\n").expect("send request");
    next_reply(&mut subscriber);
    assert_eq!(query(&mut other, "EXISTS result"), "0");
    faults.end("syncs-hang");
    assert_eq!(
        [(); 4].map(|()| next_reply(&mut subscriber)),
        ["[subscribe result 2]", "[message result 1]", "[message a 2]", "[message a 3]"]
    );
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn member_waits_for_its_own_name_and_can_be_stopped_meanwhile() {
    let faults = Faults::new();
    let list = format!("1=node.test:{},2=node.test:{}", free_port(), free_port());
    let log = faults.0.path().join("log").display().to_string();
    let [mut one, _two] = ["1", "2"]
        .map(|id| faults.start(id, &["--node-id", id, "--cluster", &list, "--logfile", &log]));
    assert_eq!(query(&mut one.client(), "SET k v"), "OK");
    wait_for_log(&log, "node.test resolves to a loopback address");
    faults.begin("lookups-fail");
    one.kill();
    one.restart();
    wait_for_log(&log, "cannot resolve this node's host name");
    faults.end("lookups-fail");
    assert_eq!(query(&mut one.client(), "GET k"), "v");

    faults.begin("lookups-hang");
    one.kill();
    one.restart();
    wait_for("the node answers", || Client::connect(one.port).ok()?.call(&["PING"]).ok());
    one.signal("TERM");
    assert_eq!(one.exit_code(), Some(0));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn port_can_be_changed_while_lookups_hang() {
    let faults = Faults::new();
    let node = faults.start("data", &["--bind", "node.test"]);
    let (mut client, port) = (node.client(), free_port());
    faults.begin("lookups-hang");
    assert_eq!(query(&mut client, &format!("CONFIG SET port {port}")), "OK");
    assert_eq!(query(&mut Client::connect(port).expect("connect to node"), "PING"), "PONG");
}

#[test]
fn unread_log_delays_neither_commands_nor_the_exit() {
    let dir = TempDir::new();
    let pipe = dir.path().join("log");
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("run mkfifo").success());
    let mut node =
        Node::start(&dir.path().join("data"), &["--logfile", &pipe.display().to_string()]);
    let mut client = node.client();
    for _ in 0..900 {
        client
            .call(&["EVAL_RO", "redis.log(redis.LOG_WARNING, string.rep('x', 1000))", "0"])
            .expect("the node replies");
    }
    // With write access, the pipe does not end when the node closes it after a line.
    let reader = File::options().read(true).write(true).open(&pipe).expect("open pipe");
    assert!(
        BufReader::new(reader)
            .lines()
            .map_while(Result::ok)
            .any(|line| line.contains("log lines were dropped"))
    );
    node.signal("TERM");
    assert_eq!(node.exit_code(), Some(0));
}

#[test]
fn failed_start_exits_although_its_output_is_full() {
    let (mut output, _unread) = UnixStream::pair().expect("create sockets");
    output.set_nonblocking(true).expect("set mode");
    while output.write(&[0; 512]).is_ok() {}
    output.set_nonblocking(false).expect("set mode");
    let copy = || OwnedFd::from(output.try_clone().expect("duplicate socket"));
    let mut command = steadfast(&["server", "--dir", "/dev/null/data", "--log-format", "json"]);
    let mut child = command.stdout(copy()).stderr(copy()).spawn().expect("spawn steadfast");
    wait_for("the process exits", || child.try_wait().expect("query process"));
    assert_eq!(child.wait().expect("query process").code(), Some(1));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "systemd needs Linux")]
fn node_serves_while_the_socket_of_systemd_is_full() {
    let dir = TempDir::new();
    let path = dir.path().join("notify");
    let systemd = UnixDatagram::bind(&path).expect("bind socket");
    let send = || {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket.send_to(b"x", &path)
    };
    while send().is_ok() {}
    let node = Node::start_with_env(vec![("NOTIFY_SOCKET", path)], &dir.path().join("data"), &[]);
    assert_eq!(query(&mut node.client(), "SET k v"), "OK");
    systemd.set_nonblocking(true).expect("set mode");
    let mut message = [0; 8];
    wait_for("the notification arrives", || {
        while systemd.recv(&mut message).is_ok() {}
        (message == *b"READY=1\n").then_some(())
    });
}

/// Restarts a node with a log that takes a while to replay. Returns one client for each of `pipelines`,
/// which the node has begun to answer while it was loading.
fn restart_and_send(faults: &Faults, node: &mut Node, pipelines: &[String]) -> Vec<Client> {
    let mut writer = node.client();
    for _ in 0..40 {
        let script = "redis.call('INCR', 'n') for i = 1, 1e6 do end";
        writer.call(&["EVAL", script, "0"]).expect("the script runs");
    }
    node.kill();
    faults.begin("syncs-hang");
    node.restart();
    let send = |pipeline| {
        let mut client = wait_for("the node listens", || Client::connect(node.port).ok());
        client.send_raw(format!("GET n\r\n{pipeline}\r\n").as_bytes()).expect("send request");
        client
    };
    let mut clients: Vec<_> = pipelines.iter().map(send).collect();
    faults.end("syncs-hang");
    clients.iter_mut().for_each(|client| assert_next(client, &["-LOADING"]));
    clients
}

fn assert_next(client: &mut Client, expected: &[&str]) {
    for text in expected {
        let reply = next_reply(client);
        assert!(reply.contains(text), "expected {text}: {reply}");
    }
}

/// A user of an ACL file or a `user` line gets its configured password and permissions at once, and
/// not those that the log has.
#[test]
fn configured_user_logs_in_while_a_single_node_loads() {
    let faults = Faults::new();
    let (file, user) = (faults.0.path().join("users.acl"), "user app on >pw ~* +@all -echo");
    fs::write(&file, user).expect("create file");
    for (name, flag) in [("a", format!("--aclfile={}", file.display())), ("b", format!("--{user}"))]
    {
        let mut node = faults.start(name, &[&flag]);
        for line in ["ACL SETUSER app resetpass >other -info", "SAVE"] {
            assert_eq!(query(&mut node.client(), line), "OK");
        }
        let pipelines = ["HELLO 2 AUTH app pw\r\nAUTH app pw\r\nINFO\r\nGET n", "AUTH app other"];
        let mut clients = restart_and_send(&faults, &mut node, &pipelines.map(str::to_owned));
        assert_next(&mut clients[0], &["proto", "OK", "loading:1", "-LOADING"]);
        assert_next(&mut clients[1], &["-WRONGPASS"]);
        assert_eq!(query(&mut clients[0], "GET n"), "40");
        assert!(query(&mut clients[0], "ECHO x").starts_with("-NOPERM"));
    }
}

/// Only the end of the log tells which passwords are valid, so a login waits for it. That includes a
/// login that arrives while a slow script is replayed.
#[test]
fn login_of_a_logged_user_waits_while_a_single_node_loads() {
    let faults = Faults::new();
    for threshold in ["0", "1"] {
        let mut node = faults.start(threshold, &["--busy-reply-threshold", threshold]);
        for line in ["ACL SETUSER app on >old ~* +@all", "SAVE", "ACL SETUSER app <old >new"] {
            assert_eq!(query(&mut node.client(), line), "OK");
        }
        let logins = [
            ("AUTH app new", "OK"),
            ("HELLO 2 AUTH app new", "proto"),
            ("AUTH app old", "-WRONGPASS"),
            ("AUTH new", "without any password"),
        ];
        let pipelines = logins.map(|(line, _)| format!("{line}\r\nGET n"));
        let clients = restart_and_send(&faults, &mut node, &pipelines);
        for (mut client, (_, expected)) in clients.into_iter().zip(logins) {
            assert_next(&mut client, &[expected, "40"]);
        }
    }
}
