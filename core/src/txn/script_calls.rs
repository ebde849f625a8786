//! Checks and runs one command that a script calls, and counts it for `INFO commandstats`.

use super::Txn;
use crate::acl::Asked;
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::{
    CommandSpec, Group, ReadHandler, SERVER_COMMAND_INSTRUCTIONS, WRONG_NUMBER_IN_SCRIPT,
    check_arity, lookup, resolve_in_script, server_command,
};
use crate::spec::args::Args;

impl Txn<'_> {
    /// Runs a command of the running script. `argv` has the command's real name.
    #[inline]
    pub(super) fn call_command(&mut self, argv: &[&[u8]]) -> Result<Reply<'static>> {
        let spec = match resolve_in_script(argv) {
            Ok(spec) => spec,
            Err(error) => return self.call_unresolved(argv, error),
        };
        if let Err(error) = self.admit_call(spec, argv) {
            return self.reject_call(spec.name, error);
        }
        self.keyspace.tell_reads(spec, argv);
        let outcome = self.run(spec, argv);
        self.keyspace.telling.script.count_call(spec.name, outcome.is_err());
        outcome
    }

    /// Handles a call that the core's table has refused with `error`.
    #[cold]
    fn call_unresolved(&mut self, argv: &[&[u8]], error: ReplyError) -> Result<Reply<'static>> {
        let name = argv.first().copied().unwrap_or_default();
        match (server_command(name), lookup(name)) {
            (Some((group, spec)), _) => self.call_server_command(*group, spec, argv),
            (None, Some(spec)) => self.reject_call(spec.name, error),
            (None, None) => Err(error),
        }
    }

    fn call_server_command(
        &mut self,
        group: Group,
        spec: &CommandSpec<ReadHandler>,
        argv: &[&[u8]],
    ) -> Result<Reply<'static>> {
        self.keyspace.work.run(SERVER_COMMAND_INSTRUCTIONS);
        if check_arity(spec.name, spec.arity, argv.len()).is_err() {
            return self.reject_call(spec.name, WRONG_NUMBER_IN_SCRIPT);
        }
        let asked = Asked::new(group, spec, None, argv);
        if self.keyspace.is_guarded(self.by)
            && let Err(error) = self.keyspace.permit_asked(self.attempt(), &asked)
        {
            return self.reject_call(spec.name, error);
        }
        let outcome = (spec.handler)(&self.view(), Args::new(argv)).map(Reply::into_owned);
        self.keyspace.telling.script.count_call(spec.name, outcome.is_err());
        outcome
    }

    fn reject_call(&mut self, name: &'static str, error: ReplyError) -> Result<Reply<'static>> {
        self.keyspace.telling.script.count_rejection(name);
        Err(error)
    }
}
