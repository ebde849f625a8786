//! An interpreter with the sandbox of the scripts (`prelude.lua`), and how one runs in it.

use std::cell::Cell;
use std::rc::Rc;

use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, RegistryKey, Table, Value, VmState};
use steadfast_core::error::ReplyError;
use steadfast_core::functions::{Function as Registered, WRONG_NAME};
use steadfast_core::reply::Reply;
use steadfast_core::script::{ScriptBudget, ScriptFailure, ScriptFlags, ScriptHost};

use crate::calls::HOST;
use crate::meter::{Meter, Use, is_memory_error, is_out_of_memory};
use crate::pace::Pace;
use crate::{
    HOOK_INSTRUCTIONS, INDEX, Thrown, arrived, calls, compile, convert, current_line,
    install_check, install_counters, interpreter, prelude_code, random, strings, words,
};

/// What runs in an interpreter.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Program {
    /// A script is all there is.
    #[default]
    Script,
    /// A library, which registers functions.
    Library,
}

impl Program {
    /// What Redis calls its text.
    pub(crate) const fn source(self) -> &'static str {
        match self {
            Self::Script => "user_script",
            Self::Library => "user_function",
        }
    }
}

/// Where a run begins.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Entry<'a> {
    /// At the first line, and ends at the last.
    Script,
    /// The same, to see what functions a library has.
    Library,
    /// The same, and then in this function of the library.
    Function(&'a str),
}

/// A script that is to run, or a library.
pub(crate) struct Script<'a> {
    /// Of its text, in hex.
    pub(crate) sha: &'a str,
    pub(crate) entry: Entry<'a>,
    pub(crate) body: &'a [u8],
    pub(crate) keys: &'a [&'a [u8]],
    pub(crate) argv: &'a [&'a [u8]],
}

impl Script<'_> {
    pub(crate) const fn program(&self) -> Program {
        if matches!(self.entry, Entry::Script) { Program::Script } else { Program::Library }
    }

    /// What errors call it.
    pub(crate) const fn name(&self) -> &str {
        if let Entry::Function(name) = self.entry { name } else { self.sha }
    }
}

/// See the file's head.
#[derive(Debug)]
pub(crate) struct Sandbox {
    program: Program,
    pub(crate) lua: Lua,
    pub(crate) meter: Rc<Meter>,
    /// Bytes that it had in use before any script.
    pub(crate) base: usize,
    pace: Rc<Pace>,
    /// In the registry, as the next two: a script may use up all references but three, as ever.
    globals: RegistryKey,
    begin: RegistryKey,
    /// Lua's own.
    xpcall: RegistryKey,
    /// Notes the line at which something was thrown.
    handler: Function,
    line: Rc<Cell<usize>>,
    resp3: Rc<Cell<bool>>,
    random: Rc<Cell<u64>>,
}

impl Sandbox {
    pub(crate) fn new(program: Program, to_be_used: Use) -> mlua::Result<Self> {
        let lua = interpreter()?;
        let (meter, pace) = (Rc::new(Meter::new(to_be_used)), Rc::<Pace>::default());
        let functions = lua.create_table()?;
        functions.set("nothing", Value::NULL)?;
        strings::install(&lua, &functions, &meter)?;
        let random = random::install(&lua, &functions, &meter)?;
        install_check(&lua, &functions, &meter)?;
        install_counters(&lua, &functions, &meter)?;
        if meter.is_shared() {
            let counted = Rc::clone(&meter);
            let leave = lua.create_function(move |_, ()| Err::<(), _>(counted.stop()))?;
            functions.set("leave", leave)?;
        }
        let resp3 = calls::install(&lua, &functions, &meter, &pace)?;
        let line = Rc::new(Cell::new(1));
        let seen = Rc::clone(&line);
        let handler = lua.create_function(move |lua, thrown: Value| {
            seen.set(current_line(lua, program.source()).unwrap_or(1));
            Ok(thrown)
        })?;
        let xpcall = lua.create_registry_value(lua.globals().get::<Function>("xpcall")?)?;
        if program == Program::Library {
            functions.set("flags", ScriptFlags::NAMES)?;
            functions.set("wrong_name", WRONG_NAME)?;
        }
        let prelude = lua.load(prelude_code(program)).set_mode(ChunkMode::Binary);
        let (globals, begin): (Table, Function) = prelude.call(functions.clone())?;
        lua.set_named_registry_value(INDEX, functions.get::<Function>("index")?)?;
        lua.set_globals(globals.clone())?;
        let (globals, begin) =
            (lua.create_registry_value(globals)?, lua.create_registry_value(begin)?);
        let base = lua.used_memory();
        Ok(Self {
            program,
            lua,
            meter,
            base,
            pace,
            globals,
            begin,
            xpcall,
            handler,
            line,
            resp3,
            random,
        })
    }

    pub(crate) fn compile(&self, body: &[u8]) -> Result<Function, ReplyError> {
        let script = compile(&self.lua, body, self.program)?;
        let globals: mlua::Result<Table> = self.lua.registry_value(&self.globals);
        let placed = globals.and_then(|globals| script.set_environment(globals));
        placed.map(|_| script).map_err(|error| crate::internal(&error))
    }

    /// Instructions that the last run used up, without what memory cost.
    pub(crate) fn used(&self) -> u64 {
        self.meter.clock()
    }

    /// Runs a script, or a function of a library; `code` is what was compiled of it.
    pub(crate) fn run(
        &self,
        code: &Function,
        script: &Script<'_>,
        budget: ScriptBudget,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure> {
        let read = |value: &Value| convert::to_reply(value, self.resp3.get(), &self.meter);
        let outcome = self.run_to(code, script, budget, host, read)?;
        outcome.map_err(|thrown| ScriptFailure::Error(convert::uncaught(&thrown, script)))
    }

    /// Runs a library's code; answers what it has registered.
    pub(crate) fn load(
        &self,
        code: &Function,
        budget: ScriptBudget,
        host: &mut dyn ScriptHost,
    ) -> Result<Vec<Registered>, ReplyError> {
        let library = Script { sha: "", entry: Entry::Library, body: &[], keys: &[], argv: &[] };
        let read = |value: &Value| registered(value, &self.meter);
        let outcome = self.run_to(code, &library, budget, host, read);
        let outcome = outcome.map_err(|failure| match failure {
            ScriptFailure::Error(error) | ScriptFailure::BudgetExceeded(error) => error,
        })?;
        outcome.map_err(|thrown| {
            let text = convert::text_of(&thrown, Program::Library.source());
            ReplyError::made([b"ERR Error registering functions: ", &text[..]].concat())
        })
    }

    /// Runs it, and reads by `read` what it answered; or says what it threw.
    fn run_to<T>(
        &self,
        code: &Function,
        script: &Script<'_>,
        budget: ScriptBudget,
        host: &mut dyn ScriptHost,
        read: impl Fn(&Value) -> mlua::Result<T>,
    ) -> Result<Result<T, Thrown>, ScriptFailure> {
        self.meter.begin(budget.instructions_max, budget.memory_bytes_max);
        self.line.set(1);
        self.resp3.set(false);
        self.random.set(random::begin(host.seed()));
        let outcome = HOST.set(host, || self.run_counted(code, script, budget, read));
        self.lua.remove_global_hook();
        let out_of_memory = match &outcome {
            Err(error) => is_memory_error(error),
            Ok(Err(thrown)) => is_out_of_memory(&thrown.value),
            Ok(Ok(_)) => false,
        };
        if let Some(why) = self.meter.ended() {
            return Err(ScriptFailure::BudgetExceeded(why));
        }
        if self.meter.is_stopped() || out_of_memory {
            let what =
                if out_of_memory { "memory" } else { "instructions (script-instructions-max)" };
            return Err(ScriptFailure::BudgetExceeded(ReplyError::made(format!(
                "ERR the script was stopped: it used up its budget of {what}; nothing that it wrote was kept"
            ))));
        }
        Ok(outcome
            .unwrap_or_else(|error| Err(Thrown { value: Value::Error(error.into()), line: 1 })))
    }

    /// What it answered, or what it threw.
    fn run_counted<T>(
        &self,
        code: &Function,
        script: &Script<'_>,
        budget: ScriptBudget,
        read: impl Fn(&Value) -> mlua::Result<T>,
    ) -> mlua::Result<Result<T, Thrown>> {
        let Self { lua, meter, pace, .. } = self;
        let begin: Function = lua.registry_value(&self.begin)?;
        let words = (words(lua, script.keys)?, words(lua, script.argv)?);
        let of_library: Function;
        let code = match script.entry {
            Entry::Script => {
                begin.call::<()>(words)?;
                code
            }
            Entry::Library | Entry::Function(_) => {
                let name = if let Entry::Function(name) = script.entry { Some(name) } else { None };
                of_library = begin.call((words.0, words.1, code, name))?;
                &of_library
            }
        };
        drop(begin);
        if meter.is_shared() {
            pace.begin_shared(lua, self.base);
        } else {
            pace.begin(lua, budget.memory_bytes_max);
        }
        lua.set_memory_limit(pace.limit())?;
        let (counted, paced) = (Rc::clone(meter), Rc::clone(pace));
        let triggers = HookTriggers::new().every_nth_instruction(HOOK_INSTRUCTIONS);
        lua.set_global_hook(triggers, move |lua, _| {
            counted.use_up(u64::from(HOOK_INSTRUCTIONS))?;
            if counted.clock() % 100_000 < u64::from(HOOK_INSTRUCTIONS) {
                HOST.with(|host| host.poll()).map_err(|error| counted.end(error))?;
            }
            paced.look(lua, &counted).map(|()| VmState::Continue)
        })?;
        let xpcall: Function = lua.registry_value(&self.xpcall)?;
        let (ok, value): (bool, Value) = xpcall.call((code, &self.handler))?;
        lua.remove_global_hook(); // what comes now is counted by itself
        if meter.is_shared() && !pace.is_kept(lua) {
            return Err(meter.stop());
        }
        if ok {
            return read(&value).map(Ok);
        }
        let value = arrived(lua, value)?;
        meter.note_limit(&value);
        Ok(Err(Thrown { value, line: self.line.get() }))
    }
}

/// What `functions.lua` answers of a library: each function's name, description and flags. Lua has a text once, however many functions are
/// described by it; here each has its own.
fn registered(value: &Value, meter: &Meter) -> mlua::Result<Vec<Registered>> {
    let Value::Table(all) = value else { return Ok(Vec::new()) };
    let (mut functions, mut bytes) = (Vec::new(), 0);
    for function in all.sequence_values::<Table>() {
        let function = function?;
        let description: Value = function.raw_get(2)?;
        bytes += description.as_string().map_or(0, |text| text.as_bytes().len());
        meter.check_size(bytes)?;
        functions.push(Registered {
            name: function.raw_get(1)?,
            description: description.as_string().map(|text| text.as_bytes().to_vec()),
            flags: ScriptFlags::from_bits(function.raw_get(3)?).unwrap_or_default(),
        });
    }
    Ok(functions)
}
