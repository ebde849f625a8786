//! The state machine's sandbox: the Lua interpreter and panic containment.

use std::panic::{AssertUnwindSafe, catch_unwind};

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::machine::{ReadOutcome, SearchOutcome};
use steadfast_core::script::ScriptEngine;
use steadfast_core::txn::{Sandbox, ScriptMonitor};
use steadfast_lua::LuaEngine;

const READ_ABORTED: ReplyError =
    ReplyError::from_static("ERR internal error: the read was aborted; nothing was changed");

/// The [`Sandbox`] implementation used by both the server and the simulator.
#[derive(Default)]
pub struct LuaSandbox {
    engine: LuaEngine,
}

impl LuaSandbox {
    /// Creates a sandbox with a new interpreter.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the bytes that the Lua engine holds between scripts.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.engine.memory_bytes()
    }

    /// Like [`Sandbox::contain`], but with the given monitor.
    #[inline]
    pub(crate) fn contain_with(
        &mut self,
        monitor: &mut dyn ScriptMonitor,
        work: &mut dyn FnMut(&mut dyn ScriptEngine, &mut dyn ScriptMonitor),
    ) -> bool {
        let engine = &mut self.engine;
        // Continuing after a panic is sound, because the core rolls back the command's writes
        // before it replies.
        catch_unwind(AssertUnwindSafe(|| work(engine, monitor))).is_ok()
    }
}

impl Sandbox for LuaSandbox {
    fn contain(
        &mut self,
        work: &mut dyn FnMut(&mut dyn ScriptEngine, &mut dyn ScriptMonitor),
    ) -> bool {
        self.contain_with(&mut (), work)
    }
}

/// Runs a read, and turns a panic into an error reply. A read changes nothing, so there is nothing
/// to undo.
#[inline]
pub(crate) fn contain_read<'m>(read: impl FnOnce() -> ReadOutcome<'m>) -> ReadOutcome<'m> {
    catch_unwind(AssertUnwindSafe(read)).unwrap_or(ReadOutcome::Reply(Reply::Error(READ_ABORTED)))
}

/// Like [`contain_read`], for one step of a search.
pub(crate) fn contain_search(step: impl FnOnce() -> SearchOutcome) -> SearchOutcome {
    catch_unwind(AssertUnwindSafe(step)).unwrap_or(SearchOutcome::Failed(READ_ABORTED))
}

/// Runs `check`, which tests whether a write is a no-op. If the check panics, returns `None` so
/// that the write goes through the log.
#[inline]
pub(crate) fn contain_no_op(
    check: impl FnOnce() -> Option<Reply<'static>>,
) -> Option<Reply<'static>> {
    catch_unwind(AssertUnwindSafe(check)).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panicking_read_returns_error() {
        let answered = contain_read(|| ReadOutcome::Reply(Reply::Int(1)));
        assert_eq!(answered, ReadOutcome::Reply(Reply::Int(1)));
        let panicked = contain_read(|| panic!("a bug"));
        assert!(matches!(panicked, ReadOutcome::Reply(Reply::Error(_))));
    }
}
