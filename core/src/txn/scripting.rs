//! Scripts: their cache, their budgets, and what they call.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::script_calls::UNKNOWN_IN_SCRIPT;
use super::{Handler, RunningScript, Txn};
use crate::acl::{Asked, Attempt, Context};
use crate::base::canary::{Canary, is_planted};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::entry::aliases::Renamed;
use crate::script::cache::{self, ScriptSha, parse_sha, sha_text};
use crate::script::{Called, Script, ScriptEngine, ScriptFailure, ScriptFlags, ScriptHost};
use crate::spec::local_commands::{ANY, SELECT};
use crate::spec::{CommandSpec, Flags, Keys};
use crate::state::Savepoint;

/// Where a running script began, and how far it is.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ScriptRun {
    start: Savepoint,
    /// The database that is selected again when it has ended.
    db: usize,
    /// Calls it made so far: each has a seed of its own.
    pub(super) calls: u64,
    /// Whether its first line promises not to write.
    no_writes: bool,
    /// Whether it must not begin to write what may need more memory.
    is_full: bool,
}

impl Txn<'_> {
    const NESTED: ReplyError = ReplyError::fixed("ERR a script can't run another one");

    /// Puts a script that compiles into the replicated cache, to stay there unless it came by EVAL. A script that only this node runs
    /// goes into the node's own cache instead.
    ///
    /// # Errors
    /// It does not compile, or [`Self::SCRIPT_CACHE_FULL`].
    pub(crate) fn cache_script(
        &mut self,
        sha: ScriptSha,
        body: &[u8],
        is_evaled: bool,
    ) -> Result<()> {
        let is_cached_locally = self.is_local() && self.state.local.scripts.get(&sha).is_some();
        if is_cached_locally || self.state.scripts.has(&sha, is_evaled) {
            drop(self.use_script(&sha, true)); // of those that may be forgotten it is the last one now
            return Ok(());
        }
        let (name, code) = (sha_text(&sha), Script::parse(body)?.code);
        self.with_engine(|engine, host| engine.check(name, code, host))??;
        if self.is_local() {
            self.state.local.scripts.add(sha, body);
            return Ok(());
        }
        // EVAL must work on a full node, because the script may free memory.
        let limits = self.state.limits();
        let is_skipped = is_evaled && limits.stored + cache::size(body) as u64 > limits.stored_max;
        let is_cached = !is_skipped && self.state.add_script(sha, body, is_evaled);
        if is_cached { Ok(()) } else { Err(Self::SCRIPT_CACHE_FULL) }
    }

    /// The body of a cached script that is about to run, behind its name as it is kept.
    pub(crate) fn cached_script(
        &mut self,
        sha: &[u8],
        read_only: bool,
    ) -> Option<(ScriptSha, Arc<[u8]>)> {
        let sha = parse_sha(sha)?;
        Some((sha, self.use_script(&sha, read_only)?))
    }

    /// Empties the script cache.
    pub fn flush_scripts(&mut self) {
        self.state.flush_scripts();
        if let Some(engine) = self.engine.as_deref_mut() {
            engine.forget();
        }
    }

    /// Runs a script with this transaction as its host (EVAL, EVALSHA; those that end with _RO let it not write).
    pub(crate) fn run_script(
        &mut self,
        (sha, body): (&ScriptSha, &[u8]),
        (keys, argv): (&[&[u8]], &[&[u8]]),
        read_only: bool,
    ) -> Result<Reply<'static>> {
        let script = Script::parse(body)?;
        let sha = sha_text(sha);
        self.run_as(script, read_only, |engine, instructions_max, host| {
            engine.run(sha, script.code, keys, argv, instructions_max, host)
        })
    }

    /// Runs a script or a function, which is what it says of itself, by `work`.
    /// A budget that ran out rolls its writes back, and the error says so.
    pub(super) fn run_as(
        &mut self,
        script: Script<'_>,
        read_only: bool,
        work: impl FnOnce(
            &mut dyn ScriptEngine,
            u64,
            &mut Self,
        ) -> Result<Reply<'static>, ScriptFailure>,
    ) -> Result<Reply<'static>> {
        let script = if read_only { script.read_only()? } else { script };
        let no_writes = script.flags.contains(ScriptFlags::NO_WRITES) || self.is_local();
        let is_full = self.state.is_full() && !script.flags.contains(ScriptFlags::ALLOW_OOM);
        if is_full && script.is_declared && !no_writes {
            return Err(self.state.out_of_memory());
        }
        if self.state.lacks_replicas() && script.is_declared && !no_writes {
            return Err(ReplyError::NO_REPLICAS);
        }
        // The script cache may have grown.
        self.state.budget().leave(self.state.budget().enter(), self.state.held_bytes())?;
        let request = self.state.begin_script();
        self.script =
            ScriptRun { start: self.state.savepoint(), db: self.db, calls: 0, no_writes, is_full };
        let instructions_max = self.settings().script_instructions_max();
        let outcome = self.with_engine(|engine, host| work(engine, instructions_max, host));
        let outcome = outcome.unwrap_or_else(|error| Err(ScriptFailure::Error(error)));
        self.db = self.script.db;
        let reply = match outcome {
            Ok(reply) => Ok(reply),
            Err(ScriptFailure::Error(error)) => Err(error),
            Err(ScriptFailure::BudgetExceeded(error)) => {
                if !is_planted(Canary::StoppedScriptStays) {
                    self.take_back();
                }
                Err(error)
            }
        };
        if let Err(error) | Ok(Reply::Error(error)) = &reply {
            self.state.local.script_report.end_with_error(error);
        }
        self.state.end_script(request);
        reply
    }

    /// Runs `work` with the engine and with this transaction as its host, and counts the engine's instructions.
    ///
    /// # Errors
    /// A script is already running.
    pub(super) fn with_engine<T>(
        &mut self,
        work: impl FnOnce(&mut dyn ScriptEngine, &mut Self) -> T,
    ) -> Result<T> {
        let engine = self.engine.take().ok_or(Self::NESTED)?;
        let mark = self.state.work().mark();
        let outcome = work(engine, self);
        // The commands that the script has called are counted already.
        let counted = self.state.work().instructions_since(mark);
        self.state.work().run(engine.last_run_instructions().saturating_sub(counted));
        self.engine = Some(engine);
        Ok(outcome)
    }
}

impl ScriptHost for Txn<'_> {
    fn call(&mut self, argv: &[&[u8]]) -> Result<Called> {
        self.script.calls += 1;
        self.state.local.lru.next_command();
        self.state.local.record_script_call(self.db, argv);
        let renamed = self.by.map_or_else(Renamed::default, |by| by.renamed);
        let name = *argv.first().expect("the engine refuses a call without arguments");
        let Some(real) = renamed.real(name) else {
            return Ok(Called { reply: Reply::Error(UNKNOWN_IN_SCRIPT), instructions: 0 });
        };
        if real != name {
            let words: Vec<&[u8]> =
                core::iter::once(real).chain(argv.iter().skip(1).copied()).collect();
            return self.call_real(&words);
        }
        self.call_real(argv)
    }

    fn poll(&mut self) -> Result<()> {
        let polled = self.monitor.poll(&RunningScript {
            state: self.state,
            table: self.commands.table,
            command: self.command,
        });
        if self.is_local() { polled } else { Ok(()) } // one replica must not end a script that the others finish
    }

    fn may_call(&self, argv: &[&[u8]]) -> bool {
        if !self.state.is_guarded(self.by) {
            return true;
        }
        let asked = match (self.commands.table.identify(argv), self.script_only_command(argv)) {
            (Some(spec), _) => Asked::new(spec, argv),
            (None, Some(spec)) => Asked::new(spec, argv),
            (None, None) => Asked::new(&ANY, argv),
        };
        self.state.check(self.by, &asked).is_ok()
    }

    fn available_bytes(&self) -> usize {
        self.state.budget().available() as usize
    }

    fn reserve(&mut self, bytes: usize) -> Result<()> {
        self.state.budget().reserve(bytes)
    }

    fn release(&mut self, bytes: usize) {
        self.state.budget().release(bytes);
    }

    fn log(&mut self, level: u8, message: &[u8]) {
        self.state.local.script_report.log(level, message);
    }

    fn seed(&self) -> u64 {
        self.seed
    }
}

impl<'a> Txn<'a> {
    /// Undoes what the script wrote.
    fn take_back(&mut self) {
        self.state.take_back(self.script.start);
        self.db = self.script.db;
        self.script.calls = 0;
    }

    /// Runs a command for who holds a lock: any that a transaction can have, but one that is fenced itself.
    pub(crate) fn run_for_holder(&mut self, argv: &[&[u8]]) -> Result<Reply<'static>> {
        let renamed = self.by.map_or_else(Renamed::default, |by| by.renamed);
        let (name, rest) = argv.split_first().ok_or(ReplyError::SYNTAX)?;
        let real = renamed.real(name).unwrap_or_default(); // a disabled command is unknown
        let words: Vec<&[u8]> = core::iter::once(real).chain(rest.iter().copied()).collect();
        let spec = self.commands.table.resolve(&words)?;
        if matches!(spec.keys, Keys::Fenced { .. }) || spec.flags.contains(Flags::PUB_SUB) {
            return Err(ReplyError::fixed("ERR this command can't be fenced; it was not run"));
        }
        if self.state.is_guarded(self.by) {
            let attempt = Attempt { context: Context::Multi, ..self.attempt() };
            self.state.permit(attempt, spec, &words)?;
        }
        if spec.flags.contains(Flags::DENY_OOM) && self.state.is_full() {
            return Err(self.state.out_of_memory());
        }
        self.run(spec, &words)
    }

    /// Runs a script's call of a command by its own name.
    fn call_real(&mut self, argv: &[&[u8]]) -> Result<Called> {
        if let Some(selected) = self.selected_database(argv) {
            let selected = self.permit_select(argv).and(selected);
            self.state.local.script_report.count_call(SELECT.name, selected.is_err());
            let reply = match selected {
                Ok(db) => {
                    self.db = db;
                    Reply::Ok
                }
                Err(error) => self.failed_call(error),
            };
            return Ok(Called { reply, instructions: 0 });
        }
        let work = self.state.work().mark();
        let outcome = self.call_command(argv);
        self.state.budget().reserve(0)?; // a script cannot catch this error
        let reply = outcome.unwrap_or_else(|error| self.failed_call(error));
        Ok(Called { reply, instructions: self.state.work().instructions_since(work) })
    }

    /// Counts the error of a script's call for `INFO errorstats`, and returns it as the call's reply.
    #[cold]
    fn failed_call(&mut self, error: ReplyError) -> Reply<'static> {
        self.state.local.script_report.count_error(&error);
        Reply::Error(error)
    }

    /// Checks that the running script may call a command of the core's table.
    pub(super) fn admit_call(&mut self, spec: &CommandSpec<Handler>, argv: &[&[u8]]) -> Result<()> {
        if self.script.no_writes && spec.handler.is_write() {
            return Err(ReplyError::fixed(
                "ERR Write commands are not allowed from read-only scripts.",
            ));
        }
        if self.state.lacks_replicas() && spec.writes_data() {
            return Err(ReplyError::NO_REPLICAS);
        }
        // What has begun to write goes on: half of it would be worse than a little too much.
        let is_new = !self.state.has_changed_since(&self.script.start);
        if self.script.is_full && is_new && spec.flags.contains(Flags::DENY_OOM) {
            return Err(self.state.out_of_memory());
        }
        if self.state.is_guarded(self.by) {
            self.state.permit(self.attempt(), spec, argv)?;
        }
        Ok(())
    }

    pub(super) const fn attempt(&self) -> Attempt<'a> {
        Attempt {
            by: self.by,
            node: self.caller.node,
            client: self.caller.client,
            context: Context::Lua,
        }
    }

    /// SELECT is a gateway's command to everybody but scripts.
    fn permit_select(&mut self, argv: &[&[u8]]) -> Result<()> {
        if !self.state.is_guarded(self.by) {
            return Ok(());
        }
        self.state.permit(self.attempt(), &SELECT, argv)
    }
}
