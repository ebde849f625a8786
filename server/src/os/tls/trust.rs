//! Decides on the certificates that `rustls` has rejected. Three kinds are trusted anyway, because
//! OpenSSL (and therefore Redis and redis-cli) accepts them:
//!
//! * X.509 v1 certificates. `openssl x509 -req` creates these when no extensions are given, as in
//!   Redis's instructions.
//! * Certificates that are marked as a CA. `openssl req -x509` creates these, also with `-CA`.
//! * Self-signed certificates that are configured as a CA.
//!
//! A chain with a restriction that is not checked here, such as a name constraint, is not trusted.

use std::sync::Arc;

use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::{CertificateError, Error, OtherError};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::FromDer;
use x509_parser::x509::X509Version;

use super::key_type::{KeyUse, UnsupportedKey};

/// The most intermediate certificates that are considered.
const INTERMEDIATES_MAX: usize = 6;

/// The side of a connection that presents a certificate.
#[derive(Debug, Clone, Copy)]
pub(super) enum Side {
    Client,
    Server,
}

/// The CAs that are trusted to identify one side of a connection.
#[derive(Debug)]
pub(super) struct Trust {
    authorities: Vec<CertificateDer<'static>>,
    side: Side,
}

impl Trust {
    pub(super) const fn new(authorities: Vec<CertificateDer<'static>>, side: Side) -> Self {
        Self { authorities, side }
    }

    /// Returns whether a certificate is itself a trusted CA and names no host, as after a plain
    /// `openssl req -x509`. Its owner could issue a certificate for any host.
    pub(super) fn is_authority_without_names(&self, presented: &CertificateDer<'_>) -> bool {
        self.authorities.contains(presented)
            && parse_certificate(presented).is_some_and(|it| {
                it.is_ca()
                    && matches!(it.subject_alternative_name(), Ok(None))
                    && matches!(it.name_constraints(), Ok(None))
            })
    }

    /// Accepts a certificate that `rustls` has rejected with `error`, if it is a valid certificate
    /// of one of the additional kinds. Does not check the host name.
    pub(super) fn reconsider(
        &self,
        error: Error,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some(leaf) = parse_certificate(presented) else { return Err(error) };
        let intermediates = intermediates.iter().take(INTERMEDIATES_MAX);
        let intermediates: Vec<_> = intermediates.filter_map(parse_certificate).collect();
        let authorities: Vec<_> = self.authorities.iter().filter_map(parse_certificate).collect();
        let is_unusual = leaf.version() == X509Version::V1 || leaf.is_ca();
        let result =
            if self.authorities.contains(presented) && (is_unusual || names_issuer(&leaf, &leaf)) {
                self.check_usable(&leaf, now)
            } else if is_unusual {
                self.check_chain(&leaf, &intermediates, &authorities, now)
            } else {
                Err(error)
            };
        result.map_err(|error| {
            let chain = || std::iter::once(&leaf).chain(&intermediates);
            let roots = authorities.iter().filter(|root| chain().any(|it| names_issuer(it, root)));
            chain().chain(roots).find_map(unsupported_key_error).unwrap_or(error)
        })
    }

    /// Checks that the signatures lead from `leaf` to one of the `authorities`.
    fn check_chain<'a>(
        &self,
        leaf: &X509Certificate<'a>,
        intermediates: &[X509Certificate<'a>],
        authorities: &[X509Certificate<'a>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.check_usable(leaf, now)?;
        let mut current = leaf;
        for depth in 0..=intermediates.len() {
            let has_issued = |issuer: &X509Certificate<'_>| {
                names_issuer(current, issuer)
                    && may_issue(issuer, depth)
                    && self.check_usable(issuer, now).is_ok()
                    && is_signed_by(current, issuer)
            };
            if authorities.iter().any(has_issued) {
                return Ok(());
            }
            match intermediates.iter().find(|issuer| issuer.is_ca() && has_issued(issuer)) {
                Some(issuer) => current = issuer,
                None => break,
            }
        }
        Err(CertificateError::UnknownIssuer.into())
    }

    /// Checks the validity period and the extensions of any certificate in a chain.
    fn check_usable(&self, certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now < certificate.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > certificate.validity().not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        let mut extensions = certificate.extensions().iter();
        let error = extensions.find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::ExtendedKeyUsage(usage) => match self.side {
                Side::Client if usage.client_auth => None,
                Side::Server if usage.server_auth => None,
                Side::Client | Side::Server => Some(CertificateError::InvalidPurpose),
            },
            ParsedExtension::BasicConstraints(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::NameConstraints(_)
            | ParsedExtension::SubjectAlternativeName(_) => None,
            ParsedExtension::ParseError { .. } => Some(CertificateError::BadEncoding),
            _ => extension.critical.then_some(CertificateError::UnhandledCriticalExtension),
        });
        error.map_or(Ok(()), |error| Err(error.into()))
    }
}

pub(super) fn parse_certificate<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (rest, certificate) = X509Certificate::from_der(der).ok()?;
    rest.is_empty().then_some(certificate)
}

/// Returns an error that names the key type of `certificate`, if its signatures cannot be verified.
pub(super) fn unsupported_key_error(certificate: &X509Certificate<'_>) -> Option<Error> {
    let unsupported = UnsupportedKey::of(certificate, KeyUse::Verifying)?;
    Some(CertificateError::Other(OtherError(Arc::new(unsupported))).into())
}

fn names_issuer(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    certificate.issuer().as_raw() == issuer.subject().as_raw()
}

/// Returns whether the extensions of `issuer` allow a chain with `depth` intermediates below it.
fn may_issue(issuer: &X509Certificate<'_>, depth: usize) -> bool {
    issuer.extensions().iter().all(|extension| match extension.parsed_extension() {
        ParsedExtension::BasicConstraints(constraints) => {
            constraints.ca
                && constraints.path_len_constraint.is_none_or(|max| depth <= max as usize)
        }
        ParsedExtension::KeyUsage(usage) => usage.key_cert_sign(),
        ParsedExtension::NameConstraints(_) => false,
        _ => true,
    })
}

fn is_signed_by(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    let algorithm = &certificate.signature_algorithm;
    ![OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&algorithm.algorithm)
        && *algorithm == certificate.tbs_certificate.signature
        && certificate.verify_signature(Some(issuer.public_key())).is_ok()
}
