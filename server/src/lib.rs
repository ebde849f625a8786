//! The Steadfast server as a library: the Redis protocol, the event loop and node-local commands.
//! `run::run` runs one node until it stops; `steadfast-ops` and the simulator both call it.
//!
//! # Example
//!
//! `run` takes its settings from the arguments of `redis-server`.
//!
//! ```
//! use steadfast_server::config::Config;
//!
//! let arguments = ["--port", "7000", "--timeout", "60"].map(String::from);
//! let config = Config::load(&arguments, &|_variable| None).unwrap().config;
//! assert_eq!((config.port, config.timeout.as_secs()), (7000, 60));
//! ```

pub mod apply_tracker;
pub mod commands;
pub mod config;
pub mod env;
pub mod errors;
mod event_loop;
mod frontend;

pub mod http;
pub mod os;
pub mod ports;
pub mod private_files;
pub mod redis_format;
pub mod replica;
pub mod resp;
pub mod run;

mod client;
mod info;
mod lifecycle;
mod shard;
mod stats;
mod tracking;
