//! A replication client for a running Redis server (`PSYNC`). It receives a full RDB transfer, then
//! the stream of write commands.
//!
//! The client tracks the replication offset, so it can resume after a disconnect without applying
//! any command twice. It acknowledges only offsets that are durable on the target node, so `WAIT`
//! on the source can count the target as a replica.

use std::sync::{Mutex, MutexGuard};
use std::thread::sleep;
use std::time::Duration;

use steadfast_server::redis_format::{InputReader, RdbReader, next_command};

use super::merge::{MergedFeed, Offsets};
use super::source::{Link, POLL_INTERVAL, Source, SourceClient, SourceError};

const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// The length of the marker that ends an RDB transfer of unknown length.
const END_MARK_BYTES: usize = 40;

/// Returns why `source` cannot be replicated, or `None` if it can. Starts no transfer.
pub(super) fn find_refusal(source: &Source) -> Result<Option<SourceError>, SourceError> {
    let probe = || {
        // Redis rejects the invalid offset only after all other checks have passed.
        match query(&mut handshake(source)?, &["PSYNC", "?", "probe"]) {
            Err(SourceError::Refused { reply, .. }) if reply.contains("not an integer") => {}
            other => drop(other?),
        }
        query_offset(&mut source.connect()?)
    };
    match probe() {
        Ok(_) => Ok(None),
        // Some proxies close the connection instead of replying with an error.
        Err(error @ (SourceError::Refused { .. } | SourceError::Closed)) => Ok(Some(error)),
        Err(error) => Err(error),
    }
}

/// Returns the offset at which the replication stream of a server currently ends.
pub(super) fn query_offset(client: &mut SourceClient) -> Result<u64, SourceError> {
    let info = client.call(&["INFO", "replication"])?.lossy_text();
    let offset =
        info.lines().find_map(|line| line.strip_prefix("master_repl_offset:")?.parse().ok());
    offset.ok_or_else(|| SourceError::from_reply("INFO", "no master_repl_offset"))
}

/// Reads a snapshot as `redis-cli --rdb` does. Returns `false` if the source refuses to send one.
pub(super) fn read_snapshot(
    source: &Source,
    feed: &mut MergedFeed<'_>,
) -> Result<bool, SourceError> {
    let started = handshake(source).and_then(|mut input| {
        query(&mut input, &["REPLCONF", "rdb-only", "1"])?;
        Ok((query(&mut input, &["SYNC"])?, input))
    });
    match started {
        Ok((header, mut input)) => read_transfer(&header, &mut input, feed).map(|()| true),
        Err(SourceError::Refused { .. } | SourceError::Closed) => Ok(false),
        Err(error) => Err(error),
    }
}

/// The stream of write commands from one shard.
pub(super) struct Replication<'a> {
    source: &'a Source,
    offsets: &'a Offsets,
    input: InputReader<Link>,
    id: String,
    /// The offset just after the last command that was passed to the feed.
    offset: u64,
}

impl<'a> Replication<'a> {
    /// Performs a full resynchronization, and passes the data to `feed`.
    pub(super) fn start(
        source: &'a Source,
        offsets: &'a Offsets,
        feed: &mut MergedFeed<'_>,
    ) -> Result<Self, SourceError> {
        let mut input = handshake(source)?;
        let reply = query(&mut input, &["PSYNC", "?", "-1"])?;
        let args: Vec<&str> = reply.split(' ').collect();
        let &["+FULLRESYNC", id, offset] = &args[..] else { return Err(unexpected(&reply)) };
        let offset = offset.parse().map_err(|_| unexpected(&reply))?;
        feed.add_shard();
        read_transfer(&next_nonempty_line(&mut input)?, &mut input, feed)?;
        offsets.start_at(offset);
        let mut replication = Self { source, offsets, input, id: id.to_owned(), offset };
        replication.start_stream();
        Ok(replication)
    }

    fn start_stream(&mut self) {
        let offsets = self.offsets.clone();
        self.input.set_offset(self.offset);
        self.input.source().start_acks(move || offsets.confirmed());
    }

    /// Keeps the connection alive, without reading from it, for as long as `must_wait` says so.
    pub(super) fn wait_while(&mut self, must_wait: impl Fn() -> bool) {
        while must_wait() && !self.source.is_stopped() {
            // The next read notices a broken connection.
            let _ = self.input.source().acknowledge_if_due();
            sleep(POLL_INTERVAL);
        }
    }

    /// Passes the commands to `feed` until the source is stopped. Reconnects after network errors.
    pub(super) fn follow(
        &mut self,
        shard: usize,
        feed: &Mutex<MergedFeed<'_>>,
    ) -> Result<(), SourceError> {
        let mut is_connected = true;
        loop {
            let result = if is_connected { self.forward_next(shard, feed) } else { self.resume() };
            match result {
                _ if self.source.is_stopped() => return Ok(()),
                Ok(()) if is_connected => {}
                Ok(()) => {
                    is_connected = true;
                    let address = self.source.address();
                    lock(feed).notice(format!("reconnected to {address}; nothing was missed"))?;
                }
                Err(error) if !error.is_transient() => return Err(error),
                Err(error) if is_connected => {
                    is_connected = false;
                    let error = self.source.import_error(error);
                    lock(feed).notice(format!("{error}; reconnecting"))?;
                }
                Err(_) => sleep(RECONNECT_DELAY),
            }
        }
    }

    /// Passes the next command to `feed`. A transaction is passed as a whole, so that it cannot
    /// enclose the commands of another shard.
    fn forward_next(
        &mut self,
        shard: usize,
        feed: &Mutex<MergedFeed<'_>>,
    ) -> Result<(), SourceError> {
        let (mut commands, mut in_multi) = (Vec::new(), false);
        while commands.is_empty() || in_multi {
            if self.input.is_drained() {
                lock(feed).flush()?;
            }
            let args = next_command(&mut self.input)?.ok_or(SourceError::Closed)?;
            let is = |name: &[u8]| args[0].eq_ignore_ascii_case(name);
            in_multi = is(b"MULTI") || in_multi && !is(b"EXEC");
            commands.push(args);
        }
        self.offset = self.input.offset();
        lock(feed).push_commands(commands, shard, (self.offsets, self.offset))
    }

    /// Reconnects, and requests a partial resynchronization.
    fn resume(&mut self) -> Result<(), SourceError> {
        self.input = handshake(self.source)?;
        let reply = query(&mut self.input, &["PSYNC", &self.id, &(self.offset + 1).to_string()])?;
        let mut args = reply.split(' ');
        match args.next() {
            Some("+CONTINUE") => {
                if let Some(new) = args.next() {
                    new.clone_into(&mut self.id); // a failover changed the replication ID
                }
                self.start_stream();
                Ok(())
            }
            Some("+FULLRESYNC") => Err(SourceError::Fatal(
                "cannot resume without a full resynchronization: the source was restarted, or its \
                 backlog (repl-backlog-size) is too small"
                    .to_owned(),
            )),
            _ => Err(unexpected(&reply)),
        }
    }
}

/// Locks a feed that the threads of several shards share.
pub(super) fn lock<'a, 'b>(feed: &'a Mutex<MergedFeed<'b>>) -> MutexGuard<'a, MergedFeed<'b>> {
    feed.lock().expect("the lock is not poisoned")
}

fn unexpected(reply: &str) -> SourceError {
    SourceError::Fatal(format!("unexpected reply to PSYNC: `{reply}`"))
}

/// Connects and performs the replica handshake.
fn handshake(source: &Source) -> Result<InputReader<Link>, SourceError> {
    let mut client = source.connect()?;
    // The port is only informational, so ignore an error from an old server.
    client.call_if_allowed(&["REPLCONF", "listening-port", "0"])?;
    // Valkey 9 sends hashes with field TTLs only to a replica that reports a recent version.
    // Redis replies with an error.
    client.call_if_allowed(&["REPLCONF", "version", "9.1.0"])?;
    client.call(&["REPLCONF", "capa", "eof", "capa", "psync2"])?;
    Ok(InputReader::new(client.into_link(), 0))
}

/// Passes the items of the RDB transfer that `header` announces to `feed`.
fn read_transfer(
    header: &str,
    input: &mut InputReader<Link>,
    feed: &mut MergedFeed<'_>,
) -> Result<(), SourceError> {
    let mark = header.strip_prefix("$EOF:");
    let length: Option<u64> = header.strip_prefix('$').and_then(|text| text.parse().ok());
    if mark.is_none() && length.is_none() {
        return Err(SourceError::Fatal(format!(
            "expected an RDB transfer, but received `{header}`"
        )));
    }
    let start_offset = input.offset();
    RdbReader::new(input)?.read_all(&mut |item| feed.push_item(item))?;
    let is_at_end = match mark {
        Some(mark) => input.array::<END_MARK_BYTES>()? == *mark.as_bytes(),
        None => Some(input.offset() - start_offset) == length,
    };
    if !is_at_end {
        let reason = "the RDB transfer does not end at the announced position";
        return Err(SourceError::Fatal(reason.to_owned()));
    }
    feed.flush()
}

/// Sends a command and returns the first line of the reply. Fails if the reply is an error.
fn query(input: &mut InputReader<Link>, args: &[&str]) -> Result<String, SourceError> {
    input.source().send([args])?;
    let line = next_nonempty_line(input)?;
    match line.strip_prefix('-') {
        Some(error) => Err(SourceError::from_reply(args[0], error)),
        None => Ok(line),
    }
}

/// Returns the next non-empty line. A primary sends empty lines as keepalives while it prepares the
/// RDB data.
fn next_nonempty_line(input: &mut InputReader<Link>) -> Result<String, SourceError> {
    loop {
        let line = input.line()?;
        if !line.is_empty() {
            return Ok(String::from_utf8_lossy(&line).into_owned());
        }
    }
}
