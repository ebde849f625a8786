//! A text that must not get anywhere by accident. It has no `Display`, and `Debug` does not show it: what holds one can be logged whole.

use std::fmt;

/// See the file's head.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// The text, for whoever has to compare it, or to tell it to somebody who may know it.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Whether there is none.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_empty() { "none" } else { "hidden" })
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    /// A node's settings can be shown without the password, and without those that it was told for Redis.
    #[test]
    fn settings_are_shown_without_secrets() {
        let words = ["--requirepass", "hunter2", "--masterauth", "hunter2", "--maxclients", "77"];
        let words = words.map(str::to_owned);
        let started = Config::start(&words, &|_| None).expect("it starts");
        let shown = format!("{started:?} {:#?}", started.config);
        assert!(shown.contains("77") && shown.contains("requirepass: hidden"), "{shown}");
        assert!(!shown.contains("hunter2"), "{shown}");
    }

    /// What is wrong beside a password is said without it.
    #[test]
    fn refusals_do_not_quote_secrets() {
        for words in
            [&["--requirepass", "hunter2", "x"][..], &["--tls-key-file-pass", "hunter2", "x"]]
        {
            let words: Vec<String> = words.iter().map(|&word| word.to_owned()).collect();
            let refused = Config::start(&words, &|_| None)
                .map(|_| ())
                .expect_err("two words are none")
                .to_string();
            assert!(refused.contains("wrong number") && !refused.contains("hunter2"), "{refused}");
        }
    }
}
