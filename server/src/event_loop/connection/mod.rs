//! One connection: bytes in, commands to the event loop, replies out. One task a connection, and one poll function:
//! run what has arrived, let the other connections of this turn do the same, write what may leave, read more. Nothing is
//! buffered without end: while output or the reply queue is full, or a command stalls the connection, input is left in the
//! socket, unless its client may be unable to read before it has sent everything (`input`).
//! A connection that waits with nothing unread has no input buffer: all connections of the thread pass one on.

mod busy;
mod input;
mod reader;

use std::future::poll_fn;
use std::ops::ControlFlow::{self, Break, Continue};
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::prefetch::PREFETCHED_KEYS_MAX;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::yield_now;

pub(super) use busy::ConnectionSet;

use input::{Reading, discard, lend_reader, refuse_request};
use reader::Reader;

use super::prefetch::{Lookahead, PutOff, reads_key};
use super::{EventLoop, SharedEventLoop};
use crate::client::session::REPLY_BLOCK_BYTES;
use crate::client::{Client, READ_BYTES};
use crate::errors;
use crate::resp::{Decoded, Decoder, Limits, TOO_LARGE, likely_keys};
use crate::stats::Traffic;

/// Output up to this length waits for the end of the turn.
const OUTPUT_BYTES_HELD: usize = 16 * 1024;
/// How often output goes behind all other tasks that are ready, if a write is under way whose reply may leave with it: a node on its own
/// has written it by then, unless the disk is slow.
const HOLDS_MAX: u32 = 8;
/// Arguments of a command that are looked at without allocating.
const ARGUMENTS_INLINE: usize = 8;

/// What all connections of the event loop share.
#[derive(Default)]
pub(super) struct Buffers {
    /// The input buffer of all connections that have nothing unread.
    spare_reader: Option<Box<Reader>>,
    lookahead: Lookahead,
    is_output_held: bool,
}

impl Buffers {
    /// The keys to prefetch for the reads that were put off.
    pub(super) const fn lookahead(&mut self) -> &mut Lookahead {
        &mut self.lookahead
    }

    /// Whether a connection holds replies back for a write that is not proposed yet. That write must not wait for others.
    pub(super) const fn is_output_held(&self) -> bool {
        self.is_output_held
    }

    pub(super) const fn note_flush(&mut self) {
        self.is_output_held = false;
    }
}

/// Serves the connection of an internal client to its end. Other connections run in a [`ConnectionSet`].
pub(crate) async fn serve_client<S: AsyncRead + AsyncWrite + Unpin>(
    event_loop: SharedEventLoop,
    stream: S,
    client: Rc<Client>,
) {
    let mut connection = Connection::new(event_loop, stream, client);
    while poll_fn(|context| connection.poll(context)).await.is_continue() {
        yield_now().await; // a task that woke itself would run again before any socket is looked at
    }
}

/// Tells a client that is not taken on why, as Redis does.
async fn refuse<S: AsyncWrite + Unpin>(mut stream: S, refusal: &ReplyError) {
    use tokio::io::AsyncWriteExt;
    // It may be gone already; there is nobody else to tell.
    let _ = stream.write_all(&encode_refusal(refusal)).await;
    let _ = stream.shutdown().await;
}

fn encode_refusal(refusal: &ReplyError) -> Vec<u8> {
    [b"-", refusal.text(), b"\r\n"].concat()
}

struct Connection<S> {
    event_loop: SharedEventLoop,
    client: Rc<Client>,
    stream: S,
    traffic: Rc<Traffic>,
    /// Input that has not been run; none while there is none.
    reader: Option<Box<Reader>>,
    /// Or a read that waits for those of other connections.
    put_off: Option<PutOff>,
    /// How often the present output was held.
    holds: u32,
    /// The peer sends nothing more.
    ended: bool,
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
            traffic,
            reader: None,
            put_off: None,
            holds: 0,
            ended: false,
        }
    }

    /// Breaks when the connection ends, and continues when all others are to have their turn first.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<ControlFlow<()>> {
        self.client.replies.borrow_mut().sleep(context.waker());
        self.client.account.begin_poll();
        let is_dump = self.client.is_dumping();
        let polled = if is_dump { self.send_dump(context) } else { self.poll_commands(context) };
        self.client.account.end_poll();
        polled
    }

    fn poll_commands(&mut self, context: &mut Context<'_>) -> Poll<ControlFlow<()>> {
        loop {
            let has_waited = self.take_up();
            let fresh = !has_waited && self.client.replies.borrow().output_bytes() == 0;
            let held_up = self.run_commands();
            if self.is_overrun() {
                return Poll::Ready(Break(())); // its client does not take its replies, or has missed some: nothing more is sent
            }
            if self.hold_output(context, fresh) {
                self.rest();
                return Poll::Pending;
            }
            if self.write(context).is_err() {
                return Poll::Ready(Break(()));
            }
            let resumes = self.client.replies.borrow_mut().resumes();
            if resumes {
                self.event_loop.borrow_mut().run_reads(&self.client);
                continue;
            }
            let replies = self.client.replies.borrow();
            let (open, drained, owed) =
                (replies.is_open(), replies.output_bytes() == 0, !replies.is_empty());
            let (closing, waits_for_client) = (replies.is_closing(), replies.waits_for_client());
            drop(replies);
            if held_up && open {
                continue; // output has left: commands that wait in the buffer can run
            }
            if (closing || self.ended && !held_up) && !owed && drained {
                return Poll::Ready(Break(()));
            }
            let held_back = self.client.block_state.is_paused();
            let waits = owed && self.client.block_state.may_take_long();
            if held_back || waits {
                match self.read_waiting(context) {
                    Poll::Ready(Ok(true)) => continue,
                    Poll::Ready(Ok(false)) => self.ended = true,
                    Poll::Ready(Err(_)) => return Poll::Ready(Break(())),
                    Poll::Pending => {}
                }
                let has_all = held_back && !owed && drained;
                if self.ended && (has_all || self.client.block_state.is_blocked()) {
                    return Poll::Ready(Break(())); // nobody would hear what it gets
                }
            }
            if !open && !waits_for_client || self.ended {
                self.rest();
                return Poll::Pending; // output that can leave, or a reply that fills a slot, wakes this task
            }
            let is_idle =
                !owed && drained && self.reader.as_ref().is_none_or(|reader| reader.is_empty());
            match self
                .read(context, if open { Reading::NextRequest } else { Reading::RestOfPipeline })
            {
                Poll::Ready(Ok(true)) if is_idle && self.put_off() => {
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                Poll::Ready(Ok(true)) => {}
                Poll::Ready(Ok(false)) => self.ended = true,
                Poll::Ready(Err(_)) => return Poll::Ready(Break(())),
                Poll::Pending => {
                    self.rest();
                    return Poll::Pending;
                }
            }
        }
    }

    /// Whether the connection must close instead of sending its output. As in Redis, the hard limit is checked before any of the
    /// output is sent, unless it fits into the fixed reply buffer.
    #[inline]
    fn is_overrun(&self) -> bool {
        if self.client.replies.borrow().unsent() > REPLY_BLOCK_BYTES {
            let event_loop = self.event_loop.borrow();
            event_loop.front.enforce_hard_limit(event_loop.machine(), &self.client);
        }
        self.client.replies.borrow().is_abandoned()
    }

    /// Sends the state instead of replies, a piece when the one before has left, and then ends the connection.
    fn send_dump(&mut self, context: &mut Context<'_>) -> Poll<ControlFlow<()>> {
        if self.client.replies.borrow().is_abandoned() || self.write(context).is_err() {
            return Poll::Ready(Break(()));
        }
        ready!(self.client.poll_dump(context));
        Poll::Ready(Continue(()))
    }

    /// Bytes of input that have not been run.
    fn unread(&self) -> usize {
        self.reader.as_ref().map_or(0, |reader| reader.usage().0)
    }

    /// Puts off input that the decoder has not seen, if that is worth it (`event_loop/prefetch.rs`); whether it is.
    fn put_off(&mut self) -> bool {
        let Some(reader) = &mut self.reader else { return false };
        self.put_off = self.event_loop.borrow_mut().put_off(&self.client, reader.unread());
        if self.put_off.is_some() {
            reader.start = reader.filled;
            self.rest();
        }
        self.put_off.is_some()
    }

    /// What was put off is input again; whether there was any.
    fn take_up(&mut self) -> bool {
        let Some(request) = &self.put_off else { return false };
        {
            let EventLoop { buffers, replica, .. } = &mut *self.event_loop.borrow_mut();
            buffers.lookahead.prefetch(replica.machine());
        }
        let reader = self.reader.get_or_insert_with(|| lend_reader(&self.event_loop));
        reader.push(request.bytes());
        self.put_off = None;
        true
    }

    /// Runs the complete commands in the input. Returns whether one had to wait because the reply queue takes no more.
    fn run_commands(&mut self) -> bool {
        let client = &self.client;
        let Some(reader) = self.reader.as_mut().filter(|reader| reader.start < reader.filled)
        else {
            return false;
        };
        let mut event_loop = self.event_loop.borrow_mut();
        event_loop.begin_commands();
        client.replies.borrow_mut().note_backlog(reader.usage().0);
        let mut count = 0_usize;
        let held_up = loop {
            if reader.discard.is_some() && !discard(client, reader) || reader.start == reader.filled
            {
                break false;
            }
            // Each time: the command before may have been AUTH, and CONFIG SET reaches open connections.
            let stranger = event_loop.is_stranger(client);
            if !client.replies.borrow_mut().is_open_to(stranger) {
                break true;
            }
            let rest = &reader.input[reader.start..reader.filled];
            match decode(&event_loop, &mut reader.decoder, rest, stranger) {
                Decoded::NeedMore => break false,
                Decoded::Command { consumed } => {
                    let is_large = consumed > READ_BYTES;
                    if is_large && !reserve_copy(client, reader, consumed) {
                        refuse_request(&mut event_loop, client, reader);
                        continue;
                    }
                    let source = reader.decoder.unquoted().unwrap_or(rest);
                    let ran = with_argv(source, reader.decoder.argv(), |argv| {
                        let leads_others =
                            count.is_multiple_of(PREFETCHED_KEYS_MAX) && consumed < rest.len();
                        if leads_others && !stranger && reads_key(argv) {
                            let db = client.session.borrow().db;
                            event_loop.machine().prefetch(likely_keys(rest).map(|key| (db, key)));
                        }
                        let input_bytes = is_large.then(|| reader.held_bytes());
                        run_unless_held(&mut event_loop, client, argv, input_bytes)
                    });
                    if !ran {
                        break true; // it is decoded again
                    }
                    if is_large {
                        reader.decoder.trim();
                    }
                    reader.start += consumed;
                    count += 1;
                }
                Decoded::Error(error) if error == errors::NO_MEMORY_FOR_REQUEST => {
                    refuse_request(&mut event_loop, client, reader);
                }
                Decoded::Error(error) => client.close_with(error),
            }
        };
        client.end_turn();
        event_loop.budget().set_queue_bytes(event_loop.replica.proposals().memory_bytes());
        if count > 0 && client.account.input() > 0 {
            reader.release();
            client.account.release_input(reader.held_bytes());
        }
        held_up
    }

    /// Puts this task behind all others that are ready before it writes its first output: so the replies of a turn leave
    /// together. One by one, each would find its client asleep, and waking it costs more than the command did. Where reads and writes were
    /// sent at once, what the reads answered waits a little longer for the rest.
    fn hold_output(&mut self, context: &Context<'_>, fresh: bool) -> bool {
        let replies = self.client.replies.borrow();
        let may_take_long = self.client.block_state.may_take_long();
        let awaits_more =
            !replies.is_empty() && !may_take_long && self.event_loop.borrow().replica.is_alone();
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
        replies.forget_sent();
        replies.release_buffers();
        Ok(())
    }
}

impl<S> Drop for Connection<S> {
    fn drop(&mut self) {
        self.client.mark_gone();
        if self.reader.as_ref().is_some_and(|reader| reader.start < reader.filled) {
            coverage::reached(Mark::RequestCutShort);
        }
        // A host that is torn down may drop its tasks while the event loop is in use; the event loop is then going as well.
        if let Ok(mut event_loop) = self.event_loop.try_borrow_mut() {
            event_loop.front.dismiss(self.client.id);
            if let Some(reader) = self.reader.take_if(|_| is_planted(Canary::InputLeaks)) {
                event_loop.buffers.spare_reader = Some(reader);
            }
        }
    }
}

/// Decodes the next command within the limits that hold for its client. The error for a request that is too large names the limit.
#[inline]
fn decode(
    event_loop: &EventLoop,
    decoder: &mut Decoder,
    input: &[u8],
    is_unauthenticated: bool,
) -> Decoded {
    let is_early = is_unauthenticated && !event_loop.front.lifecycle.is_serving();
    let (limits, usable) =
        (event_loop.limits_of(is_unauthenticated), event_loop.budget().attainable());
    let request_bytes_max = limits.request_bytes_max.min(usable);
    decoder.limit(Limits { request_bytes_max, ..limits }, is_unauthenticated && !is_early);
    match decoder.decode(input) {
        Decoded::Error(error) if error == TOO_LARGE && is_early => {
            Decoded::Error(event_loop.replica.loading_error(&event_loop.front.lifecycle))
        }
        Decoded::Error(error) if error == TOO_LARGE && usable < limits.request_bytes_max => {
            Decoded::Error(errors::NO_MEMORY_FOR_REQUEST)
        }
        decoded => decoded,
    }
}

/// Charges the copy that is made of a large request when it runs. Returns false if the copy does not fit. Most of it was already
/// reserved, unless the request was read while earlier ones waited.
#[cold]
fn reserve_copy(client: &Client, reader: &Reader, request_bytes: usize) -> bool {
    let total = reader.held_bytes() + request_bytes;
    let extra = total.saturating_sub(client.account.input());
    let fits = extra <= READ_BYTES || client.account.claim(extra);
    if fits {
        client.account.charge_input(total);
    }
    fits
}

/// Runs a command, unless it has to wait. Returns whether it ran. If `input_bytes` is given, the charge for input is first lowered to
/// it, so that the command can use the memory that was reserved for its copy.
#[inline]
fn run_unless_held(
    event_loop: &mut EventLoop,
    client: &Rc<Client>,
    argv: &[&[u8]],
    input_bytes: Option<usize>,
) -> bool {
    let real = argv.first().and_then(|name| event_loop.real_name(client, name));
    let renamed = real.as_ref().map(|real| [&[&**real], &argv[1..]].concat());
    let argv = renamed.as_deref().unwrap_or(argv);
    let is_paused = event_loop.holds_back(client, argv);
    if is_paused {
        client.block_state.pause();
    } else {
        client.block_state.resume();
    }
    if is_paused || client.awaits_replies(argv) {
        client.replies.borrow_mut().stall();
        return false;
    }
    if event_loop.parks(client, argv) {
        return false;
    }
    if let Some(bytes) = input_bytes {
        client.account.release_input(bytes);
    }
    event_loop.run_command(client, argv);
    true
}

/// Calls `work` with the words of a command, without allocating for a short one.
fn with_argv<T>(input: &[u8], words: &[Range<usize>], work: impl FnOnce(&[&[u8]]) -> T) -> T {
    let word = |range: &Range<usize>| &input[range.clone()];
    if words.len() <= ARGUMENTS_INLINE {
        let mut inline: [&[u8]; ARGUMENTS_INLINE] = [&[]; ARGUMENTS_INLINE];
        for (slot, range) in inline.iter_mut().zip(words) {
            *slot = word(range);
        }
        work(&inline[..words.len()])
    } else {
        work(&words.iter().map(word).collect::<Vec<_>>())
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
    use steadfast_core::entry;

    use steadfast_replication::api::{Outlet, Status};
    use steadfast_replication::types::Committed;
    use tokio::io::{DuplexStream, ReadBuf, duplex};
    use tokio::sync::mpsc;

    use super::*;
    use crate::client::session::Ends;
    use crate::config::Config;
    use crate::env::Env;
    use crate::event_loop::group_commit;
    use crate::event_loop::prefetch::KEYS_MIN;
    use crate::os::SystemClock;
    use crate::replica::{Origin, Raft};
    use crate::resp::Protocol;

    type Shared = SharedEventLoop;

    fn new_event_loop() -> Shared {
        let (intake, _) = mpsc::channel(1);
        let origin = Origin { node: 1, incarnation: 1 };
        let (config, status) = (Config::default(), Arc::new(Status::default()));
        let env = Env::new(config, SystemClock, Rc::new(()));
        let raft = Raft::new(&env, status, intake, origin);
        let mut event_loop = EventLoop::new(env, raft, Rc::new(()), None);
        event_loop.front.lifecycle.finish_start(); // before that nobody may send much
        Rc::new(RefCell::new(event_loop))
    }

    /// A connection, and its client's end.
    fn connect(event_loop: &Shared) -> (Connection<DuplexStream>, DuplexStream) {
        let client = SocketAddr::from(([127, 0, 0, 1], 1)).into();
        let ends = Ends { client, own: None, at_sentinel: false, speaks_tls: false };
        let client = event_loop.borrow_mut().admit(ends).expect("there is room");
        let (stream, peer) = duplex(1 << 20);
        (Connection::new(Rc::clone(event_loop), stream, client), peer)
    }

    /// Whether the task asked to run again.
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// Sends bytes, lets the connection run, and answers what came back.
    fn say(
        (connection, peer): &mut (Connection<DuplexStream>, DuplexStream),
        bytes: &[u8],
    ) -> String {
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        let waker = Waker::from(Arc::clone(&woken));
        let context = &mut Context::from_waker(&waker);
        let written = Pin::new(&mut *peer).poll_write(context, bytes);
        assert!(matches!(written, Poll::Ready(Ok(length)) if length == bytes.len()));
        while woken.0.swap(false, Ordering::Relaxed) {
            assert!(connection.poll(context).is_pending()); // what it answers waits for the end of the turn
        }
        let mut answer = vec![0; 1 << 20];
        let mut buffer = ReadBuf::new(&mut answer);
        let _ = Pin::new(peer).poll_read(context, &mut buffer);
        String::from_utf8_lossy(buffer.filled()).into_owned()
    }

    /// What a write answers leaves with what the reads before it did, if it comes soon: nobody waits long for it.
    #[test]
    fn replies_to_reads_and_writes_leave_together() {
        for (filled_at, expected) in [(3, ":1\r\n+OK\r\n"), (HOLDS_MAX + 1, ":1\r\n")] {
            let event_loop = new_event_loop();
            event_loop.borrow().replica.status().set_sole_voter(true);
            let (mut connection, mut peer) = connect(&event_loop);
            let context = &mut Context::from_waker(Waker::noop());
            let bytes = b"CLIENT ID\r\nSET key value\r\n";
            assert!(Pin::new(&mut peer).poll_write(context, bytes).is_ready());
            let (mut answer, mut polls) = ([0; 64], 0);
            let mut buffer = ReadBuf::new(&mut answer);
            while Pin::new(&mut peer).poll_read(context, &mut buffer).is_pending() {
                assert!(polls <= HOLDS_MAX, "it waits too long");
                if polls == filled_at {
                    connection.client.replies.borrow_mut().fill_last(&Reply::Ok);
                }
                assert!(connection.poll(context).is_pending());
                polls += 1;
            }
            assert_eq!(String::from_utf8_lossy(buffer.filled()), expected);
        }
    }

    /// An event loop with enough keys for reads to be put off: each holds its name.
    fn event_loop_with_keys() -> Shared {
        let (event_loop, mut batch) = (new_event_loop(), Vec::new());
        for key in (1000..).take(KEYS_MIN).map(|key| key.to_string().into_bytes()) {
            entry::push_command(&mut batch, 1, UnixMillis(u64::MAX), 0, &[b"SET", &key, &key]);
        }
        let ops = [
            entry::encode_register(2, 1, ""),
            entry::encode_parcel(2, 1, 1, entry::Part::Whole, &batch),
        ];
        let entry = entry::encode_entry(Stamp::default(), ops.iter().map(Vec::as_slice));
        let entries = vec![Committed { index: 1, term: 1, payload: entry.into() }];
        event_loop.borrow_mut().handle_event(Outlet::Apply { entries });
        event_loop.borrow().replica.status().set_sole_voter(true);
        event_loop
    }

    /// Each gets its own answer, in front of that to what came meanwhile, and holds no input buffer until then.
    #[test]
    fn reads_that_are_put_off_keep_their_order() {
        let (event_loop, context) =
            (event_loop_with_keys(), &mut Context::from_waker(Waker::noop()));
        let get = |key: usize| format!("*2\r\n$3\r\nGET\r\n$4\r\n{key}\r\n");
        let mut all: Vec<_> = (1000..1040).map(|key| (key, connect(&event_loop))).collect();
        for (key, (connection, peer)) in &mut all {
            assert!(Pin::new(peer).poll_write(context, get(*key).as_bytes()).is_ready());
            assert!(connection.poll(context).is_pending());
            assert!(connection.put_off.is_some() && connection.reader.is_none());
        }
        for (key, one) in &mut all {
            assert_eq!(say(one, get(2000).as_bytes()), format!("$4\r\n{key}\r\n$4\r\n2000\r\n"));
            // One that has come in pieces stays with the decoder that has begun it.
            let request = get(*key);
            let (front, back) = request.as_bytes().split_at(*key % request.len());
            assert_eq!(say(one, front) + &say(one, back), format!("$4\r\n{key}\r\n"));
        }
    }

    /// A write that would change nothing is answered at once, but not beside another one of any connection, nor where the log has an entry
    /// that is not applied: either may make the key that it is to delete.
    #[test]
    fn no_ops_overtake_nothing() {
        for is_in_log in [false, true] {
            let event_loop = new_event_loop();
            event_loop.borrow().replica.status().set_sole_voter(true);
            let (mut one, mut other) = (connect(&event_loop), connect(&event_loop));
            assert_eq!(say(&mut other, b"DEL key\r\n"), ":0\r\n");
            if is_in_log {
                event_loop.borrow().replica.status().set_last_index(1);
            } else {
                say(&mut one, b"SET key value\r\n");
            }
            drop(one);
            assert_eq!(say(&mut other, b"DEL key\r\n"), "");
        }
    }

    /// Messages come as HELLO says behind its reply, and not before.
    #[test]
    fn hello_waits_for_the_replies_before_it() {
        let event_loop = new_event_loop();
        event_loop.borrow().replica.status().set_sole_voter(true);
        let mut one = connect(&event_loop);
        assert_eq!(say(&mut one, b"SET key value\r\nHELLO 3\r\n"), "");
        assert_eq!(one.0.client.session.borrow().protocol, Protocol::Resp2);
        one.0.client.replies.borrow_mut().fill_last(&Reply::Ok);
        assert!(say(&mut one, b"").starts_with("+OK\r\n%7\r\n"));
        assert_eq!(one.0.client.session.borrow().protocol, Protocol::Resp3);
    }

    /// One buffer serves all connections that have run what they read; a half request keeps its own until it is whole, and a
    /// huge one leaves no huge buffer behind.
    #[test]
    fn idle_connections_have_no_input_buffer() {
        let event_loop = new_event_loop();
        let (mut one, mut other) = (connect(&event_loop), connect(&event_loop));
        let spare = || {
            event_loop.borrow().buffers.spare_reader.as_ref().map(|reader| reader.input.as_ptr())
        };
        assert_eq!(say(&mut one, b"CLIENT ID\r\n"), ":1\r\n");
        let first = spare();
        assert!(one.0.reader.is_none() && first.is_some());
        assert_eq!(say(&mut other, b"CLIENT ID\r\n"), ":2\r\n");
        assert_eq!(spare(), first, "it is the same one");

        assert_eq!(say(&mut one, b"CLIENT ID\r\n*2\r\n$6\r\nCLI"), ":1\r\n");
        assert!(one.0.reader.is_some() && spare().is_none());
        assert_eq!(say(&mut other, b"CLIENT ID\r\n"), ":2\r\n");
        assert_eq!(say(&mut one, b"ENT\r\n$2\r\nID\r\n"), ":1\r\n");
        assert!(one.0.reader.is_none() && other.0.reader.is_none());

        let huge = [
            &b"CLIENT ID\r\n*9000\r\n"[..],
            &b"$30\r\n012345678901234567890123456789\r\n".repeat(9000),
        ]
        .concat();
        assert!(say(&mut one, &huge).starts_with(":1\r\n-ERR unknown command"));
        let event_loop = event_loop.borrow();
        let reader = event_loop.buffers.spare_reader.as_ref().expect("it was passed on");
        assert!(reader.input.capacity() <= 2 * READ_BYTES, "{}", reader.input.capacity());
        assert!(reader.decoder.words_capacity() < 9000);
    }

    /// Writes that come turn after turn share a parcel, but not without end; one that comes alone waits for a single turn.
    #[tokio::test]
    async fn writes_gather_while_more_come() {
        for (writes, turns) in [(1, 1), (3, 3), (100, group_commit::GATHERING_TURNS_MAX)] {
            let event_loop = new_event_loop();
            let (mut one, _other) = (connect(&event_loop), connect(&event_loop));
            let mut gathering =
                std::pin::pin!(group_commit::gather(&event_loop, std::time::Duration::MAX));
            let ended = (0..100).find(|turn| {
                if *turn < writes {
                    say(&mut one, b"SET key value\r\n");
                }
                gathering.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
            });
            assert_eq!(ended, Some(turns));
        }
    }

    /// Replies that are held for a write would leave without it if that waited for another turn.
    #[tokio::test]
    async fn nothing_gathers_while_output_is_held() {
        let event_loop = new_event_loop();
        event_loop.borrow().replica.status().set_sole_voter(true);
        let (mut one, _other) = (connect(&event_loop), connect(&event_loop));
        say(&mut one, b"CLIENT ID\r\nSET key value\r\n");
        let gathering = std::pin::pin!(group_commit::gather(&event_loop, std::time::Duration::MAX));
        assert!(gathering.poll(&mut Context::from_waker(Waker::noop())).is_ready());
    }
}
