//! The value of `evict-protect-keys`: glob patterns for keys that are never evicted.

use alloc::string::String;
use alloc::vec::Vec;

use crate::base::glob;
use crate::state::settings::InvalidValue;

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
    pub(crate) fn parse(text: &[u8]) -> Result<Self, InvalidValue> {
        if text.len() > PATTERNS_BYTES_MAX {
            return Err(InvalidValue::PatternsTooLong { bytes_max: PATTERNS_BYTES_MAX });
        }
        let text = core::str::from_utf8(text).ok().filter(|text| !text.contains('\0'));
        let text = text.ok_or(InvalidValue::PatternsNotText)?;
        let patterns: Vec<&str> = text.split_ascii_whitespace().collect();
        match patterns.iter().find(|pattern| glob::check(pattern.as_bytes()).is_err()) {
            Some(pattern) => Err(InvalidValue::PatternTooComplex(String::from(*pattern))),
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
