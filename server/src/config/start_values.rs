//! Decides which replicated settings and users to apply at startup, out of those in the node's
//! flags and files. The rules are in docs/security.md, and `replica/startup.rs` applies the result.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use steadfast_core::acl::{AclPart, Users, hash_password, hex};
use steadfast_core::base::number::parse_int;
use steadfast_core::state::settings::Settings;

use super::Config;
use super::error::ConfigError;
use super::secret::Secret;

/// Replicated values by name: every setting and every `AclPart` of the users.
pub(crate) type ReplicatedValues = BTreeMap<&'static str, Vec<u8>>;

/// Where the settings of a node came from.
#[derive(Debug, Clone, Default)]
pub struct ConfigSources {
    /// The command line.
    pub(super) arguments: Vec<Secret>,
    /// The settings that were read from standard input at startup.
    pub(super) stdin: Secret,
    /// The `requirepass` at startup, from any source.
    pub(super) password: Option<Secret>,
    /// Whether `password` came from a command-line flag, which overrides the config file.
    pub(super) is_password_flag: bool,
    /// The password from the environment, which applies if neither a flag nor the config file sets
    /// one.
    pub(super) environment_password: Secret,
    /// How the ACL file or the `user` lines define `default`.
    pub(super) default_user: DefaultDefinition,
}

/// How an ACL file or `user` lines define the user `default`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum DefaultDefinition {
    /// They do not define it.
    #[default]
    Missing,
    /// They give it `nopass`, so `requirepass` applies.
    WithoutPasswords,
    /// They define its passwords, so `requirepass` is ignored.
    WithPasswords,
}

/// A hash of each value that a node's flags and files specified. The replicated state keeps one
/// record for each node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StartRecord {
    hashes: BTreeMap<String, String>,
    /// The ACL parts that were not configured at the last startup, but have since been written by
    /// CONFIG REWRITE or ACL SAVE. If such a part is missing again after a restart, it is not
    /// removed from the cluster. The node's original file may simply have been restored, as happens
    /// in Kubernetes.
    only_saved: BTreeSet<String>,
}

#[derive(prost::Message)]
struct StartMessage {
    #[prost(uint64, required, tag = "1")]
    incarnation: u64,
    #[prost(btree_map = "string, string", tag = "2")]
    hashes: BTreeMap<String, String>,
    #[prost(string, repeated, tag = "3")]
    only_saved: Vec<String>,
}

impl StartRecord {
    /// Reads a stored record. Returns `None` if the node has stored none.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let message = StartMessage::decode(bytes).ok().filter(|_| !bytes.is_empty())?;
        Some(Self { hashes: message.hashes, only_saved: message.only_saved.into_iter().collect() })
    }

    /// Encodes the record. The incarnation lets a node recognize the record of its current run.
    pub(crate) fn encode(&self, incarnation: u64) -> Vec<u8> {
        let only_saved = self.only_saved.iter().cloned().collect();
        StartMessage { incarnation, hashes: self.hashes.clone(), only_saved }.encode_to_vec()
    }

    /// Returns whether the node specified no values.
    pub(crate) fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    /// Returns whether the node did not specify the value `name`. `requirepass ""` and `nopass`
    /// count as no password.
    fn lacks(&self, name: &str) -> bool {
        self.hashes.get(name).is_none_or(|hash| {
            let part = AclPart::DefaultPasswords;
            name == part.name() && *hash == hash_of(&value_of(part, &Users::default()))
        })
    }
}

/// The kind of startup, which determines the values to apply.
#[derive(Debug)]
pub(crate) enum StartKind {
    /// The node was started with `--reapply-config`.
    Reapply,
    /// The node is standalone.
    Single,
    /// The node is a member that has served before.
    Restart,
    /// The node is an initial member that has not served yet. Holds the start records of the other
    /// members.
    Initial(Vec<StartRecord>),
    /// The node has just joined a running cluster.
    Join,
}

/// The replicated values of a node's flags and files.
#[derive(Debug)]
pub(crate) struct ConfiguredValues {
    /// Includes the default of each value that is not specified.
    values: ReplicatedValues,
    record: StartRecord,
}

impl ConfiguredValues {
    /// The record of these values.
    pub(crate) const fn record(&self) -> &StartRecord {
        &self.record
    }

    /// Returns the values to apply at startup. `previous` is the node's last record, and `current`
    /// holds the cluster's values.
    pub(crate) fn changes(
        &self,
        kind: &StartKind,
        previous: &StartRecord,
        current: &ReplicatedValues,
    ) -> ReplicatedValues {
        let is_configured = |name: &str| self.record.hashes.contains_key(name);
        let is_changed = |name: &str, since: &StartRecord| {
            let is_still_lacking = since.only_saved.contains(name) && self.record.lacks(name);
            self.record.hashes.get(name) != since.hashes.get(name) && !is_still_lacking
        };
        let is_due = |name: &str| {
            let is_forced = is_configured(name) || is_changed(name, previous);
            let part = AclPart::from_name(name.as_bytes());
            match kind {
                StartKind::Reapply => {
                    is_forced || part.is_some_and(|part| part != AclPart::OtherUsers)
                }
                // A password is useless while `default` is disabled, so the user's rules are
                // applied too.
                StartKind::Single => {
                    let has_password = is_configured(AclPart::DefaultPasswords.name());
                    is_forced || part == Some(AclPart::DefaultRules) && has_password
                }
                StartKind::Restart => is_changed(name, previous),
                // All members may have been started with the same value. If another member started
                // earlier, one of its clients may already have changed that value. Do not revert
                // that change.
                StartKind::Initial(others) => {
                    is_configured(name) && others.iter().all(|other| is_changed(name, other))
                }
                StartKind::Join => false,
            }
        };
        let due = self.differing(current).filter(|(name, _)| is_due(name));
        due.map(|(name, value)| (name, value.to_vec())).collect()
    }

    /// Updates a node's record after a command has saved or loaded a file. Only values that match
    /// the cluster's current values are recorded, so any other change to the file is still applied
    /// at the next startup.
    pub(crate) fn refresh(
        &self,
        mut record: StartRecord,
        current: &ReplicatedValues,
        has_saved: bool,
    ) -> StartRecord {
        for (name, _) in
            self.values.iter().filter(|(name, value)| current.get(*name) == Some(*value))
        {
            if self.record.lacks(name) {
                record.only_saved.remove(*name);
            } else if has_saved
                && record.lacks(name)
                && AclPart::from_name(name.as_bytes()).is_some()
            {
                record.only_saved.insert((*name).to_owned());
            }
            match self.record.hashes.get(*name) {
                Some(hash) => record.hashes.insert((*name).to_owned(), hash.clone()),
                None => record.hashes.remove(*name),
            };
        }
        record
    }

    /// Returns a warning for each configured value that differs from the cluster's. `last_database`
    /// is the highest database that contains keys.
    pub(crate) fn warnings(
        &self,
        current: &ReplicatedValues,
        last_database: Option<usize>,
    ) -> Vec<String> {
        let configured =
            self.differing(current).filter(|(name, _)| self.record.hashes.contains_key(*name));
        let warning = |(name, value): (&str, &[u8])| {
            let difference = match (AclPart::from_name(name.as_bytes()), current.get(name)) {
                (None, Some(cluster_value)) => format!(
                    "{name} is `{}` in this cluster, not `{}` as in this node's flags and files",
                    String::from_utf8_lossy(cluster_value),
                    String::from_utf8_lossy(value)
                ),
                _ => format!(
                    "this cluster differs from this node's flags and files in {}",
                    describe_value(name)
                ),
            };
            let is_beyond = |db: &usize| parse_int(value).is_some_and(|count| count <= *db as i64);
            if let Some(db) = last_database.filter(|db| name == "databases" && is_beyond(db)) {
                return format!(
                    "{difference}. It cannot be that low while database {db} contains keys: raise the setting, or remove those keys"
                );
            }
            format!(
                "{difference}. The node uses the cluster's value. To apply this node's value to \
                 all nodes, start it once with --reapply-config"
            )
        };
        configured.map(warning).collect()
    }

    fn differing<'a>(
        &'a self,
        current: &'a ReplicatedValues,
    ) -> impl Iterator<Item = (&'static str, &'a [u8])> {
        let differing =
            self.values.iter().filter(|(name, value)| current.get(*name) != Some(*value));
        differing.map(|(name, value)| (*name, value.as_slice()))
    }
}

/// Returns a description of the value `name` for the log. It does not reveal the value itself.
pub(crate) fn describe_value(name: &str) -> &str {
    match AclPart::from_name(name.as_bytes()) {
        Some(AclPart::OtherUsers) => "the ACL users",
        Some(AclPart::DefaultRules) => "the rules of the user `default`",
        Some(AclPart::DefaultPasswords) => "the password of the user `default` (requirepass)",
        None => name,
    }
}

/// Returns all replicated values, in the format that CONFIGURE takes.
pub(crate) fn values_of(settings: &Settings, users: &Users) -> ReplicatedValues {
    let parts = AclPart::ALL.map(|part| (part.name(), value_of(part, users)));
    settings.all().map(|(name, value)| (name, value.into_bytes())).chain(parts).collect()
}

fn value_of(part: AclPart, users: &Users) -> Vec<u8> {
    let mut bytes = Vec::new();
    Users::default().with(part, users).write(&mut bytes);
    bytes
}

fn hash_of(value: &[u8]) -> String {
    String::from_utf8_lossy(&hex(&hash_password(value))).into_owned()
}

impl Config {
    /// The replicated values that this node was started with.
    pub(crate) fn configured(&self) -> ConfiguredValues {
        let values = values_of(&self.replicated_settings(), &self.users);
        let defines_default = self.sources.default_user != DefaultDefinition::Missing;
        let is_configured = |name: &str| match AclPart::from_name(name.as_bytes()) {
            Some(AclPart::OtherUsers) => !self.aclfile.is_empty() || !self.user_lines.is_empty(),
            Some(AclPart::DefaultRules) => defines_default,
            Some(AclPart::DefaultPasswords) => defines_default || self.sources.password.is_some(),
            None => self.replicated.contains_key(name),
        };
        let configured = values.iter().filter(|(name, _)| is_configured(name));
        let hashes = configured.map(|(name, value)| ((*name).to_owned(), hash_of(value))).collect();
        ConfiguredValues { values, record: StartRecord { hashes, only_saved: BTreeSet::new() } }
    }

    /// Reads the config file and the ACL file again, and returns the values that a restart would
    /// load.
    ///
    /// # Errors
    /// The configuration is invalid, so a restart would fail too.
    pub(crate) fn reload_configured_values(&mut self) -> Result<ConfiguredValues, ConfigError> {
        let mut next = self.clone();
        if self.file.is_some() {
            let arguments = self.sources.arguments.iter().map(|arg| arg.reveal().to_owned());
            let arguments: Vec<String> = arguments.collect();
            let stdin = Some(self.sources.stdin.reveal().to_owned());
            next =
                Self::load_with_stdin(&arguments, &|name| std::env::var(name).ok(), stdin)?.config;
        } else {
            next.read_users()?;
        }
        self.sources.default_user = next.sources.default_user;
        Ok(next.configured())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configured(line: &str) -> ConfiguredValues {
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        Config::load(&args, &|_| None).expect("the settings are valid").config.configured()
    }

    /// Each case gives the previous flags, the cluster's values and the new flags.
    #[test]
    fn applied_values_depend_on_start_kind() {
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
            (Initial(vec![configured(one).record]), "", two, one, ""),
            (Initial(vec![configured(two).record]), "", two, "", ""),
            (Join, "", locked, "--maxmemory 1mb --requirepass a", ""),
            (Reapply, one, two, one, "maxmemory"),
            (Reapply, "", locked, "", "default-user requirepass"),
        ] {
            let changes = configured(now).changes(
                &kind,
                &configured(previous).record,
                &configured(cluster).values,
            );
            let names: Vec<_> = changes.into_keys().collect();
            assert_eq!(
                names.join(" "),
                expected,
                "{kind:?}: `{previous}` to `{now}` in `{cluster}`"
            );
        }
    }

    /// A change that the cluster does not have yet is not recorded, so the next startup still
    /// applies it.
    #[test]
    fn refresh_records_only_values_that_match_the_cluster() {
        let (before, files) =
            (configured("--requirepass a"), configured("--requirepass b --maxmemory 1mb"));
        let cluster = configured("--requirepass a --maxmemory 1mb");
        assert_eq!(files.refresh(before.record, &cluster.values, false), cluster.record);
    }

    /// Each case gives the flags of the last startup, the values that a command saved or loaded,
    /// the new flags, and the values that the restart applies.
    #[test]
    fn restart_keeps_credentials_that_were_only_saved() {
        let (password, open) = ("--requirepass a", "--user default on nopass ~* &* +@all");
        for (started, synchronized, has_saved, now, expected) in [
            ("", password, true, "", ""),
            (open, password, true, open, ""),
            ("", "--user default off --user ops on --maxmemory 1mb", true, "", "maxmemory"),
            ("", password, true, "--requirepass b", "requirepass"),
            ("--requirepass b", password, true, "", "requirepass"),
            ("", password, false, "", "requirepass"),
        ] {
            let files = configured(synchronized);
            let once = files.refresh(configured(started).record, &files.values, has_saved);
            let twice = files.refresh(once, &files.values, has_saved);
            let record = StartRecord::decode(&twice.encode(7)).expect("the record is not empty");
            let changes = configured(now).changes(&StartKind::Restart, &record, &files.values);
            let names: Vec<_> = changes.into_keys().collect();
            assert_eq!(names.join(" "), expected, "`{started}`, `{synchronized}`, `{now}`");
            let later = configured("--requirepass later").values;
            assert!(files.changes(&StartKind::Restart, &record, &later).is_empty());
        }
    }

    /// The warning recommends `--reapply-config` only if that would apply the value.
    #[test]
    fn databases_warning_names_nonempty_database() {
        let (flags, cluster) = (configured("--databases 2"), configured("--databases 31"));
        let blocked = flags.warnings(&cluster.values, Some(2)).concat();
        assert!(blocked.contains("database 2 contains keys") && !blocked.contains("reapply"));
        assert!(flags.warnings(&cluster.values, Some(1)).concat().contains("--reapply-config"));
    }

    /// Reloading the files reuses the text that was read from standard input at startup.
    #[test]
    fn standard_input_is_read_only_once() {
        let args = ["/dev/null", "-"].map(str::to_owned);
        let stdin = Some("maxmemory 1mb\n".to_owned());
        let started = Config::load_with_stdin(&args, &|_| None, stdin);
        let mut config = started.expect("the settings are valid").config;
        for _ in 0..2 {
            let again = config.reload_configured_values().expect("the file exists");
            assert_eq!(again.values["maxmemory"], b"1048576");
        }
    }

    /// An empty record is distinct from a missing record.
    #[test]
    fn record_round_trips() {
        assert_eq!(StartRecord::decode(b""), None);
        for record in [configured("").record, configured("--requirepass a --maxmemory 1mb").record]
        {
            assert_eq!(StartRecord::decode(&record.encode(7)), Some(record));
        }
    }
}
