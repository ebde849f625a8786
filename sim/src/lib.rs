//! The deterministic simulator. It runs the production `server::run::run` on a simulated network,
//! disks and clocks, and injects faults chosen by a seed.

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
