//! A wrapper that keeps passwords out of logs and error messages.

use std::fmt;

/// A secret string. It does not implement `Display`, and `Debug` hides it, so a struct that
/// contains one is safe to log.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Returns the secret as a string. Use the result only for comparisons or in a reply to an
    /// authorized client.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Returns whether the secret is empty.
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

    #[test]
    fn debug_output_hides_secrets() {
        let args = ["--requirepass", "hunter2", "--masterauth", "hunter2", "--maxclients", "77"];
        let argv = args.map(str::to_owned);
        let started = Config::load(&argv, &|_| None).expect("the settings are valid");
        let output = format!("{started:?} {:#?}", started.config);
        assert!(output.contains("77") && output.contains("requirepass: hidden"), "{output}");
        assert!(!output.contains("hunter2"), "{output}");
    }

    #[test]
    fn errors_do_not_include_secrets() {
        for args in
            [&["--requirepass", "hunter2", "x"][..], &["--tls-key-file-pass", "hunter2", "x"]]
        {
            let argv: Vec<String> = args.iter().map(|&arg| arg.to_owned()).collect();
            let message = Config::load(&argv, &|_| None)
                .map(|_| ())
                .expect_err("the setting takes one argument")
                .to_string();
            assert!(message.contains("wrong number") && !message.contains("hunter2"), "{message}");
        }
    }
}
