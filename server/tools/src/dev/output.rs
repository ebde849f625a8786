//! Prints the state of the cluster: for a person, or as one JSON object per line. docs/testing.md describes those.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::time::sleep;

use super::demo::{Demo, DemoCounts};
use super::relay::ReplyDrops;
use super::supervisor::{NodeStatus, Supervisor};
use super::{POLL_INTERVAL, input};
use crate::progress::{print_notice, print_result};

/// How often the demo's counts are printed. A terminal gets fewer lines, because the user types
/// commands there.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const TERMINAL_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A running cluster, and the format in which it is described.
#[derive(Clone)]
pub(super) struct Output {
    pub(super) groups: Vec<Arc<Supervisor>>,
    /// `None` without `--faults`.
    pub(super) drops: Option<Arc<ReplyDrops>>,
    pub(super) is_json: bool,
}

fn describe(group: &Supervisor, node: NodeStatus) -> Value {
    let NodeStatus { id, addresses, state, pid, is_cut_off } = node;
    json!({
        "id": id, "shard": group.shard(), "port": addresses.client.port(), "url": format!("redis://{}", addresses.client),
        "http": format!("http://{}", addresses.http), "state": state.to_string(), "pid": pid, "cut_off": is_cut_off,
    })
}

impl Output {
    fn nodes(&self) -> Vec<Value> {
        self.groups
            .iter()
            .flat_map(|group| group.nodes().into_iter().map(|it| describe(group, it)))
            .collect()
    }

    pub(super) fn ready(&self, dir: &Path, is_temporary: bool) {
        let (groups, console) =
            (&self.groups, |group: &Supervisor| format!("http://{}", group.ports().console()));
        if self.is_json {
            let dir = dir.display().to_string();
            return print_result(
                json!({"event": "ready", "nodes": self.nodes(), "dir": dir, "console": console(&groups[0])}),
            );
        }
        self.print_table();
        let lifetime = if is_temporary { " (removed at exit)" } else { "" };
        print_result(format_args!("\nData and logs: {}{lifetime}", dir.display()));
        let port = groups[0].nodes()[0].addresses.client.port();
        if groups[0].shard().is_some() {
            print_result(format_args!(
                "Connect with:  steadfast cli -c -p {port}, or a cluster client"
            ));
            print_result(format_args!("Status:        steadfast shard status -p {port}"));
        } else {
            print_result(format_args!("Connect with:  steadfast cli -p {port}"));
        }
        for group in groups {
            let shard = group.shard().map_or_default(|name| format!(" (shard {name})"));
            print_result(format_args!("Web console:   {}{shard}", console(group)));
        }
        print_result(format_args!(
            "\n{}\nThe cluster is ready. Press Ctrl-C to stop it.",
            input::help(self)
        ));
    }

    fn print_table(&self) {
        let column = |shard: Option<&str>| shard.map_or_default(|text| format!("{text:<7}"));
        let shard = column(self.groups[0].shard().map(|_| "shard"));
        print_result(format_args!("{shard}{:<6}{:<18}{:<24}pid", "node", "clients", "HTTP"));
        for group in &self.groups {
            for NodeStatus { id, addresses, pid, .. } in group.nodes() {
                let (client, http) = (addresses.client, format!("http://{}", addresses.http));
                let (shard, pid) = (
                    column(group.shard()),
                    pid.map_or_else(|| "-".to_owned(), |it| it.to_string()),
                );
                print_result(format_args!("{shard}{id:<6}{client:<18}{http:<24}{pid}"));
            }
        }
    }

    /// Answers a command. For a person, [`Self::follow`] reports most effects.
    pub(super) fn command_ended(&self, line: &str, result: Result<Option<u64>, String>) {
        let drops = self.drops.as_ref().map_or(0, |drops| drops.count());
        match result {
            Ok(node) if self.is_json => {
                print_result(
                    json!({"event": "done", "node": node, "nodes": self.nodes(), "pending_drops": drops}),
                );
            }
            Err(message) if self.is_json => {
                print_result(json!({"event": "error", "message": message}));
            }
            Err(message) => print_notice(format_args!("steadfast: {message}")),
            Ok(None) if line == "status" => self.print_table(),
            Ok(None) => print_result(format_args!("replies to drop: {drops}")),
            Ok(Some(id)) if line.starts_with("wait") => {
                print_result(format_args!("node {id} serves clients"));
            }
            Ok(Some(_)) => {}
        }
    }

    /// Prints each change to the state of a node, and the counts of the demo. Never returns.
    pub(super) async fn follow<T>(
        &self,
        mut known: Vec<Vec<NodeStatus>>,
        demo: Option<&Demo>,
    ) -> T {
        let interval =
            if io::stdout().is_terminal() { TERMINAL_REPORT_INTERVAL } else { REPORT_INTERVAL };
        let mut next_report = Some(Instant::now() + REPORT_INTERVAL);
        loop {
            sleep(POLL_INTERVAL).await;
            for (group, known) in self.groups.iter().zip(&mut known) {
                let nodes = group.nodes();
                for (node, _) in nodes.iter().zip(&*known).filter(|(node, before)| node != before) {
                    self.node_changed(group, *node);
                }
                *known = nodes;
            }
            if let Some(counts) = demo
                .filter(|_| next_report.is_some_and(|at| at <= Instant::now()))
                .map(Demo::counts)
            {
                print_counts(&counts, self.is_json);
                next_report = counts.stopped.is_none().then(|| Instant::now() + interval);
            }
        }
    }

    fn node_changed(&self, group: &Supervisor, node: NodeStatus) {
        if self.is_json {
            return print_result(json!({"event": "changed", "node": describe(group, node)}));
        }
        let cut_off = if node.is_cut_off { " and cut off" } else { "" };
        let pid = node.pid.map_or_default(|pid| format!(" (pid {pid})"));
        print_result(format_args!("{} is {}{cut_off}{pid}", group.node_name(node.id), node.state));
    }
}

pub(super) fn print_counts(counts: &DemoCounts, is_json: bool) {
    if is_json {
        let (acknowledged, DemoCounts { lost, unexpected, stopped, .. }) =
            (counts.acknowledged(), counts);
        print_result(
            json!({"event": "demo", "acknowledged": acknowledged, "lost": lost, "unexpected": unexpected, "stopped": stopped}),
        );
    } else {
        print_result(format_args!("demo: {counts}"));
    }
}
