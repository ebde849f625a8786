//! Why a command of the tool cannot be carried out.

use std::io;
use std::path::{Path, PathBuf};

use crate::plan::PlanError;
use crate::scenario;

/// Why a command cannot be carried out. The tool prints it and exits with [`Exit::Impossible`](super::Exit::Impossible).
#[derive(Debug, thiserror::Error)]
pub enum ToolError {
    /// A file or folder cannot be read or written.
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, #[source] io::Error),
    /// The process for a run cannot be started.
    #[error("a run can't be started: {0}")]
    Start(#[source] io::Error),
    /// A plan is not valid.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// The line with this number in a file of outcomes is not valid.
    #[error("{}:{}: no outcome: {}", .0.display(), .1, .2)]
    Outcome(PathBuf, usize, #[source] serde_json::Error),
    /// No scenario has this name.
    #[error("no scenario is called {0}; there are: {names}", names = scenario_names())]
    UnknownScenario(String),
    /// No injected bug has this name.
    #[error("no planted bug is called {0}; see: canary list")]
    UnknownBug(String),
    /// The simulator was built without the feature `canaries`.
    #[error(
        "this build holds no planted bugs. Build the simulator with them: \
         cargo run --release --bin steadfast-sim --features canaries -- canary run --all"
    )]
    BuiltWithoutBugs,
    /// This value of `--seeds` is not a range.
    #[error("--seeds {0}: a range looks like 0..1000")]
    MalformedRange(String),
    /// This value of `--seeds` is an empty range.
    #[error("--seeds {0}: there is no seed in this range; the end is not part of it")]
    EmptyRange(String),
    /// The plan to minimize does not fail.
    #[error("all promises hold in this plan: there is nothing to minimize")]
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
