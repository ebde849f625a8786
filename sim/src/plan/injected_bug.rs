//! Bugs that can be injected into a run to show that the checkers detect them. `canary/` lists the
//! checkers that must detect each bug.

use steadfast_core::base::canary::Canary;

/// An injected bug, in the product or in the simulator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedBug {
    /// A bug in the product code.
    Product(Canary),
    /// All disks report successful syncs without syncing.
    SyncLies,
    /// Clients release the lock without checking the token.
    UncheckedRelease,
    /// Clients take the lock even if another client holds it.
    LockOverwritten,
    /// Clients try to extend the lock with the wrong token.
    ExtendWithWrongToken,
    /// Clients increment a rate limiter and set its expiry in two separate requests.
    NonAtomicLimiter,
    /// Clients derive their slot in a rate limiter's window from a read before the increment.
    LimiterReadsBeforeIncrement,
    /// Clients resend the last complete request of a pipeline before they disconnect.
    DuplicateRequest,
    /// Workers take jobs without recording the owner.
    UntrackedJobs,
    /// A consumer of a feed resumes at the end of the stream after it reconnects.
    FeedResumedAtEnd,
    /// Clients transfer money with two separate writes.
    NonAtomicTransfer,
    /// The log checker is disabled, and nodes serve reads without a read index.
    StaleReadsWithoutLogChecker,
    /// The log checker is disabled, and transactions are split into separate requests in the log.
    SplitExecWithoutLogChecker,
    /// All wall clocks are one second ahead.
    ClockAhead,
    /// A checker treats unknown outcomes as not applied.
    UnknownAsNotApplied,
    /// Connection tasks panic after a fixed number of reads.
    TaskPanics,
    /// The host's real time leaks into the clock of the first node.
    HostTimeLeak,
    /// Faults are counted but have no effect.
    IdleInjector,
}

impl InjectedBug {
    /// Enables the bug for the whole process, if it involves product code.
    pub fn activate(self) {
        #[cfg(feature = "canaries")]
        if let Some(canary) = self.canary() {
            steadfast_core::base::canary::inject(canary);
        }
        #[cfg(not(feature = "canaries"))]
        assert!(self.canary().is_none(), "this build does not include injected bugs");
    }

    /// Returns the canary in the product code that this bug needs, if any.
    const fn canary(self) -> Option<Canary> {
        match self {
            Self::Product(canary) => Some(canary),
            Self::StaleReadsWithoutLogChecker => Some(Canary::ReadWithoutIndex),
            Self::SplitExecWithoutLogChecker => Some(Canary::ExecNotAtomic),
            _ => None,
        }
    }

    /// Returns whether the log checker's results are discarded, so that the black-box checkers must
    /// detect the bug on their own.
    pub const fn disables_log_checker(self) -> bool {
        matches!(self, Self::StaleReadsWithoutLogChecker | Self::SplitExecWithoutLogChecker)
    }
}
