//! The script cache, which is part of the state. What SCRIPT LOAD has put there stays until SCRIPT FLUSH. What is there by EVAL alone is
//! forgotten when there is too much of it, the script first that was not run for longest, as in Redis 7.4: clients that write arguments
//! into their scripts fill any cache.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The name of a script: lower-case hex SHA-1.
pub(crate) type ScriptSha = [u8; 40];

/// The name of a script from a client's argument, in any case.
pub(crate) fn parse_sha(sha: &[u8]) -> Option<ScriptSha> {
    let mut key: ScriptSha = sha.try_into().ok()?;
    key.make_ascii_lowercase();
    Some(key)
}

/// The name of a script or library as text.
pub(crate) fn sha_text(sha: &ScriptSha) -> &str {
    core::str::from_utf8(sha).expect("the name of a script is hexadecimal")
}

/// Scripts that are there by EVAL alone, as in Redis.
const EVALED_MAX: usize = 500;
/// Bytes of all scripts together.
const BYTES_MAX: usize = 64 << 20;
/// Bytes of all scripts in a node's own cache. They are not charged to a memory budget, so the limit is small.
const LOCAL_BYTES_MAX: usize = 2 << 20;
/// What a script takes beside its body.
const SCRIPT_BYTES: usize = 128;

/// A script, and how it came.
#[derive(Clone, Debug)]
pub(crate) struct Cached {
    pub(crate) body: Arc<[u8]>,
    /// Its number among those that are there by EVAL alone: the higher, the later it was run.
    evaled: Option<u64>,
}

/// What a script was before a change: none if it was not there.
#[derive(Debug)]
pub(crate) struct Change(ScriptSha, Option<Cached>);

/// See the file's head.
#[derive(Debug, Default)]
pub(crate) struct Scripts {
    all: BTreeMap<ScriptSha, Cached>,
    evaled: BTreeMap<u64, ScriptSha>,
    bytes: usize,
    evaled_bytes: usize,
}

/// Estimated bytes of a cached script.
pub(crate) const fn size(body: &[u8]) -> usize {
    body.len() + SCRIPT_BYTES
}

impl Change {
    /// Estimated bytes of the script that the change keeps.
    pub(crate) fn bytes(&self) -> usize {
        self.1.as_ref().map_or(0, |script| size(&script.body))
    }
}

impl Scripts {
    /// How many there are, and the bytes that they take.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.all.len(), self.bytes)
    }

    pub(crate) fn get(&self, sha: &ScriptSha) -> Option<&Arc<[u8]>> {
        self.all.get(sha).map(|script| &script.body)
    }

    /// Whether a script is there, and stays at least as one that came so.
    pub(crate) fn has(&self, sha: &ScriptSha, is_evaled: bool) -> bool {
        self.all.get(sha).is_some_and(|script| is_evaled || script.evaled.is_none())
    }

    /// Names of those that were loaded, in order, and of those that were not, the one first that was not run for longest.
    pub(crate) fn names(
        &self,
    ) -> (impl Iterator<Item = &ScriptSha>, impl Iterator<Item = &ScriptSha>) {
        let loaded = self.all.iter().filter(|(_, script)| script.evaled.is_none());
        (loaded.map(|(sha, _)| sha), self.evaled.values())
    }

    /// Bodies in the same order.
    pub(crate) fn bodies(&self) -> [Vec<Arc<[u8]>>; 2] {
        let (loaded, evaled) = self.names();
        let body = |sha| self.get(sha).map(Arc::clone);
        [loaded.filter_map(body).collect(), evaled.filter_map(body).collect()]
    }

    /// Puts a script in, or takes one out; answers what takes that back.
    fn put(&mut self, sha: ScriptSha, new: Option<Cached>) -> Change {
        if let Some(Cached { body, evaled }) = &new {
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
        if let Some(Cached { body, evaled }) = &old {
            self.bytes -= size(body);
            if let Some(number) = evaled {
                self.evaled_bytes -= size(body);
                self.evaled.remove(number);
            }
        }
        Change(sha, old)
    }

    /// Takes a change back; the latest one first.
    pub(crate) fn undo(&mut self, change: Change) {
        self.put(change.0, change.1);
    }

    fn next_number(&self) -> u64 {
        self.evaled.last_key_value().map_or(0, |(number, _)| number + 1)
    }

    /// A script that is there is run; what takes that back, if anything has changed.
    pub(crate) fn run(&mut self, sha: &ScriptSha) -> Option<Change> {
        let number = self.all.get(sha)?.evaled?;
        let next = self.next_number();
        if number + 1 == next {
            return None;
        }
        let body = Arc::clone(&self.all.get(sha)?.body);
        Some(self.put(*sha, Some(Cached { body, evaled: Some(next) })))
    }

    /// Whether there is room for a script, once others were forgotten.
    pub(crate) fn has_room(&self, body: &[u8]) -> bool {
        self.bytes - self.evaled_bytes + size(body) <= BYTES_MAX
    }

    /// Forgets a script if there has to be room for this one; to be asked until it has none to forget.
    pub(crate) fn forget_for(&mut self, body: &[u8], is_evaled: bool) -> Option<Change> {
        let is_full = self.bytes + size(body) > BYTES_MAX;
        let (_, oldest) = self.evaled.first_key_value()?;
        let oldest = *oldest;
        (is_full || (is_evaled && self.evaled.len() >= EVALED_MAX)).then(|| self.put(oldest, None))
    }

    /// Adds a script, or has one stay that came by EVAL.
    pub(crate) fn add(&mut self, sha: ScriptSha, body: &[u8], is_evaled: bool) -> Change {
        let evaled = is_evaled.then(|| self.next_number());
        self.put(sha, Some(Cached { body: body.into(), evaled }))
    }
}

/// The scripts that this node has run as reads. The cache is not replicated, and evicts the least recently used script.
#[derive(Debug, Default)]
pub(crate) struct LocalScripts(Scripts);

impl LocalScripts {
    /// The number of scripts, and their estimated bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        self.0.size()
    }

    pub(crate) fn get(&self, sha: &ScriptSha) -> Option<&Arc<[u8]>> {
        self.0.get(sha)
    }

    /// Makes a script the most recently used one, if it is in the cache.
    pub(crate) fn mark_used(&mut self, sha: &ScriptSha) {
        self.0.run(sha);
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
