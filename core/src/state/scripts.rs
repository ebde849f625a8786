//! Changes of the script cache and of the function libraries. They touch no key, so the revision stays.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::undo::Undo;
use super::{Replicated, State};
use crate::script::cache::{LocalScripts, ScriptSha, parse_sha};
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
            let has_room = scripts.has_room(body);
            if has_room {
                while let Some(forgotten) = scripts.forget_for(body, is_evaled) {
                    pending.undo.push(Undo::Script(forgotten));
                }
                pending.undo.push(Undo::Script(scripts.add(sha, body, is_evaled)));
            }
            has_room
        })
    }

    /// Marks a script of the replicated cache as used, and returns its body.
    pub(crate) fn use_script(&mut self, sha: &ScriptSha) -> Option<Arc<[u8]>> {
        self.mutate(|Self { replicated, pending, .. }| {
            if let Some(change) = replicated.scripts.run(sha) {
                pending.undo.push(Undo::Script(change));
            }
        });
        self.scripts.get(sha).map(Arc::clone)
    }

    /// The body of a script in the replicated cache or in this node's own.
    pub(crate) fn any_script(&self, sha: &ScriptSha) -> Option<&Arc<[u8]>> {
        self.scripts.get(sha).or_else(|| self.local.scripts.get(sha))
    }

    /// Empties the replicated cache and this node's own.
    pub(crate) fn flush_scripts(&mut self) {
        self.local.scripts = LocalScripts::default(); // a rollback does not restore it: NOSCRIPT is always a safe reply
        let scripts = core::mem::take(&mut self.replicated.scripts);
        self.pending.undo.push(Undo::ScriptsFlushed(Box::new(scripts)));
    }

    /// Adds or replaces the library `name`, or deletes it.
    pub(crate) fn put_library(&mut self, name: &str, library: Option<Arc<Library>>) {
        self.local.stats.count_changes(1);
        self.mutate(|Self { replicated, pending, .. }| {
            pending.undo.push(Undo::Library(replicated.libraries.put(name, library)));
        });
    }
}
