//! `--pipe`: sends standard input to the server, and counts the replies. Sending and
//! receiving are interleaved, because the server would stop reading if its replies were not
//! consumed.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use steadfast_server::os::random_seed;
use steadfast_server::resp::{Frame, FrameReader, encode_command};

use super::print::{print_error, write_stdout};
use super::session::Session;
use super::{CliError, input};
use crate::client::{Stream, io_error_message};

/// Sends standard input, followed by an `ECHO` of a random marker that identifies the last reply.
struct PipeStream {
    stream: Stream,
    output: Vec<u8>,
    sent: usize,
    input_done: bool,
    end_marker: String,
    /// The time when data was last received from the server.
    last_received: Instant,
    timeout: Option<Duration>,
}

/// Runs `--pipe`.
pub(super) fn run(session: Session) -> Result<(), CliError> {
    let timeout = u64::try_from(session.options.pipe_timeout).unwrap_or(0);
    let not_connected = || CliError::failed("not connected");
    let stream = session.into_connection().ok_or_else(not_connected)?.into_stream();
    stream.socket().set_nonblocking(true).map_err(|error| CliError::connection_lost(&error))?;
    let end_marker = format!("{:010x}{:010x}", random_seed() >> 24, random_seed() >> 24);
    let pipe = PipeStream {
        stream,
        output: Vec::new(),
        sent: 0,
        input_done: false,
        end_marker: end_marker.clone(),
        last_received: Instant::now(),
        timeout: (timeout > 0).then(|| Duration::from_secs(timeout)),
    };
    let mut reader = FrameReader::new(pipe);
    let (mut errors, mut replies) = (0_u64, 0_u64);
    loop {
        match reader.read() {
            Ok(Frame::Bulk(text)) if text == end_marker.as_bytes() => {
                write_stdout("Last reply received from server.\n")?;
                break;
            }
            Ok(Frame::Error(text)) => {
                print_error(&String::from_utf8_lossy(&text));
                errors += 1;
                replies += 1;
            }
            Ok(_) => replies += 1,
            Err(error) if error.kind() == ErrorKind::TimedOut => {
                print_error(&format!("No replies for {timeout} seconds: exiting."));
                errors += 1;
                break;
            }
            Err(error) => {
                let cause = io_error_message(&error);
                return Err(CliError::failed(format!(
                    "Error reading replies from server: {cause}"
                )));
            }
        }
    }
    write_stdout(format!("errors: {errors}, replies: {replies}\n"))?;
    if errors > 0 { Err(CliError::silent(1)) } else { Ok(()) }
}

impl PipeStream {
    /// Refills the output buffer from standard input. At the end of the input, queues the end
    /// marker.
    fn fill(&mut self) -> io::Result<()> {
        self.output.resize(64 << 10, 0);
        let read = input::read(&mut self.output)?;
        self.output.truncate(read);
        self.sent = 0;
        if read == 0 {
            self.input_done = true;
            self.last_received = Instant::now();
            // The input may have ended in the middle of a line.
            self.output.extend(b"\r\n");
            encode_command(&["ECHO", &self.end_marker], &mut self.output);
            let printed = write_stdout("All data transferred. Waiting for the last reply...\n");
            printed.map_err(|_| ErrorKind::BrokenPipe)?;
        }
        Ok(())
    }

    /// Sends as much as possible without blocking. Returns whether unsent data remains.
    fn send_pending(&mut self) -> io::Result<bool> {
        while let Some(rest) = self.output.get(self.sent..).filter(|rest| !rest.is_empty()) {
            match self.stream.write(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(sent) => self.sent += sent,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(true),
                Err(cause) => return Err(cause),
            }
        }
        match self.stream.flush() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(true),
            flushed => flushed.map(|()| false),
        }
    }

    /// Waits up to a second for the socket or standard input to become ready.
    fn wait(&self, has_unsent: bool) -> io::Result<()> {
        let one_second = Timespec { tv_sec: 1, tv_nsec: 0 };
        let events = if has_unsent { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
        let input = io::stdin();
        let mut fds = vec![PollFd::from_borrowed_fd(self.stream.socket().as_fd(), events)];
        if !has_unsent && !self.input_done {
            fds.push(PollFd::from_borrowed_fd(input.as_fd(), PollFlags::IN));
        }
        match poll(&mut fds, Some(&one_second)) {
            Ok(0)
                if self.input_done
                    && self.timeout.is_some_and(|it| self.last_received.elapsed() > it) =>
            {
                Err(ErrorKind::TimedOut.into())
            }
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

impl Read for PipeStream {
    /// Reads reply data. While waiting for a reply, sends more input.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            // Read before reporting a send error, because the server may have sent an error before
            // it closed the connection.
            let send_result = self.send_pending();
            match self.stream.read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => {
                    self.last_received = Instant::now();
                    return read;
                }
            }
            let has_unsent = send_result?;
            if !has_unsent && !self.input_done && input::is_ready()? {
                self.fill()?;
            } else {
                self.wait(has_unsent)?;
            }
        }
    }
}
