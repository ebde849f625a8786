//! Selects the part of a load that belongs to one shard: the keys and the commands of its slots.
//! Each shard has its own `copier`, which gets all steps of the source.

use std::collections::BTreeSet;

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::commands::resolve;
use steadfast_core::shard::{SlotSet, slot_of_command};
use steadfast_server::redis_format::{RdbEntry, RdbItem};

use super::ImportError;
use super::copier::only_changes_search_metadata;
use super::feed::ImportStep;
use super::metadata::{Argv, Definition};
use super::plan::{Pass, Selection};
use super::report::{ImportStats, display_key};

/// Selects those keys of another selection that are in these slots.
pub struct InSlots(pub SlotSet, pub Box<dyn Selection>);

impl Selection for InSlots {
    fn select_key(&self, entry: &mut RdbEntry, stats: &mut ImportStats) -> Option<Pass> {
        self.0.contains(slot_of(&entry.key)).then(|| self.1.select_key(entry, stats))?
    }

    fn selects(&self, item: &RdbItem) -> bool {
        self.1.selects(item)
    }

    fn add_removals(&self, entry: &mut RdbEntry) {
        self.1.add_removals(entry);
    }
}

/// The shards that must run a command of the source.
enum Route {
    Slot(u16),
    /// The command is sent once for each key, with this name and this many arguments.
    EachKey(&'static [u8], usize),
    AllShards,
    OneShard,
}

fn route(args: &[Vec<u8>]) -> Result<Route, ImportError> {
    let name = args[0].to_ascii_uppercase();
    let argv: Vec<_> = args.iter().map(Vec::as_slice).collect();
    let slot = match (&*name, resolve(&argv)) {
        (
            b"SELECT" | b"PING" | b"MULTI" | b"EXEC" | b"FLUSHALL" | b"FLUSHDB" | b"FUNCTION"
            | b"SCRIPT",
            _,
        ) => return Ok(Route::AllShards),
        // The copier reports an unknown command.
        (b"PUBLISH", _) | (_, Err(_)) => return Ok(Route::OneShard),
        _ if only_changes_search_metadata(&name, args) => return Ok(Route::OneShard),
        (_, Ok(spec)) => slot_of_command(spec, &argv),
    };
    match (&*name, slot) {
        (_, Ok(Some(slot))) => Ok(Route::Slot(slot)),
        (b"DEL" | b"UNLINK", _) => Ok(Route::EachKey(b"UNLINK", 1)),
        // Redis passes on an MSETNX only if it has set its keys.
        (b"MSET" | b"MSETNX", _) => Ok(Route::EachKey(b"MSET", 2)),
        _ => {
            let shown: Vec<_> = argv.iter().take(2).map(|it| display_key(it)).collect();
            Err(ImportError::NotForShards(shown.join(" ")))
        }
    }
}

/// Checks that shards can run a command of the source.
///
/// # Errors
/// The command needs the keys of several slots.
pub fn check_command(args: &[Vec<u8>]) -> Result<(), ImportError> {
    route(args).map(drop)
}

/// The shards that have written the data of a load, and their feeds.
#[derive(Debug, Default)]
pub(super) struct SourceShards {
    names: BTreeSet<String>,
    /// The database, the [`feed_name`] and the options of each feed that the target gets.
    feeds: Vec<(u64, Argv)>,
    /// The feeds of earlier shards to which no feed of the current shard is equal so far.
    unmatched: Vec<(u64, Argv)>,
}

impl SourceShards {
    /// Records that the next items are from the shard `name`. Returns the number of shards so far.
    pub(super) fn begin(&mut self, name: &str) -> usize {
        if self.names.insert(name.to_owned()) {
            self.unmatched.clone_from(&self.feeds);
        }
        self.names.len()
    }

    /// Takes a `FEED SET` command, and returns whether the target needs it. Equal feeds of different
    /// shards have recorded different events, but in one target each would record all of them.
    pub(super) fn add_feed(&mut self, db: u64, command: &Argv) -> bool {
        let (key, options) = (&command[2], &command[3..]);
        let feed = (db, [&[feed_name(key)], options].concat());
        let equal = self.unmatched.iter().position(|it| *it == feed);
        match equal {
            Some(at) => drop(self.unmatched.swap_remove(at)),
            None => self.feeds.push(feed),
        }
        equal.is_none()
    }
}

/// Returns the key of a feed without its parts in braces, which a move of slots can change or add
/// (`keys_in_slots` in `core/src/state/tables/feeds.rs`).
fn feed_name(key: &[u8]) -> Vec<u8> {
    let parts = key.split_inclusive(|byte| *byte == b'}');
    let outside = parts.flat_map(|part| match part.iter().rposition(|byte| *byte == b'{') {
        Some(start) if part.ends_with(b"}") => &part[..start],
        _ => part,
    });
    outside.copied().collect()
}

/// Selects the steps for one shard.
#[derive(Debug)]
pub(super) struct ShardFilter {
    /// The slots that the target served when the load was prepared.
    pub(super) slots: SlotSet,
    /// The slots of the shard that has written the current file.
    source_slots: SlotSet,
    /// The commands since MULTI. They may be in several slots, so they are sent one by one, once
    /// EXEC has shown that they ran.
    transaction: Option<Vec<ImportStep>>,
}

impl ShardFilter {
    pub(super) fn new(slots: SlotSet) -> Self {
        Self { slots, source_slots: SlotSet::all(), transaction: None }
    }

    /// Returns the steps that the shard applies for `step`. `is_first` is set for one of the shards.
    pub(super) fn select(
        &mut self,
        step: &ImportStep,
        is_first: bool,
    ) -> Result<Vec<ImportStep>, ImportError> {
        Ok(match step {
            ImportStep::Item(item) => Vec::from_iter(self.select_item(item).map(ImportStep::Item)),
            ImportStep::Command(args, _) if args[0].eq_ignore_ascii_case(b"MULTI") => {
                self.transaction = Some(Vec::new());
                Vec::new()
            }
            ImportStep::Command(args, _) if args[0].eq_ignore_ascii_case(b"EXEC") => {
                self.transaction.take().unwrap_or_default()
            }
            ImportStep::Command(args, offset) => {
                let commands = self.select_commands(args, is_first)?.into_iter();
                let mut steps = commands.map(|it| ImportStep::Command(it, *offset)).collect();
                self.transaction.iter_mut().for_each(|held| held.append(&mut steps));
                steps
            }
            _ => vec![step.clone()],
        })
    }

    fn serves(&self, key: &[u8]) -> bool {
        self.slots.contains(slot_of(key))
    }

    fn select_item(&mut self, item: &RdbItem) -> Option<RdbItem> {
        match item {
            RdbItem::Key(RdbEntry { key, .. }) | RdbItem::Unsupported { key, .. } => {
                return self.serves(key).then(|| item.clone());
            }
            RdbItem::Shard(source) => self.source_slots.clone_from(&source.slots),
            RdbItem::Definition(line) => {
                if let Some(Definition::Feed(_, args)) = Definition::parse(line) {
                    return self.select_feed(line, &args[2]);
                }
            }
            _ => {}
        }
        Some(item.clone())
    }

    /// A feed records only its own shard, so it is left out if it would miss some of its slots.
    fn select_feed(&self, line: &[u8], key: &[u8]) -> Option<RdbItem> {
        self.serves(key).then(|| {
            if self.source_slots.difference(&self.slots).is_empty() {
                return RdbItem::Definition([line, b" LOCAL"].concat());
            }
            RdbItem::Skipped(format!(
                "the feed `{}`, whose slots are now on several shards (use `steadfast shard feed`)",
                display_key(key)
            ))
        })
    }

    fn select_commands(&self, args: &Argv, is_first: bool) -> Result<Vec<Argv>, ImportError> {
        let is_selected = match route(args)? {
            Route::Slot(slot) => self.slots.contains(slot),
            Route::EachKey(name, count) => {
                let own = args[1..].chunks(count).filter(|it| self.serves(&it[0]));
                return Ok(own.map(|it| [&[name.to_vec()], it].concat()).collect());
            }
            Route::AllShards => true,
            Route::OneShard => is_first,
        };
        Ok(Vec::from_iter(is_selected.then(|| args.clone())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feed_that_a_move_has_renamed_is_restored_once() {
        let command = |key| ["FEED", "SET", key, "CHANNELS", "*"].map(Vec::from).to_vec();
        for (first, second, is_needed) in [
            ("events", "events{b}", false),
            ("events{a}", "events{b}{2}", false),
            ("{a}events", "{b}{a}events", false),
            ("a{x}b:7", "{y}a{x}b:7{2}", false),
            ("orders:1", "orders:2", true),
            ("{a}orders", "{b}orders:2", true),
            ("events{a}", "orders{b}", true),
        ] {
            let mut shards = SourceShards::default();
            shards.begin("one");
            assert!(shards.add_feed(0, &command(first)));
            shards.begin("two");
            assert_eq!(shards.add_feed(0, &command(second)), is_needed, "{first} and {second}");
        }
    }
}
