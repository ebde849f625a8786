//! Checks and runs one command that a script calls, and counts it for `INFO commandstats`.

use super::{Handler, ReadHandler, Txn};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::local_commands::{self, SELECT};
use crate::spec::{CommandSpec, Flags};
use crate::state::users::{authorize, needs_acl_check};

pub(super) const UNKNOWN_IN_SCRIPT: ReplyError =
    ReplyError::from_static("ERR Unknown Redis command called from script");
const WRONG_ARITY_IN_SCRIPT: ReplyError =
    ReplyError::from_static("ERR Wrong number of args calling Redis command from script");
const NOT_ALLOWED_IN_SCRIPT: ReplyError =
    ReplyError::from_static("ERR This Redis command is not allowed from script");

/// The cost of looking up the script version of a node-local command and formatting its reply, in
/// script instructions.
const SERVER_COMMAND_INSTRUCTIONS: u64 = 1000;

impl Txn<'_> {
    /// Runs a command called by the current script. `argv` must start with the command's real name,
    /// not a renamed one.
    #[inline]
    pub(super) fn call_command(&mut self, argv: &[&[u8]]) -> Result<Reply<'static>> {
        let resolved = self.commands.table.resolve(argv);
        self.charge_call(resolved.as_ref().ok().copied(), argv)?;
        let spec = match resolved {
            Ok(spec) if !spec.flags.contains(Flags::NO_SCRIPT) => spec,
            resolved => return self.call_unresolved(argv, resolved.ok()),
        };
        if let Err(error) = self.admit_call(spec, argv) {
            return self.reject_call(spec.name, error);
        }
        self.track_reads(spec, argv);
        if self.state.local.writes.is_on() && spec.handler.reader(argv).is_some() {
            self.record_missing_keys(&mut spec.keys.extract(argv));
        }
        let outcome = self.run(spec, argv);
        self.state.local.script_report.count_call(spec.name, outcome.is_err());
        outcome
    }

    /// Handles a call to a command that is unknown or that scripts may not call. `forbidden` is set
    /// if the command is in the table but is not allowed in scripts.
    #[cold]
    fn call_unresolved(
        &mut self,
        argv: &[&[u8]],
        forbidden: Option<&CommandSpec<Handler>>,
    ) -> Result<Reply<'static>> {
        if let Some(spec) = self.script_only_command(argv) {
            return self.call_server_command(spec, argv);
        }
        let (table, name) = (self.commands.table, argv[0]);
        let error = if forbidden.is_some() || local_commands::is_local(name, self.state.level()) {
            NOT_ALLOWED_IN_SCRIPT
        } else if table.identify(argv).is_some() || argv.len() == 1 && table.is_container(name) {
            WRONG_ARITY_IN_SCRIPT
        } else {
            UNKNOWN_IN_SCRIPT
        };
        match table.get(name) {
            Some(spec) => self.reject_call(spec.name, error),
            None => Err(error),
        }
    }

    /// Returns the script version of the node-local command in `argv`, if there is one.
    pub(super) fn script_only_command(
        &self,
        argv: &[&[u8]],
    ) -> Option<&'static CommandSpec<ReadHandler>> {
        let name = argv.first()?;
        self.commands
            .script_only
            .iter()
            .find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
    }

    /// If the call is `SELECT`, returns the database to use for the rest of the script. Returns
    /// `None` for other commands.
    pub(super) fn selected_database(&self, argv: &[&[u8]]) -> Option<Result<usize>> {
        if !argv.first()?.eq_ignore_ascii_case(SELECT.name.as_bytes()) {
            return None;
        }
        if argv.len() != 2 {
            return Some(Err(WRONG_ARITY_IN_SCRIPT));
        }
        Some(Args::new(argv).database_index().and_then(|index| self.database(index)))
    }

    fn call_server_command(
        &mut self,
        spec: &CommandSpec<ReadHandler>,
        argv: &[&[u8]],
    ) -> Result<Reply<'static>> {
        self.state.work().add_instructions(SERVER_COMMAND_INSTRUCTIONS);
        if spec.check_arity(argv.len()).is_err() {
            return self.reject_call(spec.name, WRONG_ARITY_IN_SCRIPT);
        }

        if needs_acl_check(self.state, self.principal)
            && let Err(error) = authorize(self.state, self.acl_caller(), spec, argv)
        {
            return self.reject_call(spec.name, error);
        }
        let outcome = (spec.handler)(&self.view(), Args::new(argv)).map(Reply::into_owned);
        self.state.local.script_report.count_call(spec.name, outcome.is_err());
        outcome
    }

    fn reject_call(&mut self, name: &'static str, error: ReplyError) -> Result<Reply<'static>> {
        self.state.local.script_report.count_rejection(name);
        Err(error)
    }
}
