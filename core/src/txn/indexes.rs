//! Operations on search indexes, for command handlers.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker};

use super::{Txn, View};
use crate::acl::User;
use crate::base::budget::ALLOCATION_BYTES;
use crate::base::error::{ReplyError, Result};
use crate::base::stamp::NEVER;
use crate::entry::Principal;
use crate::keyspace::changed_keys::INDEXED_DB;
use crate::search::execute::{Access, SearchContext};
use crate::search::index::backfill::BACKFILL_INSTRUCTIONS;
use crate::search::index::{Index, IndexReader};
use crate::search::indexes::Indexes;
use crate::search::schema::Schema;
use crate::shard::INDEXES_BYTES_MAX;
use crate::state::notify::check_notification_work;
use crate::state::tables::TableId;
use crate::state::tables::indexes::{
    alias_definitions, create_index, drop_index, index_definition, index_definitions,
    index_of_alias, is_backfill_paused, set_alias,
};
use crate::types::value::Value;

/// Dropping an index visits all aliases.
const ALIASES_MAX: usize = 1024;
const ALIAS_BYTES_MAX: usize = 1024;

const INCOMPLETE: ReplyError = ReplyError::from_static(
    "TRYAGAIN the index is not up to date yet, and this command cannot wait for it; it was not \
     applied. Send it again",
);
const FAILED: ReplyError = ReplyError::from_static(
    "ERR the index could not be built because of a bug in this server; the keys are intact. Drop the \
     index, and report the error in the server's log",
);
const PAUSED: ReplyError = ReplyError::from_static(
    "OOM the index is incomplete because memory is full. Delete keys, enable eviction, give the \
     nodes more memory, or drop the index",
);
const TOO_LARGE_FOR_SHARDS: ReplyError = ReplyError::from_static(
    "ERR with shards, the definitions of all indexes and aliases may have at most 256 KiB; the \
     command was not applied. Drop an index, or let tenants share one with a TAG field",
);

/// Whose key patterns limit what a search finds.
#[derive(Clone, Debug)]
pub(crate) enum SearchUser {
    /// The node itself, which may read all keys.
    Internal,
    /// `None` if the user was deleted.
    Client(Option<Arc<User>>),
}

/// Compares by identity, so a user whose rules have changed is another user.
impl PartialEq for SearchUser {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Client(Some(one)), Self::Client(Some(other))) => Arc::ptr_eq(one, other),
            _ => matches!((self, other), (Self::Internal, Self::Internal)),
        }
    }
}

impl<'a> View<'a> {
    pub(crate) fn indexes(&self) -> &'a Indexes {
        &self.state.indexes
    }

    /// Checks that an index reflects all keys. If it will after more entries, a read outside the
    /// log is retried after the next one, and its client does not see the error.
    ///
    /// # Errors
    /// The backfill is incomplete, or expired hash fields have not been deleted yet.
    pub(crate) fn await_index(&self, index: &Index) -> Result<()> {
        if index.has_failed() {
            return Err(FAILED);
        }
        if is_backfill_paused(self.state, index) {
            return Err(PAUSED);
        }
        let fields = self.state.keyspace.db(INDEXED_DB).deadlines().first_field();
        let deadline = fields.filter(|_| !index.schema().is_on_json()).map_or(NEVER, |(at, _)| at);
        if index.backfill().is_some() || !self.is_before(deadline) {
            self.state.local.record_overdue(self.now.0 + 1);
            return Err(INCOMPLETE);
        }
        Ok(())
    }

    /// Returns whether log time is before a deadline. If the node's clock has passed it, a read
    /// outside the log is retried once log time has passed it too.
    #[inline]
    fn is_before(&self, deadline: u64) -> bool {
        if deadline > self.now.0 && deadline <= self.clock.0 && deadline != NEVER {
            self.state.local.record_overdue(deadline);
        }
        deadline > self.now.0
    }

    /// Returns the name of the index that has an alias.
    pub(crate) fn index_of_alias(&self, alias: &[u8]) -> Option<&'a [u8]> {
        index_of_alias(self.state, alias)
    }

    /// Copies the arguments of FT.CREATE for an index, starting with its name.
    pub(crate) fn index_definition(&self, name: &[u8]) -> Result<Vec<Vec<u8>>> {
        let copy = |arg: &[u8]| {
            self.meter().allocate(3 * ALLOCATION_BYTES + arg.len()).map(|()| arg.into())
        };
        index_definition(self.state, name).map(copy).collect()
    }

    pub(crate) fn search_user(&self) -> SearchUser {
        if self.user == Principal::INTERNAL.user {
            return SearchUser::Internal;
        }
        SearchUser::Client(self.state.users.get(self.user).cloned())
    }

    /// Returns the context for a search of the current state.
    pub(crate) fn begin_search(&self, index: &Index) -> SearchContext {
        self.work().search(4 + index.schema().fields.len() / 4);
        let (first, clock) =
            (self.state.keyspace.db(INDEXED_DB).deadlines().first(), self.clock.max(self.now));
        let has_due_keys = first.is_some_and(|first| first.at <= clock.0);
        SearchContext::new(
            index.reader(),
            has_due_keys.then_some(self.now.0..=clock.0.min(NEVER - 1)),
        )
    }

    /// Runs a search until it ends or pauses, and gives it the values that it asks for.
    pub(crate) fn poll_search<T>(
        &self,
        context: &SearchContext,
        mut search: Pin<&mut (impl Future<Output = T> + ?Sized)>,
    ) -> Poll<T> {
        loop {
            let outcome = search.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            if !context.provide_value(|key, access| self.indexed_value(key, access)) {
                if outcome.is_ready() {
                    self.state.local.record_overdue(context.overdue());
                }
                return outcome;
            }
        }
    }

    /// Runs a search whose steps have no limit.
    pub(crate) fn finish_search<T>(
        &self,
        context: &SearchContext,
        search: impl Future<Output = T>,
    ) -> T {
        match self.poll_search(context, pin!(search)) {
            Poll::Ready(outcome) => outcome,
            Poll::Pending => unreachable!("the search does not pause"),
        }
    }

    /// Keeps a reader valid while the state changes, using at most `bytes_max` bytes.
    pub(crate) fn keep_old_versions(&self, reader: &IndexReader, bytes_max: usize) {
        reader.keep_old_versions(&self.state.keyspace, bytes_max);
    }

    /// Returns the value of a key, even if it has expired since the search began.
    fn indexed_value(&self, key: &[u8], access: Access) -> Option<Value> {
        let (keyspace, local) = (&self.state.keyspace, &self.state.local);
        let (location, item) = keyspace.find_item(INDEXED_DB, key)?;
        if access == Access::Returned {
            if self.counts_lookups {
                local.stats.count_lookup(INDEXED_DB, key, true);
            }
            if local.lru.is_on() {
                local.lru.record_read(keyspace, location, key);
            }
        }
        Some(item.record.value.to_value())
    }
}

impl Txn<'_> {
    /// Creates or replaces an index. `definition` holds the arguments of FT.CREATE, starting with the name.
    ///
    /// # Errors
    /// Another database than 0 is selected, or the definitions would be too large for shards.
    pub(crate) fn create_index(&mut self, definition: &[&[u8]], schema: Schema) -> Result<()> {
        if self.db != INDEXED_DB {
            return Err(ReplyError::from_static("Cannot create index on db != 0"));
        }
        self.check_shared_size(definition)?;
        create_index(self.state, definition, schema, BACKFILL_INSTRUCTIONS);
        Ok(())
    }

    /// Points an alias at an index, or removes it if `index` is `None`.
    ///
    /// # Errors
    /// The alias is too long, or there are too many.
    pub(crate) fn set_index_alias(&mut self, alias: &[u8], index: Option<&[u8]>) -> Result<()> {
        let is_full = self.state.tables.get(TableId::IndexAliases).len() >= ALIASES_MAX;
        if alias.len() > ALIAS_BYTES_MAX || is_full && index_of_alias(self.state, alias).is_none() {
            return Err(ReplyError::new(format!(
                "ERR there can be at most {ALIASES_MAX} aliases of {ALIAS_BYTES_MAX} bytes; the alias \
                 was not added. Use a shorter name, or delete an alias"
            )));
        }
        if let Some(index) = index {
            self.check_shared_size(&[alias, index])?;
        }
        set_alias(self.state, alias, index);
        Ok(())
    }

    /// On a shard, checks that the definitions of all indexes and aliases can grow by `added`.
    fn check_shared_size(&self, added: &[&[u8]]) -> Result<()> {
        if self.state.shard().is_none() {
            return Ok(());
        }
        let stored = index_definitions(self.state).chain(alias_definitions(self.state)).flatten();
        let lengths = stored.map(|it| it.len()).chain(added.iter().map(|it| it.len()));
        let bytes: usize = lengths.map(|length| 2 + length).sum();
        self.state.work().add_bytes(16 * bytes);
        if bytes > INDEXES_BYTES_MAX { Err(TOO_LARGE_FOR_SHARDS) } else { Ok(()) }
    }

    /// Drops an index, and deletes `keys` from its database.
    ///
    /// # Errors
    /// The notifications for the keys would exceed the work limit.
    pub(crate) fn drop_index(&mut self, name: &[u8], keys: &[impl AsRef<[u8]>]) -> Result<()> {
        if self.settings().events().is_on() {
            check_notification_work(self.state, || keys.iter().map(AsRef::as_ref))?;
        }
        drop_index(self.state, name);
        let selected = core::mem::replace(&mut self.db, INDEXED_DB);
        self.state.work().insert(keys.len());
        self.state.work().add_bytes(keys.iter().map(|key| 8 * key.as_ref().len()).sum());
        keys.iter().for_each(|key| _ = self.delete(key.as_ref()));
        self.db = selected;
        Ok(())
    }
}
