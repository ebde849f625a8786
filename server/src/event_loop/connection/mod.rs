//! A client connection: decodes commands, passes them to the event loop, and writes the replies.
//!
//! Each connection has one task and one poll function. It runs the commands that have arrived, lets
//! the other ready connections do the same, writes its output, and reads more.
//!
//! All buffers are bounded. Input stays in the socket while the output buffer or the reply queue is
//! full, or while a command stalls the connection. The exception is a client that may not read its
//! replies until it has sent its whole pipeline (see `input.rs`). Idle connections have no input
//! buffer of their own, and share one spare buffer.

mod busy;
mod input;
mod reader;
mod script_suspension;

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow::{self, Break, Continue};
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::prefetch::PREFETCHED_KEYS_MAX;
use steadfast_core::commands;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::yield_now;

pub(super) use busy::ConnectionSet;

use input::{ReadReason, discard, reject_request};
use reader::RequestReader;

use super::{EventLoop, SharedEventLoop};
use crate::client::session::REPLY_BLOCK_BYTES;
use crate::client::{Client, READ_BYTES};
use crate::errors;
use crate::ports::Listeners;
use crate::resp::{Decoded, Decoder, RequestLimits, TOO_LARGE, likely_keys};
use crate::stats::Traffic;

/// Output up to this many bytes is held until the end of the iteration.
const OUTPUT_BYTES_HELD: usize = 16 * 1024;
/// The maximum number of times that output is held back so that the reply to an in-flight write can
/// be sent with it. On a single node, this is long enough for the write to become durable, unless
/// the disk is slow.
const HOLDS_MAX: u32 = 8;
/// The number of arguments that a command can have without a heap allocation.
const ARGUMENTS_INLINE: usize = 8;

/// State shared by all connections of the event loop.
#[derive(Default)]
pub(super) struct Buffers {
    /// The input buffer shared by all connections that have no unread input.
    spare_reader: Option<Box<RequestReader>>,
    is_output_held: bool,
}

impl Buffers {
    /// Whether a connection is holding back replies while it waits for a write that has not been
    /// proposed yet. Such a write must not be delayed for batching.
    pub(super) const fn is_output_held(&self) -> bool {
        self.is_output_held
    }

    pub(super) const fn end_hold(&mut self) {
        self.is_output_held = false;
    }
}

/// Serves an internal client's connection until it closes. Other connections run in a
/// [`ConnectionSet`].
pub(crate) async fn serve_client<S: AsyncRead + AsyncWrite + Unpin>(
    event_loop: SharedEventLoop,
    stream: S,
    client: Rc<Client>,
) {
    let mut connection = Connection::new(event_loop, stream, client);
    while poll_fn(|context| connection.poll(context)).await.is_continue() {
        yield_now().await; // a task that woke itself would run again before any socket is polled
    }
}

/// Sends the error to a rejected client and closes the connection, as Redis does.
async fn reject_connection<S: AsyncWrite + Unpin>(mut stream: S, error: &ReplyError) {
    use tokio::io::AsyncWriteExt;
    // Errors are ignored, because the client may have disconnected already.
    let _ = stream.write_all(&encode_rejection(error)).await;
    let _ = stream.shutdown().await;
}

fn encode_rejection(error: &ReplyError) -> Vec<u8> {
    [b"-", error.text(), b"\r\n"].concat()
}

/// [`Listeners::has_peer_closed`] and [`Listeners::unreported_bytes`] for a stream.
struct Probes<S> {
    has_peer_closed: fn(&S, &Cell<bool>) -> bool,
    unreported_bytes: fn(&S) -> usize,
}

struct Connection<S> {
    event_loop: SharedEventLoop,
    client: Rc<Client>,
    stream: S,
    probes: Probes<S>,
    is_watched: Cell<bool>,
    traffic: Rc<Traffic>,
    /// Input that has not been run yet, if there is any.
    reader: Option<Box<RequestReader>>,
    /// How many times the current output has been held back.
    holds: u32,
    /// Whether the task has yielded since it last found no input while its scripts were suspended.
    has_yielded: bool,
    /// When the connection closes, if its output has ended because its scripts are suspended.
    linger: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    fn new(event_loop: SharedEventLoop, stream: S, client: Rc<Client>) -> Self {
        let traffic = Rc::clone(&event_loop.borrow().front.stats.activity.traffic);
        Self::with_traffic(event_loop, stream, client, traffic)
    }

    /// Creates a connection without borrowing the event loop.
    fn with_traffic(
        event_loop: SharedEventLoop,
        stream: S,
        client: Rc<Client>,
        traffic: Rc<Traffic>,
    ) -> Self {
        Self {
            event_loop,
            client,
            stream,
            probes: Probes { has_peer_closed: |_, _| false, unreported_bytes: |_| 0 },
            is_watched: Cell::new(false),
            traffic,
            reader: None,
            holds: 0,
            has_yielded: false,
            linger: None,
        }
    }

    /// Tells the connection that its stream is a socket of `N`.
    fn of_net<N: Listeners<Stream = S>>(mut self) -> Self {
        self.probes =
            Probes { has_peer_closed: N::has_peer_closed, unreported_bytes: N::unreported_bytes };
        self
    }

    /// Keeps jobs from a client that has left. A write to its socket would still succeed.
    #[inline]
    fn withhold_pops_if_closed(&self) {
        let mut replies = self.client.replies.borrow_mut();
        if replies.has_pops()
            && replies.unsent() > 0
            && (self.client.has_input_ended()
                || (self.probes.has_peer_closed)(&self.stream, &self.is_watched))
        {
            replies.withhold_pops((self.probes.unreported_bytes)(&self.stream));
        }
    }

    /// Returns `Break` when the connection ends, and `Continue` when the task should yield to all
    /// other tasks.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<ControlFlow<()>> {
        self.client.replies.borrow_mut().register_waker(context.waker());
        self.client.account.begin_poll();
        let is_dump = self.client.is_dumping();
        let polled = if is_dump { self.send_dump(context) } else { self.poll_commands(context) };
        self.client.account.end_poll();
        self.check_allowance();
        polled
    }

    /// Enforces the allowance for unauthenticated connections, if this is one.
    #[inline]
    fn check_allowance(&mut self) {
        let account = &self.client.account;
        if account.is_unauthenticated() {
            account.budget().check_unauthenticated(&self.client);
            if account.is_displaced() {
                self.reader = None; // many other connections may read before this one closes
            }
        }
    }

    /// Tells a displaced client why its connection closes, if that is possible without waiting.
    #[cold]
    fn report_displacement(&mut self, context: &mut Context<'_>) {
        if self.client.account.is_displaced() {
            let error = encode_rejection(&errors::TOO_MANY_CLIENTS);
            let _ = Pin::new(&mut self.stream).poll_write(context, &error);
        }
    }

    fn poll_commands(&mut self, context: &mut Context<'_>) -> Poll<ControlFlow<()>> {
        loop {
            let fresh = self.client.replies.borrow().output_bytes() == 0;
            let is_stalled = self.run_commands();
            if self.exceeds_output_limit() {
                // the client is not reading its replies, has missed messages or was displaced
                self.report_displacement(context);
                return Poll::Ready(Break(()));
            }
            if self.client.has_suspended_scripts()
                && let Some(polled) = self.finish_pipeline(context, is_stalled)
            {
                return polled;
            }
            if self.hold_output(context, fresh) {
                self.release_reader();
                return Poll::Pending;
            }
            if self.write(context).is_err() {
                return Poll::Ready(Break(()));
            }
            let resumes = self.client.replies.borrow_mut().try_resume_reads();
            if resumes {
                self.event_loop.borrow_mut().run_reads(&self.client);
                continue;
            }
            let replies = self.client.replies.borrow();
            let (open, drained, has_pending) =
                (replies.can_run_command(), replies.output_bytes() == 0, !replies.is_empty());
            let (closing, waits_for_client) = (replies.is_closing(), replies.waits_for_client());
            drop(replies);
            if is_stalled && self.client.account.awaits_queue() {
                self.release_reader();
                return Poll::Pending;
            }
            if is_stalled && open {
                continue; // output was sent, so buffered commands can run
            }
            if (closing || self.client.has_input_ended() && !is_stalled) && !has_pending && drained
            {
                return Poll::Ready(Break(()));
            }
            let is_paused = self.client.block_state.is_paused();
            let may_block = has_pending && self.client.block_state.may_block();
            if is_paused || may_block {
                match self.read_while_blocked(context) {
                    Poll::Ready(Ok(true)) => continue,
                    Poll::Ready(Ok(false)) => self.client.end_input(),
                    Poll::Ready(Err(_)) => return Poll::Ready(Break(())),
                    Poll::Pending => {}
                }
                let has_all_replies = is_paused && !has_pending && drained;
                if self.client.has_input_ended()
                    && (has_all_replies || self.client.block_state.is_blocked())
                {
                    return Poll::Ready(Break(())); // no client is left to receive the reply
                }
            }
            if !open && !waits_for_client || self.client.has_input_ended() {
                self.release_reader();
                // this task is woken when the socket is writable or a reply slot is filled
                return Poll::Pending;
            }
            match ready!(self.read_commands(context, open)) {
                Ok(true) => {}
                Ok(false) => self.client.end_input(),
                Err(_) => return Poll::Ready(Break(())),
            }
        }
    }

    /// Reads from the socket once, and releases the reader if it has to wait. Returns `false` at the end
    /// of the stream.
    #[inline]
    fn read_commands(
        &mut self,
        context: &mut Context<'_>,
        can_run: bool,
    ) -> Poll<io::Result<bool>> {
        let reason = if can_run { ReadReason::NextRequest } else { ReadReason::RestOfPipeline };
        let read = self.read(context, reason);
        if read.is_pending() {
            self.release_reader();
        }
        read
    }

    /// Whether the connection must close instead of sending its output. As in Redis, the hard limit
    /// is checked before any output is sent, unless the output fits in the fixed reply buffer.
    #[inline]
    fn exceeds_output_limit(&self) -> bool {
        if self.client.replies.borrow().unsent() > REPLY_BLOCK_BYTES {
            let event_loop = self.event_loop.borrow();
            event_loop.front.enforce_hard_limit(event_loop.machine(), &self.client);
        }
        self.client.replies.borrow().is_abandoned()
    }

    /// Sends the dump in place of replies, one chunk at a time, and then closes the connection.
    fn send_dump(&mut self, context: &mut Context<'_>) -> Poll<ControlFlow<()>> {
        if self.client.replies.borrow().is_abandoned() || self.write(context).is_err() {
            return Poll::Ready(Break(()));
        }
        ready!(self.client.poll_dump(context));
        Poll::Ready(Continue(()))
    }

    /// Returns the size of the unprocessed input, in bytes.
    fn unread(&self) -> usize {
        self.reader.as_ref().map_or(0, |reader| reader.usage().0)
    }

    /// Runs the complete commands in the input. Returns true if a command had to wait because the
    /// reply queue is full or stalled.
    fn run_commands(&mut self) -> bool {
        let client = &self.client;
        let Some(reader) = self.reader.as_mut().filter(|reader| reader.start < reader.filled)
        else {
            return false;
        };
        let mut event_loop = self.event_loop.borrow_mut();
        event_loop.begin_commands();
        client.replies.borrow_mut().record_backlog(reader.usage().0);
        let mut count = 0_usize;
        let is_stalled = loop {
            // Checked for each command, because the previous one may have been AUTH, and CONFIG SET
            // affects open connections.
            let is_unauthenticated =
                event_loop.access().is_unauthenticated(&client.session.borrow());
            if client.account.is_unauthenticated() && !is_unauthenticated {
                client.account.record_login();
            }
            if reader.discard.is_some() && !discard(client, reader) || reader.start == reader.filled
            {
                break false;
            }
            if !client.replies.borrow_mut().can_run_command_as(is_unauthenticated) {
                break true;
            }
            let rest = &reader.input[reader.start..reader.filled];
            match decode(&event_loop, &mut reader.decoder, rest, is_unauthenticated) {
                Decoded::NeedMore => break false,
                Decoded::Command { consumed } => {
                    let is_large = consumed > READ_BYTES;
                    if is_large && !reserve_copy(client, reader, consumed) {
                        reject_request(
                            &mut event_loop,
                            client,
                            reader,
                            &errors::NO_MEMORY_FOR_REQUEST,
                        );
                        continue;
                    }
                    let source = reader.decoder.unquoted().unwrap_or(rest);
                    let ran = with_argv(source, reader.decoder.argv(), |argv| {
                        let starts_batch =
                            count.is_multiple_of(PREFETCHED_KEYS_MAX) && consumed < rest.len();
                        if starts_batch && !is_unauthenticated && reads_key(argv) {
                            let db = client.session.borrow().db;
                            event_loop.machine().prefetch(likely_keys(rest).map(|key| (db, key)));
                        }
                        let input_bytes = is_large.then(|| kept_bytes(client, reader, consumed));
                        event_loop.dispatch(client, argv, input_bytes)
                    });
                    if !ran {
                        break true; // the command will be decoded again
                    }
                    reader.start += consumed;
                    if is_large {
                        release_large(client, reader, consumed);
                    }
                    count += 1;
                }
                Decoded::Error(error) if error == errors::NO_MEMORY_FOR_REQUEST => {
                    reject_request(&mut event_loop, client, reader, &error);
                }
                Decoded::Error(error) => client.close_with_error(error),
            }
        };
        client.clear_quota();
        event_loop.budget().set_queue_bytes(event_loop.replica.proposals().memory_bytes());
        if count > 0 && client.account.input() > 0 {
            reader.release();
            client.account.release_input(reader.held_bytes());
        }
        is_stalled
    }

    /// Yields to all other ready tasks before the first socket write, so that the replies of one
    /// iteration are sent together. Returns true if the output is held back.
    ///
    /// If replies were sent one at a time, each would have to wake a sleeping client, which costs
    /// more than the command itself. If a pipeline mixes reads and writes, the read replies are
    /// held a little longer so that they can be sent with the write replies.
    fn hold_output(&mut self, context: &Context<'_>, fresh: bool) -> bool {
        let replies = self.client.replies.borrow();
        let may_take_long = self.client.block_state.may_block();
        let awaits_more = !replies.is_empty()
            && !may_take_long
            && self.event_loop.borrow().replica.is_sole_voter();
        let held = (1..=OUTPUT_BYTES_HELD).contains(&replies.output_bytes())
            && (fresh || awaits_more && (1..HOLDS_MAX).contains(&self.holds));
        if held && fresh && awaits_more {
            self.event_loop.borrow_mut().buffers.is_output_held = true;
        }
        self.holds = if held { self.holds + 1 } else { 0 };
        if held {
            context.waker().wake_by_ref();
        }
        held
    }

    fn write(&mut self, context: &mut Context<'_>) -> Result<(), ()> {
        self.withhold_pops_if_closed();
        let mut replies = self.client.replies.borrow_mut();
        while replies.unsent() > 0 {
            let rest = replies.unsent_output();
            match Pin::new(&mut self.stream).poll_write(context, rest) {
                Poll::Ready(Ok(0) | Err(_)) => return Err(()),
                Poll::Ready(Ok(written)) => {
                    replies.mark_sent(written);
                    self.traffic.send(written);
                }
                Poll::Pending => break,
            }
        }
        replies.discard_sent();
        replies.release_buffers();
        Ok(())
    }
}

impl<S> Drop for Connection<S> {
    fn drop(&mut self) {
        self.client.mark_closed();
        if let Ok(mut replies) = self.client.replies.try_borrow_mut() {
            replies.end_pops((self.probes.unreported_bytes)(&self.stream));
        }
        if self.reader.as_ref().is_some_and(|reader| reader.start < reader.filled) {
            coverage::reached(Mark::RequestTruncated);
        }
        // When a simulated host is torn down, its tasks may be dropped while the event loop is
        // borrowed. No cleanup is needed then, because the event loop is dropped too.
        if let Ok(mut event_loop) = self.event_loop.try_borrow_mut() {
            event_loop.front.remove_client(self.client.id);
            if let Some(reader) = self.reader.take_if(|_| is_injected(Canary::InputLeaks)) {
                event_loop.buffers.spare_reader = Some(reader);
            }
        }
    }
}

/// Decodes the next command, enforcing the client's size limits. The error for an oversized request
/// depends on which limit it exceeded.
#[inline]
fn decode(
    event_loop: &EventLoop,
    decoder: &mut Decoder,
    input: &[u8],
    is_unauthenticated: bool,
) -> Decoded {
    let is_early = is_unauthenticated && !event_loop.front.lifecycle.is_serving();
    let (limits, usable) =
        (event_loop.request_limits(is_unauthenticated), event_loop.budget().request_bytes_max());
    let request_bytes_max = limits.request_bytes_max.min(usable);
    decoder
        .set_limits(RequestLimits { request_bytes_max, ..limits }, is_unauthenticated && !is_early);
    match decoder.decode(input) {
        Decoded::Error(error) if error == TOO_LARGE && is_early => Decoded::Error(errors::LOADING),
        Decoded::Error(error) if error == TOO_LARGE && usable < limits.request_bytes_max => {
            Decoded::Error(errors::NO_MEMORY_FOR_REQUEST)
        }
        decoded => decoded,
    }
}

/// Charges the memory for the copy that is made when a large request runs. Returns false if the
/// copy does not fit. Most of this memory is already reserved, unless the request was read while
/// earlier requests were waiting.
#[cold]
fn reserve_copy(client: &Client, reader: &RequestReader, request_bytes: usize) -> bool {
    let total = reader.held_bytes() + request_bytes;
    let extra = total.saturating_sub(client.account.input());
    let fits = extra <= READ_BYTES || client.account.claim(extra);
    if fits {
        client.account.charge_input(total);
    }
    fits
}

/// Returns the memory that the reader may keep once a large request has run. A command in MULTI is
/// also charged for the copy that EXEC makes, so that copy must take the place of the buffer. Keys
/// were evicted for only two copies.
#[cold]
fn kept_bytes(client: &Client, reader: &RequestReader, request_bytes: usize) -> usize {
    // Moving a long backlog after each request would take quadratic time.
    let is_freed =
        client.session.borrow().transaction.is_open() && request_bytes > reader.input.len() / 2;
    reader.held_bytes() - if is_freed { request_bytes } else { 0 }
}

/// Frees the memory of a large request that has run, as far as [`kept_bytes`] requires.
#[cold]
fn release_large(client: &Client, reader: &mut RequestReader, request_bytes: usize) {
    reader.decoder.trim();
    if kept_bytes(client, reader, request_bytes) < reader.held_bytes() {
        reader.shrink_to(0);
    }
}

/// Whether a command looks up its key as soon as it arrives. A write looks up its key only when it
/// is applied.
fn reads_key(argv: &[&[u8]]) -> bool {
    let [name, [_, ..], ..] = argv else { return false };
    commands::lookup(name).is_some_and(|spec| !spec.handler.is_write())
}

/// Calls `work` with a command's argv. Does not allocate for short commands.
fn with_argv<T>(input: &[u8], ranges: &[Range<usize>], work: impl FnOnce(&[&[u8]]) -> T) -> T {
    let arg = |range: &Range<usize>| &input[range.clone()];
    if ranges.len() <= ARGUMENTS_INLINE {
        let mut inline: [&[u8]; ARGUMENTS_INLINE] = [&[]; ARGUMENTS_INLINE];
        for (slot, range) in inline.iter_mut().zip(ranges) {
            *slot = arg(range);
        }
        work(&inline[..ranges.len()])
    } else {
        work(&ranges.iter().map(arg).collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Wake, Waker};

    use steadfast_core::base::reply::Reply;
    use steadfast_core::base::stamp::{Stamp, UnixMillis};
    use steadfast_core::entry::{self, BatchPart};
    use steadfast_core::machine::StateMachine;
    use steadfast_replication::api::{DriverRequest, Status};
    use tokio::io::{DuplexStream, ReadBuf, duplex};
    use tokio::sync::mpsc;

    use super::*;
    use crate::client::session::Endpoints;
    use crate::config::Config;
    use crate::env::Env;
    use crate::event_loop::batch::{Batch, Departure};
    use crate::os::SystemClock;
    use crate::replica::sandbox::LuaSandbox;
    use crate::replica::{Origin, RaftHandle};
    use crate::resp::Protocol;

    type Shared = SharedEventLoop;

    fn new_event_loop() -> Shared {
        event_loop_with(Config::default(), mpsc::channel(1).0)
    }

    fn event_loop_with(config: Config, requests: mpsc::Sender<DriverRequest>) -> Shared {
        let origin = Origin { node: 1, incarnation: 1 };
        let status = Arc::new(Status::default());
        let env = Env::new(config, Arc::new(SystemClock), Rc::new(()));
        let raft = RaftHandle::new(status, requests, origin);
        let mut event_loop = EventLoop::new(
            env,
            raft,
            Rc::new(()),
            crate::replica::SkippedRequests::default(),
            steadfast_replication::types::LogDigests::default(),
            None,
        );
        // only small requests are accepted during startup
        event_loop.front.lifecycle.finish_start();
        Rc::new(RefCell::new(event_loop))
    }

    /// Returns a connection and the client's end of its stream.
    fn connect(event_loop: &Shared) -> (Connection<DuplexStream>, DuplexStream) {
        let client = SocketAddr::from(([127, 0, 0, 1], 1)).into();
        let endpoints = Endpoints { client, local: None, is_sentinel_port: false, is_tls: false };
        let client =
            event_loop.borrow_mut().accept_client(endpoints).expect("the client is admitted");
        let (stream, peer) = duplex(1 << 20);
        (Connection::new(Rc::clone(event_loop), stream, client), peer)
    }

    /// Records whether the task was woken.
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// Sends `bytes`, polls the connection until it is idle, and returns its output.
    fn exchange(
        (connection, peer): &mut (Connection<DuplexStream>, DuplexStream),
        bytes: &[u8],
    ) -> String {
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        let waker = Waker::from(Arc::clone(&woken));
        let context = &mut Context::from_waker(&waker);
        let written = Pin::new(&mut *peer).poll_write(context, bytes);
        assert!(matches!(written, Poll::Ready(Ok(length)) if length == bytes.len()));
        while woken.0.swap(false, Ordering::Relaxed) {
            // replies are held until the end of the iteration
            assert!(connection.poll(context).is_pending());
        }
        let mut reply = vec![0; 1 << 20];
        let mut buffer = ReadBuf::new(&mut reply);
        let _ = Pin::new(peer).poll_read(context, &mut buffer);
        String::from_utf8_lossy(buffer.filled()).into_owned()
    }

    /// A write's reply is sent with the replies to earlier reads if it arrives soon. The wait is
    /// bounded.
    #[test]
    fn read_and_write_replies_are_sent_together() {
        for (filled_at, expected) in [(3, ":1\r\n+OK\r\n"), (HOLDS_MAX + 1, ":1\r\n")] {
            let event_loop = new_event_loop();
            event_loop.borrow().replica.status().set_sole_voter(true);
            let (mut connection, mut peer) = connect(&event_loop);
            let context = &mut Context::from_waker(Waker::noop());
            let bytes = b"CLIENT ID\r\nSET key value\r\n";
            assert!(Pin::new(&mut peer).poll_write(context, bytes).is_ready());
            let (mut reply, mut polls) = ([0; 64], 0);
            let mut buffer = ReadBuf::new(&mut reply);
            while Pin::new(&mut peer).poll_read(context, &mut buffer).is_pending() {
                assert!(polls <= HOLDS_MAX, "the output is held too long");
                if polls == filled_at {
                    connection.client.replies.borrow_mut().fill_last(&Reply::Ok);
                }
                assert!(connection.poll(context).is_pending());
                polls += 1;
            }
            assert_eq!(String::from_utf8_lossy(buffer.filled()), expected);
        }
    }

    /// A no-op write is answered immediately, unless some connection has a pending write or the log
    /// has an unapplied entry. Either one could create the key that the test's DEL targets.
    #[test]
    fn no_op_write_does_not_overtake_pending_writes() {
        for is_in_log in [false, true] {
            let event_loop = new_event_loop();
            event_loop.borrow().replica.status().set_sole_voter(true);
            let (mut conn, mut other) = (connect(&event_loop), connect(&event_loop));
            assert_eq!(exchange(&mut other, b"DEL key\r\n"), ":0\r\n");
            if is_in_log {
                event_loop.borrow().replica.status().set_last_index(1);
            } else {
                exchange(&mut conn, b"SET key value\r\n");
            }
            drop(conn);
            assert_eq!(exchange(&mut other, b"DEL key\r\n"), "");
        }
    }

    /// The next leader must skip the waiter until its departure is logged.
    #[test]
    fn waiter_that_leaves_a_node_without_a_leader_is_reported() {
        let (sender, mut requests) = mpsc::channel(16);
        let event_loop = event_loop_with(Config::default(), sender);
        let mut conn = connect(&event_loop);
        exchange(&mut conn, b"BLPOP queue 0\r\n");
        let EventLoop { front, replica, .. } = &mut *event_loop.borrow_mut();
        for has_left in [false, true] {
            if has_left {
                replica.clean_up_client(&front.env, &conn.0.client);
            }
            replica.update_availability(front);
            let is_reported = std::iter::from_fn(|| requests.try_recv().ok())
                .any(|it| matches!(it, DriverRequest::SetHasClosedClients(true)));
            assert_eq!(is_reported, has_left);
        }
    }

    /// Returns the snapshot of a state at `index` in which `key` has the given value.
    fn snapshot_with(index: u64, value: &[u8]) -> bytes::Bytes {
        let mut batch = Vec::new();
        entry::push_command(&mut batch, 1, UnixMillis(u64::MAX), 0, &[&b"SET"[..], b"key", value]);
        let operations = [
            entry::encode_bootstrap(1, [2, 3], &[], &[]),
            entry::encode_register(2, 1, ""),
            entry::encode_proposal(2, 1, 1, BatchPart::Whole, &batch),
        ];
        let first =
            entry::encode_entry(Stamp::new(UnixMillis(1), 0), operations.iter().map(Vec::as_slice));
        let (mut machine, mut sandbox) = (StateMachine::new(), LuaSandbox::new());
        for at in 1..=index {
            let payload = if at == 1 { &first[..] } else { &[] };
            machine.apply(at, payload, &mut sandbox, &mut ()).expect("the entry is valid");
        }
        let mut snapshot = Vec::new();
        machine.snapshot(&mut |chunk| snapshot.extend(chunk));
        snapshot.into()
    }

    /// Restores a snapshot, and calls `meanwhile` just before the new state takes effect.
    fn restore(event_loop: &Shared, index: u64, value: &[u8], meanwhile: impl FnOnce()) {
        let mut snapshot = snapshot_with(index, value);
        {
            let EventLoop { front, replica, .. } = &mut *event_loop.borrow_mut();
            replica.begin_restore(front.env.config(), index);
            while !snapshot.is_empty() {
                assert!(replica.step_restore(front, &mut snapshot));
            }
        }
        meanwhile();
        event_loop.borrow_mut().end_restore();
        event_loop.borrow_mut().answer(false);
    }

    /// A node that is short of memory discards its keys first, and no read may see that empty state.
    /// The simulator almost never gets here, because its disk reads take no time.
    #[test]
    fn stale_read_during_restore_sees_old_state_or_waits_for_new_one() {
        let (old, new) = ("$3\r\nold\r\n", "$3\r\nnew\r\n");
        for (memory_limit, during, after) in [(0, old, ""), (256 << 20, "", new)] {
            let (sender, _requests) = mpsc::channel(16);
            let event_loop = event_loop_with(Config { memory_limit, ..Config::default() }, sender);
            restore(&event_loop, 1, b"old", || ());
            let mut conn = connect(&event_loop);
            assert_eq!(exchange(&mut conn, b"CLIENT CONSISTENCY stale\r\n"), "+OK\r\n");
            restore(&event_loop, 2, b"new", || {
                assert_eq!(exchange(&mut conn, b"GET key\r\n"), during);
            });
            assert_eq!(exchange(&mut conn, b""), after);
            assert_eq!(exchange(&mut conn, b"GET key\r\n"), new);
        }
    }

    /// The protocol changes at the HELLO reply, and not before.
    #[test]
    fn hello_waits_for_earlier_replies() {
        let event_loop = new_event_loop();
        event_loop.borrow().replica.status().set_sole_voter(true);
        let mut conn = connect(&event_loop);
        assert_eq!(exchange(&mut conn, b"SET key value\r\nHELLO 3\r\n"), "");
        assert_eq!(conn.0.client.session.borrow().protocol, Protocol::Resp2);
        conn.0.client.replies.borrow_mut().fill_last(&Reply::Ok);
        assert!(exchange(&mut conn, b"").starts_with("+OK\r\n%7\r\n"));
        assert_eq!(conn.0.client.session.borrow().protocol, Protocol::Resp3);
    }

    /// Idle connections share one buffer. A partial request keeps its buffer until it is complete,
    /// and the buffer shrinks after a huge request.
    #[test]
    fn idle_connections_have_no_input_buffer() {
        let event_loop = new_event_loop();
        let (mut conn, mut other) = (connect(&event_loop), connect(&event_loop));
        let spare = || {
            event_loop.borrow().buffers.spare_reader.as_ref().map(|reader| reader.input.as_ptr())
        };
        assert_eq!(exchange(&mut conn, b"CLIENT ID\r\n"), ":1\r\n");
        let first = spare();
        assert!(conn.0.reader.is_none() && first.is_some());
        assert_eq!(exchange(&mut other, b"CLIENT ID\r\n"), ":2\r\n");
        assert_eq!(spare(), first, "the buffer is reused");

        assert_eq!(exchange(&mut conn, b"CLIENT ID\r\n*2\r\n$6\r\nCLI"), ":1\r\n");
        assert!(conn.0.reader.is_some() && spare().is_none());
        assert_eq!(exchange(&mut other, b"CLIENT ID\r\n"), ":2\r\n");
        assert_eq!(exchange(&mut conn, b"ENT\r\n$2\r\nID\r\n"), ":1\r\n");
        assert!(conn.0.reader.is_none() && other.0.reader.is_none());

        let huge = [
            &b"CLIENT ID\r\n*9000\r\n"[..],
            &b"$30\r\n012345678901234567890123456789\r\n".repeat(9000),
        ]
        .concat();
        assert!(exchange(&mut conn, &huge).starts_with(":1\r\n-ERR unknown command"));
        let event_loop = event_loop.borrow();
        let reader = event_loop.buffers.spare_reader.as_ref().expect("the reader was released");
        assert!(reader.input.capacity() <= 2 * READ_BYTES, "{}", reader.input.capacity());
        assert!(reader.decoder.args_capacity() < 9000);
    }

    /// Another poll would find nothing after a lone write. Held replies would leave without the write's.
    #[test]
    fn batch_waits_for_the_sockets_only_if_it_may_grow() {
        for (input, expected) in [
            (&b"SET key value\r\n"[..], Departure::Now),
            (b"SET key value\r\nSET key value\r\n", Departure::AfterPoll),
            (b"CLIENT ID\r\nSET key value\r\nSET key value\r\n", Departure::Now),
        ] {
            let event_loop = new_event_loop();
            event_loop.borrow().replica.status().set_sole_voter(true);
            let (mut conn, _other) = (connect(&event_loop), connect(&event_loop));
            exchange(&mut conn, input);
            let facts = event_loop.borrow().batch_facts(false);
            assert_eq!(Batch::default().departure(&facts, Default::default), expected);
        }
    }
}
