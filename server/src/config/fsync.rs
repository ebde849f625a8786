//! `appendfsync`. The log's policy is chosen at the start; a weaker one that is requested later, or in a cluster, is only recorded.

use steadfast_replication::storage::Fsync;

use super::Config;
use super::error::ValueError;
use super::server::name_of;

const NAME: &str = "appendfsync";
/// From the strongest to the weakest.
const POLICIES: &[(&str, Fsync)] =
    &[("always", Fsync::Always), ("everysec", Fsync::EverySecond), ("no", Fsync::No)];

/// The policy that was requested last.
pub(super) fn show(config: &Config) -> String {
    let requested = config.idle.get(NAME);
    requested.map_or_else(|| name_of(POLICIES, config.appendfsync), |name| name.reveal()).to_owned()
}

/// Records a requested policy, unless the log is synced less often than it asks for.
pub(super) fn request(config: &mut Config, text: &str) -> Result<(), ValueError> {
    let mut satisfied = POLICIES.iter().skip_while(|(_, policy)| *policy != config.appendfsync);
    if !satisfied.any(|(name, _)| *name == text) {
        return Err(ValueError::Invalid(
            "the log cannot be synced more often than at the start; restart the node with this value",
        ));
    }
    config.idle.insert(NAME, text.into());
    Ok(())
}

impl Config {
    /// Makes the requested policy that of the log. A cluster keeps `always`, and the result is then a note for the log.
    pub(super) fn adopt_appendfsync(&mut self) -> Option<String> {
        let requested = show(self);
        let (_, policy) = POLICIES.iter().find(|(name, _)| *name == requested)?;
        if self.members.is_empty() {
            self.appendfsync = *policy;
        }
        (self.appendfsync != *policy).then(|| {
            format!("appendfsync {requested} has no effect: a member of a cluster syncs every write, as Raft requires")
        })
    }
}
