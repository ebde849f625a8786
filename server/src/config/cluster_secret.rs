//! Reads the cluster secret from `cluster-secret-file` or the environment. No message quotes it.

use std::fs;

use steadfast_replication::secret::ClusterSecret;

use super::Config;
use super::error::ConfigError;

/// The second variable holds the other value during a rotation.
const VARIABLES: [&str; 2] = ["STEADFAST_CLUSTER_SECRET", "STEADFAST_CLUSTER_SECRET_OLD"];
/// An impostor can test guesses offline against one recorded handshake, so a shorter secret gets a warning.
const ADVISED_BYTES_MIN: usize = 16;
pub(super) const ADVICE: &str = "`openssl rand -hex 32` makes a good secret";

impl Config {
    /// Sets `cluster_secret` from the file, or else from the environment. Returns a note for the log if the secret is weak.
    pub(super) fn read_cluster_secret(
        &mut self,
        environment: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<String>, ConfigError> {
        let path = &self.cluster_secret_file;
        let (origin, text) = if path.is_empty() {
            let values = VARIABLES.map(|name| environment(name).unwrap_or_default());
            if values.iter().all(String::is_empty) {
                return Ok(None);
            }
            (VARIABLES[0].to_owned(), Ok(values.join("\n")))
        } else {
            (format!("--cluster-secret-file {path}"), fs::read_to_string(path))
        };
        let unusable = |source| ConfigError::ClusterSecret { origin: origin.clone(), source };
        let text = text.map_err(|error| unusable(error.into()))?;
        self.cluster_secret =
            ClusterSecret::parse(&text).map_err(|error| unusable(error.into()))?;
        let is_weak = text.lines().any(|line| (1..ADVISED_BYTES_MIN).contains(&line.trim().len()));
        Ok(is_weak.then(|| {
            format!("the cluster secret in {origin} is short enough to be guessed: {ADVICE}")
        }))
    }
}
