//! Converts a snapshot into an RDB file incrementally. Only one section of the snapshot is in
//! memory at a time. For a large stream, or a large hash with field TTLs, the elements are buffered
//! in a temporary file (`steadfast_core::rdb::DeferredValue`).

use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::path::Path;

use steadfast_core::machine::StateMachine;
use steadfast_core::rdb::DeferredValue;
use steadfast_core::snapshot::{DumpedKey, DumpedPart, SnapshotDecoder};
use tempfile::SpooledTempFile;

use super::write::{RdbCompatibility, RdbFileKind, RdbWriter};

/// Buffered blocks spill to the temporary file once they exceed this size.
const BLOCK_BYTES_IN_MEMORY_MAX: usize = 1 << 20;
/// The output of a deferred value is flushed whenever it reaches this size.
const OUTPUT_BYTES: usize = 64 << 10;

/// Converts a snapshot into an RDB file as its bytes arrive.
#[derive(Debug)]
pub(crate) struct SnapshotConverter {
    snapshot: SnapshotDecoder,
    kind: RdbFileKind,
    compatibility: RdbCompatibility,
    /// `None` until the header is written.
    file: Option<RdbWriter>,
    /// The length-prefixed blocks of the next deferred value, and their count.
    blocks: (BufWriter<SpooledTempFile>, u64),
}

impl SnapshotConverter {
    /// Creates a converter whose output can be loaded by the Redis releases in `compatibility`. The
    /// temporary file is created in `dir` on demand. If `dir` is `None`, everything is buffered in
    /// memory.
    pub(crate) fn new(
        kind: RdbFileKind,
        compatibility: RdbCompatibility,
        dir: Option<&Path>,
    ) -> Self {
        let blocks = dir.map_or_else(
            || SpooledTempFile::new(usize::MAX),
            |dir| SpooledTempFile::new_in(BLOCK_BYTES_IN_MEMORY_MAX, dir),
        );
        Self {
            snapshot: SnapshotDecoder::for_dump(),
            kind,
            compatibility,
            file: None,
            blocks: (BufWriter::new(blocks), 0),
        }
    }

    /// Consumes the next bytes of the snapshot, and writes any resulting RDB bytes to `out`.
    ///
    /// # Errors
    /// Writing fails, or the snapshot is damaged or has a value that needs a newer Redis release.
    pub(crate) fn feed(&mut self, bytes: &[u8], out: &mut impl Write) -> io::Result<()> {
        self.snapshot.feed(bytes).map_err(io::Error::other)?;
        let mut buffer = Vec::new();
        for mut dumped in self.snapshot.dumped() {
            match dumped.part {
                DumpedPart::Whole | DumpedPart::First => self.write_key(&dumped, &mut buffer)?,
                DumpedPart::Next => self.file(&mut buffer).put(&dumped.payload, &mut buffer),
                DumpedPart::Block => {
                    self.blocks.0.write_all(&(dumped.payload.len() as u64).to_le_bytes())?;
                    self.blocks.0.write_all(&dumped.payload)?;
                    self.blocks.1 += 1;
                }
                DumpedPart::Deferred(mut value) => {
                    self.blocks.0.rewind()?;
                    dumped.part = DumpedPart::First;
                    if value.put_header(&mut dumped.payload) {
                        self.write_key(&dumped, &mut buffer)?;
                        self.write_blocks(&mut value, &mut buffer, out)?;
                    }
                    self.blocks.0.rewind()?;
                    self.blocks.0.get_mut().set_len(0)?;
                    self.blocks.1 = 0;
                }
            }
        }
        out.write_all(&buffer)
    }

    /// Appends the end of the file to `out`. Returns false and appends nothing if the snapshot is
    /// incomplete.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) -> bool {
        let is_complete = self.snapshot.is_complete();
        if is_complete {
            self.file(out).end(out);
        }
        is_complete
    }

    fn write_key(&mut self, key: &DumpedKey, buffer: &mut Vec<u8>) -> io::Result<()> {
        let is_written = self.file(buffer).key(key, buffer);
        is_written
            .then_some(())
            .ok_or_else(|| io::Error::other("a value needs a newer RDB version"))
    }

    fn write_blocks(
        &mut self,
        value: &mut DeferredValue,
        buffer: &mut Vec<u8>,
        out: &mut impl Write,
    ) -> io::Result<()> {
        let file = self.file.as_mut().expect("the key has been written");
        let (mut blocks, mut block, mut bytes) =
            (BufReader::new(self.blocks.0.get_mut()), Vec::new(), Vec::new());
        for _ in 0..self.blocks.1 {
            let mut length = [0; 8];
            blocks.read_exact(&mut length)?;
            block.clear();
            (&mut blocks).take(u64::from_le_bytes(length)).read_to_end(&mut block)?;
            if !value.put_block(&block, &mut bytes) {
                return Err(io::Error::other(
                    "the elements of a large value were corrupted in the temporary file",
                ));
            }
            if bytes.len() >= OUTPUT_BYTES {
                file.put(&std::mem::take(&mut bytes), buffer);
                out.write_all(&std::mem::take(buffer))?;
            }
        }
        value.put_trailer(&mut bytes);
        file.put(&bytes, buffer);
        Ok(())
    }

    fn file(&mut self, out: &mut Vec<u8>) -> &mut RdbWriter {
        let Self { snapshot, kind, compatibility, file, .. } = self;
        file.get_or_insert_with(|| {
            RdbWriter::for_state(snapshot.state(), *kind, *compatibility, out)
        })
    }
}

/// Writes a whole state as a backup. Returns the number of keys, and the oldest Redis release that
/// can load the file.
///
/// # Errors
/// Writing to `out` fails, or the state does not match its digest.
pub fn write_state(
    machine: &StateMachine,
    mut out: &mut dyn Write,
) -> io::Result<(u64, RdbCompatibility)> {
    let compatibility = RdbCompatibility::of(machine);
    let mut converter = SnapshotConverter::new(RdbFileKind::Backup, compatibility, None);
    let mut written = Ok(());
    machine.snapshot(&mut |chunk| {
        if written.is_ok() {
            written = converter.feed(&chunk, &mut out);
        }
    });
    written?;
    let mut end = Vec::new();
    if !converter.finish(&mut end) {
        return Err(io::Error::other("the state in memory does not match its digest"));
    }
    out.write_all(&end)?;
    out.flush()?;
    Ok((converter.file.map_or(0, |file| file.keys), compatibility))
}
