//! The bugs that a run can be given on purpose, to show that the checkers find them. `canary/` lists who must find each.

use steadfast_core::base::canary::Canary;

/// An injected bug, in the product or in the simulator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// One inside the product.
    Inside(Canary),
    /// The disks of all nodes say that they synced, and did not.
    SyncLies,
    /// Clients release the lock without a look at the token.
    UncheckedRelease,
    /// Clients take the lock whoever has it.
    LockOverwritten,
    /// Clients prolong the lock with another token than they took it with.
    OtherTokenProlongs,
    /// Clients count a request of a limiter and set its window's end in two requests.
    LimiterInPieces,
    /// Clients take their place in a limiter's window from a look before they count.
    LimiterLooksFirst,
    /// Clients send the last whole request of a pipeline again before they hang up.
    RequestTwice,
    /// Workers take jobs without having it noted who has them.
    JobsUnnoted,
    /// Clients move money by two single writes.
    TransferInPieces,
    /// The witness sees nothing, and the nodes read without a ReadIndex.
    BlindToStaleReads,
    /// The witness sees nothing, and transactions go into the log in pieces.
    BlindToPieces,
    /// All wall clocks are a second ahead.
    ClockAhead,
    /// A judge takes what was left open for not applied.
    UnknownAsRefused,
    /// The tasks of connections panic after some reads.
    TaskPanics,
    /// The first node's clock has a little of the machine's own time in it.
    MachineTime,
    /// Faults are counted, and do nothing.
    IdleInjector,
}

impl Planted {
    /// Switches it on for the whole process, if it is one inside the product.
    pub fn plant(self) {
        #[cfg(feature = "canaries")]
        if let Some(canary) = self.inside() {
            steadfast_core::base::canary::plant(canary);
        }
        #[cfg(not(feature = "canaries"))]
        assert!(self.inside().is_none(), "this build holds no planted bugs");
    }

    /// The bug inside the product that goes with it.
    const fn inside(self) -> Option<Canary> {
        match self {
            Self::Inside(canary) => Some(canary),
            Self::BlindToStaleReads => Some(Canary::ReadWithoutIndex),
            Self::BlindToPieces => Some(Canary::ExecInPieces),
            _ => None,
        }
    }

    /// Whether the witness's findings are thrown away: the judges that never see the log must do without it.
    pub const fn blinds_the_witness(self) -> bool {
        matches!(self, Self::BlindToStaleReads | Self::BlindToPieces)
    }
}
