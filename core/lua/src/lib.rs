//! The Lua 5.1 engine that runs scripts and functions: [`LuaEngine`] implements the core's
//! [`ScriptEngine`].
//!
//! A script's result and cost depend only on the script, its arguments, its budgets and the replies
//! to the commands it calls. Each run gets a fresh Lua state. The sandbox and the compiled code are
//! immutable and shared between runs. Instructions and memory are charged as they are used.
//!
//! From the bottom up: `meter` and `context` hold the budgets of a run, `vm` wraps the interpreter,
//! `libraries` and `sandbox` define the script's environment, and `compiler` caches compiled code.
//!
//! # Example
//!
//! The host runs the commands that a script calls.
//!
//! ```
//! use steadfast_core::base::{error::ReplyError, reply::Reply};
//! use steadfast_core::script::{CallResult, ScriptEngine, ScriptHost};
//!
//! struct Host;
//! impl ScriptHost for Host {
//!     fn call(&mut self, _argv: &[&[u8]]) -> Result<CallResult, ReplyError> {
//!         Ok(CallResult { reply: Reply::Int(41), instructions: 1 })
//!     }
//!     fn seed(&self) -> u64 {
//!         0
//!     }
//! }
//!
//! let (mut engine, body) = (steadfast_lua::LuaEngine::new(), b"return redis.call('DBSIZE') + 1");
//! assert_eq!(engine.run("sha", body, &[], &[], 100_000, &mut Host).ok(), Some(Reply::Int(42)));
//! ```

mod arguments;
mod compiler;
mod context;
mod convert;
mod libraries;
mod meter;
mod numbers;
mod sandbox;
mod vm;

use std::rc::Rc;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::script::functions::Function;
use steadfast_core::script::{FunctionRef, ScriptEngine, ScriptFailure, ScriptHost};

use crate::compiler::{CompileFailure, Compiled, Compiler};
use crate::context::RunContext;
use crate::meter::OUT_OF_INSTRUCTIONS;
use crate::sandbox::SourceKind;
use crate::vm::{Lua, Root, State, Table, Thrown, Value};

/// The error for a library that takes too long to load. It begins with Redis's message for that
/// case.
const LOAD_TIMEOUT: ReplyError = ReplyError::from_static(
    "ERR FUNCTION LOAD timeout: the library exceeded its instruction budget \
     (script-instructions-max); nothing was loaded",
);

/// The cost of creating and discarding a state, in instructions.
const STATE_INSTRUCTIONS: u64 = 100;

/// Runs scripts and functions. Only one engine can be running on a thread at a time.
pub struct LuaEngine {
    scripts: Compiler,
    libraries: Compiler,
    last_instructions: u64,
}

impl Default for LuaEngine {
    fn default() -> Self {
        Self::new()
    }
}

impl LuaEngine {
    /// Creates an engine. Nothing is allocated until the first script is compiled.
    pub const fn new() -> Self {
        Self {
            scripts: Compiler::new(SourceKind::Script),
            libraries: Compiler::new(SourceKind::Library),
            last_instructions: 0,
        }
    }

    /// Runs `work` in a new child state of the compiled code, and records the cost.
    fn execute<T>(
        &mut self,
        compiled: Result<Rc<Compiled>, CompileFailure>,
        instructions_max: u64,
        host: &mut dyn ScriptHost,
        work: impl FnOnce(&mut State<'_>) -> Result<T, ReplyError>,
    ) -> Result<T, ScriptFailure> {
        let compiled = self.record_compilation(compiled)?;
        let context = RunContext::new(host, instructions_max);
        let outcome = context.meter.contain(|| {
            context.meter.charge(STATE_INSTRUCTIONS + compiled.instructions_per_run());
            context.meter.hold(compiled.bytes);
            vm::run(&compiled.state, &context, work)
        });
        self.last_instructions = context.meter.instructions();
        outcome.map_err(ScriptFailure::BudgetExceeded)?.map_err(ScriptFailure::Error)
    }

    fn record_compilation(
        &mut self,
        compiled: Result<Rc<Compiled>, CompileFailure>,
    ) -> Result<Rc<Compiled>, ScriptFailure> {
        self.last_instructions = compiled.as_ref().map_or_else(|(_, it)| *it, |it| it.instructions);
        compiled.map_err(|(failure, _)| failure)
    }
}

impl ScriptEngine for LuaEngine {
    fn check(
        &mut self,
        sha: &str,
        body: &[u8],
        host: &mut dyn ScriptHost,
    ) -> Result<(), ReplyError> {
        let compiled = self.scripts.get(sha, body, host);
        self.record_compilation(compiled).map(drop).map_err(ScriptFailure::into_error)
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
        let compiled = self.scripts.get(sha, body, host);
        self.execute(compiled, instructions_max, host, |state| {
            set_arguments(state.lua(), keys, argv);
            state.bind(globals, "KEYS", Root::Keys);
            state.bind(globals, "ARGV", Root::Arguments);
            let (lua, outcome) = state.call_script();
            reply(lua, outcome, sha, SourceKind::Script)
        })
    }

    fn load(
        &mut self,
        code: &[u8],
        instructions_max: u64,
        host: &mut dyn ScriptHost,
    ) -> Result<Vec<Function>, ReplyError> {
        let compiled = self.libraries.compile(code, host).map(Rc::new);
        let compile_cost = compiled.as_ref().map_or(0, |compiled| compiled.instructions);
        let outcome = self.execute(compiled, instructions_max, host, register_functions);
        self.last_instructions += compile_cost;
        outcome.map_err(|failure| match failure {
            ScriptFailure::BudgetExceeded(error) if error == OUT_OF_INSTRUCTIONS => LOAD_TIMEOUT,
            other => other.into_error(),
        })
    }

    fn call(
        &mut self,
        FunctionRef { name, sha, code }: FunctionRef<'_>,
        keys: &[&[u8]],
        argv: &[&[u8]],
        instructions_max: u64,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure> {
        let compiled = self.libraries.get(sha, code, host);
        self.execute(compiled, instructions_max, host, |state| {
            state.lua().context.log_muted.set(true);
            register_functions(state)?;
            let lua = state.lua();
            lua.context.log_muted.set(false);
            let functions = lua.root_table(Root::Functions);
            lua.set_root(Root::Callback, lua.field(functions, &name.to_ascii_lowercase()));
            set_arguments(lua, keys, argv);
            state.bind(|lua| lua.root_table(Root::Environment), "__index", Root::CallGlobals);
            let (lua, outcome) = state.call_callback();
            reply(lua, outcome, name, SourceKind::Library)
        })
    }

    fn last_run_instructions(&self) -> u64 {
        self.last_instructions
    }

    fn memory_bytes(&self) -> usize {
        self.scripts.memory_bytes() + self.libraries.memory_bytes()
    }

    fn flush_cache(&mut self) {
        self.scripts.clear();
        self.libraries.clear();
    }
}

fn globals(lua: Lua<'_>) -> Table<'_> {
    lua.globals()
}

fn set_arguments(lua: Lua<'_>, keys: &[&[u8]], argv: &[&[u8]]) {
    for (root, strings) in [(Root::Keys, keys), (Root::Arguments, argv)] {
        let table = lua.table(strings.len());
        (1..).zip(strings).for_each(|(index, string)| lua.set_at(table, index, lua.string(string)));
        lua.set_root(root, Value::Table(table));
    }
}

/// Runs the top-level code of a library, and returns the functions that it has registered.
fn register_functions(state: &mut State<'_>) -> Result<Vec<Function>, ReplyError> {
    let lua = state.lua();
    lua.set_root(Root::Functions, Value::Table(lua.table(0)));
    lua.context.registered.replace(Some(Vec::new()));
    match state.call_script() {
        (lua, Ok(_)) => Ok(lua.context.registered.take().expect("`registered` was set above")),
        (lua, Err(Thrown { value, .. })) => {
            Err(convert::to_error(lua, value, "ERR Error registering functions: ", ""))
        }
    }
}

/// Converts the result or the error of the script or function called `name`.
fn reply<'a>(
    lua: Lua<'a>,
    outcome: Result<Value<'a>, Thrown<'a>>,
    name: &str,
    kind: SourceKind,
) -> Result<Reply<'static>, ReplyError> {
    outcome.map(|value| convert::to_reply(lua, value)).map_err(|Thrown { value, line }| {
        let location =
            format!(" script: {name}, on {}:{line}.", kind.chunk_name().to_string_lossy());
        convert::to_error(lua, value, "", &location)
    })
}
