//! Commands that a node has other names for (`rename-command`). That is a setting of the node: the log has the real names, and a request
//! of such a node carries the others along, for scripts are written in them.

use alloc::vec::Vec;

/// Names and what they were changed to, as a request carries them: `(length u8 · name · length u8 · new name)*`. An empty new name is
/// none: the command is gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Renamed<'a>(pub &'a [u8]);

impl<'a> Renamed<'a> {
    /// Appends one; names are shorter than 256 bytes.
    pub fn write(into: &mut Vec<u8>, name: &str, new: &str) {
        for word in [name, new] {
            into.push(word.len() as u8);
            into.extend_from_slice(word.as_bytes());
        }
    }

    /// Each name with the new one.
    pub fn pairs(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let mut rest = self.0;
        core::iter::from_fn(move || {
            let mut word = || {
                let (length, behind) = rest.split_first()?;
                let (word, behind) = behind.split_at_checked(usize::from(*length))?;
                rest = behind;
                Some(word)
            };
            Some((word()?, word()?))
        })
    }

    /// The real name of a command that somebody calls so; none if there is none of this name any more.
    pub fn real(self, name: &'a [u8]) -> Option<&'a [u8]> {
        if self.0.is_empty() {
            return Some(name);
        }
        let renamed = self.pairs().find(|(_, new)| new.eq_ignore_ascii_case(name));
        match renamed {
            Some((real, new)) if !new.is_empty() => Some(real),
            _ if self.pairs().any(|(real, _)| real.eq_ignore_ascii_case(name)) => None,
            _ => Some(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A command goes by its new name alone, which may be the old one of another; one without a name is gone.
    #[test]
    fn commands_go_by_their_new_names() {
        let mut bytes = Vec::new();
        for (name, new) in [("get", "fetch"), ("set", "get"), ("flushall", "")] {
            Renamed::write(&mut bytes, name, new);
        }
        let renamed = Renamed(&bytes);
        for (called, real) in [
            (&b"FETCH"[..], Some(&b"get"[..])),
            (b"get", Some(b"set")),
            (b"set", None),
            (b"FlushAll", None),
            (b"", Some(b"")),
            (b"del", Some(b"del")),
        ] {
            assert_eq!(renamed.real(called), real);
        }
        assert_eq!(Renamed::default().real(b"set"), Some(&b"set"[..]));
    }
}
