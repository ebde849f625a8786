//! Peer authentication and cluster formation: impostors, joining nodes, a wrong `--cluster` list,
//! and the output of `cluster status`.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;
use steadfast_core::acl::{hash_password, hex};
use steadfast_replication::storage;
use steadfast_replication::transport::auth::Challenge;
use steadfast_replication::transport::frame;
use steadfast_server::config::Config;
use steadfast_server::os::FileDisk;

use crate::harness::{
    Client, Node, TempDir, free_port, query, startup_error, steadfast, wait_for, wait_for_log,
};
use crate::logins::log_in;
use crate::three_nodes::Cluster;

/// Runs `steadfast cluster`, and returns its exit code, standard output and standard error.
fn run_cluster_tool(port: u16, args: &[&str]) -> (i32, String, String) {
    let output = steadfast(&["cluster", "--port", &port.to_string()]).args(args).output();
    let output = output.expect("the binary runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (
        output.status.code().expect("the process exits normally"),
        text(&output.stdout),
        text(&output.stderr),
    )
}

/// Waits until `cluster status --json` exits with `code` and its output satisfies `condition`.
fn wait_for_status(port: u16, code: i32, condition: impl Fn(&Value) -> bool) -> Value {
    wait_for("the status is as expected", || {
        let (found, json, _) = run_cluster_tool(port, &["status", "--json"]);
        let status = serde_json::from_str(&json).expect("the output is JSON for every exit code");
        (found == code && condition(&status)).then_some(status)
    })
}

fn path(dir: &TempDir, name: &str) -> String {
    dir.path().join(name).display().to_string()
}

fn read_frame(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut header = [0; 8];
    stream.read_exact(&mut header).ok()?;
    let mut body = vec![0; u32::from_le_bytes(*header.first_chunk()?) as usize];
    stream.read_exact(&mut body).ok().map(|()| body)
}

/// A process on a stopped member's address impersonates that member and echoes each proof back. It
/// never receives a storage id.
#[test]
fn an_impostor_at_a_stopped_members_address_is_refused() {
    let mut cluster = Cluster::start(&[]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let storage_id = |dir: &TempDir| {
        let disk = FileDisk::unlocked(&path(dir, "")).expect("the directory exists");
        storage::read_meta(&disk)
            .expect("the metadata is intact")
            .expect("the metadata exists")
            .storage_id
            .to_le_bytes()
    };
    let storage_ids: Vec<_> = cluster.dirs.iter().map(storage_id).collect();
    let member = cluster.nodes[0].info("raft_member_3").expect("the member is listed");
    let address = member.split(['=', ',']).nth(1).expect("the member has an address");
    cluster.nodes[2].kill();

    let listener = TcpListener::bind(address).expect("the member has stopped");
    let mut proofs = 0;
    while proofs < 2 {
        let (mut stream, _) = listener.accept().expect("a member connects");
        let mut frames = 0;
        while let Some(mut body) = read_frame(&mut stream) {
            frames += 1;
            assert!(frames <= 2, "a member sent data after the invalid proof");
            assert!(!body.windows(16).any(|bytes| storage_ids.iter().any(|id| id == bytes)));
            if frames == 1 {
                let received =
                    Challenge::from_bytes(body.into()).expect("the first frame is a challenge");
                body = Challenge { from: 3, to: received.from, ..received }.to_bytes();
            }
            let mut framed = Vec::new();
            frame::encode(&mut framed, &body);
            let _ = stream.write_all(&framed); // the member may have timed out
        }
        proofs += usize::from(frames == 2);
    }
    wait_for_status(cluster.nodes[0].port, 1, |status| status["nodes"][2]["state"] == "down");
    drop(listener);
    cluster.nodes[2].restart();
    wait_for_status(cluster.nodes[0].port, 0, |status| status["health"] == "healthy");
}

/// Follows the instructions for copying the secret that `cluster add` prints. The secret is not
/// logged, and its file is readable only by the owner.
#[test]
fn a_new_node_is_added_with_the_generated_secret() {
    let dir = TempDir::new();
    let [first, second] = [1, 2].map(|id| format!("{id}=127.0.0.1:{}", free_port()));
    let (log, file) = (path(&dir, "log"), path(&dir, "secret"));
    let start = |name: &str, flags: &[&str]| {
        Node::start(
            &dir.path().join(name),
            &[flags, &["--logfile", &log, "--loglevel", "debug"]].concat(),
        )
    };
    let one = start("one", &["--node-id", "1", "--cluster", &first]);
    let mut two = start("two", &["--node-id", "2", "--cluster", &second, "--join"]);
    assert_eq!(query(&mut one.client(), "SET key value"), "OK");
    let advice = wait_for("the new node is refused", || {
        let (code, _, error) = run_cluster_tool(one.port, &["add", &second]);
        assert_eq!(code, 1);
        error.contains("does not have this cluster's secret").then_some(error)
    });
    assert!(
        advice.contains("steadfast cluster secret DIR") && advice.contains("--cluster-secret-file")
    );
    assert_eq!(run_cluster_tool(0, &["secret", &path(&dir, "two")]).0, 1);

    let (code, secret, _) = run_cluster_tool(0, &["secret", &path(&dir, "one")]);
    assert_eq!((code, secret.trim().len()), (0, 64));
    fs::write(&file, &secret).expect("the directory is writable");
    two.kill();
    two.restart_once_with(&["--cluster-secret-file", &file]);
    wait_for("the new node is added", || {
        (run_cluster_tool(one.port, &["add", &second]).0 == 0).then_some(())
    });
    assert_eq!(query(&mut two.client(), "GET key"), "value");

    let output =
        ["CONFIG GET *", "INFO everything"].map(|line| query(&mut two.client(), line)).concat();
    let log = wait_for_log(&log, "cluster secret");
    assert!(output.contains(&file));
    assert!(![log, output, advice].concat().contains(secret.trim()));
    let mode =
        fs::metadata(dir.path().join("one/meta")).expect("the file exists").permissions().mode();
    assert_eq!(mode & 0o077, 0);
}

/// The file takes precedence over the environment. An unusable secret prevents startup and is not
/// quoted in the error.
#[test]
fn the_secret_comes_from_a_file_or_the_environment() {
    let dir = TempDir::new();
    let file = path(&dir, "secret");
    let environment = |name: &str| match name {
        "STEADFAST_CLUSTER_SECRET" => Some("ab".repeat(32)),
        "STEADFAST_CLUSTER_SECRET_OLD" => Some("hunter2".to_owned()),
        _ => None,
    };
    let started = Config::load(&[], &environment).expect("the configuration is valid");
    let keys = started.config.cluster_secret.to_hex();
    assert!(keys.starts_with(&"ab".repeat(32)) && keys.lines().count() == 2);
    let output = format!("{started:?}");
    assert!(output.contains("short enough to be guessed") && !output.contains("hunter2"));

    fs::write(&file, "hunter2\r\n\r\n").expect("the directory is writable");
    let flags = ["--cluster-secret-file".to_owned(), file.clone()];
    let from_file = Config::load(&flags, &environment)
        .expect("the configuration is valid")
        .config
        .cluster_secret;
    assert_eq!(
        from_file.to_hex().lines().collect::<Vec<_>>(),
        keys.lines().skip(1).collect::<Vec<_>>()
    );

    for (text, reason) in [("\n", "it is empty"), ("hunter2\nb\nc", "more than two lines")] {
        fs::write(&file, text).expect("the directory is writable");
        let error = startup_error(&["server", "--dir", &path(&dir, "data"), &flags[0], &file]);
        assert!(
            error.contains(reason) && error.contains(&file) && !error.contains("hunter2"),
            "{error}"
        );
    }
    let error = startup_error(&["server", "--dir", &path(&dir, "data"), &flags[0], "/nowhere"]);
    assert!(error.contains("cannot use the cluster secret"), "{error}");
}

/// Comments give no key, in a file or in a variable that holds one. A secret that begins with `#` is
/// refused in a file, with the way to write it.
#[test]
fn comments_in_a_secret_file_are_no_secrets() {
    let dir = TempDir::new();
    let (file, secret) = (path(&dir, "secret"), format!("{}\n", "ab".repeat(32)));
    let load = |line: &str, variable: &str| {
        let flags: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        Config::load(&flags, &|name| (name == "STEADFAST_CLUSTER_SECRET").then(|| variable.into()))
    };
    let flags = format!(
        "--cluster-secret-file {file} --shard-secret-file {file} --shard a --node-id 1 --cluster 1=a:1"
    );
    for (header, has_note) in
        [("# Do not edit.\n", false), ("\u{feff}#\r\n  # a b\n####\n", false), ("#old\n", true)]
    {
        let text = format!("{header}{secret}");
        fs::write(&file, &text).expect("the directory is writable");
        let loaded = load(&flags, "").expect("the configuration is valid");
        assert_eq!(loaded.config.cluster_secret.to_hex(), secret);
        assert_eq!(loaded.config.shard.secret.to_hex(), secret);
        assert_eq!(!loaded.notes.is_empty(), has_note, "{:?}", loaded.notes);
        assert_eq!(load("", &text).expect("it is valid").config.cluster_secret.to_hex(), secret);
    }
    fs::write(&file, "#hunter2\n").expect("the directory is writable");
    let error = load(&flags, "").expect_err("the file has no secret").to_string();
    assert!(error.contains("only comments") && error.contains("sha256sum"), "{error}");
    assert!(!error.contains("hunter2"), "{error}");
    let literal = load("", "#hunter2").expect("a variable may begin with #").config.cluster_secret;
    assert_eq!(literal.to_hex().trim().as_bytes(), &hex(&hash_password(b"#hunter2"))[..]);
}

/// Nodes with different member lists report both lists. Once the list is corrected, the cluster
/// forms from the same directories.
#[test]
fn wrong_initial_member_list_can_be_corrected() {
    let dir = TempDir::new();
    let members = [1, 2, 3].map(|id| format!("{id}=127.0.0.1:{}", free_port()));
    let (short, full) = (members[..2].join(","), members.join(","));
    let start = |id: &str, list: &str| {
        Node::start(&dir.path().join(id), &["--node-id", id, "--cluster", list])
    };
    let mut nodes = [start("1", &short), start("2", &full), start("3", &full)];
    for node in &nodes {
        wait_for("the node shows both lists", || {
            let error = query(&mut Client::connect(node.port).ok()?, "RAFT NODES");
            let lists = error.split(' ').map(|token| token.trim_end_matches([',', '.']));
            (lists.filter(|token| [&short, &full].iter().any(|list| list == token)).count() == 2)
                .then_some(())
        });
    }
    nodes[0].kill();
    nodes[0].restart_once_with(&["--cluster", &full]);
    nodes.iter().for_each(|node| drop(node.client()));
}

/// No node reports a member that lost its disk as a healthy follower.
#[test]
fn status_reports_a_node_that_lost_its_disk() {
    let mut cluster = Cluster::start(&[]);
    let port = cluster.nodes[0].port;
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let status = wait_for_status(port, 0, |status| status["nodes"][2]["state"] == "ok");
    assert_eq!(
        (&status["health"], &status["problems"]),
        (&"healthy".into(), &Value::Array(Vec::new()))
    );
    assert!(status["leader"].is_u64());

    cluster.nodes[2].kill();
    fs::remove_dir_all(cluster.dirs[2].path()).expect("the directory exists");
    cluster.nodes[2].restart();
    let has_advice =
        |status: &Value| status["problems"].to_string().contains("steadfast cluster replace");
    let status = wait_for_status(port, 1, has_advice);
    assert_eq!(
        (&status["health"], &status["nodes"][2]["state"]),
        (&"degraded".into(), &"not-joined".into())
    );
    assert_eq!(status["nodes"][2]["role"], "none");
    wait_for("the table reports the same state", || {
        let (code, table, _) = run_cluster_tool(port, &["status"]);
        (code == 1 && table.contains("not-joined") && table.contains("health: degraded"))
            .then_some(())
    });
    wait_for_status(cluster.nodes[2].port, 3, has_advice);

    cluster.nodes[1].kill();
    wait_for_status(port, 2, |status| status["health"] == "critical" && status["leader"].is_null());
    cluster.nodes[0].kill();
    wait_for_status(port, 3, |status| status["health"] == "unknown");
}

/// A member that replies to AUTH with LOADING is reported as not serving, along with the reason.
#[test]
fn status_with_a_password_reports_a_member_that_does_not_serve() {
    let mut cluster = Cluster::start(&["--requirepass", "secret"]);
    cluster.nodes.iter().for_each(|node| drop(log_in(node, "secret")));
    cluster.nodes[2].kill();
    fs::remove_dir_all(cluster.dirs[2].path()).expect("the directory exists");
    cluster.nodes[2].restart();
    wait_for("the status explains why the node is not serving", || {
        let (code, json, _) =
            run_cluster_tool(cluster.nodes[0].port, &["status", "--json", "-a", "secret"]);
        let status: Value = serde_json::from_str(&json).expect("the output is JSON");
        let has_advice = status["problems"].to_string().contains("steadfast cluster replace");
        (code == 1 && status["nodes"][2]["state"] == "not-joined" && has_advice).then_some(())
    });
    for (queried, expected) in [(0, 1), (2, 3)] {
        wait_for("the text gives the reason once, and not as an error reply", || {
            let (code, text, _) =
                run_cluster_tool(cluster.nodes[queried].port, &["status", "-a", "secret"]);
            let has_advice = text.matches("steadfast cluster replace").count() == 1;
            (code == expected && has_advice && !text.contains("LOADING")).then_some(())
        });
    }
}
