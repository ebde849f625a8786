//! A request to change the membership.

use super::Listed;

/// A membership change that an operator requests from the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Adds a node as a learner. Its `Goal` says what it becomes once it has caught up.
    Add {
        /// An id that was never used.
        id: u64,
        /// The node's disk, address and goal.
        listed: Listed,
    },
    /// Makes a learner a voter once it has caught up.
    Promote {
        /// The learner's id.
        id: u64,
    },
    /// Removes a member. Its id is never used again.
    Remove {
        /// The member's id.
        id: u64,
    },
}
