//! Reads the cluster secret or the shard secret from a file or the environment. Messages never
//! include the secret. A line that begins with `#` is a comment.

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
/// The SHA-256 of a secret is the same key as the secret itself.
const COMMENT_ADVICE: &str = "A line that begins with `#` is a comment. If it is meant as a secret, replace it with the 64 digits \
     that `printf %s 'SECRET' | sha256sum | cut -c1-64` prints, which are the same secret";

/// Reads the secret from the file `path`, or from the environment if `path` is empty. Adds a
/// warning to `notes` if the secret is weak, or if a comment looks like a secret.
pub(super) fn read(
    &SecretSource { name, flag, variables }: &SecretSource,
    path: &str,
    environment: &dyn Fn(&str) -> Option<String>,
    notes: &mut Vec<String>,
) -> Result<ClusterSecret, ConfigError> {
    let (origin, texts) = if path.is_empty() {
        let values = variables.map(|name| environment(name).unwrap_or_default());
        if values.iter().all(String::is_empty) {
            return Ok(ClusterSecret::default());
        }
        (variables[0].to_owned(), Ok(values.to_vec()))
    } else {
        let text = input_files::read_text(path.as_ref());
        (format!("{flag} {}", input_files::redact_path(path)), text.map(|text| vec![text]))
    };
    let unusable = |source| {
        let origin = origin.clone();
        if name == CLUSTER_SECRET.name {
            ConfigError::ClusterSecret { origin, source }
        } else {
            ConfigError::ShardSecret { origin, source }
        }
    };
    let texts = texts.map_err(|error| unusable(error.into()))?;
    let (mut values, mut comments) = (Vec::new(), Vec::new());
    for text in &texts {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        // A variable has comments only if it holds a whole file.
        let has_comments = !path.is_empty() || lines.clone().count() > 1;
        for line in lines {
            match line.trim_start_matches('\u{feff}').trim_start().strip_prefix('#') {
                Some(comment) if has_comments => comments.push(comment),
                _ => values.push(line),
            }
        }
    }
    if values.is_empty() && !comments.is_empty() {
        return Err(unusable(format!("it has only comments. {COMMENT_ADVICE}").into()));
    }
    if comments.iter().any(|it| !it.contains(' ') && it.contains(char::is_alphanumeric)) {
        notes.push(format!("a line of the {name} in {origin} is ignored. {COMMENT_ADVICE}"));
    }
    if values.iter().any(|value| value.len() < ADVISED_BYTES_MIN) {
        notes.push(format!("the {name} in {origin} is short enough to be guessed: {ADVICE}"));
    }
    ClusterSecret::parse(&values.join("\n")).map_err(|error| unusable(error.into()))
}
