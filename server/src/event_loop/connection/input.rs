//! Reads a connection's input within the memory budget, and skips requests for which the node has
//! no memory.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll};

use steadfast_core::base::error::ReplyError;
use steadfast_core::machine::{may_fit, only_deletes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Connection;
use super::reader::RequestReader;
use crate::client::budget::{InputClass, MemoryDecision};
use crate::client::{Client, READ_BYTES};
use crate::errors;
use crate::event_loop::rejection::reject_for_now;
use crate::event_loop::{EventLoop, SharedEventLoop};
use crate::resp::{Discard, command_name};

/// A connection may always buffer this much input, so that small requests still work when the
/// budget is exhausted.
pub(super) const FREE_INPUT_BYTES: usize = 1024;
/// The maximum input buffered for a client while one of its commands may be blocked on a key.
const WAITING_INPUT_MAX: usize = 1 << 20;
/// The largest request that does not wait behind larger ones.
const SMALL_REQUEST_BYTES_MAX: usize = 256 << 10;

/// The reason that a connection reads from its socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadReason {
    /// All complete requests have been run.
    NextRequest,
    /// The client is not reading its replies. It may be blocked while sending a pipeline, and only
    /// start reading once the whole pipeline is sent.
    RestOfPipeline,
    /// A command is blocked, and the node must notice if the client disconnects.
    UntilClosed,
}

/// Takes the shared spare reader, or creates a new one.
fn acquire_reader(event_loop: &SharedEventLoop) -> Box<RequestReader> {
    let mut event_loop = event_loop.borrow_mut();
    event_loop
        .buffers
        .spare_reader
        .take()
        .unwrap_or_else(|| Box::new(RequestReader::new(event_loop.config().limits())))
}

/// Rejects the request at the start of the input, and starts skipping it.
#[cold]
pub(super) fn reject_request(
    event_loop: &mut EventLoop,
    client: &Client,
    reader: &mut RequestReader,
    error: &ReplyError,
) {
    let name = command_name(reader.unread());
    let real = event_loop.front.real_name(client, name.get(..FREE_INPUT_BYTES).unwrap_or(name));
    client.session.borrow_mut().begin_command();
    let is_served = event_loop.front.lifecycle.serves(client.id);
    let error =
        reject_for_now(client, &[real.as_deref().unwrap_or(name)], error.clone(), is_served);
    event_loop.front.stats.activity.record_rejection(None, &error);
    reader.begin_discard();
}

/// Skips the input of a rejected request. Returns whether the end of that request was reached.
#[cold]
pub(super) fn discard(client: &Client, reader: &mut RequestReader) -> bool {
    let Some(mut discard) = reader.discard.take() else { return true };
    match discard.skip(reader.unread()) {
        Ok(skipped) => reader.start += skipped,
        Err(error) => {
            client.close_with_error(error);
            return true;
        }
    }
    reader.discard = Some(discard).filter(|discard| *discard != Discard::Done);
    reader.release();
    client.account.release_input(reader.held_bytes());
    reader.discard.is_none()
}

/// Checks whether the large, incomplete request in `reader` can get the `needed` bytes for its
/// buffers. If keys would have to be evicted for them, the request must then also be able to run.
/// Returns the class of the request, or `None` if it cannot fit.
#[cold]
fn classify_large(
    event_loop: &EventLoop,
    client: &Client,
    reader: &RequestReader,
    needed: usize,
) -> Option<InputClass> {
    let (budget, config, unread) = (event_loop.budget(), event_loop.config(), reader.unread());
    let name = command_name(&unread[..FREE_INPUT_BYTES]);
    let real = event_loop.front.real_name(client, name);
    let name = real.as_deref().unwrap_or(name);
    if only_deletes(name) && !client.session.borrow().transaction.is_open() {
        let can_spill = event_loop.front.env.process().can_spill();
        let excess_max = config.memory_plan().map_or(0, |it| it.deletion_bytes(can_spill)) as usize;
        return (needed <= budget.own_usable() + excess_max)
            .then_some(InputClass::Deletion { excess_max });
    }
    let missing = reader.decoder.missing_bytes(unread.len());
    // One large argument says nothing about the rest: the options of SET follow its value.
    let known = unread.len() + missing;
    let is_regular = reader.decoder.largest_argument_bytes() < known / 3 * 2;
    let size = if is_regular { reader.decoder.expected_bytes(unread.len()) } else { known };
    let bytes_max = match may_fit(event_loop.machine(), name, size, missing) {
        Some(false) => budget.own_usable(),
        _ if client.session.borrow().transaction.is_open() => budget.transaction_bytes_max(),
        Some(true) => budget.write_bytes_max(),
        None => budget.read_bytes_max(),
    };
    let fits = needed + client.account.queued() <= bytes_max;
    fits.then_some(InputClass::Ordinary)
}

/// Reserves the memory for one read. Returns the space to read into, or the reason that there is
/// none.
fn reserve_space<'r>(
    event_loop: &SharedEventLoop,
    client: &Client,
    reader: &'r mut RequestReader,
    reason: ReadReason,
) -> Result<&'r mut [u8], MemoryDecision> {
    let account = &client.account;
    let ((unread, free), budget) = (reader.usage(), account.budget());
    let is_one_request = reason == ReadReason::NextRequest;
    if account.is_unauthenticated() {
        // The commands that follow a login stay in the socket until the login has succeeded.
        let may_read =
            (is_one_request || unread < FREE_INPUT_BYTES) && account.admit_unauthenticated_read();
        return may_read
            .then(|| reader.space_up_to(unread.max(FREE_INPUT_BYTES)))
            .ok_or(MemoryDecision::Wait);
    }
    account.resume_upload();
    let mut needed = reader.needed_bytes(is_one_request);
    let mut class = if unread == 0 || reason == ReadReason::UntilClosed {
        InputClass::Optional
    } else {
        InputClass::Ordinary
    };
    // A read needs no reservation if it is tiny, or neither grows the buffer nor ends the request.
    let mut free_bytes = FREE_INPUT_BYTES.saturating_sub(unread);
    if is_one_request && unread > 0 {
        if unread >= FREE_INPUT_BYTES && needed > budget.own_usable() / 4 {
            class = classify_large(&event_loop.borrow(), client, reader, needed)
                .ok_or(MemoryDecision::Refused)?;
        }
        if account.input() >= reader.held_bytes() || budget.is_half_free() {
            free_bytes =
                free_bytes.max(free.min(reader.decoder.missing_bytes(unread).saturating_sub(1)));
        }
        let expected = reader.decoder.expected_bytes(unread);
        if class == InputClass::Ordinary && budget.is_oversized(needed) {
            (needed, class) =
                (needed.min(2 * reader.held_bytes_after_read()), InputClass::Oversized);
        } else if expected <= SMALL_REQUEST_BYTES_MAX && !account.has_large_transaction() {
            (needed, class) = (needed.max(2 * expected), InputClass::Small);
        }
    }
    let decision = match reason {
        _ if account.try_reserve_input(needed, class) => MemoryDecision::Granted,
        _ if free_bytes > 0 => return Ok(reader.space_up_to(free_bytes)),
        ReadReason::NextRequest | ReadReason::RestOfPipeline => {
            account.reserve_input(needed, class)
        }
        ReadReason::UntilClosed => MemoryDecision::Wait,
    };
    if decision == MemoryDecision::Granted { Ok(reader.spare_capacity()) } else { Err(decision) }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Buffers input without running it while a command may be blocked on a key. Reading lets the
    /// node detect a disconnect, so that the blocked command does not consume data for a client
    /// that is gone. Returns `false` at the end of the stream.
    pub(super) fn read_while_blocked(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<bool>> {
        if self.client.has_input_ended() || self.unread() >= WAITING_INPUT_MAX {
            return Poll::Pending;
        }
        self.read(context, ReadReason::UntilClosed)
    }

    /// Reads from the socket once. Returns `false` at the end of the stream.
    pub(super) fn read(
        &mut self,
        context: &mut Context<'_>,
        reason: ReadReason,
    ) -> Poll<io::Result<bool>> {
        let reader = self.reader.get_or_insert_with(|| acquire_reader(&self.event_loop));
        let (account, unread) = (&self.client.account, reader.usage().0);
        let is_free =
            unread == 0 && account.budget().is_half_free() && !account.is_unauthenticated();
        let space = if is_free {
            Ok(reader.spare_capacity())
        } else {
            reserve_space(&self.event_loop, &self.client, reader, reason)
        };
        let mut buffer = match space {
            Ok(space) => ReadBuf::new(space),
            Err(MemoryDecision::Refused) if reason == ReadReason::NextRequest => {
                let event_loop = &mut self.event_loop.borrow_mut();
                reject_request(event_loop, &self.client, reader, &errors::NO_MEMORY_FOR_REQUEST);
                return Poll::Ready(Ok(true));
            }
            Err(_) => return Poll::Pending,
        };
        let read = Pin::new(&mut self.stream).poll_read(context, &mut buffer);
        let bytes = buffer.filled().len();
        account.record_read(buffer.filled());
        reader.filled += bytes;
        if bytes > 0 {
            self.traffic.receive(bytes);
        } else if !reader.is_empty()
            && read.is_pending()
            && reason == ReadReason::NextRequest
            && !account.is_unauthenticated()
            && !account.pause_upload(unread, reader.held_bytes())
        {
            if unread > FREE_INPUT_BYTES {
                let event_loop = &mut self.event_loop.borrow_mut();
                reject_request(event_loop, &self.client, reader, &errors::REQUEST_STALLED);
                return Poll::Ready(Ok(true));
            }
            reader.shrink_to(0);
            account.release_input(reader.held_bytes());
        }
        let usage = reader.usage();
        self.client.record_input(usage);
        if usage.0 > READ_BYTES {
            let EventLoop { front, replica, .. } = &mut *self.event_loop.borrow_mut();
            if front.exceeds_query_limit(replica.machine(), &self.client, usage.0) {
                return Poll::Ready(Err(ErrorKind::QuotaExceeded.into()));
            }
        }
        read.map_ok(|()| bytes > 0)
    }

    /// Returns the reader to the event loop if it is empty. Otherwise charges its memory to the
    /// connection.
    pub(super) fn release_reader(&mut self) {
        let account = &self.client.account;
        if let Some(mut reader) = self.reader.take_if(|reader| reader.is_empty()) {
            reader.trim();
            self.event_loop.borrow_mut().buffers.spare_reader = Some(reader);
        }
        match &mut self.reader {
            None => account.release_input(0),
            Some(reader)
                if account.is_unauthenticated()
                    || reader.discard.is_some() && reader.start == reader.filled
                    || reader.usage().0 <= FREE_INPUT_BYTES && !account.budget().is_half_free() =>
            {
                reader.shrink_to(0);
                if !account.is_waiting() {
                    account.release_input(reader.held_bytes());
                }
            }
            Some(reader) => account.charge_input(reader.held_bytes()),
        }
        self.client.record_input(self.reader.as_ref().map_or((0, 0), |reader| reader.usage()));
    }
}
