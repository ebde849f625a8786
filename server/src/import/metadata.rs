//! The replicated settings, users, queue rules and feeds in a backup. They are applied after all keys
//! have been restored. If they were applied earlier, a memory limit could evict or reject keys, a
//! feed would record the restore, and the restoring user could lose write permission.

use steadfast_core::acl::DEFAULT;
use steadfast_core::base::quoting::split_args;

/// A command name and its arguments.
type Argv = Vec<Vec<u8>>;

/// The setting for the memory limit, which is disabled until all keys are restored.
const MAXMEMORY: &[u8] = b"maxmemory";

/// The replicated settings and the ACL users of a backup.
#[derive(Debug, Default)]
pub struct BackupMetadata {
    /// The ACL user that runs the restore.
    restoring_user: Vec<u8>,
    /// Whether the `default` user keeps its current passwords on the target.
    keeps_passwords: bool,
    settings: Vec<(Vec<u8>, Vec<u8>)>,
    users: Vec<Argv>,
    /// The commands that define queue rules and feeds, each preceded by a SELECT.
    definitions: Vec<Argv>,
}

impl BackupMetadata {
    /// Creates empty metadata. `restoring_user` is the ACL user that runs the restore, or empty for
    /// `default`.
    pub fn new(restoring_user: &str) -> Self {
        let user = if restoring_user.is_empty() { DEFAULT } else { restoring_user.as_bytes() };
        Self { restoring_user: user.to_owned(), ..Self::default() }
    }

    /// Sets whether the `default` user keeps its current passwords on the target. This is useful
    /// because the backup may contain revoked passwords, or none at all.
    #[must_use]
    pub fn keeping_passwords(self, keeps_passwords: bool) -> Self {
        Self { keeps_passwords, ..self }
    }

    /// Stores a setting to apply at the end. Returns a command that must run before the keys
    /// arrive, if there is one.
    pub(super) fn add_setting(&mut self, name: &[u8], value: &[u8]) -> Option<[&'static [u8]; 4]> {
        self.settings.push((name.to_vec(), value.to_vec()));
        (name == MAXMEMORY).then_some([b"CONFIG", b"SET", MAXMEMORY, b"0"])
    }

    /// Stores a user from a line of the form `user NAME rules`.
    pub(super) fn add_user(&mut self, line: &[u8]) {
        self.users.push(line.split(|byte| *byte == b' ').skip(1).map(<[u8]>::to_vec).collect());
    }

    /// Stores the definition of a queue rule or a feed. Returns false if the line holds any other
    /// command, which a backup must not be able to run.
    pub(super) fn add_definition(&mut self, line: &[u8]) -> bool {
        let args = split_args(line).unwrap_or_default();
        let [db, command @ ..] = &args[..] else { return false };
        let is_known = matches!(command, [name, sub, ..] if (name == b"QUEUE" || name == b"FEED") && sub == b"SET");
        if is_known {
            self.definitions.extend([vec![b"SELECT".to_vec(), db.clone()], command.to_vec()]);
        }
        is_known
    }

    /// Returns the commands that apply the metadata. The memory limit comes after the
    /// eviction settings, and the restoring user comes last.
    pub(super) fn into_commands(mut self) -> Vec<Argv> {
        self.settings.sort_by_key(|(name, _)| name == MAXMEMORY);
        self.users.sort_by_key(|args| args.first() == Some(&self.restoring_user));
        let set = |(name, value)| vec![b"CONFIG".to_vec(), b"SET".to_vec(), name, value];
        let define = |mut args: Argv| {
            let name = if args.is_empty() { Vec::new() } else { args.remove(0) };
            let mut resets: &[&str] = &["reset"];
            if name == DEFAULT && self.keeps_passwords {
                resets = &["resetkeys", "resetchannels", "-@all", "clearselectors"];
                args.retain(|rule| rule != b"nopass" && !rule.starts_with(b"#"));
            }
            let head = [b"ACL".to_vec(), b"SETUSER".to_vec(), name];
            head.into_iter().chain(resets.iter().map(|rule| Vec::from(*rule))).chain(args).collect()
        };
        let commands = self.definitions.into_iter().chain(self.settings.into_iter().map(set));
        commands.chain(self.users.into_iter().map(define)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The memory limit and the restoring user's new rules are applied late, because they could
    /// cause subsequent commands to be rejected.
    #[test]
    fn maxmemory_and_restoring_user_are_applied_last() {
        for (restoring_user, last) in [("", "default on nopass"), ("bob", "bob on (+get ~b)")] {
            let mut metadata = BackupMetadata::new(restoring_user);
            for text in ["maxmemory 5", "maxmemory-policy allkeys-lru", "notify-keyspace-events "] {
                let (name, value) = text.split_once(' ').expect("the setting has a value");
                let command = metadata.add_setting(name.as_bytes(), value.as_bytes());
                assert_eq!(command.is_some(), text == "maxmemory 5");
            }
            let mut users = vec!["default on nopass", "ann off", "bob on (+get ~b)"];
            users.iter().for_each(|user| metadata.add_user(format!("user {user}").as_bytes()));
            users.retain(|user| *user != last);
            users.push(last);
            let lines = metadata.into_commands().into_iter().map(|args| args.join(&b' '));
            let lines: Vec<_> =
                lines.map(|line| String::from_utf8_lossy(&line).into_owned()).collect();
            let mut expected = vec![
                "CONFIG SET maxmemory-policy allkeys-lru".to_owned(),
                "CONFIG SET notify-keyspace-events ".to_owned(),
                "CONFIG SET maxmemory 5".to_owned(),
            ];
            let define = |user: &str| format!("ACL SETUSER {}", user.replacen(' ', " reset ", 1));
            expected.extend(users.into_iter().map(define));
            assert_eq!(lines, expected);
        }
    }
}
