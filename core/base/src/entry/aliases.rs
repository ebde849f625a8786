//! Command aliases from `rename-command`. Aliases are a per-node setting, so the log uses the real
//! names. A request also carries its node's aliases, because scripts may use them to call commands.

use alloc::vec::Vec;

/// The encoded command aliases of a request: `(length u8 · name · length u8 · new name)*`. An empty
/// new name disables the command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RenamedCommands<'a>(pub &'a [u8]);

impl<'a> RenamedCommands<'a> {
    /// Appends one alias. Both names must be shorter than 256 bytes.
    pub fn write(into: &mut Vec<u8>, name: &str, new: &str) {
        for text in [name, new] {
            into.push(text.len() as u8);
            into.extend_from_slice(text.as_bytes());
        }
    }

    /// Returns the pairs of real name and new name.
    pub fn pairs(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let mut rest = self.0;
        core::iter::from_fn(move || {
            let mut read_name = || {
                let length = usize::from(*rest.split_off_first()?);
                rest.split_off(..length)
            };
            Some((read_name()?, read_name()?))
        })
    }

    /// Resolves `name` to the real command name. Returns `None` if the command was renamed to
    /// something else or disabled.
    pub fn real_name(self, name: &'a [u8]) -> Option<&'a [u8]> {
        if self.0.is_empty() {
            return Some(name);
        }
        let renamed = self.pairs().find(|(_, new)| new.eq_ignore_ascii_case(name));
        match renamed {
            Some((real_name, new)) if !new.is_empty() => Some(real_name),
            _ if self.pairs().any(|(real, _)| real.eq_ignore_ascii_case(name)) => None,
            _ => Some(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The new name may be another command's old name, and an empty name disables the command.
    #[test]
    fn renamed_commands_resolve_only_by_new_name() {
        let mut bytes = Vec::new();
        for (name, new) in [("get", "fetch"), ("set", "get"), ("flushall", "")] {
            RenamedCommands::write(&mut bytes, name, new);
        }
        let renamed = RenamedCommands(&bytes);
        for (called, real_name) in [
            (&b"FETCH"[..], Some(&b"get"[..])),
            (b"get", Some(b"set")),
            (b"set", None),
            (b"FlushAll", None),
            (b"", Some(b"")),
            (b"del", Some(b"del")),
        ] {
            assert_eq!(renamed.real_name(called), real_name);
        }
        assert_eq!(RenamedCommands::default().real_name(b"set"), Some(&b"set"[..]));
    }
}
