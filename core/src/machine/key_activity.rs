//! The report by prefix, and the samples of lookups and evictions behind it. All of it is local to this replica.

use alloc::vec::Vec;

use super::StateMachine;
pub use crate::state::eviction::prefix_usage::PrefixUsage;
use crate::state::eviction::prefix_usage::prefix_usage;
pub use crate::state::local::key_activity::{KeyActivity, KeyEvent, SampledEvent};

impl StateMachine {
    /// Returns whether lookups and evictions are being sampled. That is off in a new or restored machine.
    pub fn samples_key_activity(&self) -> bool {
        self.state.local.stats.sampler.is_on()
    }

    /// Forgets all samples, and takes new ones.
    pub fn restart_key_activity(&mut self) {
        self.state.local.stats.sampler.restart();
    }

    /// Forgets the samples from before the last call or restart.
    pub fn begin_key_activity_period(&mut self) {
        self.state.local.stats.sampler.begin_period();
    }

    /// Returns a copy of the samples.
    pub fn key_activity(&self) -> KeyActivity {
        self.state.local.stats.sampler.activity()
    }

    /// Returns the totals of the keys that pass `may_show`, and up to 32 prefixes of at least `keys_min`
    /// keys, the most important first. Examines about 8,000 keys.
    pub fn prefix_usage<'a>(
        &'a self,
        activity: &'a KeyActivity,
        keys_min: usize,
        may_show: &dyn Fn(&[u8]) -> bool,
    ) -> (PrefixUsage<'a>, Vec<PrefixUsage<'a>>) {
        prefix_usage(&self.state.keyspace, activity, keys_min, may_show)
    }
}
