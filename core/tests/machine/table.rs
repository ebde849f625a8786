//! Checks that every command in the table has a golden script that runs it.
//! `server/cli/tests/node/command_info.rs` compares the table entries with real servers.

use std::fs;
use std::path::PathBuf;

use steadfast_core::commands::TABLE;
use steadfast_core::spec::CommandSpec;
use steadfast_core::txn::Handler;

use crate::script::{expand_repeats, root, split};

/// Commands that always return an error.
const ALWAYS_FAIL: [&str; 2] = ["FUNCTION|KILL", "SCRIPT|KILL"];

/// Returns the path of a command's golden script. The subcommands of a container may share one.
pub fn golden_script(spec: &CommandSpec<Handler>) -> PathBuf {
    let group = TABLE.group_of(spec.name).expect("the command is in the table");
    let path = |name: &str| root().join(format!("{group:?}/{name}.golden").to_lowercase());
    let own = path(&spec.name.replace('|', "_"));
    spec.name
        .split_once('|')
        .filter(|_| !own.exists())
        .map_or_else(|| own.clone(), |(container, _)| path(container))
}

/// Each command must succeed at least once in the golden script that is named after it.
#[test]
fn every_command_has_a_script_that_runs_it() {
    let mut missing = Vec::new();
    for spec in TABLE.specs() {
        let path = golden_script(spec);
        let text = fs::read_to_string(&path).unwrap_or_default();
        let mut exchanges = text.lines().filter_map(|line| line.split_once(" → "));
        let runs = |(line, reply): (&str, &str)| {
            let argv = split(&expand_repeats(line));
            let found = TABLE.identify(&argv.iter().map(Vec::as_slice).collect::<Vec<_>>());
            found.is_some_and(|found| found.name == spec.name) && !reply.starts_with("(error)")
        };
        let always_fails = ALWAYS_FAIL.contains(&spec.name) && !text.is_empty();
        if !exchanges.any(runs) && !always_fails {
            missing.push(format!("{}: {}", spec.name, path.display()));
        }
    }
    assert!(missing.is_empty(), "commands that no script runs: {missing:#?}");
}
