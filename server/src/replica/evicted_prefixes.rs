//! Keeps track of the kinds of keys without a TTL that have been evicted lately, for a health warning.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Replica;
use crate::frontend::Frontend;

const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// How long the warning names a prefix after its last eviction. A monitor must not miss a short burst.
const WARNING_PERIOD: Duration = Duration::from_mins(10);
/// Further prefixes count as the empty one.
const PREFIXES_MAX: usize = 16;

/// When keys with each prefix were last evicted.
#[derive(Debug, Default)]
pub(super) struct EvictedPrefixes {
    last_evicted: BTreeMap<Vec<u8>, Duration>,
    next_update: Duration,
}

impl Replica {
    /// Takes the latest evictions from the state machine, if that is due.
    pub(crate) fn update_evicted_prefixes(&mut self, front: &Frontend) {
        let (now, EvictedPrefixes { last_evicted, next_update }) =
            (front.env.now(), &mut self.evicted_prefixes);
        // The replay at startup repeats evictions that have been reported before.
        if now < *next_update || !front.lifecycle.has_started() {
            return;
        }
        last_evicted.retain(|_, at| now < *at + WARNING_PERIOD);
        for prefix in self.machine.take_evicted_prefixes() {
            let fits = last_evicted.len() < PREFIXES_MAX || last_evicted.contains_key(&prefix);
            last_evicted.insert(if fits { prefix } else { Vec::new() }, now);
            *next_update = now + UPDATE_INTERVAL;
        }
    }

    /// Names the keys without a TTL that are being evicted, if there are any.
    pub(crate) fn evicted_prefixes(&self) -> Option<String> {
        let prefixes = self.evicted_prefixes.last_evicted.keys();
        let mut names: Vec<_> = prefixes.map(|it| format!("\"{}*\"", it.escape_ascii())).collect();
        if self.evicted_prefixes.last_evicted.contains_key(&[][..]) {
            names.remove(0);
            names.push("keys without a common prefix".to_owned());
        }
        (!names.is_empty()).then(|| names.join(", "))
    }
}
