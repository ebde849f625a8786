//! Reads PEM files for the server and the tools. Any of these files may hold a private key, so no
//! error has any of their contents. The errors of the parser do, and never leave this module.

use std::io;
use std::path::Path;

use tokio_rustls::rustls::pki_types::pem::{Error, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::config::input_files;

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const ENCRYPTED_KEY: &str = "keys with a passphrase are not supported; remove it with `openssl pkey -in key.pem -out plain.pem`";

/// Returns the certificates in a file, of which there is at least one.
///
/// # Errors
/// The file is unreadable or malformed, or has no certificate.
pub fn read_certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let text = read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let found = found.map_err(|error| explain(&error, &text, "certificate"))?;
    if let Some(at) = text.lines().position(is_skipped_certificate) {
        return Err(io::Error::other(format!(
            "the certificate in line {} cannot be read. Its first line must be exactly `{BEGIN}`. Convert \
             a TRUSTED CERTIFICATE with `openssl x509`",
            at + 1
        )));
    }
    if found.is_empty() {
        Err(explain(&Error::NoItemsFound, &text, "certificate"))
    } else {
        Ok(found)
    }
}

/// A bundle that was joined from several files can have a byte-order mark before each block.
fn read(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&input_files::read(path)?).replace('\u{feff}', ""))
}

/// Returns whether a line begins a certificate that the parser passes over without an error.
fn is_skipped_certificate(line: &str) -> bool {
    let label = line.split_once("-----BEGIN ").and_then(|(_, rest)| rest.split_once("-----"));
    label.is_some_and(|(label, _)| label.ends_with("CERTIFICATE"))
        && !line.starts_with(BEGIN)
        && !line.starts_with('#')
}

/// Returns the first private key in a file.
pub(super) fn read_private_key(path: &Path) -> io::Result<PrivateKeyDer<'static>> {
    let text = read(path)?;
    // PKCS #8, and OpenSSL's older format
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(io::Error::other(ENCRYPTED_KEY));
    }
    PrivateKeyDer::from_pem_slice(text.as_bytes())
        .map_err(|error| explain(&error, &text, "private key"))
}

/// Describes why `text` has no usable block of the kind `wanted`.
fn explain(error: &Error, text: &str, wanted: &str) -> io::Error {
    let has_text_after_marker = |line: &str| {
        let marker = line.split_once("-----BEGIN ").and_then(|(_, rest)| rest.split_once("-----"));
        marker.is_some_and(|(_, rest)| !rest.trim_matches(['-', ' ', '\t']).is_empty())
    };
    // The parser also ends a line at a bare carriage return.
    let joined = text.lines().position(|line| line.split('\r').any(has_text_after_marker));
    io::Error::other(match (joined, error) {
        (Some(at), _) => format!(
            "the line ends are missing in line {}, or have become spaces or `\\n`. Put the BEGIN \
             and END markers on lines of their own",
            at + 1
        ),
        (None, Error::NoItemsFound) => format!("it contains no {wanted}"),
        (None, Error::IllegalSectionStart { .. }) => {
            "a BEGIN line does not end in five hyphens. Copy the file again".to_owned()
        }
        (None, Error::MissingSectionEnd { .. }) => {
            "a block has no matching END line. Copy the whole file again".to_owned()
        }
        (None, _) => "a block is not valid Base64. Copy the file again".to_owned(),
    })
}
