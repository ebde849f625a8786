//! TLS to a server, by the options that redis-cli has for it.
//!
//! Like redis-cli it asks whether a certificate is of an authority that was named (`--cacert`), not whether it is of the host that was
//! called: authorities made for Redis sign certificates without hosts. Where any authority of the system will do, the host must be the
//! right one, or anybody's certificate would.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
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

use super::Socket;

/// What is said about TLS on a command line.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct TlsArgs {
    /// Speak TLS.
    #[arg(long, global = true)]
    pub(crate) tls: bool,
    /// The name that the server is asked for, if it is not its host.
    #[arg(long, global = true, value_name = "HOST")]
    pub(crate) sni: Option<String>,
    /// A file with the certificates of the authorities to believe; without one, those of the system.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cacert: Option<PathBuf>,
    /// A directory with such files.
    #[arg(long, global = true, value_name = "DIR")]
    pub(crate) cacertdir: Option<PathBuf>,
    /// Believe any certificate.
    #[arg(long, global = true)]
    pub(crate) insecure: bool,
    /// A certificate to show to the server.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// Its private key.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
}

/// A socket with TLS on it.
pub(crate) type Secure = StreamOwned<ClientConnection, Socket>;

/// Shakes hands.
///
/// # Errors
/// One side does not trust the other, or is none for TLS.
pub(super) fn shake(mut session: ClientConnection, mut socket: Socket) -> io::Result<Secure> {
    while session.is_handshaking() {
        session.complete_io(&mut socket).map_err(explained)?;
    }
    Ok(StreamOwned::new(session, socket))
}

/// What is wrong with a server's certificate, and which option helps.
fn explained(error: io::Error) -> io::Error {
    let found = error.get_ref().and_then(|source| source.downcast_ref::<Error>());
    let why = match found {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "the server's certificate is of no authority that is believed here. Name a file with that one's certificate: --cacert"
        }
        Some(Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => {
            "the server's certificate is of another host. Name the authority to believe (--cacert), or the host that it is of (--sni)"
        }
        _ => return error,
    };
    io::Error::other(why)
}

fn unusable(path: &std::path::Path, why: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("cannot use {}: {why}", path.display()))
}

impl TlsArgs {
    /// A session that has not begun.
    ///
    /// # Errors
    /// A file can't be used.
    pub(super) fn session(&self, host: &str) -> io::Result<ClientConnection> {
        let (config, name) = self.client(host)?;
        ClientConnection::new(config, name).map_err(io::Error::other)
    }

    /// Whom to believe and what to show, and the name that the server is asked for.
    ///
    /// # Errors
    /// A file can't be used, or the host is none that a certificate could name.
    pub(crate) fn client(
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
        let verifier: Arc<dyn ServerCertVerifier> = if self.insecure {
            Arc::new(Lenient { by: Judge::Nobody(provider) })
        } else {
            let roots = Arc::new(self.roots()?);
            let strict = WebPkiServerVerifier::builder_with_provider(roots, provider).build();
            let strict = strict.map_err(io::Error::other)?;
            let is_own = self.cacert.is_some() || self.cacertdir.is_some();
            if is_own { Arc::new(Lenient { by: Judge::Authority(strict) }) } else { strict }
        };
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        match (&self.cert, &self.key) {
            (None, None) => Ok(builder.with_no_client_auth()),
            (Some(cert), Some(key)) => {
                let chain = CertificateDer::pem_file_iter(cert).and_then(Iterator::collect);
                let chain = chain.map_err(|why| unusable(cert, why))?;
                let secret = PrivateKeyDer::from_pem_file(key).map_err(|why| unusable(key, why))?;
                builder.with_client_auth_cert(chain, secret).map_err(|why| unusable(cert, why))
            }
            _ => Err(io::Error::other("--cert and --key need each other")),
        }
    }

    fn roots(&self) -> io::Result<RootCertStore> {
        let mut roots = RootCertStore::empty();
        let mut files: Vec<PathBuf> = self.cacert.iter().cloned().collect();
        if let Some(dir) = &self.cacertdir {
            let entries = std::fs::read_dir(dir).map_err(|why| unusable(dir, why))?;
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
                Err(why) if self.cacert.as_ref() == Some(file) => return Err(unusable(file, why)),
                Err(_) => {} // a directory may hold other things
            }
        }
        if roots.is_empty() {
            let why =
                "there is no certificate of an authority to believe: name a file with --cacert";
            return Err(io::Error::other(why));
        }
        Ok(roots)
    }
}

/// Believes more than rustls would by itself.
#[derive(Debug)]
struct Lenient {
    by: Judge,
}

#[derive(Debug)]
enum Judge {
    /// Whoever's certificate an authority has signed.
    Authority(Arc<WebPkiServerVerifier>),
    /// Everybody's.
    Nobody(Arc<crypto::CryptoProvider>),
}

impl ServerCertVerifier for Lenient {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        status: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Judge::Authority(judge) = &self.by else { return Ok(ServerCertVerified::assertion()) };
        // The name is looked at last: a certificate that fails by it alone is one of the authority's.
        match judge.verify_server_cert(certificate, between, name, status, now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            judged => judged,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match &self.by {
            Judge::Authority(judge) => judge.verify_tls12_signature(message, certificate, signed),
            Judge::Nobody(provider) => {
                let known = &provider.signature_verification_algorithms;
                crypto::verify_tls12_signature(message, certificate, signed, known)
            }
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match &self.by {
            Judge::Authority(judge) => judge.verify_tls13_signature(message, certificate, signed),
            Judge::Nobody(provider) => {
                let known = &provider.signature_verification_algorithms;
                crypto::verify_tls13_signature(message, certificate, signed, known)
            }
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        match &self.by {
            Judge::Authority(judge) => judge.supported_verify_schemes(),
            Judge::Nobody(provider) => {
                provider.signature_verification_algorithms.supported_schemes()
            }
        }
    }
}
