//! Keeps the [`ApplyRecord`] in a memory-mapped file in the data directory. The kernel preserves its
//! contents when the process is killed. If the machine or the volume fails, only a sync does.
#![allow(unsafe_code)] // maps a file into memory

use std::io::{self, Write};
use std::ops::Deref;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;
use std::{fs, ptr};

use rustix::mm::{MapFlags, MsyncFlags, ProtFlags, mmap, mmap_anonymous, msync};
use steadfast_core::base::xxh3::xxh3_64;

use super::platform;
use crate::apply_tracker::{ApplyRecord, RecordFile};
use crate::private_files::private_file;

/// The name of the mapped file.
pub(super) const FILE_NAME: &str = "apply-position";
const FILE_BYTES: usize = size_of::<ApplyRecord>();
/// The minimum free disk space required to map the file. On a full copy-on-write file system,
/// the sync at startup could fail.
const FREE_BYTES_MIN: u64 = 4 << 20;

/// The address of the mapping and its file. Unset if the record is only in memory.
static MAPPING: OnceLock<(usize, fs::File)> = OnceLock::new();
static IS_INTACT: OnceLock<bool> = OnceLock::new();

/// The apply record of this process.
pub struct MappedRecord {
    record: &'static ApplyRecord,
    mount_id: Option<u64>,
}

impl MappedRecord {
    /// Returns the record for other threads.
    pub const fn shared(&self) -> &'static ApplyRecord {
        self.record
    }
}

impl Deref for MappedRecord {
    type Target = ApplyRecord;

    #[inline]
    fn deref(&self) -> &ApplyRecord {
        self.record
    }
}

impl RecordFile for MappedRecord {
    fn mount_id(&self) -> Option<u64> {
        // A page that could not be written back may be outdated, and only the first sync reports that.
        let is_intact = || MAPPING.get().is_some_and(|(_, file)| file.sync_data().is_ok());
        self.mount_id.filter(|_| *IS_INTACT.get_or_init(is_intact))
    }

    fn sync(&self) {
        let Some((_, file)) = MAPPING.get() else { return };
        let address = ptr::from_ref(self.record).cast_mut().cast();
        // Linux needs only the second step. On macOS, only that step flushes the disk's cache.
        let flags = if cfg!(target_os = "linux") { MsyncFlags::ASYNC } else { MsyncFlags::SYNC };
        // SAFETY: this is the range of the mapping, and the call does not change its contents.
        let written = unsafe { msync(address, FILE_BYTES, flags) };
        if let Err(error) = written.map_err(io::Error::from).and_then(|()| file.sync_data()) {
            tracing::error!(
                "cannot sync the file {FILE_NAME}: {error}. The node stops, and no acknowledged write \
                 is lost. Check the disk, and start the node again"
            );
            super::logging::flush();
            std::process::exit(1);
        }
    }
}

/// Returns the record of the locked data directory `dir`, with the identity that
/// [`crate::apply_tracker::ApplyTracker::new`] needs. Without a directory, or if the file cannot be
/// mapped, the record is in memory. It lasts until the process ends. Call this once.
pub fn open_apply_record(dir: Option<&Path>) -> (MappedRecord, Option<u64>) {
    if let Some(dir) = dir {
        let path = dir.join(FILE_NAME);
        match map(dir, &path) {
            Ok(record) => return (record, identity(&path)),
            Err(error) => tracing::warn!(
                "cannot use {}: {error}. The node starts anyway, but if a request kills it, it \
                 cannot recover by itself.",
                path.display()
            ),
        }
    }
    (MappedRecord { record: Box::leak(Box::default()), mount_id: None }, None)
}

fn map(dir: &Path, path: &Path) -> io::Result<MappedRecord> {
    let disk = rustix::fs::statvfs(dir)?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let mut file = private_file().read(true).create(true).truncate(false).open(path)?;
    if file.metadata()?.len() != FILE_BYTES as u64 {
        // The record of an earlier release has fewer words.
        let mut bytes = fs::read(path)?;
        bytes.resize(FILE_BYTES, 0);
        file.set_len(0)?;
        platform::disable_copy_on_write(&file);
        file.write_all(&bytes)?;
    }
    let access = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the kernel chooses an unused, page-aligned address, and the mapping is never removed.
    // The file is long enough, and the directory's lock keeps other nodes from changing it. The
    // record consists of atomic integers, for which any bytes are valid.
    let record = unsafe {
        let address = mmap(ptr::null_mut(), FILE_BYTES, access, MapFlags::SHARED, &file, 0)?;
        &*address.cast::<ApplyRecord>()
    };
    let mount_id = platform::mount_id(path);
    MAPPING.get_or_init(|| (ptr::from_ref(record).expose_provenance(), file));
    Ok(MappedRecord { record, mount_id })
}

/// Handles a SIGBUS at `address`, which a full Btrfs or a truncated file causes. If the address is in the
/// record, moves the record into ordinary memory and returns true. Makes only system calls.
pub(super) fn detach_after_fault(address: usize) -> bool {
    let is_inside = |(start, _): &&(usize, _)| address.wrapping_sub(*start) < FILE_BYTES;
    let Some((start, file)) = MAPPING.get().filter(is_inside) else { return false };
    // The file may have a mark, which this process could no longer remove.
    if file.set_len(0).and_then(|()| file.sync_all()).is_err() {
        return false;
    }
    let (start, flags) =
        (ptr::with_exposed_provenance_mut(*start), MapFlags::PRIVATE | MapFlags::FIXED);
    // SAFETY: this replaces only the record's mapping, and zeroes are a valid record.
    unsafe { mmap_anonymous(start, FILE_BYTES, ProtFlags::READ | ProtFlags::WRITE, flags) }.is_ok()
}

/// Returns a value that changes when the machine restarts or the file is copied.
fn identity(path: &Path) -> Option<u64> {
    let (file, created) = (fs::metadata(path).ok()?, platform::creation_id(path).ok()?);
    let parts = [file.dev().into(), file.ino().into(), created.unwrap_or(0)].map(u128::to_le_bytes);
    Some(xxh3_64(&[&platform::boot_id()?, parts.as_flattened()].concat()))
}
