//! Scripts and functions: the engine trait, the script cache and function libraries.
//!
//! The crate `steadfast-lua` implements [`ScriptEngine`]; the core links no interpreter. A script that may write runs on every replica, so
//! its result and its cost must be the same everywhere. The script cache and the libraries are replicated state. A read-only script runs
//! on its client's node alone, and is cached there (`docs/decisions/2026-12-26-read-only-scripts-are-reads.md`).

pub(crate) mod cache;
pub mod functions;
pub mod report;
pub(crate) mod source;

use alloc::vec::Vec;

use functions::Function;
pub use source::{Script, ScriptFlags, sha1_hex};

use crate::base::error::ReplyError;
use crate::base::reply::Reply;

/// Why a script did not end by itself.
#[derive(Clone, PartialEq, Debug)]
pub enum ScriptFailure {
    /// An uncaught error, a compile error, or a value that is an error reply: the text for the client.
    /// What the script wrote before it stays, as in Redis.
    Error(ReplyError),
    /// A budget was used up. The core rolls the script's writes back and says so.
    BudgetExceeded(ReplyError),
}

impl ScriptFailure {
    /// The error for the client.
    pub fn into_error(self) -> ReplyError {
        let (Self::Error(error) | Self::BudgetExceeded(error)) = self;
        error
    }
}

/// What a call of a command came to.
#[derive(Clone, PartialEq, Debug)]
pub struct Called {
    /// What it answered; errors are `Reply::Error`.
    pub reply: Reply<'static>,
    /// What it did beside answering, to be paid out of the budget of instructions.
    pub instructions: u64,
}

/// What a running script may reach. Implemented by the core's transaction.
pub trait ScriptHost {
    /// `redis.call` / `redis.pcall`: runs one command.
    ///
    /// # Errors
    /// The request's memory budget is exceeded. The script must end with [`ScriptFailure::BudgetExceeded`], even inside `pcall`.
    fn call(&mut self, argv: &[&[u8]]) -> Result<Called, ReplyError>;
    /// `redis.acl_check_cmd`: whether the script's user may call a command that there is.
    fn may_call(&self, _argv: &[&[u8]]) -> bool {
        true
    }
    /// Called about every half millisecond of a script's work, so that the node can serve its sockets. Must not change the state.
    ///
    /// # Errors
    /// A client has killed the script, which must end with this error. Only a script that runs outside the log can be killed.
    fn poll(&mut self) -> Result<(), ReplyError> {
        Ok(())
    }
    /// `redis.log`: `level` is 0 (debug) to 3 (warning). Must not change the state.
    fn log(&mut self, _level: u8, _message: &[u8]) {}
    /// Bytes that [`Self::reserve`] can still grant. For a script in the log, they are the same on every replica.
    fn available_bytes(&self) -> usize {
        usize::MAX
    }
    /// Charges memory of the engine to the request, before the engine allocates it.
    ///
    /// # Errors
    /// The request's memory budget is exceeded. The script must end with [`ScriptFailure::BudgetExceeded`], even inside `pcall`.
    fn reserve(&mut self, _bytes: usize) -> Result<(), ReplyError> {
        Ok(())
    }
    /// Returns bytes that [`Self::reserve`] has granted.
    fn release(&mut self, _bytes: usize) {}
    /// Seed of `math.random`, from the entry's stamp; the same each time it is asked during one run.
    fn seed(&self) -> u64;
}

/// A function of a library, as it is about to run.
#[derive(Clone, Copy, Debug)]
pub struct Callee<'a> {
    /// Its name.
    pub name: &'a str,
    /// Lower-case hex SHA-1 of the library's text, by which compiled code is found again.
    pub sha: &'a str,
    /// The library's code, without its first line.
    pub code: &'a [u8],
}

/// A Lua 5.1 engine. The result and the cost of a script must depend only on its text, its arguments, its limit of instructions and the
/// host's answers: never on earlier scripts, addresses or time.
pub trait ScriptEngine {
    /// Compiles `body`, whose SHA-1 is `sha`, without running it.
    ///
    /// # Errors
    /// The error reply of `SCRIPT LOAD`.
    fn check(
        &mut self,
        sha: &str,
        body: &[u8],
        host: &mut dyn ScriptHost,
    ) -> Result<(), ReplyError>;

    /// Runs `body` (`sha` is its lower-case hex SHA-1, the name that Redis's error texts use).
    fn run(
        &mut self,
        sha: &str,
        body: &[u8],
        keys: &[&[u8]],
        argv: &[&[u8]],
        instructions_max: u64,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure>;

    /// Runs a library's top-level code, and returns the functions that it has registered, in that order.
    ///
    /// # Errors
    /// Redis's texts for code that does not compile, or is wrong in what it registers; a budget that ran out.
    fn load(
        &mut self,
        code: &[u8],
        instructions_max: u64,
        host: &mut dyn ScriptHost,
    ) -> Result<Vec<Function>, ReplyError>;

    /// Runs a function of a library, whose code runs anew before it, within the same budget: what an earlier call has left in the
    /// library's variables must not show.
    fn call(
        &mut self,
        callee: Callee<'_>,
        keys: &[&[u8]],
        argv: &[&[u8]],
        instructions_max: u64,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure>;

    /// The instructions that the last `check`, `run`, `load` or `call` used, including the commands that the script called.
    fn last_run_instructions(&self) -> u64 {
        0
    }
    /// Bytes that the engine holds between scripts (`used_memory_lua`). They differ between replicas.
    fn memory_bytes(&self) -> usize {
        0
    }
    /// Forgets compiled scripts (`SCRIPT FLUSH`).
    fn forget(&mut self);
}
