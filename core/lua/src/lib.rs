//! The Lua 5.1 adapter of the core's script port: sandbox (`prelude.lua`), budgets, conversions.
//!
//! Nothing that an earlier script left behind can show, and what a script uses up is a function of the script alone: so one that uses
//! more than a little runs in an interpreter of its own (`shared`). Counted, never timed: instructions by a hook, memory by the
//! interpreter's own allocator limit and by collections of garbage at counted instructions (`pace`), steps of pattern matching by
//! `pattern`, what library functions go through by `meter`. docs/decisions/2026-11-22-scripts-in-fresh-interpreters.md says why.

mod arguments;
mod bit;
mod calls;
mod cjson;
mod cmsgpack;
mod convert;
mod meter;
mod numbers;
mod pace;
mod pattern;
mod random;
mod sandbox;
mod shared;
mod simple;
mod strings;
mod structs;

use std::rc::Rc;
use std::sync::OnceLock;

use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, StdLib, Table, Value};
use steadfast_core::error::ReplyError;
use steadfast_core::reply::Reply;
use steadfast_core::script::{
    Callee, INSTRUCTIONS_PER_SECOND, Loaded, SHORT_SCRIPT_INSTRUCTIONS_MAX, ScriptBudget,
    ScriptEngine, ScriptFailure, ScriptHost,
};

use crate::meter::{FUNCTION_INSTRUCTIONS, Meter, Use, is_out_of_memory, out_of_memory};
use crate::sandbox::{Entry, Program, Sandbox, Script};
use crate::shared::Pool;
use crate::simple::Simple;

/// The sandbox, with what it answers for scripts, and for functions of libraries.
const PRELUDE: &str = concat!(include_str!("prelude.lua"), "return shown, begin\n");
const FUNCTIONS: &str = concat!(include_str!("prelude.lua"), include_str!("functions.lua"));
/// Instructions between two looks at the budget.
const HOOK_INSTRUCTIONS: u32 = 100;
/// Lua's own `pcall`, kept where no script finds it.
pub(crate) const RAW_PCALL: &str = "raw_pcall";
/// A function that indexes a table, kept where no script finds it.
pub(crate) const INDEX: &str = "index";
/// What a function of the script threw while a library function ran it.
pub(crate) const THROWN: &str = "thrown";

/// Runs scripts.
#[derive(Debug)]
pub struct Engine {
    instructions_used: Option<u64>,
    /// For runs that need no interpreter.
    simple: Simple,
    /// For runs that use little, see `shared`.
    shared: Pool,
    /// The same for functions of libraries, which see other globals.
    functions: Pool,
}

impl Default for Engine {
    fn default() -> Self {
        Self {
            instructions_used: None,
            simple: Simple::default(),
            shared: Pool::new(Program::Script),
            functions: Pool::new(Program::Library),
        }
    }
}

impl Engine {
    /// An engine.
    pub fn new() -> Self {
        Self::default()
    }

    /// Runs what needs an interpreter of its own, and has the last word on budgets.
    fn run_alone(
        &mut self,
        script: &Script<'_>,
        budget: ScriptBudget,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure> {
        let failed = |error: mlua::Error| ScriptFailure::Error(internal(&error));
        let sandbox = Sandbox::new(script.program(), Use::Once).map_err(failed)?;
        let code = sandbox.compile(script.body).map_err(ScriptFailure::Error)?;
        let outcome = sandbox.run(&code, script, budget, host);
        self.instructions_used = Some(sandbox.used());
        outcome
    }

    /// What the last run used up of its instructions, without what memory cost: a function of the script and of what its calls answered.
    /// None if it needed no interpreter.
    pub const fn instructions_used(&self) -> Option<u64> {
        self.instructions_used
    }
}

fn compile(lua: &Lua, body: &[u8], program: Program) -> Result<Function, ReplyError> {
    let name = format!("@{}", program.source());
    let chunk = lua.load(body).set_name(name).set_mode(ChunkMode::Text);
    chunk.into_function().map_err(|error| {
        let text = match &error {
            mlua::Error::SyntaxError { message, .. } => message.clone(),
            other => other.to_string(),
        };
        let line = text.lines().next().unwrap_or_default();
        let what = match program {
            Program::Script => "script (new function)",
            Program::Library => "function",
        };
        ReplyError::made(format!("ERR Error compiling {what}: {line}"))
    })
}

/// A new interpreter. The handle that made it collects all garbage when it is dropped, which is of no use right before the whole
/// interpreter goes. So that one is dropped at once: there is little to look at yet, and the collector rests while the sandbox is set up.
fn interpreter() -> mlua::Result<Lua> {
    let maker = Lua::new_with(
        StdLib::TABLE | StdLib::STRING | StdLib::MATH,
        LuaOptions::new().catch_rust_panics(false),
    )?;
    maker.gc_stop();
    Ok(maker.clone())
}

/// The prelude as Lua compiles it, once for all runs: compiling it anew cost a run more than all else. Lines and names stay in it, for
/// error texts.
fn prelude_code(program: Program) -> &'static [u8] {
    static CODES: [OnceLock<Vec<u8>>; 2] = [const { OnceLock::new() }; 2];
    let (code, text) = match program {
        Program::Script => (&CODES[0], PRELUDE),
        Program::Library => (&CODES[1], FUNCTIONS),
    };
    code.get_or_init(|| {
        let lua = interpreter().expect("there is memory for an interpreter");
        let compiled = lua.load(text).set_name("=prelude").into_function();
        compiled.expect("the prelude is a part of the program, and compiles").dump(false)
    })
}

impl ScriptEngine for Engine {
    fn check(&mut self, body: &[u8]) -> Result<(), ReplyError> {
        let lua = interpreter().map_err(|error| internal(&error))?;
        compile(&lua, body, Program::Script).map(drop)
    }

    fn run(
        &mut self,
        sha: &str,
        body: &[u8],
        keys: &[&[u8]],
        argv: &[&[u8]],
        budget: ScriptBudget,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure> {
        let script = Script { sha, entry: Entry::Script, body, keys, argv };
        if let Some(reply) = self.simple.run(&script, &budget, host) {
            self.instructions_used = None;
            return Ok(reply);
        }
        if let Some((outcome, used)) = self.shared.run(&script, &budget, host) {
            self.instructions_used = Some(used);
            return outcome;
        }
        self.run_alone(&script, budget, host)
    }

    fn load(
        &mut self,
        code: &[u8],
        budget: ScriptBudget,
        host: &mut dyn ScriptHost,
    ) -> Result<Loaded, ReplyError> {
        let sandbox = Sandbox::new(Program::Library, Use::Once).map_err(|why| internal(&why))?;
        let compiled = sandbox.compile(code)?;
        let functions = sandbox.load(&compiled, budget, host)?;
        Ok(Loaded { functions, instructions: sandbox.used() })
    }

    fn call(
        &mut self,
        Callee { name, sha, code }: Callee<'_>,
        keys: &[&[u8]],
        argv: &[&[u8]],
        budget: ScriptBudget,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure> {
        let script = Script { sha, entry: Entry::Function(name), body: code, keys, argv };
        if let Some((outcome, used)) = self.functions.run(&script, &budget, host) {
            self.instructions_used = Some(used);
            return outcome;
        }
        self.run_alone(&script, budget, host)
    }

    fn last_run_instructions(&self) -> u64 {
        const _: () = assert!(4 * shared::BUDGET.instructions_max <= SHORT_SCRIPT_INSTRUCTIONS_MAX); // see `shared::leaves_room`
        self.instructions_used.unwrap_or(0)
    }

    fn forget(&mut self) {
        *self = Self::default();
    }
}

fn internal(error: &mlua::Error) -> ReplyError {
    ReplyError::made(format!("ERR the interpreter failed: {error}"))
}

/// What a script threw and nobody caught, and the script's line at that time.
pub(crate) struct Thrown {
    pub(crate) value: Value,
    pub(crate) line: usize,
}

/// The error of a command in flight through the interpreter, from `redis.call` to whoever catches it.
#[derive(Clone, Debug)]
pub(crate) struct Refused(pub(crate) ReplyError);

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&String::from_utf8_lossy(self.0.text()))
    }
}

impl std::error::Error for Refused {}

/// Stands for the value under `THROWN` in flight through a library function.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Passing;

impl std::fmt::Display for Passing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an error of the script")
    }
}

impl std::error::Error for Passing {}

/// What the prelude counts with, and makes libraries with.
fn install_counters(lua: &Lua, functions: &Table, meter: &Rc<Meter>) -> mlua::Result<()> {
    let counted = Rc::clone(meter);
    let steps = lua.create_function(move |_, steps: f64| {
        counted.use_up(FUNCTION_INSTRUCTIONS.saturating_add(steps as u64))
    })?;
    functions.set("steps", steps)?;
    let counted = Rc::clone(meter);
    let bytes = lua.create_function(move |_, bytes: f64| {
        counted.use_up(FUNCTION_INSTRUCTIONS)?;
        counted.use_up_bytes(bytes as usize)
    })?;
    functions.set("bytes", bytes)?;
    let counted = Rc::clone(meter);
    let clock = lua.create_function(move |_, ()| {
        counted.use_up(FUNCTION_INSTRUCTIONS)?;
        Ok(counted.clock() as f64 / INSTRUCTIONS_PER_SECOND as f64)
    })?;
    functions.set("clock", clock)?;
    let counted = Rc::clone(meter);
    let library = lua.create_function(move |lua, name: String| match name.as_str() {
        "bit" => bit::library(lua, &counted),
        "cjson" => cjson::library(lua, &counted),
        "cmsgpack" => cmsgpack::library(lua, &counted),
        _ => structs::library(lua, &counted),
    })?;
    functions.set("library", library)
}

/// What was thrown, if it comes out of a library function that ran a function of the script.
fn arrived(lua: &Lua, thrown: Value) -> mlua::Result<Value> {
    let is_passing =
        matches!(&thrown, Value::Error(error) if error.downcast_ref::<Passing>().is_some());
    if is_passing { lua.named_registry_value(THROWN) } else { Ok(thrown) }
}

/// The line of the innermost function of the script, whose text is called so.
fn current_line(lua: &Lua, called: &str) -> Option<usize> {
    (0..16).find_map(|level| {
        lua.inspect_stack(level, |frame| {
            let own = frame.source().short_src.is_some_and(|source| source == called);
            own.then(|| frame.current_line()).flatten()
        })
        .flatten()
    })
}

fn words(lua: &Lua, words: &[&[u8]]) -> mlua::Result<Table> {
    let table = lua.create_table_with_capacity(words.len(), 0)?;
    for word in words {
        table.raw_push(lua.create_string(word)?)?;
    }
    Ok(table)
}

/// Called wherever an error was caught: a budget that ran out is thrown again; what a command answered becomes a table.
fn install_check(lua: &Lua, functions: &Table, meter: &Rc<Meter>) -> mlua::Result<()> {
    lua.set_named_registry_value(RAW_PCALL, lua.globals().get::<Function>("pcall")?)?;
    let meter = Rc::clone(meter);
    let check = lua.create_function(move |lua, (ok, thrown): (bool, Value)| {
        if !ok && is_out_of_memory(&thrown) {
            return Err(out_of_memory());
        }
        if !ok {
            meter.note_limit(&arrived(lua, thrown)?);
        }
        meter.use_up(FUNCTION_INSTRUCTIONS)
    })?;
    functions.set("check", check)?;
    let thrown = lua.create_function(|lua, thrown: Value| {
        let thrown = arrived(lua, thrown)?;
        if let Some(error) = convert::refusal(&thrown) {
            return convert::error_table(lua, &error);
        }
        match &thrown {
            Value::Error(error) => {
                let text = convert::innermost(error);
                lua.create_string(convert::without_place(text.as_bytes())).map(Value::String)
            }
            Value::String(text) => {
                let bytes = text.as_bytes();
                let own = convert::without_place(&bytes);
                if own.len() == bytes.len() {
                    return Ok(thrown.clone());
                }
                lua.create_string(own).map(Value::String)
            }
            _ => Ok(thrown),
        }
    })?;
    functions.set("thrown", thrown)
}
