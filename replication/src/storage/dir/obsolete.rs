//! Defers the removal of obsolete files during a backup. If a file becomes obsolete while another
//! process reads the directory, it is kept until that process has finished, within limits on size
//! and time. Other obsolete files are removed immediately.
//!
//! A segment that is removed under a reader is replaced by a *placeholder*. A copy that lacks its
//! last segments looks complete, but a copy with their placeholders does not. A placeholder holds
//! only its own creation time (u64), which tells it from a copied one (`backup/file_set.rs`).

use std::time::Duration;

use tokio::time::Instant;

use crate::ports::Disk;
use crate::storage::format::names::segment_of;
use crate::storage::read::file::{OpenFile, creation_time};

/// How often to check whether deferred files can be removed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the removal of a file is deferred at most.
pub(super) const DEFERRAL_MAX: Duration = Duration::from_secs(3600);
/// The maximum number of placeholders. The oldest are removed first.
const PLACEHOLDERS_MAX: usize = 4096;
const PLACEHOLDER_BYTES: u64 = 8;

/// Returns whether `name` is the placeholder of a removed segment.
pub(crate) fn is_placeholder(disk: &dyn Disk, name: &str) -> bool {
    segment_of(name).is_some()
        && disk.open(name).and_then(|file| file.len()).is_ok_and(|it| it <= PLACEHOLDER_BYTES)
}

/// Returns whether `name` is a placeholder that was created in this directory, and not copied.
pub(crate) fn is_local_placeholder(disk: &dyn Disk, name: &str) -> bool {
    is_placeholder(disk, name)
        && creation_time(disk, name).is_ok_and(|time| {
            let recorded =
                OpenFile::open(disk, name).and_then(|it| it.read(0, PLACEHOLDER_BYTES as usize));
            time != 0 && recorded.is_ok_and(|bytes| bytes == time.to_le_bytes())
        })
}

/// Creates the placeholder of a segment that has just been removed or renamed. Logs a failure.
pub(crate) fn create_placeholder(disk: &dyn Disk, name: &str) {
    match disk.create(name) {
        // On a full disk the file stays empty, and is then treated like a copied one.
        Ok(mut file) => _ = file.write_at(&creation_time(disk, name).unwrap_or(0).to_le_bytes(), 0),
        Err(error) => tracing::warn!(
            "removed {} while another process was reading the directory, and cannot mark it as \
             removed: {error}. A copy that is being made now may be incomplete",
            disk.describe(name)
        ),
    }
}

#[derive(Debug)]
struct ObsoleteFile {
    name: String,
    /// When the file became obsolete.
    since: Instant,
    /// The size of the file, or `None` for a placeholder.
    bytes: Option<u64>,
    /// Whether the latest compaction made the file obsolete. Such a file is exempt from the limit
    /// on size, so that a backup of a large node always has time to finish.
    is_latest: bool,
}

/// Files to remove or to move to the history.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Removal {
    pub(crate) names: Vec<String>,
    /// The segments among `names` that a reader may still want, and that need a placeholder.
    pub(crate) placeholders: Vec<String>,
}

/// Obsolete files that have not been removed yet.
pub(crate) struct ObsoleteFiles {
    /// Oldest first.
    files: Vec<ObsoleteFile>,
    last_check: Instant,
}

impl ObsoleteFiles {
    /// Starts with the placeholders in the directory, because a copy may outlast a restart.
    pub(crate) fn new(disk: &dyn Disk) -> Self {
        let (since, mut names) = (Instant::now(), disk.list().unwrap_or_default());
        names.retain(|name| is_placeholder(disk, name));
        names.sort();
        let placeholder = |name| ObsoleteFile { name, since, bytes: None, is_latest: false };
        Self { files: names.into_iter().map(placeholder).collect(), last_check: since }
    }

    /// Returns the time of the next check, or `None` if no file is waiting.
    pub(crate) fn next_check(&self) -> Option<Instant> {
        (!self.files.is_empty()).then(|| self.last_check + RECHECK_INTERVAL)
    }

    /// Marks files as obsolete. `is_compaction` is true if the log has used them until now.
    pub(crate) fn add(&mut self, disk: &dyn Disk, mut names: Vec<String>, is_compaction: bool) {
        names.retain(|name| self.files.iter().all(|file| file.name != *name));
        if is_compaction && !names.is_empty() {
            self.files.iter_mut().for_each(|file| file.is_latest = false);
        }
        let since = Instant::now();
        self.files.extend(names.into_iter().map(|name| {
            let bytes = Some(disk.open(&name).and_then(|file| file.len()).unwrap_or(0));
            ObsoleteFile { name, since, bytes, is_latest: is_compaction }
        }));
    }

    /// Dequeues and returns the files that can be removed.
    ///
    /// `read_for` is how long the current reader, if any, has been reading. The files that are kept
    /// for it may use `bytes_max`, or nothing at all if that is `None`. Files in the history do not
    /// count, because they are only waiting to be renamed.
    pub(crate) fn take_removable(
        &mut self,
        read_for: Option<Duration>,
        bytes_max: Option<u64>,
        is_history: impl Fn(&str) -> bool,
    ) -> Removal {
        self.last_check = Instant::now();
        let (mut removal, mut bytes, mut placeholders) = (Removal::default(), 0, 0);
        let mut kept = Vec::new();
        for mut file in std::mem::take(&mut self.files).into_iter().rev() {
            let age = file.since.elapsed();
            let is_wanted = read_for.is_some_and(|read| read >= age);
            let is_kept = match (file.bytes, bytes_max) {
                _ if !is_wanted => false,
                (None, _) => {
                    placeholders += 1;
                    placeholders <= PLACEHOLDERS_MAX
                }
                (Some(_), _) if is_history(&file.name) => true,
                (Some(_), None) => false,
                (Some(size), Some(bytes_max)) => {
                    bytes += size;
                    age < DEFERRAL_MAX && (bytes <= bytes_max || file.is_latest)
                }
            };
            if !is_kept {
                removal.names.push(file.name.clone());
            }
            let needs_placeholder = !is_kept
                && is_wanted
                && segment_of(&file.name).is_some()
                && file.bytes.take().is_some();
            removal.placeholders.extend(needs_placeholder.then(|| file.name.clone()));
            kept.extend((is_kept || needs_placeholder).then_some(file));
        }
        kept.reverse();
        self.files = kept;
        removal.names.reverse();
        removal
    }

    /// Forgets the files for which `is_in_use` is true, because their names have been reused.
    pub(crate) fn forget(&mut self, is_in_use: impl Fn(&str) -> bool) {
        self.files.retain(|file| !is_in_use(&file.name));
    }
}
