//! Reads and writes ACL users: the `user` lines of redis.conf, and the ACL file. Error messages
//! match Redis's and never include a password.

use std::io;
use std::path::{Path, PathBuf};

use steadfast_core::acl::{AclPart, DEFAULT, KEEP_PASSWORDS, RuleError, Users, hash_password};
use steadfast_core::commands::TABLE;

use super::Config;
use super::error::{AclFileError, ConfigError, ValidationError, ValueError};
use super::file::replace;
use super::input_files;
use super::secret::Secret;
use super::start_values::DefaultDefinition;

/// A `user` line: the name and its rules.
pub type UserLine = (String, Vec<String>);

/// The value that CONFIG GET reports when this node knows only the hash of the password. CONFIG SET
/// ignores this value, so that a tool can write back what it has read.
pub(crate) const UNKNOWN_PASSWORD: &str = "(redacted)";

impl Config {
    /// Returns the path of the ACL file, if there is one. As in Redis, a relative path is resolved
    /// against the data directory.
    pub(crate) fn acl_path(&self) -> Option<PathBuf> {
        (!self.aclfile.is_empty()).then(|| Path::new(&self.dir).join(&self.aclfile))
    }

    /// Reads the users from the ACL file or the `user` lines. If `default` ends up without a
    /// password, `requirepass` becomes its password.
    ///
    /// # Errors
    /// The users cannot be read, are invalid or too large, or are defined in both places.
    pub(super) fn read_users(&mut self) -> Result<(), ConfigError> {
        let (users, defines_default) = if let Some(path) = self.acl_path() {
            if !self.user_lines.is_empty() {
                return Err(ValidationError::UsersAndAclFile.into());
            }
            read(&path, self.all_channels_by_default)?
        } else {
            let mut users = Users::default();
            for (name, rules) in &self.user_lines {
                let rules: Vec<&[u8]> = rules.iter().map(String::as_bytes).collect();
                let rules = join_selectors(&rules)
                    .map_err(|_| ConfigError::UnclosedSelector(redact_name(name.as_bytes())))?;
                let defined =
                    users.define(name.as_bytes(), &rules, self.all_channels_by_default, &TABLE);
                defined.map_err(|(at, error)| {
                    let rule = redact_rule(rules.get(at).map_or(&[], Vec::as_slice));
                    let user = redact_name(name.as_bytes());
                    ConfigError::UserRule { user, rule, reason: error.text() }
                })?;
            }
            (users, self.user_lines.iter().any(|(name, _)| name.as_bytes() == DEFAULT))
        };
        if users.encoded_bytes() > steadfast_core::acl::BYTES_MAX {
            return Err(ConfigError::UsersTooLarge);
        }
        // Unlike `requirepass ""`, the rule `>$UNSET` lets anyone log in.
        let has_empty_password =
            users.iter().find(|(_, user)| user.has_password(&hash_password(b"")));
        if let Some((name, _)) = has_empty_password.filter(|_| !self.members.is_empty()) {
            return Err(ConfigError::EmptyPassword(redact_name(name)));
        }
        self.sources.add_passwords(&users);
        self.sources.default_user =
            match (defines_default, users.default_user().needs_no_password()) {
                (false, _) => DefaultDefinition::Missing,
                (true, true) => DefaultDefinition::WithoutPasswords,
                (true, false) => DefaultDefinition::WithPasswords,
            };
        let password = self.sources.password.clone().unwrap_or_default();
        // An operator who is locked out must be able to log in, regardless of how the files define
        // `default`.
        let is_forced =
            self.reapply_config && self.sources.is_password_flag && !password.is_empty();
        self.users = if is_forced {
            with_password(users, &password)
        } else {
            with_requirepass(users, &password)
        };
        Ok(())
    }

    /// Whether this node was started with a `requirepass` that the definition of `default`
    /// overrides.
    pub(crate) fn is_requirepass_overridden(&self) -> bool {
        !self.requirepass.is_empty()
            && self.known_password(&self.users) != Some(self.requirepass.reveal())
    }

    /// Returns the value of `requirepass` for `users`, or `None` if this node knows only the hashes
    /// of the default user's passwords.
    pub(crate) fn known_password(&self, users: &Users) -> Option<&str> {
        let (default, configured) = (users.default_user(), self.requirepass.reveal());
        if default.has_password(&hash_password(configured.as_bytes())) {
            return Some(configured);
        }
        default.passwords().next().is_none().then_some("")
    }

    /// Returns the arguments of the replicated `ACL LOAD` command for users read from a file. As at
    /// startup, `requirepass` still applies if the file gives `default` no password.
    pub(crate) fn load_arguments(&self, users: Users) -> Vec<Vec<u8>> {
        // Usually the cluster keeps its current passwords, because `requirepass` may have been set
        // or revoked through another node. This node's `requirepass` replaces only the passwords
        // that came from the file.
        let keeps_passwords = users.default_user().needs_no_password()
            && (!self.requirepass.is_empty() || !self.members.is_empty())
            && self.sources.default_user != DefaultDefinition::WithPasswords;
        let mut bytes = Vec::new();
        with_requirepass(users, &self.requirepass).write(&mut bytes);
        std::iter::once(bytes).chain(keeps_passwords.then(|| KEEP_PASSWORDS.to_vec())).collect()
    }
}

/// Sets the password of `default`, unless the user already requires a password.
fn with_requirepass(users: Users, password: &Secret) -> Users {
    if !users.default_user().needs_no_password() {
        return users;
    }
    with_password(users, password)
}

fn with_password(users: Users, password: &Secret) -> Users {
    users.with(AclPart::DefaultPasswords, &Users::from_password(password.reveal().as_bytes()))
}

/// Parses the arguments of a `user` line. `before` holds the previous lines.
///
/// # Errors
/// The user name is missing, invalid or a duplicate.
pub(super) fn user_line(before: &[UserLine], args: &[String]) -> Result<UserLine, ValueError> {
    let (name, rules) = args.split_first().ok_or(ValueError::ArgumentCount)?;
    if before.iter().any(|(known, _)| known == name) {
        return Err(ValueError::DuplicateUser(redact_name(name.as_bytes())));
    }
    if !Users::is_valid_name(name.as_bytes()) {
        return Err(ValueError::Invalid("Spaces not allowed in ACL usernames"));
    }
    Ok((name.clone(), rules.to_vec()))
}

/// Returns a rule in a form that is safe to show in an error message. Only command rules are shown,
/// because any other argument could be part of a password that is missing its `>` prefix.
fn redact_rule(rule: &[u8]) -> String {
    let is_in_command = |byte: &u8| byte.is_ascii_alphanumeric() || b"@|._-".contains(byte);
    match rule {
        [b'+' | b'-', name @ ..] if name.iter().all(is_in_command) => {
            String::from_utf8_lossy(rule).into_owned()
        }
        _ => "(hidden)".to_owned(),
    }
}

/// Returns the part of a user name that is safe to show. If a space or the name itself is missing,
/// the rest is a rule, and may be a password.
fn redact_name(name: &[u8]) -> String {
    let end = name.iter().position(|byte| *byte <= b' ' || b"<>#!".contains(byte));
    let shown = String::from_utf8_lossy(&name[..end.unwrap_or(name.len())]);
    if end.is_some() { format!("{shown}(hidden)") } else { shown.into_owned() }
}

/// Joins each selector that spans several arguments into one rule.
///
/// # Errors
/// Returns the index of the argument at which an unclosed selector begins.
pub(crate) fn join_selectors(args: &[&[u8]]) -> Result<Vec<Vec<u8>>, usize> {
    let (mut rules, mut at) = (Vec::new(), 0);
    while at < args.len() {
        let count = if args[at].starts_with(b"(") {
            args[at..].iter().position(|arg| arg.ends_with(b")")).ok_or(at)? + 1
        } else {
            1
        };
        // Valkey 9.1 writes this rule for every user. Here, all users may use all databases.
        let parts = args[at..at + count].iter().filter(|it| !it.eq_ignore_ascii_case(b"alldbs"));
        let parts: Vec<&[u8]> = parts.copied().collect();
        rules.extend((!parts.is_empty()).then(|| parts.join(&b' ')));
        at += count;
    }
    Ok(rules)
}

/// Reads an ACL file. Returns its users, and whether it defines `default`.
///
/// # Errors
/// The file cannot be read or has invalid lines. The error lists all of them.
pub(crate) fn read(path: &Path, all_channels: bool) -> Result<(Users, bool), AclFileError> {
    let display_path = path.display();
    let text = input_files::read(path).map_err(|source| {
        let path = input_files::redact_path(&path.to_string_lossy()).into();
        AclFileError::Unreadable { path, source }
    })?;
    let (mut users, mut errors, mut seen) = (Users::default(), Vec::new(), Vec::new());
    for (number, line) in text.split(|byte| *byte == b'\n').enumerate() {
        let at = format!("{display_path}:{}", number + 1);
        let args: Vec<&[u8]> =
            line.split(u8::is_ascii_whitespace).filter(|arg| !arg.is_empty()).collect();
        let (name, rules) = match args.as_slice() {
            [[b'#', ..], ..] if line.trim_ascii().contains(&b'\r') => {
                errors.push(format!("{at}: {}. ", super::file::LONE_CARRIAGE_RETURN));
                continue;
            }
            [] | [[b'#', ..], ..] => continue,
            [_, _, rules @ ..] if rules.contains(&&b"#"[..]) => {
                errors.push(format!("{at}: a comment needs a line of its own. "));
                continue;
            }
            [keyword, name, rules @ ..] if keyword.eq_ignore_ascii_case(b"user") => (*name, rules),
            [[0xEF, 0xBB, 0xBF, ..], ..] => {
                errors.push(format!("{at} has a byte-order mark, as after joining two files. "));
                continue;
            }
            _ => {
                errors.push(format!(
                    "{at} should start with user keyword followed by the username. "
                ));
                continue;
            }
        };
        let shown_name = redact_name(name);
        if !Users::is_valid_name(name) {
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
        let Ok(rules) = join_selectors(rules) else {
            errors.push(format!("{at}: Unmatched parenthesis in selector definition."));
            continue;
        };
        match users.define(name, &rules, all_channels, &TABLE) {
            Ok(()) => {}
            Err((rule, error @ RuleError::Unknown)) => {
                let rule = redact_rule(rules.get(rule).map_or(&[], Vec::as_slice));
                errors.push(format!(
                    "{at}: Error in applying operation '{rule}': {}. ",
                    error.text()
                ));
            }
            Err((_, error)) => errors.push(format!("{at}: {}. ", error.text())),
        }
    }
    if errors.is_empty() {
        return Ok((users, seen.contains(&DEFAULT)));
    }
    Err(AclFileError::Lines(errors))
}

/// Replaces an ACL file atomically.
///
/// # Errors
/// An I/O error occurred. The file is never left partially written.
pub(crate) fn write(path: &Path, lines: &[Vec<u8>]) -> io::Result<()> {
    let new = path.with_extension(format!("tmp-{}", std::process::id()));
    replace(path, &new, lines.iter().flat_map(|line| [line.as_slice(), b"\n"]))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn file(text: &str, check: impl FnOnce(&Path, Result<Users, AclFileError>)) {
        let name = format!("steadfast-acl-{}-{:p}", std::process::id(), text);
        let path = std::env::temp_dir().join(name);
        fs::write(&path, text).expect("the file is written");
        check(&path, read(&path, false).map(|(users, _)| users));
        fs::remove_file(&path).expect("the file is removed");
    }

    /// Also covers selectors that span several arguments.
    #[test]
    fn acl_file_round_trips() {
        let text = "\n  user bob on >p ~a* (+get ~b) ( +set\t%W~c ) \r\nuser default off\n";
        file(text, |path, users| {
            let users = users.expect("the file is valid");
            assert_eq!(users.get(b"bob").map(|bob| bob.permissions().len()), Some(3));
            let lines: Vec<_> = users
                .iter()
                .map(|(name, user)| crate::redis_format::acl_line(name, &user.rules()))
                .collect();
            write(path, &lines).expect("the file is written");
            assert_eq!(
                read(path, true).expect("the file is valid"),
                (users, true),
                "saved users do not depend on acl-pubsub-default"
            );
        });
    }

    #[test]
    fn errors_name_the_line_but_no_password() {
        let text =
            "user a +nope\nuser b >secret <other\nusers c\nuser b on\nuser d (+get\nuser e on";
        file(text, |path, users| {
            let (error, path) =
                (users.expect_err("the file is invalid").to_string(), path.display());
            for expected in [
                format!("{path}:1: Error in applying operation '+nope': Unknown command or category name in ACL. "),
                format!("{path}:2: The password you are trying to remove from the user does not exist. "),
                format!("{path}:3 should start with user keyword followed by the username. "),
                "WARNING: Duplicate user 'b' found on line 4. ".to_owned(),
                format!("{path}:5: Unmatched parenthesis in selector definition."),
                "WARNING: ACL errors detected, no change to the previously active ACL rules was performed".to_owned(),
            ] {
                assert!(error.contains(&expected), "{expected}: {error}");
            }
            assert!(!error.contains("secret") && !error.contains("other"));
        });
        let missing = read(Path::new("/nowhere/users.acl"), false);
        let error =
            "Error loading ACLs, opening file '/nowhere/users.acl': No such file or directory";
        assert_eq!(missing.expect_err("the file does not exist").to_string(), error);
    }
}
