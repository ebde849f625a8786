//! The `appendfsync` setting. The log's sync policy is fixed at startup. If a weaker policy is
//! requested at runtime or on a cluster member, the value is stored for CONFIG GET but has no
//! effect.

use steadfast_replication::storage::Fsync;

use super::Config;
use super::accessors::name_of;
use super::error::ValueError;

const NAME: &str = "appendfsync";
/// Ordered from strongest to weakest.
const POLICIES: &[(&str, Fsync)] =
    &[("always", Fsync::Always), ("everysec", Fsync::EverySecond), ("no", Fsync::No)];

/// Returns the most recently requested policy.
pub(super) fn show(config: &Config) -> String {
    let requested = config.ignored_values.get(NAME);
    requested.map_or_else(|| name_of(POLICIES, config.appendfsync), |name| name.reveal()).to_owned()
}

/// Records a requested policy. Fails if it is stronger than the log's actual policy.
pub(super) fn request(config: &mut Config, text: &str) -> Result<(), ValueError> {
    let mut satisfied = POLICIES.iter().skip_while(|(_, policy)| *policy != config.appendfsync);
    if !satisfied.any(|(name, _)| *name == text) {
        return Err(ValueError::Invalid(
            "the log cannot be synced more often than was configured at startup; restart the node \
             with this value",
        ));
    }
    config.ignored_values.insert(NAME, text.into());
    Ok(())
}

/// Applies the requested policy to the log. A cluster member keeps `always`, in which case this
/// returns a note to log.
pub(super) fn adopt(config: &mut Config) -> Option<String> {
    let requested = show(config);
    let (_, policy) = POLICIES.iter().find(|(name, _)| *name == requested)?;
    if config.members.is_empty() {
        config.appendfsync = *policy;
    }
    (config.appendfsync != *policy).then(|| {
        format!("appendfsync {requested} has no effect: a member of a cluster syncs every write, as Raft requires")
    })
}
