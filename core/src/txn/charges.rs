//! Charges commands for the memory and the work that their arguments need, and for the tree nodes
//! that their changes copy. These charges are made before the handler runs. A handler needs no
//! charge of its own to copy each argument once, to parse it, or to look it up.

use alloc::rc::Rc;

use super::{Handler, Txn, View};
use crate::base::budget::{Budget, EDIT_BYTES, ELEMENT_BYTES};
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::keyspace::Location;
use crate::spec::{Categories, CommandSpec, Flags};
use crate::types::SMALL_HASH_FIELDS_MAX;
use crate::types::value::{CollectionRef, Content, ValueRef};

/// Bytes that a command may use per argument, for the parsed argument and one reply element.
const ARGUMENT_BYTES: usize = 96;
/// How many temporary copies of an argument a command may make, for example as a search key or in
/// an error message.
const ARGUMENT_COPIES: usize = 2;
/// Charges up to this size take the fast path, which skips the tighter command-specific estimates.
const SMALL_BYTES_MAX: usize = 16 << 10;
/// The work of parsing or hashing one byte of an argument.
const PARSE_WORK: usize = 8;
/// The work of stepping over one element of a small collection.
const SCAN_WORK: usize = 8;
/// A command with up to this many arguments, such as `HSET key field value`, pays for its lookups
/// when it accesses its key.
const FEW_ARGUMENTS_MAX: usize = 4;
/// The commands whose collections are searched linearly while they are small.
const SCANNING: Categories =
    Categories::HASH.union(Categories::SET).union(Categories::SORTED_SET).union(Categories::GEO);

/// The amount of data that the running command's arguments can add.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ArgumentCharges {
    /// The number of arguments after the command name and the key.
    elements: usize,
    /// The total size of the arguments when stored as collection elements, or 0 if the command adds
    /// no elements.
    stored_bytes: usize,
    /// Extra tree edits that the next collection change will make, beyond those implied by the
    /// number of arguments.
    extra_edits: usize,
}

/// Returns the total length of the arguments, and the memory for handling them one at a time.
#[inline]
fn measure(argv: &[&[u8]]) -> (usize, usize) {
    let (mut bytes, mut longest) = (0, 0);
    for argument in argv {
        (bytes, longest) = (bytes + argument.len(), longest.max(argument.len()));
    }
    (bytes, argv.len() * ARGUMENT_BYTES + ARGUMENT_COPIES * longest)
}

/// Returns the temporary memory that any command may use for these arguments, in bytes.
#[inline]
pub(crate) fn temporary_bytes(argv: &[&[u8]]) -> usize {
    let (bytes, one_at_a_time) = measure(argv);
    bytes.max(one_at_a_time)
}

/// Returns the temporary memory that a command needs for `count` arguments, of which the longest has
/// `longest` bytes.
pub(crate) const fn temporary_bytes_min(
    spec: &CommandSpec<Handler>,
    count: usize,
    longest: usize,
) -> usize {
    let copies_longest = !stores_strings(spec) || count * ARGUMENT_BYTES > SMALL_BYTES_MAX;
    count * (ARGUMENT_BYTES + size_of::<&[u8]>())
        + if copies_longest { ARGUMENT_COPIES * longest } else { 0 }
}

/// Returns whether a command copies its values straight into the state, without parsing them.
const fn stores_strings(spec: &CommandSpec<Handler>) -> bool {
    spec.categories.contains(Categories::STRING) && !matches!(spec.handler, Handler::Block { .. })
}

/// Reserves [`temporary_bytes`], or less for commands that are known to need less.
#[cold]
fn reserve_large(budget: &Budget, spec: &CommandSpec<Handler>, argv: &[&[u8]]) -> Result<()> {
    let longest = |arguments: &mut dyn Iterator<Item = &[u8]>| {
        ARGUMENT_COPIES * arguments.map(<[u8]>::len).max().unwrap_or(0)
    };
    if spec.flags.contains(Flags::ONLY_DELETES) {
        return budget.reserve(longest(&mut argv.iter().copied()));
    }
    let (bytes, one_at_a_time) = measure(argv);
    budget.try_reserve_temporary(bytes);
    budget.reserve(if stores_strings(spec) && argv.len() * ARGUMENT_BYTES <= SMALL_BYTES_MAX {
        argv.len() * ARGUMENT_BYTES + longest(&mut spec.keys.extract(argv))
    } else if spec.flags.contains(Flags::DENY_OOM) || matches!(spec.handler, Handler::Script { .. })
    {
        // The copy of all arguments fits, and is reserved when it is stored or passed to Lua.
        one_at_a_time
    } else {
        bytes.max(one_at_a_time)
    })
}

impl<'a> View<'a> {
    /// Returns the memory budget. A command must reserve memory from the budget before allocating.
    pub(crate) fn budget(&self) -> &'a Budget {
        self.state.budget()
    }

    /// Returns a meter for one command, which charges its request.
    pub(crate) fn meter(&self) -> Meter<'a> {
        Meter::new(self.budget(), self.work())
    }
}

impl Txn<'_> {
    /// Returns the memory budget. A command must reserve memory from the budget before allocating.
    /// The handle remains usable while a value is being modified.
    pub(crate) fn budget(&self) -> Rc<Budget> {
        Rc::clone(self.state.budget())
    }

    /// Declares that the next collection change will make `count` tree edits beyond those implied
    /// by its arguments.
    pub(crate) const fn expect_edits(&mut self, count: usize) {
        self.arguments.extra_edits = count;
    }

    /// Runs a command and charges it for its arguments and for the memory that it keeps.
    #[inline]
    pub(super) fn run_charged<T>(
        &mut self,
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
        command: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let (bytes, one_at_a_time) = measure(argv);
        let stores = spec.flags.contains(Flags::DENY_OOM);
        self.arguments = ArgumentCharges {
            elements: argv.len().saturating_sub(2),
            stored_bytes: if stores { bytes + argv.len() * ELEMENT_BYTES } else { 0 },
            extra_edits: 0,
        };
        let (temporary, enclosing) = (bytes.max(one_at_a_time), self.state.budget().enter());
        if temporary > SMALL_BYTES_MAX {
            reserve_large(self.state.budget(), spec, argv)?;
        } else {
            self.state.budget().reserve(temporary)?;
        }
        if argv.len() > FEW_ARGUMENTS_MAX {
            self.state.work().search(argv.len() - FEW_ARGUMENTS_MAX);
            if spec.categories.intersects(SCANNING) {
                self.charge_scans(spec, argv);
            }
        }
        let outcome = command(self);
        self.state.update_indexes_for_command(spec.categories, argv);
        self.state.budget().leave(enclosing, self.state.held_bytes())?;
        outcome
    }

    /// Charges one scan of the command's collection for each argument, if the collection is small.
    #[inline(never)]
    fn charge_scans(&self, spec: &CommandSpec<Handler>, argv: &[&[u8]]) {
        let mut keys = spec.keys.extract(argv);
        let (Some(key), None) = (keys.next(), keys.next()) else { return };
        let value = self.live(key).map(|(_, item)| item.record.value);
        if value.is_some_and(|value| matches!(value.content(), Content::Entries { .. })) {
            return;
        }
        let length = match value.and_then(ValueRef::as_collection) {
            Some(CollectionRef::Hash(hash)) => hash.len(),
            Some(CollectionRef::Set(set)) => set.len(),
            Some(CollectionRef::Zset(zset)) => zset.len(),
            _ => 0,
        };
        let ArgumentCharges { elements, stored_bytes, .. } = self.arguments;
        let added = if stored_bytes > 0 { elements / 2 } else { 0 };
        // A command that adds more than a small collection can hold converts it first.
        if added <= SMALL_HASH_FIELDS_MAX {
            self.state.work().add_bytes(elements * length.max(added) * SCAN_WORK);
        }
    }

    /// Charges a call of a script for its arguments. A script can repeat one long string, so the
    /// size of the request bounds neither their size nor the work of parsing them. `spec` is `None`
    /// if the command is not in the table.
    ///
    /// # Errors
    /// The budget has no room for a copy of all arguments.
    pub(super) fn charge_call(
        &self,
        spec: Option<&CommandSpec<Handler>>,
        argv: &[&[u8]],
    ) -> Result<()> {
        let mut bytes = argv.iter().map(|argument| argument.len()).sum();
        if bytes > SMALL_BYTES_MAX {
            if !self.state.budget().try_reserve_temporary(bytes) {
                return Err(Budget::EXCEEDED);
            }
            if let Some(spec) = spec.filter(|spec| stores_strings(spec)) {
                bytes = spec.keys.extract(argv).map(<[u8]>::len).sum();
            }
        }
        self.state.work().add_bytes(PARSE_WORK * bytes);
        Ok(())
    }

    /// Reserves memory to store the arguments as collection elements, with `copies` copies of each.
    pub(super) fn reserve_arguments(&self, copies: usize) -> Result<()> {
        self.state.budget().reserve_each(copies, self.arguments.stored_bytes)
    }

    /// Reserves memory for the tree nodes that will be copied when the collection at `location` is
    /// changed, assuming `edits_per_argument` edits per argument. Returns the number of bytes
    /// reserved. If the change goes ahead, the undo list retains that much memory.
    pub(super) fn reserve_edits(
        &mut self,
        location: Location,
        edits_per_argument: usize,
    ) -> Result<usize> {
        let extra = core::mem::take(&mut self.arguments.extra_edits);
        let edits = extra.saturating_add(self.arguments.elements * edits_per_argument);
        if edits == 0 {
            return Ok(0);
        }
        let value = self.state.keyspace.item(location).record.value;
        let Content::Entries { .. } = value.content() else { return Ok(0) };
        let bytes = edits.saturating_mul(EDIT_BYTES).min(value.used_bytes());
        self.state.budget().reserve(bytes)?;
        Ok(bytes)
    }
}
