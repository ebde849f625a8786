//! The table entry that declares a command.

use super::table::wrong_arity;
use super::{Categories, Flags, Keys};
use crate::base::error::Result;

/// Redis's command groups, as `COMMAND DOCS` names them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommandGroup {
    /// `bitmap`
    Bitmap,
    /// `cluster`
    Cluster,
    /// `connection`
    Connection,
    /// `generic`
    Generic,
    /// `geo`
    Geo,
    /// `hash`
    Hash,
    /// `hyperloglog`
    HyperLogLog,
    /// `json`
    Json,
    /// `list`
    List,
    /// `pubsub`
    PubSub,
    /// `scripting`
    Scripting,
    /// `search`
    Search,
    /// `sentinel`
    Sentinel,
    /// `server`
    Server,
    /// `set`
    Set,
    /// `sorted-set`
    SortedSet,
    /// `stream`
    Stream,
    /// `string`
    String,
    /// `transactions`
    Transactions,
}

/// The number of arguments that a command takes, including its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arity {
    /// This many.
    Exactly(usize),
    /// This many or more.
    AtLeast(usize),
}

/// The metadata and handler of one command. `H` is the handler type: the core's, or the server's
/// for node-local commands.
#[derive(Clone, Copy, Debug)]
pub struct CommandSpec<H> {
    /// The name in upper case; `SCRIPT|LOAD` for a subcommand.
    pub name: &'static str,
    /// The number of arguments.
    pub arity: Arity,
    /// Where the keys are, and what the command does with each.
    pub keys: Keys,
    /// Flags that control when the command is allowed and how it is handled.
    pub flags: Flags,
    /// The ACL categories, except those implied by the flags (see [`Self::acl_categories`]).
    pub categories: Categories,
    /// The code that runs the command.
    pub handler: H,
    /// One sentence for `COMMAND DOCS` and `docs/commands.md`.
    pub summary: &'static str,
    /// The arguments in the notation of [`super::syntax`], for `COMMAND DOCS` and random tests.
    pub syntax: &'static str,
    /// The Redis or Valkey release that introduced the command.
    pub since: &'static str,
    /// The time complexity.
    pub complexity: &'static str,
}

impl<H> CommandSpec<H> {
    /// Adds flags to an entry that a helper function has built.
    #[must_use]
    pub const fn with(mut self, flags: Flags) -> Self {
        self.flags = self.flags.union(flags);
        self
    }

    /// A copy of the entry with another handler.
    pub const fn with_handler<G>(&self, handler: G) -> CommandSpec<G> {
        let Self {
            name, arity, keys, flags, categories, summary, syntax, since, complexity, ..
        } = *self;
        CommandSpec {
            name,
            arity,
            keys,
            flags,
            categories,
            handler,
            summary,
            syntax,
            since,
            complexity,
        }
    }

    /// Returns the declared ACL categories plus those that the flags imply, as in Redis: `@fast` or
    /// `@slow`, `@blocking` and `@admin`.
    pub fn acl_categories(&self) -> Categories {
        let implied = |flag, categories| {
            if self.flags.contains(flag) { categories } else { Categories::empty() }
        };
        let speed =
            if self.flags.contains(Flags::FAST) { Categories::FAST } else { Categories::SLOW };
        self.categories
            | speed
            | implied(Flags::BLOCKING, Categories::BLOCKING)
            | implied(Flags::ADMIN, Categories::ADMIN | Categories::DANGEROUS)
    }

    /// Whether Redis counts the command as a write. Scripts, messages and subscriptions go through
    /// the log, but are not writes.
    pub const fn writes_data(&self) -> bool {
        self.categories.contains(Categories::WRITE)
    }

    /// Whether the command is `TIME`, or runs a script that could call it.
    #[inline]
    pub const fn may_read_time(&self) -> bool {
        self.flags.contains(Flags::READS_TIME)
    }

    /// Checks the number of arguments, including the name.
    ///
    /// # Errors
    /// Returns Redis's error for a wrong number of arguments.
    #[inline]
    pub fn check_arity(&self, arguments: usize) -> Result<&Self> {
        let fits = match self.arity {
            Arity::Exactly(count) => arguments == count,
            Arity::AtLeast(count) => arguments >= count,
        };
        if fits { Ok(self) } else { Err(wrong_arity(self.name)) }
    }

    /// The arity as `COMMAND` reports it: a negative number means "at least".
    pub const fn arity_number(&self) -> i64 {
        match self.arity {
            Arity::Exactly(count) => count as i64,
            Arity::AtLeast(count) => -(count as i64),
        }
    }
}

/// The commands that one file declares.
#[derive(Clone, Copy, Debug)]
pub struct CommandFamily<H: 'static> {
    /// The group in which the documentation lists them.
    pub group: CommandGroup,
    /// The commands, sorted by name.
    pub commands: &'static [CommandSpec<H>],
}
