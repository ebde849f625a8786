//! Operations on search indexes, for command handlers.

use super::{Txn, View};
use crate::acl::{AclRequest, KeyPermissions};
use crate::base::cost::SEARCH;
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::stamp::NEVER;
use crate::entry::Principal;
use crate::keyspace::changed_keys::INDEXED_DB;
use crate::search::index::Index;
use crate::search::indexes::Indexes;
use crate::search::schema::Schema;
use crate::search::source::Source;
use crate::spec::KeyAccess;
use crate::state::notify::check_notification_work;
use crate::state::tables::indexes::{create_index, drop_index, is_backfill_paused};

const INCOMPLETE: ReplyError = ReplyError::from_static(
    "TRYAGAIN the index is not up to date yet, and this command cannot wait for it; it was not \
     applied. Send it again",
);
const PAUSED: ReplyError = ReplyError::from_static(
    "OOM the index is incomplete because memory is full. Delete keys, enable eviction, give the \
     nodes more memory, or drop the index",
);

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
    pub(crate) fn is_before(&self, deadline: u64) -> bool {
        if deadline > self.now.0 && deadline <= self.clock.0 && deadline != NEVER {
            self.state.local.record_overdue(deadline);
        }
        deadline > self.now.0
    }

    /// Returns the keys to which the client has `access` when it runs `request`, or `None` if it
    /// has that access to all keys that `schema` covers.
    pub(crate) fn key_permissions(
        &self,
        request: &AclRequest<'_>,
        access: KeyAccess,
        schema: &Schema,
    ) -> Result<Option<KeyPermissions<'a>>> {
        if self.user == Principal::INTERNAL.user {
            return Ok(None);
        }
        KeyPermissions::new(
            self.state.users.get(self.user).map(|it| &**it),
            request,
            access,
            &schema.prefixes,
            &self.meter(),
        )
    }

    /// Returns the value of a key that a search has found. This counts as an access for eviction.
    pub(crate) fn indexed_value(&self, key: &[u8], meter: &Meter<'_>) -> Result<Source<'a>> {
        meter.spend(SEARCH + 8 * key.len())?;
        let value = self.with_db(INDEXED_DB).value(key);
        Ok(value.and_then(Source::of).expect("a search finds only live hashes and JSON documents"))
    }
}

impl Txn<'_> {
    /// Creates an index. `definition` holds the arguments of FT.CREATE, starting with the name.
    ///
    /// # Errors
    /// Another database than 0 is selected.
    pub(crate) fn create_index(&mut self, definition: &[&[u8]], schema: Schema) -> Result<()> {
        if self.db != INDEXED_DB {
            return Err(ReplyError::from_static(
                "ERR Cannot create index on db != 0; the index was not created. Select database 0",
            ));
        }
        create_index(self.state, definition, schema);
        Ok(())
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
