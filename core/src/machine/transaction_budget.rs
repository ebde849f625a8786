//! Limits the work of one transaction, which could otherwise repeat an expensive command a million times.
//!
//! Each command has an allowance that is proportional to its size. Work beyond the allowance is charged to a budget that grows with the
//! data that the transaction names. A transaction that uses the budget up is rolled back.
//!
//! Only the client's gateway runs the reads of a transaction. They have a separate budget, so that they never decide whether a write runs.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::admission::Aborted;
use super::script_reads::is_logged_read;
use crate::base::cost::BYTES_PER_INSTRUCTION;
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::resolve;
use crate::entry::{Call, Transaction};
use crate::state::State;
use crate::state::settings::Settings;

/// The allowance of a command, in instructions: a fixed part, a part per argument, and a part per byte of its arguments.
const ALLOWANCE_PER_COMMAND: u64 = 2000;
const ALLOWANCE_PER_ARGUMENT: u64 = 256;
const ALLOWANCE_PER_BYTE: u64 = 4;
/// Instructions that each byte of the named data adds to a budget: enough to copy, merge or sort that data.
const BUDGET_PER_DATA_BYTE: u64 = 16;

const READS_USED_UP: ReplyError = ReplyError::fixed(
    "ERR the reads of the transaction have used up their budget of instructions (script-instructions-max); this read did not run, but \
     the writes were applied. Split the transaction into smaller ones",
);

/// The work budgets of one transaction.
pub(super) struct TransactionBudget<'e> {
    transaction: Transaction<'e>,
    /// For the commands that every replica runs.
    replicated: Budget,
    /// For the reads that only the gateway runs.
    local: Budget,
    /// The mark of the work count before the current command.
    mark: u64,
}

#[derive(Clone, Copy)]
struct Budget {
    used: u64,
    limit: u64,
    /// Whether `limit` includes the named data, which is measured only when the fixed part is used up.
    includes_data: bool,
}

impl Budget {
    const fn is_used_up(&self) -> bool {
        self.used > self.limit
    }
}

impl<'e> TransactionBudget<'e> {
    /// The budgets of a transaction that is about to run.
    pub(super) fn new(transaction: Transaction<'e>, settings: &Settings) -> Self {
        // Lowering the limit for scripts must not break transactions that contain none.
        let limit =
            settings.script_instructions_max().max(Settings::default().script_instructions_max());
        let budget = Budget { used: 0, limit, includes_data: false };
        Self { transaction, replicated: budget, local: budget, mark: 0 }
    }

    /// Must be called before each command. Returns the error reply of a read that must not run.
    ///
    /// # Errors
    /// The writes have used up their budget, and the transaction must be rolled back.
    pub(super) fn admit(
        &mut self,
        state: &State,
        call: &Call<'e>,
    ) -> Result<Option<ReplyError>, Aborted> {
        self.mark = state.work().mark();
        if self.replicated.is_used_up() {
            return Err(Aborted::TooSlow);
        }
        let is_refused =
            self.local.is_used_up() && is_read(state, &call.arguments().collect::<Vec<_>>());
        Ok(is_refused.then_some(READS_USED_UP))
    }

    /// Charges the command that has just run. Unless the command is a read, `reply` must have the same size on every replica.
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
        if budget.is_used_up() && !budget.includes_data {
            budget.limit += BUDGET_PER_DATA_BYTE * named_bytes(state, &transaction);
            budget.includes_data = true;
        }
    }
}

fn is_read(state: &State, argv: &[&[u8]]) -> bool {
    resolve(argv).is_ok_and(|spec| is_logged_read(state, spec, argv))
}

/// The total size of the distinct keys that the commands of a transaction name.
fn named_bytes(state: &State, transaction: &Transaction<'_>) -> u64 {
    let (mut seen, mut argv, mut bytes) = (BTreeSet::new(), Vec::new(), 0);
    for call in transaction.calls() {
        call.argv_into(&mut argv);
        for key in resolve(&argv).into_iter().flat_map(|spec| spec.keys.of(&argv)) {
            if let Some((place, item)) = state.keyspace.find_item(usize::from(call.db), key)
                && seen.insert((call.db, place.slot, place.position))
            {
                bytes += item.used_bytes();
            }
        }
    }
    bytes
}
