//! The metrics by prefix. Their counters add up the samples that are new at each scrape.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_console::escape;
use steadfast_core::machine::key_activity::PrefixUsage;

use super::exposition::{MetricFamilies, MetricType};
use crate::info::NodeView;

/// Anyone may read the metrics, so a label must not tell much about a single key.
const SHARING_KEYS_MIN: usize = 100;
/// An update is reused for this many times its duration, so that frequent scrapes cannot delay clients much.
const REUSE_FACTOR: u32 = 20;

/// The name, the type and the help text for each of [`PrefixUsage::amounts`].
const METRICS: [(&str, MetricType, &str); 5] = [
    (
        "steadfast_prefix_keys",
        MetricType::Gauge,
        "Estimated number of keys that begin with the prefix",
    ),
    (
        "steadfast_prefix_bytes",
        MetricType::Gauge,
        "Estimated memory of the keys that begin with the prefix",
    ),
    (
        "steadfast_prefix_hits_total",
        MetricType::Counter,
        "Estimated number of lookups by this node's clients that found a key with the prefix",
    ),
    (
        "steadfast_prefix_misses_total",
        MetricType::Counter,
        "Estimated number of lookups by this node's clients that missed a key with the prefix",
    ),
    (
        "steadfast_prefix_evictions_total",
        MetricType::Counter,
        "Estimated number of evicted keys that began with the prefix",
    ),
];

/// The values of the metrics, by label.
pub(in crate::http) type PrefixValues = BTreeMap<String, [u64; 5]>;

#[derive(Default)]
pub(super) struct PrefixMetrics {
    values: PrefixValues,
    /// The number of the last event of each kind that the counters include.
    counted: [u64; 3],
    restarts: u64,
    reuse_until: Duration,
}

impl PrefixMetrics {
    pub(super) fn update(&mut self, node: NodeView<'_>) -> PrefixValues {
        let (began, restarts) = (node.front.env.now(), node.replica.activity_window.restarts);
        if began < self.reuse_until {
            return self.values.clone();
        }
        if std::mem::replace(&mut self.restarts, restarts) != restarts {
            self.counted = [0; 3];
        }
        let activity = node.machine().key_activity();
        let new: Vec<_> =
            activity.events().filter(|it| it.number > self.counted[it.kind as usize]).collect();
        new.iter().for_each(|event| self.counted[event.kind as usize] = event.number);
        let (_, prefixes) = node.machine().prefix_usage(&activity, SHARING_KEYS_MIN, &|_| true);
        let updated = prefixes.into_iter().map(|PrefixUsage { prefix, mut amounts }| {
            let label = escape(prefix);
            // A series that returns starts from 0, so that no event is counted twice.
            amounts[2..].copy_from_slice(&self.values.get(&label).unwrap_or(&[0; 5])[2..]);
            let own = new.iter().filter(|event| event.name.starts_with(prefix));
            own.for_each(|event| amounts[2 + event.kind as usize] += event.weight);
            (label, amounts)
        });
        self.values = updated.collect();
        self.reuse_until = began + REUSE_FACTOR * node.front.env.now().saturating_sub(began);
        self.values.clone()
    }
}

pub(in crate::http) fn add(families: &mut MetricFamilies, values: &PrefixValues) {
    for (prefix, amounts) in values {
        for ((name, kind, help), amount) in METRICS.into_iter().zip(amounts) {
            families.add(name, kind, help, &[("prefix", prefix)], *amount as f64);
        }
    }
}
