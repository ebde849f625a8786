//! Reserves a little disk space for the next startup. To serve reads on a full disk, a node must
//! still be able to save its metadata, and to begin a segment that it has preallocated.
//!
//! The file `reserve` only occupies space. When there is no space for the metadata, the file is
//! shrunk in small steps and refilled afterwards. Releasing it all at once would be unsafe: if
//! startup were then interrupted, another process could take the space before the next attempt. At
//! last the empty file is removed, because the disk may lack inodes instead of blocks.

use std::io;
use std::ops::RangeInclusive;

use steadfast_base::coverage::{self, Mark};

use super::files::remove_if_exists;
use crate::ports::{Disk, File};
use crate::storage::error::{IoContext, StoreError, is_no_space};

const NAME: &str = "reserve";
/// The limits of the reserve's size. XFS needs hundreds of kilobytes free to create even an empty file.
const BYTES: RangeInclusive<u64> = 64 << 10..=4 << 20;
/// One step releases this fraction of the reserve, rounded up to whole chunks.
const STEP_DIVISOR: u64 = 16;
const EXTENTS: u64 = 32;
/// The unit in which the reserve grows and shrinks. On a nearly full disk, a partial reserve is
/// still useful.
static ZERO_CHUNK: [u8; 4 << 10] = [0; 4 << 10];

/// Returns the part of the reserve that appends leave for the next startup.
pub(crate) fn startup_bytes(segment_bytes: u64) -> u64 {
    segment_bytes.clamp(*BYTES.start(), *BYTES.end()) / 4
}

/// Fills the reserve as far as free space allows. This is best effort: the reserve is needed only
/// to start on a full disk. Within limits, it is as large as a segment.
pub(crate) async fn refill_reserve(disk: &dyn Disk, segment_bytes: u64) -> Result<(), StoreError> {
    let operation = || format!("reserve space in {}", disk.describe(NAME));
    let Ok(mut file) = disk.open(NAME).or_else(|_| disk.create(NAME)) else { return Ok(()) };
    let before = file.len().context(operation)?;
    let bytes = segment_bytes.clamp(*BYTES.start(), *BYTES.end());
    // Btrfs frees only whole extents, and each allocation makes one.
    let (mut reserved, step) = (before, bytes / EXTENTS);
    while reserved + step <= bytes && file.allocate(reserved + step).is_ok() {
        reserved += step;
    }
    while reserved < bytes && file.write_at(&ZERO_CHUNK, reserved).is_ok() {
        reserved += ZERO_CHUNK.len() as u64;
    }
    if reserved == before {
        return Ok(());
    }
    if let Err(error) = file.sync().await {
        // This can happen if a quota is enforced only at sync time. Nothing depends on the
        // contents, so the file can be removed.
        tracing::warn!(
            "failed to reserve space for starting on a full disk (the node may be unable to \
             restart if the disk fills up): {error}"
        );
        return remove_if_exists(disk, NAME);
    }
    disk.sync_directory().await.context(operation).map_err(StoreError::into_fatal)
}

/// Runs `attempt`. Each time it fails for lack of space, releases a part of the reserve and
/// retries.
pub(crate) async fn retry_with_reserve<T>(
    disk: &dyn Disk,
    attempt: impl AsyncFn() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    loop {
        match attempt().await {
            Err(error) if error.is_no_space() && shrink(disk, 0)? => {
                coverage::reached(Mark::ReserveReleased);
            }
            Err(error) if error.is_no_space() && disk.remove(NAME).is_ok() => {}
            done => return done,
        }
    }
}

/// Renames a file. On XFS, any new name needs free space.
pub(crate) async fn rename_with_reserve(
    disk: &dyn Disk,
    from: &str,
    to: &str,
) -> Result<(), StoreError> {
    let operation = || format!("rename {}", disk.describe(from));
    retry_with_reserve(disk, async || disk.rename(from, to).context(operation)).await
}

/// Overwrites a part of a file. A copy-on-write file system needs free space for that. About
/// `kept_bytes` of the reserve stay.
pub(crate) fn overwrite_with_reserve(
    disk: &dyn Disk,
    file: &mut dyn File,
    bytes: &[u8],
    offset: u64,
    kept_bytes: u64,
) -> io::Result<()> {
    write_with_reserve(disk, kept_bytes, || file.write_at(bytes, offset))
}

/// Like [`overwrite_with_reserve`], for any write that can be repeated.
pub(crate) fn write_with_reserve(
    disk: &dyn Disk,
    kept_bytes: u64,
    mut write: impl FnMut() -> io::Result<()>,
) -> io::Result<()> {
    loop {
        match write() {
            Err(error) if is_no_space(&error) && shrink(disk, kept_bytes).unwrap_or(false) => {
                coverage::reached(Mark::ReserveReleased);
            }
            done => return done,
        }
    }
}

/// Releases a part of the reserve. Returns `false` if it has only `kept_bytes` left.
fn shrink(disk: &dyn Disk, kept_bytes: u64) -> Result<bool, StoreError> {
    let operation = || format!("release space in {}", disk.describe(NAME));
    let Ok(mut file) = disk.open(NAME) else { return Ok(false) };
    let before = file.len().context(operation)?;
    if before <= kept_bytes {
        return Ok(false);
    }
    let after = before
        .saturating_sub((before / STEP_DIVISOR).max(1).next_multiple_of(ZERO_CHUNK.len() as u64));
    file.set_len(after).context(operation)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::memory::MemoryDisk;

    fn used(disk: &MemoryDisk) -> u64 {
        disk.files().values().map(|bytes| bytes.len() as u64).sum()
    }

    /// If startup is interrupted before the reserve is refilled, most of the reserve remains, even
    /// if another process takes the released space. Once the reserve is empty, the disk's error is
    /// returned.
    #[tokio::test]
    async fn reserve_is_released_one_chunk_at_a_time() {
        let disk = MemoryDisk::default();
        refill_reserve(&disk, 0).await.expect("fill reserve");
        let attempt = async || {
            let operation = || "start".to_owned();
            let mut file = disk.create("part").context(operation)?;
            file.write_at(&[7; 100], 0).context(operation)
        };
        for starts in 1..=BYTES.start() / ZERO_CHUNK.len() as u64 {
            disk.set_capacity(Some(used(&disk)));
            retry_with_reserve(&disk, attempt).await.expect("reserve should provide space");
            assert_eq!(disk.files()["part"].len(), 100);
            disk.remove("part").expect("remove file");
            let left = disk.files()[NAME].len() as u64;
            assert_eq!(left, BYTES.start() - starts * ZERO_CHUNK.len() as u64);
        }
        disk.set_capacity(Some(used(&disk)));
        let error =
            retry_with_reserve(&disk, attempt).await.expect_err("reserve should be exhausted");
        assert!(error.is_no_space(), "{error}");
    }
}
