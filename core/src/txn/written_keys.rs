//! Tells what a command that has succeeded has done to its keys, for an undo (`state/local/writes.rs`).
//! A command that finds no key changes nothing, so its arguments must show what it would have done.

use super::Handler;
use crate::base::number::{parse_double, parse_int};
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
            let uses = self.uses(at, flags, effect);
            if effect != LaterWrite::Read || !uses.is_empty() {
                let key = KeyId::new(self.database_of(at), argv[at]);
                recorder.push(RecordedWrite::Key(key, KeyWrites { effect, uses }));
            }
        }
        self.record_removals(recorder);
        if let Some((field, amount)) = self.first_count() {
            let key = KeyId::new(self.db as u64, argv[1]);
            recorder.push(RecordedWrite::Removal(key, key.element(field).refilled_with(amount), 1));
        }
    }

    /// Returns the field and the amount if the command has changed a counter from 0 to another value than 1.
    fn first_count(&self) -> Option<(&[u8], f64)> {
        let (field, amount) = match (self.spec.name, self.argv) {
            ("INCRBY" | "INCRBYFLOAT", [_, _, amount]) => (&[][..], amount),
            ("HINCRBY" | "HINCRBYFLOAT", [_, _, field, amount])
            | ("ZINCRBY", [_, _, amount, field]) => (*field, amount),
            _ => return None,
        };
        let result = match self.reply? {
            Reply::Int(number) => *number as f64,
            Reply::Double(number) => *number,
            Reply::Bulk(text) => parse_double(text)?,
            _ => return None,
        };
        let is_first = parse_double(amount)?.to_bits() == result.to_bits();
        (is_first && result.to_bits() != 1_f64.to_bits() && result != 0.0)
            .then_some((field, result))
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
        } else if flags.intersects(KeyFlags::RM | KeyFlags::OW) && !self.starts_counter() {
            LaterWrite::Deleted
        } else if flags.access().contains(KeyAccess::WRITE) {
            LaterWrite::Named
        } else {
            LaterWrite::Read
        }
    }

    fn uses(&self, at: usize, flags: KeyFlags, effect: LaterWrite) -> KeyUses {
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
        uses.set(KeyUses::CHANGES_TTL, changes_ttl || self.misses_field_deadline());
        let has_option = |name: &[u8]| {
            let options = self.argv[2..].iter().take_while(|it| it.len() <= b"INCR".len());
            let mut options = options.take_while(|it| it.iter().all(u8::is_ascii_alphabetic));
            options.any(|it| it.eq_ignore_ascii_case(name))
        };
        uses | match spec.name {
            "INCREX" if self.has_deadline_option() => KeyUses::COUNTS | KeyUses::CHANGES_TTL,
            "INCR" | "INCREX" | "INCRBY" | "INCRBYFLOAT" | "DECR" | "DECRBY" | "HINCRBY"
            | "HINCRBYFLOAT" | "ZINCRBY" => KeyUses::COUNTS,
            // The result depends on the old score, but is not a sum.
            "ZADD" if has_option(b"GT") || has_option(b"LT") => {
                KeyUses::COUNTS | KeyUses::SETS_VALUES
            }
            _ if self.starts_counter() => KeyUses::COUNTS,
            "ZADD" if has_option(b"INCR") => KeyUses::COUNTS,
            _ if effect != LaterWrite::Named || changes_ttl => KeyUses::empty(),
            // Removing some elements leaves the others as they are.
            _ if flags.contains(KeyFlags::DELETE)
                && !spec.categories.contains(Categories::STRING) =>
            {
                KeyUses::empty()
            }
            _ => KeyUses::SETS_VALUES,
        }
    }

    /// Returns whether the command creates a missing counter at 0, which is the same as adding nothing.
    fn starts_counter(&self) -> bool {
        match (self.spec.name, self.argv) {
            ("SETNX", [_, _, b"0"]) | ("HSETNX", [_, _, _, b"0"]) => true,
            ("SET", [_, _, b"0", option]) => option.eq_ignore_ascii_case(b"NX"),
            _ => false,
        }
    }

    /// Returns whether the options of `HSETEX` or `INCREX` have a deadline.
    fn has_deadline_option(&self) -> bool {
        let mut options =
            self.argv[2..].iter().take_while(|it| !it.eq_ignore_ascii_case(b"FIELDS"));
        let names = [&b"EX"[..], b"PX", b"EXAT", b"PXAT"];
        options.any(|option| names.iter().any(|name| option.eq_ignore_ascii_case(name)))
    }

    /// Returns the name and the arguments of the `EXPIRE` command that sets the same deadline as this
    /// command does for fields.
    fn field_expiry(&self) -> Option<(&str, &[&[u8]])> {
        let options =
            [("EX", "EXPIRE"), ("PX", "PEXPIRE"), ("EXAT", "EXPIREAT"), ("PXAT", "PEXPIREAT")];
        match self.spec.name {
            "HEXPIRE" | "HPEXPIRE" | "HEXPIREAT" | "HPEXPIREAT" => {
                Some((&self.spec.name[1..], self.argv))
            }
            "HGETEX" => options
                .into_iter()
                .find(|(option, _)| self.argv[2].eq_ignore_ascii_case(option.as_bytes()))
                .map(|(_, name)| (name, &self.argv[1..])),
            _ => None,
        }
    }

    /// Returns whether the command has set a future deadline for a field that it did not find.
    fn misses_field_deadline(&self) -> bool {
        let Some(Reply::Array(outcomes)) = self.reply else { return false };
        self.field_expiry().is_some_and(|(name, argv)| !expires_at_once(name, argv, self.now_ms))
            && outcomes.iter().any(|it| matches!(it, Reply::Int(-2) | Reply::Nil))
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
            // The old value must not come back when the later one expires.
            "HSETEX" if self.count() == Some(1) && self.has_deadline_option() => {
                counted(2, "FIELDS")
            }
            "LREM" => {
                let wanted = parse_int(argv[2]).map_or(0, i64::unsigned_abs);
                let missed = wanted.saturating_sub(self.count().unwrap_or(0));
                let copies = missed.min(u64::from(ALL_COPIES) - 1) as u8;
                return (&argv[3..], if wanted == 0 { ALL_COPIES } else { copies });
            }
            _ if self.field_expiry().is_some() && !self.misses_field_deadline() => {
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
        if self.spec.name == "LREM" && self.argv[2].starts_with(b"-") {
            return remove(key.element(self.argv[3]).at_right_end());
        }
        if !self.spec.categories.contains(Categories::STREAM) {
            let names = names.iter().step_by(if self.spec.name == "HSETEX" { 2 } else { 1 });
            return names.for_each(|name| remove(key.element(name)));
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
