//! ACL users as files have them: `user` lines of redis.conf, and the ACL file, which holds nothing else. Errors are Redis's, and name no
//! password.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use steadfast_core::acl::{DEFAULT, KEEP_PASSWORDS, Part, RuleError, Users, hash_of_password};
use steadfast_core::commands::TABLE;

use super::Config;
use super::error::{AclFileError, ConfigError, ValidationError, ValueError};
use super::secret::Secret;
use super::start_values::DefaultDefinition;
use crate::private_files::create_replacement;

/// A `user` line: the name, and the rules behind it.
pub type UserLine = (String, Vec<String>);

/// What CONFIG GET shows for a password that this node knows only as a hash. CONFIG SET ignores this value, so that a tool can write back
/// what it has read.
pub(crate) const UNKNOWN_PASSWORD: &str = "(redacted)";

impl Config {
    /// Where the ACL file is, if there is one: beside the data, unless its path says otherwise, as in Redis.
    pub(crate) fn acl_path(&self) -> Option<PathBuf> {
        (!self.aclfile.is_empty()).then(|| Path::new(&self.dir).join(&self.aclfile))
    }

    /// Reads the users from the ACL file or the `user` lines. If they leave `default` without a password, it gets `requirepass`.
    ///
    /// # Errors
    /// Why there are none to go by.
    pub(super) fn read_users(&mut self) -> Result<(), ConfigError> {
        let (users, defines_default) = if let Some(path) = self.acl_path() {
            if !self.user_lines.is_empty() {
                return Err(ValidationError::UsersAndAclFile.into());
            }
            read(&path, self.hears_all_by_default)?
        } else {
            let mut users = Users::default();
            for (name, rules) in &self.user_lines {
                let rules: Vec<&[u8]> = rules.iter().map(String::as_bytes).collect();
                let rules =
                    joined(&rules).map_err(|_| ConfigError::UnclosedSelector(name.clone()))?;
                let defined =
                    users.define(name.as_bytes(), &rules, self.hears_all_by_default, &TABLE);
                defined.map_err(|(at, why)| {
                    let rule = told(rules.get(at).map_or(&[], Vec::as_slice));
                    ConfigError::UserRule { user: name.clone(), rule, reason: why.text() }
                })?;
            }
            (users, self.user_lines.iter().any(|(name, _)| name.as_bytes() == DEFAULT))
        };
        if !users.fit() {
            return Err(ConfigError::UsersTooLarge);
        }
        self.sources.default_user =
            match (defines_default, users.default_user().needs_no_password()) {
                (false, _) => DefaultDefinition::Missing,
                (true, true) => DefaultDefinition::WithoutPasswords,
                (true, false) => DefaultDefinition::WithPasswords,
            };
        let password = self.sources.password.clone().unwrap_or_default();
        // An operator who is locked out must get back in, whatever the files say about `default`.
        let is_forced =
            self.reapply_config && self.sources.is_password_flag && !password.is_empty();
        self.users = if is_forced {
            with_password(users, &password)
        } else {
            with_requirepass(users, &password)
        };
        Ok(())
    }

    /// Whether this node was started with a `requirepass` that the definition of `default` overrides.
    pub(crate) fn is_requirepass_overridden(&self) -> bool {
        !self.requirepass.is_empty()
            && self.known_password(&self.users) != Some(self.requirepass.reveal())
    }

    /// The value of `requirepass` for these users. Returns `None` if `default` has passwords of which this node knows only the hashes.
    pub(crate) fn known_password(&self, users: &Users) -> Option<&str> {
        let (default, own) = (users.default_user(), self.requirepass.reveal());
        if default.has_password(&hash_of_password(own.as_bytes())) {
            return Some(own);
        }
        default.passwords().next().is_none().then_some("")
    }

    /// The arguments of `ACL LOAD` in the log, for the users of a file. As at a start, a file does not cancel `requirepass`.
    pub(crate) fn load_arguments(&self, users: Users) -> Vec<Vec<u8>> {
        // This node's `requirepass` may have been revoked at another node. So it only replaces passwords that came from the file.
        // In a cluster, `requirepass` may also have been set at another node.
        let keeps_passwords = users.default_user().needs_no_password()
            && (!self.requirepass.is_empty() || !self.members.is_empty())
            && self.sources.default_user != DefaultDefinition::WithPasswords;
        let mut bytes = Vec::new();
        with_requirepass(users, &self.requirepass).write(&mut bytes);
        std::iter::once(bytes).chain(keeps_passwords.then(|| KEEP_PASSWORDS.to_vec())).collect()
    }
}

/// Gives `default` the password, unless its definition decides which passwords it has.
fn with_requirepass(users: Users, password: &Secret) -> Users {
    if !users.default_user().needs_no_password() {
        return users;
    }
    with_password(users, password)
}

fn with_password(users: Users, password: &Secret) -> Users {
    users.with(Part::DefaultPasswords, &Users::of_password(password.reveal().as_bytes()))
}

/// A `user` line, with its name taken off.
///
/// # Errors
/// It can't be one.
pub(super) fn user_line(before: &[UserLine], words: &[String]) -> Result<UserLine, ValueError> {
    let (name, rules) = words.split_first().ok_or(ValueError::ArgumentCount)?;
    if before.iter().any(|(known, _)| known == name) {
        return Err(ValueError::DuplicateUser(name.clone()));
    }
    if !Users::is_name(name.as_bytes()) {
        return Err(ValueError::Invalid("Spaces not allowed in ACL usernames"));
    }
    Ok((name.clone(), rules.to_vec()))
}

/// A rule as an error may quote it. Any word but a rule for commands may be a password that lacks its `>`, or a part of one.
fn told(rule: &[u8]) -> String {
    match rule {
        [b'+' | b'-', ..] => String::from_utf8_lossy(rule).into_owned(),
        _ => "(hidden)".to_owned(),
    }
}

/// Joins selectors that stand in several words; each is one rule then.
///
/// # Errors
/// The number of the word with which one begins that does not end.
pub(crate) fn joined(words: &[&[u8]]) -> Result<Vec<Vec<u8>>, usize> {
    let mut rules: Vec<Vec<u8>> = Vec::new();
    let mut open: Option<(usize, Vec<u8>)> = None;
    for (at, word) in words.iter().enumerate() {
        let ends = word.last() == Some(&b')');
        open = match open.take() {
            Some((from, mut selector)) => {
                selector.push(b' ');
                selector.extend_from_slice(word);
                if ends {
                    rules.push(selector);
                    None
                } else {
                    Some((from, selector))
                }
            }
            None if word.first() == Some(&b'(') && !ends => Some((at, word.to_vec())),
            None => {
                rules.push(word.to_vec());
                None
            }
        };
    }
    open.map_or(Ok(rules), |(from, _)| Err(from))
}

/// Reads the users of an ACL file, and whether it defines `default`.
///
/// # Errors
/// All that is wrong with it, in one line.
pub(crate) fn read(path: &Path, all_channels: bool) -> Result<(Users, bool), AclFileError> {
    let shown = path.display();
    let text =
        fs::read(path).map_err(|source| AclFileError::Unreadable { path: path.into(), source })?;
    let (mut users, mut errors, mut seen) = (Users::default(), Vec::new(), Vec::new());
    for (number, line) in text.split(|byte| *byte == b'\n').enumerate() {
        let at = format!("{shown}:{}", number + 1);
        let words: Vec<&[u8]> =
            line.trim_ascii().split(|byte| *byte == b' ').filter(|word| !word.is_empty()).collect();
        let (name, rules) = match words.as_slice() {
            [] => continue,
            [b"user", name, rules @ ..] => (*name, rules),
            _ => {
                errors.push(format!(
                    "{at} should start with user keyword followed by the username. "
                ));
                continue;
            }
        };
        let shown_name = String::from_utf8_lossy(name);
        if !Users::is_name(name) {
            errors.push(format!("'{at}: username '{shown_name}' contains invalid characters. "));
            continue;
        }
        if seen.contains(&name) {
            errors.push(format!(
                "WARNING: Duplicate user '{shown_name}' found on line {}. ",
                number + 1
            ));
            continue;
        }
        seen.push(name);
        match joined(rules) {
            Err(_) => {
                errors.push(format!("{at}: Unmatched parenthesis in selector definition."));
            }
            Ok(rules) => {
                if let Err((rule, why)) = users.define(name, &rules, all_channels, &TABLE) {
                    errors.push(match why {
                        RuleError::Unknown => {
                            let rule = told(rules.get(rule).map_or(&[], Vec::as_slice));
                            format!("{at}: Error in applying operation '{rule}': {}. ", why.text())
                        }
                        _ => format!("{at}: {}. ", why.text()),
                    });
                }
            }
        }
    }
    if errors.is_empty() {
        return Ok((users, seen.contains(&DEFAULT)));
    }
    Err(AclFileError::Lines(errors))
}

/// Writes an ACL file: whole, or not at all.
///
/// # Errors
/// The system's; the file is then what it was.
pub(crate) fn write(path: &Path, lines: &[Vec<u8>]) -> io::Result<()> {
    let new = path.with_extension(format!("tmp-{}", std::process::id()));
    let write = || {
        let mut file = create_replacement(&new, path)?;
        for line in lines {
            file.write_all(line)?;
            file.write_all(b"\n")?;
        }
        file.sync_all()?;
        fs::rename(&new, path)?;
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
        File::open(folder.unwrap_or_else(|| Path::new(".")))?.sync_all()
    };
    write().inspect_err(|_| drop(fs::remove_file(&new)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str, check: impl FnOnce(&Path, Result<Users, AclFileError>)) {
        let name = format!("steadfast-acl-{}-{:p}", std::process::id(), text);
        let path = std::env::temp_dir().join(name);
        fs::write(&path, text).expect("there is room");
        check(&path, read(&path, false).map(|(users, _)| users));
        fs::remove_file(&path).expect("it is there");
    }

    /// What is written is read as it was, and selectors may stand in several words.
    #[test]
    fn files_keep_users() {
        let text = "\n  user bob on >p ~a* (+get ~b) ( +set\t%W~c ) \r\nuser default off\n";
        file(text, |path, users| {
            let users = users.expect("it is sound");
            assert_eq!(users.get(b"bob").map(|bob| bob.permissions().len()), Some(3));
            let lines: Vec<_> = users
                .iter()
                .map(|(name, user)| crate::redis_format::acl_line(name, &user.rules()))
                .collect();
            write(path, &lines).expect("there is room");
            assert_eq!(
                read(path, true).expect("it is sound"),
                (users, true),
                "what is said again is no default's business"
            );
        });
    }

    /// Every mistake is named with its line, and no password is.
    #[test]
    fn mistakes_are_named() {
        let text =
            "user a +nope\nuser b >secret <other\nusers c\nuser b on\nuser d (+get\nuser e on";
        file(text, |path, users| {
            let (why, path) = (users.expect_err("it is wrong").to_string(), path.display());
            for said in [
                format!("{path}:1: Error in applying operation '+nope': Unknown command or category name in ACL. "),
                format!("{path}:2: The password you are trying to remove from the user does not exist. "),
                format!("{path}:3 should start with user keyword followed by the username. "),
                "WARNING: Duplicate user 'b' found on line 4. ".to_owned(),
                format!("{path}:5: Unmatched parenthesis in selector definition."),
                "WARNING: ACL errors detected, no change to the previously active ACL rules was performed".to_owned(),
            ] {
                assert!(why.contains(&said), "{said}: {why}");
            }
            assert!(!why.contains("secret") && !why.contains("other"));
        });
        let missing = read(Path::new("/nowhere/users.acl"), false);
        let why =
            "Error loading ACLs, opening file '/nowhere/users.acl': No such file or directory";
        assert_eq!(missing.expect_err("it is missing").to_string(), why);
    }
}
