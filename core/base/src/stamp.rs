//! Stamps: the time and random seed that the leader assigns to each entry. The core has no other
//! clock or source of randomness. Stamp times never decrease along the log.

/// The log time that means "no deadline".
pub const NEVER: u64 = u64::MAX;

/// An instant of *log time* in milliseconds (see ARCHITECTURE.md). It equals Unix time only while
/// the [`WallOffset`] is 0, so convert it before sending it to a client or writing it to a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct UnixMillis(pub u64);

impl UnixMillis {
    /// This instant plus `millis` milliseconds, saturating.
    #[must_use]
    pub const fn plus(self, millis: u64) -> Self {
        Self(self.0.saturating_add(millis))
    }
}

/// Wall time minus log time, in milliseconds. It changes in discrete steps, when the clocks on a
/// majority of nodes are adjusted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WallOffset(pub i64);

impl WallOffset {
    /// Converts log time to Unix time in milliseconds. The result fits in an integer reply.
    pub fn to_wall(self, time: UnixMillis) -> u64 {
        time.0.saturating_add_signed(self.0).min(i64::MAX as u64)
    }

    /// Converts a Unix time in milliseconds to log time. The result is never the value that means
    /// "no deadline".
    pub fn to_log(self, unix_ms: u64) -> UnixMillis {
        UnixMillis(unix_ms.saturating_add_signed(self.0.saturating_neg()).min(NEVER - 1))
    }
}

/// The current time as a command sees it: log time plus the offset to wall time.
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

/// The time and seed of one entry, chosen by the leader when it proposed the entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stamp {
    /// Log time of the entry.
    pub time: UnixMillis,
    /// Seed of the entry's pseudo-random numbers. Its last three decimal digits are the microseconds
    /// of `time`, for which the format of an entry has no field.
    pub seed: u64,
    /// Wall time minus log time, from this entry on.
    pub wall_offset: WallOffset,
}

impl Stamp {
    /// A stamp whose wall time equals its log time.
    pub const fn new(time: UnixMillis, seed: u64) -> Self {
        Self { time, seed, wall_offset: WallOffset(0) }
    }

    /// A stamp at log time `time_us`, in microseconds. Its seed is derived from `random`.
    pub const fn at_micros(time_us: u64, random: u64, wall_offset: WallOffset) -> Self {
        let seed = (random >> 10) * 1000 + time_us % 1000;
        Self { time: UnixMillis(time_us / 1000), seed, wall_offset }
    }

    /// Log time of the entry in microseconds, saturating.
    pub const fn time_us(self) -> u64 {
        self.time.0.saturating_mul(1000).saturating_add(self.seed % 1000)
    }

    /// Returns the current time as the entry's commands see it.
    pub const fn now(self) -> Now {
        Now { time: self.time, wall_offset: self.wall_offset }
    }

    /// Wall time of the entry, in milliseconds since the Unix epoch.
    pub fn wall_ms(self) -> u64 {
        self.now().wall_ms()
    }
}
