//! `--pipe`: standard input goes to the server as it is, and its answers are counted. It is sent and read at the same time, for a server
//! whose answers nobody takes stops reading.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use steadfast_server::os::draw_entropy;
use steadfast_server::resp::{Frame, FrameReader, encode_command};

use super::Stop;
use super::print::{complain, say};
use super::session::Session;
use crate::client::{Stream, plain};

/// Sends standard input until it ends, and then a word that the server sends back last.
struct Pump {
    stream: Stream,
    output: Vec<u8>,
    sent: usize,
    is_all: bool,
    last_word: String,
    /// When the server was heard last.
    heard: Instant,
    patience: Option<Duration>,
}

/// Runs the mode to its end.
pub(super) fn run(session: Session) -> Result<(), Stop> {
    let patience = u64::try_from(session.options.pipe_timeout).unwrap_or(0);
    let not_there = || Stop::failed("not connected");
    let stream = session.into_link().ok_or_else(not_there)?.into_stream();
    stream.socket().set_nonblocking().map_err(|why| Stop::lost(&why))?;
    let last_word = format!("{:010x}{:010x}", draw_entropy() >> 24, draw_entropy() >> 24);
    let pump = Pump {
        stream,
        output: Vec::new(),
        sent: 0,
        is_all: false,
        last_word: last_word.clone(),
        heard: Instant::now(),
        patience: (patience > 0).then(|| Duration::from_secs(patience)),
    };
    let mut answers = FrameReader::new(pump);
    let (mut errors, mut replies) = (0_u64, 0_u64);
    loop {
        match answers.read() {
            Ok(Frame::Bulk(text)) if text == last_word.as_bytes() => {
                say("Last reply received from server.\n")?;
                break;
            }
            Ok(Frame::Error(text)) => {
                complain(&String::from_utf8_lossy(&text));
                errors += 1;
                replies += 1;
            }
            Ok(_) => replies += 1,
            Err(why) if why.kind() == ErrorKind::TimedOut => {
                complain(&format!("No replies for {patience} seconds: exiting."));
                errors += 1;
                break;
            }
            Err(why) => {
                let why = plain(&why);
                return Err(Stop::failed(format!("Error reading replies from server: {why}")));
            }
        }
    }
    say(format!("errors: {errors}, replies: {replies}\n"))?;
    if errors > 0 { Err(Stop::silent(1)) } else { Ok(()) }
}

impl Pump {
    /// More of standard input; at its end the last word.
    fn fill(&mut self) -> io::Result<()> {
        self.output.resize(64 << 10, 0);
        let read = io::stdin().lock().read(&mut self.output)?;
        self.output.truncate(read);
        self.sent = 0;
        if read == 0 {
            self.is_all = true;
            self.heard = Instant::now();
            // A line end first: what was sent may have ended in the middle of one.
            self.output.extend(b"\r\n");
            encode_command(&["ECHO", &self.last_word], &mut self.output);
            let told = say("All data transferred. Waiting for the last reply...\n");
            told.map_err(|_| ErrorKind::BrokenPipe)?;
        }
        Ok(())
    }

    /// Sends what it can; answers whether something is left.
    fn push(&mut self) -> io::Result<bool> {
        while let Some(rest) = self.output.get(self.sent..).filter(|rest| !rest.is_empty()) {
            match self.stream.write(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(sent) => self.sent += sent,
                Err(why) if why.kind() == ErrorKind::WouldBlock => return Ok(true),
                Err(why) => return Err(why),
            }
        }
        match self.stream.flush() {
            Err(why) if why.kind() == ErrorKind::WouldBlock => Ok(true),
            flushed => flushed.map(|()| false),
        }
    }

    /// Waits until something can be done.
    fn wait(&self, is_left: bool) -> io::Result<()> {
        let a_second = Timespec { tv_sec: 1, tv_nsec: 0 };
        let wanted = if is_left { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
        let input = io::stdin();
        let mut places = vec![PollFd::from_borrowed_fd(self.stream.socket().as_fd(), wanted)];
        if !is_left && !self.is_all {
            places.push(PollFd::from_borrowed_fd(input.as_fd(), PollFlags::IN));
        }
        match poll(&mut places, Some(&a_second)) {
            Ok(0) if self.is_all && self.patience.is_some_and(|it| self.heard.elapsed() > it) => {
                Err(ErrorKind::TimedOut.into())
            }
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(why) => Err(why.into()),
        }
    }
}

/// Whether standard input can be read without waiting.
fn has_input() -> io::Result<bool> {
    let input = io::stdin();
    let mut places = [PollFd::from_borrowed_fd(input.as_fd(), PollFlags::IN)];
    Ok(poll(&mut places, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }))? > 0)
}

impl Read for Pump {
    /// What the server answers; while there is nothing, more is sent.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            // A server that ends the connection may have said why: that is read before it counts that nothing can be sent.
            let pushed = self.push();
            match self.stream.read(buffer) {
                Err(why) if why.kind() == ErrorKind::WouldBlock => {}
                read => {
                    self.heard = Instant::now();
                    return read;
                }
            }
            let is_left = pushed?;
            if !is_left && !self.is_all && has_input()? {
                self.fill()?;
            } else {
                self.wait(is_left)?;
            }
        }
    }
}
