//! A host that notices whether what was called is taken back.

use steadfast_core::error::ReplyError;
use steadfast_core::reply::Reply;
use steadfast_core::script::{Called, ScriptHost};

/// A host whose calls count, and can be taken back.
#[derive(Default)]
pub struct Counter {
    /// Calls that stand.
    pub count: i64,
    /// How often they were taken back.
    pub rewinds: u32,
}

impl ScriptHost for Counter {
    fn call(&mut self, _: &[&[u8]]) -> Result<Called, ReplyError> {
        self.count += 1;
        Ok(Called { reply: Reply::Int(self.count), instructions: 0 })
    }
    fn rewind(&mut self) {
        (self.count, self.rewinds) = (0, self.rewinds + 1);
    }
    fn seed(&self) -> u64 {
        7
    }
}
