//! Loads function libraries and calls their functions.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Txn, View};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::script::cache::sha_text;
use crate::script::functions::{ConflictPolicy, Libraries, Library, LibraryHeader};
use crate::script::{FunctionRef, Script};

/// The instruction budget for loading a library is the budget for a call divided by this value. The
/// load budget is smaller because every call pays the loading cost again.
const LOAD_BUDGET_DIVISOR: u64 = 10;

impl<'a> View<'a> {
    /// Returns all function libraries.
    pub(crate) fn libraries(&self) -> &'a Libraries {
        &self.state.libraries
    }
}

impl Txn<'_> {
    const LIBRARIES_FULL: ReplyError = ReplyError::from_static(
        "ERR function libraries would exceed their total size limit of 64 MiB; nothing was \
         loaded. Delete some libraries first",
    );

    /// Returns all function libraries.
    pub(crate) fn libraries(&self) -> &Libraries {
        &self.state.libraries
    }

    /// Loads a library and returns its name.
    ///
    /// # Errors
    /// The library is invalid or a name is already in use. The error texts match Redis.
    pub(crate) fn load_library(&mut self, source: &[u8], replace: bool) -> Result<String> {
        let name = LibraryHeader::parse(source)?.name;
        if !replace && self.libraries().get(&name).is_some() {
            return Err(already_exists("Library '", &name, "'"));
        }
        let policy = if replace { ConflictPolicy::Replace } else { ConflictPolicy::Append };
        self.load_libraries(core::iter::once(Ok(source)), policy).map(|()| name)
    }

    /// Loads several libraries atomically. They share the instruction budget of a single load.
    ///
    /// # Errors
    /// A library is invalid, a name is already in use, or the size limit is exceeded.
    pub(crate) fn load_libraries<T: AsRef<[u8]>>(
        &mut self,
        sources: impl Iterator<Item = Result<T>>,
        policy: ConflictPolicy,
    ) -> Result<()> {
        let mut instructions_left = self.settings().script_instructions_max() / LOAD_BUDGET_DIVISOR;
        let mut loaded: BTreeMap<String, Arc<Library>> = BTreeMap::new();
        let (mut names, mut bytes) = (BTreeSet::new(), 0);
        for source in sources {
            let text = source?;
            bytes += text.as_ref().len();
            if !Libraries::could_fit(bytes) {
                return Err(Self::LIBRARIES_FULL);
            }
            self.state.budget().reserve(2 * text.as_ref().len())?;
            let header = LibraryHeader::parse(text.as_ref())?;

            if loaded.contains_key(&header.name) {
                return Err(already_exists("Library '", &header.name, "'"));
            }
            let mark = self.state.work().mark();
            let functions = self
                .with_engine(|engine, host| engine.load(header.code, instructions_left, host))??;
            instructions_left =
                instructions_left.saturating_sub(self.state.work().instructions_since(mark));
            if functions.is_empty() {
                return Err(ReplyError::from_static("ERR No functions registered"));
            }
            for function in &functions {
                if !names.insert(function.name.to_ascii_lowercase()) {
                    return Err(already_exists("Function ", &function.name, ""));
                }
            }
            let library = Library::new(text.as_ref(), functions)?;
            self.state.budget().reserve(2 * library.bytes())?;
            loaded.insert(header.name, Arc::new(library));
        }
        self.put_libraries(loaded, policy)
    }

    fn put_libraries(
        &mut self,
        loaded: BTreeMap<String, Arc<Library>>,
        policy: ConflictPolicy,
    ) -> Result<()> {
        let exists = |name: &&String| self.libraries().get(name).is_some();
        if policy == ConflictPolicy::Append
            && let Some(name) = loaded.keys().find(exists)
        {
            return Err(already_exists("Library ", name, ""));
        }
        let is_replaced =
            |other: &Library| policy == ConflictPolicy::Flush || loaded.contains_key(&other.name);
        for function in loaded.values().flat_map(|library| &library.functions) {
            let existing = self.libraries().function(function.name.as_bytes());
            if existing.is_some_and(|(other, _)| !is_replaced(other)) {
                return Err(already_exists("Function ", &function.name, ""));
            }
        }
        let mark = self.state.mark();
        if policy == ConflictPolicy::Flush {
            self.flush_libraries();
        }
        for (name, library) in loaded {
            self.state.put_library(&name, Some(library));
        }
        if self.libraries().is_within_limit() {
            return Ok(());
        }
        self.state.roll_back(mark);
        Err(Self::LIBRARIES_FULL)
    }

    /// Deletes a library. Returns false if it does not exist.
    pub(crate) fn delete_library(&mut self, name: &str) -> bool {
        let exists = self.libraries().get(name).is_some();
        if exists {
            self.state.put_library(name, None);
        }
        exists
    }

    /// Deletes all libraries.
    pub(crate) fn flush_libraries(&mut self) {
        let names: Vec<String> = self.libraries().iter().map(|it| it.name.clone()).collect();
        names.iter().for_each(|name| self.state.put_library(name, None));
    }

    /// Calls a function with this transaction as its host. `read_only` is set for FCALL_RO.
    ///
    /// # Errors
    /// The function does not exist or fails.
    pub(crate) fn call_function(
        &mut self,
        name: &[u8],
        (keys, argv): (&[&[u8]], &[&[u8]]),
        read_only: bool,
    ) -> Result<Reply<'static>> {
        let found = self.libraries().function(name);
        let (library, function) = found.ok_or(ReplyError::from_static("ERR Function not found"))?;
        let (library, function) = (Arc::clone(library), function.clone());
        let sha = sha_text(&library.sha);
        let callee = FunctionRef { name: &function.name, sha, code: library.code() };
        let script = Script { code: callee.code, flags: function.flags, has_shebang: true };
        self.run_with_flags(script, read_only, |engine, instructions_max, host| {
            engine.call(callee, keys, argv, instructions_max, host)
        })
    }
}

fn already_exists(prefix: &str, name: &str, suffix: &str) -> ReplyError {
    ReplyError::new(["ERR ", prefix, name, suffix, " already exists"].concat())
}
