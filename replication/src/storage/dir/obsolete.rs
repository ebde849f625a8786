//! Files that the log does not need any more, and that somebody may still read: whoever began to copy the directory while they were needed
//! finds them there. Others go at once.

use std::time::Duration;

use tokio::time::Instant;

/// How often it is looked whether they can go.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// See the file's head.
pub(in crate::storage) struct Needless {
    /// Their names, in the order in which they may go, and since when nothing needs them.
    files: Vec<(Instant, String)>,
    last_look: Instant,
}

impl Needless {
    pub(in crate::storage) fn new() -> Self {
        Self { files: Vec::new(), last_look: Instant::now() }
    }

    /// When to look again.
    pub(in crate::storage) fn due(&self) -> Option<Instant> {
        (!self.files.is_empty()).then(|| self.last_look + LOOK_AGAIN)
    }

    /// Nothing needs these from now on.
    pub(in crate::storage) fn add(&mut self, names: Vec<String>) {
        let now = Instant::now();
        let new = names.into_iter().filter(|name| self.files.iter().all(|(_, old)| old != name));
        let new: Vec<_> = new.map(|name| (now, name)).collect();
        self.files.extend(new);
    }

    /// Those that can go, while somebody has been reading the directory for so long. A name that was used again since stays.
    pub(in crate::storage) fn take(
        &mut self,
        read_for: Option<Duration>,
        is_needed: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        self.last_look = Instant::now();
        let is_read = |since: &Instant| read_for.is_some_and(|read| read >= since.elapsed());
        let all = std::mem::take(&mut self.files);
        let (kept, gone): (Vec<_>, Vec<_>) = all.into_iter().partition(|(since, _)| is_read(since));
        self.files = kept;
        gone.into_iter().map(|(_, name)| name).filter(|name| !is_needed(name)).collect()
    }
}
