//! Finds the faults between this node and the other shards that have lasted too long to be routine.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::directory::Directory;

/// How long it may take to open a link, or to copy the definitions.
const DELAY_MAX: Duration = Duration::from_secs(5);

/// The faults that have lasted for more than [`DELAY_MAX`].
#[derive(Debug, Default)]
pub(crate) struct LinkProblems {
    /// The names of the shards to or from which this node has no link.
    pub(crate) unreachable: Vec<String>,
    /// Whether this node lacks definitions that another shard has.
    pub(crate) is_outdated: bool,
}

/// When each current fault began.
#[derive(Default)]
pub(super) struct Faults {
    /// For each position in the layout whose shard is not linked.
    unlinked_since: BTreeMap<usize, Instant>,
    /// With the version that was missing then. Later changes do not extend the fault.
    outdated_since: Option<(u64, Instant)>,
}

impl Faults {
    /// Records the faults that have begun or ended. `version` is that of this node's definitions.
    pub(super) fn update(&mut self, directory: &Directory, version: u64) {
        let now = Instant::now();
        self.unlinked_since.retain(|shard, _| !directory.is_linked(*shard));
        for shard in directory.others().filter(|shard| !directory.is_linked(*shard)) {
            self.unlinked_since.entry(shard).or_insert(now);
        }
        let newest = directory.others().filter_map(|shard| directory.version_of(shard)).max();
        let begun = newest.filter(|newest| *newest > version).map(|newest| (newest, now));
        self.outdated_since = self.outdated_since.filter(|(it, _)| *it > version).or(begun);
    }

    /// Leaves out the faults that have ended since the last update.
    pub(super) fn problems(&self, directory: &Directory, version: u64) -> LinkProblems {
        let has_lasted = |since: &Instant| since.elapsed() > DELAY_MAX;
        let unreachable = directory.others().filter(|shard| {
            self.unlinked_since.get(shard).is_some_and(has_lasted) && !directory.is_linked(*shard)
        });
        LinkProblems {
            unreachable: unreachable.map(|shard| directory.name_of(shard).to_owned()).collect(),
            is_outdated: self.outdated_since.is_some_and(|it| it.0 > version && has_lasted(&it.1)),
        }
    }
}
