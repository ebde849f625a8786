//! Defers the removal of obsolete files during a backup. If a file becomes obsolete while a backup
//! is running, it is kept until that backup ends. Other obsolete files are removed immediately.

use std::time::Duration;

use tokio::time::Instant;

/// How often to check whether deferred files can be removed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Obsolete files that have not been removed yet.
pub(in crate::storage) struct ObsoleteFiles {
    /// `(time at which the file became obsolete, name)`, in removal order.
    files: Vec<(Instant, String)>,
    last_check: Instant,
}

impl ObsoleteFiles {
    pub(in crate::storage) fn new() -> Self {
        Self { files: Vec::new(), last_check: Instant::now() }
    }

    /// Returns the time of the next check, or `None` if no file is waiting.
    pub(in crate::storage) fn next_check(&self) -> Option<Instant> {
        (!self.files.is_empty()).then(|| self.last_check + RECHECK_INTERVAL)
    }

    /// Marks files as obsolete.
    pub(in crate::storage) fn add(&mut self, names: Vec<String>) {
        let now = Instant::now();
        let new = names.into_iter().filter(|name| self.files.iter().all(|(_, old)| old != name));
        let new: Vec<_> = new.map(|name| (now, name)).collect();
        self.files.extend(new);
    }

    /// Dequeues and returns the files that can be removed. `read_for` is how long the current
    /// backup, if any, has been running. Files whose names have been reused are dequeued but not
    /// returned.
    pub(in crate::storage) fn take_removable(
        &mut self,
        read_for: Option<Duration>,
        is_needed: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        self.last_check = Instant::now();
        let is_in_backup = |since: &Instant| read_for.is_some_and(|read| read >= since.elapsed());
        let all = std::mem::take(&mut self.files);
        let (kept, removable): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|(since, _)| is_in_backup(since));
        self.files = kept;
        removable.into_iter().map(|(_, name)| name).filter(|name| !is_needed(name)).collect()
    }
}
