//! Determines whether a cached script is read-only, and runs scripts on this node only.

use alloc::sync::Arc;

use super::{Handler, Txn, View};
use crate::base::error::Result;
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::script::Script;
use crate::script::cache::{ScriptSha, parse_sha};
use crate::spec::CommandSpec;
use crate::state::scripts::{any_script, has_replicated_script};

impl<'a> View<'a> {
    /// Returns the body of the script with this hex SHA-1, but only if `EVALSHA` on this node would
    /// find it both inside and outside a transaction. The distinction matters because a command
    /// that runs on every replica sees only the replicated cache.
    pub fn script(&self, sha: &[u8]) -> Option<&'a [u8]> {
        let (state, sha) = (self.state, parse_sha(sha)?);
        let sees_local = self.may_expose_local_state() && !state.settings().notifies_misses();
        let body = any_script(state, &sha)?;
        (has_replicated_script(state, &sha) || sees_local && Script::declares_no_writes(body))
            .then_some(&**body)
    }

    /// Returns whether the script with this hex SHA-1 is cached on this node and declares the
    /// `no-writes` flag.
    pub(crate) fn is_no_writes_script(&self, sha: &[u8]) -> bool {
        let body = parse_sha(sha).and_then(|sha| any_script(self.state, &sha));
        body.is_some_and(|body| Script::declares_no_writes(body))
    }
}

impl Txn<'_> {
    /// Runs a script command on this replica only. The script cannot write. Like any other read, it
    /// uses `clock` as the node's estimate of log time.
    pub(crate) fn run_locally(
        mut self,
        clock: UnixMillis,
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
    ) -> Result<Reply<'static>> {
        self.local_clock = Some(clock);
        self.run(spec, argv)
    }

    /// Returns whether the command runs on this node only. If so, it must not change the replicated
    /// state.
    pub(super) const fn is_local(&self) -> bool {
        self.local_clock.is_some()
    }

    /// Returns the body of a cached script that is about to run. `read_only` is set if the command
    /// itself forbids writes.
    pub(super) fn use_script(&mut self, sha: &ScriptSha, read_only: bool) -> Option<Arc<[u8]>> {
        if !self.is_local() {
            return self.state.use_script(sha);
        }
        self.state.local.scripts.mark_used(sha);
        let body = any_script(self.state, sha)?;
        (read_only || Script::declares_no_writes(body)).then(|| Arc::clone(body))
    }
}
