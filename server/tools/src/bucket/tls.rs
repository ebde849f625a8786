//! TLS for the HTTP client. The built-in TLS of `ureq` cannot use the verifier of the other tools,
//! and rejects a self-signed certificate from `openssl req -x509`.

use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;

use steadfast_server::os::ServerVerifier;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};
use ureq::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, Transport,
    TransportAdapter,
};

use crate::client::tls::config_builder;

/// Starts a TLS session on each connection to an `https` URL. By default, it refuses such URLs.
#[derive(Debug, Default)]
pub(super) struct HttpsConnector(Option<Arc<ClientConfig>>);

impl HttpsConnector {
    pub(super) fn new(verifier: ServerVerifier) -> io::Result<Self> {
        Ok(Self(Some(Arc::new(config_builder(verifier)?.with_no_client_auth()))))
    }

    fn session(&self, host: &str) -> io::Result<ClientConnection> {
        let config = self.0.clone().ok_or_else(|| io::Error::other("TLS is not configured"))?;
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        ClientConnection::new(config, name.map_err(io::Error::other)?).map_err(io::Error::other)
    }
}

impl<T: Transport> Connector<T> for HttpsConnector {
    type Out = Either<T, HttpsTransport<T>>;

    fn connect(
        &self,
        to: &ConnectionDetails<'_>,
        plain: Option<T>,
    ) -> Result<Option<Self::Out>, Error> {
        let plain = match plain {
            Some(plain) if to.needs_tls() => plain,
            other => return Ok(other.map(Either::A)),
        };
        let mut session = self.session(to.uri.host().unwrap_or_default())?;
        let mut socket = TransportAdapter::new(plain, Arc::clone(&to.current_time));
        socket.set_timeout(to.timeout);
        session.complete_io(&mut socket)?;
        Ok(Some(Either::B(HttpsTransport {
            session: StreamOwned::new(session, socket),
            plaintext: LazyBuffers::new(
                to.config.input_buffer_size(),
                to.config.output_buffer_size(),
            ),
        })))
    }
}

/// A TLS session over the transport `T`.
pub(super) struct HttpsTransport<T: Transport> {
    session: StreamOwned<ClientConnection, TransportAdapter<T>>,
    plaintext: LazyBuffers,
}

impl<T: Transport> fmt::Debug for HttpsTransport<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HttpsTransport")
    }
}

impl<T: Transport> Transport for HttpsTransport<T> {
    fn is_tls(&self) -> bool {
        true
    }

    fn is_open(&mut self) -> bool {
        self.session.sock.get_mut().is_open()
    }

    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.plaintext
    }

    fn transmit_output(&mut self, bytes: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.session.sock.set_timeout(timeout);
        self.session.write_all(&self.plaintext.output()[..bytes])?;
        Ok(self.session.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.session.sock.set_timeout(timeout);
        let bytes = self.session.read(self.plaintext.input_append_buf())?;
        self.plaintext.input_appended(bytes);
        Ok(bytes > 0)
    }
}
