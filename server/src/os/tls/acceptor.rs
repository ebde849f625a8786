//! TLS handshakes with clients, on a thread of their own: a signature takes as long as a thousand commands. What goes wrong is said in the
//! log, so that whoever runs the server understands it, and at a bounded rate: anybody can do wrong.

use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use steadfast_replication::ports::Clock;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};
use tokio_rustls::server::TlsStream;

use crate::os::clock::SystemClock;

/// How long a client may take. It counts against `maxclients` meanwhile.
pub(in crate::os) const HANDSHAKE_MAX: Duration = Duration::from_secs(30);
/// Lines of the log in a minute at the most.
const LINES_MAX: u32 = 10;
const MINUTE: Duration = Duration::from_secs(60);

/// One that is to be done.
pub(in crate::os) struct Handshake {
    pub(in crate::os) acceptor: TlsAcceptor,
    pub(in crate::os) stream: TcpStream,
    pub(in crate::os) address: SocketAddr,
    /// How long it may take.
    pub(in crate::os) patience: Duration,
    /// Who waits for it.
    pub(in crate::os) shaken: oneshot::Sender<io::Result<TlsStream<TcpStream>>>,
}

impl Handshake {
    /// Does it, unless nobody waits for it any more.
    pub(super) async fn shake(self) {
        let Self { acceptor, stream, address, patience, mut shaken } = self;
        let handshake = async {
            // This thread polls the socket meanwhile, so that a client can connect while a script blocks the event loop.
            acceptor.accept(TcpStream::from_std(stream.into_std()?)?).await
        };
        let ended = tokio::select! {
            biased; // either will do
            () = shaken.closed() => return,
            ended = timeout(patience, handshake) => ended,
        };
        let ended = ended.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if let Err(why) = &ended
            && let Some(why) = explained(why)
        {
            complain(&format!("no TLS with a client at {address}: {why}"));
        }
        let _ = shaken.send(ended); // it may have gone meanwhile
    }
}

/// What went wrong, for people; none if a connection has only ended, as those of probes do.
fn explained(error: &io::Error) -> Option<String> {
    let found = error.get_ref().and_then(|source| source.downcast_ref::<Error>());
    let text = match found {
        None if error.kind() == io::ErrorKind::TimedOut => {
            "it did not finish the handshake in time"
        }
        None => return None,
        Some(Error::InvalidMessage(_)) => {
            "what it sends is no TLS. Does it mean the port without (--port), or lack an option such as --tls?"
        }
        Some(Error::NoCertificatesPresented) => {
            "it has shown no certificate, and --tls-auth-clients wants one (`no` and `optional` do not)"
        }
        Some(Error::InvalidCertificate(wrong)) => return Some(of_certificate(wrong)),
        Some(Error::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
        )) => {
            "it speaks no version of TLS that is allowed here (--tls-protocols; there is none before TLSv1.2)"
        }
        Some(Error::AlertReceived(AlertDescription::UnknownCA)) => {
            "it does not know the authority that has made this node's certificate (--tls-cert-file): give the client that one's"
        }
        Some(Error::AlertReceived(alert)) => {
            return Some(format!(
                "it has refused this node's certificate, or what was offered ({alert:?})"
            ));
        }
        Some(other) => return Some(other.to_string()),
    };
    Some(text.to_owned())
}

fn of_certificate(wrong: &CertificateError) -> String {
    let text = match wrong {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate is of no authority that is trusted here (--tls-ca-cert-file, --tls-ca-cert-dir)"
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "its certificate has ended"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "its certificate does not count yet: compare the clocks"
        }
        other => return format!("its certificate is not taken: {other}"),
    };
    text.to_owned()
}

/// Says it in the log, or counts it.
fn complain(text: &str) {
    /// Since when lines are counted, how many there were, and how many there would have been.
    static SAID: Mutex<(Duration, u32, u32)> = Mutex::new((Duration::ZERO, 0, 0));
    let now = SystemClock.monotonic();
    let mut said = SAID.lock().expect("nobody panics who holds it");
    let (since, lines, left_out) = &mut *said;
    if now >= *since + MINUTE {
        if *left_out > 0 {
            tracing::warn!("no TLS with {left_out} more connections of clients until now");
        }
        (*since, *lines, *left_out) = (now, 0, 0);
    }
    if *lines < LINES_MAX {
        *lines += 1;
        tracing::warn!("{text}");
    } else {
        *left_out += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::net::TcpListener;
    use tokio_rustls::rustls::ServerConfig;
    use tokio_rustls::rustls::crypto::ring;
    use tokio_rustls::rustls::server::ResolvesServerCertUsingSni;

    use super::*;

    /// Who connects and says nothing is cut off.
    #[test]
    fn silence_has_an_end() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("the system has room").block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a port");
            let client = TcpStream::connect(listener.local_addr().expect("it is bound")).await;
            let (stream, address) = listener.accept().await.expect("one has connected");
            let config = ServerConfig::builder_with_provider(ring::default_provider().into())
                .with_safe_default_protocol_versions()
                .expect("there are some")
                .with_no_client_auth()
                .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
            let acceptor = Arc::new(config).into();
            let (shaken, waits) = oneshot::channel();
            let patience = Duration::from_millis(1);
            Handshake { acceptor, stream, address, patience, shaken }.shake().await;
            let ended = waits.await.expect("it is told").expect_err("nobody has shaken hands");
            assert_eq!(ended.kind(), io::ErrorKind::TimedOut);
            assert!(explained(&ended).is_some_and(|why| why.contains("in time")));
            drop(client);
        });
    }
}
