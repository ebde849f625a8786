//! The real cost that an entry may have for its charge. `docs/decisions/build-and-testing.md` has
//! the measurements behind these numbers.

use std::fmt;

use steadfast_core::base::cost::{BYTES_PER_INSTRUCTION, INSTRUCTIONS_PER_SECOND};

use crate::counters::Resource;

const BYTES_PER_CHARGED_BYTE: u64 = 4;
const UNITS_PER_INSTRUCTION: u64 = 64;

/// This function allocates the slots of a database, which have a fixed size. They are deliberately
/// not charged (`keyspace/slot_tables.rs`), and an allowance of that size would slow the search.
pub(crate) const SLOT_ALLOCATION: &str = "Slots::at_mut";

/// The allowances of every entry. They cover small buffers and a batch of expired keys.
const FIXED_BYTES: u64 = 256 << 10;
const FIXED_INSTRUCTIONS: u64 = 32_000;
/// A transaction allows each command some work (`machine/transaction_budget.rs`). This is the smaller
/// amount that a script pays for a failed call.
const INSTRUCTIONS_PER_COMMAND: u64 = 200;
/// The work that a tick is meant to do (`search/index/backfill.rs`). No request pays for more.
const TICK_INSTRUCTIONS_MAX: u64 = INSTRUCTIONS_PER_SECOND / 500;

/// The state machine's own account of an entry.
pub(crate) struct Charge {
    pub(crate) peak_bytes: u64,
    /// The counted work, without the work of rollbacks.
    pub(crate) instructions: u64,
    pub(crate) entry_bytes: u64,
    pub(crate) commands: u64,
    pub(crate) stored_before: u64,
    pub(crate) stored_after: u64,
    /// The limits of the buffers for notifications and feed entries, if they are in use.
    pub(crate) buffer_bytes: u64,
    pub(crate) is_tick: bool,
}

impl Charge {
    /// Compares the charge with the real use of a resource.
    pub(crate) fn compare(&self, resource: Resource, real: u64) -> Cost {
        let (charged, allowance) = match resource {
            Resource::Memory => {
                let growth = self.stored_after.saturating_sub(self.stored_before);
                // The gateway charges its client twice the size of a request.
                (
                    self.peak_bytes.max(growth),
                    FIXED_BYTES + 2 * self.entry_bytes + self.buffer_bytes,
                )
            }
            // A tick cannot stop in the middle of a key, and one key may hold all the data. A backfill
            // also passes over the memory that it has reserved for one field, such as a parsed document.
            Resource::Work if self.is_tick => (
                self.instructions.min(TICK_INSTRUCTIONS_MAX),
                FIXED_INSTRUCTIONS + self.stored_before + self.peak_bytes,
            ),
            Resource::Work => {
                // Data can be deleted only once, so its writer has paid for that.
                let deleted = self.stored_before.saturating_sub(self.stored_after);
                // Work that is linear in the size of the request needs no charge (`base/cost.rs`).
                let request = self.entry_bytes + INSTRUCTIONS_PER_COMMAND * self.commands;
                // A transaction pays for copying its replies, but only its memory charge shows them.
                let replies = self.peak_bytes / BYTES_PER_INSTRUCTION;
                (self.instructions, FIXED_INSTRUCTIONS + deleted + request + replies)
            }
        };
        Cost { resource, real, charged, allowance }
    }
}

/// The real and the charged use of one resource by one entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    pub(crate) resource: Resource,
    pub(crate) real: u64,
    pub(crate) charged: u64,
    allowance: u64,
}

impl Cost {
    pub(crate) const fn limit(&self) -> u64 {
        let multiple = match self.resource {
            Resource::Memory => BYTES_PER_CHARGED_BYTE,
            Resource::Work => UNITS_PER_INSTRUCTION,
        };
        multiple * (self.charged + self.allowance)
    }

    /// Returns whether the real cost has grown by at most a third as much as the limit since `smaller`.
    pub(crate) const fn grows_slowly_from(&self, smaller: &Self) -> bool {
        3 * self.real.saturating_sub(smaller.real) <= self.limit().saturating_sub(smaller.limit())
    }

    /// Returns the real cost as a percentage of the limit.
    pub(crate) const fn percent(&self) -> u64 {
        100 * self.real / self.limit()
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { real, charged, allowance, .. } = self;
        let (real_unit, unit) = match self.resource {
            Resource::Memory => ("bytes of memory", "bytes"),
            Resource::Work => ("units of work", "instructions"),
        };
        write!(f, "used {real} {real_unit}, {}% of the limit ", self.percent())?;
        write!(f, "for a charge of {charged} and an allowance of {allowance} {unit}")
    }
}
