//! Counts the faults injected in a run and their effects, so that a sweep can verify that its seeds
//! actually caused failures. Faults are counted by family (`Fault::family`). Effects are counted
//! under the names defined here.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Events that must occur at least once in a long sweep, each with the message that is reported if
/// it does not.
const REQUIRED_EVENTS: [(&str, &str); 9] = [
    (POWER_CUTS_LOSSY, "no power cut lost unsynced data"),
    ("power-cut", "no node lost power while the others kept running"),
    (DOWN_POWER_CUTS, "no node lost power while it was already down"),
    (SNAPSHOT_INSTALLS, "no node installed a snapshot from a peer"),
    (GRACEFUL_SHUTDOWNS, "no process shut down gracefully"),
    ("cut", "no node was partitioned"),
    ("pause", "no process was paused"),
    ("slow-network", "the network was never slowed down"),
    (ELECTIONS, "the leader never changed after the first election"),
];

/// Power cuts on a node that was already down.
pub const DOWN_POWER_CUTS: &str = "power-cuts-while-down";
/// Power cuts that lost unsynced data.
pub const POWER_CUTS_LOSSY: &str = "power-cuts-with-losses";
/// Unsynced sectors lost in power cuts.
pub const SECTORS_LOST: &str = "sectors-lost";
/// Unsynced directory operations lost in power cuts.
pub const DIRECTORY_OPS_LOST: &str = "directory-ops-lost";
/// Injected disk errors that affected an operation.
pub const DISK_ERRORS: &str = "disk-errors";
/// Processes that exited on their own for an expected reason, such as a disk error.
pub const SELF_EXITS: &str = "self-exits";
/// Processes that shut down on request.
pub const GRACEFUL_SHUTDOWNS: &str = "graceful-shutdowns";
/// Snapshots that replaced the state of a running node.
pub const SNAPSHOT_INSTALLS: &str = "snapshot-installs";
/// Objects for which a black-box checker searched for a valid order of operations.
pub const SEARCHED: &str = "objects-searched";
/// Searched objects for which the checker gave up without a result.
pub const UNDECIDED: &str = "objects-undecided";
/// The maximum percentage of searched objects that may remain undecided. The limit applies only
/// after `SEARCHED_MIN` objects have been searched.
const UNDECIDED_MAX_PERCENT: u64 = 2;
const SEARCHED_MIN: u64 = 500;
/// Batches of slots that a target has activated.
pub const BATCHES_MOVED: &str = "batches-moved";
/// Batches of slots that a source has taken back.
pub const BATCHES_ABORTED: &str = "batches-aborted";
/// The number of terms in the log, excluding the first.
pub const ELECTIONS: &str = "elections";

/// Counters of faults and their effects, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultCounts(BTreeMap<String, u64>);

impl FaultCounts {
    /// Adds `times` to the counter `name`.
    pub fn count(&mut self, name: &str, times: u64) {
        *self.0.entry(name.to_owned()).or_default() += times;
    }

    /// Returns the counter `name`.
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Adds all counters of another run.
    pub fn add(&mut self, other: &Self) {
        other.0.iter().for_each(|(name, times)| self.count(name, *times));
    }

    /// Formats the counters as `name=count` pairs.
    pub fn summary(&self) -> String {
        let counts: Vec<String> =
            self.0.iter().map(|(name, times)| format!("{name}={times}")).collect();
        counts.join(" ")
    }

    /// Returns an error message if too many of the searched objects remained undecided.
    pub fn undecided_error(&self) -> Option<String> {
        let (searched, undecided) = (self.get(SEARCHED), self.get(UNDECIDED));
        let many = searched >= SEARCHED_MIN && undecided * 100 > searched * UNDECIDED_MAX_PERCENT;
        many.then(|| {
            format!("the search for a valid order gave up on {undecided} of {searched} objects")
        })
    }

    /// Returns a message for each required event that never occurred.
    pub fn missing(&self) -> Vec<&'static str> {
        let never = |name: &str| self.get(name) == 0;
        REQUIRED_EVENTS.iter().filter(|(name, _)| never(name)).map(|(_, text)| *text).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_add_up_and_missing_events_are_reported() {
        let mut counts = FaultCounts::default();
        assert_eq!(counts.missing().len(), REQUIRED_EVENTS.len());
        counts.count("kill", 2);
        counts.count(POWER_CUTS_LOSSY, 1);
        counts.add(&counts.clone());
        let mut searches = FaultCounts::default();
        searches.count(SEARCHED, 1000);
        searches.count(UNDECIDED, 20);
        assert_eq!(searches.undecided_error(), None);
        searches.count(UNDECIDED, 1);
        assert!(searches.undecided_error().is_some_and(|text| text.contains("21 of 1000")));
        assert_eq!(counts.summary(), "kill=4 power-cuts-with-losses=2");
        assert_eq!(counts.missing().len(), REQUIRED_EVENTS.len() - 1);
    }
}
