//! Every command of the table has a golden script that runs it. `server/tests/node/command_info.rs` compares the entries with real servers.

use std::fs;
use std::path::PathBuf;

use steadfast_core::commands::TABLE;
use steadfast_core::spec::CommandSpec;
use steadfast_core::txn::Handler;

use crate::script::{root, split, unroll};

/// Commands that never answer anything but an error.
const ONLY_REFUSE: [&str; 2] = ["FUNCTION|KILL", "SCRIPT|KILL"];

/// The path of a command's golden script.
pub fn golden_script(spec: &CommandSpec<Handler>) -> PathBuf {
    let group = TABLE.group_of(spec.name).expect("the command is in the table");
    root().join(format!("{group:?}/{}.golden", spec.name.replace('|', "_")).to_lowercase())
}

/// A command without a script that it answers, in the file of its name, does not land.
#[test]
fn every_command_has_a_script_that_runs_it() {
    let mut missing = Vec::new();
    for spec in TABLE.specs() {
        let path = golden_script(spec);
        let text = fs::read_to_string(&path).unwrap_or_default();
        let mut answers = text.lines().filter_map(|line| line.split_once(" → "));
        let runs = |(line, answer): (&str, &str)| {
            let argv = split(&unroll(line));
            let found = TABLE.identify(&argv.iter().map(Vec::as_slice).collect::<Vec<_>>());
            found.is_some_and(|found| found.name == spec.name) && !answer.starts_with("(error)")
        };
        let refuses = ONLY_REFUSE.contains(&spec.name) && !text.is_empty();
        if !answers.any(runs) && !refuses {
            missing.push(format!("{}: {}", spec.name, path.display()));
        }
    }
    assert!(missing.is_empty(), "commands that no script runs: {missing:#?}");
}
