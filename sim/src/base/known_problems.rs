//! The simulator's rows in `docs/known-problems.md`. A row `simulator/CHECKER/SCENARIO` covers the
//! violations that one checker finds in one situation. `sim/tests/sim/seeds.rs` fails if that
//! scenario no longer shows the problem.

use std::fmt;

const PAGE: &str = include_str!("../../../docs/known-problems.md");

/// The circumstances of a violation, which tell a known problem from a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Situation {
    /// A node evicted keys during a restore.
    FullRestore,
}

impl Situation {
    /// Returns the name of the scenario that sets up this situation.
    pub const fn scenario(self) -> &'static str {
        match self {
            Self::FullRestore => "full-restore",
        }
    }
}

/// A bug that the simulator finds and that has not been fixed yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KnownProblem {
    /// The name of the checker that finds it.
    pub check: &'static str,
    /// The name of the scenario that shows it.
    pub scenario: &'static str,
}

impl fmt::Display for KnownProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "simulator/{}/{}", self.check, self.scenario)
    }
}

/// Returns the problems that were listed when the simulator was built.
pub fn all() -> impl Iterator<Item = KnownProblem> {
    PAGE.lines().filter_map(|line| line.strip_prefix("| `simulator/")).map(|row| {
        let name = row.split_once('`').and_then(|(name, _)| name.split_once('/'));
        let (check, scenario) = name.expect("a row starts with `simulator/CHECKER/SCENARIO`");
        KnownProblem { check, scenario }
    })
}
