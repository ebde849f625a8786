//! What the target reports about itself in `LOAD STATUS`.

use std::collections::BTreeMap;

use steadfast_core::base::quoting::split_args;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::FIRST_LEVEL;
use steadfast_core::shard::SlotSet;
use steadfast_core::state::memory::headroom;

use super::ImportError;
use super::metadata::Argv;

/// The state of the target. Sizes are in bytes, and `u64::MAX` means that there is no limit.
#[derive(Debug, Clone, Default)]
pub struct TargetStatus(BTreeMap<String, String>);

impl TargetStatus {
    pub(super) fn parse(reply: &Reply<'_>) -> Result<Self, ImportError> {
        let Reply::Array(fields) = reply else { return Err(ImportError::Protocol) };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let fields = fields.as_chunks().0.iter().map(|pair| match pair {
            [Reply::Bulk(name), Reply::Bulk(value)] => Ok((text(name), text(value))),
            _ => Err(ImportError::Protocol),
        });
        fields.collect::<Result<_, _>>().map(Self)
    }

    /// Returns a field or a replicated setting.
    pub(super) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(u64::MAX)
    }

    /// Returns the status that the target will have with these settings.
    pub(super) fn with_settings(mut self, settings: &BTreeMap<String, String>) -> Self {
        self.0.extend(settings.clone());
        self
    }

    /// Returns the status that the target will have once its search indexes are dropped.
    #[must_use]
    pub fn without_indexes(mut self) -> Self {
        self.0.remove("indexes");
        self
    }

    /// Returns the ID of the target's cluster.
    pub fn cluster_id(&self) -> u128 {
        u128::from_str_radix(self.text("cluster-id"), 16).unwrap_or(0)
    }

    /// Returns the name of the target's shard, or `None` in a cluster without shards.
    pub fn shard(&self) -> Option<&str> {
        self.0.get("shard").map(String::as_str)
    }

    /// Returns the slots that a shard serves.
    pub fn slots(&self) -> SlotSet {
        SlotSet::parse(self.text("slots")).unwrap_or_default()
    }

    /// Returns the number of keys in all databases.
    pub fn keys(&self) -> u64 {
        self.number("keys")
    }

    /// Returns the arguments of FT.CREATE for each search index.
    pub(super) fn indexes(&self) -> Vec<Argv> {
        self.text("indexes").lines().filter_map(|line| split_args(line.as_bytes())).collect()
    }

    pub(super) fn databases(&self) -> u64 {
        self.number("databases")
    }

    /// Returns whether the target has no users, and has never had a key.
    pub fn is_new(&self) -> bool {
        self.text("has-had-keys") == "no" && self.text("has-users") == "no"
    }

    /// Returns whether a load was interrupted. Level 1 forgets that when the next one begins, so there a
    /// running load counts too.
    pub(super) fn has_interrupted_load(&self) -> bool {
        match self.0.get("interrupted") {
            Some(flag) => flag == "yes",
            None => matches!(self.text("phase"), "running" | "interrupted"),
        }
    }

    /// Returns whether the target's policy allows eviction.
    pub fn evicts(&self) -> bool {
        self.text("maxmemory-policy") != "noeviction"
    }

    /// Returns [`Self::data_limit`] without the memory that scripts, users and the like take.
    pub(super) fn current_limit(&self) -> u64 {
        self.number("limit")
    }

    /// Returns how much eviction can free. At level 1, that is unknown, and may be all.
    pub(super) fn evictable_bytes(&self) -> u64 {
        if self.evicts() { self.number("evictable").min(self.number("used")) } else { 0 }
    }

    /// Returns the bytes of the keys without a TTL that share a quarter of the limit, or 0 at level 1.
    pub(super) fn bytes_without_ttl(&self) -> u64 {
        self.text("without-ttl").parse().unwrap_or(0)
    }

    /// Returns the semantics level of the target's cluster.
    pub(super) fn level(&self) -> u32 {
        self.text("level").parse().unwrap_or(FIRST_LEVEL)
    }

    /// Returns how much the data can grow now.
    pub(super) fn free_bytes(&self) -> u64 {
        self.current_limit().saturating_sub(self.number("used"))
    }

    /// Returns the lower of `maxmemory` and the capacity of the smallest node.
    pub(super) fn data_limit(&self) -> u64 {
        let maxmemory = Some(self.number("maxmemory")).filter(|bytes| *bytes > 0);
        maxmemory.unwrap_or(u64::MAX).min(self.number("capacity"))
    }

    /// Returns the most that the smallest node stores, even for a moment.
    pub(super) fn stored_bytes_max(&self) -> u64 {
        let capacity = self.number("capacity");
        capacity.saturating_add(headroom(capacity) / 2)
    }
}
