//! Client-side TLS, configured with redis-cli's options.
//!
//! With an explicit CA (`--cacert`), the certificate chain is verified but the host name is not.
//! This matches redis-cli, and certificates issued for Redis often contain no host names. With the
//! system trust store, the host name is also verified. Otherwise, any publicly trusted certificate
//! would be accepted.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use socket2::Socket;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme, StreamOwned, crypto,
};

/// The TLS flags.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct TlsArgs {
    /// Connect with TLS.
    #[arg(long, global = true)]
    pub(crate) tls: bool,
    /// The server name to request (SNI). Defaults to the host.
    #[arg(long, global = true, value_name = "HOST")]
    pub(crate) sni: Option<String>,
    /// A file of trusted CA certificates. Defaults to the system's trust store.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cacert: Option<PathBuf>,
    /// A directory of trusted CA certificates.
    #[arg(long, global = true, value_name = "DIR")]
    pub(crate) cacertdir: Option<PathBuf>,
    /// Do not verify the server's certificate.
    #[arg(long, global = true)]
    pub(crate) insecure: bool,
    /// The client certificate to present to the server.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// The private key of the client certificate.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
}

/// A TLS stream over a socket.
pub(crate) type TlsStream = StreamOwned<ClientConnection, Socket>;

/// Completes the TLS handshake.
///
/// # Errors
/// Fails if either side rejects the other's certificate, or if the server does not use TLS.
pub(super) fn handshake(
    mut session: ClientConnection,
    mut socket: Socket,
) -> io::Result<TlsStream> {
    while session.is_handshaking() {
        session.complete_io(&mut socket).map_err(explain_certificate_error)?;
    }
    Ok(StreamOwned::new(session, socket))
}

/// Rewrites common certificate errors to name the option that fixes them.
fn explain_certificate_error(error: io::Error) -> io::Error {
    let found = error.get_ref().and_then(|source| source.downcast_ref::<Error>());
    let message = match found {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "the server's certificate is not signed by a trusted CA. Pass the CA certificate with \
             --cacert"
        }
        Some(Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => {
            "the server's certificate is for a different host. Pass the CA certificate with \
             --cacert, or the certificate's host name with --sni"
        }
        _ => return error,
    };
    io::Error::other(message)
}

fn file_error(path: &std::path::Path, error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("cannot use {}: {error}", path.display()))
}

impl TlsArgs {
    /// Creates a TLS session that is ready for the handshake.
    ///
    /// # Errors
    /// Fails if a certificate or key file is unreadable or invalid.
    pub(super) fn session(&self, host: &str) -> io::Result<ClientConnection> {
        let (config, name) = self.client_config(host)?;
        ClientConnection::new(config, name).map_err(io::Error::other)
    }

    /// Returns the rustls configuration and the server name to request.
    ///
    /// # Errors
    /// Fails if a certificate or key file is unreadable or invalid, or if the host is not a valid
    /// server name.
    pub(crate) fn client_config(
        &self,
        host: &str,
    ) -> io::Result<(Arc<ClientConfig>, ServerName<'static>)> {
        let name = self.sni.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        Ok((Arc::new(self.config()?), name))
    }

    fn config(&self) -> io::Result<ClientConfig> {
        let provider = Arc::new(crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?;
        let algorithms = provider.signature_verification_algorithms;
        let verifier: Arc<dyn ServerCertVerifier> = if self.insecure {
            Arc::new(LenientVerifier { standard: None, algorithms })
        } else {
            let roots = Arc::new(self.roots()?);
            let strict = WebPkiServerVerifier::builder_with_provider(roots, provider).build();
            let strict = strict.map_err(io::Error::other)?;
            let has_custom_ca = self.cacert.is_some() || self.cacertdir.is_some();
            if has_custom_ca {
                Arc::new(LenientVerifier { standard: Some(strict), algorithms })
            } else {
                strict
            }
        };
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        match (&self.cert, &self.key) {
            (None, None) => Ok(builder.with_no_client_auth()),
            (Some(cert), Some(key)) => {
                let chain = CertificateDer::pem_file_iter(cert).and_then(Iterator::collect);
                let chain = chain.map_err(|error| file_error(cert, error))?;
                let secret =
                    PrivateKeyDer::from_pem_file(key).map_err(|error| file_error(key, error))?;
                builder
                    .with_client_auth_cert(chain, secret)
                    .map_err(|error| file_error(cert, error))
            }
            _ => Err(io::Error::other("--cert and --key must be used together")),
        }
    }

    fn roots(&self) -> io::Result<RootCertStore> {
        let mut roots = RootCertStore::empty();
        let mut files: Vec<PathBuf> = self.cacert.iter().cloned().collect();
        if let Some(dir) = &self.cacertdir {
            let entries = std::fs::read_dir(dir).map_err(|error| file_error(dir, error))?;
            files.extend(entries.filter_map(|entry| Some(entry.ok()?.path())));
        }
        if files.is_empty() {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        for file in &files {
            let found = CertificateDer::pem_file_iter(file);
            let found: Result<Vec<_>, _> = found.and_then(Iterator::collect);
            match found {
                Ok(found) => drop(roots.add_parsable_certificates(found)),
                Err(error) if self.cacert.as_ref() == Some(file) => {
                    return Err(file_error(file, error));
                }
                Err(_) => {} // the directory may contain other files
            }
        }
        if roots.is_empty() {
            let error = "no trusted CA certificates found; specify a file with --cacert";
            return Err(io::Error::other(error));
        }
        Ok(roots)
    }
}

/// A certificate verifier that skips some of the standard rustls checks.
#[derive(Debug)]
struct LenientVerifier {
    /// Checks that a trusted CA has signed the certificate. Its check of the host name is ignored.
    /// With `None`, any certificate is accepted.
    standard: Option<Arc<WebPkiServerVerifier>>,
    algorithms: crypto::WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for LenientVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        status: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(verifier) = &self.standard else {
            return Ok(ServerCertVerified::assertion());
        };
        // The name is checked last, so a name mismatch implies that the chain is valid.
        match verifier.verify_server_cert(certificate, intermediates, name, status, now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
