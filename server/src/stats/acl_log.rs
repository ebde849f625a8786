//! Records ACL denials and failed logins: the entries of ACL LOG, the counters in INFO, and
//! warnings in the server log. None of this is replicated, so each node covers only its own
//! clients.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr};

use steadfast_core::acl::{AclContext, DenialReason};
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::{Now, UnixMillis};

/// The maximum length of the key, user name and client description in an entry. Longer values are
/// truncated.
const TEXT_BYTES_MAX: usize = 2048;
/// Identical denials within this time are merged into one entry.
const MERGE_WINDOW_MS: u64 = 60_000;
/// The number of recent entries searched for an identical denial.
const MERGE_SEARCH_MAX: usize = 10;
/// The minimum time between two server log warnings about the same address.
const WARNING_INTERVAL_MS: u64 = 60_000;
/// The maximum number of addresses tracked for rate-limiting warnings.
const ADDRESSES_MAX: usize = 4096;

/// The longest user name written to the server log, in bytes.
const NAME_BYTES_LOGGED: usize = 128;

/// The reason for an ACL log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AclLogReason {
    /// A wrong password.
    Auth,
    /// A missing permission.
    Denied(DenialReason),
}

impl AclLogReason {
    const fn name(self) -> &'static str {
        match self {
            Self::Auth => "auth",
            Self::Denied(DenialReason::Key(_)) => "key",
            Self::Denied(DenialReason::Channel(_)) => "channel",
            Self::Denied(_) => "command",
        }
    }
}

/// A denied command or a failed login.
#[derive(Debug, Clone)]
pub(crate) struct AclLogEvent {
    /// The reason for the denial.
    pub(crate) reason: AclLogReason,
    /// Whether the command ran at top level, in a transaction or in a script.
    pub(crate) context: AclContext,
    /// The name of the command, the key or the channel.
    pub(crate) object: Vec<u8>,
    /// The user that was denied, or the user name given in a failed login.
    pub(crate) user: Vec<u8>,
    /// The client's CLIENT LIST line.
    pub(crate) client: String,
}

#[derive(Debug)]
struct AclLogEntry {
    event: AclLogEvent,
    count: i64,
    id: i64,
    created_ms: u64,
    updated_ms: u64,
}

/// The entries of ACL LOG, and the counts of denials.
#[derive(Debug, Default)]
pub(crate) struct AclLog {
    /// Newest first.
    entries: VecDeque<AclLogEntry>,
    next_id: i64,
    /// The number of denials, by the name of their reason.
    counts: BTreeMap<&'static str, u64>,
    /// Maps each address to `(time of the last warning, failures since that warning)`.
    failed_logins: BTreeMap<IpAddr, (u64, u64)>,
}

impl AclLog {
    /// Records a denial, and keeps at most `max_len` entries.
    pub(crate) fn record(&mut self, mut event: AclLogEvent, now_ms: u64, max_len: usize) {
        for text in [&mut event.object, &mut event.user] {
            text.truncate(TEXT_BYTES_MAX);
            text.shrink_to_fit();
        }
        let end = (0..=TEXT_BYTES_MAX).rfind(|end| event.client.is_char_boundary(*end));
        event.client.truncate(end.unwrap_or(0));
        event.client.shrink_to_fit();
        *self.counts.entry(event.reason.name()).or_default() += 1;
        let is_same = |entry: &AclLogEntry| {
            let existing = &entry.event;
            existing.reason.name() == event.reason.name()
                && (existing.context, &existing.object, &existing.user)
                    == (event.context, &event.object, &event.user)
                && now_ms.abs_diff(entry.updated_ms) <= MERGE_WINDOW_MS
        };
        let same = self.entries.iter().take(MERGE_SEARCH_MAX).position(is_same);
        if let Some(mut entry) = same.and_then(|at| self.entries.remove(at)) {
            (entry.event.client, entry.updated_ms) = (event.client, now_ms);
            entry.count += 1;
            self.entries.push_front(entry);
        } else {
            let (id, created_ms) = (self.next_id, now_ms);
            self.next_id += i64::from(max_len > 0);
            self.entries.push_front(AclLogEntry {
                event,
                count: 1,
                id,
                created_ms,
                updated_ms: now_ms,
            });
        }
        self.entries.truncate(max_len);
    }

    /// Records a failed login from `address`. If a warning is due, returns the number of failures
    /// since the last warning.
    fn record_failed_login(&mut self, address: IpAddr, now_ms: u64) -> Option<u64> {
        if !self.failed_logins.contains_key(&address) && self.failed_logins.len() >= ADDRESSES_MAX {
            self.failed_logins.retain(|_, (logged_ms, _)| {
                now_ms.saturating_sub(*logged_ms) < WARNING_INTERVAL_MS
            });
            if self.failed_logins.len() >= ADDRESSES_MAX {
                return None; // the failure is still counted in INFO
            }
        }
        let (logged_ms, failures) = self.failed_logins.entry(address).or_insert((0, 0));
        *failures += 1;
        if now_ms.saturating_sub(*logged_ms) < WARNING_INTERVAL_MS {
            return None;
        }
        *logged_ms = now_ms;
        Some(std::mem::take(failures))
    }

    /// Warns in the server log about a wrong password, at most once a minute per address.
    pub(crate) fn warn_about_wrong_password(
        &mut self,
        address: Option<IpAddr>,
        user: &[u8],
        now_ms: u64,
    ) {
        // a Unix socket has no IP address
        let address = address.unwrap_or_else(|| Ipv4Addr::LOCALHOST.into());
        if let Some(times) = self.record_failed_login(address, now_ms) {
            let user = user.get(..NAME_BYTES_LOGGED).unwrap_or(user).escape_ascii();
            tracing::warn!(
                "authentication failed for user `{user}` from {address}: wrong password, or \
                 unknown or disabled user (failures from this address since the last warning: \
                 {times})"
            );
        }
    }

    /// Returns the number of denials for a reason, named as in ACL LOG.
    pub(crate) fn count(&self, reason: &str) -> u64 {
        self.counts.get(reason).copied().unwrap_or(0)
    }

    /// Removes all entries (ACL LOG RESET).
    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }

    /// Returns the ACL LOG reply with the newest `count` entries.
    pub(crate) fn to_reply(&self, count: usize, now: Now) -> Reply<'static> {
        let text = |value: &str| Reply::bulk_owned(value);
        let entry_reply = |entry: &AclLogEntry| {
            let event = &entry.event;
            let context = match event.context {
                AclContext::Toplevel => "toplevel",
                AclContext::Multi => "multi",
                AclContext::Lua => "lua",
            };
            let date = |ms| Reply::Int(now.wall_offset.to_wall(UnixMillis(ms)) as i64);
            let age = now.time.0.saturating_sub(entry.updated_ms) as f64 / 1000.0;
            let fields = [
                ("count", Reply::Int(entry.count)),
                ("reason", text(event.reason.name())),
                ("context", text(context)),
                ("object", Reply::bulk_owned(event.object.clone())),
                ("username", Reply::bulk_owned(event.user.clone())),
                ("age-seconds", Reply::Double(age)),
                ("client-info", text(event.client.trim_end())),
                ("entry-id", Reply::Int(entry.id)),
                ("timestamp-created", date(entry.created_ms)),
                ("timestamp-last-updated", date(entry.updated_ms)),
            ];
            Reply::Map(fields.into_iter().map(|(name, value)| (text(name), value)).collect())
        };
        Reply::Array(self.entries.iter().take(count).map(entry_reply).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(object: &str) -> AclLogEvent {
        AclLogEvent {
            reason: AclLogReason::Denied(DenialReason::Command),
            context: AclContext::Toplevel,
            object: object.into(),
            user: b"bob".to_vec(),
            client: String::new(),
        }
    }

    /// A denial repeated within a minute increments its entry and moves it to the front. Old
    /// entries are dropped.
    #[test]
    fn repeated_denials_are_merged() {
        let mut log = AclLog::default();
        for (object, now) in [("get", 1), ("set", 2), ("get", 3), ("get", 70_000), ("del", 70_001)]
        {
            log.record(event(object), now, 3);
        }
        let shown: Vec<_> =
            log.entries.iter().map(|it| (&*it.event.object, it.count, it.id)).collect();
        assert_eq!(shown, [(&b"del"[..], 1, 3), (b"get", 1, 2), (b"get", 2, 0)]);
        assert_eq!(log.counts, BTreeMap::from([("command", 5)]));
        log.record(event("get"), 70_002, 0);
        assert!(log.entries.is_empty() && log.count("command") == 6);
    }

    /// Each address gets at most one warning per minute, and the warning includes the number of
    /// attempts. The number of tracked addresses is bounded.
    #[test]
    fn wrong_passwords_are_logged_once_a_minute() {
        let mut log = AclLog::default();
        let address = |last: u32| IpAddr::from(last.to_be_bytes());
        assert_eq!(log.record_failed_login(address(1), 100_000), Some(1));
        assert!((0..50).all(|_| log.record_failed_login(address(1), 100_001).is_none()));
        assert_eq!(log.record_failed_login(address(2), 100_002), Some(1));
        assert_eq!(log.record_failed_login(address(1), 160_000), Some(51));
        let logged =
            (0..10_000).filter_map(|number| log.record_failed_login(address(number), 160_001));
        assert_eq!(logged.count(), ADDRESSES_MAX - 2, "two of the addresses were logged recently");
        assert_eq!(log.failed_logins.len(), ADDRESSES_MAX);
        assert_eq!(log.record_failed_login(address(20_000), 300_000), Some(1));
        assert_eq!(log.failed_logins.len(), 1);
    }
}
