//! `--rdb`, `--functions-rdb`, and `steadfast backup`: what a server holds, as an RDB file. The server is told that only that is wanted,
//! saves its state, and sends it. The file has its name once all of it is there and on the disk.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, BufRead, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use steadfast_core::rdb::FOOTER_BYTES;
use steadfast_server::private_files::create_private_file;
use steadfast_server::redis_format::{Input, Item, RdbReader, RdbWriter, Reads};
use steadfast_server::resp::Frame;

use super::Stop;
use super::options::Options;
use super::print::{complain, say};
use super::session::Session;
use crate::client::args::{NodeArgs, password};
use crate::client::plain;

/// What ends a file whose length was not known in the beginning.
const END_MARK_BYTES: usize = 40;
/// Stands for standard output in the place of a file's name.
const STANDARD_OUTPUT: &str = "-";

/// Flags of `steadfast backup`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BackupArgs {
    /// The file to write; - is standard output. One that is there is replaced once the new one is whole.
    pub(crate) file: PathBuf,
    /// Whose data.
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

/// How much there is to come.
enum Length {
    Bytes(u64),
    /// Until this comes.
    Mark(Vec<u8>),
}

/// Runs `--rdb` to its end, with redis-cli's words.
pub(super) fn run(session: &mut Session) -> Result<(), Stop> {
    let file = session.options.dump.clone().expect("the option of this mode names the file");
    let (bytes, is_marked) = fetch(session, &file, |length| {
        let shown = file.display();
        match length {
            Length::Bytes(bytes) => {
                complain(&format!("SYNC sent to master, writing {bytes} bytes to '{shown}'"));
            }
            Length::Mark(_) => complain(&format!(
                "SYNC sent to master, writing bytes of bulk transfer until EOF marker to '{shown}'"
            )),
        }
    })?;
    complain(&if is_marked {
        format!("Transfer finished with success after {bytes} bytes")
    } else {
        "Transfer finished with success.".to_owned()
    });
    Ok(())
}

/// `--functions-rdb`: a file with libraries of functions alone. FUNCTION DUMP has them as they stand there.
pub(super) fn functions(session: &mut Session) -> Result<(), Stop> {
    let file = session.options.dump.clone().expect("the option of this mode names the file");
    let payload = match session.call(&["FUNCTION", "DUMP"])? {
        Frame::Bulk(payload) => payload,
        Frame::Error(text) => {
            return Err(Stop::failed(String::from_utf8_lossy(&text).into_owned()));
        }
        other => return Err(Stop::failed(format!("the server answers {other:?}"))),
    };
    let libraries = payload.len().checked_sub(FOOTER_BYTES).map(|end| &payload[..end]);
    let libraries = libraries.ok_or_else(|| {
        Stop::failed("the reply to FUNCTION DUMP is too short. No file was written")
    })?;
    let mut bytes = Vec::new();
    let mut rdb = RdbWriter::new(Reads::Redis70, 0, &mut bytes);
    rdb.libraries(libraries, &mut bytes);
    rdb.end(&mut bytes);
    let count = save(&file, |out| {
        out.write_all(&bytes).map_err(|why| cannot_write(&file, &why)).map(|()| bytes.len() as u64)
    })?;
    complain(&format!("Transfer finished with success after {count} bytes"));
    Ok(())
}

/// `steadfast backup`: the same, and the file is read again.
pub(crate) fn backup(args: &BackupArgs) -> ExitCode {
    let mut options = Options::default();
    options.place.host.clone_from(&args.node.host);
    options.place.port = args.node.port;
    options.place.tls = args.node.tls.clone();
    options.user = args.node.user.clone().map(String::into_bytes);
    options.password = password(args.node.password.as_ref()).map(String::into_bytes);
    let mut session = Session::new(options);
    let done = session.connect().and_then(|()| fetch(&mut session, &args.file, |_| ()));
    let checked = done.and_then(|(bytes, _)| {
        if args.file.as_os_str() == STANDARD_OUTPUT {
            return Ok(());
        }
        let shown = args.file.display();
        let keys = keys_in(&args.file).map_err(|why| {
            Stop::failed(format!(
                "{shown} was written, but can't be read again: {why}. Do not rely on it"
            ))
        })?;
        say(format!("wrote {keys} keys to {shown}, {bytes} bytes\n"))
    });
    match checked {
        Ok(()) => ExitCode::SUCCESS,
        Err(stop) => {
            stop.tell();
            ExitCode::from(stop.code)
        }
    }
}

/// Counts them, and holds the file against its checksum.
fn keys_in(file: &Path) -> Result<u64, Box<dyn Error>> {
    let mut input = Input::new(File::open(file)?, 0);
    let mut reader = RdbReader::new(&mut input)?;
    let mut keys = 0;
    while let Some(item) = reader.next_item()? {
        keys += u64::from(matches!(item, Item::Key(_) | Item::Foreign { .. }));
    }
    Ok(keys)
}

/// Has the server send its state, and writes that; answers how long it is, and whether a mark said where it ends.
fn fetch(
    session: &mut Session,
    file: &Path,
    tell: impl FnOnce(&Length),
) -> Result<(u64, bool), Stop> {
    for [option, value] in [["capa", "eof"], ["rdb-only", "1"]] {
        // An old server may know neither, and sends its state all the same.
        if let Frame::Error(text) = session.call(&["REPLCONF", option, value])? {
            complain(&format!("REPLCONF {option} error: {}", String::from_utf8_lossy(&text)));
        }
    }
    session.send(&["SYNC"])?;
    let input = session.raw()?;
    let length = announced(input)?;
    tell(&length);
    let bytes = save(file, |mut out| copy(input, &length, &mut out, file))?;
    Ok((bytes, matches!(length, Length::Mark(_))))
}

/// Writes a file, which has its name once all of it is there.
fn save(file: &Path, write: impl FnOnce(&mut dyn Write) -> Result<u64, Stop>) -> Result<u64, Stop> {
    if file.as_os_str() == STANDARD_OUTPUT {
        return write(&mut io::stdout().lock());
    }
    let mut part = file.as_os_str().to_owned();
    part.push(".part");
    let part = PathBuf::from(part);
    let unwritten = |why: io::Error| cannot_write(file, &why);
    let mut out = create_private_file(&part).map_err(unwritten)?;
    let written = write(&mut out).and_then(|bytes| {
        let named = out.sync_all().and_then(|()| fs::rename(&part, file));
        named.map_err(unwritten).map(|()| bytes)
    });
    if written.is_err() {
        let _ = fs::remove_file(&part); // it is of no use
    }
    written
}

fn cannot_write(file: &Path, why: &io::Error) -> Stop {
    Stop::failed(format!("cannot write {}: {}", file.display(), plain(why)))
}

/// What the server says before its state. While it prepares that, it sends empty lines.
fn announced(input: &mut impl BufRead) -> Result<Length, Stop> {
    const LINE_BYTES_MAX: u64 = 64 << 10;
    loop {
        let mut line = Vec::new();
        let read = input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        if read.map_err(|why| Stop::lost(&why))? == 0 {
            return Err(Stop::lost(&io::ErrorKind::UnexpectedEof.into()));
        }
        let line = line.trim_ascii_end();
        let text = String::from_utf8_lossy(line);
        if let Some(mark) = line.strip_prefix(b"$EOF:").filter(|it| it.len() == END_MARK_BYTES) {
            return Ok(Length::Mark(mark.to_vec()));
        }
        if let Some(length) = text.strip_prefix('$').and_then(|text| text.parse().ok()) {
            return Ok(Length::Bytes(length));
        }
        if !line.is_empty() {
            let why = text.strip_prefix('-').unwrap_or(&text);
            return Err(Stop::failed(format!("SYNC with master failed: {why}")));
        }
    }
}

/// Copies the state to its end; answers its length.
fn copy(
    input: &mut impl Read,
    length: &Length,
    out: &mut impl Write,
    file: &Path,
) -> Result<u64, Stop> {
    let (mut buffer, mut held, mut written) = (vec![0; 64 << 10], Vec::new(), 0);
    loop {
        let (is_end, kept) = match length {
            Length::Bytes(bytes) => (written + held.len() as u64 == *bytes, 0),
            Length::Mark(mark) => (held.ends_with(mark), END_MARK_BYTES),
        };
        // What may be the mark, or its beginning, is not written yet.
        let certain = held.len().saturating_sub(kept);
        let wrote = out.write_all(&held[..certain]);
        wrote.map_err(|why| cannot_write(file, &why))?;
        written += certain as u64;
        held.drain(..certain);
        if is_end {
            out.flush().map_err(|why| cannot_write(file, &why))?;
            return Ok(written);
        }
        let wanted = match length {
            Length::Bytes(bytes) => (*bytes - written).min(buffer.len() as u64) as usize,
            Length::Mark(_) => buffer.len(),
        };
        let read = input.read(&mut buffer[..wanted]).map_err(|why| Stop::lost(&why))?;
        if read == 0 {
            return Err(Stop::failed(format!(
                "the server ended the connection after {written} bytes, and before the end. No file was written; its log may say why"
            )));
        }
        held.extend_from_slice(&buffer[..read]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hands out one byte at a time, or many.
    struct Pieces<'a>(&'a [u8], usize);

    impl Read for Pieces<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let count = self.1.min(buffer.len()).min(self.0.len());
            let (now, rest) = self.0.split_at(count);
            buffer[..count].copy_from_slice(now);
            self.0 = rest;
            Ok(count)
        }
    }

    /// The end is found however the bytes come; what looks like its beginning is part of the state, and without it there is no file.
    #[test]
    fn the_end_is_found() {
        let mark = b"0123456789012345678901234567890123456789".to_vec();
        let state = [b"state 0123456789 ", &mark[..30], b" more"].concat();
        let sent = [&state[..], &mark].concat();
        for (length, sent) in
            [(Length::Mark(mark.clone()), &sent), (Length::Bytes(state.len() as u64), &state)]
        {
            for at_once in [1, 7, 39, 40, 41, 1000] {
                let mut out = Vec::new();
                let file = Path::new("dump.rdb");
                let copied = copy(&mut Pieces(sent, at_once), &length, &mut out, file);
                assert_eq!(copied.expect("it is whole"), state.len() as u64);
                assert_eq!(out, state);
                let cut = &sent[..sent.len() - 1];
                assert!(copy(&mut Pieces(cut, at_once), &length, &mut Vec::new(), file).is_err());
            }
        }
    }
}
