//! The event counters of this node, for INFO and the metrics.

use std::time::Duration;

use steadfast_core::base::error::{Code, ReplyError};

/// The minimum interval between warnings about HTTP requests on the client port. A web page can
/// repeat such requests indefinitely.
const HTTP_LOGGED_EVERY: Duration = Duration::from_secs(60);

/// Redis counts an `aof_delayed_fsync` when a sync has not finished after this time.
const DELAYED_SYNC: Duration = Duration::from_secs(2);

/// The events that a node counts.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Counter {
    ConnectionsReceived,
    ConnectionsRejected,
    CommandsReceived,
    /// Commands that this node rejected because memory was full. The state machine counts its own
    /// rejections.
    RefusedOutOfMemory,
    /// The subset of those commands that was rejected because only protected keys were left to
    /// evict.
    RefusedByProtection,
    /// Connections that were closed because all clients together used too much memory.
    EvictedClients,
    /// Connections that were closed because of `client-query-buffer-limit`.
    QueryLimitDisconnections,
    /// Connections that were closed because of `client-output-buffer-limit`.
    OutputLimitDisconnections,
    /// Syncs of the log that took longer than [`DELAYED_SYNC`].
    DelayedSyncs,
    /// Requests that were not applied because the node could not serve them. CONFIG RESETSTAT does
    /// not reset this counter or the ones after it.
    Refused,
    /// Writes whose connection the node closed without knowing their outcome.
    UnknownOutcomes,
    /// Completed scrubs of the whole state. This must stay the last variant.
    ScrubRounds,
}

/// The value of each [`Counter`]. Values only increase, except on CONFIG RESETSTAT.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    values: [u64; Counter::ScrubRounds as usize + 1],
    /// When an HTTP request was last logged.
    http_logged: Option<Duration>,
}

impl Counters {
    pub(crate) const fn get(&self, counter: Counter) -> u64 {
        self.values[counter as usize]
    }

    #[inline]
    pub(crate) const fn add(&mut self, counter: Counter, count: u64) {
        self.values[counter as usize] += count;
    }

    /// Implements CONFIG RESETSTAT.
    pub(super) fn reset(&mut self) {
        self.values[..Counter::Refused as usize].fill(0);
    }

    /// Counts a sync of the log if it was slow.
    pub(super) fn record_sync(&mut self, took: Duration) {
        self.add(Counter::DelayedSyncs, u64::from(took > DELAYED_SYNC));
    }

    /// Counts a rejected command if its error is transient.
    pub(crate) fn record_rejection(&mut self, error: &ReplyError) {
        let is_temporary = matches!(error.code(), Some(Code::TryAgain | Code::Loading));
        self.add(Counter::Refused, u64::from(is_temporary));
    }

    /// Logs that a connection was closed because it sent an HTTP request.
    pub(crate) fn log_http_request(&mut self, now: Duration) {
        if self.http_logged.is_none_or(|last| now >= last + HTTP_LOGGED_EVERY) {
            self.http_logged = Some(now);
            tracing::warn!(
                "possible security attack: closed a connection that sent an HTTP request (POST or \
                 Host:) to the client port. A web page may be using a browser to send commands"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only syncs that take more than two seconds are counted. CONFIG RESETSTAT clears the count.
    #[test]
    fn slow_syncs_are_counted() {
        let mut counters = Counters::default();
        for millis in [0, 2000, 2001, 9000] {
            counters.record_sync(Duration::from_millis(millis));
        }
        assert_eq!(counters.get(Counter::DelayedSyncs), 2);
        counters.reset();
        assert_eq!(counters.get(Counter::DelayedSyncs), 0);
    }
}
