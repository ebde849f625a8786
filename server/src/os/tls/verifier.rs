//! Verifies client certificates. In addition to the certificates that `rustls` trusts, it accepts
//! two more kinds, because OpenSSL (and therefore Redis) accepts them:
//!
//! * X.509 v1 certificates. `openssl x509 -req` creates these when no extensions are given, as in
//!   Redis's instructions.
//! * Self-signed certificates that are configured as a CA.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, ring, verify_tls13_signature_with_raw_key,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::FromDer;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

/// A client certificate verifier that also accepts X.509 v1 certificates and the CA certificates
/// themselves.
#[derive(Debug)]
pub(super) struct LenientClientVerifier {
    standard: Arc<dyn ClientCertVerifier>,
    authorities: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl LenientClientVerifier {
    /// Extends the `standard` verifier, using `authorities` for the two additional kinds.
    pub(in crate::os) fn new(
        standard: Arc<dyn ClientCertVerifier>,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Self {
        let algorithms = ring::default_provider().signature_verification_algorithms;
        Self { standard, authorities, algorithms }
    }

    /// Accepts a CA's own certificate, or a v1 certificate issued by a CA, within its validity
    /// period.
    fn verify_legacy(
        &self,
        presented: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let certificate = parse_certificate(presented).ok_or(CertificateError::BadEncoding)?;
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let now = ASN1Time::from_timestamp(now).map_err(|_| CertificateError::Expired)?;
        if !certificate.validity().is_valid_at(now) {
            return Err(CertificateError::Expired);
        }
        if self.authorities.iter().any(|trusted| trusted == presented) {
            return Ok(());
        }
        let signed_by = &certificate.signature_algorithm;
        let is_weak = [OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&signed_by.algorithm);
        let is_issuer = |authority: &CertificateDer<'_>| {
            parse_certificate(authority).is_some_and(|authority| {
                authority.subject().as_raw() == certificate.issuer().as_raw()
                    && authority.validity().is_valid_at(now)
                    && certificate.verify_signature(Some(authority.public_key())).is_ok()
            })
        };
        let is_well_formed = !is_weak && *signed_by == certificate.tbs_certificate.signature;
        let is_known = is_well_formed && self.authorities.iter().any(is_issuer);
        if is_known { Ok(()) } else { Err(CertificateError::UnknownIssuer) }
    }
}

fn parse_certificate<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (rest, certificate) = X509Certificate::from_der(der).ok()?;
    rest.is_empty().then_some(certificate)
}

/// Parses an X.509 v1 certificate, which `rustls` cannot do. Returns `None` for any other kind.
fn parse_v1<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    parse_certificate(der).filter(|certificate| certificate.version() == X509Version::V1)
}

fn bad_signature() -> Error {
    CertificateError::BadSignature.into()
}

impl ClientCertVerifier for LenientClientVerifier {
    fn offer_client_auth(&self) -> bool {
        self.standard.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.standard.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.standard.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let standard = self.standard.verify_client_cert(end_entity, intermediates, now);
        // `rustls` reports both additional kinds as `Other`.
        let is_legacy =
            matches!(standard, Err(Error::InvalidCertificate(CertificateError::Other(_))))
                && (parse_v1(end_entity).is_some() || self.authorities.contains(end_entity));
        if !is_legacy {
            return standard;
        }
        self.verify_legacy(end_entity, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = parse_v1(cert) else {
            return self.standard.verify_tls12_signature(message, cert, dss);
        };
        let key = &certificate.public_key().subject_public_key.data;
        let mut schemes = self.algorithms.mapping.iter();
        let (_, algorithms) =
            schemes.find(|(scheme, _)| *scheme == dss.scheme).ok_or_else(bad_signature)?;
        let is_valid = algorithms
            .iter()
            .any(|algorithm| algorithm.verify_signature(key, message, dss.signature()).is_ok());
        if is_valid { Ok(HandshakeSignatureValid::assertion()) } else { Err(bad_signature()) }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = parse_v1(cert) else {
            return self.standard.verify_tls13_signature(message, cert, dss);
        };
        let key = SubjectPublicKeyInfoDer::from(certificate.public_key().raw);
        verify_tls13_signature_with_raw_key(message, &key, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}
