//! Command metadata, without handlers: the table entry that declares a command, and the index that
//! finds it by name.
//!
//! A command is declared once, as a [`CommandSpec`] in the file of its family. Dispatch, ACL
//! checks, scripts, keyspace notifications, `COMMAND`, the random command generator and
//! `docs/commands.md` all read that entry. If code must treat some commands differently, add one of
//! the [`Flags`] to their entries; do not compare names.
//!
//! There are two tables of the same type: `commands::TABLE` for commands that the state machine
//! runs, and the server's for node-local commands. [`local_commands`] contains the metadata that
//! the core needs about the latter.

pub mod args;
mod categories;
mod command;
mod flags;
mod key_flags;
mod keys;
pub mod local_commands;
pub mod syntax;
mod table;

pub use categories::Categories;
pub use command::{Arity, CommandFamily, CommandGroup, CommandSpec};
pub use flags::Flags;
pub use key_flags::{KeyAccess, KeyFlags};
pub use keys::{AwaitedKeys, Keys};
pub(crate) use keys::{radius_target, sort_target};
pub(crate) use table::wrong_subcommand;
pub use table::{Table, is_container_of, wrong_arity};

/// A constant set of `Flags`: `flags!(FAST | DENY_OOM)`.
#[doc(hidden)]
#[macro_export]
macro_rules! __flags {
    ($($name:ident)|*) => { $crate::spec::Flags::empty()$(.union($crate::spec::Flags::$name))* };
}
#[doc(inline)]
pub use __flags as flags;

/// A constant set of `Categories`: `categories!(WRITE | STRING)`.
#[doc(hidden)]
#[macro_export]
macro_rules! __categories {
    ($($name:ident)|*) => { $crate::spec::Categories::empty()$(.union($crate::spec::Categories::$name))* };
}
#[doc(inline)]
pub use __categories as categories;
