//! The health problems and the metrics of a shard's node, and their effect on `cluster status`.

use crate::harness::{Client, Node, format_reply, free_port, query, steadfast, wait_for};
use crate::metrics::{status_and_body, value};
use crate::shards::Shards;

/// The metrics port of a node of shard `a`.
struct Monitored(u16);

impl Monitored {
    /// Restarts `node` with a metrics port.
    fn restart(node: &mut Node) -> Self {
        let port = free_port();
        node.kill_and_restart_with(&["--metrics-port", &port.to_string()]);
        Self(port)
    }

    /// `labels` are those that follow the label `shard`.
    fn wait_for(&self, name: &str, labels: &str, expected: f64) {
        let series = format!("steadfast_{name}{{shard=\"a\"{labels}}}");
        wait_for(&format!("{series} is {expected}"), || {
            (value(&status_and_body(self.0, "/metrics").1, &series) == Some(expected)).then_some(())
        });
    }

    fn wait_for_problem(&self, name: &str) {
        self.wait_for("health_problem", &format!(",problem=\"{name}\""), 1.0);
    }

    fn wait_for_no_warning(&self) {
        self.wait_for("ready", "", 1.0);
        wait_for("the warnings about shards have ended", || {
            (!status_and_body(self.0, "/metrics").1.contains("problem=\"shard-")).then_some(())
        });
    }
}

/// Checks that `cluster status` prints `note`, and still reports the shard as healthy.
#[track_caller]
fn assert_healthy_with(node: &Node, note: &str) {
    let mut command = steadfast(&["cluster", "-p", &node.port.to_string(), "status"]);
    let output = command.output().expect("run steadfast");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains(note), "{text}");
}

#[test]
fn shard_without_slots_is_ready_and_warns() {
    let mut shards = Shards::start_without_slots(1, 1, &[]);
    let a = Monitored::restart(&mut shards.nodes[0][0]);
    a.wait_for_problem("shard-without-slots");
    a.wait_for("shard_slots", "", 0.0);
    a.wait_for("ready", "", 1.0);
    assert_healthy_with(&shards.nodes[0][0], "steadfast shard create");
    let body = status_and_body(a.0, "/metrics").1;
    let mut series = body.lines().filter(|line| !line.starts_with('#'));
    assert_eq!(series.find(|line| !line.contains("{shard=\"a\"")), None);
}

#[test]
fn stalled_shard_is_reported_and_does_not_block_maintenance() {
    let mut shards = Shards::start(2, 1, &[]);
    let a = Monitored::restart(&mut shards.nodes[0][0]);
    a.wait_for("shard_linked_nodes", ",to=\"b\"", 1.0);
    a.wait_for("shard_slots", "", 8192.0);
    assert_ne!(shards.nodes[0][0].info("mem_cluster_links").expect("a field"), "0");

    shards.nodes[1][0].pause();
    let (mut client, message) = (shards.client(0), "m".repeat(1_000_000));
    for _ in 0..60 {
        client.call(&["PUBLISH", "news", &message]).expect("a reply");
    }
    a.wait_for("shard_link_overflows_total", "", 1.0);
    a.wait_for_problem("shard-unreachable");
    a.wait_for("shard_linked_nodes", ",to=\"b\"", 0.0);
    a.wait_for("shard_nodes", ",to=\"b\"", 1.0);
    a.wait_for("ready", "", 1.0);
    assert_healthy_with(&shards.nodes[0][0], "node 1: no link to or from shard b");
    assert_eq!(query(&mut client, "CLUSTER MOVESLOTS b 0-9"), "OK");
    a.wait_for("shard_move_remaining_slots", "", 10.0);

    shards.nodes[1][0].signal("CONT");
    a.wait_for("shard_slots", "", 8182.0);
    a.wait_for("shard_move_remaining_slots", "", 0.0);
    a.wait_for_no_warning();
}

/// The last node of shard `b` still has its links, but cannot log a copy of the definitions.
#[test]
fn shard_that_cannot_copy_the_definitions_warns() {
    let mut shards = Shards::start(2, 2, &["--request-timeout", "1s"]);
    let is_outdated = |node: &Node| {
        let mut client = Client::connect(node.port).ok()?;
        let info = format_reply(&client.call(&["INFO", "health"]).ok()?);
        Some(info.contains(":warning shard-outdated "))
    };
    shards.nodes[1][1].kill();
    wait_for("the configuration shard has applied a change", || {
        query(&mut shards.client(0), "ACL SETUSER bob").contains("not confirmed").then_some(())
    });
    wait_for("the warning begins", || is_outdated(&shards.nodes[1][0])?.then_some(()));
    assert_eq!(is_outdated(&shards.nodes[0][0]), Some(false));
    shards.nodes[1][1].restart();
    wait_for("the warning ends", || (!is_outdated(&shards.nodes[1][0])?).then_some(()));
    assert_eq!(query(&mut shards.client(1), "ACL USERS"), "[bob default]");
}

#[test]
fn cluster_nodes_lists_the_ports_of_the_links() {
    let shards = Shards::start(2, 1, &[]);
    let lines = query(&mut shards.client(0), "CLUSTER NODES");
    for (shard, nodes) in shards.nodes.iter().enumerate() {
        let setting = query(&mut shards.client(shard), "CONFIG GET cluster-port");
        let port = setting.trim_matches(|it: char| !it.is_ascii_digit());
        assert!(lines.contains(&format!(":{}@{port} ", nodes[0].port)), "{lines}");
    }
}
