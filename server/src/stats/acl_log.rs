//! What this node has refused for want of permission: the entries of ACL LOG, the counts of INFO, and who tries passwords. That is a
//! node's own: each knows of its clients.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr};

use steadfast_core::acl::{Context, Denied};
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::{Now, UnixMillis};

use crate::client::session::Session;
use crate::config::Config;

/// The longest key, user name and client description that an entry keeps.
const TEXT_BYTES_MAX: usize = 2048;
/// Entries that tell of the same become one within this time.
const SAME_MS: u64 = 60_000;
/// Entries that are looked at for that.
const LOOKED_AT: usize = 10;
/// An address has one line in the log of this process within this time.
const SPOKEN_MS: u64 = 60_000;
/// Addresses that are remembered for that.
const ADDRESSES_MAX: usize = 4096;

/// Bytes of a name that somebody claims to have, in the log of the process.
const NAME_BYTES_LOGGED: usize = 128;

/// Why something was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// A wrong password.
    Auth,
    /// What a user may not do.
    Denied(Denied),
}

impl Reason {
    const fn name(self) -> &'static str {
        match self {
            Self::Auth => "auth",
            Self::Denied(Denied::Key(_)) => "key",
            Self::Denied(Denied::Channel(_)) => "channel",
            Self::Denied(_) => "command",
        }
    }
}

/// Something that was refused.
#[derive(Debug, Clone)]
pub(crate) struct Refused {
    /// Why.
    pub(crate) reason: Reason,
    /// Where the command stood.
    pub(crate) context: Context,
    /// The name of the command, the key or the channel.
    pub(crate) object: Vec<u8>,
    /// Who was refused it, or who somebody wanted to be.
    pub(crate) user: Vec<u8>,
    /// The client's line of CLIENT LIST.
    pub(crate) client: String,
}

#[derive(Debug)]
struct Entry {
    refused: Refused,
    count: i64,
    id: i64,
    created_ms: u64,
    updated_ms: u64,
}

/// How often each reason was met.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Refusals {
    /// Wrong passwords.
    pub(crate) auth: u64,
    /// Commands.
    pub(crate) commands: u64,
    /// Keys.
    pub(crate) keys: u64,
    /// Channels.
    pub(crate) channels: u64,
}

/// The entries of ACL LOG, and the counts of denials.
#[derive(Debug, Default)]
pub(crate) struct AclLog {
    /// The latest one first.
    entries: VecDeque<Entry>,
    next_id: i64,
    counts: Refusals,
    /// By address: when its last line was written, and how often it was wrong since.
    strangers: BTreeMap<IpAddr, (u64, u64)>,
}

impl AclLog {
    /// Notes a refusal, in `length` entries at the most.
    pub(crate) fn note(&mut self, mut refused: Refused, now_ms: u64, length: usize) {
        for text in [&mut refused.object, &mut refused.user] {
            text.truncate(TEXT_BYTES_MAX);
            text.shrink_to_fit();
        }
        let end = (0..=TEXT_BYTES_MAX).rfind(|end| refused.client.is_char_boundary(*end));
        refused.client.truncate(end.unwrap_or(0));
        refused.client.shrink_to_fit();
        let count = match refused.reason.name() {
            "auth" => &mut self.counts.auth,
            "key" => &mut self.counts.keys,
            "channel" => &mut self.counts.channels,
            _ => &mut self.counts.commands,
        };
        *count += 1;
        let is_same = |entry: &Entry| {
            let own = &entry.refused;
            own.reason.name() == refused.reason.name()
                && (own.context, &own.object, &own.user)
                    == (refused.context, &refused.object, &refused.user)
                && now_ms.abs_diff(entry.updated_ms) <= SAME_MS
        };
        let same = self.entries.iter().take(LOOKED_AT).position(is_same);
        if let Some(mut entry) = same.and_then(|at| self.entries.remove(at)) {
            (entry.refused.client, entry.updated_ms) = (refused.client, now_ms);
            entry.count += 1;
            self.entries.push_front(entry);
        } else {
            let (id, created_ms) = (self.next_id, now_ms);
            self.next_id += i64::from(length > 0);
            self.entries.push_front(Entry {
                refused,
                count: 1,
                id,
                created_ms,
                updated_ms: now_ms,
            });
        }
        self.entries.truncate(length);
    }

    /// A password from this address was wrong. Answers how often that was so since it was last told, if it is time to tell it again.
    pub(crate) fn note_stranger(&mut self, address: IpAddr, now_ms: u64) -> Option<u64> {
        if !self.strangers.contains_key(&address) && self.strangers.len() >= ADDRESSES_MAX {
            self.strangers.retain(|_, (told_ms, _)| now_ms.saturating_sub(*told_ms) < SPOKEN_MS);
            if self.strangers.len() >= ADDRESSES_MAX {
                return None; // they are counted in INFO
            }
        }
        let (told_ms, since) = self.strangers.entry(address).or_insert((0, 0));
        *since += 1;
        if now_ms.saturating_sub(*told_ms) < SPOKEN_MS {
            return None;
        }
        *told_ms = now_ms;
        Some(std::mem::take(since))
    }

    /// Records a wrong password in the ACL log, and at most once a minute for each address in the log of this process. `client` describes
    /// the connection.
    pub(crate) fn note_wrong_password(
        &mut self,
        config: &Config,
        session: &Session,
        user: &[u8],
        client: String,
        now_ms: u64,
    ) {
        let context = if session.multi.is_some() { Context::Multi } else { Context::Toplevel };
        let object = session.last_command.into();
        let refused =
            Refused { reason: Reason::Auth, context, object, user: user.to_vec(), client };
        self.note(refused, now_ms, config.acllog_max_len);
        let address = session.ends.client.ip();
        let address = address.unwrap_or_else(|| Ipv4Addr::LOCALHOST.into()); // by the Unix socket
        if let Some(times) = self.note_stranger(address, now_ms) {
            let user = user.get(..NAME_BYTES_LOGGED).unwrap_or(user).escape_ascii();
            tracing::warn!(
                "a wrong password, or a user that can't log in: `{user}`, from {address} ({times} times since this was last said of it)"
            );
        }
    }

    /// How often each reason was met.
    pub(crate) const fn counts(&self) -> Refusals {
        self.counts
    }

    /// ACL LOG RESET.
    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }

    /// ACL LOG: the latest `count` entries.
    pub(crate) fn show(&self, count: usize, now: Now) -> Reply<'static> {
        let text = |value: &str| Reply::bulk_owned(value);
        let shown = |entry: &Entry| {
            let refused = &entry.refused;
            let context = match refused.context {
                Context::Toplevel => "toplevel",
                Context::Multi => "multi",
                Context::Lua => "lua",
            };
            let date = |ms| Reply::Int(now.wall_offset.to_wall(UnixMillis(ms)) as i64);
            let age = now.time.0.saturating_sub(entry.updated_ms) as f64 / 1000.0;
            let fields = [
                ("count", Reply::Int(entry.count)),
                ("reason", text(refused.reason.name())),
                ("context", text(context)),
                ("object", Reply::bulk_owned(refused.object.clone())),
                ("username", Reply::bulk_owned(refused.user.clone())),
                ("age-seconds", Reply::Double(age)),
                ("client-info", text(refused.client.trim_end())),
                ("entry-id", Reply::Int(entry.id)),
                ("timestamp-created", date(entry.created_ms)),
                ("timestamp-last-updated", date(entry.updated_ms)),
            ];
            Reply::Map(fields.into_iter().map(|(name, value)| (text(name), value)).collect())
        };
        Reply::Array(self.entries.iter().take(count).map(shown).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(object: &str) -> Refused {
        Refused {
            reason: Reason::Denied(Denied::Command),
            context: Context::Toplevel,
            object: object.into(),
            user: b"bob".to_vec(),
            client: String::new(),
        }
    }

    /// What is refused again within a minute is counted where it stands, and comes to the front; old entries go.
    #[test]
    fn refusals_are_gathered() {
        let mut log = AclLog::default();
        for (object, now) in [("get", 1), ("set", 2), ("get", 3), ("get", 70_000), ("del", 70_001)]
        {
            log.note(refused(object), now, 3);
        }
        let shown: Vec<_> =
            log.entries.iter().map(|it| (&*it.refused.object, it.count, it.id)).collect();
        assert_eq!(shown, [(&b"del"[..], 1, 3), (b"get", 1, 2), (b"get", 2, 0)]);
        assert_eq!(log.counts(), Refusals { commands: 5, ..Refusals::default() });
        log.note(refused("get"), 70_002, 0);
        assert!(log.entries.is_empty() && log.counts().commands == 6);
    }

    /// An address that tries passwords has a line a minute, which says how often it has tried; there is room for so many of them.
    #[test]
    fn wrong_passwords_are_told_once_a_minute() {
        let mut log = AclLog::default();
        let address = |last: u32| IpAddr::from(last.to_be_bytes());
        assert_eq!(log.note_stranger(address(1), 100_000), Some(1));
        assert!((0..50).all(|_| log.note_stranger(address(1), 100_001).is_none()));
        assert_eq!(log.note_stranger(address(2), 100_002), Some(1));
        assert_eq!(log.note_stranger(address(1), 160_000), Some(51));
        let told = (0..10_000).filter_map(|number| log.note_stranger(address(number), 160_001));
        assert_eq!(told.count(), ADDRESSES_MAX - 2, "the first two were told lately");
        assert_eq!(log.strangers.len(), ADDRESSES_MAX);
        assert_eq!(log.note_stranger(address(20_000), 300_000), Some(1));
        assert_eq!(log.strangers.len(), 1);
    }
}
