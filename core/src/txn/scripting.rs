//! Script caching and execution, script budgets, and the commands that scripts call.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::script_calls::UNKNOWN_IN_SCRIPT;
use super::{Handler, RunningScript, Txn};
use crate::acl::{AclCaller, AclContext, AclRequest};
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::{EXCESS_INSTRUCTIONS_MAX, INSTRUCTIONS_PER_SECOND};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::entry::aliases::RenamedCommands;
use crate::level_1;
use crate::script::cache::{self, ScriptSha, parse_sha, sha_text};
use crate::script::{CallResult, Script, ScriptEngine, ScriptFailure, ScriptFlags, ScriptHost};
use crate::shard::{merge_slots, slot_of_command};
use crate::spec::local_commands::{ANY, SELECT};
use crate::spec::{CommandSpec, Flags};
use crate::state::Savepoint;
use crate::state::users::{authorize, check_permission, needs_acl_check};

/// A script that any budget stops after this much work counts as having exhausted its work budget.
/// An endless loop that allocates runs out of memory first, but can take almost as long.
const WASTED_INSTRUCTIONS_MAX: u64 = INSTRUCTIONS_PER_SECOND / 20;
/// `os.clock` wraps around, so that a double still resolves a single instruction.
const CLOCK_PERIOD_US: u64 = 1_000_000_000_000;

const SCRIPT_LEFT_SLOT: ReplyError = ReplyError::from_static(
    "ERR Script attempted to access keys that do not hash to the same slot; its writes were rolled \
     back. Give all keys of a script the same hash tag",
);
const SCRIPT_LEFT_SHARD: ReplyError = ReplyError::from_static(
    "ERR Script attempted to access a non local key in a cluster node; its writes were rolled back. \
     Pass the key in KEYS, so that the client can choose the shard",
);
const UNSUPPORTED_IN_SCRIPT: ReplyError = ReplyError::from_static(
    "ERR the script called a command that scripts cannot use with shards; its writes were rolled back. \
     See docs/sharding.md",
);
const NO_CLUSTER_SCRIPT: ReplyError =
    ReplyError::from_static("ERR Can not run script on cluster, 'no-cluster' flag is set.");
const DEFINITION_IN_FENCED: ReplyError = ReplyError::from_static(
    "ERR with shards, FENCED cannot change settings, queue rules or indexes; the command was not run. \
     Send it without FENCED",
);

/// The state of the running script.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ScriptContext {
    start: Savepoint,
    /// The database to switch back to when the script ends.
    db: usize,
    /// The number of calls so far. Used to give each call a different seed.
    pub(super) calls: u64,
    /// Whether the script is forbidden to write.
    no_writes: bool,
    /// Set if memory is full. The script's first write is then rejected if it may allocate.
    is_full: bool,
    /// On a shard, the slot of the keys that the script or its transaction has used.
    slot: Option<u16>,
}

impl Txn<'_> {
    const NESTED: ReplyError = ReplyError::from_static("ERR a script cannot run another script");

    /// Checks that a script compiles and adds it to the replicated cache. Only scripts added by
    /// EVAL can be evicted later. A script that runs on this node only goes into the node-local
    /// cache instead.
    ///
    /// # Errors
    /// The script does not compile, or the cache is full ([`Self::SCRIPT_CACHE_FULL`]).
    pub(crate) fn cache_script(
        &mut self,
        sha: ScriptSha,
        body: &[u8],
        is_from_eval: bool,
    ) -> Result<()> {
        let is_cached_locally = self.is_local() && self.state.local.scripts.get(&sha).is_some();
        if is_cached_locally || self.state.scripts.has(&sha, is_from_eval) {
            drop(self.use_script(&sha, true)); // marks it as most recently used
            return Ok(());
        }
        let (name, code) = (sha_text(&sha), Script::parse(body)?.code);
        self.with_engine(|engine, host| engine.check(name, code, host))??;
        if self.is_local() {
            self.state.local.scripts.add(sha, body);
            return Ok(());
        }
        // When memory is full, skip caching instead of failing. EVAL must still work, because the
        // script may free memory.
        let limits = self.state.limits();
        let is_skipped =
            is_from_eval && limits.stored + cache::size(body) as u64 > limits.stored_max;
        let is_cached = !is_skipped && self.state.add_script(sha, body, is_from_eval);
        if is_cached { Ok(()) } else { Err(Self::SCRIPT_CACHE_FULL) }
    }

    /// Returns the normalized hash and the body of a cached script that is about to run.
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
            engine.flush_cache();
        }
    }

    /// Runs a script with this transaction as its host. `read_only` is set for EVAL_RO and
    /// EVALSHA_RO.
    pub(crate) fn run_script(
        &mut self,
        (sha, body): (&ScriptSha, &[u8]),
        (keys, argv): (&[&[u8]], &[&[u8]]),
        read_only: bool,
    ) -> Result<Reply<'static>> {
        let script = Script::parse(body)?;
        let sha = sha_text(sha);
        self.run_with_flags(script, read_only, |engine, instructions_max, host| {
            engine.run(sha, script.code, keys, argv, instructions_max, host)
        })
    }

    /// Runs a script or function through `work`, enforcing the flags that `script` declares. If the
    /// script exceeds a budget, its writes are rolled back and the error message mentions the
    /// rollback.
    pub(super) fn run_with_flags(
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
        if script.flags.contains(ScriptFlags::NO_CLUSTER) && self.state.shard().is_some() {
            return Err(NO_CLUSTER_SCRIPT);
        }
        let no_writes = script.flags.contains(ScriptFlags::NO_WRITES) || self.is_local();
        let is_full = self.state.is_full() && !script.flags.contains(ScriptFlags::ALLOW_OOM);
        if is_full && script.has_shebang && !no_writes {
            return Err(ReplyError::OUT_OF_MEMORY);
        }
        if self.state.request.lacks_replicas && script.has_shebang && !no_writes {
            return Err(ReplyError::NO_REPLICAS);
        }
        // The script cache may have grown.
        self.state.budget().leave(self.state.budget().enter(), self.state.held_bytes())?;
        self.is_top_level = false;
        let request = self.state.begin_script();
        self.script = ScriptContext {
            start: self.state.savepoint(),
            db: self.db,
            calls: 0,
            no_writes,
            is_full,
            slot: self.state.request.slot,
        };
        let instructions_max = self.settings().script_instructions_max();
        let mark = self.state.work().mark();
        let outcome = self.with_engine(|engine, host| work(engine, instructions_max, host));
        let outcome = outcome.unwrap_or_else(|error| Err(ScriptFailure::Error(error)));
        self.db = self.script.db;
        let instructions = self.state.work().instructions_since(mark);
        let reply = match outcome {
            Ok(reply) => Ok(reply),
            Err(ScriptFailure::Error(error)) => {
                // A command's own work limit can end an endless script before the script's limit
                // does.
                if instructions >= EXCESS_INSTRUCTIONS_MAX {
                    self.report_exhausted_budget();
                }
                Err(error)
            }
            Err(ScriptFailure::BudgetExceeded(error)) => {
                if instructions > WASTED_INSTRUCTIONS_MAX {
                    self.report_exhausted_budget();
                }
                if !is_injected(Canary::ScriptNotRolledBack) {
                    self.state.roll_back_to(self.script.start);
                    self.script.calls = 0;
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

    /// Runs `work` with the engine and with this transaction as its host, and counts the engine's
    /// instructions.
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
        // The work done by the script's Redis calls has already been counted.
        let counted = self.state.work().instructions_since(mark);
        self.state.work().add_instructions(engine.last_run_instructions().saturating_sub(counted));
        self.engine = Some(engine);
        Ok(outcome)
    }
}

impl ScriptHost for Txn<'_> {
    fn call(&mut self, argv: &[&[u8]]) -> Result<CallResult> {
        self.script.calls += 1;
        self.state.local.lru.next_command();
        self.state.local.record_script_call(self.db, argv);
        let renamed =
            self.principal.map_or_else(RenamedCommands::default, |principal| principal.renamed);
        let name = *argv.first().expect("the engine rejects calls without arguments");
        let Some(real) = renamed.real_name(name) else {
            return Ok(CallResult { reply: Reply::Error(UNKNOWN_IN_SCRIPT), instructions: 0 });
        };
        if real != name {
            let real_argv: Vec<&[u8]> =
                core::iter::once(real).chain(argv.iter().skip(1).copied()).collect();
            return self.call_by_real_name(&real_argv);
        }
        self.call_by_real_name(argv)
    }

    fn poll(&mut self) -> Result<()> {
        let polled = self.monitor.poll(&RunningScript {
            state: self.state,
            table: self.commands.table,
            command: self.command,
        });
        // one replica must not abort a script that the others run to completion
        if self.is_local() { polled } else { Ok(()) }
    }

    fn report_exhausted_budget(&mut self) {
        self.state.request.is_script_exhausted = true;
    }

    fn may_call(&self, argv: &[&[u8]]) -> (bool, u64) {
        if !needs_acl_check(self.state, self.principal) {
            return (true, 0);
        }
        let request = match (self.commands.table.identify(argv), self.script_only_command(argv)) {
            (Some(spec), _) => AclRequest::new(spec, argv),
            (None, Some(spec)) => AclRequest::new(spec, argv),
            (None, None) => AclRequest::new(&ANY, argv),
        };
        let work = self.state.work().mark();
        let is_allowed = check_permission(self.state, self.principal, &request).is_ok();
        (is_allowed, self.state.work().instructions_since(work))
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

    fn start_seconds(&self) -> f64 {
        if level_1::shares_time(self.state.level) {
            return 0.0;
        }
        (self.view().time_us() % CLOCK_PERIOD_US) as f64 / 1e6
    }

    fn level(&self) -> u32 {
        self.state.level
    }
}

impl<'a> Txn<'a> {
    /// Runs the inner command of FENCED. Any command that is allowed in a transaction is accepted,
    /// except FENCED itself and pub/sub commands.
    pub(crate) fn run_fenced(&mut self, argv: &[&[u8]]) -> Result<Reply<'static>> {
        let renamed =
            self.principal.map_or_else(RenamedCommands::default, |principal| principal.renamed);
        let (name, rest) = argv.split_first().ok_or(ReplyError::SYNTAX)?;
        let real = renamed.real_name(name).unwrap_or_default(); // a disabled command is unknown
        let real_argv: Vec<&[u8]> = core::iter::once(real).chain(rest.iter().copied()).collect();
        let spec = self.commands.table.resolve_fenced(&real_argv)?;
        if let Some(layout) = self.state.shard() {
            layout.check_all_slots(spec.flags)?;
            if spec.flags.contains(Flags::CHANGES_DEFINITIONS) {
                return Err(DEFINITION_IN_FENCED);
            }
            merge_slots(self.declared_slot(), slot_of_command(spec, &real_argv)?)?;
        }
        if needs_acl_check(self.state, self.principal) {
            let acl_caller = AclCaller { context: AclContext::Multi, ..self.acl_caller() };
            authorize(self.state, acl_caller, spec, &real_argv)?;
        }
        if spec.flags.contains(Flags::DENY_OOM) && self.state.is_full() {
            return Err(ReplyError::OUT_OF_MEMORY);
        }
        self.run(spec, &real_argv)
    }

    /// Runs a script's call after a renamed command has been mapped to its real name.
    fn call_by_real_name(&mut self, argv: &[&[u8]]) -> Result<CallResult> {
        if self.state.shard().is_some() && !is_injected(Canary::ScriptLeavesSlot) {
            self.check_slot(argv)?; // a script cannot catch this error, and is rolled back
        }
        let work = self.state.work().mark();
        let outcome = if let Some(selected) = self.selected_database(argv) {
            let selected = self.authorize_select(argv).and(selected);
            self.state.local.script_report.count_call(SELECT.name, selected.is_err());
            selected.map(|db| {
                self.db = db;
                Reply::Ok
            })
        } else {
            self.call_command(argv)
        };
        self.state.budget().reserve(0)?; // a script cannot catch this error
        let reply = outcome.unwrap_or_else(|error| self.failed_call(error));
        Ok(CallResult { reply, instructions: self.state.work().instructions_since(work) })
    }

    /// Returns the slot of the keys that the client has named in its command.
    fn declared_slot(&self) -> Option<u16> {
        let spec = self.commands.table.resolve(self.command).ok()?;
        slot_of_command(spec, self.command).ok()?
    }

    /// Checks that a script's call stays in the slot of the declared keys. If there are none, the
    /// first key that the script accesses decides.
    #[inline(never)]
    fn check_slot(&mut self, argv: &[&[u8]]) -> Result<()> {
        let Ok(spec) = self.commands.table.resolve(argv) else { return Ok(()) };
        if spec.flags.intersects(Flags::NO_SHARDS | Flags::ALL_SHARDS | Flags::CHANGES_DEFINITIONS)
        {
            return Err(UNSUPPORTED_IN_SCRIPT);
        }
        self.state.shard().map_or(Ok(()), |layout| layout.check_all_slots(spec.flags))?;
        let Some(slot) = slot_of_command(spec, argv).or(Err(SCRIPT_LEFT_SLOT))? else {
            return Ok(());
        };
        let earlier = self.script.slot.or_else(|| self.declared_slot());
        self.script.slot = merge_slots(earlier, Some(slot)).map_err(|_| SCRIPT_LEFT_SLOT)?;
        let is_owned = self.state.shard().is_some_and(|layout| layout.serves(slot));
        if is_owned { Ok(()) } else { Err(SCRIPT_LEFT_SHARD) }
    }

    /// Counts the error of a script's call for `INFO errorstats`, and returns it as the call's
    /// reply.
    #[cold]
    fn failed_call(&mut self, error: ReplyError) -> Reply<'static> {
        self.state.local.script_report.count_error(&error);
        Reply::Error(error)
    }

    /// Checks that the running script may call a command from the core's command table.
    pub(super) fn admit_call(&mut self, spec: &CommandSpec<Handler>, argv: &[&[u8]]) -> Result<()> {
        if self.script.no_writes && spec.handler.is_write() {
            return Err(ReplyError::from_static(
                "ERR Write commands are not allowed from read-only scripts.",
            ));
        }
        if self.state.request.lacks_replicas && spec.writes_data() {
            return Err(ReplyError::NO_REPLICAS);
        }
        // A script that has already written may continue, because a partial result is worse than
        // slightly exceeding the limit.
        let has_not_written = self.script.start.is_current(self.state);
        if self.script.is_full && has_not_written && spec.flags.contains(Flags::DENY_OOM) {
            return Err(ReplyError::OUT_OF_MEMORY);
        }
        if needs_acl_check(self.state, self.principal) {
            authorize(self.state, self.acl_caller(), spec, argv)?;
        }
        Ok(())
    }

    pub(super) const fn acl_caller(&self) -> AclCaller<'a> {
        AclCaller {
            principal: self.principal,
            node: self.caller.node,
            client: self.caller.client,
            context: AclContext::Lua,
        }
    }

    /// Checks that the script's user may run SELECT. Outside scripts, the gateway handles SELECT.
    fn authorize_select(&mut self, argv: &[&[u8]]) -> Result<()> {
        if !needs_acl_check(self.state, self.principal) {
            return Ok(());
        }
        authorize(self.state, self.acl_caller(), &SELECT, argv)
    }
}
