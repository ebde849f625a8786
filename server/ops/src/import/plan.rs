//! The result of reading a file once before it is loaded: whether it is intact, how much memory it
//! needs, and in which order its keys are sent.
//!
//! The keys are sent in several passes over the file, so that none has to be kept in memory.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use steadfast_core::state::load::{KeyId, LoadMode, LoadRoom, SizeEstimator};
use steadfast_server::redis_format::{RdbEntry, RdbItem};

use super::ImportError;
use super::compression::LoadCompression;
use super::metadata::{Argv, Definition, split_setting};
use super::report::ImportStats;
use super::status::TargetStatus;

/// Storing a larger element can need more memory than a full node has for one request.
const ELEMENT_BYTES_MAX: usize = 2 << 20;
/// Storing an element needs at least this many copies of it.
const ELEMENT_COPIES_MIN: u64 = 2;

/// A group of keys, in the order in which the groups are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pass {
    /// The keys with a very large element, by the class of its size. They are sent while the target
    /// has the most room.
    LargeElements(Reverse<u32>),
    /// The other keys, if they are not in a later pass.
    Data,
    /// In an undo, the evictable keys without a TTL.
    Evictable,
    /// In an undo, the evictable keys with a TTL.
    Expiring,
    /// In an undo, the evictable lists, sorted sets and streams.
    EvictableQueues,
    /// The other lists, sorted sets and streams. Their jobs may refer to all earlier keys.
    Queues,
    /// The queues from which workers are known to take jobs. A job may also refer to a list.
    ConsumedQueues,
}

impl Pass {
    /// Returns whether the keys yield to later writes, so that they get only free memory.
    pub(super) const fn yields(self) -> bool {
        matches!(self, Self::Evictable | Self::Expiring | Self::EvictableQueues)
    }
}

/// Decides which items of a file are loaded.
pub trait Selection: Send + Sync {
    /// Returns the pass of a key, or `None` if it is skipped. Can count the reason in `stats`, and
    /// change everything about the key except its name and its value.
    fn select_key(&self, entry: &mut RdbEntry, stats: &mut ImportStats) -> Option<Pass>;
    /// Returns whether an item that is not a key is loaded.
    fn selects(&self, item: &RdbItem) -> bool;
    /// Sets [`RdbEntry::removed`] in each part of a selected key before it is sent.
    fn add_removals(&self, _entry: &mut RdbEntry) {}
}

/// Selects the whole file, and loads each key in this mode.
#[derive(Default)]
pub struct Everything(pub LoadMode);

/// How much work goes into a plan.
#[derive(Clone, Copy)]
pub enum PlanDetail<'a> {
    /// Only the order of the keys is needed.
    Order,
    /// All values and commands are verified. The sizes are those on this target, with its search
    /// indexes and its compression.
    Sizes(&'a TargetStatus),
}

impl Selection for Everything {
    fn select_key(&self, entry: &mut RdbEntry, _: &mut ImportStats) -> Option<Pass> {
        entry.mode = self.0;
        Some(if entry.is_queue() { Pass::Queues } else { Pass::Data })
    }

    fn selects(&self, _: &RdbItem) -> bool {
        true
    }
}

/// The keys of one pass.
#[derive(Debug, Clone, Copy, Default)]
struct PassPlan {
    bytes: u64,
    /// Replaces the room of the whole load.
    room: Option<LoadRoom>,
}

/// The definitions that a restore with `--empty-first` does not remove from its target.
#[derive(Debug, Clone, Default)]
pub struct Definitions {
    /// The arguments of FT.CREATE for each search index.
    pub(super) indexes: Vec<Argv>,
    /// The code of each function library.
    pub(super) libraries: Vec<Vec<u8>>,
}

/// What a file holds, and how it is loaded.
pub struct LoadPlan {
    selection: Box<dyn Selection>,
    passes: BTreeMap<Pass, PassPlan>,
    /// The pass of each key that has a large element, by offset.
    large_keys: BTreeMap<u64, Pass>,
    /// The keys with more than [`ELEMENT_BYTES_MAX`], and their sizes.
    key_sizes: Vec<(KeyId, u64)>,
    table_bytes: u64,
    largest_element: u64,
    databases: u64,
    source_limit: Option<u64>,
    has_unfinished_index: bool,
    /// The search indexes that the target has and the file lacks.
    other_indexes: Vec<Argv>,
    definitions: Definitions,
    settings: BTreeMap<String, String>,
    /// The keys that were skipped or cannot be loaded.
    found: ImportStats,
}

/// Builds a [`LoadPlan`] from the items of a file.
pub(super) struct Planner {
    plan: LoadPlan,
    /// `None` if only the order of the keys is needed.
    estimator: Option<SizeEstimator>,
    compression: LoadCompression,
    /// The pass of the current key, and its bytes so far.
    current: (Pass, u64),
}

impl Planner {
    pub(super) fn new(selection: Box<dyn Selection>, detail: PlanDetail<'_>) -> Self {
        let mut plan = LoadPlan {
            selection,
            passes: BTreeMap::new(),
            large_keys: BTreeMap::new(),
            key_sizes: Vec::new(),
            definitions: Definitions::default(),
            table_bytes: 0,
            largest_element: 0,
            databases: 0,
            source_limit: None,
            has_unfinished_index: false,
            other_indexes: Vec::new(),
            settings: BTreeMap::new(),
            found: ImportStats::default(),
        };
        let mut compression = LoadCompression::default();
        let estimator = match detail {
            PlanDetail::Order => None,
            PlanDetail::Sizes(target) => {
                let mut estimator = SizeEstimator::default();
                (plan.other_indexes, compression) = (target.indexes(), LoadCompression::of(target));
                plan.other_indexes.iter().for_each(|args| add_index(&mut estimator, args));
                Some(estimator)
            }
        };
        Self { plan, estimator, compression, current: (Pass::Data, 0) }
    }

    /// Returns whether the value of the next key is needed.
    pub(super) fn select_key(&mut self, entry: &mut RdbEntry) -> bool {
        let pass = self.plan.selection.select_key(entry, &mut self.plan.found);
        pass.map(|pass| self.current = (pass, 0)).is_some()
    }

    pub(super) fn add(&mut self, item: &RdbItem) {
        let plan = &mut self.plan;
        match item {
            RdbItem::Key(entry) => self.add_part(entry),
            RdbItem::DataLimit(bytes) => plan.source_limit = Some(*bytes),
            RdbItem::UnfinishedIndex => plan.has_unfinished_index = true,
            _ if !plan.selection.selects(item) => {}
            RdbItem::Unsupported { db, key, kind } => {
                plan.passes.entry(self.current.0).or_default();
                plan.found.record_unsupported(*db, key, kind);
            }
            RdbItem::Library(code) => plan.definitions.libraries.push(code.clone()),
            RdbItem::Setting(text) => plan.settings.extend(split_setting(text)),
            RdbItem::Definition(line) => {
                if let Some(Definition::Index(args)) = Definition::parse(line)
                    && let Some(estimator) = &mut self.estimator
                {
                    plan.other_indexes.retain(|other| *other != args[1..]);
                    add_index(estimator, &args[1..]);
                    plan.definitions.indexes.push(args[1..].to_vec());
                }
            }
            _ => {}
        }
    }

    fn add_part(&mut self, entry: &RdbEntry) {
        let (plan, (pass, bytes)) = (&mut self.plan, &mut self.current);
        let is_large = entry.decoded_bytes > ELEMENT_BYTES_MAX && !pass.yields();
        if is_large {
            // Four classes per power of two.
            let class = (entry.decoded_bytes as u128 >> 10).saturating_pow(4).ilog2();
            *pass = Pass::LargeElements(Reverse(class)).min(*pass);
            plan.largest_element = plan.largest_element.max(entry.decoded_bytes as u64);
        }
        if let Some(estimator) = &mut self.estimator {
            let entry = self.compression.apply(entry);
            let value = (&entry.payload[..], entry.part);
            match estimator.key_bytes(entry.db as usize, &entry.header(), value) {
                Some(part_bytes) => *bytes += part_bytes,
                None => plan.found.record_invalid(entry.db, &entry.key),
            }
        }
        if entry.part.is_last() {
            plan.passes.entry(*pass).or_default().bytes += *bytes;
            plan.databases = plan.databases.max(entry.db.saturating_add(1));
            if *bytes > ELEMENT_BYTES_MAX as u64 {
                plan.key_sizes.push((KeyId::new(entry.db, &entry.key), *bytes));
            }
            if matches!(pass, Pass::LargeElements(_)) {
                plan.large_keys.insert(entry.offset, *pass);
            }
        }
    }

    pub(super) fn finish(mut self) -> LoadPlan {
        self.plan.table_bytes = self.estimator.map_or(0, |it| it.table_bytes());
        if self.plan.passes.is_empty() {
            self.plan.passes.entry(Pass::Data).or_default();
        }
        self.plan
    }
}

/// Ignores an invalid definition, which the target reports.
fn add_index(estimator: &mut SizeEstimator, args: &[Vec<u8>]) {
    estimator.add_index(&args.iter().map(Vec::as_slice).collect::<Vec<_>>());
}

impl LoadPlan {
    /// Returns the keys that the selection has skipped, and those that no node can load.
    pub const fn found(&self) -> &ImportStats {
        &self.found
    }

    /// Returns the bytes that the selected keys count against the target's memory limit.
    pub fn bytes(&self) -> u64 {
        self.passes.values().map(|pass| pass.bytes).sum()
    }

    /// Returns the status that the target will have with the settings in the file.
    pub fn apply_settings(&self, target: TargetStatus) -> TargetStatus {
        target.with_settings(&self.settings)
    }

    /// Checks that the target has the databases of all selected keys.
    ///
    /// # Errors
    /// It has too few.
    pub fn check_databases(&self, target: &TargetStatus) -> Result<(), ImportError> {
        let (needed, available) = (self.databases, target.databases());
        (needed <= available)
            .then_some(())
            .ok_or(ImportError::TooFewDatabases { needed, available })
    }

    /// Returns whether the node that wrote the file had no more memory than the target, and had all
    /// of the target's indexes. That node may have been above its limit, by its last write or by its
    /// pending jobs.
    pub fn is_from_equal_node(&self, target: &TargetStatus) -> bool {
        self.source_limit.is_some_and(|limit| limit <= target.data_limit())
            && self.other_indexes.is_empty()
    }

    /// Checks that all selected keys fit into the target, next to its data if `keeps_data` is set.
    ///
    /// # Errors
    /// They do not.
    pub fn check_memory(&self, target: &TargetStatus, keeps_data: bool) -> Result<(), ImportError> {
        Self::check_total_memory(&[self], target, keeps_data, 0)
    }

    /// Like [`Self::check_memory`], for a target that gets keys from the files of several shards,
    /// and keeps `lock_bytes` of its own.
    ///
    /// # Errors
    /// They do not fit.
    pub fn check_total_memory(
        plans: &[&Self],
        target: &TargetStatus,
        keeps_data: bool,
        lock_bytes: u64,
    ) -> Result<(), ImportError> {
        let stored_max = target.stored_bytes_max();
        let plans: Vec<_> = plans.iter().filter(|plan| plan.bytes() > 0).collect();
        let available = match plans[..] {
            _ if keeps_data => target.free_bytes(),
            // Its keys have fitted, but maybe not with the whole index.
            [only] if only.is_from_equal_node(target) && only.has_unfinished_index => return Ok(()),
            [only] if only.is_from_equal_node(target) => stored_max,
            _ => target.data_limit(),
        };
        let bytes: u64 = plans.iter().map(|plan| plan.bytes()).sum();
        let table_bytes: u64 = plans.iter().map(|plan| plan.table_bytes).sum();
        let largest_element = plans.iter().map(|plan| plan.largest_element).max().unwrap_or(0);
        let peak = (bytes + table_bytes).max(ELEMENT_COPIES_MIN * largest_element);
        let checks = [(bytes, available), (peak, stored_max)];
        match checks.into_iter().find(|(needed, available)| needed > available) {
            Some((needed, available)) => {
                Err(ImportError::TooLarge { needed, available, can_evict: target.evicts() })
            }
            None if checks.iter().any(|(needed, available)| needed + lock_bytes > *available) => {
                Err(ImportError::NoRoomBesideLocks(lock_bytes))
            }
            None => Ok(()),
        }
    }

    /// Returns the keys that the target has no memory to hold twice, while it has all keys of `plans`.
    pub fn oversized_keys(plans: &[&Self], target: &TargetStatus) -> Vec<KeyId> {
        let bytes: u64 = plans.iter().map(|plan| plan.bytes() + plan.table_bytes).sum();
        let spare = target.stored_bytes_max().saturating_sub(bytes);
        let keys = plans.iter().flat_map(|plan| &plan.key_sizes);
        keys.filter(|(_, bytes)| *bytes > spare).map(|(key, _)| *key).collect()
    }

    /// Returns the indexes and libraries of the file.
    pub const fn definitions(&self) -> &Definitions {
        &self.definitions
    }

    /// Checks that the target of an undo has room for the keys that do not yield, once it has evicted
    /// all that it can.
    ///
    /// # Errors
    /// It has not.
    pub fn check_undo_memory(plans: &[&Self], target: &TargetStatus) -> Result<(), ImportError> {
        let passes = plans.iter().flat_map(|plan| &plan.passes);
        let needed: u64 = passes.filter(|(pass, _)| !pass.yields()).map(|(_, it)| it.bytes).sum();
        let excess: u64 = plans.iter().map(|plan| plan.excess(target)).sum();
        let limit = target.current_limit().saturating_add(excess + target.evictable_bytes());
        let available = limit.saturating_sub(target.number("used"));
        (needed <= available).then_some(()).ok_or(ImportError::NoRoomForUndo { needed, available })
    }

    /// Returns by how much a target may exceed its limit. Without eviction, the past state may have been
    /// above it. The estimate of a large value can also be slightly too low.
    fn excess(&self, target: &TargetStatus) -> u64 {
        let excess = (self.bytes() + self.bytes() / 256).saturating_sub(target.current_limit());
        if !target.evicts() && self.is_from_equal_node(target) { excess } else { 0 }
    }

    /// Gives each pass its room next to the data of the target. The keys that yield leave the free
    /// memory that the queues after them need.
    pub fn assign_rooms(&mut self, target: &TargetStatus) {
        let excess = self.excess(target);
        let queues: u64 = self.passes.range(Pass::Queues..).map(|(_, pass)| pass.bytes).sum();
        for (pass, plan) in &mut self.passes {
            plan.room = Some(match excess as i64 {
                excess if pass.yields() => LoadRoom::UpTo(excess - queues as i64),
                0 => LoadRoom::Evict,
                excess => LoadRoom::UpTo(excess),
            });
        }
    }

    /// Returns each pass, with its room if [`Self::assign_rooms`] was called.
    pub(crate) fn passes(&self) -> impl ExactSizeIterator<Item = (Pass, Option<LoadRoom>)> {
        self.passes.iter().map(|(pass, plan)| (*pass, plan.room))
    }

    /// Returns the pass in which a key is sent. See [`Selection::select_key`].
    pub(super) fn pass_of(&self, entry: &mut RdbEntry, stats: &mut ImportStats) -> Option<Pass> {
        let pass = self.selection.select_key(entry, stats)?;
        Some(self.large_keys.get(&entry.offset).copied().unwrap_or(pass))
    }

    pub(super) fn add_removals(&self, entry: &mut RdbEntry) {
        self.selection.add_removals(entry);
    }

    pub(super) fn selects(&self, item: &RdbItem) -> bool {
        self.selection.selects(item)
    }
}
