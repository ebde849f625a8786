//! Loads Redis data into a node: at the first start in a directory of Redis, and for `steadfast import` and `restore`.
//! Data is written through a client connection, and the files of Redis are never changed.
//!
//! A thread reads the source and sends steps through a `feed`. The `copier` turns them into commands for the `target`, and counts them in a
//! `report`. `first_start` runs an import before a node serves clients, and `conflict` decides about files that a later start finds.

mod conflict;
pub mod copier;
mod error;
mod expiry;
pub mod feed;
mod first_start;
pub mod metadata;
pub mod report;
mod target;

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite};

pub use conflict::warn_of_dump_in_working_directory;
pub use error::{FirstStartError, ImportError};
pub(crate) use first_start::serve_first;
pub use first_start::{Predecessor, UNDER_WAY, predecessor, predecessor_in_memory};

use copier::Copier;
use feed::{Feed, Step};

use crate::redis_format::Files;

/// How often it says how far it is.
pub const REPORTED_EACH: Duration = Duration::from_secs(5);

/// Reads files to their end before anything is deleted for their sake.
pub async fn read_through(files: &Files) -> Result<(), ImportError> {
    let files = files.clone();
    for path in &files.paths {
        // What comes from a pipe comes once.
        if fs::metadata(path).is_ok_and(|facts| !facts.is_file()) {
            return Err(ImportError::NotAFile(path.clone()));
        }
    }
    let mut batches = feed::start(Arc::default(), move |feed| feed::read_files(&files, feed))?;
    while let Some(batch) = batches.recv().await {
        batch.map_err(|error| ImportError::Verification(error.into()))?;
    }
    Ok(())
}

/// Copies files to their end.
pub async fn copy<S: AsyncRead + AsyncWrite>(
    copier: &mut Copier<S>,
    files: Files,
    tell: impl Fn(String),
) -> Result<(), ImportError> {
    let (read, bytes) = (Arc::new(AtomicU64::new(0)), files.bytes());
    let work = move |feed: &mut Feed| feed::read_files(&files, feed);
    let mut batches = feed::start(Arc::clone(&read), work)?;
    let mut reported = Instant::now();
    while let Some(batch) = batches.recv().await {
        for step in batch? {
            if let Step::Note(text) = &step {
                tell(text.clone());
            }
            copier.take(step).await?;
        }
        if reported.elapsed() >= REPORTED_EACH {
            copier.look_at_evictions().await?;
            reported = Instant::now();
            let percent = (read.load(Ordering::Relaxed) * 100).checked_div(bytes);
            let percent =
                percent.map_or_else(String::new, |it| format!(", {it} % of what is to be read"));
            tell(format!("{} so far{percent}", copier.tally));
        }
    }
    copier.finish().await
}
