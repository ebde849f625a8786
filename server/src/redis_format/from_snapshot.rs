//! Converts a snapshot into an RDB file incrementally. Only one section of the snapshot is in
//! memory at a time. Temporary files hold the pending jobs, and the elements of a large stream or
//! of a large hash with field TTLs (`steadfast_core::rdb::DeferredValue`).

use std::collections::VecDeque;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::Path;

use steadfast_core::rdb::{DeferredValue, expand_payload, frame_of_payload};
use steadfast_core::snapshot::{DumpedKey, DumpedPart, SnapshotDecoder};
use steadfast_core::state::State;
use tempfile::SpooledTempFile;

use super::write::{RdbCompatibility, RdbFileKind, RdbWriter};

/// A temporary file is created once its contents exceed this size.
const BYTES_IN_MEMORY_MAX: usize = 256 << 10;
/// One step ends once its output has reached this size.
const OUTPUT_BYTES: usize = 64 << 10;
/// The RDB type of a value that belongs to a Redis module. Only JSON documents are written with it.
const MODULE_TYPE: u8 = 7;

/// Bytes that are stored now and written to the RDB file later.
#[derive(Debug)]
struct TemporaryFile {
    file: SpooledTempFile,
    length: u64,
}

impl TemporaryFile {
    fn new(dir: Option<&Path>) -> Self {
        let file = dir.map_or_else(
            || SpooledTempFile::new(usize::MAX),
            |dir| SpooledTempFile::new_in(BYTES_IN_MEMORY_MAX, dir),
        );
        Self { file, length: 0 }
    }

    /// Appends `bytes`, and returns their position.
    fn append(&mut self, bytes: &[u8]) -> io::Result<Range<u64>> {
        let start = self.file.seek(SeekFrom::Start(self.length))?;
        self.file.write_all(bytes)?;
        self.length += bytes.len() as u64;
        Ok(start..self.length)
    }

    fn read(&mut self, range: &Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.file.seek(SeekFrom::Start(range.start))?;
        self.file.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn bytes_in_memory(&self) -> u64 {
        if self.file.is_rolled() { 0 } else { self.length }
    }
}

/// Converts a snapshot into an RDB file as its bytes arrive.
#[derive(Debug)]
pub(crate) struct SnapshotConverter {
    snapshot: SnapshotDecoder,
    kind: RdbFileKind,
    compatibility: RdbCompatibility,
    /// `None` until the header is written.
    file: Option<RdbWriter>,
    /// The parts that were decoded and not written yet.
    parts: VecDeque<DumpedKey>,
    jobs: TemporaryFile,
    blocks: TemporaryFile,
    /// The positions of the blocks or jobs that the current value still lacks.
    unwritten: VecDeque<Range<u64>>,
    /// The value whose blocks are being written.
    deferred: Option<Box<DeferredValue>>,
    /// Whether `unwritten` refers to `jobs`.
    is_writing_jobs: bool,
    json: JsonKeys,
    /// See [`ExportOptions::keeps_frames`].
    keeps_frames: bool,
}

/// Counts the JSON keys, and decides whether they are written.
#[derive(Debug, Default)]
struct JsonKeys {
    are_skipped: bool,
    count: u64,
    /// Whether the current value is a JSON document.
    is_current: bool,
}

impl JsonKeys {
    /// Returns whether the next part of the snapshot is left out.
    fn skips(&mut self, dumped: &DumpedKey) -> bool {
        match dumped.part {
            DumpedPart::Whole | DumpedPart::First => {
                self.is_current = dumped.payload.first() == Some(&MODULE_TYPE);
                self.count += u64::from(self.is_current);
            }
            DumpedPart::Next => {}
            _ => self.is_current = false,
        }
        self.is_current && self.are_skipped
    }
}

impl SnapshotConverter {
    /// Creates a converter whose output can be loaded by the servers in `compatibility`. The
    /// temporary files are created in `dir` on demand. If `dir` is `None`, everything is buffered
    /// in memory.
    pub(crate) fn new(
        kind: RdbFileKind,
        compatibility: RdbCompatibility,
        dir: Option<&Path>,
    ) -> Self {
        Self {
            snapshot: SnapshotDecoder::for_dump()
                .with_field_ttl_format(compatibility.field_ttl_format()),
            kind,
            compatibility,
            file: None,
            parts: VecDeque::new(),
            jobs: TemporaryFile::new(dir),
            blocks: TemporaryFile::new(dir),
            unwritten: VecDeque::new(),
            deferred: None,
            is_writing_jobs: false,
            json: JsonKeys::default(),
            keeps_frames: false,
        }
    }

    /// Consumes the next bytes of the snapshot, and writes all resulting RDB bytes to `out`.
    ///
    /// # Errors
    /// See [`Self::decode`] and [`Self::step`].
    pub(crate) fn feed(&mut self, bytes: &[u8], out: &mut impl Write) -> io::Result<()> {
        self.decode(bytes)?;
        let mut buffer = Vec::with_capacity(2 * OUTPUT_BYTES);
        while self.has_output() {
            self.step(&mut buffer)?;
            out.write_all(&buffer)?;
            buffer.clear();
        }
        Ok(())
    }

    /// Consumes the next bytes of the snapshot. [`Self::step`] then produces the RDB bytes.
    ///
    /// # Errors
    /// The snapshot is damaged.
    pub(crate) fn decode(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.snapshot.feed(bytes).map_err(io::Error::other)?;
        self.parts.extend(self.snapshot.dumped());
        Ok(())
    }

    /// Returns whether [`Self::step`] has work to do before more of the snapshot is decoded.
    pub(crate) fn has_output(&self) -> bool {
        !self.parts.is_empty() || self.deferred.is_some() || self.is_writing_jobs
    }

    /// Returns the bytes held for a section that is incomplete, and for want of a temporary file.
    pub(crate) fn buffered_bytes(&self) -> usize {
        let stored = self.jobs.bytes_in_memory() + self.blocks.bytes_in_memory();
        stored as usize + self.snapshot.buffered_bytes()
    }

    /// Appends about 64 KiB of the RDB file to `out`, or less if more must be decoded first.
    ///
    /// # Errors
    /// A temporary file fails, or a value is damaged or needs a newer Redis release.
    pub(crate) fn step(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        let end = out.len() + OUTPUT_BYTES;
        while out.len() < end {
            if self.is_writing_jobs || self.deferred.is_some() {
                let bytes = self.next_stored_bytes()?;
                self.file(out).put(&bytes, out);
            } else if let Some(dumped) = self.parts.pop_front() {
                self.write_part(dumped, out)?;
            } else {
                break;
            }
        }
        Ok(())
    }

    fn write_part(&mut self, mut dumped: DumpedKey, out: &mut Vec<u8>) -> io::Result<()> {
        if self.json.skips(&dumped) {
            return Ok(());
        }
        match dumped.part {
            DumpedPart::Whole | DumpedPart::First => self.write_key(dumped, out)?,
            DumpedPart::Next => self.file(out).put(&dumped.payload, out),
            DumpedPart::Job => _ = self.jobs.append(&dumped.payload)?,
            DumpedPart::Jobs(jobs) => (self.unwritten, self.is_writing_jobs) = (jobs.into(), true),
            DumpedPart::Block => self.unwritten.push_back(self.blocks.append(&dumped.payload)?),
            DumpedPart::Deferred(value) => {
                dumped.part = DumpedPart::First;
                if value.put_header(&mut dumped.payload) {
                    self.write_key(dumped, out)?;
                    self.deferred = Some(value);
                } else {
                    self.unwritten.clear();
                }
                self.blocks.length = 0; // the next value's blocks arrive after these are written
            }
        }
        Ok(())
    }

    /// Returns the RDB bytes of the next job or block of the current value, or those that end it.
    fn next_stored_bytes(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        match (self.unwritten.pop_front(), &mut self.deferred) {
            (Some(job), None) => bytes = self.jobs.read(&job)?,
            (None, None) => self.is_writing_jobs = false,
            (Some(block), Some(value)) => {
                if !value.put_block(&self.blocks.read(&block)?, &mut bytes) {
                    return Err(io::Error::other(
                        "the elements of a large value were corrupted in the temporary file",
                    ));
                }
            }
            (None, Some(value)) => {
                value.put_trailer(&mut bytes);
                self.deferred = None;
            }
        }
        Ok(bytes)
    }

    /// Appends the end of the file to `out`. Returns false and appends nothing if the snapshot is
    /// incomplete.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) -> bool {
        assert!(!self.has_output(), "all keys precede the end of the file");
        let is_complete = self.snapshot.is_complete();
        if is_complete {
            self.file(out).end(out);
        }
        is_complete
    }

    /// Strings are expanded only here, because those of a whole section can have 16 times its size.
    fn write_key(&mut self, mut key: DumpedKey, buffer: &mut Vec<u8>) -> io::Result<()> {
        let frame = frame_of_payload(&key.payload).filter(|_| !self.keeps_frames);
        let was_compressed = frame.is_some();
        if let Some(expanded) = frame.map(expand_payload) {
            key.payload =
                expanded.ok_or_else(|| io::Error::other("a compressed string is damaged"))?;
        }
        let is_written = self.file(buffer).key(&key, was_compressed, buffer);
        is_written
            .then_some(())
            .ok_or_else(|| io::Error::other("a value needs a newer RDB version"))
    }

    fn file(&mut self, out: &mut Vec<u8>) -> &mut RdbWriter {
        let Self { snapshot, kind, compatibility, file, .. } = self;
        file.get_or_insert_with(|| {
            RdbWriter::for_state(snapshot.state(), *kind, *compatibility, out)
        })
    }
}

/// The options of [`export_state`].
#[derive(Debug, Default, Clone, Copy)]
pub struct ExportOptions<'a> {
    /// Whether to leave out JSON keys, which Redis loads only with its JSON module.
    pub skips_json: bool,
    /// Whether compressed strings keep their frames. Only a load of this release can read such a file.
    pub keeps_frames: bool,
    /// The servers that must load the file. By default, these are the most releases of Redis.
    pub compatibility: Option<RdbCompatibility>,
    /// The directory for temporary files. Without one, large values are buffered in memory.
    pub temporary_dir: Option<&'a Path>,
}

/// The numbers of keys that [`export_state`] has handled.
#[derive(Debug, Clone, Copy)]
pub struct ExportedKeys {
    /// The keys in the file.
    pub written: u64,
    /// The JSON keys, whether they were written or left out.
    pub json: u64,
}

/// Writes a whole state as a backup, without temporary files.
///
/// # Errors
/// See [`export_state`].
pub fn write_state(machine: &State, out: &mut dyn Write) -> io::Result<()> {
    export_state(machine, ExportOptions::default(), out, &|_| ()).map(drop)
}

/// Writes a state as a backup. Calls `on_progress` with the number of keys written so far.
///
/// # Errors
/// Writing to `out` or to a temporary file fails, or the state does not match its digest.
pub fn export_state(
    machine: &State,
    options: ExportOptions<'_>,
    mut out: &mut dyn Write,
    on_progress: &dyn Fn(u64),
) -> io::Result<ExportedKeys> {
    let compatibility = options.compatibility.unwrap_or_else(|| RdbCompatibility::of(machine));
    let mut converter =
        SnapshotConverter::new(RdbFileKind::Backup, compatibility, options.temporary_dir);
    converter.json.are_skipped = options.skips_json;
    converter.keeps_frames = options.keeps_frames;
    let keys = |converter: &SnapshotConverter| converter.file.as_ref().map_or(0, |file| file.keys);
    let mut written = Ok(());
    steadfast_core::snapshot::encode(machine, &mut |chunk| {
        if written.is_ok() {
            written = converter.feed(&chunk, &mut out);
            on_progress(keys(&converter));
        }
    });
    written?;
    let mut end = Vec::new();
    if !converter.finish(&mut end) {
        return Err(io::Error::other("the state in memory does not match its digest"));
    }
    out.write_all(&end)?;
    out.flush()?;
    Ok(ExportedKeys { written: keys(&converter), json: converter.json.count })
}
