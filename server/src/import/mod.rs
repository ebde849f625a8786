//! Loads Redis data into a node. This happens when a node first starts in a directory with Redis
//! files, and for `steadfast import` and `steadfast restore`. Data is written through a client
//! connection, and the Redis files are never modified.
//!
//! A thread reads the source and sends steps through a `feed`. The `copier` turns them into
//! commands for the `target`, and counts them in a `report`. `first_start` runs an import before a
//! node serves clients, and `conflict` handles Redis files that are found on a later startup.
//! `past` writes the keys of a past state instead of a file.

mod conflict;
pub mod copier;
mod error;
mod expiry;
pub mod feed;
mod first_start;
pub mod metadata;
pub mod past;
pub mod report;
mod target;

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use steadfast_replication::ports::LocalBoxFuture;

pub use conflict::warn_about_dump_in_working_directory;
pub use error::{FirstStartError, ImportError};
pub(crate) use first_start::serve_initial_import;
pub use first_start::{InitialImport, MARKER_FILE, start_in_memory_import, start_initial_import};

use copier::Copier;
use feed::{Feed, ImportStep};

use crate::redis_format::RedisFiles;

/// The interval between progress messages.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Reads the files completely to check that they are valid. Call this before deleting the data that
/// they replace.
pub async fn verify_files(files: &RedisFiles) -> Result<(), ImportError> {
    let files = files.clone();
    for path in &files.paths {
        // A pipe cannot be read twice.
        if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
            return Err(ImportError::NotAFile(path.clone()));
        }
    }
    let mut batches = feed::start(Arc::default(), move |feed| feed::read_files(&files, feed))?;
    while let Some(batch) = batches.recv().await {
        batch.map_err(|error| ImportError::Verification(error.into()))?;
    }
    Ok(())
}

/// Copies the contents of the files to the target and finishes the import.
pub fn copy<'a>(
    copier: &'a mut Copier,
    files: RedisFiles,
    report_progress: &'a dyn Fn(String),
) -> LocalBoxFuture<'a, Result<(), ImportError>> {
    Box::pin(async move {
        let (read, bytes) = (Arc::new(AtomicU64::new(0)), files.bytes());
        let work = move |feed: &mut Feed| feed::read_files(&files, feed);
        let mut batches = feed::start(Arc::clone(&read), work)?;
        let mut last_report = Instant::now();
        while let Some(batch) = batches.recv().await {
            for step in batch? {
                if let ImportStep::Notice(text) = &step {
                    report_progress(text.clone());
                }
                copier.apply_step(step).await?;
            }
            if last_report.elapsed() >= PROGRESS_INTERVAL {
                copier.check_evictions().await?;
                last_report = Instant::now();
                let percent = (read.load(Ordering::Relaxed) * 100).checked_div(bytes);
                let percent =
                    percent.map_or_else(String::new, |it| format!(", {it} % of the input"));
                report_progress(format!("{} so far{percent}", copier.stats));
            }
        }
        copier.finish().await
    })
}
