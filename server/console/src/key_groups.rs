//! Counts all keys of a database by group, with `INSPECT PREFIXES` or `INSPECT GROUPS`.
//!
//! A sample would miss the one large key or the one lock among a million entries, so the scan is
//! complete. In a large database it continues over several requests, and its result is reused for a
//! while. Only one scan runs at a time, however many browsers are open.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use maud::{Markup, html};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::failure::Result;
use crate::resp::{Connection, Value};
use crate::text;

/// The most keys that one command examines.
pub(crate) const STEP_KEYS: u64 = 1000;
/// How long one request scans.
const REQUEST_TIME: Duration = Duration::from_millis(700);
/// A result is reused for this long for each step of its scan, apart from the first few steps.
const REUSE_PER_STEP: Duration = Duration::from_millis(50);
const FREE_STEPS: u32 = 20;
/// A scan that no request has used for this long is discarded.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const SCANS_MAX: usize = 8;
const GROUPS_MAX: usize = 200;
/// Locks and queues are grouped by shorter and shorter prefixes, until they form this many groups.
const PURPOSES_MAX: usize = 40;
const DEPTH_MAX: u64 = 3;
/// How many keys of a group are kept, and how many bytes of their names.
const LISTED_KEYS_MAX: usize = 25;
const LISTED_BYTES_MAX: usize = 2 << 10;
/// The upper half of a cursor is the hash slot.
const SLOTS: u64 = 16_384;

/// Waits after a step that began at `began`, so that a scan uses about a tenth of a core. A container
/// that exceeds its CPU quota is stopped for tens of milliseconds, together with its clients.
pub(crate) async fn pause_after_step(began: Instant) {
    sleep((8 * began.elapsed()).clamp(Duration::from_millis(1), Duration::from_millis(20))).await;
}

/// Keys that have something in common. docs/console.md lists the kinds.
#[derive(Clone, Default)]
pub(crate) struct Group {
    pub(crate) kind: String,
    pub(crate) prefix: Vec<u8>,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// The names and sizes of the largest keys, in descending order of size.
    pub(crate) largest: Vec<(Value, u64)>,
}

/// The groups that a scan has found, by kind, prefix and class.
#[derive(Clone, Default)]
pub(crate) struct Groups(BTreeMap<(String, Vec<u8>, u64), Group>);

impl Groups {
    pub(crate) fn of_kind(&self, kind: &str) -> impl Iterator<Item = &Group> {
        self.0.values().filter(move |group| group.kind == kind)
    }

    /// Returns the number of keys and their bytes.
    pub(crate) fn total(&self) -> (u64, u64) {
        self.0.values().fold((0, 0), |(keys, bytes), it| (keys + it.keys, bytes + it.bytes))
    }

    fn count(&mut self, id: (String, Vec<u8>, u64), keys: u64, bytes: u64) -> &mut Group {
        let group = self.0.entry(id).or_insert_with_key(|(kind, prefix, _)| Group {
            kind: kind.clone(),
            prefix: prefix.clone(),
            ..Group::default()
        });
        group.keys += keys;
        group.bytes += bytes;
        group
    }

    fn add_step(&mut self, rows: &[Value]) {
        for row in rows {
            let [class, keys, bytes] = [2, 3, 4].map(|at| row.at(at).number().unwrap_or(0));
            let id = (row.at(0).text().into_owned(), row.at(1).bytes().to_vec(), class);
            let largest = &mut self.count(id, keys, bytes).largest;
            for [name, size] in row.at(5).pairs() {
                // A scan can visit a key twice.
                largest.retain(|(known, _)| known != name);
                largest.push((name.clone(), size.number().unwrap_or(0)));
            }
            largest.sort_by_key(|(_, size)| Reverse(*size));
            largest.truncate(LISTED_KEYS_MAX);
            while largest.iter().map(|(name, _)| name.length()).sum::<usize>() > LISTED_BYTES_MAX {
                largest.pop();
            }
        }
        if self.0.len() > GROUPS_MAX {
            let mut kept: Vec<_> = take(&mut self.0).into_iter().collect();
            kept.sort_by_key(|(_, group)| Reverse(group.bytes));
            let smallest = kept.split_off(GROUPS_MAX / 2);
            self.0.extend(kept);
            for (_, group) in smallest {
                self.count(("other".to_owned(), Vec::new(), 0), group.keys, group.bytes);
            }
        }
    }
}

/// How a scan groups the keys.
#[derive(PartialEq, Eq)]
pub(crate) enum Grouping {
    /// By the part of the name that follows `parent`. `kind` is a type, or empty for all types.
    Prefixes { parent: Vec<u8>, kind: String },
    /// Locks, lists and streams by their likely purpose.
    LocksAndQueues,
}

/// Identifies a scan. Sessions do not share results, because their users may see different keys.
#[derive(PartialEq, Eq)]
pub(crate) struct ScanQuery {
    pub(crate) session: String,
    pub(crate) db: u16,
    pub(crate) grouping: Grouping,
}

#[derive(Default)]
struct Scan {
    cursor: u64,
    steps: u32,
    /// How many parts of a name may distinguish groups of locks and queues.
    depth: u64,
    partial: Groups,
    /// The last complete result, when it was completed, and for how long it is reused.
    complete: Option<(Groups, Instant, Duration)>,
}

impl Scan {
    async fn advance(
        &mut self,
        node: &mut Connection,
        grouping: &Grouping,
        until: Instant,
    ) -> Result<()> {
        if self.complete.as_ref().is_some_and(|(_, at, reuse)| at.elapsed() < *reuse) {
            // The user may have lost the permission since then.
            return self.step(node, grouping, 1).await.map(drop);
        }
        loop {
            let began = Instant::now();
            let reply = self.step(node, grouping, STEP_KEYS).await?;
            self.partial.add_step(reply.at(1).items());
            self.cursor = reply.at(0).text().parse().unwrap_or(0);
            self.steps += 1;
            if *grouping == Grouping::LocksAndQueues
                && self.partial.0.len() > PURPOSES_MAX
                && self.depth > 0
            {
                // A part of the names is an ID, as in `user:alice:session`. Start again without it.
                (self.cursor, self.depth, self.partial) = (0, self.depth - 1, Groups::default());
            } else if self.cursor == 0 {
                let reuse = REUSE_PER_STEP * take(&mut self.steps).saturating_sub(FREE_STEPS);
                self.complete = Some((take(&mut self.partial), Instant::now(), reuse));
                self.depth = DEPTH_MAX;
                return Ok(());
            } else if began >= until {
                return Ok(());
            }
            pause_after_step(began).await;
        }
    }

    async fn step(&self, node: &mut Connection, grouping: &Grouping, count: u64) -> Result<Value> {
        let [cursor, count, depth] =
            &[self.cursor, count, self.depth].map(|it| it.to_string().into_bytes());
        let argv: &[&[u8]] = match grouping {
            Grouping::Prefixes { parent, kind } => {
                &[b"INSPECT", b"PREFIXES", cursor, count, parent, kind.as_bytes()]
            }
            Grouping::LocksAndQueues => &[b"INSPECT", b"GROUPS", cursor, count, depth],
        };
        node.call(argv).await
    }
}

/// The last complete result of a scan, or else its partial result.
pub(crate) struct ScanResult {
    pub(crate) groups: Groups,
    /// The progress of the running scan in percent, if there is one.
    pub(crate) progress: Option<u64>,
    age: Duration,
}

impl ScanResult {
    /// Says so if the result is incomplete or not current.
    pub(crate) fn note(&self) -> Markup {
        let is_old = self.age.as_secs() > 0;
        html! {
            p #scan .muted hidden[!is_old && self.progress.is_none()] {
                @if is_old { "The keys were scanned " (text::duration(self.age.as_millis() as u64)) " ago. " }
                @if let Some(percent) = self.progress { "Scanning the keys: " (percent) "%." }
            }
        }
    }
}

/// The recent scans of all sessions with the time of their last use, least recently used first.
#[derive(Default)]
pub(crate) struct Scans(Mutex<Vec<(Instant, ScanQuery, Scan)>>);

impl Scans {
    /// Starts or continues a scan, unless it has a recent result.
    pub(crate) async fn run(&self, node: &mut Connection, query: ScanQuery) -> Result<ScanResult> {
        let until = Instant::now() + REQUEST_TIME;
        let mut scans = self.0.lock().await;
        scans.retain(|(used, ..)| used.elapsed() < IDLE_TIMEOUT);
        let known = scans.iter().position(|(_, other, _)| *other == query);
        let new = || Scan { depth: DEPTH_MAX, ..Scan::default() };
        let scan = known.map_or_else(new, |index| scans.remove(index).2);
        if scans.len() == SCANS_MAX {
            let finished = scans.iter().position(|(.., scan)| scan.cursor == 0);
            scans.remove(finished.unwrap_or(0));
        }
        scans.push((Instant::now(), query, scan));
        let (_, query, scan) = scans.last_mut().expect("a scan was just added");
        scan.advance(node, &query.grouping, until).await?;
        let complete = scan.complete.as_ref();
        Ok(ScanResult {
            groups: complete.map_or(&scan.partial, |(groups, ..)| groups).clone(),
            progress: (scan.cursor != 0).then_some((scan.cursor >> 32) * 100 / SLOTS),
            age: complete.map_or(Duration::ZERO, |(_, at, _)| at.elapsed()),
        })
    }
}
