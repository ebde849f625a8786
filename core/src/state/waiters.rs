//! Blocked requests: BLPOP and its variants that found nothing. They are replicated, so a push serves the one that came first, whichever
//! node leads and wherever the clients are. `machine/blocking.rs` decides when they are served.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::base::stamp::NEVER;
use crate::base::xxh3::xxh3_128;
use crate::spec::Awaits;

/// Estimated bytes of a waiter, of each of its arguments, and of each of its keys in the indexes, beside their lengths.
const WAITER_BYTES: usize = 512;
const ARGUMENT_BYTES: usize = 48;
const KEY_BYTES: usize = 352;
/// Copies of a key that the indexes hold.
const KEY_COPIES: usize = 3;

/// Where a request came from: the position in the batch that ended with parcel `sequence` of a gateway's incarnation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Source {
    pub(crate) node: u64,
    pub(crate) incarnation: u64,
    pub(crate) sequence: u64,
    pub(crate) position: u32,
    /// The client, as its gateway numbers it.
    pub(crate) client: u64,
}

/// A request that waits.
#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    pub(crate) source: Source,
    pub(crate) db: usize,
    /// Its words: it is run again when one of its keys may have what it waits for.
    pub(crate) argv: Vec<Box<[u8]>>,
    /// Log time at which it gives up, or [`NEVER`].
    pub(crate) deadline: u64,
    /// Log time at which it looks at them again though nobody has changed them, or [`NEVER`].
    pub(crate) again: u64,
    /// The keys it waits for, each once.
    keys: Vec<Box<[u8]>>,
    /// Follows from the command, so snapshots do not store it.
    awaits: Awaits,
    /// On whose behalf it waits, if that is not `default`.
    pub(crate) user: Option<Box<[u8]>>,
}

/// All of them, in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    all: BTreeMap<u64, Waiter>,
    by_key: BTreeMap<(usize, Box<[u8]>), BTreeSet<u64>>,
    /// Those who wait only while their keys are there, by key.
    ending: BTreeSet<(usize, Box<[u8]>, u64)>,
    deadlines: BTreeSet<(u64, u64)>,
    /// When somebody looks again.
    looks: BTreeSet<(u64, u64)>,
    /// By node and client.
    by_client: BTreeSet<(u64, u64, u64)>,
    /// Number of the next one.
    next: u64,
    digest: u128,
    /// Estimated bytes of all of them.
    bytes: usize,
}

impl Waiter {
    pub(crate) fn new(
        source: Source,
        db: usize,
        argv: Vec<Box<[u8]>>,
        deadline: u64,
        mut keys: Vec<Box<[u8]>>,
        awaits: Awaits,
    ) -> Self {
        keys.sort_unstable();
        keys.dedup();
        Self { source, db, argv, deadline, again: NEVER, keys, awaits, user: None }
    }

    /// The most memory that it takes to block a command with these arguments, temporary copies included.
    pub(crate) fn bytes_max(argv: &[&[u8]]) -> usize {
        let bytes =
            |argument: &&[u8]| 2 * (KEY_COPIES * argument.len() + ARGUMENT_BYTES) + KEY_BYTES;
        WAITER_BYTES + argv.iter().map(bytes).sum::<usize>()
    }

    fn used_bytes(&self) -> usize {
        let arguments = self.argv.iter().map(|argument| argument.len() + ARGUMENT_BYTES);
        let keys = self.keys.iter().map(|key| KEY_COPIES * key.len() + KEY_BYTES);
        WAITER_BYTES + arguments.chain(keys).sum::<usize>()
    }

    /// Its command's name, as it was written.
    pub(crate) fn name(&self) -> &[u8] {
        self.argv.first().map_or(&[], |name| name)
    }

    /// The keys it waits for, each once.
    pub(crate) fn keys(&self) -> &[Box<[u8]>] {
        &self.keys
    }

    /// Appends its bytes, as snapshots have them (`snapshot`).
    pub(crate) fn encode(&self, number: u64, out: &mut Vec<u8>) {
        let source = &self.source;
        if self.again != NEVER {
            out.extend_from_slice(&self.again.to_le_bytes());
        }
        for value in [number, source.node, source.incarnation, source.sequence, source.client] {
            out.extend_from_slice(&value.to_le_bytes());
        }
        out.extend_from_slice(&source.position.to_le_bytes());
        out.extend_from_slice(&self.deadline.to_le_bytes());
        out.extend_from_slice(&(self.db as u16).to_le_bytes());
        for words in [&self.keys, &self.argv] {
            out.extend_from_slice(&(words.len() as u32).to_le_bytes());
            for word in words {
                out.extend_from_slice(&(word.len() as u32).to_le_bytes());
                out.extend_from_slice(word);
            }
        }
        out.extend_from_slice(self.user.as_deref().unwrap_or_default());
    }

    fn term(&self, number: u64) -> u128 {
        let mut bytes = Vec::new();
        self.encode(number, &mut bytes);
        xxh3_128(&bytes)
    }
}

impl Waiters {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// How many keys somebody waits for, and how many wait until a deadline.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.by_key.len(), self.deadlines.len())
    }

    /// How many of those keys somebody waits for only while they are there.
    pub(crate) fn ending_keys(&self) -> usize {
        let keys = || self.ending.iter().map(|(db, key, _)| Some((db, key)));
        keys()
            .zip(core::iter::once(None).chain(keys()))
            .filter(|(key, before)| key != before)
            .count()
    }

    pub(crate) const fn digest(&self) -> u128 {
        self.digest
    }

    /// Number of the next one: part of the state, since it is a place in the line.
    pub(crate) const fn next_number(&self) -> u64 {
        self.next
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Waiter)> {
        self.all.iter().map(|(number, waiter)| (*number, waiter))
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Waiter> {
        self.all.get(&number)
    }

    /// Puts a waiter at the end of the line.
    pub(crate) fn add(&mut self, waiter: Waiter) {
        let number = self.next;
        self.next += 1;
        self.put(number, waiter);
    }

    /// Undoes the latest [`Self::add`], which gave out this number.
    pub(crate) fn take_back(&mut self, number: u64) {
        assert_eq!(number + 1, self.next, "waiters are undone in reverse order");
        self.remove(number);
        self.next = number;
    }

    /// Estimated bytes of all waiters.
    pub(crate) const fn used_bytes(&self) -> usize {
        self.bytes
    }

    /// Puts a waiter back as a snapshot has it; whether its number was free and below the next one.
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
        self.digest = self.digest.wrapping_add(waiter.term(number));
        let ends = waiter.awaits == Awaits::AllWhileThere;
        for key in &waiter.keys {
            self.by_key.entry((waiter.db, key.clone())).or_default().insert(number);
            if ends {
                self.ending.insert((waiter.db, key.clone(), number));
            }
        }
        if waiter.deadline != NEVER {
            self.deadlines.insert((waiter.deadline, number));
        }
        if waiter.again != NEVER {
            self.looks.insert((waiter.again, number));
        }
        self.by_client.insert((waiter.source.node, waiter.source.client, number));
        self.all.insert(number, waiter);
    }

    pub(crate) fn remove(&mut self, number: u64) -> Option<Waiter> {
        let waiter = self.all.remove(&number)?;
        self.bytes -= waiter.used_bytes();
        self.digest = self.digest.wrapping_sub(waiter.term(number));
        for key in &waiter.keys {
            let place = (waiter.db, key.clone());
            if let Some(line) = self.by_key.get_mut(&place) {
                line.remove(&number);
                if line.is_empty() {
                    self.by_key.remove(&place);
                }
            }
            if !self.ending.is_empty() {
                self.ending.remove(&(waiter.db, key.clone(), number));
            }
        }
        self.deadlines.remove(&(waiter.deadline, number));
        self.looks.remove(&(waiter.again, number));
        self.by_client.remove(&(waiter.source.node, waiter.source.client, number));
        Some(waiter)
    }

    /// Whether anybody waits for this key.
    #[inline]
    pub(crate) fn await_key(&self, db: usize, key: &[u8]) -> bool {
        !self.all.is_empty() && self.has_key(db, key)
    }

    #[inline(never)]
    fn has_key(&self, db: usize, key: &[u8]) -> bool {
        self.by_key.contains_key(&(db, key.into()))
    }

    /// Who waits for a key, in order of arrival, from this number on.
    pub(crate) fn of_key(
        &self,
        db: usize,
        key: &[u8],
        from: u64,
    ) -> impl DoubleEndedIterator<Item = u64> {
        let all = self.by_key.get(&(db, key.into()));
        all.into_iter().flat_map(move |all| all.range(from..).copied())
    }

    /// The first one from this number on who waits only while a key is there.
    pub(crate) fn ending_with(&self, db: usize, key: &[u8], from: u64) -> Option<u64> {
        if self.ending.is_empty() {
            return None;
        }
        let next = self.ending.range((db, Box::from(key), from)..).next();
        next.filter(|(own, name, _)| *own == db && **name == *key).map(|(.., number)| *number)
    }

    /// The keys of a database that somebody waits for only while they are there.
    pub(crate) fn ending_in(&self, db: usize) -> Vec<Box<[u8]>> {
        let own = self.ending.range((db, Box::default(), 0)..).take_while(|(own, ..)| *own == db);
        own.map(|(_, key, _)| key.clone()).collect()
    }

    /// The keys of a database that somebody waits for.
    pub(crate) fn keys_of_db(&self, db: usize) -> Vec<Box<[u8]>> {
        let places = self.by_key.range((db, Box::default())..(db + 1, Box::default()));
        places.map(|((_, key), _)| key.clone()).collect()
    }

    /// The keys that somebody of this node waits for, in order of arrival.
    pub(crate) fn keys_of_node(&self, node: u64) -> Vec<(usize, Box<[u8]>)> {
        let own = self.all.values().filter(|waiter| waiter.source.node == node);
        own.flat_map(|waiter| waiter.keys.iter().map(|key| (waiter.db, key.clone()))).collect()
    }

    /// The earliest deadline, and whose it is.
    pub(crate) fn first_deadline(&self) -> Option<(u64, u64)> {
        self.deadlines.first().copied()
    }

    /// The earliest time at which somebody looks again, and who.
    pub(crate) fn first_look(&self) -> Option<(u64, u64)> {
        self.looks.first().copied()
    }

    /// The earliest time at which anything becomes of a waiter by itself.
    pub(crate) fn next_due(&self) -> Option<u64> {
        let both = self.first_deadline().into_iter().chain(self.first_look());
        both.map(|(at, _)| at).min()
    }

    /// Somebody looks at his keys again at this time, or does not.
    pub(crate) fn look_again(&mut self, number: u64, at: u64) {
        let Some(waiter) = self.all.get_mut(&number).filter(|waiter| waiter.again != at) else {
            return;
        };
        self.digest = self.digest.wrapping_sub(waiter.term(number));
        self.looks.remove(&(waiter.again, number));
        waiter.again = at;
        self.digest = self.digest.wrapping_add(waiter.term(number));
        if at != NEVER {
            self.looks.insert((at, number));
        }
    }

    /// Those of a client of a node, in order of arrival.
    pub(crate) fn of_client(&self, node: u64, client: u64) -> Vec<u64> {
        let first = (node, client, 0);
        self.by_client.range(first..=(node, client, u64::MAX)).map(|(.., number)| *number).collect()
    }

    /// Those of a node.
    pub(crate) fn of_node(&self, node: u64) -> Vec<u64> {
        let all = self.by_client.range((node, 0, 0)..=(node, u64::MAX, u64::MAX));
        all.map(|(.., number)| *number).collect()
    }
}
