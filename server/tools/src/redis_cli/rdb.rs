//! `--rdb` and `--functions-rdb`: download a server's data as an RDB file.
//!
//! The tool requests an RDB-only `SYNC`. It writes to a temporary file, which it renames once the
//! data is complete and synced.

use std::fs::{self, File};
use std::io::{self, BufRead, Read, Write};
use std::path::{Path, PathBuf};

use steadfast_console::Info;
use steadfast_core::base::error::Code;
use steadfast_core::rdb::FOOTER_BYTES;
use steadfast_server::private_files::{create_private_file, rename_durably};
use steadfast_server::redis_format::{RdbCompatibility, RdbWriter};
use steadfast_server::resp::Frame;
use steadfast_status::ShardsReply;

use super::CliError;
use super::options::Options;
use super::print::print_error;
use super::session::Session;
use crate::client::args::{NodeArgs, password};
use crate::client::{io_error_message, is_no_password_error};
use crate::paths::PathKind;
use crate::progress::print_notice;
use crate::signals::on_stop_signal;

/// The length of the marker that ends a transfer of unknown length.
const END_MARK_BYTES: usize = 40;
/// The file name that selects standard output.
const STANDARD_OUTPUT: &str = "-";

/// The length of an RDB transfer, as announced by the server.
enum TransferLength {
    Bytes(u64),
    /// The transfer ends with this marker.
    Mark(Vec<u8>),
}

/// Runs `--rdb`, and prints the same messages as redis-cli.
pub(super) fn run(session: &mut Session) -> Result<(), CliError> {
    let file = session.options.dump.clone().expect("--rdb sets the file name");
    let (length, shown) = (request(session, &print_error)?, file.display());
    print_error(&match length {
        TransferLength::Bytes(bytes) => {
            format!("SYNC sent to master, writing {bytes} bytes to '{shown}'")
        }
        TransferLength::Mark(_) => format!(
            "SYNC sent to master, writing bytes of bulk transfer until EOF marker to '{shown}'"
        ),
    });
    let bytes = save(&file, |mut out| copy(session.raw()?, &length, &mut out, &file))?;
    print_error(&if matches!(length, TransferLength::Mark(_)) {
        format!("Transfer finished with success after {bytes} bytes")
    } else {
        "Transfer finished with success.".to_owned()
    });
    Ok(())
}

/// Runs `--functions-rdb`, which saves only the function libraries. `FUNCTION DUMP` returns them
/// already encoded for an RDB file.
pub(super) fn dump_functions(session: &mut Session) -> Result<(), CliError> {
    let file = session.options.dump.clone().expect("--functions-rdb sets the file name");
    let payload = match session.call(&["FUNCTION", "DUMP"])? {
        Frame::Bulk(payload) => payload,
        Frame::Error(text) => {
            return Err(CliError::failed(String::from_utf8_lossy(&text).into_owned()));
        }
        other => {
            return Err(CliError::failed(format!("unexpected reply to FUNCTION DUMP: {other:?}")));
        }
    };
    let libraries = payload.len().checked_sub(FOOTER_BYTES).map(|end| &payload[..end]);
    let libraries = libraries.ok_or_else(|| {
        CliError::failed("the reply to FUNCTION DUMP is too short. No file was written")
    })?;
    let mut bytes = Vec::new();
    let mut rdb = RdbWriter::new(RdbCompatibility::Redis70, 0, &mut bytes);
    rdb.libraries(libraries, &mut bytes);
    rdb.end(&mut bytes);
    let count = save(&file, |out| {
        out.write_all(&bytes)
            .map_err(|error| cannot_write(&file, &error))
            .map(|()| bytes.len() as u64)
    })?;
    print_error(&format!("Transfer finished with success after {count} bytes"));
    Ok(())
}

/// A connection over which `steadfast backup` downloads a node's data.
pub(crate) struct Download(Session);

impl Download {
    pub(crate) fn connect(node: &NodeArgs) -> Result<Self, CliError> {
        let mut options = Options::default();
        options.endpoint.host.clone_from(&node.host);
        options.endpoint.port = node.port;
        options.endpoint.tls = node.tls.clone();
        let mut session = Session::new(options);
        session
            .connect()
            .map_err(|error| no_backup(&error.text, "Check the connection options"))?;
        if let Some(password) = password(node.password.as_ref()) {
            let command = [Some("AUTH"), node.user.as_deref(), Some(&password)];
            if let Frame::Error(text) = session
                .call(&command.into_iter().flatten().collect::<Vec<_>>())
                .map_err(unanswered(node))?
                && !is_no_password_error(&text)
            {
                return Err(with_advice(&String::from_utf8_lossy(&text)));
            }
        }
        Ok(Self(session))
    }

    /// Returns the number of keys in all databases, or `None` if the user may not run INFO.
    pub(crate) fn count_keys(&mut self, node: &NodeArgs) -> Result<Option<u64>, CliError> {
        let Frame::Bulk(info) = self.0.call(&["INFO", "keyspace"]).map_err(unanswered(node))?
        else {
            return Ok(None);
        };
        let count = |field: &str| field.strip_prefix("keys=")?.parse::<u64>().ok();
        Ok(Some(String::from_utf8_lossy(&info).split([':', ',']).filter_map(count).sum()))
    }

    /// Returns the name of the node's shard, or `None` if it has none or the user may not run INFO.
    pub(crate) fn shard_name(&mut self, node: &NodeArgs) -> Result<Option<String>, CliError> {
        let info = self.0.call(&["INFO"]).map_err(unanswered(node))?;
        let info = Info::parse(&info.lossy_text());
        let Some(name) = info.get("shard_name") else { return Ok(None) };
        // A group with data has no layout until it becomes the first shard.
        let report = self.0.call(&["INSPECT", "SHARDS"])?;
        let report = report.text().and_then(ShardsReply::from_json);
        Ok(report.is_none_or(|it| it.encoded_layout.is_some()).then(|| name.to_owned()))
    }

    /// Returns the ID of the node's Raft group, or `None` if the user may not run INFO.
    pub(crate) fn cluster_id(&mut self, node: &NodeArgs) -> Result<Option<u128>, CliError> {
        let info = self.0.call(&["INFO", "replication"]).map_err(unanswered(node))?;
        Ok(u128::from_str_radix(Info::parse(&info.lossy_text()).text("master_replid"), 16).ok())
    }

    /// Tells the node that a backup has been verified and stored, for `INFO` and the console.
    pub(crate) fn report_stored(node: &NodeArgs) -> Result<(), CliError> {
        Self::connect(node)?.0.call(&["REPLCONF", "backup-stored", "1"]).map(drop)
    }

    /// Writes the RDB data to `out`, which errors call `file`. Returns its size in bytes.
    pub(crate) fn copy_to(
        &mut self,
        mut out: &mut dyn Write,
        file: &Path,
    ) -> Result<u64, CliError> {
        let length = request(&mut self.0, &|_| ()).map_err(|error| with_advice(&error.text))?;
        copy(self.0.raw()?, &length, &mut out, file)
    }
}

fn with_advice(error: &str) -> CliError {
    // As in redis-cli, an introduction precedes the error of SYNC.
    let code = error.split(' ').find_map(|word| Code::of(word.as_bytes()));
    let advice = if matches!(code, Some(Code::NoAuth | Code::WrongPassword)) {
        "Pass the node's password with -a or in REDIS_PASSWORD, and its user with --user"
    } else {
        "The node must be serving, and the user must be allowed to run REPLCONF and SYNC"
    };
    no_backup(error, advice)
}

/// Explains why the first command of a connection may have received no reply.
fn unanswered(node: &NodeArgs) -> impl Fn(CliError) -> CliError {
    |error| no_backup(&error.text, node.tls.advice())
}

fn no_backup(error: &str, advice: &str) -> CliError {
    CliError::failed(format!("{}. No backup was made. {advice}", error.trim_end_matches('.')))
}

/// Returns whether `file` is standard output, a pipe or a device.
pub(crate) fn is_stream(file: &Path) -> bool {
    file.as_os_str() == STANDARD_OUTPUT || is_special(file)
}

/// Asks for the RDB data, and waits until the transfer begins.
fn request(session: &mut Session, warn: &dyn Fn(&str)) -> Result<TransferLength, CliError> {
    for [option, value] in [["capa", "eof"], ["rdb-only", "1"]] {
        // An old server may reject these options, but still sends its data.
        if let Frame::Error(text) = session.call(&["REPLCONF", option, value])? {
            warn(&format!("REPLCONF {option} error: {}", String::from_utf8_lossy(&text)));
        }
    }
    session.send(&["SYNC"])?;
    read_transfer_header(session.raw()?)
}

/// Writes `file` atomically through a temporary file, or writes to standard output for `-`.
pub(crate) fn save(
    file: &Path,
    write: impl FnOnce(&mut dyn Write) -> Result<u64, CliError>,
) -> Result<u64, CliError> {
    if file.as_os_str() == STANDARD_OUTPUT {
        return write(&mut io::stdout().lock());
    }
    PathKind::Local.check(file).map_err(CliError::failed)?;
    let write_error = |error: io::Error| cannot_write(file, &error);
    if is_special(file) {
        return write(&mut File::options().write(true).open(file).map_err(write_error)?);
    }
    // Replace the target of a symbolic link, not the link.
    let target = fs::canonicalize(file).unwrap_or_else(|_| file.to_owned());
    let mut temp_path = target.clone().into_os_string();
    temp_path.push(".part");
    let part = PathBuf::from(temp_path);
    let unfinished = part.clone();
    let _guard = on_stop_signal(move |signal| {
        if fs::remove_file(&unfinished).is_ok() {
            print_notice("interrupted before the transfer was complete. No file was written");
        }
        signal.exit()
    })
    .map_err(write_error)?;
    let mut out = create_private_file(&part).map_err(write_error)?;
    let written = write(&mut out).and_then(|bytes| {
        let renamed = out.sync_all().and_then(|()| rename_durably(&part, &target));
        renamed.map_err(write_error).map(|()| bytes)
    });
    if written.is_err() {
        let _ = fs::remove_file(&part); // best-effort cleanup
    }
    written
}

/// Returns whether `file` exists and is not a regular file. A device or a pipe must be written in
/// place.
fn is_special(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|metadata| !metadata.is_file())
}

fn cannot_write(file: &Path, error: &io::Error) -> CliError {
    CliError::failed(format!("cannot write {}: {}", file.display(), io_error_message(error)))
}

/// Reads the header of the transfer. Skips the empty lines that the server sends while it prepares
/// the data.
fn read_transfer_header(input: &mut impl BufRead) -> Result<TransferLength, CliError> {
    const LINE_BYTES_MAX: u64 = 64 << 10;
    loop {
        let mut line = Vec::new();
        let read = input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        if read.map_err(|error| CliError::connection_lost(&error))? == 0 {
            return Err(CliError::connection_lost(&io::ErrorKind::UnexpectedEof.into()));
        }
        let line = line.trim_ascii_end();
        let text = String::from_utf8_lossy(line);
        if let Some(mark) = line.strip_prefix(b"$EOF:").filter(|it| it.len() == END_MARK_BYTES) {
            return Ok(TransferLength::Mark(mark.to_vec()));
        }
        if let Some(length) = text.strip_prefix('$').and_then(|text| text.parse().ok()) {
            return Ok(TransferLength::Bytes(length));
        }
        if !line.is_empty() {
            let error = text.trim_prefix('-');
            return Err(CliError::failed(format!("SYNC with master failed: {error}")));
        }
    }
}

/// Copies the RDB data to `out` and returns its size in bytes.
fn copy(
    input: &mut impl Read,
    length: &TransferLength,
    out: &mut impl Write,
    file: &Path,
) -> Result<u64, CliError> {
    let (mut buffer, mut pending, mut written) = (vec![0; 64 << 10], Vec::new(), 0);
    loop {
        let (is_end, reserved) = match length {
            TransferLength::Bytes(bytes) => (written + pending.len() as u64 == *bytes, 0),
            TransferLength::Mark(mark) => (pending.ends_with(mark), END_MARK_BYTES),
        };
        // Hold back the trailing bytes, because they may be part of the marker.
        let writable = pending.len().saturating_sub(reserved);
        let wrote = out.write_all(&pending[..writable]);
        wrote.map_err(|error| cannot_write(file, &error))?;
        written += writable as u64;
        pending.drain(..writable);
        if is_end {
            out.flush().map_err(|error| cannot_write(file, &error))?;
            return Ok(written);
        }
        let wanted = match length {
            TransferLength::Bytes(bytes) => (*bytes - written).min(buffer.len() as u64) as usize,
            TransferLength::Mark(_) => buffer.len(),
        };
        let read =
            input.read(&mut buffer[..wanted]).map_err(|error| CliError::connection_lost(&error))?;
        if read == 0 {
            return Err(CliError::failed(format!(
                "the server closed the connection after {written} bytes, before the transfer was \
                 complete. No file was written. Check the server's log"
            )));
        }
        pending.extend_from_slice(&buffer[..read]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that returns at most the given number of bytes per read.
    struct ChunkedReader<'a>(&'a [u8], usize);

    impl Read for ChunkedReader<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let count = self.1.min(buffer.len()).min(self.0.len());
            let (now, rest) = self.0.split_at(count);
            buffer[..count].copy_from_slice(now);
            self.0 = rest;
            Ok(count)
        }
    }

    /// A partial marker is treated as data, and a truncated transfer is an error.
    #[test]
    fn copy_finds_the_end_for_any_chunk_size() {
        let mark = b"0123456789012345678901234567890123456789".to_vec();
        let state = [b"state 0123456789 ", &mark[..30], b" more"].concat();
        let sent = [&state[..], &mark].concat();
        for (length, sent) in [
            (TransferLength::Mark(mark.clone()), &sent),
            (TransferLength::Bytes(state.len() as u64), &state),
        ] {
            for chunk_size in [1, 7, 39, 40, 41, 1000] {
                let mut out = Vec::new();
                let file = Path::new("dump.rdb");
                let copied = copy(&mut ChunkedReader(sent, chunk_size), &length, &mut out, file);
                assert_eq!(copied.expect("the transfer is complete"), state.len() as u64);
                assert_eq!(out, state);
                let cut = &sent[..sent.len() - 1];
                assert!(
                    copy(&mut ChunkedReader(cut, chunk_size), &length, &mut Vec::new(), file)
                        .is_err()
                );
            }
        }
    }

    #[test]
    fn save_keeps_symbolic_links_and_special_files() {
        let dir = tempfile::tempdir().expect("the temporary directory is writable");
        let [target, link, socket] = ["target", "link", "socket"].map(|it| dir.path().join(it));
        fs::write(&target, "old").expect("the directory is writable");
        std::os::unix::fs::symlink(&target, &link).expect("the directory is writable");
        let _listener = std::os::unix::net::UnixListener::bind(&socket).expect("the path is free");
        let write = |out: &mut dyn Write| {
            out.write_all(b"new").map(|()| 3).map_err(|error| cannot_write(&link, &error))
        };
        assert!(save(&link, write).is_ok() && link.is_symlink());
        assert_eq!(fs::read(&target).expect("the file exists"), b"new");
        assert!(save(&socket, write).is_err() && is_special(&socket));
    }
}
