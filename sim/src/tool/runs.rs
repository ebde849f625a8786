//! Selects the scenarios and seeds of a sweep.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::ToolError;
use crate::plan::Plan;
use crate::scenario::{self, Scenario};

/// The name that selects all targeted scenarios, meaning every scenario except `swarm` and `calm`.
pub const DESIGNED: &str = "designed";

/// The seeds to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Seeds {
    /// A fixed range.
    Range(std::ops::Range<u64>),
    /// Fresh seeds, until this much real time has passed.
    For(Duration),
}

/// A set of scenarios and the seeds to run for each.
#[derive(Debug, Clone)]
pub struct RunSelection {
    /// The scenarios. Never empty.
    pub scenarios: Vec<&'static Scenario>,
    /// The seeds.
    pub seeds: Seeds,
}

impl RunSelection {
    /// Returns the first seed, the plans, and the time limit if there is one.
    pub fn plans(&self) -> (u64, impl Iterator<Item = Plan> + '_, Option<Duration>) {
        let (range, time_limit) = match &self.seeds {
            Seeds::Range(range) => (range.clone(), None),
            Seeds::For(duration) => (new_seeds(), Some(*duration)),
        };
        let first = range.start;
        let plans_of_seed = |seed| self.scenarios.iter().map(move |scenario| scenario.plan(seed));
        (first, range.flat_map(plans_of_seed), time_limit)
    }

    /// Returns the number of plans, if it is known in advance.
    pub fn count(&self) -> Option<u64> {
        match &self.seeds {
            Seeds::Range(range) => Some((range.end - range.start) * self.scenarios.len() as u64),
            Seeds::For(_) => None,
        }
    }

    /// Returns a label for the progress line.
    pub fn name(&self) -> String {
        match &self.scenarios[..] {
            [one] => one.name.to_owned(),
            several => format!("{} scenarios", several.len()),
        }
    }
}

/// Returns a seed range that starts at the current Unix time in milliseconds, so that each sweep
/// tries different seeds.
#[allow(clippy::disallowed_methods)] // real time, outside the simulation
fn new_seeds() -> std::ops::Range<u64> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let first = now.as_millis() as u64;
    first..u64::MAX
}

/// Looks up a scenario by name.
///
/// # Errors
/// Fails if the name is unknown.
pub fn scenario_named(name: &str) -> Result<&'static Scenario, ToolError> {
    scenario::find(name).ok_or_else(|| ToolError::UnknownScenario(name.to_owned()))
}

/// Looks up a comma-separated list of scenarios. `designed` expands to all targeted scenarios.
///
/// # Errors
/// Fails if any name is unknown.
pub fn scenarios_named(names: &str) -> Result<Vec<&'static Scenario>, ToolError> {
    let mut scenarios = Vec::new();
    for name in names.split(',') {
        if name == DESIGNED {
            scenarios.extend(scenario::ALL.iter().filter(|scenario| scenario.is_designed()));
        } else {
            scenarios.push(scenario_named(name)?);
        }
    }
    Ok(scenarios)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenarios_are_chosen_by_name() {
        let chosen = |names| scenarios_named(names).map(|all| all.len()).ok();
        assert_eq!(chosen("swarm"), Some(1));
        assert_eq!(chosen("swarm,calm"), Some(2));
        assert_eq!(chosen("designed"), Some(scenario::ALL.len() - 2));
        assert_eq!(chosen("calm,designed,swarm"), Some(scenario::ALL.len()));
        assert!(chosen("swarm,").is_none() && chosen("nothing").is_none());
        let scenarios = scenarios_named("swarm,calm").expect("both scenarios exist");
        let runs = RunSelection { scenarios, seeds: Seeds::Range(3..5) };
        let (first, plans, time_limit) = runs.plans();
        let plans: Vec<_> = plans.map(|plan| (plan.header.scenario, plan.header.seed)).collect();
        assert_eq!((first, time_limit, runs.count()), (3, None, Some(4)));
        let expected = [("swarm", 3), ("calm", 3), ("swarm", 4), ("calm", 4)];
        assert_eq!(plans, expected.map(|(name, seed)| (name.to_owned(), seed)));
    }
}
