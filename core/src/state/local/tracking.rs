//! Which keys a request has read, and which it has changed: for gateways whose clients keep copies of what they have read.
//! None of it is part of the state, nothing that makes the state looks here, and while nobody hears it nothing is kept.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::keyspace::Place;
use crate::state::State;

/// Bytes of keys that are kept for one request, with what they take beside. Who touches more may have touched anything.
const TOUCHED_BYTES_MAX: usize = 4 << 20;
/// What a key takes besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 96;
/// Stands for the mark of what has not happened.
const NOT: usize = usize::MAX;

/// What a request did to a key, in whichever database.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Touch {
    /// The key.
    pub key: Arc<[u8]>,
    /// Whether it was read, and changed after that: what was read is old.
    pub is_outdated: bool,
    /// Whether it was read, and not changed after that.
    pub is_read: bool,
    /// Where it was changed first; see [`Touches::mark`].
    changed: usize,
}

impl Touch {
    /// Whether the request has changed it.
    pub const fn is_changed(&self) -> bool {
        self.changed != NOT
    }
}

/// What a request did to keys, each once, in the order in which it came by them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Touched {
    /// The keys.
    pub keys: Vec<Touch>,
    /// Whether any key may have changed, also one that is not named: databases were flushed or swapped, or there were too many.
    pub is_everything: bool,
}

/// The same while it comes together. What is taken back with its command is not told.
#[derive(Clone, Debug)]
pub(crate) struct Touches {
    is_heard: bool,
    keys: Vec<Touch>,
    places: BTreeMap<Arc<[u8]>, usize>,
    bytes: usize,
    /// Where everything was changed.
    everything: usize,
    /// What stands for the beginning of the undo list of the command that runs: all that earlier ones of its transaction did is before it.
    base: usize,
    /// The last mark that was given.
    newest: usize,
}

impl Default for Touches {
    fn default() -> Self {
        Self {
            is_heard: false,
            keys: Vec::new(),
            places: BTreeMap::new(),
            bytes: 0,
            everything: NOT,
            base: 0,
            newest: 0,
        }
    }
}

impl Touches {
    pub(crate) const fn hear(&mut self, is_heard: bool) {
        self.is_heard = is_heard;
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.everything == NOT
    }

    /// A key was read.
    fn read(&mut self, key: &[u8]) {
        if let Some(touch) = self.touch(key) {
            touch.is_read = true;
        }
    }

    /// A key was changed, and what takes that back is in the first `undos` of the undo list.
    fn change(&mut self, key: &[u8], undos: usize) {
        let mark = self.mark(undos);
        if let Some(touch) = self.touch(key) {
            touch.changed = touch.changed.min(mark);
            touch.is_outdated |= core::mem::take(&mut touch.is_read);
        }
    }

    /// The same of all keys.
    fn change_everything(&mut self, undos: usize) {
        self.everything = self.everything.min(self.mark(undos));
    }

    fn mark(&mut self, undos: usize) -> usize {
        self.newest = self.newest.max(self.base + undos);
        self.base + undos
    }

    /// None if there are too many.
    fn touch(&mut self, key: &[u8]) -> Option<&mut Touch> {
        if let Some(place) = self.places.get(key) {
            return self.keys.get_mut(*place);
        }
        if self.bytes > TOUCHED_BYTES_MAX {
            self.everything = 0;
            return None;
        }
        self.bytes += key.len() + KEY_OVERHEAD_BYTES;
        let key: Arc<[u8]> = key.into();
        self.places.insert(Arc::clone(&key), self.keys.len());
        self.keys.push(Touch { key, is_outdated: false, is_read: false, changed: NOT });
        self.keys.last_mut()
    }

    /// A command stands: nothing takes back what it did.
    pub(crate) const fn settle(&mut self) {
        self.base = self.newest;
    }

    /// What came behind the first `undos` of the undo list was taken back.
    pub(crate) fn roll_back(&mut self, undos: usize) {
        let mark = self.base + undos;
        if self.newest <= mark {
            return;
        }
        self.newest = mark;
        let is_taken_back = |changed: usize| changed > mark && changed != NOT;
        if is_taken_back(self.everything) {
            self.everything = NOT;
        }
        for touch in self.keys.iter_mut().filter(|touch| is_taken_back(touch.changed)) {
            touch.changed = NOT;
            touch.is_read |= core::mem::take(&mut touch.is_outdated);
        }
    }

    /// All of it; the next request begins anew.
    pub(crate) fn take(&mut self) -> Touched {
        let Self { mut keys, everything, .. } =
            core::mem::replace(self, Self { is_heard: self.is_heard, ..Self::default() });
        keys.retain(|touch| touch.is_changed() || touch.is_read);
        Touched { keys, is_everything: everything != NOT }
    }
}

impl State {
    /// Whether the keys that requests read and change are recorded.
    pub(crate) const fn tracks_keys(&self) -> bool {
        self.local.tracking.is_heard
    }

    /// Records keys that a command is about to read.
    #[cold]
    pub(crate) fn track_reads<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        keys.for_each(|key| self.local.tracking.read(key));
    }

    /// Records that a key has another value or deadline, or was deleted.
    #[inline]
    pub(in crate::state) fn track_change(&mut self, key: &[u8]) {
        if self.tracks_keys() {
            self.local.tracking.change(key, self.pending.undo.len());
        }
    }

    /// Like [`Self::track_change`], for the key at `place`.
    #[inline]
    pub(in crate::state) fn track_change_at(&mut self, place: Place) {
        if self.tracks_keys() {
            let key = self.replicated.keyspace.item(place).key;
            self.local.tracking.change(key, self.pending.undo.len());
        }
    }

    /// Records that any key may have changed.
    pub(in crate::state) fn track_all_changed(&mut self) {
        if self.tracks_keys() {
            self.local.tracking.change_everything(self.pending.undo.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn told(touches: &mut Touches) -> Vec<(Vec<u8>, [bool; 3])> {
        let facts = |touch: &Touch| [touch.is_changed(), touch.is_outdated, touch.is_read];
        touches.take().keys.iter().map(|touch| (touch.key.to_vec(), facts(touch))).collect()
    }

    /// Of each key it is told once what a reader must know: whether what it has read is old.
    #[test]
    fn each_key_is_told_once() {
        let mut touches = Touches::default();
        touches.read(b"old");
        touches.change(b"old", 1);
        touches.change(b"new", 2);
        touches.read(b"new");
        touches.read(b"kept");
        touches.change(b"old", 3);
        let expected = [
            (b"old".to_vec(), [true, true, false]),
            (b"new".to_vec(), [true, false, true]),
            (b"kept".to_vec(), [false, false, true]),
        ];
        assert_eq!(told(&mut touches), expected);
        assert!(touches.is_empty());
    }

    /// What is taken back was not changed; what earlier commands of the same request did stays.
    #[test]
    fn what_is_taken_back_is_not_told() {
        let mut touches = Touches::default();
        touches.change(b"first", 2);
        touches.settle();
        touches.read(b"second");
        touches.change(b"first", 1);
        touches.change(b"second", 2);
        touches.change_everything(3);
        touches.roll_back(0);
        let Touched { keys, is_everything } = touches.clone().take();
        assert!(!is_everything && keys.len() == 2);
        let expected =
            [(b"first".to_vec(), [true, false, false]), (b"second".to_vec(), [false, false, true])];
        assert_eq!(told(&mut touches), expected);
    }

    /// Whoever touches too many keys may have changed any.
    #[test]
    fn too_many_are_everything() {
        let mut touches = Touches::default();
        let long = vec![b'k'; TOUCHED_BYTES_MAX];
        touches.change(&long, 1);
        assert!(!touches.clone().take().is_everything);
        touches.change(b"one more", 2);
        touches.roll_back(0);
        assert!(touches.take().is_everything, "nobody knows any more what it was");
    }
}
