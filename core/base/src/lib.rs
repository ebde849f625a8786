//! The part of the core that replication also needs: the format of a log entry, log time, and the
//! hooks for the simulator. It is a separate crate, so that a change to a command does not rebuild
//! replication. `steadfast_core` exports these modules again, as `entry` and under `base`.
#![no_std]

extern crate alloc;

pub mod canary;
pub mod coverage;
pub mod entry;
pub mod stamp;
pub mod xxh3;
