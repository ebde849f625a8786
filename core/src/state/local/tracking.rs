//! Records which keys a request reads and changes, for client-side caching. The data is node-local
//! and never affects the replicated state. Nothing is recorded while tracking is disabled.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The maximum bytes of keys recorded per request, including overhead. If a request exceeds this
/// limit, all keys are reported as changed.
const RECORDED_BYTES_MAX: usize = 4 << 20;
/// The estimated overhead of a recorded key.
const KEY_OVERHEAD_BYTES: usize = 96;
/// The mark that means "not changed".
const UNCHANGED: usize = usize::MAX;

/// A request's accesses to one key name, in any database.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TrackedKey {
    /// The key.
    pub key: Arc<[u8]>,
    /// Whether the key was changed after it was read, which makes the returned value stale.
    pub is_outdated: bool,
    /// Whether the key was read and not changed afterwards.
    pub is_read: bool,
    /// The mark of the first change; see [`AccessRecorder::mark`].
    changed: usize,
}

impl TrackedKey {
    /// Returns whether the request changed the key.
    pub const fn is_changed(&self) -> bool {
        self.changed != UNCHANGED
    }
}

/// The keys that a request has read or changed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TrackedKeys {
    /// One entry per key, in order of first access.
    pub keys: Vec<TrackedKey>,
    /// Whether unlisted keys may also have changed, because a database was flushed or swapped, or
    /// because there were too many keys to record.
    pub all_changed: bool,
}

/// Collects the key accesses of the running request. Changes that are rolled back are not reported.
#[derive(Clone, Debug)]
pub(crate) struct AccessRecorder {
    is_enabled: bool,
    keys: Vec<TrackedKey>,
    positions: BTreeMap<Arc<[u8]>, usize>,
    bytes: usize,
    /// The mark of the first change that affected all keys.
    all_changed_at: usize,
    /// The mark at the start of the current undo list. Changes made by earlier commands in the same
    /// transaction are at or before this mark.
    base: usize,
    /// The highest mark assigned so far.
    newest: usize,
}

impl Default for AccessRecorder {
    fn default() -> Self {
        Self {
            is_enabled: false,
            keys: Vec::new(),
            positions: BTreeMap::new(),
            bytes: 0,
            all_changed_at: UNCHANGED,
            base: 0,
            newest: 0,
        }
    }
}

impl AccessRecorder {
    pub(crate) const fn set_enabled(&mut self, is_enabled: bool) {
        self.is_enabled = is_enabled;
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.all_changed_at == UNCHANGED
    }

    /// Records a read of `key`.
    #[cold]
    pub(crate) fn read(&mut self, key: &[u8]) {
        if let Some(access) = self.access(key) {
            access.is_read = true;
        }
    }

    /// Records a change to `key`. The change's inverse is among the first `undo_len` entries of the
    /// undo list.
    #[inline]
    pub(crate) fn change(&mut self, key: &[u8], undo_len: usize) {
        if !self.is_enabled {
            return;
        }
        let mark = self.mark(undo_len);
        if let Some(access) = self.access(key) {
            access.changed = access.changed.min(mark);
            access.is_outdated |= core::mem::take(&mut access.is_read);
        }
    }

    /// Like [`Self::change`], but for all keys.
    pub(crate) fn change_all(&mut self, undo_len: usize) {
        if self.is_enabled {
            self.all_changed_at = self.all_changed_at.min(self.mark(undo_len));
        }
    }

    fn mark(&mut self, undo_len: usize) -> usize {
        self.newest = self.newest.max(self.base + undo_len);
        self.base + undo_len
    }

    /// Returns the entry for `key`, creating it if necessary. Returns `None` if the size limit is
    /// exceeded.
    fn access(&mut self, key: &[u8]) -> Option<&mut TrackedKey> {
        if let Some(position) = self.positions.get(key) {
            return self.keys.get_mut(*position);
        }
        if self.bytes > RECORDED_BYTES_MAX {
            self.all_changed_at = 0;
            return None;
        }
        self.bytes += key.len() + KEY_OVERHEAD_BYTES;
        let key: Arc<[u8]> = key.into();
        self.positions.insert(Arc::clone(&key), self.keys.len());
        self.keys.push(TrackedKey { key, is_outdated: false, is_read: false, changed: UNCHANGED });
        self.keys.last_mut()
    }

    /// Makes the recorded changes final.
    pub(crate) const fn commit(&mut self) {
        self.base = self.newest;
    }

    /// Discards the changes after the first `undo_len` entries of the undo list.
    pub(crate) fn roll_back(&mut self, undo_len: usize) {
        let mark = self.base + undo_len;
        if self.newest <= mark {
            return;
        }
        self.newest = mark;
        let is_rolled_back = |changed: usize| changed > mark && changed != UNCHANGED;
        if is_rolled_back(self.all_changed_at) {
            self.all_changed_at = UNCHANGED;
        }
        for access in self.keys.iter_mut().filter(|tracked| is_rolled_back(tracked.changed)) {
            access.changed = UNCHANGED;
            access.is_read |= core::mem::take(&mut access.is_outdated);
        }
    }

    /// Returns the recorded accesses, and resets the recorder for the next request.
    pub(crate) fn take(&mut self) -> TrackedKeys {
        let Self { mut keys, all_changed_at, .. } =
            core::mem::replace(self, Self { is_enabled: self.is_enabled, ..Self::default() });
        keys.retain(|access| access.is_changed() || access.is_read);
        TrackedKeys { keys, all_changed: all_changed_at != UNCHANGED }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn take_flags(recorder: &mut AccessRecorder) -> Vec<(Vec<u8>, [bool; 3])> {
        let flags = |access: &TrackedKey| [access.is_changed(), access.is_outdated, access.is_read];
        recorder.take().keys.iter().map(|access| (access.key.to_vec(), flags(access))).collect()
    }

    #[test]
    fn each_key_is_reported_once() {
        let mut recorder = AccessRecorder { is_enabled: true, ..AccessRecorder::default() };
        recorder.read(b"old");
        recorder.change(b"old", 1);
        recorder.change(b"new", 2);
        recorder.read(b"new");
        recorder.read(b"kept");
        recorder.change(b"old", 3);
        let expected = [
            (b"old".to_vec(), [true, true, false]),
            (b"new".to_vec(), [true, false, true]),
            (b"kept".to_vec(), [false, false, true]),
        ];
        assert_eq!(take_flags(&mut recorder), expected);
        assert!(recorder.is_empty());
    }

    /// Changes by earlier commands of the same request are still reported.
    #[test]
    fn rolled_back_changes_are_not_reported() {
        let mut recorder = AccessRecorder { is_enabled: true, ..AccessRecorder::default() };
        recorder.change(b"first", 2);
        recorder.commit();
        recorder.read(b"second");
        recorder.change(b"first", 1);
        recorder.change(b"second", 2);
        recorder.change_all(3);
        recorder.roll_back(0);
        let TrackedKeys { keys, all_changed } = recorder.clone().take();
        assert!(!all_changed && keys.len() == 2);
        let expected =
            [(b"first".to_vec(), [true, false, false]), (b"second".to_vec(), [false, false, true])];
        assert_eq!(take_flags(&mut recorder), expected);
    }

    #[test]
    fn overflow_reports_all_keys_as_changed() {
        let mut recorder = AccessRecorder { is_enabled: true, ..AccessRecorder::default() };
        let long = vec![b'k'; RECORDED_BYTES_MAX];
        recorder.change(&long, 1);
        assert!(!recorder.clone().take().all_changed);
        recorder.change(b"one more", 2);
        recorder.roll_back(0);
        assert!(recorder.take().all_changed, "an overflow survives a rollback");
    }
}
