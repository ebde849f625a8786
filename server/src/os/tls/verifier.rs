//! Whose certificates are taken from clients: what `rustls` trusts, and two kinds that it does not take and OpenSSL does, by which Redis
//! goes. People make both by hand: certificates of X.509's first version (`openssl x509 -req` without extensions, also in Redis's own
//! instructions), and one that signs itself and is named as the authority.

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

/// See the file's head.
#[derive(Debug)]
pub(super) struct ClientCertificates {
    usual: Arc<dyn ClientCertVerifier>,
    authorities: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertificates {
    /// What `usual` trusts, and the two other kinds by these authorities.
    pub(in crate::os) fn new(
        usual: Arc<dyn ClientCertVerifier>,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Self {
        let algorithms = ring::default_provider().signature_verification_algorithms;
        Self { usual, authorities, algorithms }
    }

    /// Whether a certificate of the two other kinds is trusted: an authority's own is, and one of the first version that an authority has
    /// made; while their time is.
    fn judge(&self, shown: &CertificateDer<'_>, now: UnixTime) -> Result<(), CertificateError> {
        let certificate = parsed(shown).ok_or(CertificateError::BadEncoding)?;
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let now = ASN1Time::from_timestamp(now).map_err(|_| CertificateError::Expired)?;
        if !certificate.validity().is_valid_at(now) {
            return Err(CertificateError::Expired);
        }
        if self.authorities.iter().any(|own| own == shown) {
            return Ok(());
        }
        let signed_by = &certificate.signature_algorithm;
        let is_weak = [OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&signed_by.algorithm);
        let made_it = |authority: &CertificateDer<'_>| {
            parsed(authority).is_some_and(|authority| {
                authority.subject().as_raw() == certificate.issuer().as_raw()
                    && authority.validity().is_valid_at(now)
                    && certificate.verify_signature(Some(authority.public_key())).is_ok()
            })
        };
        let is_whole = !is_weak && *signed_by == certificate.tbs_certificate.signature;
        let is_known = is_whole && self.authorities.iter().any(made_it);
        if is_known { Ok(()) } else { Err(CertificateError::UnknownIssuer) }
    }
}

fn parsed<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (rest, certificate) = X509Certificate::from_der(der).ok()?;
    rest.is_empty().then_some(certificate)
}

/// Of one that `rustls` does not read.
fn is_of_first_version(shown: &CertificateDer<'_>) -> bool {
    parsed(shown).is_some_and(|certificate| certificate.version() == X509Version::V1)
}

fn bad_signature() -> Error {
    CertificateError::BadSignature.into()
}

impl ClientCertVerifier for ClientCertificates {
    fn offer_client_auth(&self) -> bool {
        self.usual.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.usual.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.usual.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let usual = self.usual.verify_client_cert(end_entity, intermediates, now);
        // What is wrong with it in no named way: it may be one of the two kinds.
        let is_other = matches!(usual, Err(Error::InvalidCertificate(CertificateError::Other(_))))
            && (is_of_first_version(end_entity) || self.authorities.contains(end_entity));
        if !is_other {
            return usual;
        }
        self.judge(end_entity, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if !is_of_first_version(cert) {
            return self.usual.verify_tls12_signature(message, cert, dss);
        }
        let certificate = parsed(cert).ok_or_else(bad_signature)?;
        let key = &certificate.public_key().subject_public_key.data;
        let mut schemes = self.algorithms.mapping.iter();
        let (_, algorithms) =
            schemes.find(|(scheme, _)| *scheme == dss.scheme).ok_or_else(bad_signature)?;
        let fits = algorithms
            .iter()
            .any(|algorithm| algorithm.verify_signature(key, message, dss.signature()).is_ok());
        if fits { Ok(HandshakeSignatureValid::assertion()) } else { Err(bad_signature()) }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if !is_of_first_version(cert) {
            return self.usual.verify_tls13_signature(message, cert, dss);
        }
        let certificate = parsed(cert).ok_or_else(bad_signature)?;
        let key = SubjectPublicKeyInfoDer::from(certificate.public_key().raw);
        verify_tls13_signature_with_raw_key(message, &key, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}
