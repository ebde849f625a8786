//! Blocked requests, such as a BLPOP on an empty list. Waiters are replicated, so a push always
//! serves the earliest waiter, regardless of which node is the leader or where the clients are
//! connected. `machine/blocking.rs` decides when waiters are served.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::base::stamp::NEVER;
use crate::base::xxh3::xxh3_128_of_parts;
use crate::spec::AwaitedKeys;

/// The estimated overhead of a waiter, of each argument, and of each key in the indexes.
const WAITER_BYTES: usize = 512;
const ARGUMENT_BYTES: usize = 48;
const KEY_BYTES: usize = 352;
/// The number of copies of each key: one that the waiter shares with the indexes, and two for
/// lookups.
const KEY_COPIES: usize = 3;

/// Identifies where a request came from. `position` is the request's index in its batch, and
/// `sequence` is the proposal with which the gateway incarnation completed that batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RequestSource {
    pub(crate) node: u64,
    pub(crate) incarnation: u64,
    pub(crate) sequence: u64,
    pub(crate) position: u32,
    /// The client's id on its gateway.
    pub(crate) client: u64,
}

/// A blocked request.
#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    pub(crate) source: RequestSource,
    pub(crate) db: usize,
    /// The command, which is run again when one of its keys becomes ready.
    pub(crate) argv: Vec<Arc<[u8]>>,
    /// The log time at which the request times out, or [`NEVER`].
    pub(crate) deadline: u64,
    /// The log time at which the request is retried even if no key has changed, or [`NEVER`].
    pub(crate) retry_at: u64,
    /// The keys that the request is blocked on, without duplicates.
    keys: Vec<Arc<[u8]>>,
    /// Derived from the command, so snapshots do not store it.
    awaits: AwaitedKeys,
    /// The ACL user of the request, unless it is `default`.
    pub(crate) user: Option<Box<[u8]>>,
}

/// `(database, key, number)` for each key of some waiters.
type WaitersByKey = BTreeSet<(usize, Arc<[u8]>, u64)>;

/// Returns the waiters on a key in arrival order, starting at number `from`.
fn waiters_on<'a>(
    index: &'a WaitersByKey,
    db: usize,
    key: &[u8],
    from: u64,
) -> impl Iterator<Item = u64> + use<'a> {
    let range = || index.range((db, Arc::from(key), from)..=(db, Arc::from(key), u64::MAX));
    (!index.is_empty()).then(range).into_iter().flatten().map(|(.., number)| *number)
}

fn hash_of_attempt(db: usize, key: &[u8], value: &[u8]) -> u128 {
    xxh3_128_of_parts(|out| {
        let header = [db, key.len()].map(|number| (number as u64).to_le_bytes());
        [header.as_flattened(), key, value].into_iter().for_each(out);
    })
}

/// All blocked requests, numbered in arrival order.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    all: BTreeMap<u64, Waiter>,
    by_key: BTreeMap<(usize, Arc<[u8]>), BTreeSet<u64>>,
    /// The waiters that fail when their key is deleted.
    wake_on_delete: WaitersByKey,
    /// The waiters that wait for the deletion of their key.
    awaiting_absence: WaitersByKey,
    /// `(hash of the key and the value, number)` for each of those.
    lock_attempts: BTreeSet<(u128, u64)>,
    deadlines: BTreeSet<(u64, u64)>,
    /// `(retry time, number)` for each waiter that has a retry time.
    retries: BTreeSet<(u64, u64)>,
    /// `(node, client, number)` for each waiter.
    by_client: BTreeSet<(u64, u64, u64)>,
    /// The number of the next waiter.
    next: u64,
    digest: u128,
    /// The estimated bytes of all waiters.
    bytes: usize,
}

impl Waiter {
    pub(crate) fn new(
        source: RequestSource,
        db: usize,
        argv: &[impl AsRef<[u8]>],
        deadline: u64,
        keys: &[impl AsRef<[u8]>],
        awaits: AwaitedKeys,
    ) -> Self {
        let argv = argv.iter().map(|argument| argument.as_ref().into()).collect();
        let mut keys: Vec<Arc<[u8]>> = keys.iter().map(|key| key.as_ref().into()).collect();
        keys.sort_unstable();
        keys.dedup();
        Self { source, db, argv, deadline, retry_at: NEVER, keys, awaits, user: None }
    }

    /// Returns an upper bound on the memory needed to block a command with these arguments,
    /// including temporary copies.
    pub(crate) fn bytes_max(argv: &[&[u8]]) -> usize {
        let bytes =
            |argument: &&[u8]| 2 * (KEY_COPIES * argument.len() + ARGUMENT_BYTES) + KEY_BYTES;
        WAITER_BYTES + argv.iter().map(bytes).sum::<usize>()
    }

    /// Estimated bytes of the waiter and of its entries in the indexes.
    pub(crate) fn used_bytes(&self) -> usize {
        let arguments = self.argv.iter().map(|argument| argument.len() + ARGUMENT_BYTES);
        let keys = self.keys.iter().map(|key| KEY_COPIES * key.len() + KEY_BYTES);
        WAITER_BYTES + arguments.chain(keys).sum::<usize>()
    }

    /// Returns the command name as the client sent it.
    pub(crate) fn name(&self) -> &[u8] {
        self.argv.first().map_or(&[], |name| name)
    }

    /// Returns the value that a request for a lock will store, which follows the key.
    pub(crate) fn lock_value(&self) -> Option<&[u8]> {
        self.argv.get(2).filter(|_| self.awaits == AwaitedKeys::Absent).map(|value| &**value)
    }

    fn lock_attempt(&self) -> Option<u128> {
        self.lock_value().map(|value| hash_of_attempt(self.db, &self.argv[1], value))
    }

    /// Returns the keys that the request is blocked on, without duplicates.
    pub(crate) fn keys(&self) -> &[Arc<[u8]>] {
        &self.keys
    }

    /// Passes the waiter to `out` in parts, for the digest.
    fn encode(&self, number: u64, out: &mut dyn FnMut(&[u8])) {
        let source = &self.source;
        if self.retry_at != NEVER {
            out(&self.retry_at.to_le_bytes());
        }
        for value in [number, source.node, source.incarnation, source.sequence, source.client] {
            out(&value.to_le_bytes());
        }
        out(&source.position.to_le_bytes());
        out(&self.deadline.to_le_bytes());
        out(&(self.db as u16).to_le_bytes());
        for args in [&self.keys, &self.argv] {
            out(&(args.len() as u32).to_le_bytes());
            for arg in args {
                out(&(arg.len() as u32).to_le_bytes());
                out(arg);
            }
        }
        out(self.user.as_deref().unwrap_or_default());
    }

    fn digest_term(&self, number: u64) -> u128 {
        xxh3_128_of_parts(|out| self.encode(number, out))
    }
}

impl Waiters {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns the number of keys with waiters, and the number of waiters with a timeout.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.by_key.len(), self.deadlines.len())
    }

    /// Returns the number of keys whose deletion wakes a waiter.
    pub(crate) fn wake_on_delete_key_count(&self) -> usize {
        let keys = || self.wake_on_delete.iter().map(|(db, key, _)| Some((db, key)));
        keys()
            .zip(core::iter::once(None).chain(keys()))
            .filter(|(key, before)| key != before)
            .count()
    }

    pub(crate) const fn digest(&self) -> u128 {
        self.digest
    }

    /// Returns the number that the next waiter will get. The counter is replicated, because it
    /// determines the queue order.
    pub(crate) const fn next_number(&self) -> u64 {
        self.next
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Waiter)> {
        self.all.iter().map(|(number, waiter)| (*number, waiter))
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Waiter> {
        self.all.get(&number)
    }

    /// Appends a waiter to the queue.
    pub(crate) fn add(&mut self, waiter: Waiter) {
        let number = self.next;
        self.next += 1;
        self.put(number, waiter);
    }

    /// Undoes the latest [`Self::add`], which assigned this number.
    pub(crate) fn undo_add(&mut self, number: u64) {
        assert_eq!(number + 1, self.next, "waiters are undone in reverse order");
        self.remove(number);
        self.next = number;
    }

    /// Estimated bytes of all waiters.
    pub(crate) const fn used_bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a waiter from a snapshot. Returns false if `number` is in use or is not below the next
    /// number.
    pub(crate) fn restore(&mut self, number: u64, waiter: Waiter) -> bool {
        let fits = number < self.next && !self.all.contains_key(&number);
        if fits {
            self.put(number, waiter);
        }
        fits
    }

    pub(crate) fn set_next_number(&mut self, next: u64) {
        self.next = next;
    }

    fn put(&mut self, number: u64, waiter: Waiter) {
        self.bytes += waiter.used_bytes();
        self.digest = self.digest.wrapping_add(waiter.digest_term(number));

        for key in &waiter.keys {
            self.by_key.entry((waiter.db, Arc::clone(key))).or_default().insert(number);
            if let Some(index) = self.deletion_index(waiter.awaits) {
                index.insert((waiter.db, Arc::clone(key), number));
            }
        }
        self.lock_attempts.extend(waiter.lock_attempt().map(|hash| (hash, number)));
        if waiter.deadline != NEVER {
            self.deadlines.insert((waiter.deadline, number));
        }
        if waiter.retry_at != NEVER {
            self.retries.insert((waiter.retry_at, number));
        }
        self.by_client.insert((waiter.source.node, waiter.source.client, number));
        self.all.insert(number, waiter);
    }

    /// Returns the index for waiters of this kind, if a deletion wakes them.
    const fn deletion_index(&mut self, awaits: AwaitedKeys) -> Option<&mut WaitersByKey> {
        match awaits {
            AwaitedKeys::AllWhileExisting => Some(&mut self.wake_on_delete),
            AwaitedKeys::Absent => Some(&mut self.awaiting_absence),
            AwaitedKeys::All | AwaitedKeys::First => None,
        }
    }

    /// Gives a waiter to another client. The waiter keeps its place and its deadline.
    pub(crate) fn set_source(&mut self, number: u64, source: RequestSource) {
        if let Some(waiter) = self.remove(number) {
            self.put(number, Waiter { source, ..waiter });
        }
    }

    pub(crate) fn remove(&mut self, number: u64) -> Option<Waiter> {
        let waiter = self.all.remove(&number)?;
        self.bytes -= waiter.used_bytes();
        self.digest = self.digest.wrapping_sub(waiter.digest_term(number));
        for key in &waiter.keys {
            let db_key = (waiter.db, Arc::clone(key));
            if let Some(queue) = self.by_key.get_mut(&db_key) {
                queue.remove(&number);
                if queue.is_empty() {
                    self.by_key.remove(&db_key);
                }
            }
            if let Some(index) = self.deletion_index(waiter.awaits) {
                index.remove(&(waiter.db, Arc::clone(key), number));
            }
        }
        if let Some(hash) = waiter.lock_attempt() {
            self.lock_attempts.remove(&(hash, number));
        }
        self.deadlines.remove(&(waiter.deadline, number));
        self.retries.remove(&(waiter.retry_at, number));
        self.by_client.remove(&(waiter.source.node, waiter.source.client, number));
        Some(waiter)
    }

    /// Returns whether any request is blocked on this key.
    #[inline]
    pub(crate) fn is_blocked_on(&self, db: usize, key: &[u8]) -> bool {
        !self.all.is_empty() && self.has_key(db, key)
    }

    #[inline(never)]
    fn has_key(&self, db: usize, key: &[u8]) -> bool {
        self.by_key.contains_key(&(db, key.into()))
    }

    /// Returns the waiters on a key in arrival order, starting at number `from`.
    pub(crate) fn of_key(
        &self,
        db: usize,
        key: &[u8],
        from: u64,
    ) -> impl DoubleEndedIterator<Item = u64> {
        let all = self.by_key.get(&(db, key.into()));
        all.into_iter().flat_map(move |all| all.range(from..).copied())
    }

    /// Returns the first waiter numbered `from` or higher that fails when `key` is deleted.
    pub(crate) fn next_woken_by_delete(&self, db: usize, key: &[u8], from: u64) -> Option<u64> {
        waiters_on(&self.wake_on_delete, db, key, from).next()
    }

    /// Returns the waiters numbered `from` or higher that wait for the deletion of `key`, in
    /// arrival order.
    pub(crate) fn awaiting_absence(
        &self,
        db: usize,
        key: &[u8],
        from: u64,
    ) -> impl Iterator<Item = u64> + use<'_> {
        waiters_on(&self.awaiting_absence, db, key, from)
    }

    /// Like [`Self::awaiting_absence`], but only the waiters that will store `value`.
    pub(crate) fn lock_attempts(
        &self,
        (db, key): (usize, &[u8]),
        value: &[u8],
        from: u64,
    ) -> impl Iterator<Item = u64> + use<'_> {
        let hash = hash_of_attempt(db, key, value);
        self.lock_attempts.range((hash, from)..=(hash, u64::MAX)).map(|(_, number)| *number)
    }

    /// Returns whether deleting `key` wakes any waiter.
    #[inline]
    pub(crate) fn is_woken_by_delete(&self, db: usize, key: &[u8]) -> bool {
        let indexes = [&self.wake_on_delete, &self.awaiting_absence];
        !self.all.is_empty()
            && indexes.into_iter().any(|index| waiters_on(index, db, key, 0).next().is_some())
    }

    /// Returns the keys in a database that would wake a waiter if they were deleted.
    pub(crate) fn wake_on_delete_keys(&self, db: usize) -> Vec<Arc<[u8]>> {
        let entries = [&self.wake_on_delete, &self.awaiting_absence]
            .into_iter()
            .flat_map(|index| index.range((db, Arc::default(), 0)..(db + 1, Arc::default(), 0)));
        entries.map(|(_, key, _)| Arc::clone(key)).collect()
    }

    /// Iterates over the keys of a database that have waiters, in ascending order.
    pub(crate) fn keys_in(&self, db: usize) -> impl Iterator<Item = &Arc<[u8]>> {
        let entries = self.by_key.range((db, Arc::default())..(db + 1, Arc::default()));
        entries.map(|((_, key), _)| key)
    }

    /// Returns the number of waiters on a key.
    pub(crate) fn count_on(&self, db: usize, key: &[u8]) -> usize {
        self.by_key.get(&(db, key.into())).map_or(0, BTreeSet::len)
    }

    /// Returns the keys that a node's clients are blocked on, in arrival order.
    pub(crate) fn keys_of_node(&self, node: u64) -> Vec<(usize, Arc<[u8]>)> {
        let local_waiters = self.all.values().filter(|waiter| waiter.source.node == node);
        local_waiters
            .flat_map(|waiter| waiter.keys.iter().map(|key| (waiter.db, Arc::clone(key))))
            .collect()
    }

    /// Returns the earliest deadline and the number of its waiter.
    pub(crate) fn first_deadline(&self) -> Option<(u64, u64)> {
        self.deadlines.first().copied()
    }

    /// Returns the earliest retry time and the number of its waiter.
    pub(crate) fn first_retry(&self) -> Option<(u64, u64)> {
        self.retries.first().copied()
    }

    /// Returns the earliest deadline or retry time.
    pub(crate) fn next_due(&self) -> Option<u64> {
        let both = self.first_deadline().into_iter().chain(self.first_retry());
        both.map(|(at, _)| at).min()
    }

    /// Sets the retry time of a waiter. [`NEVER`] cancels the retry.
    pub(crate) fn set_retry_at(&mut self, number: u64, at: u64) {
        let Some(waiter) = self.all.get_mut(&number).filter(|waiter| waiter.retry_at != at) else {
            return;
        };
        self.digest = self.digest.wrapping_sub(waiter.digest_term(number));
        self.retries.remove(&(waiter.retry_at, number));
        waiter.retry_at = at;
        self.digest = self.digest.wrapping_add(waiter.digest_term(number));
        if at != NEVER {
            self.retries.insert((at, number));
        }
    }

    /// Returns the numbers of a client's waiters, in arrival order.
    pub(crate) fn of_client(&self, node: u64, client: u64) -> Vec<u64> {
        let first = (node, client, 0);
        self.by_client.range(first..=(node, client, u64::MAX)).map(|(.., number)| *number).collect()
    }

    /// Returns the numbers of a node's waiters.
    pub(crate) fn of_node(&self, node: u64) -> Vec<u64> {
        let all = self.by_client.range((node, 0, 0)..=(node, u64::MAX, u64::MAX));
        all.map(|(.., number)| *number).collect()
    }
}
