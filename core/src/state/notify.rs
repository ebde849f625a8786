//! Keyspace notifications, with the same event names and order as in Redis.
//!
//! Commands report events through `Txn::notify`, or by passing an event name to `Txn::edit`.
//! `notify-keyspace-events` selects the classes that are published. A notification is an ordinary
//! Pub/Sub message: it goes to the clients that are subscribed at that point in the log, and is
//! discarded if its command is rolled back.

use alloc::string::String;
use alloc::vec::Vec;

use super::State;
use super::pubsub::{SubscriptionKind, Subscriptions, publish_notification};
use super::settings::InvalidSettingValue;
use super::tables::feeds::{feed_event, has_feeds};
use crate::base::cost::{self, FREE_PASSES, VISIT, Work};
use crate::base::error::Result;
use crate::base::glob;
use crate::base::number::int_bytes;
use crate::keyspace::STAGING_DB;
use crate::types::value::TypeName;

/// The length of `__keyspace@15__:`, which precedes the key in the channel of a notification.
const CHANNEL_PREFIX_BYTES: usize = 16;
/// A notification on a channel of up to this length is matched against any number of patterns.
const SHORT_CHANNEL_BYTES_MAX: usize = 4096;

/// A class of keyspace events. The discriminant is the index of its letter in `LETTERS`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Debug)]
pub(crate) enum EventClass {
    Generic,
    String,
    List,
    Set,
    Hash,
    Zset,
    Expired,
    Evicted,
    Stream,
    /// The events of JSON documents, which a module sends in Redis.
    Module,
    New,
    /// A read of a missing key. While this class is enabled, reads go through the log.
    Missed = 13,
}

impl EventClass {
    /// Returns the class of the events that commands on this type publish.
    pub(crate) const fn of(type_name: TypeName) -> Self {
        match type_name {
            TypeName::String => Self::String,
            TypeName::List => Self::List,
            TypeName::Hash => Self::Hash,
            TypeName::Set => Self::Set,
            TypeName::Zset => Self::Zset,
            TypeName::Stream => Self::Stream,
            TypeName::Json => Self::Module,
        }
    }
}

/// The letters of `notify-keyspace-events`, in display order.
const LETTERS: &[u8; 14] = b"g$lshzxetdnKEm";

bitflags::bitflags! {
    /// The value of `notify-keyspace-events`: one bit for each of [`LETTERS`].
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub(crate) struct EventClasses: u64 {
        /// The first ten letters, which `A` abbreviates.
        const ALL = (1 << 10) - 1;
        const NEW = 1 << EventClass::New as u64;
        const KEYSPACE = 1 << 11;
        const KEYEVENT = 1 << 12;
        const MISSED = 1 << EventClass::Missed as u64;
    }
}

impl EventClasses {
    /// Parses class letters in any order.
    pub(crate) fn parse(letters: &[u8]) -> Result<Self, InvalidSettingValue> {
        letters.iter().try_fold(Self::empty(), |classes, letter| {
            let bit = LETTERS.iter().position(|known| known == letter);
            match bit {
                _ if *letter == b'A' => Ok(classes | Self::ALL),
                Some(bit) => Ok(classes | Self::from_bits_retain(1 << bit)),
                None => Err(InvalidSettingValue::UnknownEventClass),
            }
        })
    }

    /// Formats the letters as Redis does, which omits `n` after an `A`.
    pub(crate) fn show(self) -> String {
        let has_all = self.contains(Self::ALL);
        let first = if has_all { 11 } else { 0 };
        let letters = LETTERS.iter().enumerate().skip(first);
        let set = letters.filter(|(bit, _)| self.bits() >> bit & 1 == 1);
        has_all
            .then_some('A')
            .into_iter()
            .chain(set.map(|(_, letter)| char::from(*letter)))
            .collect()
    }

    /// Like [`Self::show`], but never omits `n`.
    pub(crate) fn show_all(self) -> String {
        (self - Self::NEW).show() + if self.contains(Self::NEW) { "n" } else { "" }
    }

    /// Returns whether any notifications are published. This requires the `K` or `E` flag.
    pub(crate) const fn is_on(self) -> bool {
        self.intersects(Self::KEYSPACE.union(Self::KEYEVENT))
    }

    /// Returns whether notifications of this class are published.
    pub(crate) const fn has(self, class: EventClass) -> bool {
        self.includes(class) && self.is_on()
    }

    /// Returns whether the letter of this class is set.
    pub(crate) const fn includes(self, class: EventClass) -> bool {
        self.bits() >> class as u64 & 1 == 1
    }
}

/// Publishes a keyspace event if its class is enabled, and records it in the matching feeds.
pub(crate) fn notify(state: &mut State, db: usize, class: EventClass, event: &str, key: &[u8]) {
    if state.settings().events().has(class) && db != STAGING_DB {
        publish_event(state, db, event.as_bytes(), key);
    }
    if has_feeds(state) && db != STAGING_DB {
        feed_event(state, db, class, event, key);
    }
}

/// Publishes the events of RESTORE for a key that a load has stored. Feeds do not record them.
pub(super) fn notify_loaded(state: &mut State, db: usize, key: &[u8]) {
    for (class, event) in [(EventClass::New, "new"), (EventClass::Generic, "restore")] {
        if state.settings().events().has(class) {
            publish_event(state, db, event.as_bytes(), key);
        }
    }
}

/// Publishes the events that precede storing a value at `key`. If the old value has expired but
/// has not been deleted yet, its expiry events are published first. `new` is published if the
/// key does not exist, or if the command deletes it first (`is_recreated`).
#[inline]
pub(crate) fn notify_new(state: &mut State, db: usize, key: &[u8], now: u64, is_recreated: bool) {
    if state.settings().events().is_on() || has_feeds(state) {
        publish_new(state, db, key, now, is_recreated);
    }
}

#[inline(never)]
fn publish_new(state: &mut State, db: usize, key: &[u8], now: u64, is_recreated: bool) {
    let old = state.keyspace.find(db, key).map(|location| state.keyspace.item(location).record);
    let is_live = old.is_some_and(|old| old.is_live(now));
    if old.is_some_and(|old| old.expires_at <= now) {
        notify(state, db, EventClass::Expired, "expired", key);
    } else if old.is_some() && !is_live {
        notify(state, db, EventClass::Hash, "hexpired", key);
        notify(state, db, EventClass::Generic, "del", key);
    }
    if is_recreated || !is_live {
        notify(state, db, EventClass::New, "new", key);
    }
}

/// Charges the work of matching a channel against all pattern subscriptions.
pub(super) fn charge_matching(state: &State, channel: &[u8]) {
    state.work().add_bytes(matching_work(&state.subscriptions, state.work(), channel.len(), 0));
}

/// Returns whether a notification on `channel` can be matched against all pattern subscriptions in
/// time. The patterns may have been added after the key, whose expiry cannot be rejected.
pub(super) fn can_match_notification(state: &State, channel: &[u8]) -> bool {
    channel.len() <= SHORT_CHANNEL_BYTES_MAX
        || matching_work(&state.subscriptions, state.work(), channel.len(), FREE_PASSES) as u64
            <= cost::DUE_WORK_MAX
}

/// Checks, before a command runs, that the notifications for its keys stay within the work
/// limit.
#[cold]
pub(crate) fn check_notification_work<'k, K: ExactSizeIterator<Item = &'k [u8]>>(
    state: &State,
    keys: impl FnOnce() -> K,
) -> Result<()> {
    if state.subscriptions.count(SubscriptionKind::Pattern) <= FREE_PASSES {
        return Ok(());
    }
    let keys = keys();
    let count = keys.len();
    let Some(average) = keys.map(<[u8]>::len).sum::<usize>().checked_div(count) else {
        return Ok(());
    };
    check_matching_work(
        &state.subscriptions,
        state.work(),
        2 * count,
        CHANNEL_PREFIX_BYTES + average,
    )
}

#[cold]
fn publish_event(state: &mut State, db: usize, event: &[u8], key: &[u8]) {
    let classes = state.settings().events();
    let db = int_bytes(db as i64);
    let channel = |space: &[u8], name: &[u8]| -> Vec<u8> { [space, &db, b"__:", name].concat() };
    let to_key = (EventClasses::KEYSPACE, channel(b"__keyspace@", key), event);
    let to_event = (EventClasses::KEYEVENT, channel(b"__keyevent@", event), key);
    for (kind, channel, payload) in [to_key, to_event] {
        if classes.contains(kind) {
            publish_notification(state, &channel, payload);
        }
    }
}

/// Returns the work of matching a channel name of length `channel_bytes` against all pattern
/// subscriptions except the first `skipped`.
fn matching_work(
    subscriptions: &Subscriptions,
    work: &Work,
    channel_bytes: usize,
    skipped: usize,
) -> usize {
    let patterns = subscriptions.patterns().skip(skipped);
    // The estimate itself visits every pattern, even if nothing is published.
    let patterns = patterns.inspect(|pattern| work.read(pattern));
    patterns.map(|pattern| VISIT + glob::work(pattern, channel_bytes)).sum()
}

/// Checks that matching `messages` channel names of length `channel_bytes` against all pattern
/// subscriptions stays within the work limit.
pub(crate) fn check_matching_work(
    subscriptions: &Subscriptions,
    work: &Work,
    messages: usize,
    channel_bytes: usize,
) -> Result<()> {
    let cause = "its messages must be matched against many pattern subscriptions";
    cost::check_excess(
        messages,
        matching_work(subscriptions, work, channel_bytes, FREE_PASSES),
        cause,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_class_maps_to_its_letter() {
        for (class, letter) in [
            (EventClass::Generic, "g"),
            (EventClass::String, "$"),
            (EventClass::List, "l"),
            (EventClass::Set, "s"),
            (EventClass::Hash, "h"),
            (EventClass::Zset, "z"),
            (EventClass::Expired, "x"),
            (EventClass::Evicted, "e"),
            (EventClass::Module, "d"),
            (EventClass::New, "n"),
            (EventClass::Missed, "m"),
        ] {
            let without_channel =
                EventClasses::parse(letter.as_bytes()).expect("valid class letter");
            assert!(!without_channel.has(class), "nothing is published without K or E");
            let enabled = EventClasses::parse(&[letter.as_bytes(), b"E"].concat())
                .expect("valid class letters");
            let shown = enabled.show();
            assert!(enabled.has(class) && shown.len() == 2 && shown.contains(letter), "{shown}");
            assert_eq!(
                EventClasses::parse(b"AK").expect("valid class letters").has(class),
                class < EventClass::New
            );
        }
    }
}
