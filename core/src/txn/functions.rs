//! Libraries of functions: how they are loaded, and how their functions are called.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Txn, View};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::script::cache::sha_text;
use crate::script::functions::{Head, Libraries, Library, Present};
use crate::script::{Callee, Script};

/// Which part of a call's budget a library may use up when it is loaded: it uses that up again for each call.
const LOADED_PART: u64 = 10;

impl<'a> View<'a> {
    /// All libraries of functions.
    pub(crate) const fn libraries(&self) -> &'a Libraries {
        &self.state.replicated().libraries
    }
}

impl Txn<'_> {
    const LIBRARIES_FULL: ReplyError = ReplyError::fixed(
        "ERR libraries of functions may take 64 MiB together; nothing was loaded: delete some first",
    );

    /// All libraries of functions.
    pub(crate) const fn libraries(&self) -> &Libraries {
        &self.state.replicated().libraries
    }

    /// Loads a library; answers its name.
    ///
    /// # Errors
    /// Redis's texts for what is wrong with it.
    pub(crate) fn load_library(&mut self, text: &[u8], replace: bool) -> Result<String> {
        let name = Head::parse(text)?.name;
        if !replace && self.libraries().get(&name).is_some() {
            return Err(already_exists("Library '", &name, "'"));
        }
        let present = if replace { Present::Replaced } else { Present::Stay };
        self.load_libraries(core::iter::once(Ok(text)), present).map(|()| name)
    }

    /// Loads libraries, all or none. Together they may use up what one may.
    ///
    /// # Errors
    /// Redis's texts for what is wrong with one of them.
    pub(crate) fn load_libraries<T: AsRef<[u8]>>(
        &mut self,
        texts: impl Iterator<Item = Result<T>>,
        present: Present,
    ) -> Result<()> {
        let mut left = self.settings().script_instructions_max() / LOADED_PART;
        let mut loaded: BTreeMap<String, Arc<Library>> = BTreeMap::new();
        let (mut names, mut bytes) = (BTreeSet::new(), 0);
        for text in texts {
            let text = text?;
            bytes += text.as_ref().len();
            if !Libraries::could_fit(bytes) {
                return Err(Self::LIBRARIES_FULL);
            }
            self.state.budget().reserve(2 * text.as_ref().len())?;
            let head = Head::parse(text.as_ref())?;

            if loaded.contains_key(&head.name) {
                return Err(already_exists("Library '", &head.name, "'"));
            }
            let mark = self.state.work().mark();
            let functions =
                self.with_engine(|engine, host| engine.load(head.code, left, host))??;
            left = left.saturating_sub(self.state.work().instructions_since(mark));
            if functions.is_empty() {
                return Err(ReplyError::fixed("ERR No functions registered"));
            }
            for function in &functions {
                if !names.insert(function.name.to_ascii_lowercase()) {
                    return Err(already_exists("Function ", &function.name, ""));
                }
            }
            let library = Library::new(text.as_ref(), functions)?;
            self.state.budget().reserve(2 * library.bytes())?;
            loaded.insert(head.name, Arc::new(library));
        }
        self.put_libraries(loaded, present)
    }

    fn put_libraries(
        &mut self,
        loaded: BTreeMap<String, Arc<Library>>,
        present: Present,
    ) -> Result<()> {
        let is_there = |name: &&String| self.libraries().get(name).is_some();
        if present == Present::Stay
            && let Some(name) = loaded.keys().find(is_there)
        {
            return Err(already_exists("Library ", name, ""));
        }
        let goes =
            |other: &Library| present == Present::Flushed || loaded.contains_key(&other.name);
        for function in loaded.values().flat_map(|library| &library.functions) {
            let there = self.libraries().function(function.name.as_bytes());
            if there.is_some_and(|(other, _)| !goes(other)) {
                return Err(already_exists("Function ", &function.name, ""));
            }
        }
        let mark = self.state.mark();
        if present == Present::Flushed {
            self.flush_libraries();
        }
        for (name, library) in loaded {
            self.state.put_library(&name, Some(library));
        }
        if self.libraries().fit() {
            return Ok(());
        }
        self.state.roll_back(mark);
        Err(Self::LIBRARIES_FULL)
    }

    /// Deletes a library; false if there is none of that name.
    pub(crate) fn delete_library(&mut self, name: &str) -> bool {
        let is_there = self.libraries().get(name).is_some();
        if is_there {
            self.state.put_library(name, None);
        }
        is_there
    }

    /// Deletes all libraries.
    pub(crate) fn flush_libraries(&mut self) {
        let names: Vec<String> = self.libraries().iter().map(|it| it.name.clone()).collect();
        names.iter().for_each(|name| self.state.put_library(name, None));
    }

    /// Calls a function with this transaction as its host (FCALL; FCALL_RO lets it not write).
    ///
    /// # Errors
    /// There is none of that name, and whatever comes of the call.
    pub(crate) fn call_function(
        &mut self,
        name: &[u8],
        (keys, argv): (&[&[u8]], &[&[u8]]),
        read_only: bool,
    ) -> Result<Reply<'static>> {
        let found = self.libraries().function(name);
        let (library, function) = found.ok_or(ReplyError::fixed("ERR Function not found"))?;
        let (library, function) = (Arc::clone(library), function.clone());
        let sha = sha_text(&library.sha);
        let callee = Callee { name: &function.name, sha, code: library.code() };
        let script = Script { code: callee.code, flags: function.flags, is_declared: true };
        self.run_as(script, read_only, |engine, instructions_max, host| {
            engine.call(callee, keys, argv, instructions_max, host)
        })
    }
}

fn already_exists(before: &str, name: &str, behind: &str) -> ReplyError {
    ReplyError::made(["ERR ", before, name, behind, " already exists"].concat())
}
