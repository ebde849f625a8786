//! Stamps: the leader-made time and seed that an entry carries. The core has no other clock and no other
//! source of randomness. Stamp times never run backwards along the log.

/// The log time that stands for "no deadline".
pub(crate) const NEVER: u64 = u64::MAX;

/// An instant of *log time* in milliseconds (see ARCHITECTURE.md). It is Unix time only while the [`WallOffset`] is 0, so
/// convert it before a client or a file sees it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct UnixMillis(pub u64);

impl UnixMillis {
    /// This instant plus `millis` milliseconds, saturating.
    #[must_use]
    pub const fn plus(self, millis: u64) -> Self {
        Self(self.0.saturating_add(millis))
    }
}

/// Wall time minus log time, in milliseconds. It changes in steps, when the clocks of a majority were corrected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WallOffset(pub i64);

impl WallOffset {
    /// The Unix time in milliseconds of an instant of log time. The result fits into an integer reply.
    pub fn to_wall(self, time: UnixMillis) -> u64 {
        time.0.saturating_add_signed(self.0).min(i64::MAX as u64)
    }

    /// The log time of a Unix time in milliseconds. The result is never the number that stands for "no deadline".
    pub fn to_log(self, unix_ms: u64) -> UnixMillis {
        UnixMillis(unix_ms.saturating_add_signed(self.0.saturating_neg()).min(NEVER - 1))
    }
}

/// The present as a command sees it: log time, and its offset to wall time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// Log time.
    pub time: UnixMillis,
    /// Wall time minus log time.
    pub wall_offset: WallOffset,
}

impl Now {
    /// Wall time, in milliseconds since the Unix epoch.
    pub fn wall_ms(self) -> u64 {
        self.wall_offset.to_wall(self.time)
    }
}

/// Time and seed of one entry, drawn by the leader when it proposed it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stamp {
    /// Log time of the entry.
    pub time: UnixMillis,
    /// Seed of the entry's pseudo-random numbers.
    pub seed: u64,
    /// Wall time minus log time, from this entry on.
    pub wall_offset: WallOffset,
}

impl Stamp {
    /// A stamp whose wall time equals its log time.
    pub const fn new(time: UnixMillis, seed: u64) -> Self {
        Self { time, seed, wall_offset: WallOffset(0) }
    }

    /// The present of the entry's commands.
    pub const fn now(self) -> Now {
        Now { time: self.time, wall_offset: self.wall_offset }
    }

    /// Wall time of the entry, in milliseconds since the Unix epoch.
    pub fn wall_ms(self) -> u64 {
        self.now().wall_ms()
    }
}
