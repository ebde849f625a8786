//! Decides which replicated settings and users to apply at startup, out of those in the node's
//! flags and files. The rules are in docs/security.md, and `replica/startup.rs` applies the result.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use steadfast_core::acl::{AclPart, Users, hash_password, hex};
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::number::parse_int;
use steadfast_core::state::settings::Settings;

use super::Config;
use super::directive::find;
use super::error::ConfigError;
use super::file::ConfigLine;
use super::secret::Secret;

/// Stands for the name of a password that CONFIG REWRITE or ACL SAVE has replaced in a file.
const REVOKED_PASSWORD: &str = "revoked-password";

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
    /// The name and the hash of each replicated value in any source, even if another overrides it.
    pub(super) candidates: Vec<(&'static str, Secret)>,
}

impl ConfigSources {
    /// Records the value of a line, if it is a password or a valid replicated setting.
    pub(super) fn add_line(&mut self, line: &ConfigLine) {
        let Some(name) = find(&line.name).map(|directive| directive.name) else { return };
        let (mut settings, value) = (Settings::default(), line.args.join(" "));
        if name == AclPart::DefaultPasswords.name() {
            self.add_passwords(&Users::from_password(value.as_bytes()));
        } else if settings.set(name.as_bytes(), value.as_bytes()) == Some(Ok(())) {
            let found = settings.all().find(|(other, _)| *other == name);
            self.candidates
                .extend(found.map(|(_, value)| (name, hash_of(value.as_bytes()).into())));
        }
    }

    /// Records the passwords of `default` in `users`.
    pub(super) fn add_passwords(&mut self, users: &Users) {
        let part = AclPart::DefaultPasswords;
        self.candidates.push((part.name(), hash_of(&users.encode_part(part)).into()));
    }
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

/// A hash of the last value that a node was given for each name. The replicated state keeps one
/// record for each node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StartRecord {
    hashes: BTreeMap<String, String>,
    /// The name and the hash of each value that those have overridden, such as a line of the config
    /// file, and of each [`REVOKED_PASSWORD`].
    overridden: BTreeSet<(String, String)>,
    /// Whether the node had `--cluster`.
    is_member: bool,
}

#[derive(prost::Message)]
struct StartMessage {
    #[prost(uint64, required, tag = "1")]
    incarnation: u64,
    #[prost(btree_map = "string, string", tag = "2")]
    hashes: BTreeMap<String, String>,
    /// Names and hashes in turn.
    #[prost(string, repeated, tag = "3")]
    overridden: Vec<String>,
    #[prost(bool, tag = "4")]
    is_member: bool,
}

impl StartRecord {
    /// Reads a stored record. Returns `None` if the node has stored none.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let message = StartMessage::decode(bytes).ok().filter(|_| !bytes.is_empty())?;
        let overridden =
            message.overridden.as_chunks::<2>().0.iter().map(|it| it.clone().into()).collect();
        Some(Self { hashes: message.hashes, overridden, is_member: message.is_member })
    }

    /// Encodes the record. The incarnation lets a node recognize the record of its current run.
    pub(crate) fn encode(&self, incarnation: u64) -> Vec<u8> {
        let overridden = self.overridden.iter().cloned().flat_map(<[String; 2]>::from).collect();
        StartMessage {
            incarnation,
            hashes: self.hashes.clone(),
            overridden,
            is_member: self.is_member,
        }
        .encode_to_vec()
    }

    /// Returns whether the node was given no values.
    pub(crate) fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    /// Returns whether the cluster still has the last value that the node was given for `name`, or the
    /// default if it was given none.
    pub(crate) fn is_current(&self, name: &str, current: &ReplicatedValues) -> bool {
        let default = || hash_of(&values_of(&Settings::default(), &Users::default())[name]);
        self.hashes.get(name).cloned().unwrap_or_else(default) == hash_of(&current[name])
            || is_injected(Canary::OutdatedFlagApplied)
    }

    fn has(&self, name: &str) -> bool {
        self.hashes.contains_key(name)
    }
}

/// The kind of startup, which determines the values to apply.
#[derive(Debug)]
pub(crate) enum StartKind {
    /// The node was started with `--reapply-config`.
    Reapply,
    /// The node was started without `--cluster`.
    Single,
    /// The node is a member that has served before.
    Restart,
    /// The node is a member that has not served yet.
    Initial,
    /// The node was started with `--join`, and has not served yet.
    Join,
}

/// The replicated values of a node's flags and files.
#[derive(Debug)]
pub(crate) struct ConfiguredValues {
    /// Includes the default of each value that is not specified.
    values: ReplicatedValues,
    /// The values that are specified.
    given: StartRecord,
}

impl ConfiguredValues {
    /// Returns the values to apply at startup. `previous` is the node's last record, `others` has
    /// those of the other members, and `current` holds the cluster's values.
    pub(crate) fn changes(
        &self,
        kind: &StartKind,
        previous: &StartRecord,
        others: &[StartRecord],
        current: &ReplicatedValues,
    ) -> ReplicatedValues {
        let is_due = |name: &str| {
            let (is_given, part) = (self.given.has(name), AclPart::from_name(name.as_bytes()));
            // A node that had `--cluster` may have lost that flag together with the others.
            let may_reset = previous.has(name) && !previous.is_member;
            match kind {
                // A new password must end a lockout, in which `default` may be disabled.
                StartKind::Reapply if self.given.is_member => {
                    let password = self.given.hashes.get(AclPart::DefaultPasswords.name());
                    let is_new = password.is_some()
                        && password != previous.hashes.get(AclPart::DefaultPasswords.name());
                    is_given || part == Some(AclPart::DefaultRules) && is_new
                }
                // A password is useless while `default` is disabled, so the user's rules are
                // applied too.
                StartKind::Single | StartKind::Reapply => {
                    let has_password = self.given.has(AclPart::DefaultPasswords.name());
                    is_given || may_reset || part == Some(AclPart::DefaultRules) && has_password
                }
                // A node that gets a flag for the first time may have a copy of an outdated one.
                StartKind::Restart if !previous.has(name) => {
                    is_given
                        && others
                            .iter()
                            .all(|it| it.hashes.get(name) != self.given.hashes.get(name))
                }
                StartKind::Restart => {
                    (self.is_ordered(name, previous) || is_injected(Canary::MissingFlagResets))
                        && self.given.hashes.get(name) != previous.hashes.get(name)
                }
                // A value that another member was given may have been changed since.
                StartKind::Initial => is_given && others.iter().all(|it| !it.has(name)),
                StartKind::Join => false,
            }
        };
        let due = self.differing(current).filter(|(name, _)| is_due(name));
        due.map(|(name, value)| (name, value.to_vec())).collect()
    }

    /// Returns whether `name` has a value, other than one that shows only because the flag that used to
    /// override it is missing, or because a file was reset.
    fn is_ordered(&self, name: &str, previous: &StartRecord) -> bool {
        self.given.hashes.get(name).is_some_and(|hash| {
            let value = (name.to_owned(), hash.clone());
            let is_revoked = name == AclPart::DefaultPasswords.name()
                && previous.overridden.contains(&(REVOKED_PASSWORD.to_owned(), hash.clone()));
            !is_revoked
                && (!previous.overridden.contains(&value) || self.given.overridden.contains(&value))
        })
    }

    /// Returns the record that replaces `previous` at startup. A member remembers a value that is
    /// missing, so that the value does not count as new when it returns.
    pub(crate) fn record_after(&self, kind: &StartKind, previous: &StartRecord) -> StartRecord {
        let mut record = self.given.clone();
        if matches!(kind, StartKind::Restart) {
            let is_missing = |name: &str| !self.is_ordered(name, previous);
            let password = AclPart::DefaultPasswords.name();
            let has_same_password = is_missing(password)
                || self.given.hashes.get(password) == previous.hashes.get(password);
            let is_kept = |name: &str| match name {
                REVOKED_PASSWORD => has_same_password,
                name => is_missing(name),
            };
            record
                .hashes
                .extend(previous.hashes.clone().into_iter().filter(|(name, _)| is_missing(name)));
            record
                .overridden
                .extend(previous.overridden.iter().filter(|(name, _)| is_kept(name)).cloned());
        }
        record
    }

    /// Returns whether a member's flags and files set a password for `default`.
    pub(crate) fn expects_password(&self) -> bool {
        self.given.is_member && self.given.has(AclPart::DefaultPasswords.name())
    }

    /// Updates a node's record after a command has saved or loaded a file. Only values that match
    /// the cluster's current values are recorded, so any other change to the file is still applied
    /// at the next startup. A replaced password counts as revoked, so that a reset of the file does
    /// not bring it back. Other users do not, because removing one from the file must revoke it.
    pub(crate) fn refresh(
        &self,
        mut record: StartRecord,
        current: &ReplicatedValues,
    ) -> StartRecord {
        record.overridden.extend(self.given.overridden.clone());
        for (name, hash) in &self.given.hashes {
            // A single node would remove these credentials if its file were reset, as happens in
            // Kubernetes.
            let is_only_saved = !self.given.is_member
                && !record.has(name)
                && AclPart::from_name(name.as_bytes()).is_some();
            if self.values.get(&**name) == current.get(&**name) && !is_only_saved {
                let replaced = record.hashes.insert(name.clone(), hash.clone());
                let revoked =
                    replaced.filter(|old| old != hash && name == AclPart::DefaultPasswords.name());
                record.overridden.extend(revoked.map(|old| (REVOKED_PASSWORD.to_owned(), old)));
            }
        }
        record
    }

    /// Describes each value of the cluster that differs from the node's flags and files. Apart from
    /// a member's password, values that the node was never given are left out. `last_database` is the
    /// highest database that contains keys.
    pub(crate) fn differences(
        &self,
        record: &StartRecord,
        current: &ReplicatedValues,
        last_database: Option<usize>,
    ) -> Vec<String> {
        let is_listed = |name: &str| {
            self.given.has(name)
                || self.given.is_member
                    && (record.has(name) || name == AclPart::DefaultPasswords.name())
        };
        let describe = |(name, value): (&str, &[u8])| {
            let difference = match (AclPart::from_name(name.as_bytes()), current.get(name)) {
                _ if !self.given.has(name) => {
                    let name = describe_value(name);
                    return format!(
                        "the flags and files lack {name}, so the cluster keeps its value. Only a command or a flag changes it"
                    );
                }
                (None, Some(cluster_value)) => format!(
                    "{name} is `{}` in this cluster, not `{}` as in the flags and files",
                    String::from_utf8_lossy(cluster_value),
                    String::from_utf8_lossy(value)
                ),
                _ => format!(
                    "this cluster differs from the flags and files in {}",
                    describe_value(name)
                ),
            };
            let is_beyond = |db: &usize| parse_int(value).is_some_and(|count| count <= *db as i64);
            match last_database.filter(|db| name == "databases" && is_beyond(db)) {
                Some(db) => format!(
                    "{difference}. It cannot be that low while database {db} contains keys: raise the setting, or remove those keys"
                ),
                // During a rotation, either remedy would lock out some clients.
                None if self.given.is_member && name == AclPart::DefaultPasswords.name() => {
                    format!("{difference}. Update them once all clients use the cluster's password")
                }
                None if self.given.is_member => format!(
                    "{difference}. Update them, or start once with --reapply-config to apply them to all nodes"
                ),
                None => format!("{difference}, which apply again at the next start"),
            }
        };
        self.differing(current).filter(|(name, _)| is_listed(name)).map(describe).collect()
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

/// Returns all replicated values, in the format that `Control::Configure` takes.
pub(crate) fn values_of(settings: &Settings, users: &Users) -> ReplicatedValues {
    let parts = AclPart::ALL.map(|part| (part.name(), users.encode_part(part)));
    settings.all().map(|(name, value)| (name, value.into_bytes())).chain(parts).collect()
}

fn hash_of(value: &[u8]) -> String {
    String::from_utf8_lossy(&hex(&hash_password(value))).into_owned()
}

impl Config {
    /// The replicated values that this node was started with.
    pub(crate) fn configured(&self) -> ConfiguredValues {
        let values = values_of(&self.replicated_settings(), &self.users);
        let defines_default = self.sources.default_user != DefaultDefinition::Missing;
        let is_member = !self.members.is_empty();
        let is_given = |name: &str| match AclPart::from_name(name.as_bytes()) {
            Some(AclPart::DefaultPasswords) if is_member => {
                !self.users.default_user().needs_no_password()
            }
            Some(AclPart::OtherUsers) => !self.aclfile.is_empty() || !self.user_lines.is_empty(),
            Some(AclPart::DefaultRules) => defines_default,
            Some(AclPart::DefaultPasswords) => defines_default || self.sources.password.is_some(),
            None => self.replicated.contains_key(name),
        };
        let given = values.iter().filter(|(name, _)| is_given(name));
        let hashes: BTreeMap<_, _> =
            given.map(|(name, value)| ((*name).to_owned(), hash_of(value))).collect();
        // One candidate of each name is in effect.
        let mut effective: BTreeSet<_> = hashes.clone().into_iter().collect();
        let candidates = self
            .sources
            .candidates
            .iter()
            .map(|(name, hash)| ((*name).to_owned(), hash.reveal().to_owned()));
        let overridden = candidates.filter(|candidate| !effective.remove(candidate)).collect();
        ConfiguredValues { values, given: StartRecord { hashes, overridden, is_member } }
    }

    /// Reads all files again, and returns the settings that a restart would load.
    ///
    /// # Errors
    /// The configuration is invalid, so a restart would fail too.
    pub fn reload(&self) -> Result<Self, ConfigError> {
        let arguments = self.sources.arguments.iter().map(|arg| arg.reveal().to_owned());
        let arguments: Vec<String> = arguments.collect();
        let stdin = Some(self.sources.stdin.reveal().to_owned());
        Ok(Self::load_with_stdin(&arguments, &|name| std::env::var(name).ok(), stdin)?.config)
    }

    /// Like [`Self::reload`], but returns only the replicated values.
    pub(crate) fn reload_configured_values(&mut self) -> Result<ConfiguredValues, ConfigError> {
        let next = self.reload()?;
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

    fn member(line: &str) -> ConfiguredValues {
        configured(&format!("--node-id 1 --cluster 1=a:1 {line}"))
    }

    fn names(changes: ReplicatedValues) -> String {
        changes.into_keys().collect::<Vec<_>>().join(" ")
    }

    /// Each case gives the previous flags, the cluster's values and the new flags.
    #[test]
    fn applied_values_depend_on_start_kind() {
        use StartKind::{Join, Reapply, Restart, Single};
        let (one, two) = ("--maxmemory 1mb", "--maxmemory 2mb");
        let (a, b, bob) = ("--requirepass a", "--requirepass b", "--user bob on >b");
        let locked = "--maxmemory 2mb --user default off --user ops on";
        for (kind, previous, cluster, now, expected) in [
            (Single, one, two, one, "maxmemory"),
            (Single, one, two, "", "maxmemory"),
            (Single, "", locked, "", ""),
            (Single, "", locked, a, "default-user requirepass"),
            (Single, "", a, "--requirepass=", "requirepass"),
            (Restart, one, two, one, ""),
            (Restart, one, two, "--maxmemory 3mb", "maxmemory"),
            (Restart, one, two, "--maxmemory 1048576", ""),
            (Restart, "", two, "--maxmemory 0", "maxmemory"),
            (Restart, locked, locked, "", ""),
            (Restart, locked, locked, bob, "users"),
            (Restart, a, a, "", ""),
            (Restart, a, a, "--requirepass=", ""),
            (Restart, a, a, "--user default on nopass ~* &* +@all", ""),
            (Restart, "--requirepass a --requirepass b", b, a, ""),
            (Restart, "--requirepass a --user default on >b ~* &* +@all", b, a, ""),
            (Restart, "--maxmemory 1mb --maxmemory 2mb", two, one, ""),
            (
                Restart,
                "--maxmemory 1mb --maxmemory 2mb",
                two,
                "--maxmemory 1mb --maxmemory 1mb",
                "maxmemory",
            ),
            (Reapply, bob, bob, a, "requirepass"),
            (Restart, a, b, "--requirepass a --user bob on", "users"),
            (Restart, "--user default on >a ~* &* +@all", a, b, "requirepass"),
            (Join, "", locked, "--maxmemory 1mb --requirepass a", ""),
            (Reapply, one, two, one, "maxmemory"),
            (Reapply, a, a, "", ""),
            (Reapply, "", locked, "", ""),
            (Reapply, a, locked, a, "requirepass"),
            (Reapply, a, locked, b, "default-user requirepass"),
        ] {
            let load = if matches!(kind, Single) { configured } else { member };
            let changes =
                load(now).changes(&kind, &load(previous).given, &[], &load(cluster).values);
            assert_eq!(names(changes), expected, "{kind:?}: `{previous}`, `{cluster}`, `{now}`");
        }
    }

    /// The node was given nothing so far, and the cluster's password is `current`.
    #[test]
    fn first_value_of_a_member_depends_on_those_of_the_others() {
        for (kind, other, now, expected) in [
            (StartKind::Initial, "", "--requirepass a", "requirepass"),
            (StartKind::Initial, "", "--requirepass=", ""),
            (StartKind::Initial, "--requirepass b", "--requirepass a", ""),
            (StartKind::Restart, "--requirepass a", "--requirepass a", ""),
            (StartKind::Restart, "--requirepass b", "--requirepass a", "requirepass"),
        ] {
            let current = member("--requirepass current").values;
            let changes =
                member(now).changes(&kind, &member("").given, &[member(other).given], &current);
            assert_eq!(names(changes), expected, "{kind:?}: `{other}`, `{now}`");
        }
    }

    /// Each case gives the flags of several starts, and the values that the last one applies.
    #[test]
    fn flag_that_returns_applies_only_after_reapply_config() {
        let (old, both) = ("--requirepass old", "--requirepass older --requirepass old");
        for (starts, expected) in [
            ([old, "", old], ""),
            ([both, "--requirepass older", both], ""),
            ([both, "--requirepass older", "--requirepass older"], ""),
            ([old, "--reapply-config", old], "requirepass"),
            ([both, old, "--requirepass older"], "requirepass"),
        ] {
            let kind = if starts[1] == "--reapply-config" {
                StartKind::Reapply
            } else {
                StartKind::Restart
            };
            let record = member(starts[1]).record_after(&kind, &member(starts[0]).given);
            let record = StartRecord::decode(&record.encode(1)).unwrap();
            let changes = member(starts[2]).changes(
                &StartKind::Restart,
                &record,
                &[],
                &member("--requirepass new").values,
            );
            assert_eq!(names(changes), expected, "{starts:?}");
        }
    }

    /// An edit that has not taken effect is not recorded, so the next startup still applies it.
    #[test]
    fn refresh_records_only_values_that_match_the_cluster() {
        let (before, files) =
            (member("--requirepass a"), member("--requirepass b --maxmemory 1mb"));
        let cluster = member("--requirepass a --maxmemory 1mb");
        assert_eq!(files.refresh(before.given, &cluster.values).hashes, cluster.given.hashes);
    }

    #[test]
    fn reset_file_does_not_bring_back_its_password() {
        // The environment can have the old password too.
        for other_source in ["", "--requirepass old"] {
            let files = |password| member(&format!("{other_source} --requirepass {password}"));
            check_reset_file(&files("old"), &files("new"));
        }
    }

    fn check_reset_file(original: &ConfiguredValues, saved: &ConfiguredValues) {
        let mut record = saved.refresh(original.given.clone(), &saved.values);
        for files in [saved, original, original, saved] {
            assert_eq!(names(files.changes(&StartKind::Restart, &record, &[], &saved.values)), "");
            record = files.record_after(&StartKind::Restart, &record);
        }
        let edited = member("--requirepass edited");
        assert_eq!(
            names(edited.changes(&StartKind::Restart, &record, &[], &saved.values)),
            "requirepass"
        );
    }

    #[test]
    fn single_node_keeps_credentials_that_were_only_saved() {
        let files = configured("--requirepass a --user ops on --maxmemory 1mb");
        let record = files.refresh(StartRecord::default(), &files.values);
        let changes = configured("").changes(&StartKind::Single, &record, &[], &files.values);
        assert_eq!(names(changes), "maxmemory");
    }

    /// The text recommends `--reapply-config` only if that would apply the value.
    #[test]
    fn difference_in_databases_names_nonempty_database() {
        let (flags, cluster) = (member("--databases 2"), member("--databases 31"));
        let text = |db| flags.differences(&flags.given, &cluster.values, Some(db)).concat();
        assert!(text(2).contains("database 2 contains keys") && !text(2).contains("reapply"));
        assert!(text(1).contains("--reapply-config"));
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

    #[test]
    fn member_refuses_a_maxmemory_that_lacks_its_unit() {
        let args =
            ["--maxmemory", "256", "--node-id", "1", "--cluster", "1=a:1"].map(str::to_owned);
        assert!(Config::load(&args, &|_| None).unwrap_err().to_string().contains("Check the unit"));
        assert!(Config::load(&args[..2], &|_| None).is_ok());
    }

    /// An empty record is distinct from a missing record.
    #[test]
    fn record_round_trips() {
        assert_eq!(StartRecord::decode(b""), None);
        for record in [configured("").given, configured("--requirepass a --maxmemory 1mb").given] {
            assert_eq!(StartRecord::decode(&record.encode(7)), Some(record));
        }
    }
}
