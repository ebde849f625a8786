//! SLOWLOG: the last commands that took long, with their words.

use std::collections::VecDeque;
use std::time::Duration;

use crate::config::Watching;

/// The longest client name that an entry keeps.
const NAME_BYTES_MAX: usize = 1024;

/// One of them.
#[derive(Debug, Clone)]
pub(crate) struct SlowCommand {
    /// Rises from 0.
    pub(crate) id: u64,
    /// When it ended, in seconds since the Unix epoch.
    pub(crate) second: u64,
    /// How long it took.
    pub(crate) took: Duration,
    /// Its words, shortened, without secrets.
    pub(crate) words: Vec<Vec<u8>>,
    /// Where its client is.
    pub(crate) client: String,
    /// What that calls itself.
    pub(crate) name: Vec<u8>,
}

/// The entries of SLOWLOG.
#[derive(Debug, Default)]
pub(crate) struct Slowlog {
    /// The newest stands first.
    all: VecDeque<SlowCommand>,
    next: u64,
    most: usize,
    /// What takes longer is logged; nothing if there is none.
    pub(super) slower_than: Option<Duration>,
}

impl Slowlog {
    pub(super) fn configure(&mut self, watching: &Watching) {
        self.slower_than = watching.slower_than();
        self.most = watching.slowlog_max_len;
        self.all.truncate(self.most);
    }

    pub(super) fn is_slow(&self, took: Duration) -> bool {
        self.slower_than.is_some_and(|least| took >= least)
    }

    pub(super) fn add(
        &mut self,
        second: u64,
        took: Duration,
        words: Vec<Vec<u8>>,
        client: String,
        name: &[u8],
    ) {
        let (id, name) = (self.next, name.get(..NAME_BYTES_MAX).unwrap_or(name).to_vec());
        self.next += 1;
        self.all.push_front(SlowCommand { id, second, took, words, client, name });
        self.all.truncate(self.most);
    }

    /// The newest first.
    pub(crate) fn all(&self) -> impl ExactSizeIterator<Item = &SlowCommand> {
        self.all.iter()
    }

    /// Forgets them.
    pub(crate) fn reset(&mut self) {
        self.all.clear();
    }
}
