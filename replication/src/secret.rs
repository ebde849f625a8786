//! The cluster secret, which nodes use to prove to each other that they belong to the same cluster
//! (`transport::auth`).

use std::fmt::{self, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};

use ring::{digest, hmac};

const KEY_BYTES: usize = 32;
/// A rotation needs two values, the old and the new.
pub(crate) const VALUES_MAX: usize = 2;

/// Instructions for giving a node the secret. The text must not contain `=`, because it appears in
/// INFO, and clients split INFO lines at that character.
pub(crate) const HOW_TO_PROVIDE: &str = "print the secret with `steadfast cluster secret DIR` on a member, where DIR is its data directory, \
     and restart the node with the secret in a file (--cluster-secret-file) or in the environment variable STEADFAST_CLUSTER_SECRET";

type Key = [u8; KEY_BYTES];

/// The keys that a node accepts from its peers: none yet, one, or two during a rotation. `Debug`
/// does not show them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ClusterSecret {
    keys: Vec<Key>,
}

/// An error from parsing a cluster secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// The text has no value.
    #[error("it is empty")]
    Empty,
    /// The text has more values than a rotation needs.
    #[error("it has more than two lines")]
    TooManyLines,
}

impl ClusterSecret {
    /// Parses one value per line. A value of 64 hexadecimal digits is used as the key directly. Any
    /// other value is hashed with SHA-256.
    ///
    /// # Errors
    /// The text has no value, or more than two. The error message does not include the text.
    pub fn parse(text: &str) -> Result<Self, SecretError> {
        let values = text.lines().map(str::trim).filter(|value| !value.is_empty());
        let keys: Vec<Key> = values.map(key_of).collect();
        match keys.len() {
            0 => Err(SecretError::Empty),
            1..=VALUES_MAX => Ok(Self { keys }),
            _ => Err(SecretError::TooManyLines),
        }
    }

    /// Generates a new secret.
    pub(crate) fn generate(random: &SecureRng) -> Self {
        Self { keys: vec![random.next_bytes()] }
    }

    /// Whether there is no key, so that no peer can be authenticated.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether a node with these keys and a node with the keys of `other` accept each other.
    pub fn shares_key_with(&self, other: &Self) -> bool {
        self.keys.iter().any(|key| other.keys.contains(key))
    }

    /// Returns the keys in hexadecimal, one per line, in the format that `parse` reads.
    pub fn to_hex(&self) -> String {
        let mut text = String::new();
        for key in &self.keys {
            for byte in key {
                write!(text, "{byte:02x}").expect("writing to a String cannot fail");
            }
            text.push('\n');
        }
        text
    }

    /// Returns the SHA-256 of the keys, or an empty vector if there are none. Disclose the hash
    /// only for a generated secret, because a configured secret could be brute-forced from it.
    pub fn hash(&self) -> Vec<u8> {
        if self.is_empty() {
            return Vec::new();
        }
        digest::digest(&digest::SHA256, self.encode()).as_ref().to_vec()
    }

    /// Returns the concatenated keys.
    pub(crate) fn encode(&self) -> &[u8] {
        self.keys.as_flattened()
    }

    /// The inverse of `encode`. Returns `None` if the length is invalid.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (keys, rest) = bytes.as_chunks();
        (rest.is_empty() && keys.len() <= VALUES_MAX).then(|| Self { keys: keys.to_vec() })
    }

    /// The keys, ready for HMAC-SHA-256.
    pub(crate) fn hmac_keys(&self) -> impl Iterator<Item = hmac::Key> {
        self.keys.iter().map(|key| hmac::Key::new(hmac::HMAC_SHA256, key))
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_empty() { "none" } else { "hidden" })
    }
}

fn key_of(value: &str) -> Key {
    let digits: Option<Vec<u32>> = value.chars().map(|digit| digit.to_digit(16)).collect();
    let mut key = [0; KEY_BYTES];
    match digits.filter(|digits| digits.len() == 2 * KEY_BYTES) {
        Some(digits) => {
            for (byte, [high, low]) in key.iter_mut().zip(digits.as_chunks().0) {
                *byte = (high << 4 | low) as u8;
            }
        }
        None => key.copy_from_slice(digest::digest(&digest::SHA256, value.as_bytes()).as_ref()),
    }
    key
}

/// Generates nonces and secrets. Each output is the HMAC-SHA-256 of a counter, so no output reveals
/// any other.
pub struct SecureRng {
    key: hmac::Key,
    counter: AtomicU64,
}

impl SecureRng {
    /// Creates a generator. `entropy` comes from `Disk::random_id`. A simulation passes `None`,
    /// which makes the output deterministic.
    pub fn new(entropy: Option<u128>, seed: u64, incarnation: u64) -> Self {
        let entropy = entropy.unwrap_or_default().to_le_bytes();
        let material = [&entropy[..], &seed.to_le_bytes(), &incarnation.to_le_bytes()].concat();
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, &material), counter: AtomicU64::new(0) }
    }

    /// Returns an independent generator.
    pub(crate) fn fork(&self) -> Self {
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, &self.next_bytes()),
            counter: AtomicU64::new(0),
        }
    }

    /// Returns 32 random bytes.
    pub(crate) fn next_bytes(&self) -> [u8; KEY_BYTES] {
        let count = self.counter.fetch_add(1, Ordering::Relaxed);
        let mut bytes = [0; KEY_BYTES];
        bytes.copy_from_slice(hmac::sign(&self.key, &count.to_le_bytes()).as_ref());
        bytes
    }
}
