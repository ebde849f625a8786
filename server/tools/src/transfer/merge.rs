//! Merges the data and the commands of all shards into one feed. A single server is one shard.
//!
//! Each shard has its own replication offsets. The feed carries the number of each command instead,
//! and [`Offsets`] converts the numbers that the target has confirmed back into offsets.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use steadfast_core::shard::SlotSet;
use steadfast_ops::import::feed::{Feed, ImportStep};
use steadfast_server::redis_format::{RdbItem, check_coverage};

use super::slots::slot_moves;
use super::source::SourceError;

/// The name and the arguments of a command.
pub(super) type Command = Vec<Vec<u8>>;

/// Tracks how much of one shard's replication stream the target has confirmed. Clones share state.
#[derive(Clone, Default)]
pub(super) struct Offsets(Arc<Mutex<OffsetsState>>);

#[derive(Default)]
struct OffsetsState {
    confirmed: u64,
    /// The numbers of unconfirmed commands, each with the replication offset just after it.
    in_flight: VecDeque<(u64, u64)>,
}

impl Offsets {
    fn lock(&self) -> MutexGuard<'_, OffsetsState> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Sets the offset at which the shard's commands start.
    pub(super) fn start_at(&self, offset: u64) {
        self.lock().confirmed = offset;
    }

    /// Returns the offset up to which the target has replied to all commands.
    pub(super) fn confirmed(&self) -> u64 {
        self.lock().confirmed
    }

    /// Records that the target has replied to all commands of the feed up to this number.
    pub(super) fn confirm(&self, number: u64) {
        let mut state = self.lock();
        while let Some(&(_, offset)) = state.in_flight.front().filter(|(it, _)| *it <= number) {
            state.confirmed = offset;
            state.in_flight.pop_front();
        }
    }
}

/// A feed that several shards write to.
pub(super) struct MergedFeed<'a> {
    feed: &'a mut Feed,
    /// The number of the last command.
    number: u64,
    /// The database that each shard has selected, and the one that the feed has selected.
    databases: Vec<Vec<u8>>,
    selected: Vec<u8>,
    /// The code of the function libraries so far, by name.
    libraries: BTreeMap<String, Vec<u8>>,
    /// The slots of each snapshot so far that comes from a shard of Steadfast.
    steadfast_shards: Vec<SlotSet>,
}

impl<'a> MergedFeed<'a> {
    pub(super) fn new(feed: &'a mut Feed) -> Self {
        let (selected, libraries) = (b"0".to_vec(), BTreeMap::new());
        Self {
            feed,
            number: 0,
            databases: Vec::new(),
            selected,
            libraries,
            steadfast_shards: Vec::new(),
        }
    }

    /// Adds a shard whose commands will be followed. The next items belong to that shard.
    pub(super) fn add_shard(&mut self) {
        self.databases.push(b"0".to_vec());
    }

    /// Adds an item of a shard's data. A library that an earlier shard also has is left out.
    pub(super) fn push_item(&mut self, item: RdbItem) -> Result<(), SourceError> {
        match &item {
            RdbItem::Shard(shard) => self.steadfast_shards.push(shard.slots.clone()),
            // The limit of one shard says nothing about the size of all of them.
            RdbItem::DataLimit(_) if !self.steadfast_shards.is_empty() => return Ok(()),
            RdbItem::User(_) if self.steadfast_shards.len() > 1 => return Ok(()), // all have the same
            _ => {}
        }
        if let (RdbItem::StreamDatabase(db), Some(selected)) = (&item, self.databases.last_mut()) {
            selected.clone_from(db);
        }
        if let RdbItem::Library(code) = &item {
            let name = library_name(code);
            match self.libraries.insert(name.clone(), code.clone()) {
                None => {}
                Some(earlier) if earlier == *code => return Ok(()),
                Some(_) => {
                    return Err(SourceError::Fatal(format!(
                        "its function library `{name}` differs from that of another primary. Load \
                         the same version on all primaries"
                    )));
                }
            }
        }
        Ok(self.feed.push(ImportStep::Item(item))?)
    }

    /// Fails if the snapshots come from shards of Steadfast, and do not have each slot once. The slot
    /// map does not show a slot that is on its way between two shards.
    pub(super) fn check_slots(&self) -> Result<(), SourceError> {
        let shards = &self.steadfast_shards;
        if shards.is_empty() { Ok(()) } else { check_coverage(shards).map_err(|_| slot_moves()) }
    }

    /// Marks the end of the data of all shards. Only commands follow.
    pub(super) fn end_snapshots(&mut self) -> Result<(), SourceError> {
        self.feed.push(ImportStep::SnapshotEnd(self.number))?;
        self.flush()
    }

    /// Adds one command or one whole transaction, which ends at `offset` in the stream of `shard`.
    pub(super) fn push_commands(
        &mut self,
        mut commands: Vec<Command>,
        shard: usize,
        (offsets, offset): (&Offsets, u64),
    ) -> Result<(), SourceError> {
        if self.databases.len() > 1 {
            commands.iter_mut().try_for_each(adapt_to_shared_target)?;
        }
        if self.selected != self.databases[shard] {
            commands.insert(0, vec![b"SELECT".to_vec(), self.databases[shard].clone()]);
        }
        offsets.lock().in_flight.push_back((self.number + commands.len() as u64, offset));
        for args in commands {
            if let [name, db] = &args[..]
                && name.eq_ignore_ascii_case(b"SELECT")
            {
                self.selected.clone_from(db);
                self.databases[shard].clone_from(db);
            }
            self.number += 1;
            self.feed.push(ImportStep::Command(args, self.number))?;
        }
        Ok(())
    }

    /// Sends a message to the operator.
    pub(super) fn notice(&mut self, text: String) -> Result<(), SourceError> {
        self.feed.push(ImportStep::Notice(text))?;
        self.flush()
    }

    /// Sends the steps that are waiting for a full batch.
    pub(super) fn flush(&mut self) -> Result<(), SourceError> {
        Ok(self.feed.flush()?)
    }
}

/// Prepares a command of one shard for a target that also holds the other shards. Fails if the
/// command would affect their data.
fn adapt_to_shared_target(args: &mut Command) -> Result<(), SourceError> {
    let name = String::from_utf8_lossy(&args[0]).to_ascii_uppercase();
    match &*name {
        "FUNCTION" if args.get(1).is_some_and(|it| it.eq_ignore_ascii_case(b"LOAD")) => {
            // Clients load a library on every primary.
            if args.len() == 3 {
                args.insert(2, b"REPLACE".to_vec());
            }
            Ok(())
        }
        "RESTORE-ASKING" | "CLUSTER" | "TRIMSLOTS" => Err(slot_moves()),
        "FLUSHALL" | "FLUSHDB" | "SFLUSH" | "SWAPDB" | "FUNCTION" => {
            Err(SourceError::Fatal(format!(
                "a client ran {name} on this primary. The command was not copied, because on the \
             target it would also affect the data of the other primaries"
            )))
        }
        _ => Ok(()),
    }
}

/// Returns the name in the first line of a library, such as `#!lua name=mylib`.
fn library_name(code: &[u8]) -> String {
    let code = String::from_utf8_lossy(code);
    let line = code.lines().next().unwrap_or_default();
    line.split_once('=').map_or(line, |(_, name)| name).trim().trim_matches(['"', '\'']).to_owned()
}
