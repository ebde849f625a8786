//! Compiles source text into frozen states, and caches them.
//!
//! Replicas cache different scripts, so a hit must be indistinguishable from a miss. Compiling starts from the same sandbox each time,
//! which makes its cost and its memory a function of the text. A hit charges the recorded amounts.

use std::collections::BTreeMap;
use std::rc::Rc;

use steadfast_core::base::cost::INSTRUCTIONS_PER_SECOND;
use steadfast_core::base::error::ReplyError;
use steadfast_core::script::{Called, ScriptFailure, ScriptHost};

use crate::arguments::quoted;
use crate::context::Context;
use crate::sandbox::{self, Kind};
use crate::vm::{self, Frozen, Value};

/// The limit on compiling one text. It is independent of `script-instructions-max`, which may change while the text is cached.
const INSTRUCTIONS_MAX: u64 = INSTRUCTIONS_PER_SECOND;
/// Bytes of compiled code that the cache keeps.
const CACHE_BYTES_MAX: usize = 4 << 20;

const TOO_COMPLEX: ReplyError = ReplyError::fixed(
    "ERR the script is too long to be compiled, or has too many branches; nothing was run. Split it into several scripts",
);

/// Compiled code.
pub(crate) struct Compiled {
    /// A child of the sandbox whose script is the code.
    pub(crate) state: Frozen,
    /// The size of `state`.
    pub(crate) bytes: usize,
    /// What compiling has cost.
    pub(crate) instructions: u64,
    text_bytes: usize,
    /// The most memory that compiling has reserved.
    peak_bytes: usize,
}

impl Compiled {
    const fn cached_bytes(&self) -> usize {
        self.text_bytes + self.bytes
    }

    /// The part of the cost of compiling that each run pays. Most runs find their code in the cache, but any replica may not, and larger
    /// code is less likely to stay there.
    pub(crate) fn instructions_per_run(&self) -> u64 {
        let share = self.cached_bytes().clamp(CACHE_BYTES_MAX / 8, CACHE_BYTES_MAX);
        self.instructions * share as u64 / CACHE_BYTES_MAX as u64
    }
}

/// An entry of the cache.
struct Cached {
    /// Two texts can have the same SHA-1, and must not be confused on the replicas that have cached one of them.
    text: Box<[u8]>,
    compiled: Rc<Compiled>,
    /// The value of `Compiler::uses` at the last use.
    last_use: u64,
}

/// A failure to compile, and the instructions to charge for it.
pub(crate) type Failed = (ScriptFailure, u64);

/// The compiler for one kind of source text.
pub(crate) struct Compiler {
    kind: Kind,
    /// Built on first use, with its size in bytes.
    sandbox: Option<(Rc<Frozen>, usize)>,
    /// By SHA-1.
    cache: BTreeMap<Box<str>, Cached>,
    cache_bytes: usize,
    uses: u64,
}

impl Compiler {
    pub(crate) const fn new(kind: Kind) -> Self {
        Self { kind, sandbox: None, cache: BTreeMap::new(), cache_bytes: 0, uses: 0 }
    }

    /// The size of the sandbox and the cache.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.cache_bytes + self.sandbox.as_ref().map_or(0, |(_, bytes)| *bytes)
    }

    pub(crate) fn clear(&mut self) {
        self.cache.clear();
        self.cache_bytes = 0;
    }

    /// Returns the compiled form of `text`, whose SHA-1 is `sha`, from the cache if possible.
    pub(crate) fn get(
        &mut self,
        sha: &str,
        text: &[u8],
        host: &mut dyn ScriptHost,
    ) -> Result<Rc<Compiled>, Failed> {
        self.uses += 1;
        if let Some(Cached { text: cached, compiled, last_use }) = self.cache.get_mut(sha)
            && **cached == *text
        {
            *last_use = self.uses;
            if compiled.peak_bytes > 0 {
                let mut host = CompilerHost::new(host);
                host.reserve(compiled.peak_bytes).map_err(|error| stopped(error, text))?;
                host.release(compiled.peak_bytes);
            }
            return Ok(Rc::clone(compiled));
        }
        let compiled = Rc::new(self.compile(text, host)?);
        if compiled.cached_bytes() <= CACHE_BYTES_MAX {
            self.insert(
                sha,
                Cached { text: text.into(), compiled: Rc::clone(&compiled), last_use: self.uses },
            );
        }
        Ok(compiled)
    }

    fn insert(&mut self, sha: &str, entry: Cached) {
        self.cache_bytes += entry.compiled.cached_bytes();
        self.cache_bytes -=
            self.cache.insert(sha.into(), entry).map_or(0, |old| old.compiled.cached_bytes());
        while self.cache_bytes > CACHE_BYTES_MAX {
            let oldest = self.cache.iter().min_by_key(|(_, entry)| entry.last_use);
            let sha = oldest.expect("the bytes belong to entries").0.clone();
            self.cache_bytes -=
                self.cache.remove(&sha).map_or(0, |old| old.compiled.cached_bytes());
        }
    }

    /// Compiles `text` without using the cache.
    pub(crate) fn compile(
        &mut self,
        text: &[u8],
        host: &mut dyn ScriptHost,
    ) -> Result<Compiled, Failed> {
        let kind = self.kind;
        let (sandbox, _) = self.sandbox.get_or_insert_with(|| {
            let (sandbox, bytes) = sandbox::build(kind);
            (Rc::new(sandbox), bytes)
        });
        let mut host = CompilerHost::new(host);
        let context = Context::new(&mut host, INSTRUCTIONS_MAX);
        let outcome = context.meter.contain(|| {
            vm::freeze(Some(sandbox), &context, |state| {
                state.compile(text, kind.chunk_name()).map_err(|it| syntax_error(kind, it))
            })
        });
        let (instructions, bytes) = (context.meter.instructions(), context.meter.used_bytes());
        drop(context);
        match outcome {
            Ok(Ok(state)) => Ok(Compiled {
                state,
                bytes,
                instructions,
                text_bytes: text.len(),
                peak_bytes: host.peak,
            }),
            Ok(Err(error)) => Err((ScriptFailure::Error(error), instructions)),
            Err(_) if instructions > INSTRUCTIONS_MAX => {
                Err((ScriptFailure::Error(TOO_COMPLEX), instructions))
            }
            Err(error) => Err(stopped(error, text)),
        }
    }
}

/// The failure for a lack of memory. A hit cannot know how far a miss would have come, so both are charged by the length of the text.
fn stopped(error: ReplyError, text: &[u8]) -> Failed {
    (ScriptFailure::BudgetExceeded(error), INSTRUCTIONS_MAX.min(16 * text.len() as u64))
}

fn syntax_error(kind: Kind, message: Value<'_>) -> ReplyError {
    let message = if let Value::String(text) = message { text.bytes() } else { &[] };
    let what = match kind {
        Kind::Script => "script (new function)",
        Kind::Library => "function",
    };
    ReplyError::made(format!("ERR Error compiling {what}: {}", quoted(message)))
}

/// The host while compiling. It hides the available memory, which would influence garbage collection, and records the peak.
struct CompilerHost<'h> {
    host: &'h mut dyn ScriptHost,
    reserved: usize,
    peak: usize,
}

impl<'h> CompilerHost<'h> {
    fn new(host: &'h mut dyn ScriptHost) -> Self {
        Self { host, reserved: 0, peak: 0 }
    }
}

impl ScriptHost for CompilerHost<'_> {
    fn call(&mut self, _: &[&[u8]]) -> Result<Called, ReplyError> {
        unreachable!("no script runs while it is compiled")
    }

    fn seed(&self) -> u64 {
        0
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), ReplyError> {
        // The amount that is missing decides how many keys are evicted. It is always one byte, for a hit as for a miss.
        self.host.reserve(bytes.min(self.host.available_bytes().saturating_add(1)))?;
        self.reserved += bytes;
        self.peak = self.peak.max(self.reserved);
        Ok(())
    }

    fn release(&mut self, bytes: usize) {
        self.reserved -= bytes;
        self.host.release(bytes);
    }

    fn poll(&mut self) -> Result<(), ReplyError> {
        self.host.poll()
    }
}
