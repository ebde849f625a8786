//! Diagnostics of a script run, reported to the client's node: calls for `MONITOR` and
//! `INFO commandstats`, and lines from `redis.log`. The report is bounded and is not part of the
//! replicated state.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::base::error::ReplyError;

/// The maximum total size of the calls buffered for `MONITOR`, in bytes. `MONITOR` receives the
/// calls only after the script has ended.
const CALLS_BYTES_MAX: usize = 1 << 20;
/// The memory overhead per argument of a recorded call.
const ARGUMENT_OVERHEAD_BYTES: usize = 32;
/// The length of the error prefix that is kept in order to recognize the same error in the script's
/// reply.
const ERROR_PREFIX_BYTES: usize = 64;
/// The number of `redis.log` levels.
const LOG_LEVELS: usize = 4;
/// The maximum number of lines kept per level. The limit is per level so that debug lines cannot
/// displace a warning.
const LOG_LINES_PER_LEVEL_MAX: u64 = 100;
/// Longer lines are truncated, as in Redis.
const LOG_LINE_BYTES_MAX: usize = 1024;

/// A command that a script called, as `(database, argv)`.
pub type ScriptCall = (usize, Vec<Vec<u8>>);

/// How many times a script called one command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CallCount {
    /// The command's name in its table.
    pub name: &'static str,
    /// Calls that ran.
    pub calls: u64,
    /// Calls that ran and returned an error.
    pub failed: u64,
    /// Calls that were rejected before they ran.
    pub rejected: u64,
}

/// The calls and log lines of one script.
#[derive(Debug, Default)]
pub struct ScriptReport {
    calls: Vec<ScriptCall>,
    calls_bytes: usize,
    counts: Vec<CallCount>,
    /// How many calls failed with each error code. Commands use a small, fixed set of codes.
    errors: BTreeMap<Vec<u8>, u64>,
    /// A prefix of the most recent error.
    last_error: Vec<u8>,
    log_lines: Vec<(u8, Vec<u8>)>,
    /// The number of lines logged at each level, including dropped lines.
    logged: [u64; LOG_LEVELS],
    has_contents: bool,
}

impl ScriptReport {
    /// Returns whether there is nothing to report. This is always true for commands other than
    /// scripts.
    pub const fn is_empty(&self) -> bool {
        !self.has_contents
    }

    /// Returns the calls with their arguments, up to a size limit. Calls are recorded only while a
    /// client runs MONITOR on this node.
    pub fn calls(&self) -> &[ScriptCall] {
        &self.calls
    }

    /// The number of calls of each command.
    pub fn counts(&self) -> &[CallCount] {
        &self.counts
    }

    /// Returns the number of failed calls per error code, excluding an error that became the
    /// script's own reply.
    pub fn errors(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.errors.iter().map(|(code, count)| (&code[..], *count)).filter(|(_, count)| *count > 0)
    }

    /// The lines of `redis.log` in order, each with its level from 0 (debug) to 3 (warning).
    pub fn log_lines(&self) -> &[(u8, Vec<u8>)] {
        &self.log_lines
    }

    /// Returns `(level, count)` for each level at which lines were dropped.
    pub fn dropped_log_lines(&self) -> impl Iterator<Item = (u8, u64)> {
        let dropped = self.logged.map(|lines| lines.saturating_sub(LOG_LINES_PER_LEVEL_MAX));
        (0..=u8::MAX).zip(dropped).filter(|(_, lines)| *lines > 0)
    }

    pub(crate) fn record_call(&mut self, db: usize, argv: &[&[u8]]) {
        self.has_contents = true;
        let bytes = argv.iter().map(|argument| argument.len() + ARGUMENT_OVERHEAD_BYTES).sum();
        self.calls_bytes = self.calls_bytes.saturating_add(bytes);
        if self.calls_bytes > CALLS_BYTES_MAX {
            return;
        }
        self.calls.push((db, argv.iter().map(|argument| argument.to_vec()).collect()));
    }

    pub(crate) fn count_call(&mut self, name: &'static str, has_failed: bool) {
        let count = self.count_of(name);
        count.calls += 1;
        count.failed += u64::from(has_failed);
    }

    pub(crate) fn count_rejection(&mut self, name: &'static str) {
        self.count_of(name).rejected += 1;
    }

    pub(crate) fn count_error(&mut self, error: &ReplyError) {
        self.has_contents = true;
        let text = error.text();
        self.last_error = text.get(..ERROR_PREFIX_BYTES).unwrap_or(text).to_vec();
        *self.errors.entry(code_of(&self.last_error).to_vec()).or_default() += 1;
    }

    /// Records the error that a script replies with. If the script's last failed call returned the
    /// same error, the error is counted only once, as in Redis.
    pub(crate) fn end_with_error(&mut self, error: &ReplyError) {
        let last = core::mem::take(&mut self.last_error);
        if let Some(count) = self.errors.get_mut(code_of(&last))
            && error.text().starts_with(&last)
        {
            *count -= 1;
        }
    }

    fn count_of(&mut self, name: &'static str) -> &mut CallCount {
        self.has_contents = true;
        let position = self.counts.iter().position(|count| count.name == name);
        let position = position.unwrap_or_else(|| {
            self.counts.push(CallCount { name, ..CallCount::default() });
            self.counts.len() - 1
        });
        &mut self.counts[position]
    }

    pub(crate) fn log(&mut self, level: u8, message: &[u8]) {
        let Some(logged) = self.logged.get_mut(usize::from(level)) else { return };
        self.has_contents = true;
        *logged += 1;
        if *logged <= LOG_LINES_PER_LEVEL_MAX {
            let line = message.get(..LOG_LINE_BYTES_MAX).unwrap_or(message);
            self.log_lines.push((level, line.to_vec()));
        }
    }

    /// Empties the report. The buffer for the counts is kept, because almost every script needs it.
    pub(crate) fn clear(&mut self) {
        let mut counts = core::mem::take(&mut self.counts);
        counts.clear();
        *self = Self { counts, ..Self::default() };
    }
}

/// The first word of an error.
fn code_of(error: &[u8]) -> &[u8] {
    memchr::memchr(b' ', error).map_or(error, |end| &error[..end])
}
