//! Limits the log lines whose text a peer can influence.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

const LINES_MAX: usize = 32;
/// How long nothing is logged after `LINES_MAX` different lines.
const PAUSE: Duration = Duration::from_secs(60);

/// Suppresses repeated log lines, and limits the rate of different ones.
#[derive(Default)]
pub struct LogLimit {
    logged: BTreeSet<String>,
    paused_until: Option<Instant>,
}

impl LogLimit {
    /// Returns whether `line` should be logged now.
    pub fn admit(&mut self, line: &str) -> bool {
        if self.paused_until.is_some_and(|until| Instant::now() < until) {
            return false;
        }
        let is_new = self.logged.insert(line.to_owned());
        if self.logged.len() == LINES_MAX {
            self.logged.clear();
            self.paused_until = Some(Instant::now() + PAUSE);
        }
        is_new
    }
}
