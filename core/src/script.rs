//! The script port: what the core asks of a Lua implementation, and what a script may ask of the core.
//! The one adapter is the crate `steadfast-lua`; the core itself links no interpreter.

use alloc::vec::Vec;

use sha1::{Digest, Sha1};

use crate::error::ReplyError;
use crate::functions::Function;
use crate::reply::Reply;
use crate::words::words;

/// What instructions stand for: whatever a script does costs as many as the interpreter runs in that time, give or take half.
pub const INSTRUCTIONS_PER_SECOND: u64 = 200_000_000;
/// Bytes that a command reads or writes for the price of an instruction.
pub const BYTES_PER_INSTRUCTION: u64 = 16;

/// An engine may run a script of up to this many instructions in a faster way that does not count them, on some replicas only.
pub const SHORT_SCRIPT_INSTRUCTIONS_MAX: u64 = 400_000;
/// What it may take to compile a text.
const COMPILING_INSTRUCTIONS_MAX: u64 = INSTRUCTIONS_PER_SECOND;
/// What it takes to compile a word, with what stands behind it.
const INSTRUCTIONS_PER_WORD: u64 = 20;
/// Words that make Lua's compiler go through all jumps of their expression or loop once more.
const JUMPS: [&[u8]; 4] = [b"and", b"or", b"elseif", b"break"];

/// Nothing counts what the compiler does, so it is not begun where that may be too much. Returns the estimate, in instructions.
///
/// # Errors
/// The text is too long, or has too many branches.
pub(crate) fn check_compiling(code: &[u8]) -> Result<u64, ReplyError> {
    let (mut words, mut jumps) = (0, 0);
    for word in code.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_') {
        words += 1;
        jumps += u64::from(JUMPS.contains(&word));
    }
    let instructions = words * INSTRUCTIONS_PER_WORD + jumps * jumps / 2;
    if instructions <= COMPILING_INSTRUCTIONS_MAX {
        return Ok(instructions);
    }
    Err(ReplyError::fixed(
        "ERR the script is too long to be compiled, or has too many branches; nothing was run. Divide it into several",
    ))
}

/// Budgets of one script run. Counted, never timed, so that every replica stops at the same instruction.
#[derive(Clone, Copy, Debug)]
pub struct ScriptBudget {
    /// Virtual-machine instructions.
    pub instructions_max: u64,
    /// Bytes that the script's values may take, measured in a fresh interpreter.
    pub memory_bytes_max: usize,
}

/// Why a script did not end by itself.
#[derive(Clone, PartialEq, Debug)]
pub enum ScriptFailure {
    /// An uncaught error, a compile error, or a value that is an error reply: the text for the client.
    /// What the script wrote before it stays, as in Redis.
    Error(ReplyError),
    /// A budget was used up. The core rolls the script's writes back and says so.
    BudgetExceeded(ReplyError),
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
    /// The script holds more memory outside of the interpreter than it may. It must end with `ScriptFailure::BudgetExceeded` and this
    /// error, whatever it catches.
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
    /// Undoes everything the script wrote so far, so that the adapter can run it again from the start
    /// in a fresh interpreter (see `ScriptEngine::run`).
    fn rewind(&mut self);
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

/// What a library came to when it was loaded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Loaded {
    /// What it has registered, in that order. No two have the same name, whatever the case.
    pub functions: Vec<Function>,
    /// What that took out of the budget of instructions.
    pub instructions: u64,
}

/// A Lua 5.1 interpreter. The outcome must be a function of (script, keys, argv, host answers, budget) alone:
/// nothing that an earlier script left in the interpreter, no address, clock or hash seed may show in it.
pub trait ScriptEngine {
    /// Compiles without running; the error is the text that `SCRIPT LOAD` answers.
    fn check(&mut self, body: &[u8]) -> Result<(), ReplyError>;

    /// Runs `body` (`sha` is its lower-case hex SHA-1, the name that Redis's error texts use).
    fn run(
        &mut self,
        sha: &str,
        body: &[u8],
        keys: &[&[u8]],
        argv: &[&[u8]],
        budget: ScriptBudget,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure>;

    /// Runs a library's code, which registers its functions and can do nothing else.
    ///
    /// # Errors
    /// Redis's texts for code that does not compile, or is wrong in what it registers; a budget that ran out.
    fn load(
        &mut self,
        code: &[u8],
        budget: ScriptBudget,
        host: &mut dyn ScriptHost,
    ) -> Result<Loaded, ReplyError>;

    /// Runs a function of a library, whose code runs anew before it, within the same budget: what an earlier call has left in the
    /// library's variables must not show.
    fn call(
        &mut self,
        callee: Callee<'_>,
        keys: &[&[u8]],
        argv: &[&[u8]],
        budget: ScriptBudget,
        host: &mut dyn ScriptHost,
    ) -> Result<Reply<'static>, ScriptFailure>;

    /// The instructions that the last `run` or `call` used, including the commands that it called, or 0 if they were not counted. For a
    /// script that stayed within its budgets, a result above [`SHORT_SCRIPT_INSTRUCTIONS_MAX`] must be the same on every replica.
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

/// What the machine needs of its surroundings while it applies: an interpreter, and a net under panics.
pub trait Surroundings {
    /// Runs `work` with the interpreter; answers false if it panicked. With it a panic of one command becomes that command's
    /// error reply, after its writes were undone, instead of a crash loop of every replica (`std::panic::catch_unwind`).
    fn contain(&mut self, work: &mut dyn FnMut(&mut dyn ScriptEngine)) -> bool;
}

/// What a script, or a function of a library, says of itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ScriptFlags(u8);

impl ScriptFlags {
    /// All that Redis knows, in its order; only the first two have a meaning here.
    pub const NAMES: [&'static str; 5] =
        ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];
    /// It must not write.
    pub const NO_WRITES: Self = Self(1);
    /// It may write when memory is full.
    pub const ALLOW_OOM: Self = Self(2);

    /// The one of this name.
    pub fn named(name: &[u8]) -> Option<Self> {
        let at = Self::NAMES.iter().position(|own| own.as_bytes() == name)?;
        Some(Self(1 << at))
    }

    /// The names of those that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let all = Self::NAMES.into_iter().enumerate();
        all.filter(move |(at, _)| self.0 & (1 << at) != 0).map(|(_, name)| name)
    }

    /// Both sets of flags.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether all flags of `other` are set.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// One bit a flag, in the order of the names.
    pub const fn bits(self) -> u8 {
        self.0
    }

    /// The same backwards; none if there is no such flag.
    pub const fn from_bits(bits: u8) -> Option<Self> {
        if bits >> Self::NAMES.len() == 0 { Some(Self(bits)) } else { None }
    }
}

/// What the first line of a script, `#!lua flags=no-writes`, says of the rest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Script<'a> {
    /// What is compiled: without that line, but with its end, so that lines keep their numbers.
    pub code: &'a [u8],
    /// Its flags.
    pub flags: ScriptFlags,
    /// Whether there is such a line: what it does not say of the script does not hold then.
    pub is_declared: bool,
}

impl<'a> Script<'a> {
    /// The same where the caller wants it not to write, whatever it says (`EVAL_RO`).
    ///
    /// # Errors
    /// It says that it writes.
    pub fn read_only(self) -> Result<Self, ReplyError> {
        if self.is_declared && !self.flags.has(ScriptFlags::NO_WRITES) {
            return Err(ReplyError::fixed(
                "ERR Can not execute a script with write flag using *_ro command.",
            ));
        }
        Ok(Self { flags: self.flags.and(ScriptFlags::NO_WRITES), ..self })
    }

    /// Takes the first line off a body, if it is one of those.
    ///
    /// # Errors
    /// Redis's texts for a line that is not understood.
    pub fn parse(body: &'a [u8]) -> Result<Self, ReplyError> {
        let mut script = Self { code: body, flags: ScriptFlags::default(), is_declared: false };
        if !body.starts_with(b"#!") {
            return Ok(script);
        }
        script.is_declared = true;
        let end = body.iter().position(|byte| *byte == b'\n');
        let end = end.ok_or(ReplyError::fixed("ERR Invalid script shebang"))?;
        let (line, code) = body.split_at(end);
        script.code = code;
        let unknown = |text: &[u8], word: &[u8]| ReplyError::made([text, word].concat());
        let invalid = ReplyError::fixed("ERR Invalid engine in script shebang");
        let mut words = words(line).ok_or(invalid)?.into_iter();
        let engine = words.next().unwrap_or_default();
        if engine != b"#!lua" {
            return Err(unknown(b"ERR Unexpected engine in script shebang: ", &engine));
        }
        for word in words {
            let Some(flags) = word.strip_prefix(b"flags=") else {
                return Err(unknown(b"ERR Unknown lua shebang option: ", &word));
            };
            let flags = flags.split(|byte| *byte == b',').filter(|_| !flags.is_empty());
            for flag in flags {
                let Some(flag) = ScriptFlags::named(flag) else {
                    return Err(unknown(b"ERR Unexpected flag in script shebang: ", flag));
                };
                script.flags = script.flags.and(flag);
            }
        }
        Ok(script)
    }
}

/// Lower-case hex SHA-1, the name of a script.
pub fn sha1_hex(body: &[u8]) -> [u8; 40] {
    let digest: [u8; 20] = Sha1::digest(body).into();
    let digit = |nibble: u8| if nibble < 10 { b'0' + nibble } else { b'a' + nibble - 10 };
    let mut hex = [0; 40];
    for (pair, byte) in hex.as_chunks_mut::<2>().0.iter_mut().zip(digest) {
        *pair = [digit(byte >> 4), digit(byte & 15)];
    }
    hex
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the compiler would take minutes for is refused; long programs of the usual kind are not.
    #[test]
    fn what_compiles_too_long_is_refused() {
        let usual = b"if KEYS[1] == 'a' or KEYS[2] then redis.call('GET', KEYS[1]) end\n";
        assert!(check_compiling(&usual.repeat(5000)).is_ok());
        assert!(check_compiling(&b"a or ".repeat(30_000)).is_err());
        assert!(check_compiling(&b"f() ".repeat(5_000_000)).is_err());
    }
}
