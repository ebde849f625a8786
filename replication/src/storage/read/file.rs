//! Reads files and their envelopes.

use std::io;

use crate::ports::{Disk, File};
use crate::storage::error::{IoContext, StoreError};
use crate::storage::format::envelope::{Format, FormatError, envelope_len};
use crate::storage::format::headers::{SegmentHeader, SnapshotHeader};
use crate::storage::format::meta::StoredMeta;
use crate::storage::format::names::{META_NAME, format_of, original_name, segment_of, snapshot_of};
use crate::storage::format::record::SECTOR_BYTES;

/// An open file and its path.
pub(crate) struct OpenFile {
    pub(crate) file: Box<dyn File>,
    /// For error messages.
    pub(crate) path: String,
}

impl OpenFile {
    pub(crate) fn open(disk: &dyn Disk, name: &str) -> Result<Self, StoreError> {
        let path = disk.describe(name);
        Ok(Self { file: disk.open(name).context(|| format!("read {path}"))?, path })
    }

    /// Returns an error that reports damage in this file.
    pub(crate) fn damaged(&self, offset: u64, reason: impl Into<String>) -> StoreError {
        StoreError::damaged(self.path.clone(), offset, reason)
    }

    pub(crate) fn length(&self) -> Result<u64, StoreError> {
        self.file.len().context(|| format!("stat {}", self.path))
    }

    /// Returns an error unless the file has the length that its header states.
    pub(crate) fn check_length(&self, expected: u64) -> Result<(), StoreError> {
        let length = self.length()?;
        let reason = || format!("file has {length} bytes, expected {expected}");
        if length == expected { Ok(()) } else { Err(self.damaged(length.min(expected), reason())) }
    }

    /// Reads up to `len` bytes at `offset`. If a read fails twice, the data counts as damaged.
    pub(crate) fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, StoreError> {
        let read = self.read_once(offset, len).or_else(|_| self.read_once(offset, len));
        read.map_err(|error| self.damaged(offset, format!("read failed: {error}")))
    }

    fn read_once(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        let mut filled = 0;
        while let Some(rest) = bytes.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            match self.file.read_at(rest, offset + filled as u64)? {
                0 => break,
                read => filled += read,
            }
        }
        bytes.truncate(filled);
        bytes.shrink_to_fit(); // entries keep the whole allocation alive
        Ok(bytes)
    }

    /// Returns the body of the envelope at `offset`, or `None` if there is no intact one.
    ///
    /// # Errors
    /// The file cannot be read, or it has another format.
    pub(crate) fn envelope(
        &self,
        offset: u64,
        format: Format,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let mut bytes = self.read(offset, SECTOR_BYTES as usize)?;
        if let Some(length) = format.claimed_len(&bytes).filter(|length| *length > bytes.len()) {
            bytes = self.read(offset, length)?;
        }
        match format.body(&bytes) {
            Ok(body) => Ok(Some(body.to_vec())),
            Err(FormatError::Damaged) => Ok(None),
            Err(FormatError::OtherFormat(format)) => {
                Err(StoreError::OtherFormat { file: self.path.clone(), format })
            }
        }
    }

    /// Like [`Self::envelope`], for a body that is a protobuf message.
    pub(crate) fn message<M: prost::Message + Default>(
        &self,
        offset: u64,
        format: Format,
    ) -> Result<Option<M>, StoreError> {
        Ok(self.envelope(offset, format)?.and_then(|body| M::decode(&body[..]).ok()))
    }

    /// Returns the header of a segment, or `None` if it is damaged.
    pub(crate) fn segment_header(&self) -> Result<Option<SegmentHeader>, StoreError> {
        Ok(self.envelope(0, Format::SEGMENT)?.as_deref().and_then(SegmentHeader::decode))
    }

    /// Returns the header of a snapshot, or `None` if it is damaged.
    pub(crate) fn snapshot_header(&self) -> Result<Option<SnapshotHeader>, StoreError> {
        Ok(self.envelope(0, Format::SNAPSHOT)?.as_deref().and_then(SnapshotHeader::decode))
    }

    /// Returns the contents of the file `meta`, or `None` if it is damaged.
    pub(crate) fn stored_meta(&self) -> Result<Option<StoredMeta>, StoreError> {
        let Some(body) = self.envelope(0, Format::META)? else { return Ok(None) };
        self.check_length(envelope_len(body.len()) as u64)?;
        Ok(StoredMeta::decode(&body))
    }
}

/// Returns the names of the files in a directory, sorted.
pub(crate) fn list(disk: &dyn Disk) -> Result<Vec<String>, StoreError> {
    let mut names = disk.list().context(|| format!("list {}", disk.describe("")))?;
    names.sort();
    Ok(names)
}

/// Checks that this version can read the files of a data directory. Damaged files are ignored.
///
/// # Errors
/// The directory cannot be listed, or one of its files has another format.
pub fn check_directory_format(disk: &dyn Disk) -> Result<(), StoreError> {
    check_formats(disk, &list(disk)?)
}

/// Fails if any of these files has another format. Call this before the directory is changed or
/// its damage is assessed.
pub(crate) fn check_formats(disk: &dyn Disk, names: &[String]) -> Result<(), StoreError> {
    for (name, format) in names.iter().filter_map(|name| Some((name, format_of(name)?))) {
        let read = OpenFile::open(disk, name).and_then(|file| file.envelope(0, format));
        if let Err(error @ StoreError::OtherFormat { .. }) = read {
            return Err(error);
        }
    }
    Ok(())
}

/// Returns the storage id and the creation time that a segment, a snapshot or `meta` records.
/// Returns `None` for other files, and if the header is damaged or belongs to another file (a
/// misdirected write).
pub(crate) fn read_provenance(
    disk: &dyn Disk,
    name: &str,
) -> Result<Option<(u128, u64)>, StoreError> {
    let (original, open) = (original_name(name), || OpenFile::open(disk, name));
    Ok(if let Some(segment) = segment_of(original) {
        let header = open()?.segment_header()?.filter(|header| header.segment == segment);
        header.map(|header| (header.storage_id, header.created_at))
    } else if let Some(index) = snapshot_of(original) {
        let header = open()?.snapshot_header()?.filter(|header| header.meta.index == index);
        header.map(|header| (header.storage_id, header.created_at))
    } else if name == META_NAME {
        open()?.stored_meta()?.map(|stored| (stored.meta.storage_id, stored.created_at))
    } else {
        None
    })
}

/// Returns a file's creation time in the form that file headers store, or 0 if the file system
/// reports none.
pub(crate) fn creation_time(disk: &dyn Disk, name: &str) -> Result<u64, StoreError> {
    let created_at = disk.creation_id(name).context(|| format!("stat {}", disk.describe(name)))?;
    Ok(created_at.unwrap_or(0) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::memory::MemoryDisk;

    #[test]
    fn read_of_a_short_file_has_no_spare_capacity() {
        let disk = MemoryDisk::with_files([("short".to_owned(), vec![1; 100])].into());
        let bytes = OpenFile::open(&disk, "short").and_then(|it| it.read(0, 4096)).expect("read");
        assert_eq!((bytes.len(), bytes.capacity()), (100, 100));
    }
}
