//! A file that holds the process's id for as long as the node runs.

use std::fs;
use std::path::PathBuf;

/// The file; it goes when this does.
#[derive(Debug)]
pub struct PidFile(PathBuf);

impl PidFile {
    /// Writes it; nothing is written where no name is given. A node runs without it as well, as Redis does: then the log says why.
    pub fn write(path: &str) -> Option<Self> {
        if path.is_empty() {
            return None;
        }
        match fs::write(path, format!("{}\n", std::process::id())) {
            Ok(()) => Some(Self(path.into())),
            Err(error) => {
                tracing::warn!("cannot write the process's id into {path}: {error}");
                None
            }
        }
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0); // somebody else may have
    }
}
