//! Reads the cluster secret or the shard secret from a file or the environment. Messages never
//! include the secret.

use steadfast_replication::secret::ClusterSecret;

use super::error::ConfigError;
use super::input_files;

/// Where a secret is configured.
pub(super) struct SecretSource {
    /// What messages call the secret.
    pub(super) name: &'static str,
    /// The flag that names its file.
    pub(super) flag: &'static str,
    /// The second variable is used only during a rotation, when two secrets are valid.
    pub(super) variables: [&'static str; 2],
}

pub(super) const CLUSTER_SECRET: SecretSource = SecretSource {
    name: "cluster secret",
    flag: "--cluster-secret-file",
    variables: ["STEADFAST_CLUSTER_SECRET", "STEADFAST_CLUSTER_SECRET_OLD"],
};

/// Shorter secrets trigger a warning, because an attacker who records one handshake can brute-force
/// the secret offline.
const ADVISED_BYTES_MIN: usize = 16;
pub(super) const ADVICE: &str = "generate a strong secret with `openssl rand -hex 32`";

/// Reads the secret from the file `path`, or from the environment if `path` is empty. Adds a
/// warning to `notes` if the secret is weak.
pub(super) fn read(
    &SecretSource { name, flag, variables }: &SecretSource,
    path: &str,
    environment: &dyn Fn(&str) -> Option<String>,
    notes: &mut Vec<String>,
) -> Result<ClusterSecret, ConfigError> {
    let (origin, text) = if path.is_empty() {
        let values = variables.map(|name| environment(name).unwrap_or_default());
        if values.iter().all(String::is_empty) {
            return Ok(ClusterSecret::default());
        }
        (variables[0].to_owned(), Ok(values.join("\n")))
    } else {
        (format!("{flag} {path}"), input_files::read_text(path.as_ref()))
    };
    let unusable = |source| {
        let origin = origin.clone();
        if name == CLUSTER_SECRET.name {
            ConfigError::ClusterSecret { origin, source }
        } else {
            ConfigError::ShardSecret { origin, source }
        }
    };
    let text = text.map_err(|error| unusable(error.into()))?;
    if text.lines().any(|line| (1..ADVISED_BYTES_MIN).contains(&line.trim().len())) {
        notes.push(format!("the {name} in {origin} is short enough to be guessed: {ADVICE}"));
    }
    ClusterSecret::parse(&text).map_err(|error| unusable(error.into()))
}
