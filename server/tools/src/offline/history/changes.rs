//! Finds the changes to one key, or the flushes, during a replay, and the request that made each.
//!
//! The state machine reports the key names that a request has touched, in any database. The key's
//! revision then tells whether the key in the selected database has changed. A key that leaves or
//! arrives with its slot has not changed, so only the move of the slot is reported.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use steadfast_core::base::key_hash::slot_of;
use steadfast_core::entry::Request;
use steadfast_core::machine::{Outcome, Sink};
use steadfast_core::state::State;
use steadfast_core::state::local::stats::FlushedKeys;
use steadfast_core::state::local::tracking::TrackedKeys;
use steadfast_ops::history::format_time;

use super::key_commands::KeyCommands;
use crate::offline::logged_requests::{commands, user};

/// The number of blocked requests that are remembered. A request that is cancelled without a reply
/// is never reported as served.
const BLOCKED_MAX: usize = 100_000;

/// How the event of a move of the key's slot begins.
const MOVED: &str = "moved with its slot";

/// What to look for.
#[derive(Clone, Copy)]
pub(super) enum Subject<'a> {
    Key(KeyCommands<'a>),
    Flushes,
}

/// A request and the client that sent it.
#[derive(Clone, Serialize)]
struct Author {
    node: u64,
    client: u64,
    /// The client's name, if it had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    user: String,
    command: String,
}

/// One line of output.
#[derive(Serialize)]
pub(super) struct Change {
    pub(super) entry: u64,
    time: String,
    event: String,
    /// `None` for a change that no client has made, such as an expiry, and for a blocked command from before the replay.
    #[serde(flatten)]
    author: Option<Author>,
    /// The databases that the request has flushed.
    #[serde(skip)]
    pub(super) flushed: Vec<usize>,
}

impl Change {
    /// Returns whether the key's slot has moved to or from another shard.
    pub(super) fn is_move(&self) -> bool {
        self.event.starts_with(MOVED)
    }

    /// Returns whether the request names FLUSHDB.
    pub(super) fn is_flushdb(&self) -> bool {
        self.author.as_ref().is_some_and(|it| it.command.to_uppercase().contains("FLUSHDB"))
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} {} {}", self.entry, self.time, self.event)?;
        self.author.as_ref().map_or(Ok(()), |Author { node, client, name, user, command }| {
            let name = name.as_ref().map_or_default(|name| format!(" \"{name}\""));
            write!(f, " by {command} (user {user}, node {node}, client {client}{name})")
        })
    }
}

/// The parts of the state that are compared after each request.
#[derive(Clone, Copy)]
struct Observed {
    /// `None` if the key is missing.
    revision: Option<u64>,
    flushed_keys: FlushedKeys,
    evicted_keys: u64,
    expired_fields: u64,
    /// Whether the key would be in this state if it existed.
    is_served: bool,
    /// The position of the shard that owns the key's slot, or that is sending it to this one.
    owner: Option<usize>,
}

impl Observed {
    fn of(subject: Subject<'_>, state: &State) -> Self {
        let revision = match subject {
            Subject::Key(KeyCommands { db, key, .. }) => state.stored_revision(db, key),
            Subject::Flushes => None,
        };
        let (statistics, flushed_keys) = (state.statistics(), state.stats().flushed());
        let (evicted_keys, expired_fields) = (statistics.evicted_keys, statistics.expired_fields);
        let (mut is_served, mut owner) = (true, None);
        if let (Subject::Key(KeyCommands { key, .. }), Some(layout)) = (subject, state.shard()) {
            let slot = slot_of(key);
            let incoming = layout.incoming().filter(|batch| batch.slots().contains(&slot));
            is_served = layout.serves(slot);
            owner = incoming.map(|batch| batch.source as usize).or_else(|| layout.owner_of(slot));
        }
        Self { revision, flushed_keys, evicted_keys, expired_fields, is_served, owner }
    }
}

/// A sink that collects the changes to a subject.
pub(super) struct ChangeRecorder<'a> {
    subject: Subject<'a>,
    before: Observed,
    /// The gateway of the current batch.
    node: u64,
    /// The request that is running and has no outcome yet.
    running: Option<Author>,
    /// The blocked requests, by sequence number, position and client id.
    blocked: BTreeMap<(u64, u32, u64), Author>,
    /// The client whose blocked request has just run again, and whether it changed the subject.
    unblocked: Option<(u64, bool)>,
    /// The event, the author and the flushed databases of each change in the current entry.
    changes: Vec<(String, Option<Author>, Vec<usize>)>,
    /// How many databases the current entry has flushed so far.
    flushed_count: usize,
}

impl<'a> ChangeRecorder<'a> {
    pub(super) fn new(subject: Subject<'a>, state: &State) -> Self {
        Self {
            subject,
            before: Observed::of(subject, state),
            node: 0,
            running: None,
            blocked: BTreeMap::new(),
            unblocked: None,
            changes: Vec::new(),
            flushed_count: 0,
        }
    }

    /// Records a move of the key's slot. Ignores how the key is removed or stored for a move.
    fn follow_slot(&mut self, state: &State) {
        let Some(layout) = state.shard() else { return };
        let (before, now) = (self.before, Observed::of(self.subject, state));
        let direction = match (before.owner, now.owner) {
            (old, new) if old == new => None,
            (old, Some(new)) if old == layout.local_index() => Some(("to", new)),
            (Some(old), new) if new == layout.local_index() => Some(("from", old)),
            _ => None,
        };
        if let Some((direction, shard)) = direction {
            let event = format!("{MOVED} {direction} shard {}", layout.shards()[shard].name);
            self.changes.push((event, None, Vec::new()));
        }
        self.before.owner = now.owner;
        if !before.is_served || !now.is_served {
            (self.before.revision, self.before.is_served) = (now.revision, now.is_served);
        }
    }

    /// Returns the changes in the entry that has just been applied to `state`.
    pub(super) fn finish_entry(&mut self, state: &State) -> Vec<Change> {
        self.flushed_count = 0;
        let change = |(event, author, flushed)| {
            let time = format_time(state.last_stamp().wall_ms());
            Change { entry: state.applied_index(), time, event, author, flushed }
        };
        self.changes.drain(..).map(change).collect()
    }
}

impl Sink for ChangeRecorder<'_> {
    /// Only local requests are reported with their clients.
    fn is_local_gateway(&self, _node: u64, _incarnation: u64) -> bool {
        true
    }

    fn batch_started(&mut self, node: u64) {
        self.node = node;
    }

    fn set_current_request(&mut self, request: Option<&Request<'_>>) {
        self.running = request.map(|request| Author {
            node: self.node,
            client: request.client,
            name: request.client_name().map(|name| name.escape_ascii().to_string()),
            user: user(request),
            command: match self.subject {
                Subject::Key(key) => key.describe(request),
                Subject::Flushes => commands(request, 1),
            },
        });
    }

    fn keys_touched(&mut self, client: Option<u64>, _: &TrackedKeys, state: &State) {
        self.follow_slot(state);
        let now = Observed::of(self.subject, state);
        let before = std::mem::replace(&mut self.before, now);
        let removed = now.flushed_keys.since(before.flushed_keys).unwrap_or_default();
        let flushed = removed.count;
        let databases: Vec<_> =
            state.stats().flushed_databases().skip(self.flushed_count).collect();
        self.flushed_count += databases.len();
        let by_request = self.running.as_ref().filter(|_| client.is_some());
        let is_internal = by_request.is_none_or(|author| author.client == 0);
        let event = match (before.revision, now.revision) {
            _ if matches!(self.subject, Subject::Flushes) && !databases.is_empty() => {
                Some(format!("{flushed} key{} removed", if flushed == 1 { "" } else { "s" }))
            }
            (before, now) if before == now => None,
            (_, None) if is_internal && now.evicted_keys > before.evicted_keys => {
                self.changes.push(("evicted".to_owned(), None, Vec::new()));
                return;
            }
            (_, None) if client.is_none() => Some("expired".to_owned()),
            _ if client.is_none() && now.expired_fields > before.expired_fields => {
                Some("fields expired".to_owned())
            }
            (_, None) => Some(if flushed > 0 { "flushed" } else { "deleted" }.to_owned()),
            (None, Some(_)) => Some("created".to_owned()),
            (Some(_), Some(_)) => Some("changed".to_owned()),
        };
        self.unblocked = client.filter(|_| by_request.is_none()).map(|it| (it, event.is_some()));
        self.changes.extend(event.map(|event| (event, by_request.cloned(), databases)));
    }

    fn request_finished(&mut self, state: &State) {
        self.follow_slot(state);
    }

    fn reply(&mut self, _sequence: u64, _position: u32, _outcome: Outcome<'_>) {
        self.running = None;
    }

    fn blocked(&mut self, sequence: u64, position: u32) {
        if let Some(author) = self.running.take() {
            self.blocked.insert((sequence, position, author.client), author);
        }
        if self.blocked.len() > BLOCKED_MAX {
            self.blocked.pop_first();
        }
    }

    fn served(&mut self, sequence: u64, position: u32, _outcome: Outcome<'_>) {
        let Some((client, has_changed)) = self.unblocked.take() else { return };
        let author = self.blocked.remove(&(sequence, position, client));
        if let Some(last) = self.changes.last_mut().filter(|_| has_changed) {
            last.1 = author;
        }
    }
}
