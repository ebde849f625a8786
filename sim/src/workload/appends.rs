//! The list-append workload, with each list stored as a string. Commands and transactions append
//! unique tokens and read whole lists (`check/cycles.rs`).

use super::WorkloadClient;
use crate::check::cycles;
use crate::history::Request;
use crate::history::value::{Argv, argv};

/// The number of steps after which a client switches to new keys, so that lists stay short.
const STEPS_PER_GENERATION: u64 = 40;

impl WorkloadClient {
    pub(super) async fn append(&mut self) {
        let depth = self.pipeline_depth();
        let requests = (0..depth).map(|_| self.append_request()).collect();
        self.send(requests).await;
    }

    fn append_request(&mut self) -> Request {
        if self.rng.chance(40) {
            return Request::Command(self.append_call());
        }
        let calls = self.rng.between(2, 5);
        Request::Transaction((0..calls).map(|_| self.append_call()).collect())
    }

    fn append_call(&mut self) -> Argv {
        let generation = self.at.0 / STEPS_PER_GENERATION;
        let mut key = cycles::PREFIX.to_vec();
        key.extend(format!("{generation}:{}", self.rng.below(4)).bytes());
        if self.rng.chance(45) {
            return argv([b"GET", &key]);
        }
        let mut token = self.unique_value();
        token.push(cycles::END);
        argv([b"APPEND", &key, &token])
    }
}
