//! What a node's flags and files state about the replicated settings and users, and which of those values a start applies. The rules are
//! in docs/passwords-and-settings.md. This file only decides; `replica/startup.rs` carries the decision out.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_core::acl::{Part, Users, hash_of_password, hex};
use steadfast_core::base::number::parse_int;
use steadfast_core::state::settings::Settings;

use super::Config;
use super::error::ConfigError;
use super::secret::Secret;

/// The line of a start record that names the incarnation that wrote it.
const INCARNATION: &str = "incarnation";
/// Begins a line of a start record that names a value in `StartRecord::only_saved`.
const ONLY_SAVED: &str = "only-saved";

/// Replicated values by name: all settings, and all parts of the users.
pub(crate) type Values = BTreeMap<&'static str, Vec<u8>>;

/// Where the settings of a node came from.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The command line.
    pub(super) arguments: Vec<Secret>,
    /// The settings that the start has read from standard input.
    pub(super) stdin: Secret,
    /// The `requirepass` of the start, from any source.
    pub(super) password: Option<Secret>,
    /// Whether that password is a flag, which overrides the config file.
    pub(super) is_password_flag: bool,
    /// The password that a start has if neither a flag nor the config file states one.
    pub(super) environment_password: Secret,
    /// How the ACL file or the `user` lines define `default`.
    pub(super) default_user: DefaultDefinition,
}

/// How an ACL file or `user` lines define the user `default`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum DefaultDefinition {
    /// They do not name it.
    #[default]
    Missing,
    /// They give it `nopass`, so `requirepass` applies.
    WithoutPasswords,
    /// They decide which passwords it has, so `requirepass` is ignored.
    WithPasswords,
}

/// A hash of each value that a node's flags and files stated. The replicated state keeps one record for each node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StartRecord {
    hashes: BTreeMap<String, String>,
    /// The parts of the users that the last start lacked, and that CONFIG REWRITE or ACL SAVE has written since. A start that lacks them
    /// again does not remove them, because the node may have been given its original file again, as in Kubernetes.
    only_saved: BTreeSet<String>,
}

impl StartRecord {
    /// Reads a stored record. Returns `None` if the node has stored none.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(bytes);
        let mut record = Self::default();
        for (name, value) in text.lines().filter_map(|line| line.split_once(' ')) {
            match name {
                INCARNATION => {}
                ONLY_SAVED => _ = record.only_saved.insert(value.to_owned()),
                _ => _ = record.hashes.insert(name.to_owned(), value.to_owned()),
            }
        }
        (!bytes.is_empty()).then_some(record)
    }

    /// Writes one `name hash` line for each value. The incarnation lets a node recognize the record of its present start.
    pub(crate) fn encode(&self, incarnation: u64) -> Vec<u8> {
        let lines = self.hashes.iter().map(|(name, hash)| format!("{name} {hash}\n"));
        let first = format!("{INCARNATION} {incarnation}\n");
        let saved = self.only_saved.iter().map(|name| format!("{ONLY_SAVED} {name}\n"));
        std::iter::once(first).chain(lines).chain(saved).collect::<String>().into_bytes()
    }

    /// Whether the node stated no value.
    pub(crate) fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    /// Whether the node did not state a value. `requirepass ""` and `nopass` state no password.
    fn lacks(&self, name: &str) -> bool {
        self.hashes.get(name).is_none_or(|hash| {
            let part = Part::DefaultPasswords;
            name == part.name() && *hash == hash_of(&value_of(part, &Users::default()))
        })
    }
}

/// How a node starts.
#[derive(Debug)]
pub(crate) enum StartKind {
    /// It has `--reapply-config`.
    Reapply,
    /// It is the only node.
    Single,
    /// It is a member that has served before.
    Restart,
    /// It is an initial member that has not served yet. These are the records of the other members.
    Initial(Vec<StartRecord>),
    /// It has just joined a running cluster.
    Join,
}

/// The replicated values of a node's flags and files.
#[derive(Debug)]
pub(crate) struct Stated {
    /// Includes the default of each value that is not stated.
    values: Values,
    record: StartRecord,
}

impl Stated {
    /// The record of these values.
    pub(crate) const fn record(&self) -> &StartRecord {
        &self.record
    }

    /// The values that a start must set. `previous` is the node's last record, and `current` is what the cluster has.
    pub(crate) fn changes(
        &self,
        kind: &StartKind,
        previous: &StartRecord,
        current: &Values,
    ) -> Values {
        let is_stated = |name: &str| self.record.hashes.contains_key(name);
        let is_changed = |name: &str, since: &StartRecord| {
            let is_still_lacking = since.only_saved.contains(name) && self.record.lacks(name);
            self.record.hashes.get(name) != since.hashes.get(name) && !is_still_lacking
        };
        let is_due = |name: &str| {
            let is_forced = is_stated(name) || is_changed(name, previous);
            let part = Part::named(name.as_bytes());
            match kind {
                StartKind::Reapply => {
                    is_forced || part.is_some_and(|part| part != Part::OtherUsers)
                }
                // A password is of no use while its user is disabled.
                StartKind::Single => {
                    let has_password = is_stated(Part::DefaultPasswords.name());
                    is_forced || part == Some(Part::DefaultRules) && has_password
                }
                StartKind::Restart => is_changed(name, previous),
                // Clients of a faster member may have changed a value that all members were started with.
                StartKind::Initial(others) => {
                    is_stated(name) && others.iter().all(|other| is_changed(name, other))
                }
                StartKind::Join => false,
            }
        };
        let due = self.differing(current).filter(|(name, _)| is_due(name));
        due.map(|(name, value)| (name, value.to_vec())).collect()
    }

    /// Updates a node's record after a command has saved or loaded a file. Only values that the cluster has are recorded: any other
    /// change to a file is left for the next start to apply.
    pub(crate) fn refresh(
        &self,
        mut record: StartRecord,
        current: &Values,
        has_saved: bool,
    ) -> StartRecord {
        for (name, _) in
            self.values.iter().filter(|(name, value)| current.get(*name) == Some(*value))
        {
            if self.record.lacks(name) {
                record.only_saved.remove(*name);
            } else if has_saved && record.lacks(name) && Part::named(name.as_bytes()).is_some() {
                record.only_saved.insert((*name).to_owned());
            }
            match self.record.hashes.get(*name) {
                Some(hash) => record.hashes.insert((*name).to_owned(), hash.clone()),
                None => record.hashes.remove(*name),
            };
        }
        record
    }

    /// A warning for each stated value that the cluster does not have. `last_database` is the highest database that contains keys.
    pub(crate) fn warnings(&self, current: &Values, last_database: Option<usize>) -> Vec<String> {
        let stated =
            self.differing(current).filter(|(name, _)| self.record.hashes.contains_key(*name));
        let warning = |(name, value): (&str, &[u8])| {
            let difference = match (Part::named(name.as_bytes()), current.get(name)) {
                (None, Some(held)) => format!(
                    "{name} is `{}` in this cluster, not `{}` as this node's flags and files state",
                    String::from_utf8_lossy(held),
                    String::from_utf8_lossy(value)
                ),
                _ => format!(
                    "this cluster differs from this node's flags and files in {}",
                    subject(name)
                ),
            };
            let is_beyond = |db: &usize| parse_int(value).is_some_and(|count| count <= *db as i64);
            if let Some(db) = last_database.filter(|db| name == "databases" && is_beyond(db)) {
                return format!(
                    "{difference}. It cannot be that low while database {db} contains keys: raise the setting, or remove those keys"
                );
            }
            format!(
                "{difference}. The node uses the cluster's value. To apply its own to all nodes, start it once with --reapply-config"
            )
        };
        stated.map(warning).collect()
    }

    fn differing<'a>(
        &'a self,
        current: &'a Values,
    ) -> impl Iterator<Item = (&'static str, &'a [u8])> {
        let differing =
            self.values.iter().filter(|(name, value)| current.get(*name) != Some(*value));
        differing.map(|(name, value)| (*name, value.as_slice()))
    }
}

/// Describes a value in a log line, without its content.
pub(crate) fn subject(name: &str) -> &str {
    match Part::named(name.as_bytes()) {
        Some(Part::OtherUsers) => "the ACL users",
        Some(Part::DefaultRules) => "the rules of the user `default`",
        Some(Part::DefaultPasswords) => "the password of the user `default` (requirepass)",
        None => name,
    }
}

/// All replicated values, in the form that CONFIGURE takes.
pub(crate) fn values_of(settings: &Settings, users: &Users) -> Values {
    let parts = Part::ALL.map(|part| (part.name(), value_of(part, users)));
    settings.all().map(|(name, value)| (name, value.into_bytes())).chain(parts).collect()
}

fn value_of(part: Part, users: &Users) -> Vec<u8> {
    let mut bytes = Vec::new();
    Users::default().with(part, users).write(&mut bytes);
    bytes
}

fn hash_of(value: &[u8]) -> String {
    String::from_utf8_lossy(&hex(&hash_of_password(value))).into_owned()
}

impl Config {
    /// The replicated values that this node was started with.
    pub(crate) fn stated(&self) -> Stated {
        let values = values_of(&self.shared_settings(), &self.users);
        let defines_default = self.sources.default_user != DefaultDefinition::Missing;
        let is_stated = |name: &str| match Part::named(name.as_bytes()) {
            Some(Part::OtherUsers) => !self.aclfile.is_empty() || !self.user_lines.is_empty(),
            Some(Part::DefaultRules) => defines_default,
            Some(Part::DefaultPasswords) => defines_default || self.sources.password.is_some(),
            None => self.shared.contains_key(name),
        };
        let stated = values.iter().filter(|(name, _)| is_stated(name));
        let hashes = stated.map(|(name, value)| ((*name).to_owned(), hash_of(value))).collect();
        Stated { values, record: StartRecord { hashes, only_saved: BTreeSet::new() } }
    }

    /// Reads the config file and the ACL file again, and returns the values that a start would have now.
    ///
    /// # Errors
    /// A start would fail with this error.
    pub(crate) fn read_stated_again(&mut self) -> Result<Stated, ConfigError> {
        let mut next = self.clone();
        if self.file.is_some() {
            let arguments = self.sources.arguments.iter().map(|word| word.reveal().to_owned());
            let arguments: Vec<String> = arguments.collect();
            let stdin = Some(self.sources.stdin.reveal().to_owned());
            next =
                Self::start_with_stdin(&arguments, &|name| std::env::var(name).ok(), stdin)?.config;
        } else {
            next.read_users()?;
        }
        self.sources.default_user = next.sources.default_user;
        Ok(next.stated())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stated(line: &str) -> Stated {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        Config::start(&words, &|_| None).expect("it starts").config.stated()
    }

    /// Which values each kind of start sets, given the previous flags, the cluster's values and the new flags.
    #[test]
    fn a_start_sets_what_its_kind_requires() {
        use StartKind::{Initial, Join, Reapply, Restart, Single};
        let (one, two) = ("--maxmemory 1mb", "--maxmemory 2mb");
        let locked = "--maxmemory 2mb --user default off --user ops on";
        for (kind, previous, cluster, now, expected) in [
            (Single, one, two, one, "maxmemory"),
            (Single, one, two, "", "maxmemory"),
            (Single, "", locked, "", ""),
            (Single, "", locked, "--requirepass a", "default-user requirepass"),
            (Restart, one, two, one, ""),
            (Restart, one, two, "--maxmemory 3mb", "maxmemory"),
            (Restart, one, two, "--maxmemory 1048576", ""),
            (Restart, one, two, "", "maxmemory"),
            (Restart, "", two, "--maxmemory 0", "maxmemory"),
            (Restart, "", "--requirepass a", "--user bob on", "users"),
            (
                Restart,
                "--requirepass a",
                "--requirepass b",
                "--requirepass a --user bob on",
                "users",
            ),
            (
                Restart,
                "--user default on >a ~* &* +@all",
                "--requirepass a",
                "--requirepass b",
                "requirepass",
            ),
            (Initial(Vec::new()), "", two, one, "maxmemory"),
            (Initial(vec![stated(one).record]), "", two, one, ""),
            (Initial(vec![stated(two).record]), "", two, "", ""),
            (Join, "", locked, "--maxmemory 1mb --requirepass a", ""),
            (Reapply, one, two, one, "maxmemory"),
            (Reapply, "", locked, "", "default-user requirepass"),
        ] {
            let changes =
                stated(now).changes(&kind, &stated(previous).record, &stated(cluster).values);
            let names: Vec<_> = changes.into_keys().collect();
            assert_eq!(
                names.join(" "),
                expected,
                "{kind:?}: `{previous}` to `{now}` in `{cluster}`"
            );
        }
    }

    /// A refresh does not record a change that the cluster lacks, so the next start still applies it.
    #[test]
    fn a_refresh_records_only_what_the_cluster_has() {
        let (before, files) =
            (stated("--requirepass a"), stated("--requirepass b --maxmemory 1mb"));
        let cluster = stated("--requirepass a --maxmemory 1mb");
        assert_eq!(files.refresh(before.record, &cluster.values, false), cluster.record);
    }

    /// Which values a restart sets, given the flags of the last start, what a command saved or loaded, and the new flags.
    #[test]
    fn a_restart_does_not_remove_credentials_that_were_only_saved() {
        let (password, open) = ("--requirepass a", "--user default on nopass ~* &* +@all");
        for (started, synchronized, has_saved, now, expected) in [
            ("", password, true, "", ""),
            (open, password, true, open, ""),
            ("", "--user default off --user ops on --maxmemory 1mb", true, "", "maxmemory"),
            ("", password, true, "--requirepass b", "requirepass"),
            ("--requirepass b", password, true, "", "requirepass"),
            ("", password, false, "", "requirepass"),
        ] {
            let files = stated(synchronized);
            let once = files.refresh(stated(started).record, &files.values, has_saved);
            let twice = files.refresh(once, &files.values, has_saved);
            let record = StartRecord::decode(&twice.encode(7)).expect("it is not empty");
            let changes = stated(now).changes(&StartKind::Restart, &record, &files.values);
            let names: Vec<_> = changes.into_keys().collect();
            assert_eq!(names.join(" "), expected, "`{started}`, `{synchronized}`, `{now}`");
            let later = stated("--requirepass later").values;
            assert!(files.changes(&StartKind::Restart, &record, &later).is_empty());
        }
    }

    /// `--reapply-config` is advised only where it would apply the value.
    #[test]
    fn a_warning_names_the_keys_that_keep_databases_high() {
        let (flags, cluster) = (stated("--databases 2"), stated("--databases 31"));
        let blocked = flags.warnings(&cluster.values, Some(2)).concat();
        assert!(blocked.contains("database 2 contains keys") && !blocked.contains("reapply"));
        assert!(flags.warnings(&cluster.values, Some(1)).concat().contains("--reapply-config"));
    }

    /// Reading the files again uses the text that standard input gave at the start.
    #[test]
    fn standard_input_is_read_only_once() {
        let words = ["/dev/null", "-"].map(str::to_owned);
        let stdin = Some("maxmemory 1mb\n".to_owned());
        let started = Config::start_with_stdin(&words, &|_| None, stdin);
        let mut config = started.expect("it starts").config;
        for _ in 0..2 {
            let again = config.read_stated_again().expect("the file is there");
            assert_eq!(again.values["maxmemory"], b"1048576");
        }
    }

    /// A record without values differs from no record.
    #[test]
    fn records_are_read_as_written() {
        assert_eq!(StartRecord::decode(b""), None);
        for record in [stated("").record, stated("--requirepass a --maxmemory 1mb").record] {
            assert_eq!(StartRecord::decode(&record.encode(7)), Some(record));
        }
    }
}
