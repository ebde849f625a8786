//! The simulated environment of a node and its faults: disk, network, clock and process control.

pub mod clock;
pub mod disk;
pub mod gate;
pub mod net;
pub mod pause;
