//! Converts the bytes of a snapshot into an RDB file as they arrive. Memory holds one section of the snapshot at a time. The elements of a
//! larger stream or hash with field deadlines wait in a temporary file (`steadfast_core::rdb::DeferredValue`).

use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::path::Path;

use steadfast_core::rdb::DeferredValue;
use steadfast_core::snapshot::{Dumped, DumpedPart, Restoring};
use tempfile::SpooledTempFile;

use super::write::{FileKind, RdbWriter, Reads};

/// Blocks move from memory to the temporary file above this size.
const BLOCK_BYTES_IN_MEMORY_MAX: usize = 1 << 20;
/// The output of a deferred value is written when it has grown to this size.
const OUTPUT_BYTES: usize = 64 << 10;

/// A conversion in progress.
#[derive(Debug)]
pub(crate) struct Converter {
    snapshot: Restoring,
    kind: FileKind,
    reads: Reads,
    /// `None` until the head is written.
    file: Option<RdbWriter>,
    /// The blocks of the next deferred value, each after its length, and their number.
    blocks: (BufWriter<SpooledTempFile>, u64),
}

impl Converter {
    /// A converter for a snapshot of a state that the Redis releases `reads` can load. The temporary file is created in `dir` when it is
    /// needed. Without a `dir`, its content stays in memory.
    pub(crate) fn new(kind: FileKind, reads: Reads, dir: Option<&Path>) -> Self {
        let blocks = dir.map_or_else(
            || SpooledTempFile::new(usize::MAX),
            |dir| SpooledTempFile::new_in(BLOCK_BYTES_IN_MEMORY_MAX, dir),
        );
        Self {
            snapshot: Restoring::dumping(),
            kind,
            reads,
            file: None,
            blocks: (BufWriter::new(blocks), 0),
        }
    }

    /// Reads the next bytes of the snapshot, and writes the next bytes of the file, if any, to `out`.
    ///
    /// # Errors
    /// Writing fails, or the snapshot is damaged or has a value that `reads` can't load.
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
                    if value.put_head(&mut dumped.payload) {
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

    /// Appends the end of the file to `out`. False, with nothing appended, if the snapshot has not been read to its end.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) -> bool {
        let is_whole = self.snapshot.is_whole();
        if is_whole {
            self.file(out).end(out);
        }
        is_whole
    }

    fn write_key(&mut self, key: &Dumped, buffer: &mut Vec<u8>) -> io::Result<()> {
        let is_written = self.file(buffer).key(key, buffer);
        is_written
            .then_some(())
            .ok_or_else(|| io::Error::other("a value that needs a later version of RDB"))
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
                    "the elements of a large value were not read back as they were written",
                ));
            }
            if bytes.len() >= OUTPUT_BYTES {
                file.put(&std::mem::take(&mut bytes), buffer);
                out.write_all(&std::mem::take(buffer))?;
            }
        }
        value.put_tail(&mut bytes);
        file.put(&bytes, buffer);
        Ok(())
    }

    fn file(&mut self, out: &mut Vec<u8>) -> &mut RdbWriter {
        let Self { snapshot, kind, reads, file, .. } = self;
        file.get_or_insert_with(|| RdbWriter::for_state(snapshot.state(), *kind, *reads, out))
    }
}
