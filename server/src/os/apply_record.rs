//! Keeps the [`ApplyRecord`] in a memory-mapped file in the data directory. The file is never
//! synced. The kernel preserves its contents when the process is killed, but not when the machine
//! fails.
#![allow(unsafe_code)] // maps a file into memory

use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, ptr};

use rustix::mm::{MapFlags, ProtFlags, mmap};
use steadfast_core::base::xxh3::xxh3_64;
use steadfast_core::entry::cancel::RequestPosition;

use super::platform;
use crate::apply_tracker::ApplyRecord;
use crate::private_files::private_file;

/// The name of the mapped file.
pub(super) const FILE_NAME: &str = "apply-position";
const FILE_BYTES: usize = size_of::<ApplyRecord>();
/// The minimum free disk space required to map the file. On a full copy-on-write file system,
/// writing to the mapping can raise SIGBUS.
const FREE_BYTES_MIN: u64 = 4 << 20;

/// Returns the record of the locked data directory `dir`, with the identity that
/// [`crate::apply_tracker::ApplyTracker::new`] needs. Without a directory, or if the file cannot be
/// mapped, the record is in memory. It lasts until the process ends.
pub fn open_apply_record(dir: Option<&Path>) -> (&'static ApplyRecord, Option<u64>) {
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
    (Box::leak(Box::default()), None)
}

/// Returns the request in which the stopped node of `dir` has died twice in a row, if there is one.
pub fn read_repeated_death(dir: &Path) -> Option<RequestPosition> {
    ApplyRecord::repeated_death(&fs::read(dir.join(FILE_NAME)).ok()?)
}

fn map(dir: &Path, path: &Path) -> io::Result<&'static ApplyRecord> {
    let disk = rustix::fs::statvfs(dir)?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let mut file = private_file().read(true).create(true).truncate(false).open(path)?;
    if file.metadata()?.len() != FILE_BYTES as u64 {
        file.set_len(0)?;
        // Makes Btrfs overwrite the file in place. Other file systems reject the flag.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::ioctl_getflags(&file)
            .and_then(|flags| rustix::fs::ioctl_setflags(&file, flags | rustix::fs::IFlags::NOCOW));
        file.write_all(&[0; FILE_BYTES])?;
    }
    let access = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the kernel chooses an unused, page-aligned address, and the mapping is never removed.
    // The file is long enough, and the directory's lock keeps other nodes from changing it. The
    // record consists of atomic integers, for which any bytes are valid.
    let record = unsafe {
        let address = mmap(ptr::null_mut(), FILE_BYTES, access, MapFlags::SHARED, &file, 0)?;
        &*address.cast::<ApplyRecord>()
    };
    Ok(record)
}

/// Returns a value that changes when the machine restarts or the file is copied.
fn identity(path: &Path) -> Option<u64> {
    let (file, created) = (fs::metadata(path).ok()?, platform::creation_id(path).ok()?);
    let parts = [file.dev().into(), file.ino().into(), created.unwrap_or(0)].map(u128::to_le_bytes);
    Some(xxh3_64(&[&platform::boot_id()?, parts.as_flattened()].concat()))
}
