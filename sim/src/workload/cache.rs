//! A cache that is always full: entries set with `NX` and a TTL, and lists with a TTL, beside keys that must never be evicted. The model
//! knows no `OOM` and ignores the eviction of a protected key, so a refused write and a lost key both contradict it.

use super::Work;
use crate::history::Request;
use crate::history::value::{Value, argv};
use crate::model::{PROTECTED_PREFIX, lists};

/// The `maxmemory` for this workload. A twentieth of it is enough for the lock of `locks.rs`, and for no cache entry: the model cannot
/// follow an entry that becomes protected between its choice and its eviction.
pub const MAXMEMORY: u64 = 2400;

impl Work {
    pub(super) async fn use_cache(&mut self) {
        let entry = format!("cache:{}", self.draws.below(24)).into_bytes();
        let ttl = self.draws.pick(&[500, 5_000, 60_000]).to_string().into_bytes();
        let token = self.fresh();
        let mut value = token.clone();
        value.resize(self.draws.between(70, 600) as usize, b'x');
        let number = self.draws.below(2).to_string();
        let protected = [PROTECTED_PREFIX, number.as_bytes()].concat();
        let request = match self.draws.below(20) {
            0 => Request::command([b"SET", &protected, &token, b"PX", b"600000"]),
            1 => Request::command([b"EXISTS", &protected]),
            2 => return self.keep_backlog(&token).await,
            3..8 => {
                let name = format!("window:{}", self.draws.below(8));
                let window = [lists::PREFIX, name.as_bytes()].concat();
                let push = argv([b"RPUSH", &window, &value]);
                Request::Transaction(vec![push, argv([b"PEXPIRE", &window, b"60000"])])
            }
            8..12 => Request::command([b"GET", &entry]),
            _ => Request::command([b"SET", &entry, &value, b"NX", b"PX", &ttl]),
        };
        self.call(request).await;
    }

    /// Puts a job into a queue without a TTL, if that is empty. No client takes it out.
    async fn keep_backlog(&mut self, job: &[u8]) {
        let backlog = [lists::PREFIX, b"backlog"].concat();
        if self.call(Request::command([b"LLEN", &backlog])).await.reply() == Some(&Value::Int(0)) {
            self.call(Request::command([b"RPUSH", &backlog, job])).await;
        }
    }
}
