//! Tells what a command that has succeeded has done to its keys, for an undo (`state/local/writes.rs`).
//! A command that finds no key changes nothing, so its arguments must show what it would have done.

use super::Handler;
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::spec::{Categories, CommandSpec, Flags, KeyAccess, KeyFlags, Keys};
use crate::state::load::{KeyId, KeyUses, KeyWrites, LaterWrite, RecordedWrite};
use crate::state::local::writes::{ALL_COPIES, WriteRecorder};
use crate::types::StreamId;

/// A command other than a script or `FENCED`, whose inner commands are recorded instead.
pub(crate) struct FinishedCommand<'a> {
    pub(crate) spec: &'a CommandSpec<Handler>,
    pub(crate) argv: &'a [&'a [u8]],
    pub(crate) db: usize,
    /// The Unix time.
    pub(crate) now_ms: u64,
    /// `None` if the command waits.
    pub(crate) reply: Option<&'a Reply<'a>>,
}

impl FinishedCommand<'_> {
    pub(crate) fn record(&self, recorder: &mut WriteRecorder) {
        let Self { spec, argv, .. } = *self;
        let keys = || spec.keys.with_flags(argv).into_iter().flatten();
        let has_sources = keys().any(|(_, flags)| !flags.contains(KeyFlags::OW));
        for (at, flags) in keys() {
            let is_source = |(other, flags): (usize, KeyFlags)| {
                !flags.contains(KeyFlags::OW) && argv[other] == argv[at]
            };
            let effect = self.effect(at, flags, || has_sources && keys().any(is_source));
            let uses = self.uses(at, flags);
            if effect != LaterWrite::Read || !uses.is_empty() {
                let key = KeyId::new(self.database_of(at), argv[at]);
                recorder.push(RecordedWrite::Key(key, KeyWrites { effect, uses }));
            }
        }
        self.record_removals(recorder);
    }

    fn count(&self) -> Option<u64> {
        if let Some(Reply::Int(count)) = self.reply { Some(count.unsigned_abs()) } else { None }
    }

    /// Returns the arguments after `keyword`, which is not among the first `skipped`.
    fn after(&self, skipped: usize, keyword: &str) -> &[&[u8]] {
        let is_keyword = |at: &usize| self.argv[*at].eq_ignore_ascii_case(keyword.as_bytes());
        (skipped..self.argv.len()).find(is_keyword).map_or(&[], |at| &self.argv[at + 1..])
    }

    fn database_of(&self, at: usize) -> u64 {
        let other = (self.spec.name == "COPY" && at == 2).then(|| self.after(3, "DB").first());
        other.flatten().and_then(|db| parse_int(db)).map_or(self.db as u64, i64::unsigned_abs)
    }

    fn effect(&self, at: usize, flags: KeyFlags, is_also_source: impl Fn() -> bool) -> LaterWrite {
        let Self { spec, argv, now_ms, .. } = *self;
        let is_renamed = at == 1 && matches!(spec.name, "MOVE" | "RENAME" | "RENAMENX");
        if expires_at_once(spec.name, argv, now_ms) {
            // The options of EXPIRE are conditions on the old deadline.
            if argv.len() > 3 { LaterWrite::MaybeDeleted } else { LaterWrite::Deleted }
        } else if matches!(spec.name, "COPY" | "MOVE" | "RENAMENX") && self.count() == Some(0) {
            // A missing key would have been moved.
            if spec.name == "MOVE" { LaterWrite::Named } else { LaterWrite::Read }
        } else if is_renamed || flags.contains(KeyFlags::OW) && is_also_source() {
            LaterWrite::MaybeDeleted // the old elements would have gone into the result
        } else if flags.intersects(KeyFlags::RM | KeyFlags::OW) {
            LaterWrite::Deleted
        } else if flags.access().contains(KeyAccess::WRITE) {
            LaterWrite::Named
        } else {
            LaterWrite::Read
        }
    }

    fn uses(&self, at: usize, flags: KeyFlags) -> KeyUses {
        let (spec, mut uses) = (self.spec, KeyUses::empty());
        let pops = flags.contains(KeyFlags::RW_ACCESS_DELETE)
            && spec.categories.intersects(Categories::LIST | Categories::SORTED_SET);
        uses.set(KeyUses::HAS_CONSUMERS, pops || spec.flags.contains(Flags::BLOCKING));
        let grows_right = match spec.name {
            "RPUSH" | "RPUSHX" => true,
            "LMOVE" | "BLMOVE" => at == 2 && self.argv[4].eq_ignore_ascii_case(b"RIGHT"),
            _ => false,
        };
        uses.set(KeyUses::GROWS_RIGHT, grows_right);
        let changes_ttl =
            matches!(spec.name, "EXPIRE" | "EXPIREAT" | "PEXPIRE" | "PEXPIREAT" | "PERSIST");
        uses.set(KeyUses::CHANGES_TTL, changes_ttl);
        uses.set(KeyUses::IS_COUNTER, matches!(spec.name, "INCR" | "INCRBY" | "DECR" | "DECRBY"));
        uses
    }

    /// Returns whether the option of `HGETEX` is a deadline that has passed.
    fn expires_fields(&self) -> bool {
        let options =
            [("EX", "EXPIRE"), ("PX", "PEXPIRE"), ("EXAT", "EXPIREAT"), ("PXAT", "PEXPIREAT")];
        options.into_iter().any(|(option, name)| {
            self.argv[2].eq_ignore_ascii_case(option.as_bytes())
                && expires_at_once(name, &self.argv[1..], self.now_ms)
        })
    }

    /// Returns the elements that the command removes by name, and how many old copies of each.
    fn removed_names(&self) -> (&[&[u8]], u8) {
        let (argv, name) = (self.argv, self.spec.name);
        let counted = |skipped, keyword| self.after(skipped, keyword).get(1..).unwrap_or_default();
        // Old and later stream entries have different IDs.
        let has_missed = |ids: usize| self.count() < Some(ids as u64);
        let names = match name {
            "HDEL" | "SREM" | "ZREM" => &argv[2..],
            "SMOVE" if argv[1] != argv[2] => &argv[3..],
            "XDEL" if has_missed(argv.len() - 2) => &argv[2..],
            "XACK" if has_missed(argv.len() - 3) => &argv[3..],
            "XDELEX" => counted(2, "IDS"),
            "XACKDEL" => counted(3, "IDS"),
            "HGETDEL" => counted(2, "FIELDS"),
            "HGETEX" if self.expires_fields() => counted(4, "FIELDS"),
            "LREM" => {
                let wanted = parse_int(argv[2]).map_or(0, i64::unsigned_abs);
                let missed = wanted.saturating_sub(self.count().unwrap_or(0));
                let copies = missed.min(u64::from(ALL_COPIES) - 1) as u8;
                return (&argv[3..], if wanted == 0 { ALL_COPIES } else { copies });
            }
            _ if name
                .strip_prefix('H')
                .is_some_and(|it| expires_at_once(it, argv, self.now_ms)) =>
            {
                counted(3, "FIELDS")
            }
            _ => &[],
        };
        (names, ALL_COPIES)
    }

    fn record_removals(&self, recorder: &mut WriteRecorder) {
        let (names @ [_, ..], copies @ 1..) = self.removed_names() else { return };
        let key = KeyId::new(self.db as u64, self.argv[1]);
        let writes = KeyWrites { effect: LaterWrite::Named, uses: KeyUses::HAS_REMOVALS };
        recorder.push(RecordedWrite::Key(key, writes));
        let mut remove = |element| recorder.push(RecordedWrite::Removal(key, element, copies));
        if !self.spec.categories.contains(Categories::STREAM) {
            return names.iter().for_each(|name| remove(key.element(name)));
        }
        let name = self.spec.name;
        // With ACKED, the entry stays for the groups that have not read it.
        let waits_for_groups = self.argv[2..].iter().any(|it| it.eq_ignore_ascii_case(b"ACKED"));
        let is_missing = |at: usize| match self.reply {
            Some(Reply::Array(outcomes)) => outcomes.get(at) == Some(&Reply::Int(-1)),
            _ => true,
        };
        let missing = names.iter().enumerate().filter(|(at, _)| is_missing(*at));
        for id in missing.filter_map(|(_, id)| StreamId::parse(id, 0)) {
            if name.starts_with("XACK") {
                remove(key.entry(id).pending_in(self.argv[2]));
            }
            if name != "XACK" && !waits_for_groups {
                remove(key.entry(id));
            }
        }
    }
}

/// Returns whether a command can delete its key by setting a deadline at or before the Unix time
/// `now_ms`, as `EXPIRE key 0` does. The flags of the key do not show that.
fn expires_at_once(name: &str, argv: &[&[u8]], now_ms: u64) -> bool {
    let latest = match name {
        "EXPIRE" | "PEXPIRE" => 0,
        "EXPIREAT" => now_ms / 1000,
        "PEXPIREAT" => now_ms,
        _ => return false,
    };
    matches!(argv, [_, _, time, ..] if parse_int(time).is_some_and(|it| it <= latest as i64))
}

/// At level 1, an undo records only the declared keys of a request's own commands, and does not know
/// whether those have succeeded.
pub(crate) fn level_1_writes<'a>(
    spec: &'a CommandSpec<Handler>,
    argv: &'a [&'a [u8]],
    now_ms: u64,
) -> impl Iterator<Item = (&'a [u8], LaterWrite)> {
    let expires = expires_at_once(spec.name, argv, now_ms);
    let is_conditional = matches!(spec.keys, Keys::Fenced { .. }) || expires && argv.len() > 3;
    let deletion = if is_conditional { LaterWrite::MaybeDeleted } else { LaterWrite::Deleted };
    spec.keys.with_flags(argv).into_iter().flatten().filter_map(move |(at, flags)| {
        if flags.contains(KeyFlags::RM) || expires {
            Some((argv[at], deletion))
        } else if flags.contains(KeyFlags::OW) {
            Some((argv[at], LaterWrite::MaybeDeleted))
        } else {
            flags.access().contains(KeyAccess::WRITE).then_some((argv[at], LaterWrite::Named))
        }
    })
}
