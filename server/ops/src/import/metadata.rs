//! The users, settings and definitions that Steadfast stores in the auxiliary fields of an RDB file.

use steadfast_core::acl::DEFAULT;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::quoting::split_args;

/// A command name and its arguments.
pub(super) type Argv = Vec<Vec<u8>>;

/// Splits the text of a setting into its name and its value.
pub(super) fn split_setting(text: &[u8]) -> Option<(String, String)> {
    let (name, value) = str::from_utf8(text).ok()?.split_once(' ')?;
    Some((name.to_owned(), value.to_owned()))
}

/// The command that defines an index or an alias, or a queue rule or a feed in the given database.
pub(super) enum Definition {
    Index(Argv),
    IndexAlias(Argv),
    QueueRule(u64, Argv),
    Feed(u64, Argv),
}

impl Definition {
    /// Returns `None` for any other command, which a file must not be able to run.
    pub(super) fn parse(line: &[u8]) -> Option<Self> {
        let mut args = split_args(line).filter(|args| args.len() > 3)?;
        let db = u64::try_from(parse_int(&args.remove(0))?).ok()?;
        match (&*args[0], &*args[1]) {
            (b"FT.CREATE", _) => Some(Self::Index(args)),
            (b"FT.ALIASADD", _) => Some(Self::IndexAlias(args)),
            (b"QUEUE", b"SET") => Some(Self::QueueRule(db, args)),
            (b"FEED", b"SET") => Some(Self::Feed(db, args)),
            _ => None,
        }
    }
}

/// The ACL users of a backup. They are defined after all keys have been restored, because the
/// restoring user could lose its permissions.
#[derive(Debug, Default)]
pub struct BackupUsers {
    /// The ACL user that runs the restore.
    restoring_user: Vec<u8>,
    /// Whether the `default` user keeps its current passwords on the target.
    keeps_passwords: bool,
    users: Vec<Argv>,
}

impl BackupUsers {
    /// Creates an empty list. `restoring_user` is the ACL user that runs the restore, or empty for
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

    /// Stores a user from a line of the form `user NAME rules`.
    pub(super) fn add(&mut self, line: &[u8]) {
        self.users.push(line.split(|byte| *byte == b' ').skip(1).map(<[u8]>::to_vec).collect());
    }

    /// Returns the commands that define the restoring user, and those that define all others.
    pub(super) fn into_commands(self) -> (Vec<Argv>, Vec<Argv>) {
        let define = |mut args: Argv| -> Argv {
            let name = if args.is_empty() { Vec::new() } else { args.remove(0) };
            let mut resets: &[&str] = &["reset"];
            if name == DEFAULT && self.keeps_passwords {
                resets = &["resetkeys", "resetchannels", "-@all", "clearselectors"];
                args.retain(|rule| rule != b"nopass" && !rule.starts_with(b"#"));
            }
            let head = [b"ACL".to_vec(), b"SETUSER".to_vec(), name];
            head.into_iter().chain(resets.iter().map(|rule| Vec::from(*rule))).chain(args).collect()
        };
        self.users.into_iter().map(define).partition(|command| command[2] == self.restoring_user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restoring_user_is_defined_separately() {
        for (restoring_user, expected) in
            [("", "default reset on nopass"), ("bob", "bob reset on (+get ~b)")]
        {
            let mut users = BackupUsers::new(restoring_user);
            for user in ["default on nopass", "ann off", "bob on (+get ~b)"] {
                users.add(format!("user {user}").as_bytes());
            }
            let (own, others) = users.into_commands();
            assert_eq!(own.concat().join(&b' '), format!("ACL SETUSER {expected}").as_bytes());
            assert_eq!(others.len(), 2);
        }
    }

    #[test]
    fn file_can_run_only_definitions() {
        assert!(matches!(
            Definition::parse(b"3 \"QUEUE\" \"SET\" \"q\""),
            Some(Definition::QueueRule(3, _))
        ));
        for line in ["0 CONFIG SET dir /", "0 FEED DEL f", "-1 QUEUE SET q", "0 FT.CREATE", ""] {
            assert!(Definition::parse(line.as_bytes()).is_none(), "{line}");
        }
    }
}
