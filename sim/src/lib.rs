//! The simulator: the product's own `server::run::run` on a simulated network, disks and clocks, broken by a seed.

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
