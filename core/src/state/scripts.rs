//! The script cache as commands change it: each change leaves its inverse.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::Keyspace;
use super::undo::Undo;
use crate::script::cache::{LocalScripts, ScriptSha};

impl Keyspace {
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
