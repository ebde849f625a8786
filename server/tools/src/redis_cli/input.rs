//! Standard input. A password, commands and a value can follow each other in it, so they share one reader.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::AsFd;
use std::sync::{Mutex, PoisonError};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use steadfast_server::config::input_files::decode;

type Text = BufReader<Box<dyn Read + Send>>;

/// `None` until some of the input is read as text.
static TEXT: Mutex<Option<Text>> = Mutex::new(None);

fn with_text<T>(read: impl FnOnce(&mut Text) -> io::Result<T>) -> io::Result<T> {
    match &mut *TEXT.lock().unwrap_or_else(PoisonError::into_inner) {
        Some(text) => read(text),
        unused => {
            // The buffer of `io::stdin` would hide input from `is_ready`.
            let file = File::from(io::stdin().as_fd().try_clone_to_owned()?);
            read(unused.insert(BufReader::new(Box::new(decode(file)))))
        }
    }
}

/// Returns the next line of text without white space at its end, or `None` at the end of the input.
pub(super) fn read_line() -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let length = with_text(|text| text.read_until(b'\n', &mut line))?;
    line.truncate(line.trim_ascii_end().len());
    Ok((length > 0).then_some(line))
}

/// Reads some text, like [`Read::read`].
pub(super) fn read(buffer: &mut [u8]) -> io::Result<usize> {
    with_text(|text| text.read(buffer))
}

/// Returns whether [`read`] would return without waiting.
pub(super) fn is_ready() -> io::Result<bool> {
    let input = io::stdin();
    let mut fds = [PollFd::from_borrowed_fd(input.as_fd(), PollFlags::IN)];
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    with_text(|text| Ok(!text.buffer().is_empty() || poll(&mut fds, Some(&at_once))? > 0))
}

/// Returns the rest of the input. A value on its own need not be text, so it is not decoded.
pub(super) fn read_value() -> io::Result<Vec<u8>> {
    let mut value = Vec::new();
    match &mut *TEXT.lock().unwrap_or_else(PoisonError::into_inner) {
        Some(text) => text.read_to_end(&mut value)?,
        None => io::stdin().read_to_end(&mut value)?,
    };
    Ok(value)
}
