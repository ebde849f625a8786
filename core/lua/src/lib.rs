//! The Lua 5.1 engine that runs scripts and functions: [`Engine`] implements the core's [`ScriptEngine`].
//!
//! A script's result and cost depend only on the script, its arguments, its budgets and the replies of its commands. Each run has a new
//! Lua state, which shares an immutable sandbox and immutable compiled code. All work and all memory are charged as they occur. See
//! `docs/decisions/2026-12-26-one-lua-engine.md`.
//!
//! From the bottom up: `meter` and `context` hold the budgets of a run, `vm` wraps the interpreter, `libraries` and `sandbox` are what a
//! script sees, and `compiler` caches compiled code.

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
use steadfast_core::script::{Callee, ScriptEngine, ScriptFailure, ScriptHost};

use crate::compiler::{Compiled, Compiler, Failed};
use crate::context::Context;
use crate::meter::OUT_OF_INSTRUCTIONS;
use crate::sandbox::Kind;
use crate::vm::{Lua, Root, State, Table, Thrown, Value};

/// Begins with Redis's text for a library that takes too long to load.
const LOAD_TIMEOUT: ReplyError = ReplyError::fixed(
    "ERR FUNCTION LOAD timeout: it used up its budget of instructions (script-instructions-max); nothing was loaded",
);

/// The cost of creating and discarding a state, in instructions.
const STATE_INSTRUCTIONS: u64 = 100;

/// Runs scripts and functions. Only one engine can be running on a thread at a time.
pub struct Engine {
    scripts: Compiler,
    libraries: Compiler,
    last_instructions: u64,
}

impl Default for Engine {
    fn default() -> Self {
        Self::new()
    }
}

impl Engine {
    /// Creates an engine. It allocates nothing until the first script arrives.
    pub const fn new() -> Self {
        Self {
            scripts: Compiler::new(Kind::Script),
            libraries: Compiler::new(Kind::Library),
            last_instructions: 0,
        }
    }

    /// Runs `work` in a new child state of the compiled code, and records the cost.
    fn execute<T>(
        &mut self,
        compiled: Result<Rc<Compiled>, Failed>,
        instructions_max: u64,
        host: &mut dyn ScriptHost,
        work: impl FnOnce(&mut State<'_>) -> Result<T, ReplyError>,
    ) -> Result<T, ScriptFailure> {
        let compiled = self.record_compilation(compiled)?;
        let context = Context::new(host, instructions_max);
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
        compiled: Result<Rc<Compiled>, Failed>,
    ) -> Result<Rc<Compiled>, ScriptFailure> {
        self.last_instructions = compiled.as_ref().map_or_else(|(_, it)| *it, |it| it.instructions);
        compiled.map_err(|(failure, _)| failure)
    }
}

impl ScriptEngine for Engine {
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
            reply(lua, outcome, sha, Kind::Script)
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
        Callee { name, sha, code }: Callee<'_>,
        keys: &[&[u8]],
        argv: &[&[u8]],
        instructions_max: u64,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure> {
        let compiled = self.libraries.get(sha, code, host);
        self.execute(compiled, instructions_max, host, |state| {
            state.lua().context.mutes_log.set(true);
            register_functions(state)?;
            let lua = state.lua();
            lua.context.mutes_log.set(false);
            let functions = lua.root_table(Root::Functions);
            lua.set_root(Root::Callback, lua.field(functions, &name.to_ascii_lowercase()));
            set_arguments(lua, keys, argv);
            state.bind(|lua| lua.root_table(Root::Environment), "__index", Root::CallGlobals);
            let (lua, outcome) = state.call_callback();
            reply(lua, outcome, name, Kind::Library)
        })
    }

    fn last_run_instructions(&self) -> u64 {
        self.last_instructions
    }

    fn memory_bytes(&self) -> usize {
        self.scripts.memory_bytes() + self.libraries.memory_bytes()
    }

    fn forget(&mut self) {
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
        (lua, Ok(_)) => Ok(lua.context.registered.take().expect("it was set above")),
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
    kind: Kind,
) -> Result<Reply<'static>, ReplyError> {
    outcome.map(|value| convert::to_reply(lua, value)).map_err(|Thrown { value, line }| {
        let location =
            format!(" script: {name}, on {}:{line}.", kind.chunk_name().to_string_lossy());
        convert::to_error(lua, value, "", &location)
    })
}
