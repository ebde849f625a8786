//! Reads the cluster secret from `cluster-secret-file` or the environment. Messages never include
//! the secret.

use std::fs;

use steadfast_replication::secret::ClusterSecret;

use super::Config;
use super::error::ConfigError;

/// The second variable is used only during a rotation, when two secrets are valid.
const VARIABLES: [&str; 2] = ["STEADFAST_CLUSTER_SECRET", "STEADFAST_CLUSTER_SECRET_OLD"];
/// Shorter secrets trigger a warning, because an attacker who records one handshake can brute-force
/// the secret offline.
const ADVISED_BYTES_MIN: usize = 16;
pub(super) const ADVICE: &str = "generate a strong secret with `openssl rand -hex 32`";

impl Config {
    /// Sets `cluster_secret` from the file, or else from the environment. Returns a warning to log
    /// if the secret is weak.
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
