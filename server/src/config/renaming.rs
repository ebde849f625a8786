//! `rename-command`: other names for commands, or none. It holds from this node's start to its end.

use steadfast_core::commands::TABLE;
use steadfast_core::entry::aliases::Renamed;
use steadfast_core::spec::local_commands;

use super::Config;
use super::error::ValueError;

/// Bytes of a name at the most.
const NAME_BYTES_MAX: usize = 255;

/// Takes one `rename-command` line; an empty new name takes the command away.
///
/// # Errors
/// Redis's words for a command that there is not, or is no longer, and for a name that another one has.
pub(super) fn rename(config: &mut Config, words: &[String]) -> Result<(), ValueError> {
    let [name, new] = words else { return Err(ValueError::ArgumentCount) };
    let is_there = |name: &str| {
        let real = Renamed(&config.renamed).real(name.as_bytes());
        let real = real.and_then(|real| std::str::from_utf8(real).ok());
        real.is_some_and(|real| !real.contains('|') && local_commands::is_known(real, &TABLE))
    };
    if !is_there(name) {
        return Err(ValueError::Invalid("No such command in rename-command"));
    }
    if !new.is_empty() && is_there(new) {
        return Err(ValueError::Invalid("Target command name already exists"));
    }
    if new.len() > NAME_BYTES_MAX {
        return Err(ValueError::Invalid("a command's name has 255 bytes at the most"));
    }
    // What was renamed before goes by its last name.
    let real =
        Renamed(&config.renamed).real(name.as_bytes()).expect("the command is there").to_vec();
    let mut renamed = Vec::new();
    for (old, given) in Renamed(&config.renamed).pairs().filter(|(old, _)| *old != real) {
        let text = |bytes| String::from_utf8_lossy(bytes);
        Renamed::write(&mut renamed, &text(old), &text(given));
    }
    Renamed::write(&mut renamed, &String::from_utf8_lossy(&real).to_ascii_uppercase(), new);
    config.renamed = renamed;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each command has one name at a time, and no name has two commands.
    #[test]
    fn commands_are_renamed() {
        let mut config = Config::default();
        let mut say = |name: &str, new: &str| {
            rename(&mut config, &[name.to_owned(), new.to_owned()])
                .map(|()| Renamed(&config.renamed).pairs().count())
        };
        let (missing, taken) =
            ("No such command in rename-command", "Target command name already exists");
        assert_eq!(say("config", "b840"), Ok(1));
        assert_eq!(say("CONFIG", "x"), Err(ValueError::Invalid(missing)));
        assert_eq!(say("B840", "settings"), Ok(1));
        assert_eq!(say("flushall", ""), Ok(2));
        assert_eq!(say("flushall", "x"), Err(ValueError::Invalid(missing)));
        assert_eq!(say("get", "set"), Err(ValueError::Invalid(taken)));
        assert_eq!(say("get", "Settings"), Err(ValueError::Invalid(taken)));
        assert_eq!(say("get", "config"), Ok(3), "that name is free");
        assert_eq!(say("config|get", "x"), Err(ValueError::Invalid(missing)));
        let renamed = Renamed(&config.renamed);
        assert_eq!(renamed.real(b"settings"), Some(&b"CONFIG"[..]));
        assert_eq!(renamed.real(b"config"), Some(&b"GET"[..]));
        assert_eq!(renamed.real(b"get"), None);
    }
}
