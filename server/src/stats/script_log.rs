//! Writes the output of `redis.log` to this node's log, with rate limiting.

use std::time::Duration;

use steadfast_core::script::report::ScriptReport;
use tracing::Level;

use super::line_window::LineWindow;

/// The maximum number of lines per [`WINDOW`], across all scripts.
const LINES_PER_WINDOW_MAX: u32 = 1000;
const WINDOW: Duration = Duration::from_secs(1);

/// Limits the rate at which scripts write to the log.
#[derive(Debug, Default)]
pub(super) struct ScriptLog {
    window: LineWindow,
}

impl ScriptLog {
    /// Writes the log lines of a script that finished at `now`.
    pub(super) fn write(&mut self, report: &ScriptReport, now: Duration) {
        for (level, message) in report.log_lines() {
            if is_enabled(*level) && self.admits_line(now) {
                write_line(*level, &printable(message));
            }
        }
        for (level, count) in report.dropped_log_lines() {
            if is_enabled(level) && self.admits_line(now) {
                write_line(
                    level,
                    &format!("dropped {count} more lines of redis.log from the same script"),
                );
            }
        }
    }

    fn admits_line(&mut self, now: Duration) -> bool {
        let lines = self.window.count(now, WINDOW);
        if lines == LINES_PER_WINDOW_MAX + 1 {
            tracing::warn!(
                "scripts have logged {LINES_PER_WINDOW_MAX} lines within a second; dropping \
                 further lines for the rest of that second"
            );
        }
        lines <= LINES_PER_WINDOW_MAX
    }
}

fn is_enabled(level: u8) -> bool {
    match level {
        0 => tracing::enabled!(Level::TRACE),
        1 => tracing::enabled!(Level::DEBUG),
        2 => tracing::enabled!(Level::INFO),
        _ => tracing::enabled!(Level::WARN),
    }
}

fn write_line(level: u8, line: &str) {
    match level {
        0 => tracing::trace!("{line}"),
        1 => tracing::debug!("{line}"),
        2 => tracing::info!("{line}"),
        _ => tracing::warn!("{line}"),
    }
}

/// Replaces control characters with spaces, so that a message stays on one line.
fn printable(message: &[u8]) -> String {
    String::from_utf8_lossy(message).replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lines over the limit are dropped until the window ends.
    #[test]
    fn script_log_rate_is_bounded() {
        let mut log = ScriptLog::default();
        let mut admitted =
            |millis| (0..1500).filter(|_| log.admits_line(Duration::from_millis(millis))).count();
        assert_eq!([admitted(0), admitted(999), admitted(1000)], [1000, 0, 1000]);
    }
}
