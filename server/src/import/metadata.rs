//! What a backup holds beside keys: the settings that all nodes share, and the users. They come in behind all keys: a limit of memory would
//! have keys evicted, or refused, on their way; and whoever writes them may lose the right to write.

use steadfast_core::acl::DEFAULT;

/// The words of a command.
type Words = Vec<Vec<u8>>;

/// The limit of memory. There is none until everything has come.
const LIMIT: &[u8] = b"maxmemory";

/// The replicated settings and the ACL users of a backup.
#[derive(Debug, Default)]
pub struct Shared {
    /// Who writes; empty for `default`.
    own_user: Vec<u8>,
    /// Whether `default` keeps the passwords that it has on the target.
    keeps_passwords: bool,
    settings: Vec<(Vec<u8>, Vec<u8>)>,
    users: Vec<Words>,
}

impl Shared {
    /// Starts empty. `own_user` is the ACL user that runs the restore.
    pub fn new(own_user: &str) -> Self {
        let own_user = if own_user.is_empty() { DEFAULT } else { own_user.as_bytes() };
        Self { own_user: own_user.to_owned(), ..Self::default() }
    }

    /// Leaves the passwords of `default` on the target as they are. Those of a backup may have been revoked since, or it may have none.
    #[must_use]
    pub fn keeping_passwords(self, keeps_passwords: bool) -> Self {
        Self { keeps_passwords, ..self }
    }

    /// Keeps a setting for the end. Returns a command that must run before the keys arrive, if there is one.
    pub(super) fn take_setting(&mut self, name: &[u8], value: &[u8]) -> Option<[&'static [u8]; 4]> {
        self.settings.push((name.to_vec(), value.to_vec()));
        (name == LIMIT).then_some([b"CONFIG", b"SET", LIMIT, b"0"])
    }

    /// Takes `user NAME rules`.
    pub(super) fn take_user(&mut self, line: &[u8]) {
        self.users.push(line.split(|byte| *byte == b' ').skip(1).map(<[u8]>::to_vec).collect());
    }

    /// The commands that bring all of it about, in this order: the limit behind what says how it is kept, and whoever writes last of all.
    pub(super) fn into_commands(mut self) -> Vec<Words> {
        self.settings.sort_by_key(|(name, _)| name == LIMIT);
        self.users.sort_by_key(|words| words.first() == Some(&self.own_user));
        let set = |(name, value)| vec![b"CONFIG".to_vec(), b"SET".to_vec(), name, value];
        let define = |mut words: Words| {
            let name = if words.is_empty() { Vec::new() } else { words.remove(0) };
            let mut resets: &[&str] = &["reset"];
            if name == DEFAULT && self.keeps_passwords {
                resets = &["resetkeys", "resetchannels", "-@all", "clearselectors"];
                words.retain(|rule| rule != b"nopass" && !rule.starts_with(b"#"));
            }
            let head = [b"ACL".to_vec(), b"SETUSER".to_vec(), name];
            head.into_iter()
                .chain(resets.iter().map(|rule| Vec::from(*rule)))
                .chain(words)
                .collect()
        };
        self.settings.into_iter().map(set).chain(self.users.into_iter().map(define)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What could keep the rest from coming in comes last: the limit of memory, and the user that writes, whoever that is.
    #[test]
    fn the_order_locks_nobody_out() {
        for (own, last) in [("", "default on nopass"), ("bob", "bob on (+get ~b)")] {
            let mut shared = Shared::new(own);
            for text in ["maxmemory 5", "maxmemory-policy allkeys-lru", "notify-keyspace-events "] {
                let (name, value) = text.split_once(' ').expect("it has a value");
                let said = shared.take_setting(name.as_bytes(), value.as_bytes());
                assert_eq!(said.is_some(), text == "maxmemory 5");
            }
            let mut users = vec!["default on nopass", "ann off", "bob on (+get ~b)"];
            users.iter().for_each(|user| shared.take_user(format!("user {user}").as_bytes()));
            users.retain(|user| *user != last);
            users.push(last);
            let lines = shared.into_commands().into_iter().map(|words| words.join(&b' '));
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
