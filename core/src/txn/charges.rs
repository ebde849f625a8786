//! The memory that commands are charged for their arguments, and for the tree nodes that a change copies.

use alloc::rc::Rc;

use super::{Handler, Txn, View};
use crate::base::budget::{Budget, ELEMENT_BYTES};
use crate::base::error::Result;
use crate::keyspace::Place;
use crate::spec::{Categories, CommandSpec, Flags};
use crate::types::value::Content;

/// Bytes that a command may use per argument: a parsed form, and an element of its reply.
const ARGUMENT_BYTES: usize = 96;
/// Temporary copies of one argument, as in a search key or an error text.
const ARGUMENT_COPIES: usize = 2;
/// Below this charge, the exceptions for particular commands are not looked up.
const SMALL_BYTES_MAX: usize = 16 << 10;
/// Bytes that one edit of a tree copies while the undo list shares the tree: a leaf, and a share of the nodes above it.
const EDIT_BYTES: usize = 1280;

/// What the arguments of the running command can make it store.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Arguments {
    /// Arguments after the name and the key.
    elements: usize,
    /// Bytes of all arguments as elements of a collection; 0 if the command adds none.
    stored_bytes: usize,
    /// Edits of the next change of a collection that do not follow from the number of arguments.
    further_edits: usize,
}

/// Bytes of temporary memory that any command may need for these arguments.
#[inline]
pub(crate) fn temporary_bytes(argv: &[&[u8]]) -> usize {
    let longest = argv.iter().map(|argument| argument.len()).max().unwrap_or(0);
    argv.len() * ARGUMENT_BYTES + ARGUMENT_COPIES * longest
}

/// Like [`temporary_bytes`], but lower for commands that are known to need less.
#[cold]
fn temporary_bytes_of(spec: &CommandSpec<Handler>, argv: &[&[u8]]) -> usize {
    let longest = |arguments: &mut dyn Iterator<Item = &[u8]>| {
        ARGUMENT_COPIES * arguments.map(<[u8]>::len).max().unwrap_or(0)
    };
    if spec.flags.contains(Flags::ONLY_DELETES) {
        return longest(&mut argv.iter().copied());
    }
    if spec.categories.contains(Categories::STRING)
        && argv.len() * ARGUMENT_BYTES <= SMALL_BYTES_MAX
    {
        // A value goes straight from the request into the state.
        return argv.len() * ARGUMENT_BYTES + longest(&mut spec.keys.of(argv));
    }
    temporary_bytes(argv)
}

impl<'a> View<'a> {
    /// The budget in which the command reserves memory before it allocates it.
    pub(crate) fn budget(&self) -> &'a Budget {
        self.state.budget()
    }
}

impl Txn<'_> {
    /// The budget in which the command reserves memory before it allocates it. The handle stays usable while a value is being changed.
    pub(crate) fn budget(&self) -> Rc<Budget> {
        Rc::clone(self.state.budget())
    }

    /// Announces that the next change of a collection edits `count` places of its trees, beside those that the arguments name.
    pub(crate) const fn expect_edits(&mut self, count: usize) {
        self.arguments.further_edits = count;
    }

    /// Runs a command and charges it for its arguments and for the memory that it keeps.
    #[inline]
    pub(super) fn charged<T>(
        &mut self,
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
        command: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let (mut bytes, mut longest) = (0, 0);
        for argument in argv {
            (bytes, longest) = (bytes + argument.len(), longest.max(argument.len()));
        }
        let stores = spec.flags.contains(Flags::DENY_OOM);
        self.arguments = Arguments {
            elements: argv.len().saturating_sub(2),
            stored_bytes: if stores { bytes + argv.len() * ELEMENT_BYTES } else { 0 },
            further_edits: 0,
        };
        let mut temporary = argv.len() * ARGUMENT_BYTES + ARGUMENT_COPIES * longest;
        if temporary > SMALL_BYTES_MAX {
            temporary = temporary_bytes_of(spec, argv);
        }
        let enclosing = self.state.budget().enter();
        self.state.budget().reserve(temporary)?;
        let outcome = command(self);
        self.state.budget().leave(enclosing, self.state.held_bytes())?;
        outcome
    }

    /// Reserves the arguments as elements of a collection that stores each of them `copies` times.
    pub(super) fn reserve_arguments(&self, copies: usize) -> Result<()> {
        self.state.budget().reserve_each(copies, self.arguments.stored_bytes)
    }

    /// Reserves the nodes that are copied when the collection at `place` is changed with `edits_per_argument` edits for each argument.
    /// Returns their bytes, which the undo list keeps if the change happens.
    pub(super) fn reserve_edits(
        &mut self,
        place: Place,
        edits_per_argument: usize,
    ) -> Result<usize> {
        let further = core::mem::take(&mut self.arguments.further_edits);
        let edits = further.saturating_add(self.arguments.elements * edits_per_argument);
        if edits == 0 {
            return Ok(0);
        }
        let value = self.state.keyspace.item(place).record.value;
        let Content::Entries { .. } = value.content() else { return Ok(0) };
        let bytes = edits.saturating_mul(EDIT_BYTES).min(value.used_bytes());
        self.state.budget().reserve(bytes)?;
        Ok(bytes)
    }
}
