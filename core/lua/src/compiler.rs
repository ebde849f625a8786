//! Compiles source text into frozen states, and caches them.
//!
//! Each replica may have different scripts cached, so a cache hit must be indistinguishable from a
//! miss. Compilation always starts from the same sandbox, so its instruction count and memory usage
//! depend only on the source. A cache hit charges the amounts recorded at compile time.

use std::collections::BTreeMap;
use std::rc::Rc;

use steadfast_core::base::cost::INSTRUCTIONS_PER_SECOND;
use steadfast_core::base::error::ReplyError;
use steadfast_core::script::{CallResult, ScriptFailure, ScriptHost};

use crate::arguments::quoted;
use crate::context::RunContext;
use crate::sandbox::{self, SourceKind};
use crate::vm::{self, Frozen, Value};

/// The instruction limit for compiling one script or library. It is independent of
/// `script-instructions-max`, because that setting may change while the compiled code is cached.
const INSTRUCTIONS_MAX: u64 = INSTRUCTIONS_PER_SECOND;
/// The maximum total size of the compiled code in the cache.
const CACHE_BYTES_MAX: usize = 4 << 20;

const TOO_COMPLEX: ReplyError = ReplyError::from_static(
    "ERR the script is too long or has too many branches to compile; nothing was run. Split it \
     into several scripts",
);

/// Compiled code.
pub(crate) struct Compiled {
    /// A child state of the sandbox that holds the code.
    pub(crate) state: Frozen,
    /// The size of `state`.
    pub(crate) bytes: usize,
    /// The cost of compiling.
    pub(crate) instructions: u64,
    text_bytes: usize,
    /// The peak memory reserved while compiling.
    peak_bytes: usize,
}

impl Compiled {
    const fn cached_bytes(&self) -> usize {
        self.text_bytes + self.bytes
    }

    /// Returns the portion of the compilation cost that is charged to every run. Most runs hit the
    /// cache, but any replica may miss. Larger code pays a larger portion, because it is more
    /// likely to be evicted.
    pub(crate) fn instructions_per_run(&self) -> u64 {
        let share = self.cached_bytes().clamp(CACHE_BYTES_MAX / 8, CACHE_BYTES_MAX);
        self.instructions * share as u64 / CACHE_BYTES_MAX as u64
    }
}

/// A cache entry.
struct CacheEntry {
    /// The source text, which is compared on every cache hit. Without this check, a SHA-1 collision
    /// could make replicas run different code, depending on which source they had cached.
    text: Box<[u8]>,
    compiled: Rc<Compiled>,
    /// The value of `Compiler::uses` when this entry was last used.
    last_use: u64,
}

/// A compilation failure, and the number of instructions to charge for it.
pub(crate) type CompileFailure = (ScriptFailure, u64);

/// The compiler for either scripts or function libraries.
pub(crate) struct Compiler {
    kind: SourceKind,
    /// The sandbox and its size in bytes. Built on first use.
    sandbox: Option<(Rc<Frozen>, usize)>,
    /// Keyed by SHA-1.
    cache: BTreeMap<Box<str>, CacheEntry>,
    cache_bytes: usize,
    uses: u64,
}

impl Compiler {
    pub(crate) const fn new(kind: SourceKind) -> Self {
        Self { kind, sandbox: None, cache: BTreeMap::new(), cache_bytes: 0, uses: 0 }
    }

    /// Returns the size of the sandbox and the cache.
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
    ) -> Result<Rc<Compiled>, CompileFailure> {
        self.uses += 1;
        if let Some(CacheEntry { text: cached, compiled, last_use }) = self.cache.get_mut(sha)
            && **cached == *text
        {
            *last_use = self.uses;
            if compiled.peak_bytes > 0 {
                let mut host = CompilerHost::new(host);
                host.reserve(compiled.peak_bytes).map_err(|error| out_of_memory(error, text))?;
                host.release(compiled.peak_bytes);
            }
            return Ok(Rc::clone(compiled));
        }
        let compiled = Rc::new(self.compile(text, host)?);
        if compiled.cached_bytes() <= CACHE_BYTES_MAX {
            self.insert(
                sha,
                CacheEntry {
                    text: text.into(),
                    compiled: Rc::clone(&compiled),
                    last_use: self.uses,
                },
            );
        }
        Ok(compiled)
    }

    fn insert(&mut self, sha: &str, entry: CacheEntry) {
        self.cache_bytes += entry.compiled.cached_bytes();
        self.cache_bytes -=
            self.cache.insert(sha.into(), entry).map_or(0, |old| old.compiled.cached_bytes());
        while self.cache_bytes > CACHE_BYTES_MAX {
            let oldest = self.cache.iter().min_by_key(|(_, entry)| entry.last_use);
            let sha = oldest.expect("a cache with a non-zero size has entries").0.clone();
            self.cache_bytes -=
                self.cache.remove(&sha).map_or(0, |old| old.compiled.cached_bytes());
        }
    }

    /// Compiles `text` without using the cache.
    pub(crate) fn compile(
        &mut self,
        text: &[u8],
        host: &mut dyn ScriptHost,
    ) -> Result<Compiled, CompileFailure> {
        let kind = self.kind;
        let (sandbox, _) = self.sandbox.get_or_insert_with(|| {
            let (sandbox, bytes) = sandbox::build(kind);
            (Rc::new(sandbox), bytes)
        });
        let mut host = CompilerHost::new(host);
        let context = RunContext::new(&mut host, INSTRUCTIONS_MAX);
        let outcome = context.meter.contain(|| {
            vm::freeze(Some(sandbox), &context, |state| {
                state
                    .compile(text, kind.chunk_name())
                    .map_err(|message| syntax_error(kind, message))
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
            Err(error) => Err(out_of_memory(error, text)),
        }
    }
}

/// Returns an out-of-memory failure. On a cache hit, there is no way to tell how far compilation
/// would have progressed, so both hits and misses are charged based on the length of the source.
fn out_of_memory(error: ReplyError, text: &[u8]) -> CompileFailure {
    (ScriptFailure::BudgetExceeded(error), INSTRUCTIONS_MAX.min(16 * text.len() as u64))
}

fn syntax_error(kind: SourceKind, message: Value<'_>) -> ReplyError {
    let message = if let Value::String(text) = message { text.bytes() } else { &[] };
    let description = match kind {
        SourceKind::Script => "script (new function)",
        SourceKind::Library => "function",
    };
    ReplyError::new(format!("ERR Error compiling {description}: {}", quoted(message)))
}

/// Wraps the host during compilation and records peak memory usage. The wrapper hides the amount of
/// available memory, which would otherwise affect garbage collection.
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
    fn call(&mut self, _: &[&[u8]]) -> Result<CallResult, ReplyError> {
        unreachable!("no script runs during compilation")
    }

    fn seed(&self) -> u64 {
        0
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), ReplyError> {
        // The shortfall determines how many keys are evicted. Cap it at one byte, so that a cache
        // hit and a miss behave the same.
        self.host.reserve(bytes.min(self.host.available_bytes().saturating_add(1)))?;
        self.reserved += bytes;
        self.peak = self.peak.max(self.reserved);
        Ok(())
    }

    fn release(&mut self, bytes: usize) {
        self.reserved -= bytes;
        self.host.release(bytes);
    }

    fn report_exhausted_budget(&mut self) {
        self.host.report_exhausted_budget();
    }

    fn poll(&mut self) -> Result<(), ReplyError> {
        self.host.poll()
    }
}
