//! The deterministic simulator. It runs the production `server::run::run` on a simulated network,
//! disks and clocks, and injects faults chosen by a seed.
//!
//! # Example
//!
//! A scenario expands a seed into a plan, and the checkers verify the run.
//!
//! ```
//! use steadfast_sim::{scenario, world};
//!
//! let plan = scenario::find("single-node").unwrap().plan(3);
//! assert!(world::simulate(&plan, None).violations.is_empty());
//! ```

pub mod base;
pub mod canary;
pub mod check;
pub mod client;
pub mod history;
pub mod model;
pub mod plan;
pub mod ports;
pub mod scenario;
pub mod tool;
pub mod trace;
pub mod view;
pub mod workload;
pub mod world;
