//! Counts log lines in fixed windows of time, so that their rate can be limited.

use std::time::Duration;

/// The lines since the current window began, including those that were dropped.
#[derive(Debug, Default)]
pub(super) struct LineWindow {
    end: Duration,
    lines: u32,
}

impl LineWindow {
    /// Counts a line, and returns its number in the window. The first line after the end of a window
    /// begins one of `length`.
    pub(super) fn count(&mut self, now: Duration, length: Duration) -> u32 {
        if now >= self.end {
            *self = Self { end: now + length, lines: 0 };
        }
        self.lines = self.lines.saturating_add(1);
        self.lines
    }
}
