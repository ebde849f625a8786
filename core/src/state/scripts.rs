//! The script cache as commands change it: each change leaves its inverse.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::Keyspace;
use super::undo::Undo;
use crate::script::cache::{LocalScripts, ScriptSha, parse_sha};

impl Keyspace {
    /// Whether the replicated cache has the script with this hex SHA-1.
    pub(crate) fn has_replicated_script(&self, sha: &[u8]) -> bool {
        parse_sha(sha).is_some_and(|sha| self.scripts.get(&sha).is_some())
    }

    /// The body of a script in the replicated cache or in this node's own.
    pub(crate) fn any_script(&self, sha: &ScriptSha) -> Option<&Arc<[u8]>> {
        self.scripts.get(sha).or_else(|| self.local_scripts.get(sha))
    }

    /// Puts a script into the cache, where others may have to make room; false if there is none.
    pub(crate) fn add_script(&mut self, sha: ScriptSha, body: &[u8], is_evaled: bool) -> bool {
        let has_room = self.scripts.has_room(body);
        if has_room {
            while let Some(forgotten) = self.scripts.forget_for(body, is_evaled) {
                self.undo.push(Undo::Script(forgotten));
            }
            self.undo.push(Undo::Script(self.scripts.add(sha, body, is_evaled)));
        }
        has_room
    }

    /// The body of a script that is about to run.
    pub(crate) fn use_script(&mut self, sha: &ScriptSha) -> Option<Arc<[u8]>> {
        let change = self.scripts.run(sha);
        change.into_iter().for_each(|change| self.undo.push(Undo::Script(change)));
        self.scripts.get(sha).map(Arc::clone)
    }

    pub(crate) fn flush_scripts(&mut self) {
        self.local_scripts = LocalScripts::default(); // a rollback does not restore it: NOSCRIPT is always a safe reply
        let scripts = core::mem::take(&mut self.scripts);
        self.undo.push(Undo::ScriptsFlushed(Box::new(scripts)));
    }
}
