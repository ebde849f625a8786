//! Paths in the commands that messages suggest.

use std::path::Path;

/// Returns a path as one word of a shell command, so that an operator can paste the command.
pub fn shell_word(path: impl AsRef<Path>) -> String {
    let text = path.as_ref().to_string_lossy();
    // Only a NUL byte cannot be quoted, and no file has one in its name.
    shlex::try_quote(&text).unwrap_or_default().into_owned()
}
