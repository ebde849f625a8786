//! Keyspace notifications: what is published when something happens to a key, in Redis's words and order. Commands say what they have done
//! (`Txn::notify`, or the name of a change that they hand to `Txn::edit`); `notify-keyspace-events` says which classes of that are heard.
//! A message of this kind is one like any other: it goes to whoever is subscribed at that point of the log, and is taken back with its
//! command.

use alloc::string::String;
use alloc::vec::Vec;

use super::State;
use super::pubsub::Kind;
use super::settings::InvalidValue;
use crate::base::cost::{self, FREE_PASSES, VISIT};
use crate::base::error::Result;
use crate::base::glob;
use crate::base::number::int_bytes;
use crate::spec::Keys;
use crate::types::value::TypeName;

/// The length of `__keyspace@15__:`, which precedes the key in the channel of a notification.
const CHANNEL_PREFIX_BYTES: usize = 16;

/// A class of events; its number is the place of its letter in `LETTERS`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Debug)]
pub(crate) enum Class {
    Generic,
    String,
    List,
    Set,
    Hash,
    Zset,
    Expired,
    Evicted,
    Stream,
    New = 10,
    /// A key that was read and is not there. Where this is heard, reads go through the log.
    Missed = 13,
}

impl Class {
    /// The class of the events that commands on a type publish.
    pub(crate) const fn of(type_name: TypeName) -> Self {
        match type_name {
            TypeName::String => Self::String,
            TypeName::List => Self::List,
            TypeName::Hash => Self::Hash,
            TypeName::Set => Self::Set,
            TypeName::Zset => Self::Zset,
            TypeName::Stream => Self::Stream,
        }
    }
}

/// The letters of `notify-keyspace-events`, in the order in which it shows them. Modules (`d`) have no events.
const LETTERS: &[u8; 14] = b"g$lshzxetdnKEm";

bitflags::bitflags! {
    /// The value of `notify-keyspace-events`: one bit for each of [`LETTERS`].
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub(crate) struct Classes: u64 {
        /// The first ten letters, for which `A` stands.
        const ALL = (1 << 10) - 1;
        const NEW = 1 << Class::New as u64;
        const KEYSPACE = 1 << 11;
        const KEYEVENT = 1 << 12;
        const MISSED = 1 << Class::Missed as u64;
    }
}

impl Classes {
    /// Reads letters in any order.
    pub(crate) fn parse(letters: &[u8]) -> Result<Self, InvalidValue> {
        letters.iter().try_fold(Self::empty(), |classes, letter| {
            let place = LETTERS.iter().position(|known| known == letter);
            match place {
                _ if *letter == b'A' => Ok(classes | Self::ALL),
                Some(place) => Ok(classes | Self::from_bits_retain(1 << place)),
                None => Err(InvalidValue::UnknownEventClass),
            }
        })
    }

    /// The letters as Redis shows them, which leaves out that of new keys behind an `A`.
    pub(crate) fn show(self) -> String {
        let has_all = self.contains(Self::ALL);
        let first = if has_all { 11 } else { 0 };
        let letters = LETTERS.iter().enumerate().skip(first);
        let set = letters.filter(|(place, _)| self.bits() >> place & 1 == 1);
        has_all
            .then_some('A')
            .into_iter()
            .chain(set.map(|(_, letter)| char::from(*letter)))
            .collect()
    }

    /// Whether anything at all is published.
    pub(crate) const fn is_on(self) -> bool {
        self.intersects(Self::KEYSPACE.union(Self::KEYEVENT))
    }

    pub(crate) const fn has(self, class: Class) -> bool {
        self.bits() >> class as u64 & 1 == 1 && self.is_on()
    }
}

impl State {
    /// Something has happened to a key.
    pub(crate) fn notify(&mut self, db: usize, class: Class, event: &str, key: &[u8]) {
        if self.settings().events().has(class) {
            self.publish_event(db, event.as_bytes(), key);
        }
    }

    /// A value is about to be put at a key. It is new if there is none, or if that is deleted first (`anew`). One that is due and was not
    /// deleted yet has ended before.
    #[inline]
    pub(crate) fn notify_new(&mut self, db: usize, key: &[u8], now: u64, anew: bool) {
        if self.settings().events().is_on() {
            self.publish_new(db, key, now, anew);
        }
    }

    #[inline(never)]
    fn publish_new(&mut self, db: usize, key: &[u8], now: u64, anew: bool) {
        let old = self.keyspace.find(db, key).map(|place| self.keyspace.item(place).record);
        let is_live = old.is_some_and(|old| old.is_live(now));
        if old.is_some_and(|old| old.expires_at <= now) {
            self.notify(db, Class::Expired, "expired", key);
        } else if old.is_some() && !is_live {
            self.notify(db, Class::Hash, "hexpired", key);
            self.notify(db, Class::Generic, "del", key);
        }
        if anew || !is_live {
            self.notify(db, Class::New, "new", key);
        }
    }

    /// A message went to so many, and all patterns were looked at for that.
    pub(super) fn note_published(&self, channel: &[u8], receivers: usize) {
        self.work().touch(self.matching_work(channel.len(), 0));
        self.work().visit(receivers);
    }

    /// The work of matching a channel of `channel_bytes` against all pattern subscriptions except the first `skipped`.
    fn matching_work(&self, channel_bytes: usize, skipped: usize) -> usize {
        let patterns = self.subscriptions.subscribed(Kind::Pattern).skip(skipped);
        patterns.map(|(pattern, _)| VISIT + glob::work(pattern, channel_bytes)).sum()
    }

    /// Checks that `messages` channels of `channel_bytes` can be matched against all pattern subscriptions within the limit on work.
    pub(crate) fn check_matching_work(&self, messages: usize, channel_bytes: usize) -> Result<()> {
        let cause = "its messages must be matched against many pattern subscriptions";
        cost::check_excess(messages, self.matching_work(channel_bytes, FREE_PASSES), cause)
    }

    /// Checks, before a command runs, that the notifications for its keys stay within the limit on work.
    #[cold]
    pub(crate) fn check_notification_work(&self, keys: Keys, argv: &[&[u8]]) -> Result<()> {
        if self.subscriptions.count(Kind::Pattern) <= FREE_PASSES {
            return Ok(());
        }
        let keys = keys.of(argv);
        let count = keys.len();
        let Some(average) = keys.map(<[u8]>::len).sum::<usize>().checked_div(count) else {
            return Ok(());
        };
        self.check_matching_work(2 * count, CHANNEL_PREFIX_BYTES + average)
    }

    /// How many keys one entry can send notifications for within the limit on work.
    pub(crate) fn notifiable_keys(&self) -> usize {
        let patterns = if self.settings().events().is_on() {
            self.subscriptions.count(Kind::Pattern)
        } else {
            0
        };
        (cost::EXCESS_MAX / (1 + patterns * cost::SEARCH) as u64) as usize
    }

    #[cold]
    fn publish_event(&mut self, db: usize, event: &[u8], key: &[u8]) {
        let classes = self.settings().events();
        let db = int_bytes(db as i64);
        let channel =
            |space: &[u8], name: &[u8]| -> Vec<u8> { [space, &db, b"__:", name].concat() };
        let to_key = (Classes::KEYSPACE, channel(b"__keyspace@", key), event);
        let to_event = (Classes::KEYEVENT, channel(b"__keyevent@", event), key);
        for (kind, channel, payload) in [to_key, to_event] {
            if classes.contains(kind) {
                self.announce(&channel, payload);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each class has the bit of its letter.
    #[test]
    fn classes_have_their_letters() {
        for (class, letter) in [
            (Class::Generic, "g"),
            (Class::String, "$"),
            (Class::List, "l"),
            (Class::Set, "s"),
            (Class::Hash, "h"),
            (Class::Zset, "z"),
            (Class::Expired, "x"),
            (Class::Evicted, "e"),
            (Class::New, "n"),
            (Class::Missed, "m"),
        ] {
            let alone = Classes::parse(letter.as_bytes()).expect("it is a letter");
            assert!(!alone.has(class), "nothing is published without K or E");
            let heard = Classes::parse(&[letter.as_bytes(), b"E"].concat()).expect("so are these");
            let shown = heard.show();
            assert!(heard.has(class) && shown.len() == 2 && shown.contains(letter), "{shown}");
            assert_eq!(Classes::parse(b"AK").expect("and these").has(class), class < Class::New);
        }
    }
}
