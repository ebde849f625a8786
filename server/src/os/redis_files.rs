//! Runs the thread that reads the source of an import.

use std::fs::{self, File};

use crate::import::ImportError;
use crate::import::feed::{Batches, Feed, FeedError, read_files};
use crate::redis_format::RedisFiles;

/// Runs `work` on a new thread, and returns the batches that it produces. `bytes_total` is the size
/// of the source, or 0 if it is unknown.
///
/// # Errors
/// The thread cannot be started.
pub fn spawn_feed(
    bytes_total: u64,
    work: impl FnOnce(&mut Feed) -> Result<(), FeedError> + Send + 'static,
) -> Result<Batches, ImportError> {
    let (mut feed, batches) = Feed::new(bytes_total);
    let started = std::thread::Builder::new().name("steadfast-read".to_owned()).spawn(move || {
        let result = work(&mut feed);
        feed.finish(result);
    });
    started.map(|_| batches).map_err(ImportError::Thread)
}

/// Starts to read the files.
///
/// # Errors
/// The thread cannot be started.
pub fn read_redis_files(files: RedisFiles) -> Result<Batches, ImportError> {
    spawn_feed(files.bytes(), move |feed| read_files(&files, |path| File::open(path), feed))
}

/// Reads the files completely. Call this before deleting the data that they replace.
///
/// # Errors
/// A file is invalid, or is a pipe, which cannot be read twice.
pub async fn verify_redis_files(files: &RedisFiles) -> Result<(), ImportError> {
    for path in &files.paths {
        if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
            return Err(ImportError::NotAFile(path.clone()));
        }
    }
    let mut batches = read_redis_files(files.clone())?;
    while let Some(batch) = batches.recv().await {
        batch.map_err(|error| ImportError::Verification(error.into()))?;
    }
    Ok(())
}
