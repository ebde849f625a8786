//! The replicated script cache. Scripts added by SCRIPT LOAD stay until SCRIPT FLUSH. Scripts added
//! only by EVAL are evicted in LRU order, as in Redis 7.4. Otherwise, clients that embed arguments
//! in their scripts would eventually fill the cache.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The id of a script: its SHA-1 in lower-case hex.
pub(crate) type ScriptSha = [u8; 40];

/// Parses a script id from a client's argument, ignoring case.
pub(crate) fn parse_sha(sha: &[u8]) -> Option<ScriptSha> {
    let mut key: ScriptSha = sha.try_into().ok()?;
    key.make_ascii_lowercase();
    Some(key)
}

/// Returns the SHA-1 of a script or library as text.
pub(crate) fn sha_text(sha: &ScriptSha) -> &str {
    core::str::from_utf8(sha).expect("a SHA-1 is stored as hex digits")
}

/// The limit on the number of scripts added only by EVAL, as in Redis.
const EVALED_MAX: usize = 500;
/// The limit on the total bytes of all scripts.
const BYTES_MAX: usize = 64 << 20;
/// The maximum total size of a node's local cache, in bytes. This memory is not charged to any
/// budget, so the limit is small.
const LOCAL_BYTES_MAX: usize = 2 << 20;
/// The memory overhead of a script, in addition to its body.
const SCRIPT_OVERHEAD_BYTES: usize = 128;

/// A script in the cache.
#[derive(Clone, Debug)]
pub(crate) struct CachedScript {
    pub(crate) body: Arc<[u8]>,
    /// The LRU position of a script added only by EVAL. Higher means more recently run.
    evaled: Option<u64>,
}

/// Undo record: a script's previous value, or `None` if it was not cached.
#[derive(Debug)]
pub(crate) struct ScriptUndo(ScriptSha, Option<CachedScript>);

/// The cached scripts by SHA-1, with an LRU index of those added only by EVAL.
#[derive(Debug, Default)]
pub(crate) struct ScriptCache {
    all: BTreeMap<ScriptSha, CachedScript>,
    evaled: BTreeMap<u64, ScriptSha>,
    bytes: usize,
    evaled_bytes: usize,
}

/// Estimated bytes of a cached script.
pub(crate) const fn size(body: &[u8]) -> usize {
    body.len() + SCRIPT_OVERHEAD_BYTES
}

impl ScriptUndo {
    /// Returns the estimated bytes that this record retains.
    pub(crate) fn bytes(&self) -> usize {
        self.1.as_ref().map_or(0, |script| size(&script.body))
    }
}

impl ScriptCache {
    /// Returns the number of scripts and their estimated bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.all.len(), self.bytes)
    }

    pub(crate) fn get(&self, sha: &ScriptSha) -> Option<&Arc<[u8]>> {
        self.all.get(sha).map(|script| &script.body)
    }

    /// Returns whether a script is cached. Unless `is_evaled` is set, it must have been added by
    /// SCRIPT LOAD.
    pub(crate) fn has(&self, sha: &ScriptSha, is_evaled: bool) -> bool {
        self.all.get(sha).is_some_and(|script| is_evaled || script.evaled.is_none())
    }

    /// Returns two lists of ids: the SCRIPT LOAD scripts in sorted order, and the EVAL scripts from
    /// least to most recently run.
    pub(crate) fn names(
        &self,
    ) -> (impl Iterator<Item = &ScriptSha>, impl Iterator<Item = &ScriptSha>) {
        let loaded = self.all.iter().filter(|(_, script)| script.evaled.is_none());
        (loaded.map(|(sha, _)| sha), self.evaled.values())
    }

    /// Returns the bodies in the order of [`Self::names`].
    pub(crate) fn bodies(&self) -> [Vec<Arc<[u8]>>; 2] {
        let (loaded, evaled) = self.names();
        let body = |sha| self.get(sha).map(Arc::clone);
        [loaded.filter_map(body).collect(), evaled.filter_map(body).collect()]
    }

    /// Inserts or removes a script, and returns the undo record.
    fn put(&mut self, sha: ScriptSha, new: Option<CachedScript>) -> ScriptUndo {
        if let Some(CachedScript { body, evaled }) = &new {
            self.bytes += size(body);
            if let Some(number) = evaled {
                self.evaled_bytes += size(body);
                self.evaled.insert(*number, sha);
            }
        }
        let old = match new {
            Some(new) => self.all.insert(sha, new),
            None => self.all.remove(&sha),
        };
        if let Some(CachedScript { body, evaled }) = &old {
            self.bytes -= size(body);
            if let Some(number) = evaled {
                self.evaled_bytes -= size(body);
                self.evaled.remove(number);
            }
        }
        ScriptUndo(sha, old)
    }

    /// Reverts a change. Changes must be reverted in reverse order.
    pub(crate) fn undo(&mut self, change: ScriptUndo) {
        self.put(change.0, change.1);
    }

    fn next_number(&self) -> u64 {
        self.evaled.last_key_value().map_or(0, |(number, _)| number + 1)
    }

    /// Marks an EVAL script as most recently run. Returns the undo record if anything changed.
    pub(crate) fn touch(&mut self, sha: &ScriptSha) -> Option<ScriptUndo> {
        let number = self.all.get(sha)?.evaled?;
        let next = self.next_number();
        if number + 1 == next {
            return None;
        }
        let body = Arc::clone(&self.all.get(sha)?.body);
        Some(self.put(*sha, Some(CachedScript { body, evaled: Some(next) })))
    }

    /// Returns whether a script would fit after evicting all EVAL scripts.
    pub(crate) fn can_fit(&self, body: &[u8]) -> bool {
        self.bytes - self.evaled_bytes + size(body) <= BYTES_MAX
    }

    /// Evicts the least recently run script if necessary to make room for `body`. Call this
    /// repeatedly until it returns `None`.
    pub(crate) fn evict_for(&mut self, body: &[u8], is_evaled: bool) -> Option<ScriptUndo> {
        let is_full = self.bytes + size(body) > BYTES_MAX;
        let (_, oldest) = self.evaled.first_key_value()?;
        let oldest = *oldest;
        (is_full || (is_evaled && self.evaled.len() >= EVALED_MAX)).then(|| self.put(oldest, None))
    }

    /// Adds a script. Adding an EVAL script again with `is_evaled` unset makes it permanent.
    pub(crate) fn add(&mut self, sha: ScriptSha, body: &[u8], is_evaled: bool) -> ScriptUndo {
        let evaled = is_evaled.then(|| self.next_number());
        self.put(sha, Some(CachedScript { body: body.into(), evaled }))
    }
}

/// The read-only scripts that this node has run locally. This LRU cache is not replicated.
#[derive(Debug, Default)]
pub(crate) struct LocalScriptCache(ScriptCache);

impl LocalScriptCache {
    /// The number of scripts, and their estimated bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        self.0.size()
    }

    pub(crate) fn get(&self, sha: &ScriptSha) -> Option<&Arc<[u8]>> {
        self.0.get(sha)
    }

    /// Marks a script as most recently used, if it is in the cache.
    pub(crate) fn mark_used(&mut self, sha: &ScriptSha) {
        self.0.touch(sha);
    }

    /// Adds a script, unless it is larger than the whole cache.
    pub(crate) fn add(&mut self, sha: ScriptSha, body: &[u8]) {
        let scripts = &mut self.0;
        let Some(bytes_max) = LOCAL_BYTES_MAX.checked_sub(size(body)) else { return };
        while (scripts.bytes > bytes_max || scripts.all.len() >= EVALED_MAX)
            && let Some(oldest) = scripts.evaled.values().next().copied()
        {
            scripts.put(oldest, None);
        }
        scripts.add(sha, body, true);
    }
}
