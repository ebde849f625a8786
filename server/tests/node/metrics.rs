//! Figures and health by HTTP: what each address says while all is well, and while it is not.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

use crate::harness::{Client, Node, TempDir, free_port, refusal, said, wait_for};
use crate::three_nodes::Cluster;

/// What came back: status, head and body.
struct Answer {
    status: u16,
    head: String,
    body: String,
}

/// Sends these lines, and reads until the other end closes.
fn ask(port: u16, request: &str) -> Option<Answer> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.write_all(request.as_bytes()).ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    let (head, body) = text.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some(Answer { status, head: head.to_lowercase(), body: body.to_owned() })
}

fn get(port: u16, path: &str) -> Answer {
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n");
    wait_for("the port answers", || ask(port, &request))
}

/// Status and body.
pub(crate) fn told(port: u16, path: &str) -> (u16, String) {
    let answer = get(port, path);
    (answer.status, answer.body.trim_end().to_owned())
}

/// The value of a series; none if it is not there.
pub(crate) fn value(text: &str, series: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

/// `name` and what is in the braces of `name{label="value",...}`, whose labels must be well-formed.
fn series_of(text: &str) -> (&str, &str) {
    let Some((name, labels)) = text.split_once('{') else { return (text, "") };
    let labels = labels.strip_suffix('}').expect(text);
    let mut rest = labels;
    while !rest.is_empty() {
        let (label, value) = rest.split_once("=\"").expect(text);
        assert!(label.chars().all(|c| c.is_ascii_lowercase() || c == '_'), "{text}");
        let end = value.replace("\\\\", "__").replace("\\\"", "__").find('"').expect(text);
        let behind = value.get(end + 1..).expect(text);
        assert!(behind.is_empty() || behind.starts_with(','), "{text}");
        rest = behind.strip_prefix(',').unwrap_or(behind);
    }
    (name, labels)
}

/// Reads all of an exposition: each family is told once, with HELP and TYPE in front of its series, and no series comes twice.
fn check_exposition(text: &str, is_open: bool) {
    let text = if is_open { text.strip_suffix("# EOF\n").expect("it has an end") } else { text };
    let (mut families, mut series) = (BTreeSet::new(), BTreeSet::new());
    let (mut helped, mut family, mut kind) = ("", "", "");
    for line in text.lines() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            helped = help.split_once(' ').expect(line).0;
            assert!(families.insert(helped), "{helped} is told twice");
            continue;
        }
        if let Some(told) = line.strip_prefix("# TYPE ") {
            (family, kind) = told.split_once(' ').expect(line);
            assert_eq!(family, helped, "HELP comes first");
            assert!(["gauge", "counter", "histogram", "unknown"].contains(&kind), "{line}");
            continue;
        }
        let (own, value) = line.rsplit_once(' ').expect(line);
        assert!(value == "+Inf" || value.parse::<f64>().is_ok(), "{line}");
        let (name, _) = series_of(own);
        assert!(name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'), "{line}");
        let endings: &[&str] = match kind {
            "histogram" => &["_bucket", "_count", "_sum"],
            "counter" if is_open => &["_total"],
            _ => &[""],
        };
        assert!(endings.iter().any(|end| name.strip_suffix(end) == Some(family)), "{line}");
        assert!(series.insert(own), "{own} comes twice");
    }
    assert!(families.len() > 50, "{text}");
}

/// A node on its own, with a password that nobody is told.
#[test]
fn a_node_that_serves_says_so() {
    let (dir, port) = (TempDir::new(), free_port());
    let more = ["--metrics-port", &port.to_string(), "--requirepass", "hunter2"];
    let node = Node::start(dir.path(), &more);
    let mut client = wait_for("it takes clients", || {
        let mut client = Client::connect(node.port).ok()?;
        (said(&mut client, "AUTH hunter2") == "OK").then_some(client)
    });
    wait_for("it is ready", || (told(port, "/readyz") == (200, "ok".to_owned())).then_some(()));
    assert_eq!(told(port, "/healthz"), (200, "ok".to_owned()));
    for line in ["SET a 1", "SET b 1 EX 1000", "GET a"] {
        said(&mut client, line);
    }

    let classic = get(port, "/metrics");
    assert_eq!(classic.status, 200);
    assert!(classic.head.contains("content-type: text/plain; version=0.0.4"), "{}", classic.head);
    check_exposition(&classic.body, false);
    for (series, expected) in [
        ("redis_up", 1.0),
        ("redis_connected_clients", 1.0),
        ("redis_db_keys{db=\"db0\"}", 2.0),
        ("redis_db_keys_expiring{db=\"db0\"}", 1.0),
        ("steadfast_ready", 1.0),
        ("steadfast_raft_role{role=\"leader\"}", 1.0),
        ("steadfast_raft_role{role=\"follower\"}", 0.0),
        ("steadfast_raft_leader_known", 1.0),
        ("steadfast_raft_lag_entries", 0.0),
        ("steadfast_disk_full", 0.0),
        ("steadfast_requests_unknown_total", 0.0),
    ] {
        assert_eq!(value(&classic.body, series), Some(expected), "{series}\n{}", classic.body);
    }
    for series in [
        "redis_memory_used_bytes",
        "redis_commands_processed_total",
        "steadfast_raft_term",
        "steadfast_log_bytes",
        "steadfast_fsync_duration_seconds_count",
        "steadfast_commit_duration_seconds_count",
    ] {
        assert!(value(&classic.body, series).is_some_and(|value| value >= 1.0), "{series}");
    }
    assert!(!classic.body.contains("hunter2"));

    let request = "GET /metrics HTTP/1.0\r\nAccept: application/openmetrics-text;version=1.0.0,*/*;q=0.1\r\n\r\n";
    let open = ask(port, request).expect("it answers");
    assert!(open.head.contains("content-type: application/openmetrics-text"), "{}", open.head);
    check_exposition(&open.body, true);

    assert_eq!(get(port, "/").status, 404);
    let head = ask(port, "HEAD /readyz HTTP/1.1\r\nHost: x\r\n\r\n").expect("it answers");
    assert_eq!((head.status, head.body.as_str()), (200, ""));
    let posted = ask(port, "POST /metrics HTTP/1.1\r\nHost: x\r\n\r\n").expect("it answers");
    assert_eq!(posted.status, 405);
}

/// Whoever connects and says nothing keeps nobody else from an answer.
#[test]
fn silent_connections_hold_nobody_up() {
    let (dir, port) = (TempDir::new(), free_port());
    let _node = Node::start(dir.path(), &["--metrics-port", &port.to_string()]);
    wait_for("it is ready", || (told(port, "/readyz").0 == 200).then_some(()));
    let silent: Vec<TcpStream> =
        (0..20).map(|_| TcpStream::connect(("127.0.0.1", port)).expect("it listens")).collect();
    assert_eq!(told(port, "/healthz").0, 200);
    drop(silent);
}

/// While a script keeps the event loop, the port answers, and says so; the figures of replication are there all the same.
#[test]
fn a_long_script_shows() {
    let (dir, port) = (TempDir::new(), free_port());
    let more = ["--metrics-port", &port.to_string(), "--script-instructions-max", "20000000000"];
    let mut node = Node::start(dir.path(), &more);
    let mut client = node.client();
    wait_for("it is ready", || (told(port, "/readyz").0 == 200).then_some(()));
    client.send(&["EVAL", "while true do end", "0"]).expect("it takes requests");
    wait_for("it shows", || {
        let (status, why) = told(port, "/healthz");
        (status == 503 && why.contains("the event loop has not answered")).then_some(())
    });
    let (status, why) = told(port, "/readyz");
    assert!(status == 503 && why.contains("a long command"), "{why}");
    let body = get(port, "/metrics").body;
    assert_eq!(value(&body, "redis_up"), Some(0.0), "{body}");
    assert!(value(&body, "steadfast_raft_term").is_some_and(|term| term >= 1.0), "{body}");
    node.kill();
}

/// A node that is cut off from the others is alive and not ready, says why, and counts whom it has refused. With them it is ready again.
#[test]
fn a_node_without_a_quorum_is_not_ready() {
    let ports: Vec<u16> = (0..3).map(|_| free_port()).collect();
    let mut cluster = Cluster::start(&["--request-timeout", "300ms"]);
    for (node, port) in cluster.nodes.iter_mut().zip(&ports) {
        node.kill();
        node.restart_once_with(&["--metrics-port", &port.to_string()]);
    }
    let ready =
        |port: u16| wait_for("it is ready", || (told(port, "/readyz").0 == 200).then_some(()));
    ports.iter().for_each(|port| ready(*port));
    let port = ports[0];
    wait_for("all are linked", || {
        let body = get(port, "/metrics").body;
        let up = |id| {
            value(&body, &format!("steadfast_raft_member_connected{{id=\"{id}\",votes=\"yes\"}}"))
        };
        assert_eq!(up(1), None, "it needs no link to itself");
        (up(2) == Some(1.0) && up(3) == Some(1.0)).then_some(())
    });

    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let why = wait_for("it knows that nobody leads", || {
        let (status, why) = told(port, "/readyz");
        (status == 503).then_some(why)
    });
    assert!(why.starts_with("nobody leads: "), "{why}");
    assert_eq!(told(port, "/healthz"), (200, "ok".to_owned()));
    let mut client = Client::connect(cluster.nodes[0].port).expect("it listens");
    let refused = client.refused(&["SET", "k", "v"]);
    assert!(refused.starts_with("CLUSTERDOWN"), "{refused}");
    let body = get(port, "/metrics").body;
    for (series, expected) in
        [("redis_up", 1.0), ("steadfast_ready", 0.0), ("steadfast_raft_leader_known", 0.0)]
    {
        assert_eq!(value(&body, series), Some(expected), "{series}\n{body}");
    }
    assert!(value(&body, "steadfast_requests_refused_total") >= Some(1.0), "{body}");

    cluster.nodes[1].restart();
    ready(port);
}

/// A port that is taken keeps the node from starting, and is named.
#[test]
fn a_port_that_is_taken_is_named() {
    let dir = TempDir::new();
    let taken = std::net::TcpListener::bind(("127.0.0.1", 0)).expect("there is a port");
    let port = taken.local_addr().expect("it has one").port().to_string();
    let own = free_port().to_string();
    let path = dir.path().display().to_string();
    let arguments = ["server", "--dir", &path, "--port", &own, "--metrics-port", &port];
    let said = refusal(&arguments);
    assert!(said.contains(&port) && said.contains("--metrics-port"), "{said}");
}
