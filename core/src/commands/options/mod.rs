//! Options and logic that several command groups share.

pub(super) mod count;
pub(super) mod definition;
pub(super) mod expiry;
pub(super) mod no_op;
pub(super) mod random;
pub(super) mod reply_limit;
pub(super) mod scan;
