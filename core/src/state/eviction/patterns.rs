//! The value of `evict-protect-keys`: glob patterns for keys that are never evicted.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::base::glob;

/// The limit on the bytes of all patterns. Every candidate for eviction is matched against them.
const PATTERNS_BYTES_MAX: usize = 4096;

/// Patterns, separated by single spaces.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct KeyPatterns(String);

impl KeyPatterns {
    /// Parses patterns that are separated by white space.
    ///
    /// # Errors
    /// The reason why the text is refused.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, String> {
        if text.len() > PATTERNS_BYTES_MAX {
            return Err(format!("the patterns must not exceed {PATTERNS_BYTES_MAX} bytes"));
        }
        let text = core::str::from_utf8(text).ok().filter(|text| !text.contains('\0'));
        let text = text.ok_or("the patterns must be UTF-8 without NUL; use ? for other bytes")?;
        let patterns: Vec<&str> = text.split_ascii_whitespace().collect();
        match patterns.iter().find(|pattern| glob::check(pattern.as_bytes()).is_err()) {
            Some(pattern) => Err(format!("the pattern '{pattern}' is too complex")),
            None => Ok(Self(patterns.join(" "))),
        }
    }

    /// Whether any pattern matches `key`.
    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        self.0.split_ascii_whitespace().any(|pattern| glob::matches(pattern.as_bytes(), key))
    }

    /// The patterns as `CONFIG GET` shows them.
    pub(crate) const fn text(&self) -> &str {
        self.0.as_str()
    }
}
