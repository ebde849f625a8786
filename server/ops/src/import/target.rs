//! The client connection to the target node. Commands are pipelined, with a limit on the bytes in
//! flight. Reads and writes are interleaved so that neither side blocks the other.

use std::collections::VecDeque;
use std::future::pending;
use std::io;
use std::time::Duration;

use steadfast_core::base::error::{Code, ReplyError};
use steadfast_core::base::reply::Reply;
use steadfast_replication::ports::Stream;
use steadfast_server::resp::{encode_command, read_reply};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::time::{Instant, sleep_until};

use super::ImportError;
use super::account::Account;
use super::eviction::Effect;
use super::keys::LoadCommand;
use super::report::{ImportStats, display_key};

/// Maximum total size of the commands in flight. A single command may exceed it.
const IN_FLIGHT_BYTES_MAX: usize = 2 << 20;
/// Number of bytes to buffer before writing.
const OUTPUT_BYTES: usize = 64 << 10;
const INPUT_BYTES: usize = 16 << 10;
/// Errors that abort the import. After any of them, the command either was not applied or has an
/// unknown outcome, so later commands could produce wrong data.
const FATAL_ERRORS: [Code; 12] = [
    Code::Busy,
    Code::ClusterDown,
    Code::Loading,
    Code::Moved,
    Code::NoAuth,
    Code::NoLoad,
    Code::NoPermission,
    Code::NoReplicas,
    Code::OutOfMemory,
    Code::TryAgain,
    Code::Unknown,
    Code::WrongPassword,
];

/// Commands whose first argument is a subcommand.
const CONTAINERS: [&[u8]; 2] = [b"ACL", b"LOAD"];

/// How a reply is handled.
#[derive(Debug)]
enum ReplyHandling {
    /// Only check for an error. Holds the command's name and key for the error message, and
    /// the effects of a replayed request.
    CheckError(String, Vec<Effect>),
    /// Return the reply to the caller.
    Collect,
    /// Count what has happened to the keys of this command.
    CountKeys(LoadCommand),
}

#[derive(Debug)]
struct PendingReply {
    bytes: usize,
    handling: ReplyHandling,
    /// The source stream offset that becomes confirmed when this reply arrives.
    source_offset: u64,
}

/// A pipelined client connection to the node that receives the data.
pub struct Target {
    reader: ReadHalf<Box<dyn Stream>>,
    writer: WriteHalf<Box<dyn Stream>>,
    output: Vec<u8>,
    sent: usize,
    unflushed: bool,
    input: Vec<u8>,
    pending: VecDeque<PendingReply>,
    in_flight_bytes: usize,
    replies: Vec<Reply<'static>>,
    pub(super) account: Account,
    /// How long the node may stay silent while a reply is outstanding, and since when it has been.
    timeout: Option<Duration>,
    silent_since: Instant,
    /// The offset in the source stream up to which all commands have received replies.
    pub confirmed_offset: u64,
}

impl Target {
    pub(super) fn new(stream: Box<dyn Stream>, timeout: Option<Duration>) -> Self {
        let (reader, writer) = split(stream);
        Self {
            reader,
            writer,
            output: Vec::new(),
            sent: 0,
            unflushed: false,
            input: Vec::new(),
            pending: VecDeque::new(),
            in_flight_bytes: 0,
            replies: Vec::new(),
            account: Account::default(),
            timeout,
            silent_since: Instant::now(),
            confirmed_offset: 0,
        }
    }

    /// Returns whether any replies are outstanding.
    pub fn has_pending_replies(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Records that the source stream has been sent up to this offset.
    pub(super) fn record_sent_offset(&mut self, source_offset: u64) {
        match self.pending.back_mut() {
            Some(last) => last.source_offset = source_offset,
            None => self.confirmed_offset = source_offset,
        }
    }

    /// Adds a command to the output, and returns its size.
    fn encode(&mut self, args: &[&[u8]]) -> usize {
        let before = self.output.len();
        encode_command(args, &mut self.output);
        self.output.len() - before
    }

    fn await_reply(&mut self, bytes: usize, handling: ReplyHandling) {
        if self.pending.is_empty() {
            self.silent_since = Instant::now();
        }
        self.in_flight_bytes += bytes;
        let source_offset =
            self.pending.back().map_or(self.confirmed_offset, |last| last.source_offset);
        self.pending.push_back(PendingReply { bytes, handling, source_offset });
    }

    /// Sends a command whose reply is checked only for an error. `effects` are those of the
    /// source's commands that it runs.
    pub(super) async fn send(
        &mut self,
        args: &[&[u8]],
        effects: Vec<Effect>,
        stats: &mut ImportStats,
    ) -> Result<(), ImportError> {
        let named = if CONTAINERS.contains(&args[0]) { 3 } else { 2 };
        let named: Vec<String> = args.iter().take(named).map(|arg| display_key(arg)).collect();
        let bytes = self.encode(args);
        self.await_reply(bytes, ReplyHandling::CheckError(named.join(" "), effects));
        self.limit_output(stats).await
    }

    /// Sends a command that stores keys.
    pub(super) async fn send_keys(
        &mut self,
        command: LoadCommand,
        stats: &mut ImportStats,
    ) -> Result<(), ImportError> {
        let bytes = self.encode(&command.argv()).max(command.decoded_bytes);
        self.await_reply(bytes, ReplyHandling::CountKeys(command));
        self.limit_output(stats).await
    }

    async fn limit_output(&mut self, stats: &mut ImportStats) -> Result<(), ImportError> {
        while self.output.len() - self.sent >= OUTPUT_BYTES
            || self.in_flight_bytes > IN_FLIGHT_BYTES_MAX
        {
            self.advance(stats).await?;
        }
        Ok(())
    }

    /// Sends commands, waits for all outstanding replies, and returns the replies to these
    /// commands.
    pub(super) async fn query(
        &mut self,
        commands: &[Vec<&[u8]>],
        stats: &mut ImportStats,
    ) -> Result<Vec<Reply<'static>>, ImportError> {
        for args in commands {
            let bytes = self.encode(args);
            self.await_reply(bytes, ReplyHandling::Collect);
        }
        self.finish(stats).await?;
        Ok(std::mem::take(&mut self.replies))
    }

    /// Waits for all replies.
    pub(super) async fn finish(&mut self, stats: &mut ImportStats) -> Result<(), ImportError> {
        while self.has_pending_replies() {
            self.advance(stats).await?;
        }
        Ok(())
    }

    /// Performs one read or write, whichever is ready first. This method is cancel safe.
    pub async fn advance(&mut self, stats: &mut ImportStats) -> Result<(), ImportError> {
        let has_output = self.sent < self.output.len();
        let rest = &self.output[self.sent..];
        self.input.reserve(INPUT_BYTES);
        let (timeout, since) = (self.timeout, self.silent_since);
        let timed_out = async {
            let Some(timeout) = timeout else { return pending().await };
            sleep_until(since + timeout).await;
            ImportError::NoReply(timeout)
        };
        tokio::select! {
            biased; // read first, because replies free up capacity
            read = self.reader.read_buf(&mut self.input) => {
                if read.map_err(ImportError::ConnectionLost)? == 0 {
                    return Err(ImportError::ConnectionLost(io::Error::other("closed by the server")));
                }
                self.process_replies(stats)?;
            }
            written = write_or_flush(&mut self.writer, rest), if has_output || self.unflushed => {
                self.sent += written.map_err(ImportError::ConnectionLost)?;
                self.unflushed = has_output;
                if self.sent * 2 >= self.output.len() {
                    self.output.drain(..self.sent);
                    // release the memory used by a very large value
                    self.output.shrink_to(IN_FLIGHT_BYTES_MAX);
                    self.sent = 0;
                }
            }
            error = timed_out => return Err(error),
        }
        self.silent_since = Instant::now();
        Ok(())
    }

    fn process_replies(&mut self, stats: &mut ImportStats) -> Result<(), ImportError> {
        let (mut consumed, mut result) = (0, Ok(()));
        while result.is_ok()
            && let Some((reply, length)) =
                read_reply(&self.input[consumed..]).map_err(|_| ImportError::Protocol)?
        {
            consumed += length;
            if let Reply::Push(message) = &reply {
                result = self.account.count_eviction(message, stats);
                continue;
            }
            let PendingReply { bytes, handling, source_offset } =
                self.pending.pop_front().ok_or(ImportError::Protocol)?;
            self.in_flight_bytes -= bytes;
            self.confirmed_offset = source_offset;
            match handling {
                ReplyHandling::Collect => self.replies.push(reply),
                ReplyHandling::CountKeys(command) => {
                    result = self.account.count_reply(&command, &reply, stats);
                }
                ReplyHandling::CheckError(name, effects) => {
                    // A command such as LSET fails if its key was evicted.
                    result = self.account.follow(effects).and_then(|is_intact| {
                        let error = first_error(&reply).filter(|it| is_intact || is_fatal(it));
                        error.map_or(Ok(()), |error| handle_error(&name, error, stats))
                    });
                }
            }
        }
        self.input.drain(..consumed);
        result
    }
}

/// Writes part of `rest`, or flushes the writer if `rest` is empty.
async fn write_or_flush(writer: &mut (impl AsyncWrite + Unpin), rest: &[u8]) -> io::Result<usize> {
    if rest.is_empty() { writer.flush().await.map(|()| 0) } else { writer.write(rest).await }
}

/// Returns the error in a reply, or the first error in the replies of a transaction.
fn first_error<'r>(reply: &'r Reply<'_>) -> Option<&'r ReplyError> {
    match reply {
        Reply::Error(error) => Some(error),
        Reply::Array(replies) => replies.iter().find_map(first_error),
        _ => None,
    }
}

fn is_fatal(error: &ReplyError) -> bool {
    error.code().is_some_and(|code| FATAL_ERRORS.contains(&code))
}

/// Fails if the import cannot go on after this error, and otherwise counts the command as omitted.
pub(super) fn handle_error(
    name: &str,
    error: &ReplyError,
    stats: &mut ImportStats,
) -> Result<(), ImportError> {
    if is_fatal(error) {
        return Err(ImportError::refused(format!("`{name}`"), error));
    }
    // The error for a disabled command repeats its arguments, which may be password hashes.
    let text = String::from_utf8_lossy(error.text());
    let text = text.split(", with args").next().unwrap_or_default();
    let command = name.split_once(' ').map_or(name, |(command, _)| command);
    stats.record_omitted(format!("{command}, refused with `{text}`"), name);
    Ok(())
}
