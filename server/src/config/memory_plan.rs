//! Divides a node's memory limit among everything that uses it. All limits that depend on the
//! amount of memory come from here. docs/limits.md has the same table.
//!
//! The plan is the same for a single node and a cluster member, so the data of a single node always
//! fits when it becomes a member.

use steadfast_core::state::memory::{GARBAGE_DIVISOR, deletion_bytes_max, headroom};

const MIB: u64 = 1 << 20;
/// The program's code, the page cache and the kernel's buffers get this much, plus
/// `1 / RESERVE_DIVISOR` of the memory.
const RESERVE_BYTES: u64 = 12 * MIB;
const RESERVE_DIVISOR: u64 = 16;
/// Stacks, slot tables, the script engine, and the buffers of the log and of snapshots.
const PROCESS_BYTES: u64 = 8 * MIB;
const CLIENT_DIVISOR: u64 = 16;
const CLIENT_BYTES_MIN: u64 = 8 * MIB;
const LOG_DIVISOR: u64 = 32;
const LOG_BYTES_MAX: u64 = 128 * MIB;
/// The data needs `1 / OVERHEAD_DIVISOR` more than its estimate, for the garbage in the arenas and
/// the gaps in the heap.
const OVERHEAD_DIVISOR: u64 = 10;
/// A snapshot may retain old values up to `1 / SNAPSHOT_DIVISOR` of the data limit. Data that
/// awaits eviction uses the same share.
const SNAPSHOT_DIVISOR: u64 = 16;
/// The data limit is at least `1 / DATA_MIN_DIVISOR` of the memory, even if the plan then does not
/// add up.
const DATA_MIN_DIVISOR: u64 = 4;
/// The smallest memory limit for which the plan adds up.
const MEMORY_BYTES_MIN: u64 = 64 * MIB;

const _: () = assert!(OVERHEAD_DIVISOR < GARBAGE_DIVISOR as u64, "the overhead covers the garbage");

/// The shares of a node's memory, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryPlan {
    memory: u64,
    reserve: u64,
    clients: u64,
    log: u64,
    data: u64,
}

impl MemoryPlan {
    /// Divides `memory` bytes. Returns `None` for 0, which means that there is no limit.
    pub(crate) fn new(memory: u64) -> Option<Self> {
        let reserve = RESERVE_BYTES + memory / RESERVE_DIVISOR;
        let clients = (memory / CLIENT_DIVISOR).max(CLIENT_BYTES_MIN);
        let log = (memory / LOG_DIVISOR).min(LOG_BYTES_MAX);
        let rest = memory.saturating_sub(reserve + PROCESS_BYTES + clients + log);
        let unit = OVERHEAD_DIVISOR * SNAPSHOT_DIVISOR;
        let data = rest / (unit + OVERHEAD_DIVISOR + SNAPSHOT_DIVISOR) * unit;
        let data = data.max(memory / DATA_MIN_DIVISOR + 1);
        let plan = Self { memory, reserve, clients, log, data };
        if memory >= MEMORY_BYTES_MIN {
            plan.assert_adds_up();
        }
        (memory > 0).then_some(plan)
    }

    fn assert_adds_up(self) {
        let others = PROCESS_BYTES + self.clients + self.log + self.data / OVERHEAD_DIVISOR;
        assert!(
            others + self.data + self.snapshot_bytes() <= self.spill_threshold(),
            "a full cache does not spill, even during a snapshot"
        );
        assert!(
            others + self.data + headroom(self.data) <= self.memory,
            "the largest request fits next to a full cache"
        );
    }

    /// Returns how much data the node can hold, as counted by the state machine.
    pub(crate) const fn data_bytes(self) -> u64 {
        self.data
    }

    /// Returns how much the clients can use even when the data is at its limit.
    pub(crate) const fn client_bytes(self) -> u64 {
        self.clients
    }

    /// Returns how much of the log is cached. Older entries are read from disk when a follower
    /// needs them, into the other half of the log's share.
    pub(crate) const fn log_bytes(self) -> u64 {
        self.log / 2
    }

    const fn snapshot_bytes(self) -> u64 {
        self.data / SNAPSHOT_DIVISOR
    }

    /// Returns how many bytes of old values a snapshot may retain before writes wait for it, if the
    /// state has `stored` bytes. A state above its limit still leaves the snapshot half of its
    /// share.
    pub(crate) fn retained_bytes_max(self, stored: u64) -> u64 {
        let share = self.snapshot_bytes();
        (self.data + share).saturating_sub(stored).max(share / 2)
    }

    /// Returns the combined limit for the data, the request being applied and a snapshot in
    /// progress. A large request briefly takes most of the reserve, so that it rarely aborts a
    /// snapshot.
    pub(crate) const fn apply_bytes_max(self) -> u64 {
        self.data + self.snapshot_bytes() + self.reserve / 4 * 3
    }

    /// Returns how much one large deletion may add to the clients' budget. The node can allow more
    /// than the plan has if it can spill.
    pub(crate) const fn deletion_bytes(self, can_spill: bool) -> u64 {
        if can_spill { deletion_bytes_max(self.data) } else { self.apply_bytes_max() - self.data }
    }

    /// Returns the resident memory above which allocations spill to a file.
    pub fn spill_threshold(self) -> u64 {
        // The fixed part of the reserve would be most of a tiny node.
        self.memory - self.reserve.min(self.memory / 6)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_limit_is_a_nonzero_share_of_memory() {
        let data = |memory| MemoryPlan::new(memory).map(|plan| plan.data_bytes() >> 10);
        assert_eq!(data(0), None);
        assert_eq!([MIB, 32 * MIB].map(data), [Some(256), Some(8 << 10)]);
        let mebibytes = [64, 256, 1024].map(|memory| data(memory * MIB).map(|it| it >> 10));
        assert_eq!(mebibytes, [Some(25), Some(168), Some(726)]);
    }

    #[test]
    fn plan_adds_up_for_every_limit() {
        let limits = std::iter::successors(Some(MEMORY_BYTES_MIN), |it| it.checked_add(it / 97));
        for memory in limits.take_while(|it| i64::try_from(*it).is_ok()) {
            let plan = MemoryPlan::new(memory).expect("there is a limit");
            assert!(plan.apply_bytes_max() < memory && plan.data_bytes() > memory / 3, "{plan:?}");
        }
    }
}
