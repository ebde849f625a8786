//! Limits the work of one transaction, which could otherwise repeat an expensive command a million
//! times.
//!
//! Each command gets an allowance proportional to its size. Work beyond the allowance is charged to
//! the transaction's budget, which scales with the size of the keys that the transaction names. A
//! transaction that exhausts its budget is rolled back.
//!
//! A transaction's reads run only on the client's gateway. They have a separate budget, so that
//! they can never affect whether a write runs.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::handler::AbortReason;
use super::script_reads::is_logged_read;
use crate::base::compression::Frame;
use crate::base::cost::BYTES_PER_INSTRUCTION;
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::resolve;
use crate::entry::{Call, Transaction};
use crate::state::State;
use crate::state::settings::Settings;

/// A command's allowance, in instructions. It is the sum of a fixed amount, an amount per argument,
/// and an amount per argument byte.
const ALLOWANCE_PER_COMMAND: u64 = 2000;
const ALLOWANCE_PER_ARGUMENT: u64 = 256;
const ALLOWANCE_PER_BYTE: u64 = 4;
/// Instructions added to a budget for each byte of data in the transaction's keys. This is enough
/// to copy, merge or sort the data.
const BUDGET_PER_DATA_BYTE: u64 = 16;

const READ_BUDGET_EXCEEDED: ReplyError = ReplyError::from_static(
    "ERR the reads of the transaction have used up their budget of instructions (script-instructions-max); this read did not run, but \
     the writes were applied. Split the transaction into smaller ones",
);

/// The work budgets of one transaction.
pub(super) struct TransactionBudget<'e> {
    transaction: Transaction<'e>,
    /// For the commands that every replica runs.
    replicated: WorkBudget,
    /// For the reads that only the gateway runs.
    local: WorkBudget,
    /// The value of the work counter before the current command.
    mark: u64,
}

#[derive(Clone, Copy)]
struct WorkBudget {
    used: u64,
    limit: u64,
    /// Whether `limit` already accounts for the size of the transaction's keys. The keys are
    /// measured lazily, once the fixed part of the budget is exhausted.
    includes_data: bool,
}

impl WorkBudget {
    const fn is_exhausted(&self) -> bool {
        self.used > self.limit
    }
}

impl<'e> TransactionBudget<'e> {
    /// Creates the budgets for a transaction that is about to run.
    pub(super) fn new(transaction: Transaction<'e>, settings: &Settings) -> Self {
        // Lowering the script limit must not break transactions that contain no scripts.
        let limit =
            settings.script_instructions_max().max(Settings::default().script_instructions_max());
        let budget = WorkBudget { used: 0, limit, includes_data: false };
        Self { transaction, replicated: budget, local: budget, mark: 0 }
    }

    /// Checks the budgets. Must be called before each command. Returns an error reply if the
    /// command is a read and the read budget is exhausted.
    ///
    /// # Errors
    /// The writes have exhausted their budget, and the transaction must be rolled back.
    pub(super) fn admit(
        &mut self,
        state: &State,
        call: &Call<'e>,
    ) -> Result<Option<ReplyError>, AbortReason> {
        self.mark = state.work().mark();
        if self.replicated.is_exhausted() {
            return Err(AbortReason::InstructionLimit);
        }
        let is_rejected =
            self.local.is_exhausted() && is_read(state, &call.arguments().collect::<Vec<_>>());
        Ok(is_rejected.then_some(READ_BUDGET_EXCEEDED))
    }

    /// Charges the command that has just run. Unless the command is a read, `reply` must have the
    /// same size on every replica.
    pub(super) fn charge(&mut self, state: &State, argv: &[&[u8]], reply: &Reply<'_>) {
        let copied = 2 * reply.bytes() as u64 / BYTES_PER_INSTRUCTION;
        let work = state.work().instructions_since(self.mark) + copied;
        if work <= ALLOWANCE_PER_COMMAND {
            return;
        }
        let allowance =
            |argument: &&[u8]| ALLOWANCE_PER_ARGUMENT + ALLOWANCE_PER_BYTE * argument.len() as u64;
        let allowance = ALLOWANCE_PER_COMMAND + argv.iter().map(allowance).sum::<u64>();
        let transaction = self.transaction;
        let budget = if is_read(state, argv) { &mut self.local } else { &mut self.replicated };
        budget.used += work.saturating_sub(allowance);
        if budget.is_exhausted() && !budget.includes_data {
            budget.limit += BUDGET_PER_DATA_BYTE * named_bytes(state, &transaction);
            budget.includes_data = true;
        }
    }
}

fn is_read(state: &State, argv: &[&[u8]]) -> bool {
    resolve(argv).is_ok_and(|spec| is_logged_read(state, spec, argv))
}

/// Returns the total size of the data in the keys that a transaction's commands refer to, counting
/// each key once.
fn named_bytes(state: &State, transaction: &Transaction<'_>) -> u64 {
    let (mut seen, mut argv, mut bytes) = (BTreeSet::new(), Vec::new(), 0);
    for call in transaction.calls() {
        call.argv_into(&mut argv);
        for key in resolve(&argv).into_iter().flat_map(|spec| spec.keys.extract(&argv)) {
            if let Some((location, item)) = state.keyspace.find_item(usize::from(call.db), key)
                && seen.insert((call.db, location.slot, location.position))
            {
                let expanded = item.record.value.as_frame().map_or(0, Frame::length);
                bytes += item.used_bytes() + expanded as u64;
            }
        }
    }
    bytes
}
