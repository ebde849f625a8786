//! The `rename-command` setting, which renames or disables commands on this node. It is fixed at
//! startup.

use steadfast_core::commands::TABLE;
use steadfast_core::entry::aliases::RenamedCommands;
use steadfast_core::spec::local_commands;

use super::Config;
use super::error::ValueError;

/// The maximum length of a new name.
const NAME_BYTES_MAX: usize = 255;

/// Applies one `rename-command` line. An empty new name disables the command.
///
/// # Errors
/// The command does not exist under this name, or the new name is taken or too long.
pub(super) fn rename(config: &mut Config, args: &[String]) -> Result<(), ValueError> {
    let [name, new] = args else { return Err(ValueError::ArgumentCount) };
    // A command that was already renamed is referred to by its latest name.
    let real_name = |name: &str| {
        let real = RenamedCommands(&config.renamed).real_name(name.as_bytes())?;
        let real = str::from_utf8(real).ok()?;
        (!real.contains('|') && local_commands::is_known(real, &TABLE)).then(|| real.to_owned())
    };
    let real = real_name(name).ok_or(ValueError::Invalid("No such command in rename-command"))?;
    if !new.is_empty() && real_name(new).is_some() {
        return Err(ValueError::Invalid("Target command name already exists"));
    }
    if new.len() > NAME_BYTES_MAX {
        return Err(ValueError::Invalid("a command name must not exceed 255 bytes"));
    }
    let mut renamed = Vec::new();
    let pairs = RenamedCommands(&config.renamed).pairs();
    for (old, alias) in pairs.filter(|(old, _)| *old != real.as_bytes()) {
        let text = |bytes| String::from_utf8_lossy(bytes);
        RenamedCommands::write(&mut renamed, &text(old), &text(alias));
    }
    RenamedCommands::write(&mut renamed, &real.to_ascii_uppercase(), new);
    config.renamed = renamed;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renames_keep_command_names_unique() {
        let mut config = Config::default();
        let mut try_rename = |name: &str, new: &str| {
            rename(&mut config, &[name.to_owned(), new.to_owned()])
                .map(|()| RenamedCommands(&config.renamed).pairs().count())
        };
        let (missing, taken) =
            ("No such command in rename-command", "Target command name already exists");
        assert_eq!(try_rename("config", "b840"), Ok(1));
        assert_eq!(try_rename("CONFIG", "x"), Err(ValueError::Invalid(missing)));
        assert_eq!(try_rename("B840", "settings"), Ok(1));
        assert_eq!(try_rename("flushall", ""), Ok(2));
        assert_eq!(try_rename("flushall", "x"), Err(ValueError::Invalid(missing)));
        assert_eq!(try_rename("get", "set"), Err(ValueError::Invalid(taken)));
        assert_eq!(try_rename("get", "Settings"), Err(ValueError::Invalid(taken)));
        assert_eq!(try_rename("get", "config"), Ok(3), "the old name is free again");
        assert_eq!(try_rename("config|get", "x"), Err(ValueError::Invalid(missing)));
        let renamed = RenamedCommands(&config.renamed);
        assert_eq!(renamed.real_name(b"settings"), Some(&b"CONFIG"[..]));
        assert_eq!(renamed.real_name(b"config"), Some(&b"GET"[..]));
        assert_eq!(renamed.real_name(b"get"), None);
    }
}
