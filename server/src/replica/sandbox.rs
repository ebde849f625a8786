//! What the state machine needs of its surroundings: the Lua interpreter, and the net under panics.

use std::panic::{AssertUnwindSafe, catch_unwind};

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::machine::ReadOutcome;
use steadfast_core::script::ScriptEngine;
use steadfast_core::txn::{ScriptMonitor, Surroundings};
use steadfast_lua::Engine;

/// The one adapter of both, also in the simulator.
pub struct LuaSurroundings {
    engine: Engine,
}

impl LuaSurroundings {
    /// A fresh interpreter.
    pub fn new() -> Self {
        Self { engine: Engine::new() }
    }

    /// Bytes that the Lua engine holds between scripts.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.engine.memory_bytes()
    }

    /// [`Surroundings::contain`] with the given monitor.
    #[inline]
    pub(crate) fn contain_with(
        &mut self,
        monitor: &mut dyn ScriptMonitor,
        work: &mut dyn FnMut(&mut dyn ScriptEngine, &mut dyn ScriptMonitor),
    ) -> bool {
        let engine = &mut self.engine;
        // Sound to go on after a panic: the core undoes what the command wrote before it answers.
        catch_unwind(AssertUnwindSafe(|| work(engine, monitor))).is_ok()
    }
}

impl Default for LuaSurroundings {
    fn default() -> Self {
        Self::new()
    }
}

impl Surroundings for LuaSurroundings {
    fn contain(
        &mut self,
        work: &mut dyn FnMut(&mut dyn ScriptEngine, &mut dyn ScriptMonitor),
    ) -> bool {
        self.contain_with(&mut (), work)
    }
}

/// A read, contained as a write is: a panic becomes its error reply. A read changes nothing, so there is nothing to undo.
#[inline]
pub(crate) fn contain_read<'m>(read: impl FnOnce() -> ReadOutcome<'m>) -> ReadOutcome<'m> {
    catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|_| {
        let text = "ERR internal error: the command was stopped; it had nothing to apply";
        ReadOutcome::Reply(Reply::Error(ReplyError::fixed(text)))
    })
}

/// The same of a look whether a write would change nothing: one that panics leaves the write to the log.
#[inline]
pub(crate) fn contain_no_op(
    look: impl FnOnce() -> Option<Reply<'static>>,
) -> Option<Reply<'static>> {
    catch_unwind(AssertUnwindSafe(look)).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A read that panics is answered; one that does not is left alone.
    #[test]
    fn a_read_that_panics_is_answered() {
        let answered = contain_read(|| ReadOutcome::Reply(Reply::Int(1)));
        assert_eq!(answered, ReadOutcome::Reply(Reply::Int(1)));
        let stopped = contain_read(|| panic!("a bug"));
        assert!(matches!(stopped, ReadOutcome::Reply(Reply::Error(_))));
    }
}
