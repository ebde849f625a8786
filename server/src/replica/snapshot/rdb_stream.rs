//! SYNC, as `redis-cli --rdb` and `steadfast backup` say it: the whole state as an RDB file, over the connection that asked. Nobody
//! follows a node by it: what is written later is not sent, and the connection ends.
//!
//! The state is saved first, so that all is in it that was acknowledged before, on any node. Then the newest snapshot is read from the
//! disk and rewritten piece by piece, when its client has taken the one before: a slow client costs no memory, and no other one waits.
//! A node without persistence has no snapshot to read, so its client gets a copy of the next one while that is encoded.

use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use steadfast_core::base::reply::Reply;
use steadfast_replication::api::Intake;
use steadfast_replication::ports::Clock;
use steadfast_replication::storage::Reading;
use tokio::sync::mpsc;

use crate::client::Client;
use crate::client::budget::Account;
use crate::commands::NodeFacts;
use crate::errors;
use crate::event_loop::{Owner, Shell, fill};
use crate::redis_format::{Converter, FileKind, Reads};
use crate::replica::wait::Awaited;

/// Bytes of a snapshot that are rewritten before other clients have their turn.
const STEP_BYTES: usize = 32 << 10;
/// The memory of a dump without the value that it is converting: mostly chunks of the snapshot that were read ahead.
const DUMP_BYTES: usize = 2 << 20;
/// How long a client may take nothing: as long as it reads, the snapshot stays on the disk.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// Snapshots of which it is remembered what Redis reads them.
const KNOWN_MAX: usize = 4;

/// Who waits for a dump, and what is known of snapshots.
#[derive(Debug, Default)]
pub(crate) struct Dumps {
    /// Those who have been promised the newest snapshot, in the order in which it was asked for.
    promised: VecDeque<Owner>,
    /// The last snapshots that this node has begun, by index, and which Redis can read them.
    begun: VecDeque<(u64, Reads)>,
}

impl Dumps {
    /// Whether a client waits for the bytes of a snapshot.
    pub(crate) fn are_promised(&self) -> bool {
        !self.promised.is_empty()
    }

    /// Which Redis can read this one, if this node has begun it.
    fn reads(&self, index: u64) -> Option<Reads> {
        self.begun.iter().find(|(begun, _)| *begun == index).map(|(_, reads)| *reads)
    }
}

/// A dump that is being sent.
#[derive(Debug)]
pub(crate) struct Dump {
    pieces: mpsc::Receiver<Bytes>,
    converter: Converter,
    /// What has come of the snapshot and was not read.
    rest: Bytes,
    /// The bytes of the snapshot that were read since the last complete key.
    pending_bytes: usize,
    /// Stands at the end: the length is not known before.
    end_mark: String,
}

impl Dump {
    fn new(pieces: mpsc::Receiver<Bytes>, reads: Reads, end_mark: String) -> Self {
        let converter = Converter::new(FileKind::Backup, reads, None);
        Self { pieces, converter, rest: Bytes::new(), pending_bytes: 0, end_mark }
    }

    /// Writes some more of it into `out`; false at its end.
    ///
    /// # Errors
    /// What was read is no whole snapshot, or a value does not fit into the memory budget. Its client sees that the end is missing.
    pub(crate) fn poll_more(
        &mut self,
        context: &mut Context<'_>,
        out: &mut Vec<u8>,
        account: &Account,
    ) -> Poll<Result<bool, String>> {
        if self.rest.is_empty() {
            let Some(piece) = ready!(self.pieces.poll_recv(context)) else {
                return Poll::Ready(self.end(out));
            };
            self.rest = piece;
        }
        let piece = self.rest.split_to(self.rest.len().min(STEP_BYTES));
        self.pending_bytes += piece.len();
        // A value that has no output yet is held as a whole, and then copied into the output.
        if !account.set_session(DUMP_BYTES + 2 * self.pending_bytes) {
            return Poll::Ready(Err(
                "this node does not have enough free memory to convert a large value".to_owned(),
            ));
        }
        let written = out.len();
        self.converter.feed(&piece, out).map_err(|error| error.to_string())?;
        if out.len() > written {
            self.pending_bytes = STEP_BYTES; // the next value may have begun
        }
        Poll::Ready(Ok(true))
    }

    fn end(&mut self, out: &mut Vec<u8>) -> Result<bool, String> {
        if !self.converter.finish(out) {
            return Err("the snapshot could not be read to its end".to_owned());
        }
        out.extend_from_slice(self.end_mark.as_bytes());
        Ok(false)
    }
}

impl<C: Clock> Shell<C> {
    /// A SYNC has come to the head of its line, and all that was acknowledged before it is in the state.
    pub(crate) fn await_dump(&mut self, client: &Rc<Client>) {
        let ticket = client.line.borrow_mut().await_head();
        if self.config.persistence.is_off() {
            self.dumps.promised.push_back((Rc::clone(client), ticket));
            self.save();
        } else {
            self.await_at((Rc::clone(client), ticket), Awaited::Dump);
        }
    }

    /// Records that a snapshot has begun. On a node without persistence, begins to send it to the clients that wait.
    pub(crate) fn note_snapshot_for_dumps(&mut self, index: u64, reads: Reads) {
        self.dumps.begun.push_back((index, reads));
        if self.dumps.begun.len() > KNOWN_MAX {
            self.dumps.begun.pop_front();
        }
        while self.config.persistence.is_off()
            && let Some(owner) = self.dumps.promised.pop_front()
        {
            let pieces = self.snapshot_copies.add_for_client();
            self.send_dump(owner, pieces, reads);
        }
    }

    /// Whether the newest snapshot on the disk is an own one that holds this entry.
    pub(crate) fn has_dump_since(&self, index: u64) -> bool {
        let newest = self.status.snapshot_index();
        newest >= index && self.dumps.reads(newest).is_some()
    }

    /// The state is saved: asks for it.
    pub(crate) fn promise_dump(&mut self, owner: Owner) {
        self.dumps.promised.push_back(owner);
        self.send(Intake::ReadSnapshot);
    }

    /// Begins to send a snapshot to the one who has waited for longest.
    pub(crate) fn begin_dump(&mut self, reading: Option<Reading>) {
        let Some((client, ticket)) = self.dumps.promised.pop_front() else { return };
        if let Err(error) = self.check_state_health() {
            return fill(&mut self.stirred, &client, ticket, &Reply::Error(error));
        }
        let Some(reading) = reading else {
            return fill(&mut self.stirred, &client, ticket, &Reply::Error(errors::NOT_SAVED));
        };
        let reads = self.dumps.reads(reading.meta.index).unwrap_or(Reads::Redis74);
        let _ = reading.from.send(0); // if nobody hears it, no piece comes either, and that is said then
        self.send_dump((client, ticket), reading.pieces, reads);
    }

    fn send_dump(&mut self, (client, ticket): Owner, pieces: mpsc::Receiver<Bytes>, reads: Reads) {
        if client.gone.get() || !client.account.set_session(DUMP_BYTES) {
            return fill(
                &mut self.stirred,
                &client,
                ticket,
                &Reply::Error(errors::NO_MEMORY_FOR_REPLY),
            );
        }
        let mut draw = || self.figures.read_seed();
        let end_mark = format!("{:016x}{:016x}{:08x}", draw(), draw(), draw() as u32);
        let mut line = client.line.borrow_mut();
        line.output.extend_from_slice(format!("$EOF:{end_mark}\r\n").as_bytes());
        *client.dump.borrow_mut() = Some(Box::new(Dump::new(pieces, reads, end_mark)));
        line.end_replies();
    }
}
