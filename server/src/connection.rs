//! One connection: bytes in, commands to the shell, replies out. One task a connection, and one poll function:
//! run what has arrived, let the other connections of this turn do the same, write what may leave, read more. Nothing is
//! buffered without end: while output or the line of owed replies is full, or a command stalls the line, input is left in the
//! socket. A connection that waits with nothing unread has no input buffer: all connections of the thread pass one on.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::ops::ControlFlow::{self, Break, Continue};
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use steadfast_core::canary::{Canary, is_planted};
use steadfast_core::error::ReplyError;
use steadfast_core::machine::PREFETCHED_KEYS_MAX;
use steadfast_core::mark::{self, Mark};
use steadfast_core::reply::Reply;
use steadfast_replication::ports::Clock;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::yield_now;

use crate::activity::Traffic;
use crate::client::Client;
use crate::lookahead::{PutOff, reads_key};
use crate::resp::{Decoded, Decoder, TOO_LARGE, likely_keys};
use crate::session::Ends;
use crate::shell::SharedShell;

/// Bytes asked for in one read. Larger than most requests, so that a read that returns less says "nothing more".
const READ_BYTES: usize = 16 * 1024;
/// Output up to this length waits for the end of the turn.
const OUTPUT_BYTES_HELD: usize = 16 * 1024;
/// How often output goes behind all other tasks that are ready, if a write is under way whose reply may leave with it: a node on its own
/// has written it by then, unless the disk is slow.
const HOLDS_MAX: u32 = 8;
/// Input that is taken from a client while a command of it may wait for a key.
const WAITING_INPUT_MAX: usize = 1 << 20;
/// Arguments of a command that are looked at without allocating.
const ARGUMENTS_INLINE: usize = 8;

/// Serves one connection to its end.
pub(crate) async fn serve<S: AsyncRead + AsyncWrite + Unpin, C: Clock>(
    shell: SharedShell<C>,
    stream: S,
    ends: Ends,
) {
    let speaks_tls = ends.speaks_tls;
    let admitted = shell.borrow_mut().admit(ends);
    let client = match admitted {
        Ok(client) => client,
        Err(_) if speaks_tls => return, // to shake hands first is what there is no room for
        Err(refusal) => return refuse(stream, &refusal).await,
    };
    serve_client(shell, stream, client).await;
}

/// The same for one that was taken on.
pub(crate) async fn serve_client<S: AsyncRead + AsyncWrite + Unpin, C: Clock>(
    shell: SharedShell<C>,
    stream: S,
    client: Rc<Client>,
) {
    let mut connection = Connection::new(shell, stream, client);
    while poll_fn(|context| connection.poll(context)).await.is_continue() {
        yield_now().await; // a task that woke itself would run again before any socket is looked at
    }
}

/// Tells a client that is not taken on why, as Redis does.
async fn refuse<S: AsyncWrite + Unpin>(mut stream: S, refusal: &ReplyError) {
    use tokio::io::AsyncWriteExt;
    let text = [b"-", refusal.text(), b"\r\n"].concat();
    // It may be gone already; there is nobody else to tell.
    let _ = stream.write_all(&text).await;
    let _ = stream.shutdown().await;
}

struct Connection<S, C: Clock> {
    shell: SharedShell<C>,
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

/// What input is read into and decoded with. Once all of it has been run nothing in it belongs to the connection.
#[derive(Debug)]
pub(crate) struct Reader {
    decoder: Decoder,
    /// What has been read and not yet run stands from `start` to `filled`.
    input: Vec<u8>,
    start: usize,
    filled: usize,
}

impl Reader {
    /// The one that was passed on, or a new one.
    fn lent_by<C: Clock>(shell: &SharedShell<C>) -> Box<Self> {
        let mut shell = shell.borrow_mut();
        shell.spare_reader.take().unwrap_or_else(|| {
            let decoder = Decoder::new(shell.config.limits());
            Box::new(Self { decoder, input: Vec::new(), start: 0, filled: 0 })
        })
    }

    /// Makes room for one read. A header may announce half a gigabyte: room is made for it as it arrives.
    fn room(&mut self) -> &mut [u8] {
        if self.start > 0 {
            self.input.copy_within(self.start..self.filled, 0);
            self.filled -= self.start;
            self.start = 0;
        }
        let wanted = self.decoder.wanted_bytes(self.filled).min(self.filled);
        let room = wanted.max(READ_BYTES);
        if self.input.len() < self.filled + room.div_ceil(2) {
            self.input.resize(self.filled + room, 0);
        }
        self.input.get_mut(self.filled..).unwrap_or_default()
    }

    /// Bytes that have not been run, and the room behind them.
    fn usage(&self) -> (usize, usize) {
        (self.filled - self.start, self.input.len() - self.filled)
    }

    /// All has been run: a huge request leaves no huge buffers behind.
    fn trim(&mut self) {
        (self.start, self.filled) = (0, 0);
        if self.input.len() > 2 * READ_BYTES {
            self.input.truncate(READ_BYTES);
            self.input.shrink_to_fit();
        }
        self.decoder.trim();
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin, C: Clock> Connection<S, C> {
    fn new(shell: SharedShell<C>, stream: S, client: Rc<Client>) -> Self {
        let traffic = Rc::clone(&shell.borrow().activity.traffic);
        Self { shell, client, stream, traffic, reader: None, put_off: None, holds: 0, ended: false }
    }

    /// Breaks when the connection ends, and continues when all others are to have their turn first.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<ControlFlow<()>> {
        self.client.line.borrow_mut().sleep(context.waker());
        if self.client.dump.borrow().is_some() {
            return self.send_dump(context);
        }
        loop {
            let has_waited = self.take_up();
            let fresh = !has_waited && self.client.line.borrow().output.is_empty();
            let held_up = self.run_commands();
            if self.client.line.borrow().overrun {
                return Poll::Ready(Break(())); // its client does not take its replies, or has missed some: nothing more is sent
            }
            if self.hold_output(context, fresh) {
                self.rest();
                return Poll::Pending;
            }
            if self.write(context).is_err() {
                return Poll::Ready(Break(()));
            }
            let resumes = self.client.line.borrow_mut().resumes();
            if resumes {
                self.shell.borrow_mut().run_reads(&self.client);
                continue;
            }
            let line = self.client.line.borrow();
            let (open, drained, owed) = (line.is_open(), line.output.is_empty(), !line.is_empty());
            let closing = line.closing;
            drop(line);
            if held_up && open {
                continue; // output has left: commands that wait in the buffer can run
            }
            if (closing || self.ended && !held_up) && !owed && drained {
                return Poll::Ready(Break(()));
            }
            let held_back = self.client.held_back.get();
            let waits = owed && (self.client.may_wait.get().is_some() || self.client.awaits.get());
            if held_back || waits {
                match self.read_waiting(context) {
                    Poll::Ready(Ok(true)) => continue,
                    Poll::Ready(Ok(false)) => self.ended = true,
                    Poll::Ready(Err(_)) => return Poll::Ready(Break(())),
                    Poll::Pending => {}
                }
                let has_all = held_back && !owed && drained;
                if self.ended && (has_all || self.client.session.borrow().blocked) {
                    return Poll::Ready(Break(())); // nobody would hear what it gets
                }
            }
            if !open || self.ended {
                self.rest();
                return Poll::Pending; // output that can leave, or a reply that fills the line, wakes this task
            }
            let is_idle = !owed && drained && self.unread() == 0;
            match self.read(context) {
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

    /// Sends the state instead of replies, a piece when the one before has left, and then ends the connection.
    fn send_dump(&mut self, context: &mut Context<'_>) -> Poll<ControlFlow<()>> {
        if self.client.line.borrow().overrun || self.write(context).is_err() {
            return Poll::Ready(Break(()));
        }
        let more = {
            let mut line = self.client.line.borrow_mut();
            let mut dump = self.client.dump.borrow_mut();
            let Some(dump) = dump.as_mut().filter(|_| line.unsent() == 0) else {
                return Poll::Pending; // the network wakes this task
            };
            ready!(dump.poll_more(context, &mut line.output))
        };
        if let Err(why) = &more {
            tracing::error!("a dump ends before its time: {why}. Nothing is lost");
        }
        if more != Ok(true) {
            *self.client.dump.borrow_mut() = None; // what is left leaves as replies do
        }
        Poll::Ready(Continue(()))
    }

    /// Bytes of input that have not been run.
    fn unread(&self) -> usize {
        self.reader.as_ref().map_or(0, |reader| reader.usage().0)
    }

    /// Puts off input that the decoder has not seen, if that is worth it (`lookahead.rs`); whether it is.
    fn put_off(&mut self) -> bool {
        let Some(reader) = &mut self.reader else { return false };
        let input = reader.input.get(reader.start..reader.filled).unwrap_or_default();
        self.put_off = self.shell.borrow_mut().put_off(&self.client, input);
        if self.put_off.is_some() {
            reader.start = reader.filled;
            self.rest();
        }
        self.put_off.is_some()
    }

    /// What was put off is input again; whether there was any.
    fn take_up(&mut self) -> bool {
        let Some(request) = &self.put_off else { return false };
        self.shell.borrow_mut().look_ahead();
        let reader = self.reader.get_or_insert_with(|| Reader::lent_by(&self.shell));
        ReadBuf::new(reader.room()).put_slice(request.bytes());
        reader.filled += request.bytes().len();
        self.put_off = None;
        true
    }

    /// Passes the reader on if nothing is left in it.
    fn rest(&mut self) {
        if let Some(mut reader) = self.reader.take_if(|reader| reader.start == reader.filled) {
            reader.trim();
            self.shell.borrow_mut().spare_reader = Some(reader);
        }
        self.client.input.set(self.reader.as_ref().map_or((0, 0), |reader| reader.usage()));
    }

    /// Runs the commands that have arrived whole, while the line is open; whether it was not open to the end.
    fn run_commands(&mut self) -> bool {
        let Some(reader) = &mut self.reader else { return false };
        let mut shell = self.shell.borrow_mut();
        if reader.start < reader.filled {
            shell.begin_commands();
        }
        let mut count = 0_usize;
        while reader.start < reader.filled {
            // Each time: the command before may have been AUTH, and CONFIG SET reaches open connections.
            let stranger = shell.is_stranger(&self.client);
            if !self.client.line.borrow_mut().is_open_to(stranger) {
                break;
            }
            let rest = reader.input.get(reader.start..reader.filled).unwrap_or_default();
            let is_early = stranger && !shell.knows_users();
            reader.decoder.limit(shell.limits_of(stranger), stranger && !is_early);
            match reader.decoder.decode(rest) {
                Decoded::NeedMore => return false,
                Decoded::Command { consumed } => {
                    let source = reader.decoder.unquoted().unwrap_or(rest);
                    let ran = with_argv(source, reader.decoder.argv(), |argv| {
                        let leads_others =
                            count.is_multiple_of(PREFETCHED_KEYS_MAX) && consumed < rest.len();
                        if leads_others && !stranger && reads_key(argv) {
                            let db = self.client.session.borrow().db;
                            shell.machine.prefetch(likely_keys(rest).map(|key| (db, key)));
                        }
                        let real =
                            argv.first().and_then(|name| shell.real_name(&self.client, name));
                        let rest = argv.get(1..).unwrap_or_default();
                        let renamed = real.as_ref().map(|real| [&[&**real], rest].concat());
                        let argv = renamed.as_deref().unwrap_or(argv);
                        self.client.held_back.set(shell.holds_back(&self.client, argv));
                        let waits = self.client.held_back.get() || self.client.awaits_replies(argv);
                        if !waits {
                            shell.run_command(&self.client, argv);
                        }
                        !waits
                    });
                    if !ran {
                        self.client.line.borrow_mut().stalled = true; // it is decoded again
                        break;
                    }
                    reader.start += consumed;
                    count += 1;
                }
                Decoded::Error(text) => {
                    let text = if is_early && text == TOO_LARGE { shell.loading() } else { text };
                    let protocol = self.client.session.borrow().protocol;
                    let mut line = self.client.line.borrow_mut();
                    line.answer(protocol, &Reply::Error(text));
                    line.closing = true;
                }
            }
        }
        reader.start < reader.filled
    }

    /// Puts this task behind all others that are ready before it writes its first output: so the replies of a turn leave
    /// together. One by one, each would find its client asleep, and waking it costs more than the command did. Where reads and writes were
    /// sent at once, what the reads answered waits a little longer for the rest.
    fn hold_output(&mut self, context: &Context<'_>, fresh: bool) -> bool {
        let line = self.client.line.borrow();
        let may_take_long = self.client.may_wait.get().is_some() || self.client.awaits.get();
        let awaits_more = !line.is_empty() && !may_take_long && self.shell.borrow().is_alone();
        let held = (1..=OUTPUT_BYTES_HELD).contains(&line.output.len())
            && (fresh || awaits_more && (1..HOLDS_MAX).contains(&self.holds));
        if held && fresh && awaits_more {
            self.shell.borrow_mut().is_output_held = true;
        }
        self.holds = if held { self.holds + 1 } else { 0 };
        if held {
            context.waker().wake_by_ref();
        }
        held
    }

    fn write(&mut self, context: &mut Context<'_>) -> Result<(), ()> {
        let mut line = self.client.line.borrow_mut();
        while line.unsent() > 0 {
            let rest = line.output.get(line.sent..).unwrap_or_default();
            match Pin::new(&mut self.stream).poll_write(context, rest) {
                Poll::Ready(Ok(0) | Err(_)) => return Err(()),
                Poll::Ready(Ok(written)) => {
                    line.sent += written;
                    self.traffic.send(written);
                }
                Poll::Pending => {
                    line.forget_sent();
                    return Ok(());
                }
            }
        }
        line.forget_sent();
        line.output.shrink_to(READ_BYTES);
        Ok(())
    }

    /// Reads what comes while a command may wait for a key, and runs none of it: to see the end of a client that would be served for
    /// nothing. False at that end.
    fn read_waiting(&mut self, context: &mut Context<'_>) -> Poll<std::io::Result<bool>> {
        if self.ended || self.unread() >= WAITING_INPUT_MAX {
            return Poll::Pending;
        }
        self.read(context)
    }

    /// Reads once; false at the end of the stream.
    fn read(&mut self, context: &mut Context<'_>) -> Poll<std::io::Result<bool>> {
        let reader = self.reader.get_or_insert_with(|| Reader::lent_by(&self.shell));
        let mut buffer = ReadBuf::new(reader.room());
        let read = Pin::new(&mut self.stream).poll_read(context, &mut buffer);
        let bytes = buffer.filled().len();
        reader.filled += bytes;
        if bytes > 0 {
            self.traffic.receive(bytes);
        }
        let usage = reader.usage();
        self.client.input.set(usage);
        if usage.0 > READ_BYTES
            && self.shell.borrow_mut().exceeds_query_limit(&self.client, usage.0)
        {
            return Poll::Ready(Err(ErrorKind::QuotaExceeded.into()));
        }
        read.map_ok(|()| bytes > 0)
    }
}

impl<S, C: Clock> Drop for Connection<S, C> {
    fn drop(&mut self) {
        self.client.gone.set(true);
        if self.reader.as_ref().is_some_and(|reader| reader.start < reader.filled) {
            mark::reached(Mark::RequestCutShort);
        }
        // A host that is torn down may drop its tasks while the shell is in use; the shell is then going as well.
        if let Ok(mut shell) = self.shell.try_borrow_mut() {
            shell.dismiss(self.client.id);
            if let Some(reader) = self.reader.take_if(|_| is_planted(Canary::InputLeaks)) {
                shell.spare_reader = Some(reader);
            }
        }
    }
}

/// Calls `work` with the words of a command, without allocating for a short one.
fn with_argv<T>(input: &[u8], words: &[Range<usize>], work: impl FnOnce(&[&[u8]]) -> T) -> T {
    let word = |range: &Range<usize>| input.get(range.clone()).unwrap_or_default();
    if words.len() <= ARGUMENTS_INLINE {
        let mut inline: [&[u8]; ARGUMENTS_INLINE] = [&[]; ARGUMENTS_INLINE];
        for (place, range) in inline.iter_mut().zip(words) {
            *place = word(range);
        }
        work(inline.get(..words.len()).unwrap_or_default())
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

    use steadfast_core::entry;
    use steadfast_core::machine::{Outcome, Sink};
    use steadfast_core::stamp::{Stamp, UnixMillis};
    use steadfast_replication::gateway::Status;
    use tokio::io::{DuplexStream, duplex};
    use tokio::sync::mpsc;

    use super::*;
    use crate::adapters::SystemClock;
    use crate::batch::Origin;
    use crate::config::Config;
    use crate::lookahead::KEYS_MIN;
    use crate::resp::Protocol;
    use crate::shell::Shell;
    use crate::surroundings::LuaSurroundings;
    use crate::turns;

    type Shared = SharedShell<SystemClock>;

    fn shell() -> Shared {
        let (intake, _) = mpsc::channel(1);
        let origin = Origin { node: 1, incarnation: 1 };
        let (config, status) = (Config::default(), Arc::new(Status::default()));
        let mut shell = Shell::new(config, SystemClock, status, intake, origin, Rc::new(()));
        shell.serving = true; // before that nobody may send much
        Rc::new(RefCell::new(shell))
    }

    /// A connection, and its client's end.
    fn connect(shell: &Shared) -> (Connection<DuplexStream, SystemClock>, DuplexStream) {
        let client = SocketAddr::from(([127, 0, 0, 1], 1)).into();
        let ends = Ends { client, own: None, at_sentinel: false, speaks_tls: false };
        let client = shell.borrow_mut().admit(ends).expect("there is room");
        let (stream, peer) = duplex(1 << 20);
        (Connection::new(Rc::clone(shell), stream, client), peer)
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
        (connection, peer): &mut (Connection<DuplexStream, SystemClock>, DuplexStream),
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
            let shell = shell();
            shell.borrow().status.set_sole_voter(true);
            let (mut connection, mut peer) = connect(&shell);
            let context = &mut Context::from_waker(Waker::noop());
            let bytes = b"CLIENT ID\r\nSET key value\r\n";
            assert!(Pin::new(&mut peer).poll_write(context, bytes).is_ready());
            let (mut answer, mut polls) = ([0; 64], 0);
            let mut buffer = ReadBuf::new(&mut answer);
            while Pin::new(&mut peer).poll_read(context, &mut buffer).is_pending() {
                assert!(polls <= HOLDS_MAX, "it waits too long");
                if polls == filled_at {
                    connection.client.line.borrow_mut().fill_last(&Reply::Ok);
                }
                assert!(connection.poll(context).is_pending());
                polls += 1;
            }
            assert_eq!(String::from_utf8_lossy(buffer.filled()), expected);
        }
    }

    /// A shell with enough keys for reads to be put off: each holds its name.
    fn shell_with_keys() -> Shared {
        struct Unheard;
        impl Sink for Unheard {
            fn wants(&self, _: u64, _: u64) -> bool {
                false
            }
            fn reply(&mut self, _: u64, _: u32, _: Outcome<'_>) {}
            fn passed(&mut self, _: u64) {}
        }
        let (shell, mut batch) = (shell(), Vec::new());
        for key in (1000..).take(KEYS_MIN).map(|key| key.to_string().into_bytes()) {
            entry::push_command(&mut batch, 1, UnixMillis(u64::MAX), 0, &[b"SET", &key, &key]);
        }
        let ops = [
            entry::encode_register(1, 1, ""),
            entry::encode_parcel(1, 1, 1, entry::Part::Whole, &batch),
        ];
        let entry = entry::encode_entry(Stamp::default(), ops.iter().map(Vec::as_slice));
        shell
            .borrow_mut()
            .machine
            .apply(1, &entry, &mut LuaSurroundings::new(), &mut Unheard)
            .unwrap();
        shell.borrow().status.set_sole_voter(true);
        shell
    }

    /// Each gets its own answer, in front of that to what came meanwhile, and holds no input buffer until then.
    #[test]
    fn reads_that_are_put_off_keep_their_order() {
        let (shell, context) = (shell_with_keys(), &mut Context::from_waker(Waker::noop()));
        let get = |key: usize| format!("*2\r\n$3\r\nGET\r\n$4\r\n{key}\r\n");
        let mut all: Vec<_> = (1000..1040).map(|key| (key, connect(&shell))).collect();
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
            let shell = shell();
            shell.borrow().status.set_sole_voter(true);
            let (mut one, mut other) = (connect(&shell), connect(&shell));
            assert_eq!(say(&mut other, b"DEL key\r\n"), ":0\r\n");
            if is_in_log {
                shell.borrow().status.set_last_index(1);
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
        let shell = shell();
        shell.borrow().status.set_sole_voter(true);
        let mut one = connect(&shell);
        assert_eq!(say(&mut one, b"SET key value\r\nHELLO 3\r\n"), "");
        assert_eq!(one.0.client.session.borrow().protocol, Protocol::Resp2);
        one.0.client.line.borrow_mut().fill_last(&Reply::Ok);
        assert!(say(&mut one, b"").starts_with("+OK\r\n%7\r\n"));
        assert_eq!(one.0.client.session.borrow().protocol, Protocol::Resp3);
    }

    /// One buffer serves all connections that have run what they read; a half request keeps its own until it is whole, and a
    /// huge one leaves no huge buffer behind.
    #[test]
    fn idle_connections_have_no_input_buffer() {
        let shell = shell();
        let (mut one, mut other) = (connect(&shell), connect(&shell));
        let spare = || shell.borrow().spare_reader.as_ref().map(|reader| reader.input.as_ptr());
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
        let shell = shell.borrow();
        let reader = shell.spare_reader.as_ref().expect("it was passed on");
        assert!(reader.input.capacity() <= 2 * READ_BYTES, "{}", reader.input.capacity());
        assert!(reader.decoder.words_capacity() < 9000);
    }

    /// Writes that come turn after turn share a parcel, but not without end; one that comes alone waits for a single turn.
    #[tokio::test]
    async fn writes_gather_while_more_come() {
        for (writes, turns) in [(1, 1), (3, 3), (100, turns::GATHERING_TURNS_MAX)] {
            let shell = shell();
            let (mut one, _other) = (connect(&shell), connect(&shell));
            let mut gathering = std::pin::pin!(turns::gather(&shell, std::time::Duration::MAX));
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
        let shell = shell();
        shell.borrow().status.set_sole_voter(true);
        let (mut one, _other) = (connect(&shell), connect(&shell));
        say(&mut one, b"CLIENT ID\r\nSET key value\r\n");
        let gathering = std::pin::pin!(turns::gather(&shell, std::time::Duration::MAX));
        assert!(gathering.poll(&mut Context::from_waker(Waker::noop())).is_ready());
    }
}
