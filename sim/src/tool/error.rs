//! Errors of the command-line tool.

use std::io;
use std::path::{Path, PathBuf};

use crate::plan::PlanError;
use crate::scenario;

/// An error that prevents a command from running. The tool prints it and exits with
/// [`ExitStatus::Error`](super::ExitStatus::Error).
#[derive(Debug, thiserror::Error)]
pub enum ToolError {
    /// A file or directory cannot be read or written.
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, #[source] io::Error),
    /// The process for a run cannot be started.
    #[error("failed to start a run: {0}")]
    Start(#[source] io::Error),
    /// A plan is not valid.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// A line in a file of outcomes is invalid. The fields are the path, the line number and the
    /// parse error.
    #[error("{}:{}: invalid outcome: {}", .0.display(), .1, .2)]
    Outcome(PathBuf, usize, #[source] serde_json::Error),
    /// No scenario has this name.
    #[error("unknown scenario {0}; available scenarios: {names}", names = scenario_names())]
    UnknownScenario(String),
    /// No injected bug has this name.
    #[error("unknown bug {0}; run `canary list` to see the available bugs")]
    UnknownBug(String),
    /// The simulator was built without the feature `canaries`.
    #[error(
        "this build does not include injected bugs. Enable them with: cargo run --release --bin \
         steadfast-sim --features canaries -- canary run --all"
    )]
    BuiltWithoutBugs,
    /// This value of `--seeds` is not a range.
    #[error("--seeds {0}: expected a range such as 0..1000")]
    MalformedRange(String),
    /// This value of `--seeds` is an empty range.
    #[error("--seeds {0}: the range is empty (its end is exclusive)")]
    EmptyRange(String),
    /// The plan to render has shards.
    #[error("`view` cannot draw a run with shards; use `replay --trace` instead")]
    ViewOfShards,
    /// The plan to minimize does not fail.
    #[error("the plan does not fail, so there is nothing to minimize")]
    NothingToMinimize,
}

impl ToolError {
    /// Returns a function that adds `path` to an I/O error.
    pub fn at(path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |error| Self::File(path.to_owned(), error)
    }
}

fn scenario_names() -> String {
    scenario::ALL.iter().map(|scenario| scenario.name).collect::<Vec<_>>().join(", ")
}
