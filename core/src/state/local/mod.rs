//! Node-local data: LRU and LFU data, client-side caching, statistics, caches and lazy freeing.
//! This data differs between replicas, so it must never affect the replicated state or the result
//! of a script that all replicas run.

pub(crate) mod key_activity;
mod last_expansion;
pub(super) mod lazy_free;
pub(crate) mod lru;
pub(crate) mod observed_messages;
pub mod stats;
pub mod tracking;
pub(crate) mod writes;

use core::cell::{Cell, RefCell};

use last_expansion::LastExpansion;
use lazy_free::LazyFree;
use lru::Lru;
use observed_messages::ObservedMessages;
use stats::{KeyspaceStats, Statistics};
use tracking::AccessRecorder;
use writes::WriteRecorder;

use super::eviction::{EvictedNames, Surveys};
use crate::base::stamp::UnixMillis;
use crate::script::cache::LocalScriptCache;
use crate::script::report::ScriptReport;
use crate::types::hyperloglog::EstimateCache;

/// The part of the state that is local to this node.
#[derive(Debug, Default)]
pub(crate) struct LocalState {
    pub(crate) lru: Lru,
    pub(crate) stats: KeyspaceStats,
    pub(crate) counters: Statistics,
    /// The keys that the running request has read and changed.
    pub(crate) tracking: AccessRecorder,
    pub(crate) writes: WriteRecorder,
    pub(crate) messages: ObservedMessages,
    /// Read-only scripts that only this node has run.
    pub(crate) scripts: LocalScriptCache,
    /// The calls and log lines of the running script.
    pub(crate) script_report: ScriptReport,
    /// Recent results of PFCOUNT.
    pub(crate) estimates: EstimateCache,
    pub(crate) last_expansion: LastExpansion,
    pub(crate) lazy_free: LazyFree,
    pub(crate) evicted_names: EvictedNames,
    /// The groups from which this node, as the leader, has last chosen victims.
    pub(crate) surveys: RefCell<Surveys>,
    /// Whether the report lists the arguments of a script's calls, for MONITOR.
    records_script_calls: bool,
    /// The latest overdue deadline that the running read has seen, or 0 if there is none. A
    /// deadline is overdue if it has passed according to the node's clock, but not yet in log time.
    overdue: Cell<u64>,
}

impl LocalState {
    pub(super) fn new(lru: Lru) -> Self {
        Self { lru, ..Self::default() }
    }

    /// Sets whether [`Self::record_script_call`] records anything.
    pub(crate) const fn monitor_scripts(&mut self, is_on: bool) {
        self.records_script_calls = is_on;
    }

    /// Records a call of the running script for MONITOR.
    pub(crate) fn record_script_call(&mut self, db: usize, argv: &[&[u8]]) {
        if self.records_script_calls {
            self.script_report.record_call(db, argv);
        }
    }

    /// Starts a read outside the log. `clock` is the node's estimate of log time.
    #[inline]
    pub(crate) fn begin_read(&self, clock: UnixMillis) {
        self.overdue.set(0);
        self.lru.set_time(clock.0);
    }

    /// Records that the running read saw a deadline that has passed according to the node's clock,
    /// but not yet in log time.
    pub(crate) fn record_overdue(&self, deadline: u64) {
        self.overdue.set(self.overdue.get().max(deadline));
    }

    /// The log time that the running read has to wait for before it can be answered.
    #[inline]
    pub(crate) fn overdue(&self) -> Option<UnixMillis> {
        Some(self.overdue.get()).filter(|at| *at > 0).map(UnixMillis)
    }
}
