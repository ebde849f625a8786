//! Forwards Raft's `slog` output to `tracing`. Debug and trace records are dropped.

use slog::{Drain, Level, Logger, Never, OwnedKVList, Record};

struct TracingDrain;

impl Drain for TracingDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _values: &OwnedKVList) -> Result<(), Never> {
        match record.level() {
            Level::Critical | Level::Error => tracing::error!(target: "raft", "{}", record.msg()),
            Level::Warning => tracing::warn!(target: "raft", "{}", record.msg()),
            Level::Info => tracing::debug!(target: "raft", "{}", record.msg()),
            Level::Debug | Level::Trace => {}
        }
        Ok(())
    }
}

/// Returns the logger for Raft.
pub(crate) fn logger() -> Logger {
    Logger::root(TracingDrain, slog::o!())
}
