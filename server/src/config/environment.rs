//! The flags and the password that environment variables provide, including the variables of the
//! Redis Stack, Valkey and Bitnami images.

use std::io;

use super::error::ConfigError;
use super::file::{self, ConfigLine};
use super::input_files;
use super::secret::Secret;

/// Returns the value of an environment variable.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The variable with flags that the config file overrides. The container image sets its defaults there.
pub(super) const SETTINGS_VARIABLE: &str = "STEADFAST_SETTINGS";
/// The variables with flags that override the config file.
const FLAG_VARIABLES: [&str; 2] = ["REDIS_ARGS", "VALKEY_EXTRA_FLAGS"];
const PASSWORD_VARIABLES: [&str; 2] = ["REDIS_PASSWORD", "VALKEY_PASSWORD"];
const PASSWORD_FILE_VARIABLES: [&str; 2] = ["REDIS_PASSWORD_FILE", "VALKEY_PASSWORD_FILE"];

/// Returns the names of the environment variables that hold flags or a password.
pub fn setting_variables() -> impl Iterator<Item = &'static str> {
    let all = [FLAG_VARIABLES, PASSWORD_VARIABLES, PASSWORD_FILE_VARIABLES];
    all.into_iter().flatten().chain([SETTINGS_VARIABLE])
}

/// Parses a variable as a command line. Spaces separate its arguments, and quotes have no effect, as in
/// a shell's `redis-server $VARIABLE`.
fn parse(
    variable: &str,
    environment: Environment<'_>,
) -> Result<(Option<String>, Vec<ConfigLine>), ConfigError> {
    let text = environment(variable).unwrap_or_default();
    let args: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
    let (file, mut lines) =
        file::arguments(&args).map_err(|_| file::not_a_flag(variable.to_owned()))?;
    lines.iter_mut().for_each(|line| line.location = format!("{variable}: {}", line.location));
    Ok((file, lines))
}

/// Returns the flags in `variable`. They may follow `config_file`, the file on the command line.
pub(super) fn flags_in(
    variable: &str,
    config_file: Option<&str>,
    environment: Environment<'_>,
) -> Result<Vec<ConfigLine>, ConfigError> {
    match parse(variable, environment)? {
        (Some(file), _) if Some(&*file) != config_file => {
            Err(file::not_a_flag(variable.to_owned()))
        }
        (_, lines) => Ok(lines),
    }
}

/// Adds the flags of [`FLAG_VARIABLES`] to those of the command line. Leaves out what the command line
/// repeats, because a Compose file may pass such a variable on to its command.
pub(super) fn with_extra_flags(
    mut flags: Vec<ConfigLine>,
    config_file: Option<&str>,
    environment: Environment<'_>,
) -> Result<Vec<ConfigLine>, ConfigError> {
    for variable in FLAG_VARIABLES {
        let mut extra = flags_in(variable, config_file, environment)?;
        extra.retain(|line| !flags.iter().any(|flag| replaces(flag, line)));
        flags.splice(..0, extra);
    }
    Ok(flags)
}

/// Returns whether [`with_extra_flags`] has added this line.
pub(super) fn is_extra_flag(line: &ConfigLine) -> bool {
    FLAG_VARIABLES.iter().any(|variable| line.location.starts_with(variable))
}

/// Returns whether `flag` has the name and the first argument of `line`, such as the name of a user. A shell
/// may have changed the other arguments, but it does not add `nopass`.
fn replaces(flag: &ConfigLine, line: &ConfigLine) -> bool {
    let is_open = |it: &ConfigLine| it.args.iter().any(|arg| arg.to_lowercase().contains("nopass"));
    flag.name == line.name
        && flag.args.first() == line.args.first()
        && (is_open(line) || !is_open(flag))
}

/// Returns the password that the environment gives a node, which is empty if there is none.
/// `environment` returns the value of a variable.
///
/// # Errors
/// A password file is empty or cannot be read, or two variables give different passwords.
pub fn environment_password(environment: Environment<'_>) -> Result<Secret, ConfigError> {
    for variable in FLAG_VARIABLES {
        let line = parse(variable, environment)?.1.into_iter().rfind(|it| it.name == "requirepass");
        if let Some(password) = line.map(|line| line.args.concat()).filter(|it| !it.is_empty()) {
            return Ok(password.into());
        }
    }
    let mut passwords =
        PASSWORD_VARIABLES.map(|name| (name, environment(name).unwrap_or_default())).to_vec();
    for variable in PASSWORD_FILE_VARIABLES {
        if let Some(path) = environment(variable).filter(|path| !path.is_empty()) {
            let read = read_password(&path)
                .map_err(|source| ConfigError::PasswordFile { variable, source });
            passwords.push((variable, read?));
        }
    }
    passwords.retain(|(_, password)| !password.is_empty());
    let Some((last, password)) = passwords.pop() else { return Ok(Secret::default()) };
    match passwords.into_iter().find(|(_, other)| *other != password) {
        Some((other, _)) => Err(ConfigError::TwoPasswords(other, last)),
        None => Ok(password.into()),
    }
}

/// Returns a note if the password of [`environment_password`] is probably not the intended one.
pub(super) fn doubt_about_password(
    password: &Secret,
    environment: Environment<'_>,
) -> Option<String> {
    let text = password.reveal();
    if text != text.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}') {
        let note = "the password in the environment or its file begins or ends with a space, a carriage \
                    return or a byte-order mark. Clients must send that too. If it is a mistake, remove it";
        return Some(note.to_owned());
    }
    if text.contains(['\r', '\n']) {
        let note = "the password in the environment or its file has several lines. Clients must send all of \
                    them. If it is a mistake, keep only the line with the password";
        return Some(note.to_owned());
    }
    let empty = PASSWORD_VARIABLES.into_iter().find(|name| environment(name).is_some());
    empty.filter(|_| text.is_empty()).map(|name| {
        format!("{name} is empty, so it sets no password. In an env file, put a password with `$` in single quotes")
    })
}

fn read_password(path: &str) -> io::Result<String> {
    match input_files::read_text(path.as_ref())?.trim_end_matches(['\r', '\n']) {
        "" => Err(io::Error::other("it is empty")),
        password => Ok(password.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    fn load(variables: &[(&str, &str)], line: &str) -> Result<Config, String> {
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let environment = |name: &str| Some(variables.iter().find(|it| it.0 == name)?.1.to_owned());
        Config::load(&args, &environment).map(|it| it.config).map_err(|error| error.to_string())
    }

    #[test]
    fn password_of_each_variable_applies_unless_a_flag_sets_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "secret\n").unwrap();
        let path = file.path().to_str().unwrap();
        for variable in [
            ("REDIS_ARGS", "--save 60 1 --requirepass secret"),
            ("VALKEY_EXTRA_FLAGS", "--requirepass secret"),
            ("REDIS_PASSWORD", "secret"),
            ("VALKEY_PASSWORD", "secret"),
            ("REDIS_PASSWORD_FILE", path),
            ("VALKEY_PASSWORD_FILE", path),
        ] {
            for (line, expected) in
                [("", "secret"), ("--requirepass=", "secret"), ("--requirepass x", "x")]
            {
                let config = load(&[variable], line).unwrap();
                assert_eq!(
                    config.known_password(&config.users),
                    Some(expected),
                    "{variable:?} {line}"
                );
            }
        }
    }

    #[test]
    fn unusable_password_variables_are_refused_unless_a_flag_sets_the_password() {
        for variables in [
            &[("REDIS_PASSWORD_FILE", "/hunter2")][..],
            &[("REDIS_PASSWORD_FILE", "/dev/null")],
            &[("REDIS_PASSWORD", "hunter2"), ("VALKEY_PASSWORD", "other")],
        ] {
            let error = load(variables, "").unwrap_err();
            assert!(error.contains(variables[0].0) && !error.contains("hunter2"), "{error}");
            assert!(load(variables, "--requirepass x").is_ok());
        }
    }

    #[test]
    fn variable_can_be_passed_on_to_the_command() {
        let flags = "/dev/null --user bob on >b --rename-command KEYS K --requirepass x";
        assert_eq!(load(&[("REDIS_ARGS", flags)], flags).unwrap().user_lines.len(), 1);
        let other_user = load(&[("REDIS_ARGS", flags)], "/dev/null --user ann on");
        assert_eq!(other_user.unwrap().user_lines.len(), 2);
        assert!(load(&[("REDIS_ARGS", flags)], "").unwrap_err().contains("REDIS_ARGS"));
    }

    #[test]
    fn command_line_cannot_remove_the_password_of_a_user_in_a_variable() {
        let variables = [("REDIS_ARGS", "--user default on '>secret'")];
        assert!(load(&variables, "--user default on >secret").is_ok());
        assert!(load(&variables, "--user default on nopass").is_err());
    }

    #[test]
    fn empty_password_overrides_another_only_on_a_single_node() {
        for (flags, expected) in [("", ""), ("--node-id 1 --cluster 1=a:1", "x")] {
            let config = load(&[], &format!("--requirepass x --requirepass= {flags}")).unwrap();
            assert_eq!(config.requirepass.reveal(), expected);
            assert_eq!(load(&[], &format!("--user bob on > {flags}")).is_ok(), flags.is_empty());
        }
    }
}
