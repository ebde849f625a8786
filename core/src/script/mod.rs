//! Scripts and functions: the engine trait, the script cache and function libraries.
//!
//! The interface between the state machine and a Lua engine. The crate `steadfast-lua` implements it; the core links no interpreter.

pub(crate) mod cache;
pub mod functions;
pub mod monitor;
pub mod report;

use alloc::vec::Vec;

use sha1::{Digest, Sha1};

use functions::Function;
use monitor::ScriptMonitor;

use crate::base::error::ReplyError;
use crate::base::quoting::words;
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

/// What the machine needs of its surroundings while it applies: an interpreter, and a net under panics.
pub trait Surroundings {
    /// Runs `work` with the interpreter and a monitor; answers false if it panicked. With it a panic of one command becomes that command's
    /// error reply, after its writes were undone, instead of a crash loop of every replica (`std::panic::catch_unwind`).
    fn contain(
        &mut self,
        work: &mut dyn FnMut(&mut dyn ScriptEngine, &mut dyn ScriptMonitor),
    ) -> bool;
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

    /// Whether the first line of a script's body has the flag `no-writes`.
    pub(crate) fn declares_no_writes(body: &[u8]) -> bool {
        Script::parse(body).is_ok_and(|script| script.flags.has(ScriptFlags::NO_WRITES))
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
        let (line, code) =
            split_shebang(body).ok_or(ReplyError::fixed("ERR Invalid script shebang"))?;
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

/// Splits `text` before its first line end. Returns `None` if there is none within 1024 bytes: the line is parsed for every call, and
/// that work is not charged.
pub(crate) fn split_shebang(text: &[u8]) -> Option<(&[u8], &[u8])> {
    text.iter().take(1024).position(|byte| *byte == b'\n').map(|end| text.split_at(end))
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
