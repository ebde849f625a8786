//! The changes to everything but keys and indexes. Each pushes its inverse onto the undo list. No
//! key is modified, so the revision does not change.

use alloc::boxed::Box;
use alloc::sync::Arc;

use crate::acl::{User, UserChange};
use crate::script::cache::{LocalScriptCache, ScriptSha};
use crate::script::functions::Library;
use crate::state::State;
use crate::state::pubsub::{SubscriptionChange, Subscriptions};
use crate::state::settings::Settings;
use crate::state::tables::feeds::all_feeds;
use crate::state::tables::jobs::pending_jobs;
use crate::state::tables::pops::pops_with;
use crate::state::tables::sessions::erase_replies_of;
use crate::state::tables::{Row, RowUndo, TableId};
use crate::state::undo::Undo;
use crate::state::waiters::Waiter;

impl State {
    pub(in crate::state) fn change_row(
        &mut self,
        table: TableId,
        key: &[u8],
        row: Option<Row>,
    ) -> Option<Row> {
        self.work().insert(1);
        self.pending.may_change_classes |= matches!(table, TableId::QueueRules | TableId::Feeds);
        self.mutate(|Self { replicated, pending, .. }| {
            let key: Arc<[u8]> = key.into();
            let hashed = |row: Option<&Row>| row.map_or(0, |row| key.len() + row.value.len());
            pending.work.add_bytes(hashed(row.as_ref()));
            let old = replicated.tables.put(table, Arc::clone(&key), row);
            pending.work.add_bytes(hashed(old.as_ref()));
            pending.undo.push(Undo::Row(RowUndo { table, key, old: old.clone() }));
            old
        })
    }

    /// Adds or removes a subscription with `change`. Returns false if nothing has changed.
    pub(crate) fn change_subscriptions(
        &mut self,
        change: impl FnOnce(&mut Subscriptions) -> Option<SubscriptionChange>,
    ) -> bool {
        self.mutate(|Self { replicated, pending, .. }| {
            let change = change(&mut replicated.subscriptions);
            change.map(|change| pending.undo.push(Undo::Subscription(change))).is_some()
        })
    }

    /// Adds a waiter for a blocked request. A rollback removes the waiter.
    pub(crate) fn add_waiter(&mut self, waiter: Waiter) {
        let source = waiter.source;
        assert!(
            self.gateways.has_applied(source.node, source.incarnation, source.sequence),
            "a request blocks only after its proposal is counted as applied"
        );
        self.pending.undo.push(Undo::Blocked(self.replicated.waiters.next_number()));
        self.replicated.waiters.add(waiter);
    }

    /// Adds, replaces or deletes the user `name`.
    pub(crate) fn put_user(&mut self, name: &[u8], user: Option<Arc<User>>) {
        // A recorded reply may come from any key that a script could read, so it is kept only while
        // its user keeps all permissions.
        if let Some(before) = self.users.get(name)
            && !user.as_ref().is_some_and(|user| user.keeps_permissions_of(before))
        {
            erase_replies_of(self, name);
        }
        self.mutate(|Self { replicated, pending, request, .. }| {
            let (before, after) = (replicated.users.get(name).cloned(), user.clone());
            pending.undo.push(Undo::User(replicated.users.put(name, user)));
            request.acl.add_change(UserChange { name: name.to_vec(), before, after });
        });
    }

    /// Puts a script into the cache, which may evict others. Returns false if the cache is full.
    pub(crate) fn add_script(&mut self, sha: ScriptSha, body: &[u8], is_evaled: bool) -> bool {
        self.mutate(|Self { replicated, pending, .. }| {
            let scripts = &mut replicated.scripts;
            let has_capacity = scripts.can_fit(body);
            if has_capacity {
                while let Some(evicted) = scripts.evict_for(body, is_evaled) {
                    pending.undo.push(Undo::Script(evicted));
                }
                pending.undo.push(Undo::Script(scripts.add(sha, body, is_evaled)));
            }
            has_capacity
        })
    }

    /// Marks a script of the replicated cache as used, and returns its body.
    pub(crate) fn use_script(&mut self, sha: &ScriptSha) -> Option<Arc<[u8]>> {
        self.mutate(|Self { replicated, pending, .. }| {
            if let Some(change) = replicated.scripts.touch(sha) {
                pending.undo.push(Undo::Script(change));
            }
        });
        self.scripts.get(sha).map(Arc::clone)
    }

    /// Empties the replicated cache and the node-local cache.
    pub(crate) fn flush_scripts(&mut self) {
        // not restored on rollback, because NOSCRIPT is always a safe reply
        self.local.scripts = LocalScriptCache::default();
        let scripts = core::mem::take(&mut self.replicated.scripts);
        self.pending.undo.push(Undo::ScriptsFlushed(Box::new(scripts)));
    }

    /// Adds or replaces the library `name`, or deletes it if `library` is `None`.
    pub(crate) fn put_library(&mut self, name: &str, library: Option<Arc<Library>>) {
        self.local.stats.count_changes(1);
        self.mutate(|Self { replicated, pending, .. }| {
            pending.undo.push(Undo::Library(replicated.libraries.put(name, library)));
        });
    }

    /// Changes the replicated settings. `databases` is raised if necessary to cover every database
    /// that contains keys, a feed or a pending job.
    pub(crate) fn configure(&mut self, mut settings: Settings) {
        let others =
            all_feeds(self).map(|feed| feed.db).chain(pending_jobs(self).map(|job| job.db));
        let others = others.chain(pops_with(self, &[]).map(|(_, pop)| pop.db));
        let highest = others.chain(self.keyspace.databases().in_use().last()).max();
        settings.raise_databases(highest.map_or(0, |db| db + 1));
        self.mutate(|state| {
            let old = state.replace_settings(settings);
            state.pending.undo.push(Undo::Configured(Box::new(old)));
        });
    }

    /// Replaces the settings, and returns the previous ones.
    pub(super) fn replace_settings(&mut self, settings: Settings) -> Settings {
        let Self { replicated, local, pending, .. } = self;
        if local.lru.set_mode(settings.lru_mode()) {
            replicated.keyspace.reset_lru_words(local.lru.initial_word());
        }
        pending.may_change_classes = true;
        core::mem::replace(&mut replicated.settings, settings)
    }
}
