//! Counters of this node, for INFO. Not part of the state.

use std::time::Duration;

use steadfast_core::base::error::ReplyError;

/// Event counts since the start or CONFIG RESETSTAT.
#[derive(Debug)]
pub(crate) struct Counters {
    pub(crate) started: Duration,
    /// The same on the wall clock, in milliseconds.
    pub(crate) started_ms: u64,
    pub(crate) connections_received: u64,
    pub(crate) connections_rejected: u64,
    pub(crate) commands_received: u64,
    /// Requests that were answered as surely not applied: CLUSTERDOWN, TRYAGAIN, LOADING.
    pub(crate) refused: u64,
    /// Requests that were answered UNKNOWN.
    pub(crate) unknown: u64,
    /// The longest that a snapshot held up the event loop at a time.
    pub(crate) snapshot_step_max: Duration,
    /// Times that the whole state was read again.
    pub(crate) scrub_rounds: u64,
    /// Commands that were refused here because memory was full: they never came to the state, which counts its own.
    pub(crate) refused_full: u64,
    /// Commands among those that were refused because only protected keys were left to evict.
    pub(crate) refused_protected: u64,
    /// Connections that ended because all clients took too much memory,
    pub(crate) evicted_clients: u64,
    /// because one sent too much at once,
    pub(crate) ended_by_query: u64,
    /// and because one did not take what it was sent.
    pub(crate) ended_by_output: u64,
    /// Syncs of the log that took longer than [`DELAYED_SYNC`].
    pub(crate) delayed_syncs: u64,
    /// When it was last logged that somebody speaks HTTP.
    http_logged: Option<Duration>,
}

/// Who speaks HTTP is logged once in this time at the most: it may be tried without end.
const HTTP_LOGGED_EVERY: Duration = Duration::from_secs(60);

/// Redis counts an `aof_delayed_fsync` when a sync has not finished after this time.
const DELAYED_SYNC: Duration = Duration::from_secs(2);

impl Counters {
    pub(crate) const fn new(started: Duration, started_ms: u64) -> Self {
        Self {
            started,
            started_ms,
            snapshot_step_max: Duration::ZERO,
            connections_received: 0,
            connections_rejected: 0,
            commands_received: 0,
            refused: 0,
            unknown: 0,
            scrub_rounds: 0,
            refused_full: 0,
            refused_protected: 0,
            evicted_clients: 0,
            ended_by_query: 0,
            ended_by_output: 0,
            delayed_syncs: 0,
            http_logged: None,
        }
    }

    /// CONFIG RESETSTAT.
    pub(crate) const fn reset(&mut self) {
        (self.connections_received, self.connections_rejected) = (0, 0);
        (self.commands_received, self.snapshot_step_max) = (0, Duration::ZERO);
        (self.refused_full, self.refused_protected, self.evicted_clients) = (0, 0, 0);
        (self.ended_by_query, self.ended_by_output) = (0, 0);
        self.delayed_syncs = 0;
    }

    /// Counts a sync of the log if it was slow.
    pub(crate) fn note_sync(&mut self, took: Duration) {
        self.delayed_syncs += u64::from(took > DELAYED_SYNC);
    }

    pub(crate) const fn command_received(&mut self) {
        self.commands_received += 1;
    }

    /// A request is answered with an error before it has gone anywhere.
    pub(crate) fn answered_by(&mut self, error: &ReplyError) {
        let is_refused = |code: &&str| error.text().starts_with(code.as_bytes());
        self.refused += u64::from(["CLUSTERDOWN ", "TRYAGAIN ", "LOADING "].iter().any(is_refused));
    }

    /// A connection ends for it speaks HTTP.
    pub(crate) fn cut_off_http(&mut self, now: Duration) {
        if self.http_logged.is_none_or(|last| now >= last + HTTP_LOGGED_EVERY) {
            self.http_logged = Some(now);
            tracing::warn!(
                "possible security attack: somebody sends an HTTP request (POST or Host:) to the port for clients. A web page may have \
                 had a browser send commands of its own; the connection was closed"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only syncs of more than two seconds count, until CONFIG RESETSTAT.
    #[test]
    fn slow_syncs_are_counted() {
        let mut counters = Counters::new(Duration::ZERO, 0);
        for millis in [0, 2000, 2001, 9000] {
            counters.note_sync(Duration::from_millis(millis));
        }
        assert_eq!(counters.delayed_syncs, 2);
        counters.reset();
        assert_eq!(counters.delayed_syncs, 0);
    }
}
