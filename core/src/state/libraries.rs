//! Changes of libraries of functions, with what takes them back.

use alloc::sync::Arc;

use super::Keyspace;
use super::undo::Undo;
use crate::script::functions::Library;

impl Keyspace {
    /// Puts a library in the place of that name, or takes it out. The revision stays: no key is touched.
    pub(crate) fn put_library(&mut self, name: &str, library: Option<Arc<Library>>) {
        let change = self.libraries.put(name, library);
        self.changes += 1;
        self.undo.push(Undo::Library(change));
    }
}
