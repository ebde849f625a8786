//! Changes the script cache and the function libraries. No key is modified, so the revision does
//! not change.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::undo::Undo;
use super::{Replicated, State};
use crate::script::cache::{LocalScriptCache, ScriptSha, parse_sha};
use crate::script::functions::Library;

impl Replicated {
    /// Whether the replicated cache has the script with this hex SHA-1.
    pub(crate) fn has_replicated_script(&self, sha: &[u8]) -> bool {
        parse_sha(sha).is_some_and(|sha| self.scripts.get(&sha).is_some())
    }
}

impl State {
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

    /// Returns the body of a script from the replicated cache or the node-local cache.
    pub(crate) fn any_script(&self, sha: &ScriptSha) -> Option<&Arc<[u8]>> {
        self.scripts.get(sha).or_else(|| self.local.scripts.get(sha))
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
}
