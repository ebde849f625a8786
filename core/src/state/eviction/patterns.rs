//! The value of `evict-protect-keys`: glob patterns for keys that are never evicted.

use alloc::string::String;
use alloc::vec::Vec;

use crate::base::glob;
use crate::state::settings::InvalidSettingValue;

/// The maximum total size of the patterns, in bytes. Every written key is matched against them.
const PATTERNS_BYTES_MAX: usize = 4096;

/// Patterns, separated by single spaces.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct KeyPatterns(String);

impl KeyPatterns {
    /// Parses patterns that are separated by whitespace.
    ///
    /// # Errors
    /// Fails if the text is too long, is not UTF-8, contains NUL, or has a pattern that is too
    /// complex.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, InvalidSettingValue> {
        if text.len() > PATTERNS_BYTES_MAX {
            return Err(InvalidSettingValue::PatternsTooLong { bytes_max: PATTERNS_BYTES_MAX });
        }
        let text = core::str::from_utf8(text).ok().filter(|text| !text.contains('\0'));
        let text = text.ok_or(InvalidSettingValue::PatternsNotText)?;
        let patterns: Vec<&str> = text.split_ascii_whitespace().collect();
        match patterns.iter().find(|pattern| glob::check(pattern.as_bytes()).is_err()) {
            Some(pattern) => Err(InvalidSettingValue::PatternTooComplex(String::from(*pattern))),
            None => Ok(Self(patterns.join(" "))),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.0.split_ascii_whitespace().map(str::as_bytes)
    }

    /// The patterns as `CONFIG GET` shows them.
    pub(crate) const fn text(&self) -> &str {
        self.0.as_str()
    }
}
