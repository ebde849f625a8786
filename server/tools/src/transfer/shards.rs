//! Reads all servers that hold the data of a source: the primaries of a Redis Cluster, or a single
//! server. All functions here block.
//!
//! The shards' data is read one shard after another, because the items of a large value must stay
//! together. After that, each shard has a thread that follows its writes.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use steadfast_ops::import::ImportError;
use steadfast_ops::import::feed::{Feed, FeedError};

use super::merge::{MergedFeed, Offsets};
use super::psync::{Replication, find_refusal, lock, query_offset, read_snapshot};
use super::scan::{Databases, scan};
use super::slots::SlotMap;
use super::source::{POLL_INTERVAL, Source, SourceClient, SourceError};

/// The servers that hold the data of a source. There is at least one.
pub(super) struct Shards {
    primaries: Vec<(Source, Offsets)>,
    slots: Option<SlotMap>,
    total_keys: Option<u64>,
    refusal: Option<String>,
}

/// How a source that cannot be replicated was read.
#[derive(Default)]
pub(super) struct CopyReport {
    /// Whether any shard was read with SCAN instead of as a snapshot.
    pub(super) has_scanned: bool,
    /// Descriptions of the data that the user is not allowed to read.
    pub(super) unread: BTreeSet<String>,
}

impl Shards {
    /// Finds the shards through any one server, and checks that all of them are available.
    pub(super) fn discover(first: &Source) -> Result<Self, ImportError> {
        let found = first.connect().and_then(|mut client| match SlotMap::discover(&mut client)? {
            Some(slots) => Ok((slots.primaries(first, &mut client)?, Some(slots))),
            None => Ok((vec![first.clone()], None)),
        });
        let (sources, slots) = found.map_err(|error| first.import_error(error))?;
        let mut shards = Self { primaries: Vec::new(), slots, total_keys: Some(0), refusal: None };
        for source in sources {
            shards.add(&source).map_err(|error| source.import_error(error))?;
        }
        Ok(shards)
    }

    fn add(&mut self, source: &Source) -> Result<(), SourceError> {
        self.check_slots(&mut source.connect()?)?;
        self.total_keys =
            [self.total_keys, Databases::query(source)?.total_keys()].into_iter().sum();
        if self.refusal.is_none() {
            let describe = |error| format!("{} cannot be replicated ({error})", source.address());
            self.refusal = find_refusal(source)?.map(describe);
        }
        self.primaries.push((source.clone(), Offsets::default()));
        Ok(())
    }

    fn check_slots(&self, client: &mut SourceClient) -> Result<(), SourceError> {
        self.slots.as_ref().map_or(Ok(()), |slots| slots.check_unchanged(client))
    }

    pub(super) fn first(&self) -> &Source {
        &self.primaries[0].0
    }

    pub(super) const fn count(&self) -> usize {
        self.primaries.len()
    }

    /// Returns the number of keys at the time of the discovery, if it is known.
    pub(super) const fn total_keys(&self) -> Option<u64> {
        self.total_keys
    }

    /// Returns why the writes of the source cannot be followed, or `None` if they can.
    pub(super) fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }

    /// Returns the replication offsets of each shard.
    pub(super) fn offsets(&self) -> impl Iterator<Item = &Offsets> {
        self.primaries.iter().map(|(_, offsets)| offsets)
    }

    /// Passes the current data of all shards to `feed`.
    pub(super) fn copy(&self, feed: &mut Feed) -> Result<CopyReport, FeedError> {
        let (mut feed, mut report) = (MergedFeed::new(feed), CopyReport::default());
        let started = Instant::now();
        self.try_for_each(|source| {
            if !read_snapshot(source, &mut feed)? {
                feed.notice(format!("reading {} with SCAN and DUMP", source.address()))?;
                report.has_scanned = true;
                report.unread.extend(scan(source, &mut feed, started)?);
            }
            Ok(())
        })?;
        feed.check_slots().map_err(|error| self.first().feed_error(error))?;
        if let Some(slots) = &self.slots {
            self.try_for_each(|source| slots.check_unchanged(&mut source.connect()?))?;
        }
        Ok(report)
    }

    fn try_for_each(
        &self,
        mut work: impl FnMut(&Source) -> Result<(), SourceError>,
    ) -> Result<(), FeedError> {
        let mut sources = self.primaries.iter().map(|(source, _)| source);
        sources.try_for_each(|source| work(source).map_err(|error| source.feed_error(error)))
    }

    /// Passes the data of all shards to `feed`, and then their writes, until the source is stopped
    /// or any shard fails.
    pub(super) fn replicate(&self, feed: &mut Feed) -> Result<(), FeedError> {
        let feed = &Mutex::new(MergedFeed::new(feed));
        let reads_snapshots = &AtomicBool::new(true);
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for (shard, (source, offsets)) in self.primaries.iter().enumerate() {
                let fail = |error| {
                    source.stop();
                    source.feed_error(error)
                };
                let mut stream =
                    Replication::start(source, offsets, &mut lock(feed)).map_err(fail)?;
                if shard + 1 == self.count() {
                    lock(feed).end_snapshots().map_err(fail)?;
                    reads_snapshots.store(false, Ordering::Release);
                }
                let started = thread::Builder::new().spawn_scoped(scope, move || {
                    stream.wait_while(|| reads_snapshots.load(Ordering::Acquire));
                    stream.follow(shard, feed).map_err(fail)
                });
                threads.push(started.map_err(|error| fail(error.into()))?);
            }
            threads.into_iter().try_for_each(|thread| thread.join().expect("no thread panics"))
        })
    }

    /// Polls the replication offset of a shard until the source is stopped. `publish` gets `None`
    /// if the shard does not respond.
    ///
    /// # Errors
    /// The owner of a slot has changed, or the shard no longer accepts the user.
    pub(super) fn poll(
        &self,
        shard: usize,
        publish: impl Fn(Option<u64>),
    ) -> Result<(), ImportError> {
        let (source, mut connected) = (&self.primaries[shard].0, None);
        loop {
            let client = connected.take().map_or_else(|| source.connect(), Ok);
            let offset = client.and_then(|mut client| {
                let offset = query_offset(&mut client)?;
                // The slots are checked last, so that the result covers all writes up to `offset`.
                self.check_slots(&mut client)?;
                connected = Some(client);
                Ok(offset)
            });
            match offset {
                _ if source.is_stopped() => return Ok(()),
                Err(error @ SourceError::Fatal(_)) => return Err(source.import_error(error)),
                offset => publish(offset.ok()),
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}
