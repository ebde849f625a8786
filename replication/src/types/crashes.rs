//! The data with which a cluster recovers from a request that kills its nodes (`node/hold.rs`).

use steadfast_base::entry::cancel::RequestPosition;

/// What a node knows at startup about its earlier processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EarlierRuns {
    /// If they have died twice without serving in between, the requests in which they have died.
    pub died_in: Option<[RequestPosition; 2]>,
    /// They have shown no client the result of this request or of a later one. `None` if the node
    /// cannot prove that, for example after a power failure.
    pub unseen_from: Option<RequestPosition>,
    /// How many of them have started on hold since the node last served.
    pub holds: u64,
    /// Their last reading of log time. `None` if the machine has restarted since then.
    pub log_time: Option<LogTimeReading>,
}

/// Relates log time to this machine's monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogTimeReading {
    /// The value of the monotonic clock, in milliseconds.
    pub monotonic_ms: u64,
    /// A lower bound on log time at that moment, in milliseconds.
    pub log_time_ms: u64,
    /// How much later log time may have been, in milliseconds.
    pub slack_ms: u64,
}

/// The state of a node that is *on hold*: it skips requests, and serves no clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hold {
    /// The first request that the node skips.
    pub from: RequestPosition,
    /// See [`EarlierRuns::unseen_from`].
    pub unseen_from: Option<RequestPosition>,
}

/// The message that a node on hold sends to all members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HoldReport {
    /// The sender's incarnation, which has not registered.
    pub incarnation: u64,
    /// The sender's hold.
    pub hold: Hold,
}
