//! Queues. Clients push, pop, move and block for elements that are unique within the run. The log
//! checker verifies that each element goes to at most one client, that waiters are served in order,
//! and that no element is lost.

use super::WorkloadClient;
use crate::history::Request;
use crate::history::value::{Argv, argv};
use crate::model::lists::PREFIX;

/// The number of queues in a run.
const QUEUES: u64 = 3;

impl WorkloadClient {
    pub(super) async fn use_queues(&mut self) {
        let depth = self.pipeline_depth();
        let requests = (0..depth).map(|_| self.queue_request()).collect();
        self.send(requests).await;
    }

    fn queue_request(&mut self) -> Request {
        Request::Command(match self.rng.below(100) {
            0..20 => self.push_call(),
            20..27 => {
                let calls = [self.push_call(), self.pop_call(), self.push_call()];
                let calls = calls.into_iter().take(self.rng.between(2, 3) as usize).collect();
                return Request::Transaction(calls);
            }
            27..62 => self.blocking_pop_call(),
            62..72 => {
                let (from, to, timeout_seconds) =
                    (self.queue(), self.queue(), self.timeout_seconds());
                let (out, into) = (self.end(), self.end());
                argv([b"BLMOVE", &from, &to, out, into, &timeout_seconds])
            }
            72..88 => self.pop_call(),
            88..94 => argv([b"LLEN", &self.queue()]),
            _ => argv([b"LRANGE", &self.queue(), b"0", b"-1"]),
        })
    }

    fn queue(&mut self) -> Vec<u8> {
        [PREFIX, self.rng.below(QUEUES).to_string().as_bytes()].concat()
    }

    fn end(&mut self) -> &'static [u8] {
        if self.rng.chance(50) { b"LEFT" } else { b"RIGHT" }
    }

    fn push_call(&mut self) -> Argv {
        let name: &[u8] = if self.rng.chance(60) { b"RPUSH" } else { b"LPUSH" };
        let mut call = argv([name, &self.queue()]);
        for _ in 0..self.rng.between(1, 2) {
            call.push(self.unique_value());
        }
        call
    }

    fn pop_call(&mut self) -> Argv {
        match self.rng.below(3) {
            0 => argv([b"LPOP", &self.queue()]),
            1 => argv([b"RPOP", &self.queue()]),
            _ => {
                let (from, to, out, into) = (self.queue(), self.queue(), self.end(), self.end());
                argv([b"LMOVE", &from, &to, out, into])
            }
        }
    }

    fn blocking_pop_call(&mut self) -> Argv {
        if self.rng.chance(15) {
            let (timeout_seconds, queue, end) = (self.timeout_seconds(), self.queue(), self.end());
            return argv([b"BLMPOP", &timeout_seconds, b"1", &queue, end]);
        }
        let name: &[u8] = if self.rng.chance(60) { b"BLPOP" } else { b"BRPOP" };
        let mut call = argv([name, &self.queue()]);
        if self.rng.chance(30) {
            call.push(self.queue());
        }
        call.push(self.timeout_seconds());
        call
    }

    /// Returns a random timeout for a blocking command, in seconds.
    pub(super) fn timeout_seconds(&mut self) -> Vec<u8> {
        let ms = self.block_timeout_ms();
        format!("{}.{:03}", ms / 1000, ms % 1000).into_bytes()
    }

    /// Returns a random timeout for a blocking command.
    pub(super) fn block_timeout_ms(&mut self) -> u64 {
        let percent = self.mix.long_wait_percent;
        let is_long = percent > 0 && self.rng.chance(percent);
        if is_long { self.rng.between(600, 2900) } else { self.rng.between(5, 600) }
    }
}
