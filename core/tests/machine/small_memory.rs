//! A Lua engine with a small memory limit for scripts. It is needed because a request's budget is
//! at least several MiB, which a short script would never exhaust.

use std::cell::Cell;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::script::functions::Function;
use steadfast_core::script::{FunctionRef, ScriptEngine, ScriptFailure, ScriptHost};
use steadfast_lua::LuaEngine;

thread_local! {
    static LIMIT_BYTES: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Runs `work` while each script of a [`SmallMemoryEngine`] on this thread is limited to
/// `limit_bytes`.
pub fn with_script_memory<T>(limit_bytes: Option<usize>, work: impl FnOnce() -> T) -> T {
    LIMIT_BYTES.set(limit_bytes);
    let result = work();
    LIMIT_BYTES.set(None);
    result
}

/// Reserves all memory above the limit while `work` runs.
fn limited<T>(host: &mut dyn ScriptHost, work: impl FnOnce(&mut dyn ScriptHost) -> T) -> T {
    let excess = LIMIT_BYTES.get().map_or(0, |limit| host.available_bytes().saturating_sub(limit));
    host.reserve(excess).expect("the excess is available");
    let result = work(host);
    host.release(excess);
    result
}

/// The real engine, with the limit of [`with_script_memory`].
#[derive(Default)]
pub struct SmallMemoryEngine(LuaEngine);

impl ScriptEngine for SmallMemoryEngine {
    fn check(
        &mut self,
        sha: &str,
        body: &[u8],
        host: &mut dyn ScriptHost,
    ) -> Result<(), ReplyError> {
        limited(host, |host| self.0.check(sha, body, host))
    }

    fn run(
        &mut self,
        sha: &str,
        body: &[u8],
        keys: &[&[u8]],
        argv: &[&[u8]],
        instructions_max: u64,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure> {
        limited(host, |host| self.0.run(sha, body, keys, argv, instructions_max, host))
    }

    fn load(
        &mut self,
        code: &[u8],
        instructions_max: u64,
        host: &mut dyn ScriptHost,
    ) -> Result<Vec<Function>, ReplyError> {
        limited(host, |host| self.0.load(code, instructions_max, host))
    }

    fn call(
        &mut self,
        callee: FunctionRef<'_>,
        keys: &[&[u8]],
        argv: &[&[u8]],
        instructions_max: u64,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure> {
        limited(host, |host| self.0.call(callee, keys, argv, instructions_max, host))
    }

    fn last_run_instructions(&self) -> u64 {
        self.0.last_run_instructions()
    }

    fn flush_cache(&mut self) {
        self.0.flush_cache();
    }
}
