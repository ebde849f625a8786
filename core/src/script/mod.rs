//! Scripts and functions: the engine trait, the script cache and function libraries.
//!
//! The crate `steadfast-lua` implements [`ScriptEngine`]; the core links no interpreter. A script
//! that may write runs on every replica, so its result and its cost must be the same everywhere.
//! The script cache and the libraries are replicated state. A read-only script runs only on its
//! client's node, and is cached there.

pub(crate) mod cache;
pub mod functions;
pub mod report;
pub(crate) mod source;

use alloc::vec::Vec;

use functions::Function;
pub use source::{Script, ScriptFlags, sha1_hex};

use crate::base::error::ReplyError;
use crate::base::reply::Reply;
use crate::entry::SEMANTICS_LEVEL;

/// The reason why a script failed.
#[derive(Clone, PartialEq, Debug)]
pub enum ScriptFailure {
    /// An uncaught error, a compile error or a returned error reply. As in Redis, the script's
    /// earlier writes are kept.
    Error(ReplyError),
    /// A budget was exceeded. The core rolls back the script's writes and returns this error.
    BudgetExceeded(ReplyError),
}

impl ScriptFailure {
    /// The error for the client.
    pub fn into_error(self) -> ReplyError {
        let (Self::Error(error) | Self::BudgetExceeded(error)) = self;
        error
    }
}

/// The result of a command that a script called.
#[derive(Clone, PartialEq, Debug)]
pub struct CallResult {
    /// The command's reply. Errors are `Reply::Error`.
    pub reply: Reply<'static>,
    /// The command's work, to be charged to the script's instruction budget.
    pub instructions: u64,
}

/// The interface through which a script accesses the server. The core's transaction implements it.
pub trait ScriptHost {
    /// `redis.call` / `redis.pcall`: runs one command.
    ///
    /// # Errors
    /// The request's memory budget is exceeded. The script must end with
    /// [`ScriptFailure::BudgetExceeded`], even inside `pcall`.
    fn call(&mut self, argv: &[&[u8]]) -> Result<CallResult, ReplyError>;
    /// `redis.acl_check_cmd`: returns whether the script's user may call an existing command, and
    /// the instructions that the check has taken.
    fn may_call(&self, _argv: &[&[u8]]) -> (bool, u64) {
        (true, 0)
    }
    /// Called after roughly every half millisecond of script work, so that the node can service its
    /// sockets. Must not change the state.
    ///
    /// # Errors
    /// A client has killed the script, and the script must end with this error. Only a script that
    /// runs outside the log can be killed.
    fn poll(&mut self) -> Result<(), ReplyError> {
        Ok(())
    }
    /// Called when a run or a compilation has exceeded its instruction limit, or a long run its memory.
    fn report_exhausted_budget(&mut self) {}
    /// `redis.log`: `level` is 0 (debug) to 3 (warning). Must not change the state.
    fn log(&mut self, _level: u8, _message: &[u8]) {}
    /// Returns the bytes that [`Self::reserve`] can still grant. For a logged script, the result is
    /// the same on every replica.
    fn available_bytes(&self) -> usize {
        usize::MAX
    }
    /// Charges `bytes` to the request's memory budget. The engine calls this before it allocates.
    ///
    /// # Errors
    /// The request's memory budget is exceeded. The script must end with
    /// [`ScriptFailure::BudgetExceeded`], even inside `pcall`.
    fn reserve(&mut self, _bytes: usize) -> Result<(), ReplyError> {
        Ok(())
    }
    /// Releases bytes that [`Self::reserve`] has granted.
    fn release(&mut self, _bytes: usize) {}
    /// Returns the seed for `math.random`, derived from the entry's stamp. It is constant during a
    /// run.
    fn seed(&self) -> u64;
    /// Returns the value of `os.clock` at the start of the script. It is constant during a run.
    fn start_seconds(&self) -> f64 {
        0.0
    }
    /// Returns the semantics level.
    fn level(&self) -> u32 {
        SEMANTICS_LEVEL
    }
}

/// A library function to call.
#[derive(Clone, Copy, Debug)]
pub struct FunctionRef<'a> {
    /// The function's name.
    pub name: &'a str,
    /// The lower-case hex SHA-1 of the library's text, used as the cache key for compiled code.
    pub sha: &'a str,
    /// The library's code, without its first line.
    pub code: &'a [u8],
}

/// A Lua 5.1 engine. The result and the cost of a script must depend only on its text, its
/// arguments, its instruction limit and the host's replies, never on earlier scripts, addresses or
/// time.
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

    /// Runs `body`. `sha` is its lower-case hex SHA-1, which Redis's error messages use as the
    /// script's name.
    ///
    /// # Errors
    /// The script does not compile, raises an error, or exceeds a budget.
    fn run(
        &mut self,
        sha: &str,
        body: &[u8],
        keys: &[&[u8]],
        argv: &[&[u8]],
        instructions_max: u64,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure>;

    /// Runs a library's top-level code, and returns the functions that it registered, in order.
    ///
    /// # Errors
    /// The code does not compile, registers an invalid function, or exceeds a budget. The messages
    /// match Redis where possible.
    fn load(
        &mut self,
        code: &[u8],
        instructions_max: u64,
        host: &mut dyn ScriptHost,
    ) -> Result<Vec<Function>, ReplyError>;

    /// Calls a library function. The library's top-level code runs again first, within the same
    /// budget, so that no variables survive from earlier calls.
    ///
    /// # Errors
    /// The library or the function raises an error, or exceeds a budget.
    fn call(
        &mut self,
        callee: FunctionRef<'_>,
        keys: &[&[u8]],
        argv: &[&[u8]],
        instructions_max: u64,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure>;

    /// Returns the number of instructions used by the last `check`, `run`, `load` or `call`,
    /// including any commands that the script called.
    fn last_run_instructions(&self) -> u64 {
        0
    }
    /// Returns the bytes that the engine retains between scripts (`used_memory_lua`). The value
    /// differs between replicas.
    fn memory_bytes(&self) -> usize {
        0
    }
    /// Discards compiled scripts (`SCRIPT FLUSH`).
    fn flush_cache(&mut self);
}
