//! How a connection reads: within the memory budget, and skipping requests that the node has no memory for.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll};

use steadfast_core::base::reply::Reply;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Connection;
use super::reader::Reader;
use crate::client::budget::Verdict;
use crate::client::{Client, READ_BYTES};
use crate::errors;
use crate::event_loop::{EventLoop, SharedEventLoop};
use crate::resp::{Discard, command_name};

/// Input that a connection may always hold, so that small requests are served when the budget is exhausted.
pub(super) const FREE_INPUT_BYTES: usize = 1024;
/// Input that is taken from a client while a command of it may wait for a key.
const WAITING_INPUT_MAX: usize = 1 << 20;

/// Why a connection reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    /// All complete requests have been run.
    NextRequest,
    /// The client does not read its replies. It may be blocked sending a pipeline, and read only when it has sent all of it.
    RestOfPipeline,
    /// A command waits, and the node must notice if its client disconnects.
    UntilClosed,
}

/// The reader that the last connection passed on, or a new one.
pub(super) fn lend_reader(event_loop: &SharedEventLoop) -> Box<Reader> {
    let mut event_loop = event_loop.borrow_mut();
    event_loop
        .buffers
        .spare_reader
        .take()
        .unwrap_or_else(|| Box::new(Reader::new(event_loop.config().limits())))
}

/// Answers the request at the start of the input with an error, and starts to skip it.
#[cold]
pub(super) fn refuse_request(event_loop: &mut EventLoop, client: &Client, reader: &mut Reader) {
    let name = command_name(reader.unread());
    let real = event_loop.real_name(client, name.get(..FREE_INPUT_BYTES).unwrap_or(name));
    let mut session = client.session.borrow_mut();
    session.begin_command();
    session.fail_multi();
    session.watch_refused |= real.as_deref().unwrap_or(name).eq_ignore_ascii_case(b"WATCH");
    let protocol = session.answers_in();
    drop(session);
    let mut replies = client.replies.borrow_mut();
    replies.answer(protocol, &Reply::Error(errors::NO_MEMORY_FOR_REQUEST));
    replies.take_error(); // it belongs to no command
    event_loop.front.stats.activity.refuse(None, &errors::NO_MEMORY_FOR_REQUEST);
    reader.begin_discard();
}

/// Skips the input that belongs to a refused request. Returns whether the end of that request was reached.
#[cold]
pub(super) fn discard(client: &Client, reader: &mut Reader) -> bool {
    let Some(mut discard) = reader.discard.take() else { return true };
    match discard.skip(reader.unread()) {
        Ok(skipped) => reader.start += skipped,
        Err(error) => {
            client.close_with(error);
            return true;
        }
    }
    reader.discard = Some(discard).filter(|discard| *discard != Discard::Done);
    reader.release();
    client.account.release_input(reader.held_bytes());
    reader.discard.is_none()
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Reads what comes while a command may wait for a key, and runs none of it: to see the end of a client that would be served for
    /// nothing. False at that end.
    pub(super) fn read_waiting(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        if self.ended || self.unread() >= WAITING_INPUT_MAX {
            return Poll::Pending;
        }
        self.read(context, Reading::UntilClosed)
    }

    /// Reads once; false at the end of the stream.
    pub(super) fn read(
        &mut self,
        context: &mut Context<'_>,
        why: Reading,
    ) -> Poll<io::Result<bool>> {
        let reader = self.reader.get_or_insert_with(|| lend_reader(&self.event_loop));
        let (account, unread) = (&self.client.account, reader.usage().0);
        let mut bytes_max = usize::MAX;
        if unread > 0 || !account.budget().is_plentiful() {
            let needed = reader.needed_bytes(why == Reading::NextRequest);
            let verdict = match why {
                _ if account.try_reserve_input(needed) => Verdict::Granted,
                _ if unread < FREE_INPUT_BYTES => {
                    bytes_max = FREE_INPUT_BYTES - unread;
                    Verdict::Granted
                }
                Reading::NextRequest if needed > account.budget().attainable() => Verdict::Refused,
                Reading::NextRequest | Reading::RestOfPipeline => account.reserve_input(needed),
                Reading::UntilClosed => Verdict::Wait,
            };
            if verdict == Verdict::Refused && why == Reading::NextRequest {
                refuse_request(&mut self.event_loop.borrow_mut(), &self.client, reader);
                return Poll::Ready(Ok(true));
            }
            if verdict != Verdict::Granted {
                return Poll::Pending;
            }
        }
        let room = reader.room();
        let bytes_max = bytes_max.min(room.len());
        let mut buffer = ReadBuf::new(&mut room[..bytes_max]);
        let read = Pin::new(&mut self.stream).poll_read(context, &mut buffer);
        let bytes = buffer.filled().len();
        reader.filled += bytes;
        if bytes > 0 {
            self.traffic.receive(bytes);
        }
        let usage = reader.usage();
        self.client.note_input(usage);
        if usage.0 > READ_BYTES {
            let EventLoop { front, replica, .. } = &mut *self.event_loop.borrow_mut();
            if front.exceeds_query_limit(replica.machine(), &self.client, usage.0) {
                return Poll::Ready(Err(ErrorKind::QuotaExceeded.into()));
            }
        }
        read.map_ok(|()| bytes > 0)
    }

    /// Passes the reader on if nothing is left in it. Otherwise charges what the connection keeps.
    pub(super) fn rest(&mut self) {
        let account = &self.client.account;
        if let Some(mut reader) = self.reader.take_if(|reader| reader.is_empty()) {
            reader.trim();
            self.event_loop.borrow_mut().buffers.spare_reader = Some(reader);
        }
        match &mut self.reader {
            None => account.release_input(0),
            Some(reader)
                if reader.usage().0 <= FREE_INPUT_BYTES && !account.budget().is_plentiful() =>
            {
                reader.shrink_to(0);
                if !account.is_waiting() {
                    account.release_input(reader.held_bytes());
                }
            }
            Some(reader) => account.charge_input(reader.held_bytes()),
        }
        self.client.note_input(self.reader.as_ref().map_or((0, 0), |reader| reader.usage()));
    }
}
