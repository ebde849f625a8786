//! Runs the commands in each section of docs/disaster-recovery.md against the failure that the
//! section describes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::harness::{Node, TempDir, free_port, query, steadfast, wait_for};
use crate::recover::{SMALL_SEGMENTS, corrupt, locate, write};
use crate::three_nodes::Cluster;

const PAGE: &str = include_str!("../../../../docs/disaster-recovery.md");

/// Returns the page's commands, grouped by heading.
fn sections() -> BTreeMap<&'static str, Vec<&'static str>> {
    let (mut sections, mut heading) = (BTreeMap::<_, Vec<_>>::new(), "");
    for line in PAGE.lines() {
        if line.starts_with('#') {
            heading = line.trim_start_matches(['#', ' ']);
        } else if let Some(command) = line.strip_prefix("    ") {
            sections.entry(heading).or_default().push(command);
        }
    }
    sections
}

/// Follows the page in a temporary directory.
struct Operator {
    /// The sections that have not been run.
    sections: BTreeMap<&'static str, Vec<&'static str>>,
    nodes: Vec<Node>,
    dir: TempDir,
}

impl Operator {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs the commands of a section, replacing example values with real ones. A command with the
    /// comment `# fails` must fail.
    fn follow(&mut self, heading: &str, replacements: &[(&str, String)]) {
        self.nodes.clear();
        for line in self.sections.remove(heading).expect("the page has this section") {
            let (command, comment) = line.split_once('#').unwrap_or((line, ""));
            let (command, redirect) = command.split_once(" > ").unwrap_or((command, ""));
            let port = self.nodes.first().map_or(0, |node| node.port);
            let mut command = command
                .replace("--host redis-1", &format!("--port {port}"))
                .replace("-h redis-1", &format!("-p {port}"));
            for (example, real) in replacements {
                command = command.replace(example, real);
            }
            match &command.split_whitespace().collect::<Vec<_>>()[..] {
                ["steadfast", "server", flags @ .., "--dir", dir] => {
                    self.nodes.push(Node::start(&self.path(dir), flags));
                    drop(self.nodes[0].client());
                }
                // A node that has just become a voter may still be loading.
                ["steadfast", arguments @ ..] if arguments.last() == Some(&"status") => {
                    wait_for("the cluster is healthy", || {
                        steadfast(arguments)
                            .output()
                            .expect("the tool runs")
                            .status
                            .success()
                            .then_some(())
                    });
                }
                ["steadfast", arguments @ ..] => {
                    let output = steadfast(arguments).current_dir(self.dir.path()).output();
                    let output = output.expect("the tool runs");
                    let fails = comment.starts_with(" fails");
                    assert_eq!(output.status.success(), !fails, "{command}: {output:?}");
                    if !redirect.is_empty() {
                        std::fs::write(self.path(redirect), output.stdout)
                            .expect("the directory is writable");
                    }
                }
                _ => panic!("the test cannot run {command}"),
            }
        }
    }

    /// Starts the recovered node, reads the key `list`, and removes the node's directory.
    fn recovered_list(&self) -> String {
        let list =
            query(&mut Node::start(&self.path("recovered"), &[]).client(), "LRANGE list 0 -1");
        std::fs::remove_dir_all(self.path("recovered")).expect("the directory exists");
        list
    }
}

#[test]
fn the_documented_procedures_work() {
    let mut operator = Operator { sections: sections(), nodes: Vec::new(), dir: TempDir::new() };
    single_node_disasters(&mut operator);
    cluster_disasters(&mut operator);
    assert!(operator.sections.is_empty(), "not run: {:?}", operator.sections);
}

fn single_node_disasters(operator: &mut Operator) {
    let data = operator.path("data");
    let mut node = Node::start(&data, &SMALL_SEGMENTS);
    write(&mut node.client(), &["RPUSH list a", "RPUSH list mistake", "RPUSH list b"]);
    node.kill();
    let (index, request) = locate(&data, "mistake");

    let skip = [("1042:2", format!("{index}:{request}")), ("1042", index.to_string())];
    operator.follow("A request cannot be applied", &skip);
    assert_eq!(operator.recovered_list(), "[a b]");

    operator.follow("Undo a mistake", &[("1041", (index - 1).to_string())]);
    assert_eq!(operator.recovered_list(), "[a]");

    corrupt(&data, "log-", "mistake");
    operator.follow("A single node is damaged", &[]);
    assert_eq!(operator.recovered_list(), "[a]");
}

fn cluster_disasters(operator: &mut Operator) {
    let mut cluster = Cluster::start(&SMALL_SEGMENTS);
    write(&mut cluster.nodes[0].client(), &["RPUSH list a", "SAVE", "RPUSH list b", "WAIT 2 0"]);
    cluster.nodes.iter_mut().for_each(Node::kill);
    let dir = |at: usize| cluster.dirs[at].path().display().to_string();
    let survivors = [("data1", dir(0)), ("data2", dir(1))];

    operator.follow("Only a minority is left", &survivors);
    assert_eq!(operator.recovered_list(), "[a b]");

    operator.follow("The cluster has lost its quorum", &survivors);
    operator.follow("Start the recovered node", &[]);
    write(&mut operator.nodes[0].client(), &["RPUSH list c"]);

    let hosts = ["redis-1:7000", "redis-2:7000", "redis-3:7000"];
    let addresses = hosts.map(|host| (host, format!("127.0.0.1:{}", free_port())));
    let secret_file = [("secret.txt", operator.path("secret.txt").display().to_string())];
    operator.follow("Grow to three nodes", &[&addresses[..], &secret_file].concat());
    // The two new nodes are a majority without the recovered one.
    operator.nodes[0].kill();
    wait_for("the new nodes serve the data", || {
        (query(&mut operator.nodes[2].client(), "LRANGE list 0 -1") == "[a b c]").then_some(())
    });

    // The expanded cluster can be recovered too. Its voters are derived from the membership changes
    // in its log.
    operator.nodes.clear();
    let recover = |dirs: &str| {
        let mut command = steadfast(&["recover", "--output", "again"]);
        command.args(dirs.split(' ').flat_map(|dir| ["--dir", dir]));
        command.current_dir(operator.dir.path()).output().expect("the tool runs").status.success()
    };
    assert!(!recover("recovered") && recover("new2 new3"));
}
