//! Test certificate authorities and the certificate files that they issue.

use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd,
};
use steadfast_server::config::TlsSettings;

use crate::harness::TempDir;

pub(crate) type Authority = CertifiedIssuer<'static, KeyPair>;

/// Creates a certificate authority with a unique name.
pub(crate) fn authority() -> Authority {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let mut params = CertificateParams::default();
    let name = format!("authority {}", COUNT.fetch_add(1, Ordering::Relaxed));
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().expect("generate key");
    CertifiedIssuer::self_signed(params, key).expect("sign certificate")
}

/// A certificate, its key and a CA certificate, stored in a temporary directory.
pub(crate) struct Identity {
    pub(crate) settings: TlsSettings,
    directory: TempDir,
}

impl Identity {
    /// Creates an identity for `host` that is signed by `issuer` and trusts `trusted`.
    pub(crate) fn new(host: &str, issuer: &Authority, trusted: &Authority) -> Self {
        Self::expiring_in(host, issuer, trusted, 2100)
    }

    /// Like `new`, but the certificate expires on January 1 of `year`.
    pub(crate) fn expiring_in(
        host: &str,
        issuer: &Authority,
        trusted: &Authority,
        year: i32,
    ) -> Self {
        let directory = TempDir::new();
        write_certificate(directory.path(), host, issuer, year);
        let file = |name: &str| directory.path().join(name).to_string_lossy().into_owned();
        std::fs::write(file("ca.crt"), trusted.pem()).expect("write file");
        let settings = TlsSettings {
            cluster: true,
            certificate: file("node.crt"),
            key: file("node.key"),
            ca_file: file("ca.crt"),
            ..TlsSettings::default()
        };
        Self { settings, directory }
    }

    /// Replaces the certificate and the key in the same files.
    pub(crate) fn renew(&self, host: &str, issuer: &Authority) {
        write_certificate(self.directory.path(), host, issuer, 2100);
    }

    /// Returns the command-line flags that make a node use this identity.
    pub(crate) fn flags(&self) -> Vec<&str> {
        let TlsSettings { certificate, key, ca_file, .. } = &self.settings;
        let [certificate, key, authority] = [certificate, key, ca_file].map(String::as_str);
        vec!["--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", authority]
    }
}

fn write_certificate(directory: &Path, host: &str, issuer: &Authority, year: i32) {
    let key = KeyPair::generate().expect("generate key");
    let mut params = CertificateParams::new([host.to_owned()]).expect("valid host name");
    params.not_after = date_time_ymd(year, 1, 1);
    let certificate = params.signed_by(&key, issuer).expect("sign certificate");
    for (name, pem) in [("node.crt", certificate.pem()), ("node.key", key.serialize_pem())] {
        std::fs::write(directory.join(name), pem).expect("write file");
    }
}
