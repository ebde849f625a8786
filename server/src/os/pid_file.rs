//! The PID file, which exists while the node runs.

use std::fs;
use std::path::PathBuf;

/// A guard that removes the PID file when it is dropped.
#[derive(Debug)]
pub struct PidFile(PathBuf);

impl PidFile {
    /// Writes the PID file, unless `path` is empty. As in Redis, a failure is logged and the node
    /// runs without the file.
    pub fn write(path: &str) -> Option<Self> {
        if path.is_empty() {
            return None;
        }
        match fs::write(path, format!("{}\n", std::process::id())) {
            Ok(()) => Some(Self(path.into())),
            Err(error) => {
                tracing::warn!("cannot write the PID file {path}: {error}");
                None
            }
        }
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0); // it may already have been removed
    }
}
