//! Certificates and keys, as they lie on the disk: read at the start, when CONFIG SET says so, and by themselves when the files have
//! changed. What was read holds for new connections. Files that can't be used leave in force what was read before.
//!
//! A thread of its own looks at the files, and shakes hands with clients (`acceptor.rs`): a signature takes about as long as a thousand
//! commands.
//!
//! `rustls` does it: a TLS that is safe by its defaults, kept up and audited. Of its two cryptographic backends `ring` is used, which
//! needs nothing to be built with that Lua does not need as well.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::interval;
use tokio_rustls::rustls::crypto::{GetRandomFailed, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{NoServerSessionStorage, ProducesTickets, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::ticketer::TicketRotator;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, Error, RootCertStore, ServerConfig, SupportedProtocolVersion,
    version,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::acceptor::Handshake;
use super::verifier::ClientCertificates;
use crate::config::{AuthClients, TlsError, TlsSettings};

/// How often files are looked at. What has changed is read once it was the same at two looks: a certificate may be there, and its key not.
const LOOK: Duration = Duration::from_secs(2);

/// See the file's head. All that are cloned from one go by the same.
#[derive(Clone)]
pub struct Credentials {
    held: Arc<Mutex<Held>>,
    pub(in crate::os) handshakes: mpsc::UnboundedSender<Handshake>,
}

#[derive(Default)]
struct Held {
    settings: TlsSettings,
    tls: Tls,
    /// The files as they were when they were last read, or could not be.
    files: Vec<Option<Stamp>>,
}

/// What is in force; none where nobody speaks TLS.
#[derive(Clone, Default)]
pub(in crate::os) struct Tls {
    /// With clients.
    pub(in crate::os) clients: Option<TlsAcceptor>,
    /// With other nodes: those that call, and those that are called.
    pub(super) nodes: Option<(TlsAcceptor, TlsConnector)>,
}

/// What tells a file from its successor.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Stamp {
    file: (u64, u64),
    bytes: u64,
    changed: (i64, i64),
}

impl From<Metadata> for Stamp {
    fn from(of: Metadata) -> Self {
        Self { file: (of.dev(), of.ino()), bytes: of.len(), changed: (of.ctime(), of.ctime_nsec()) }
    }
}

impl Credentials {
    /// Reads what the settings name, if anybody speaks TLS.
    ///
    /// # Errors
    /// A file or setting cannot be used, or the handshake thread cannot start.
    pub fn new(settings: &TlsSettings) -> Result<Self, TlsError> {
        let (handshakes, asked) = mpsc::unbounded_channel();
        let credentials = Self { held: Arc::default(), handshakes };
        credentials.read(settings)?();
        if settings.is_used() {
            let held = Arc::clone(&credentials.held);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let began = runtime.and_then(|runtime| {
                let tend = move || runtime.block_on(tend(&held, asked));
                std::thread::Builder::new().name("steadfast-tls".to_owned()).spawn(tend)
            });
            began.map_err(TlsError::Thread)?;
        }
        Ok(credentials)
    }

    /// Reads what the settings name; what it answers puts that in force.
    ///
    /// # Errors
    /// As `new`.
    pub(crate) fn read(&self, settings: &TlsSettings) -> Result<Box<dyn FnOnce()>, TlsError> {
        let (held, new) = (Arc::clone(&self.held), Held::read(settings)?);
        Ok(Box::new(move || *lock(&held) = new))
    }

    /// What is in force.
    pub(in crate::os) fn now(&self) -> Tls {
        lock(&self.held).tls.clone()
    }
}

fn lock(held: &Mutex<Held>) -> MutexGuard<'_, Held> {
    held.lock().expect("nobody panics who holds it")
}

/// Looks at files and shakes hands, until nobody asks any more.
async fn tend(held: &Mutex<Held>, mut asked: mpsc::UnboundedReceiver<Handshake>) {
    let (mut look, mut seen) = (interval(LOOK), None);
    loop {
        tokio::select! {
            biased; // clients without end must not keep it from looking
            _ = look.tick() => look_at_files(held, &mut seen),
            handshake = asked.recv() => match handshake {
                Some(handshake) => drop(tokio::spawn(handshake.shake())),
                None => return,
            },
        }
    }
}

/// Reads files that have changed, and are as they were at the last look, which is `seen`.
fn look_at_files(held: &Mutex<Held>, seen: &mut Option<Vec<Option<Stamp>>>) {
    let (settings, read) = {
        let held = lock(held);
        (held.settings.clone(), held.files.clone())
    };
    let now = stamps(&settings);
    if now == read || seen.replace(now.clone()).as_ref() != Some(&now) {
        return;
    }
    let new = Held::read(&settings);
    let mut held = lock(held);
    if held.settings != settings {
        return; // CONFIG SET was faster
    }
    match new {
        Ok(new) => {
            *held = new;
            tracing::info!("certificates have changed on the disk: new connections go by them");
        }
        Err(why) => {
            held.files = now; // it is said once
            tracing::error!(
                "certificates have changed on the disk, and the old ones stay in force: {why}"
            );
        }
    }
}

/// The files that settings name, each as it is now.
fn stamps(settings: &TlsSettings) -> Vec<Option<Stamp>> {
    let TlsSettings { certificate, key, client_certificate, client_key, authority, .. } = settings;
    let named = [certificate, key, client_certificate, client_key, authority];
    let named = named.into_iter().filter(|path| !path.is_empty()).map(PathBuf::from);
    let more = files_in(&settings.authorities).unwrap_or_default();
    named.chain(more).map(|path| fs::metadata(path).ok().map(Stamp::from)).collect()
}

/// The files of a directory, in order; none if it is not named.
fn files_in(directory: &str) -> std::io::Result<Vec<PathBuf>> {
    if directory.is_empty() {
        return Ok(Vec::new());
    }
    let all = fs::read_dir(directory)?.collect::<std::io::Result<Vec<_>>>()?;
    let mut files: Vec<PathBuf> =
        all.into_iter().map(|entry| entry.path()).filter(|path| path.is_file()).collect();
    files.sort();
    Ok(files)
}

/// What is wrong with a file.
fn unusable(
    flag: &'static str,
    path: &str,
    why: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> TlsError {
    TlsError::File { flag, path: path.to_owned(), source: why.into() }
}

fn certificates(flag: &'static str, path: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let read = CertificateDer::pem_file_iter(path);
    let read = read.and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match read {
        Err(error) => Err(unusable(flag, path, error)),
        Ok(none) if none.is_empty() => Err(unusable(flag, path, "there is no certificate in it")),
        Ok(some) => Ok(some),
    }
}

const ENCRYPTED_KEY: &str = "keys with a passphrase are not supported; remove it with `openssl pkey -in key.pem -out plain.pem`";

/// Whether a PEM file holds a key with a passphrase, in PKCS #8 or in OpenSSL's older format.
fn is_encrypted(pem: &str) -> bool {
    pem.contains("BEGIN ENCRYPTED PRIVATE KEY") || pem.contains("Proc-Type: 4,ENCRYPTED")
}

/// A certificate with its key. `flags` say which files they are in.
fn identity(
    flags: [&'static str; 2],
    [certificate, key]: [&str; 2],
) -> Result<Arc<SingleCertAndKey>, TlsError> {
    let chain = certificates(flags[0], certificate)?;
    if fs::read_to_string(key).is_ok_and(|text| is_encrypted(&text)) {
        return Err(unusable(flags[1], key, ENCRYPTED_KEY));
    }
    let secret =
        PrivateKeyDer::from_pem_file(key).map_err(|error| unusable(flags[1], key, error))?;
    let signs =
        ring::sign::any_supported_type(&secret).map_err(|error| unusable(flags[1], key, error))?;
    let certified = CertifiedKey::new(chain, signs);
    match certified.keys_match() {
        Err(Error::InconsistentKeys(_)) => {
            Err(unusable(flags[1], key, format!("it is not the key of {certificate}")))
        }
        // Others may take what this library does not read: certificates of X.509's first version.
        Ok(()) | Err(Error::InvalidCertificate(CertificateError::Other(_))) => {
            Ok(Arc::new(certified.into()))
        }
        Err(error) => Err(unusable(flags[0], certificate, error)),
    }
}

/// The authorities that are trusted, and their certificates.
type Authorities = (Arc<RootCertStore>, Vec<CertificateDer<'static>>);

fn authorities(settings: &TlsSettings) -> Result<Authorities, TlsError> {
    let TlsSettings { authority, authorities, .. } = settings;
    let (mut roots, mut all) = (RootCertStore::empty(), Vec::new());
    let mut add = |flag, path: &str| -> Result<(), TlsError> {
        for root in certificates(flag, path)? {
            roots.add(root.clone()).map_err(|error| unusable(flag, path, error))?;
            all.push(root);
        }
        Ok(())
    };
    if !authority.is_empty() {
        add("tls-ca-cert-file", authority)?;
    }
    let flag = "tls-ca-cert-dir";
    for path in files_in(authorities).map_err(|error| unusable(flag, authorities, error))? {
        add(flag, &path.to_string_lossy())?;
    }
    if roots.is_empty() {
        return Err(unusable(flag, authorities, "there is no certificate in it"));
    }
    Ok((Arc::new(roots), all))
}

impl Held {
    fn read(settings: &TlsSettings) -> Result<Self, TlsError> {
        let files = stamps(settings); // first: what changes while they are read is read again
        settings.validate()?;
        let tls = if settings.is_used() { Tls::read(settings)? } else { Tls::default() };
        Ok(Self { settings: settings.clone(), tls, files })
    }
}

impl Tls {
    fn read(settings: &TlsSettings) -> Result<Self, TlsError> {
        let own = [settings.certificate.as_str(), &settings.key];
        let own = identity(["tls-cert-file", "tls-key-file"], own)?;
        let mut tls = Self::default();
        if settings.port > 0 {
            tls.clients = Some(with_clients(settings, Arc::clone(&own))?);
        }
        if settings.cluster {
            tls.nodes = Some(with_nodes(settings, own)?);
        }
        Ok(tls)
    }
}

/// Sessions as clients keep them, under keys that live as long as this.
#[derive(Debug)]
struct Tickets(Arc<dyn ProducesTickets>);

impl Tickets {
    fn new() -> Result<Self, GetRandomFailed> {
        ring::Ticketer::new().map(Self).map_err(|_| GetRandomFailed)
    }
}

impl ProducesTickets for Tickets {
    fn enabled(&self) -> bool {
        self.0.enabled()
    }

    fn lifetime(&self) -> u32 {
        self.0.lifetime()
    }

    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        self.0.encrypt(plain)
    }

    fn decrypt(&self, cipher: &[u8]) -> Option<Vec<u8>> {
        self.0.decrypt(cipher)
    }
}

const VERSIONS: &str = "the backend knows the versions of TLS that are safe";

fn with_clients(
    settings: &TlsSettings,
    own: Arc<SingleCertAndKey>,
) -> Result<TlsAcceptor, TlsError> {
    let provider = Arc::new(ring::default_provider());
    let versions: [(&str, &'static SupportedProtocolVersion); 2] =
        [("TLSv1.3", &version::TLS13), ("TLSv1.2", &version::TLS12)];
    let allowed = versions.into_iter().filter(|(name, _)| settings.allows(name));
    let allowed: Vec<_> = allowed.map(|(_, version)| version).collect();
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&allowed)
        .map_err(|source| TlsError::Protocols { protocols: settings.protocols.clone(), source })?;
    let builder = if settings.auth_clients == AuthClients::No {
        builder.with_no_client_auth()
    } else {
        let (roots, all) = authorities(settings)?;
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
        let verifier = match settings.auth_clients {
            AuthClients::Optional => verifier.allow_unauthenticated(),
            AuthClients::Yes | AuthClients::No => verifier,
        };
        let usual = verifier
            .build()
            .map_err(|error| unusable("tls-ca-cert-file", &settings.authority, error))?;
        builder.with_client_cert_verifier(Arc::new(ClientCertificates::new(usual, all)))
    };
    let mut server = builder.with_cert_resolver(own);
    server.ignore_client_order = settings.prefers_own_ciphers;
    if settings.resumes && !settings.resumes_within.is_zero() {
        // Keys make tickets for so long, and read them for twice that.
        let seconds = u32::try_from(settings.resumes_within.as_secs() / 2).unwrap_or(u32::MAX);
        let tickets = TicketRotator::new(seconds.max(1), || Ok(Box::new(Tickets::new()?)));
        server.ticketer = Arc::new(tickets.map_err(TlsError::TicketKeys)?);
    } else {
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});
    }
    Ok(Arc::new(server).into())
}

fn with_nodes(
    settings: &TlsSettings,
    own: Arc<SingleCertAndKey>,
) -> Result<(TlsAcceptor, TlsConnector), TlsError> {
    let provider = Arc::new(ring::default_provider());
    let (roots, _) = authorities(settings)?;
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
    let verifier = verifier.build();
    let verifier =
        verifier.map_err(|error| unusable("tls-ca-cert-file", &settings.authority, error))?;
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect(VERSIONS)
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::clone(&own) as _);
    let calls = [settings.client_certificate.as_str(), &settings.client_key];
    let shown = if calls[0].is_empty() {
        own
    } else {
        identity(["tls-client-cert-file", "tls-client-key-file"], calls)?
    };
    let client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect(VERSIONS)
        .with_root_certificates(roots)
        .with_client_cert_resolver(shown);
    Ok((Arc::new(server).into(), Arc::new(client).into()))
}
