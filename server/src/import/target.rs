//! The node that is written to, as any client does it: commands one behind the other, a bounded number of bytes ahead of their replies. It
//! reads while it writes, so that neither side waits for the other.

use std::collections::VecDeque;
use std::io;

use steadfast_core::base::reply::Reply;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf, split};

use super::ImportError;
use super::report::Tally;
use crate::resp::{encode_command, read_reply};

/// Bytes of commands that wait for their replies; a single one may be larger.
const UNDERWAY_BYTES_MAX: usize = 4 << 20;
/// Bytes that are gathered before they are written.
const OUTPUT_BYTES: usize = 64 << 10;
const INPUT_BYTES: usize = 16 << 10;
/// Refusals after which nothing that follows would be right: what was refused is missing, and whether it was is not always known.
const FINAL: [&str; 11] = [
    "CLUSTERDOWN",
    "LOADING",
    "MASTERDOWN",
    "MISCONF",
    "NOAUTH",
    "NOPERM",
    "OOM",
    "READONLY",
    "TRYAGAIN",
    "UNKNOWN",
    "WRONGPASS",
];

/// Commands whose second word belongs to their name.
const CONTAINERS: [&[u8]; 2] = [b"ACL", b"CONFIG"];

/// What becomes of a reply.
#[derive(Debug)]
enum Wanted {
    /// Only whether it is an error; the command's name and key, for that case.
    Outcome(String),
    /// All of it.
    Reply,
}

#[derive(Debug)]
struct Owed {
    bytes: usize,
    wanted: Wanted,
    /// Once this is answered, everything up to this place of the source's stream is.
    until: u64,
}

/// A pipelined client connection to the node that receives the data.
pub struct Target<S> {
    reader: ReadHalf<S>,
    writer: WriteHalf<S>,
    output: Vec<u8>,
    sent: usize,
    unflushed: bool,
    input: Vec<u8>,
    owed: VecDeque<Owed>,
    underway: usize,
    answers: Vec<Reply<'static>>,
    /// The place of the source's stream up to which everything is answered.
    pub confirmed: u64,
}

impl<S: AsyncRead + AsyncWrite> Target<S> {
    pub(super) fn new(stream: S) -> Self {
        let (reader, writer) = split(stream);
        Self {
            reader,
            writer,
            output: Vec::new(),
            sent: 0,
            unflushed: false,
            input: Vec::new(),
            owed: VecDeque::new(),
            underway: 0,
            answers: Vec::new(),
            confirmed: 0,
        }
    }

    /// Whether replies are still to come.
    pub fn is_owed(&self) -> bool {
        !self.owed.is_empty()
    }

    /// Everything up to this place of the source's stream has been sent.
    pub(super) fn reached(&mut self, until: u64) {
        match self.owed.back_mut() {
            Some(last) => last.until = until,
            None => self.confirmed = until,
        }
    }

    fn push(&mut self, words: &[&[u8]], wanted: Wanted) {
        let before = self.output.len();
        encode_command(words, &mut self.output);
        let bytes = self.output.len() - before;
        self.underway += bytes;
        let until = self.owed.back().map_or(self.confirmed, |last| last.until);
        self.owed.push_back(Owed { bytes, wanted, until });
    }

    /// Sends a command whose reply says only whether it was done.
    pub(super) async fn send(
        &mut self,
        words: &[&[u8]],
        tally: &mut Tally,
    ) -> Result<(), ImportError> {
        let named = if CONTAINERS.contains(&words[0]) { 3 } else { 2 };
        let named: Vec<String> = words.iter().take(named).map(|word| shortened(word)).collect();
        self.push(words, Wanted::Outcome(named.join(" ")));
        while self.output.len() - self.sent >= OUTPUT_BYTES || self.underway > UNDERWAY_BYTES_MAX {
            self.advance(tally).await?;
        }
        Ok(())
    }

    /// Asks, once everything before it is answered.
    pub(super) async fn ask(
        &mut self,
        questions: &[Vec<&[u8]>],
        tally: &mut Tally,
    ) -> Result<Vec<Reply<'static>>, ImportError> {
        questions.iter().for_each(|words| self.push(words, Wanted::Reply));
        self.finish(tally).await?;
        Ok(std::mem::take(&mut self.answers))
    }

    /// Waits for all replies.
    pub(super) async fn finish(&mut self, tally: &mut Tally) -> Result<(), ImportError> {
        while self.is_owed() {
            self.advance(tally).await?;
        }
        Ok(())
    }

    /// Writes or reads once, whichever can be done first. What is given up in the middle has done nothing.
    pub async fn advance(&mut self, tally: &mut Tally) -> Result<(), ImportError> {
        let has_output = self.sent < self.output.len();
        let rest = &self.output[self.sent..];
        self.input.reserve(INPUT_BYTES);
        tokio::select! {
            biased; // replies make room
            read = self.reader.read_buf(&mut self.input) => {
                if read.map_err(ImportError::ConnectionLost)? == 0 {
                    return Err(ImportError::ConnectionLost(io::Error::other("it closed the connection")));
                }
                self.take_replies(tally)?;
            }
            written = write_or_flush(&mut self.writer, rest), if has_output || self.unflushed => {
                self.sent += written.map_err(ImportError::ConnectionLost)?;
                self.unflushed = has_output;
                if self.sent * 2 >= self.output.len() {
                    self.output.drain(..self.sent);
                    self.output.shrink_to(UNDERWAY_BYTES_MAX); // a huge value leaves no huge buffer behind
                    self.sent = 0;
                }
            }
        }
        Ok(())
    }

    fn take_replies(&mut self, tally: &mut Tally) -> Result<(), ImportError> {
        let mut taken = 0;
        while let Some((reply, length)) =
            read_reply(&self.input[taken..]).map_err(|_| ImportError::Protocol)?
        {
            taken += length;
            let Owed { bytes, wanted, until } =
                self.owed.pop_front().ok_or(ImportError::Protocol)?;
            self.underway -= bytes;
            self.confirmed = until;
            match wanted {
                Wanted::Reply => self.answers.push(reply),
                Wanted::Outcome(name) => {
                    if let Some(error) = error_in(&reply) {
                        judge(&name, error, tally)?;
                    }
                }
            }
        }
        self.input.drain(..taken);
        Ok(())
    }
}

/// Writes some of it; if there is nothing to write, sees to it that what was written leaves.
async fn write_or_flush(writer: &mut (impl AsyncWrite + Unpin), rest: &[u8]) -> io::Result<usize> {
    if rest.is_empty() { writer.flush().await.map(|()| 0) } else { writer.write(rest).await }
}

/// The first error of a reply, or of the commands of a transaction.
fn error_in<'r>(reply: &'r Reply<'_>) -> Option<&'r [u8]> {
    match reply {
        Reply::Error(error) => Some(error.text()),
        Reply::Array(replies) => replies.iter().find_map(error_in),
        _ => None,
    }
}

fn judge(name: &str, error: &[u8], tally: &mut Tally) -> Result<(), ImportError> {
    let text = String::from_utf8_lossy(error);
    if FINAL.iter().any(|word| text.split(' ').next() == Some(word)) {
        return Err(ImportError::Refused {
            command: format!("`{name}`"),
            error: text.into_owned(),
        });
    }
    let command = name.split_once(' ').map_or(name, |(command, _)| command);
    tally.leave_out(format!("{command}, refused with `{text}`"), name);
    Ok(())
}

/// A key as people are shown it.
pub(super) fn shortened(key: &[u8]) -> String {
    const BYTES_MAX: usize = 60;
    let shown = key.get(..BYTES_MAX).unwrap_or(key).escape_ascii().to_string();
    if key.len() > BYTES_MAX { format!("{shown}...") } else { shown }
}
