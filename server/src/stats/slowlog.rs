//! SLOWLOG: the most recent slow commands and their arguments.

use std::collections::VecDeque;
use std::time::Duration;

use crate::config::StatsSettings;

/// The maximum length of the client name in an entry. Longer names are truncated.
const NAME_BYTES_MAX: usize = 1024;

/// An entry of the slow log.
#[derive(Debug, Clone)]
pub(crate) struct SlowCommand {
    /// A sequence number that starts at 0.
    pub(crate) id: u64,
    /// When the command finished, in seconds since the Unix epoch.
    pub(crate) second: u64,
    /// The command's duration.
    pub(crate) took: Duration,
    /// The arguments, shortened and with secrets redacted.
    pub(crate) args: Vec<Vec<u8>>,
    /// The client's address.
    pub(crate) client: String,
    /// The client's name.
    pub(crate) name: Vec<u8>,
}

/// The entries of SLOWLOG.
#[derive(Debug, Default)]
pub(crate) struct Slowlog {
    /// Newest first.
    entries: VecDeque<SlowCommand>,
    next_id: u64,
    max_len: usize,
    /// Commands that take at least this long are logged. `None` disables the slow log.
    pub(super) slower_than: Option<Duration>,
}

impl Slowlog {
    pub(super) fn configure(&mut self, settings: &StatsSettings) {
        self.slower_than = settings.slowlog_threshold();
        self.max_len = settings.slowlog_max_len;
        self.entries.truncate(self.max_len);
    }

    pub(super) fn is_slow(&self, took: Duration) -> bool {
        self.slower_than.is_some_and(|threshold| took >= threshold)
    }

    pub(super) fn add(
        &mut self,
        second: u64,
        took: Duration,
        args: Vec<Vec<u8>>,
        client: String,
        name: &[u8],
    ) {
        let (id, name) = (self.next_id, name.get(..NAME_BYTES_MAX).unwrap_or(name).to_vec());
        self.next_id += 1;
        self.entries.push_front(SlowCommand { id, second, took, args, client, name });
        self.entries.truncate(self.max_len);
    }

    /// Returns the entries, newest first.
    pub(crate) fn entries(&self) -> impl ExactSizeIterator<Item = &SlowCommand> {
        self.entries.iter()
    }

    /// Removes all entries.
    pub(crate) fn reset(&mut self) {
        self.entries.clear();
    }
}
