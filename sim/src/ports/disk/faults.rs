//! Disk faults: failing operations, lost or misdirected writes, and corruption of data at rest.
//!
//! A fault with `once` or `next` in its name affects only the next matching operation. Errors use
//! Linux error numbers.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::DiskImage;
use super::inode::SECTOR_BYTES;
use crate::base::rng::SimRng;

/// The default capacity of the device.
const DEVICE_BYTES: u64 = 1 << 30;
const BLOCK_BYTES: u64 = 4 << 10;

/// The maximum number of attempts to find an offset in a clean sector.
const MAX_ATTEMPTS: usize = 16;

/// Linux error numbers.
const EIO: i32 = 5;
const EACCES: i32 = 13;
const EMFILE: i32 = 24;
const ENOSPC: i32 = 28;

pub(super) fn io_error() -> io::Error {
    io::Error::from_raw_os_error(EIO)
}

/// The reason why a file cannot be opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenFailure {
    /// EACCES.
    Denied,
    /// EMFILE: the process has too many files open.
    TooManyFiles,
}

impl OpenFailure {
    pub(super) fn error(self) -> io::Error {
        io::Error::from_raw_os_error(if self == Self::Denied { EACCES } else { EMFILE })
    }
}

/// Where a misdirected write lands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Misdirection {
    /// In the same file, shifted by this many bytes.
    By(i64),
    /// At the same offset in the next file by name.
    OtherFile,
}

/// The faults that are currently active on a disk.
#[allow(clippy::struct_excessive_bools)] // the faults are independent
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskFaults {
    /// The additional time that each sync takes.
    pub sync_delay: Duration,
    /// No sync completes while this is set.
    pub hangs: bool,
    /// The next sync fails. The file's pages are marked clean without being durable, so a second
    /// sync reports success.
    pub sync_fails_once: bool,
    /// No file can grow or be created.
    pub full: bool,
    /// The remaining free space. A write that does not fit is partially applied. `None` uses the
    /// default capacity.
    pub free_bytes: Option<u64>,
    /// An overwrite needs a free block, and then frees the old one, as on ZFS.
    pub copies_on_write: bool,
    /// Syncs report success without syncing. This injected bug simulates acknowledging before
    /// fsync.
    pub sync_lies: bool,
    /// The next write fails after this percentage of its bytes has been written.
    pub write_fails_once: Option<u64>,
    /// The next read fails.
    pub read_fails_once: bool,
    /// The next attempt to open or create a file fails.
    pub open_fails_once: Option<OpenFailure>,
    /// The number of upcoming writes that report success without writing anything.
    pub phantom_writes: u64,
    /// The next write reports success but lands at the wrong location.
    pub misdirect_next: Option<Misdirection>,
}

/// A kind of corruption of data at rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskCorruption {
    /// One bit is flipped.
    BitFlip,
    /// One to eight sectors are unreadable until they are rewritten.
    BadSectors,
    /// A sector is zeroed.
    ZeroedSector,
    /// The last file in name order is deleted.
    LastFileDeleted,
}

/// How a disk is restored to an older state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RestoreMode {
    /// From a file copy. The files are new but have the old contents.
    #[default]
    Copied,
    /// From a volume snapshot. Nothing on the disk reveals the rollback.
    RolledBack,
}

/// Selects files in a data directory by name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FileFilter {
    /// All files.
    #[default]
    Any,
    /// Log segments.
    Segments,
    /// Snapshots, including those that are still being written.
    Snapshots,
    /// The node's identity file, including while it is being written.
    Identity,
    /// Files whose name starts with this prefix.
    Named(&'static str),
}

impl FileFilter {
    /// Returns whether the filter matches the file `name`.
    pub fn matches(self, name: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Segments => name.starts_with("log-"),
            Self::Snapshots => name.starts_with("snapshot-"),
            Self::Identity => name.starts_with("meta"),
            Self::Named(prefix) => name.starts_with(prefix),
        }
    }
}

impl DiskImage {
    /// Corrupts durable data at a random offset in one of the matching files. Returns a
    /// description, or `None` if no suitable data was found. The damage is visible immediately, as
    /// if the data were not cached.
    pub fn corrupt(
        &mut self,
        corrupt: DiskCorruption,
        filter: FileFilter,
        rng: &mut SimRng,
    ) -> Option<String> {
        let candidate = |(name, id): (&String, &u64)| {
            let end = self.inodes.get(id).map_or(0, super::Inode::data_end);
            (filter.matches(name) && end > 0).then(|| (name.clone(), *id, end))
        };
        let files: Vec<_> = self.durable_names.iter().filter_map(candidate).collect();
        let at = match corrupt {
            DiskCorruption::LastFileDeleted => files.len().saturating_sub(1),
            _ => rng.below(files.len() as u64) as usize,
        };
        let (name, id, end) = files.into_iter().nth(at)?;
        let inode = self.inodes.get_mut(&id)?;
        let offsets = std::iter::repeat_with(|| rng.below(end as u64) as usize);
        let is_eligible = |offset: &usize| {
            inode.is_at_rest(*offset)
                && (corrupt != DiskCorruption::ZeroedSector || !inode.is_zero(*offset))
        };
        let offset = offsets.take(MAX_ATTEMPTS).find(is_eligible)?;
        let sector = offset / SECTOR_BYTES;
        Some(match corrupt {
            DiskCorruption::BitFlip => {
                let bit = rng.below(8) as u32;
                inode.flip(offset, bit);
                format!("bit {bit} of byte {offset} of {name} is flipped")
            }
            DiskCorruption::BadSectors => {
                let count = rng.between(1, 8) as usize;
                (sector..sector + count).for_each(|sector| inode.mark_bad(sector));
                format!(
                    "{count} sectors of {name} starting at byte {} are unreadable",
                    sector * SECTOR_BYTES
                )
            }
            DiskCorruption::ZeroedSector => {
                let overwritten =
                    inode.overwrite_in_place(&[0; SECTOR_BYTES], sector * SECTOR_BYTES);
                format!("{overwritten} bytes of {name} at {} are zeroed", sector * SECTOR_BYTES)
            }
            DiskCorruption::LastFileDeleted => {
                self.names.remove(&name);
                self.durable_names.remove(&name);
                format!("{name} is deleted")
            }
        })
    }

    /// Returns the free space in bytes.
    pub(super) fn available_bytes(&self) -> u64 {
        match (self.faults.full, self.faults.free_bytes) {
            (true, _) => 0,
            (false, Some(free)) => free,
            (false, None) => DEVICE_BYTES.saturating_sub(self.used_bytes()),
        }
    }

    /// Reserves space for a file to grow to `requested` bytes. Returns the length that fits.
    fn reserve_space(&mut self, id: u64, requested: usize) -> usize {
        let old = self.inode(id).cached.len();
        // Skip the accounting unless space is limited. The files on a healthy disk are few and
        // small.
        if requested <= old || (!self.faults.full && self.faults.free_bytes.is_none()) {
            return requested;
        }
        let taken = self.available_bytes().min((requested - old) as u64);
        self.faults.free_bytes = self.faults.free_bytes.map(|free| free.saturating_sub(taken));
        old + taken as usize
    }

    /// Returns the error of a full disk, and records whether a snapshot has failed.
    pub(super) fn refuse_space(&mut self, is_snapshot: bool) -> io::Error {
        if is_snapshot {
            self.inode_at_failed_snapshot = Some(self.next_inode);
        }
        io::Error::from_raw_os_error(ENOSPC)
    }

    fn refuse_to_grow(&mut self, id: u64) -> io::Error {
        let is_snapshot =
            self.names.iter().any(|(name, it)| *it == id && FileFilter::Snapshots.matches(name));
        self.refuse_space(is_snapshot)
    }

    /// Releases the space of a removed or truncated file.
    pub(super) fn release_space(&mut self, bytes: usize) {
        self.faults.free_bytes = self.faults.free_bytes.map(|free| free + bytes as u64);
    }

    pub(super) fn set_len(&mut self, id: u64, new: usize) -> io::Result<()> {
        let old = self.inode(id).cached.len();
        let fits = self.reserve_space(id, new);
        if fits < new {
            self.release_space(fits - old);
            return Err(self.refuse_to_grow(id));
        }
        self.release_space(old.saturating_sub(new));
        self.inode(id).set_len(new);
        Ok(())
    }

    pub(super) fn read(&mut self, id: u64, buffer: &mut [u8], offset: usize) -> io::Result<usize> {
        if std::mem::take(&mut self.faults.read_fails_once) {
            self.record_error(id, offset, "a read fails");
            return Err(io_error());
        }
        self.inode(id).read(buffer, offset).ok_or_else(io_error)
    }

    pub(super) fn write(&mut self, id: u64, bytes: &[u8], offset: usize) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        if let Some(percent) = self.faults.write_fails_once.take() {
            let arrives = bytes.len() * percent.min(99) as usize / 100;
            let description = format!("a write fails after {arrives} of {} bytes", bytes.len());
            self.record_error(id, offset, &description);
            let arrived = bytes.get(..arrives).unwrap_or_default();
            return self.write(id, arrived, offset).and_then(|()| Err(io_error()));
        }
        if self.faults.copies_on_write && self.available_bytes() < BLOCK_BYTES {
            return Err(self.refuse_to_grow(id));
        }
        let end = offset + bytes.len();
        let fits = self.reserve_space(id, end);
        if fits < end {
            if fits > offset {
                self.inode(id).write(bytes.get(..fits - offset).unwrap_or_default(), offset);
            }
            return Err(self.refuse_to_grow(id));
        }
        if self.faults.phantom_writes > 0 {
            self.faults.phantom_writes -= 1;
            self.record_error(id, offset, &format!("a write of {} bytes is lost", bytes.len()));
            self.extend_to(id, end);
        } else if let Some(misdirection) = self.faults.misdirect_next.take() {
            self.extend_to(id, end);
            self.misdirect(id, bytes, offset, misdirection);
        } else {
            self.inode(id).write(bytes, offset);
        }
        Ok(())
    }

    /// Extends a file to `end`. The length is metadata, so it grows even if the data is lost or
    /// misdirected.
    fn extend_to(&mut self, id: u64, end: usize) {
        let inode = self.inode(id);
        if end > inode.cached.len() {
            inode.set_len(end);
        }
    }

    /// Applies a write at the wrong location. It overwrites existing data but never extends a file.
    fn misdirect(&mut self, id: u64, bytes: &[u8], offset: usize, misdirection: Misdirection) {
        let target = match misdirection {
            Misdirection::By(by) => {
                offset.checked_add_signed(by as isize).map(|target_offset| (id, target_offset))
            }
            Misdirection::OtherFile => {
                let current_name = self.name_of(id);
                let (before, after): (Vec<_>, Vec<_>) =
                    self.names.iter().partition(|(name, _)| **name <= current_name);
                let mut others = after.into_iter().chain(before);
                others.find(|(_, other)| **other != id).map(|(_, other)| (*other, offset))
            }
        };
        let mut text = format!("a write of {} bytes is lost", bytes.len());
        if let Some((other, target_offset)) = target {
            let overwritten = self.inode(other).overwrite_in_place(bytes, target_offset);
            let name = self.name_of(other);
            text = format!(
                "a write of {} bytes lands in {name} at {target_offset} and overwrites \
                 {overwritten} bytes",
                bytes.len()
            );
        }
        self.record_error(id, offset, &text);
    }

    pub(super) fn record_error(&mut self, id: u64, offset: usize, description: &str) {
        let name = self.name_of(id);
        self.errors.push(format!("{name} at {offset}: {description}"));
    }
}
