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
use steadfast_server::config::TlsError;
use steadfast_server::config::redact_path;
use steadfast_server::os::{
    SUPPORTED_KEY_TYPES, ServerVerifier, crypto_provider, load_identity, read_certificates,
};
use tokio_rustls::rustls::client::WantsClientCert;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, ConfigBuilder, Error,
    StreamOwned,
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
pub(crate) fn explain_certificate_error(error: io::Error) -> io::Error {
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
        Some(Error::InvalidCertificate(CertificateError::Other(reason))) => {
            &format!("the server's certificate was rejected: {reason}")
        }
        Some(Error::AlertReceived(AlertDescription::HandshakeFailure)) => &format!(
            "the server has ended the handshake. It may require --cert, or its certificate may \
             have an unsupported key type. {SUPPORTED_KEY_TYPES}"
        ),
        Some(Error::InvalidMessage(_)) => "the server does not use TLS on this port",
        _ => return error,
    };
    io::Error::new(error.kind(), message)
}

/// Starts the configuration of a client that checks servers with `verifier`.
pub(crate) fn config_builder(
    verifier: ServerVerifier,
) -> io::Result<ConfigBuilder<ClientConfig, WantsClientCert>> {
    let builder = ClientConfig::builder_with_provider(crypto_provider());
    let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?;
    Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)))
}

fn file_error(path: &std::path::Path, error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("cannot use {}: {error}", redact_path(&path.to_string_lossy())))
}

impl TlsArgs {
    /// Returns what to check if a node has accepted a connection but has not answered properly.
    pub(crate) const fn advice(&self) -> &'static str {
        if self.tls {
            "Check that this is the node's TLS port, and pass a --cert and --key that it trusts"
        } else {
            "If this is the node's TLS port, add --tls"
        }
    }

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
        let builder = config_builder(self.verifier()?)?;
        match (&self.cert, &self.key) {
            (None, None) => Ok(builder.with_no_client_auth()),
            (Some(cert), Some(key)) => {
                let (cert, key) = (cert.to_string_lossy(), key.to_string_lossy());
                let identity =
                    load_identity(["cert", "key"], [&cert, &key]).map_err(|error| match error {
                        TlsError::File { path, source, .. } => file_error(path.as_ref(), source),
                        error => io::Error::other(error),
                    })?;
                Ok(builder.with_client_cert_resolver(identity))
            }
            _ => Err(io::Error::other("--cert and --key must be used together")),
        }
    }

    fn verifier(&self) -> io::Result<ServerVerifier> {
        if self.insecure {
            return Ok(ServerVerifier::INSECURE);
        }
        let verifier = if self.cacert.is_some() || self.cacertdir.is_some() {
            ServerVerifier::new(self.authorities()?, false)
        } else {
            ServerVerifier::new(rustls_native_certs::load_native_certs().certs, true)
        };
        verifier.ok_or_else(|| {
            io::Error::other("no trusted CA certificates found; specify a file with --cacert")
        })
    }

    /// Returns the certificates in `--cacert` and `--cacertdir`.
    fn authorities(&self) -> io::Result<Vec<CertificateDer<'static>>> {
        let mut authorities = Vec::new();
        let mut files: Vec<PathBuf> = self.cacert.iter().cloned().collect();
        if let Some(dir) = &self.cacertdir {
            let entries = std::fs::read_dir(dir).map_err(|error| file_error(dir, error))?;
            files.extend(entries.filter_map(|entry| Some(entry.ok()?.path())));
        }
        for file in &files {
            match read_certificates(file) {
                Ok(found) => authorities.extend(found),
                Err(error) if self.cacert.as_ref() == Some(file) => {
                    return Err(file_error(file, error));
                }
                Err(_) => {} // the directory may contain other files
            }
        }
        Ok(authorities)
    }
}
