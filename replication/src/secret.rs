//! The cluster secret, with which nodes prove to each other that they belong to one cluster (`transport::auth`).

use std::cell::Cell;
use std::fmt::{self, Write as _};

use ring::{digest, hmac};

const KEY_BYTES: usize = 32;
/// The old and the new value of a rotation.
pub(crate) const VALUES_MAX: usize = 2;

/// Tells an operator how a node gets the secret. It has no `=`, because INFO shows it and clients split such lines at that sign.
pub(crate) const HOW_TO_PROVIDE: &str = "print the secret with `steadfast cluster secret DIR` on a member, where DIR is its data directory, \
     and restart the node with the secret in a file (--cluster-secret-file) or in the environment variable STEADFAST_CLUSTER_SECRET";

type Key = [u8; KEY_BYTES];

/// The keys that a node accepts from its peers: none yet, one, or two during a rotation. `Debug` does not show them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ClusterSecret {
    keys: Vec<Key>,
}

/// Why a text is not a cluster secret.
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
    /// Reads one value per line. A value of 64 hexadecimal digits is the key itself, and the key of any other value is its SHA-256.
    ///
    /// # Errors
    /// The text has no value, or more than two. The message does not quote it.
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
    pub(crate) fn generate(random: &Random) -> Self {
        Self { keys: vec![random.draw()] }
    }

    /// Whether there is no key, so that no peer can be authenticated.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The keys in hexadecimal, one per line, as `parse` reads them.
    pub fn reveal(&self) -> String {
        let mut text = String::new();
        for key in &self.keys {
            for byte in key {
                write!(text, "{byte:02x}").expect("a string takes everything");
            }
            text.push('\n');
        }
        text
    }

    /// The SHA-256 of the keys, or nothing if there are none. Show it only for a generated secret: others could be guessed from it.
    pub fn hash(&self) -> Vec<u8> {
        if self.is_empty() {
            return Vec::new();
        }
        digest::digest(&digest::SHA256, self.encode()).as_ref().to_vec()
    }

    /// The keys as bytes, one after the other.
    pub(crate) fn encode(&self) -> &[u8] {
        self.keys.as_flattened()
    }

    /// The inverse of `encode`; none if the length is wrong.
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

/// The source of nonces and generated secrets: HMAC-SHA-256 of a counter, so that no output reveals another one.
pub struct Random {
    key: hmac::Key,
    counter: Cell<u64>,
}

impl Random {
    /// `entropy` comes from the system (`Disk::draw_id`). A simulation has none, and there the output follows from the other arguments.
    pub fn new(entropy: Option<u128>, seed: u64, incarnation: u64) -> Self {
        let entropy = entropy.unwrap_or_default().to_le_bytes();
        let material = [&entropy[..], &seed.to_le_bytes(), &incarnation.to_le_bytes()].concat();
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, &material), counter: Cell::new(0) }
    }

    /// An independent source.
    pub(crate) fn fork(&self) -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, &self.draw()), counter: Cell::new(0) }
    }

    /// The next 32 bytes.
    pub(crate) fn draw(&self) -> [u8; KEY_BYTES] {
        let count = self.counter.replace(self.counter.get() + 1);
        let mut bytes = [0; KEY_BYTES];
        bytes.copy_from_slice(hmac::sign(&self.key, &count.to_le_bytes()).as_ref());
        bytes
    }
}
