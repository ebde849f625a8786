//! The part of the core that replication also needs: the format of a log entry, log time, and the
//! hooks for the simulator. It is a separate crate, so that a change to a command does not rebuild
//! replication. `steadfast_core` exports the modules that it uses, as `entry` and under `base`.
//!
//! # Example
//!
//! A tick is an entry that only advances log time.
//!
//! ```
//! use steadfast_base::entry::{Op, decode_entry, encode_entry, encode_tick};
//! use steadfast_base::stamp::{Stamp, UnixMillis};
//!
//! let stamp = Stamp { time: UnixMillis(1000), ..Stamp::default() };
//! let payload = encode_entry(stamp, [&encode_tick()[..]]);
//! let (decoded, mut operations) = decode_entry(&payload).unwrap();
//! assert_eq!(decoded, stamp);
//! assert!(matches!(operations.next(), Some(Ok(Op::Tick))));
//! ```
#![no_std]

extern crate alloc;
// Only for `compression`, `coverage`, `cpu` and `unwind`.
extern crate std;

pub mod canary;
pub mod compression;
pub mod coverage;
pub mod cpu;
pub mod entry;
pub mod format;
pub mod stamp;
pub mod unwind;
pub mod xxh3;
