//! What ends by its deadline: keys, and fields of hashes. The stamp of an entry decides, so it is the same on all nodes.

use alloc::boxed::Box;

use super::State;
use super::notify::Class;
use crate::base::canary::{Canary, is_planted};
use crate::base::coverage::{self, Mark};
use crate::keyspace::{Database, Place};
use crate::types::HashForm;
use crate::types::value::{Item, Value};

impl State {
    /// Deletes keys whose deadline has come, at most `max`; answers how many. Not undone; what is told of it waits for `commit`.
    pub(crate) fn expire_due(&mut self, now: u64, max: usize) -> usize {
        let (mut expired, mut next) = (0, 0);
        let is_due = |it: &Database| it.deadlines().first().is_some_and(|due| due.at <= now);
        while let Some(db) = self.keyspace.databases().find_from(next, is_due) {
            next = db + 1;
            while expired < max
                && let Some(due) =
                    self.keyspace.db(db).deadlines().first().filter(|due| due.at <= now)
            {
                if due.at == now {
                    coverage::reached(Mark::ExpiredAtDeadline);
                }
                let key = self.end_key(self.keyspace.find_deadline(db, due));
                if expired == 0 || !is_planted(Canary::EndsUntold) {
                    self.notify(db, Class::Expired, "expired", &key);
                }
                expired += 1;
            }
        }

        expired
    }

    /// Takes out a key that has ended, and answers it. It was logically absent already, so the revision stays; the slot remembers the key's
    /// own last change as its deletion, which is what breaks a WATCH that found the key missing before it was made.
    fn end_key(&mut self, place: Place) -> Box<[u8]> {
        let Item { key, record } = self.replicated.keyspace.remove(place);
        if !is_planted(Canary::EndsKeepCopies) {
            self.track_change(&key);
        }
        let deleted_at = self.keyspace.db(place.db).slots().at(place.slot).deleted_at;
        self.replicated.keyspace.record_deletion(place, deleted_at.max(record.changed));
        let hash = self.keyspace.hash(&key);
        self.replicated.tombstones.push(place.db, hash, record.changed);
        self.local.lazy_free.note_unfreed(record.value.used_bytes() as u64);
        record.value.bury(self.local.lazy_free.queue());
        self.signal_gone(place.db, &key);
        key
    }

    /// Ends fields of hashes whose deadlines have come, at most `max`, but for hashes that end as a whole; answers how many. The other
    /// hashes have changed. Every key whose own deadline has come must be gone.
    pub(crate) fn end_due_fields(&mut self, now: u64, max: usize) -> usize {
        let (mut ended, mut next) = (0, 0);
        let is_due = |it: &Database| it.deadlines().first_field().is_some_and(|(at, _)| at <= now);
        while let Some(db) = self.keyspace.databases().find_from(next, is_due) {
            next = db + 1;
            while ended < max
                && let Some((at, key)) = self.keyspace.db(db).deadlines().first_field()
                && at <= now
            {
                let key = key.to_vec();
                ended += self.end_fields(db, &key, now, max - ended).max(1); // it ends in any case
            }
        }
        if ended > 0 {
            self.commit();
        }
        ended
    }

    /// Ends fields of one hash whose deadlines have come, or the hash if none is left; answers how many.
    fn end_fields(&mut self, db: usize, key: &[u8], now: u64, max: usize) -> usize {
        let place = self.keyspace.find(db, key).expect("every hash in the expiry index exists");
        let timed = self.keyspace.item(place).record.value.as_timed();
        if let Some(timed) = timed.filter(|timed| timed.is_over(now)) {
            let ended = timed.fields().entries().len();
            self.end_key(place);
            self.notify(db, Class::Hash, "hexpired", key);
            self.notify(db, Class::Generic, "del", key);
            return ended;
        }
        let ended = self.change(place, |value| {
            let Value::Hash(hash) = value else { return (0, false) };
            let HashForm::Timed(timed) = hash.form_mut() else { return (0, false) };
            let ended = timed.end(now, max);
            (ended, ended > 0)
        });
        self.notify(db, Class::Hash, "hexpired", key);
        ended
    }
}
