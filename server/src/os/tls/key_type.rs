//! Names the types of keys that the TLS library cannot use, for error messages.

use x509_parser::asn1_rs::Tag;
use x509_parser::certificate::X509Certificate;
use x509_parser::public_key::PublicKey;

/// The advice for a key of an unsupported type.
pub const SUPPORTED_KEY_TYPES: &str =
    "Use RSA with 2048, 3072 or 4096 bits, ECDSA with P-256 or P-384, or Ed25519";

/// Whether a key signs or verifies. The TLS library accepts more RSA key sizes for verifying.
#[derive(Clone, Copy)]
pub(super) enum KeyUse {
    Signing,
    Verifying,
}

/// A certificate has a key that the TLS library cannot use.
#[derive(Debug, thiserror::Error)]
#[error("unsupported key type {name} in the certificate of `{subject}`. {SUPPORTED_KEY_TYPES}")]
pub(super) struct UnsupportedKey {
    name: String,
    subject: String,
}

impl UnsupportedKey {
    /// Returns the error for the key of `certificate`, or `None` if its type is supported.
    pub(super) fn of(certificate: &X509Certificate<'_>, key_use: KeyUse) -> Option<Self> {
        let key = certificate.public_key();
        let curve = key.algorithm.parameters.as_ref().filter(|it| it.tag() == Tag::Oid);
        let curve = curve.and_then(|it| it.as_oid().ok());
        let id = curve.as_ref().unwrap_or(&key.algorithm.algorithm).to_id_string();
        let name = match &*id {
            "1.2.840.10045.3.1.7" | "1.3.132.0.34" | "1.3.101.112" => return None,
            "1.2.840.113549.1.1.1" => {
                let Ok(PublicKey::RSA(rsa)) = key.parsed() else { return None };
                match (key_use, 8 * rsa.modulus.iter().skip_while(|byte| **byte == 0).count()) {
                    (_, 2048 | 3072 | 4096) | (KeyUse::Verifying, 2048..=8192) => return None,
                    (_, bits) => &format!("RSA with {bits} bits"),
                }
            }
            "1.2.840.113549.1.1.10" => "RSA-PSS",
            "1.2.840.10040.4.1" => "DSA",
            "1.2.840.10045.2.1" => "ECDSA with explicit curve parameters",
            "1.3.101.113" => "Ed448",
            "1.3.132.0.10" => "ECDSA with secp256k1",
            "1.3.132.0.33" => "ECDSA with P-224",
            "1.3.132.0.35" => "ECDSA with P-521",
            id if curve.is_some() => &format!("ECDSA with the curve {id}"),
            id => id,
        };
        // The subject comes from the other side, and ends up in the log.
        let subject = certificate.subject().to_string().escape_debug().take(200).collect();
        Some(Self { name: name.to_owned(), subject })
    }
}
