//! Loads certificates and keys: at startup, after `CONFIG SET`, and automatically when the files
//! change. Reloads affect new connections only. If the new files are unusable, or would
//! break the cluster (`renewal.rs`), the previous certificates stay in use.
//!
//! A dedicated thread polls the files and performs client handshakes (`acceptor.rs`).
//!
//! TLS is provided by `rustls`, which is maintained, audited and safe by default. Its `ring`
//! backend needs no build tools beyond those that Lua needs.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use steadfast_status::PeerTrust;
use tokio::sync::mpsc;
use tokio::time::interval;
use tokio_rustls::rustls::crypto::{GetRandomFailed, ring};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::{NoServerSessionStorage, ProducesTickets, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::ticketer::TicketRotator;
use tokio_rustls::rustls::{
    ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion, version,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_parser::certificate::Validity;
use x509_parser::time::ASN1Time;

use super::acceptor::HandshakeJob;
use super::key_type::{KeyUse, SUPPORTED_KEY_TYPES, UnsupportedKey};
use super::pem::{read_certificates, read_private_key};
use super::provider::crypto_provider;
use super::renewal::NodeCertificates;
use super::trust::parse_certificate;
use super::verifier::ClientVerifier;
use crate::config::input_files::{self, FileVersion};
use crate::config::{AuthClients, TlsError, TlsSettings};

/// How often the files are polled. A change is loaded only once two consecutive polls see the same
/// files, because a certificate may be replaced before its key.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A certificate counts as expiring for its last 14 days, or for the last fifth of its lifetime if
/// that is shorter. Tools usually renew a certificate when a third of its lifetime is left.
const EXPIRY_WARNING_SECONDS: i64 = 14 * 86_400;

/// The node's current TLS configuration. Clones share the same state.
#[derive(Clone)]
pub struct Credentials {
    loaded: Arc<Mutex<LoadedTls>>,
    pub(in crate::os) handshakes: mpsc::UnboundedSender<HandshakeJob>,
}

#[derive(Clone, Default)]
struct LoadedTls {
    settings: TlsSettings,
    /// This node's host in `--cluster`.
    host: String,
    certificates: NodeCertificates,
    trust: Option<PeerTrust>,
    /// Why the changed files are not in use.
    rejection: Option<String>,
    tls: TlsContexts,
    /// The versions of the files that are in use.
    files: Vec<Option<FileVersion>>,
    /// The validity of the certificates that the node depends on, each with its setting.
    validities: Vec<(&'static str, Validity)>,
}

/// The active TLS contexts. A field is `None` if TLS is disabled for that kind of connection.
#[derive(Clone, Default)]
pub(in crate::os) struct TlsContexts {
    /// For client connections.
    pub(in crate::os) clients: Option<TlsAcceptor>,
    /// For incoming and outgoing peer connections.
    pub(super) peers: Option<(TlsAcceptor, TlsConnector)>,
}

impl Credentials {
    /// Loads the configured files and starts the TLS thread, if TLS is enabled. `host` is the
    /// name at which peers reach this node.
    ///
    /// # Errors
    /// A file or setting cannot be used, or the handshake thread cannot start.
    pub fn new(settings: &TlsSettings, host: &str) -> Result<Self, TlsError> {
        let (handshakes, jobs) = mpsc::unbounded_channel();
        let loaded =
            LoadedTls { host: host.to_owned(), ..LoadedTls::default() }.renewed(settings)?;
        let credentials = Self { loaded: Arc::new(Mutex::new(loaded)), handshakes };
        if settings.is_enabled() {
            let loaded = Arc::clone(&credentials.loaded);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let spawned = runtime.and_then(|runtime| {
                let run = move || runtime.block_on(run_tls_thread(&loaded, jobs));
                std::thread::Builder::new().name("steadfast-tls".to_owned()).spawn(run)
            });
            spawned.map_err(TlsError::Thread)?;
        }
        Ok(credentials)
    }

    /// Loads the configured files and returns a closure that activates them.
    ///
    /// # Errors
    /// A file or setting cannot be used.
    pub fn read(&self, settings: &TlsSettings) -> Result<Box<dyn FnOnce()>, TlsError> {
        let working = lock(&self.loaded).clone();
        let (loaded, new) = (Arc::clone(&self.loaded), working.renewed(settings)?);
        Ok(Box::new(move || *lock(&loaded) = new))
    }

    /// Returns the acceptor for client connections, or `None` if clients do not use TLS.
    pub(crate) fn client_acceptor(&self) -> Option<TlsAcceptor> {
        self.current().clients
    }

    /// Returns the settings that are in use.
    pub fn settings(&self) -> TlsSettings {
        lock(&self.loaded).settings.clone()
    }

    /// Returns the keys that issued this node's certificates and those that it trusts, if peers use TLS.
    pub(in crate::os) fn peer_trust(&self) -> Option<PeerTrust> {
        lock(&self.loaded).trust.clone()
    }

    /// Returns the name and the message of each health problem of the certificates.
    pub(in crate::os) fn warnings(&self) -> Vec<(&'static str, String)> {
        let loaded = lock(&self.loaded);
        let expiring = loaded.validities.iter().find(|(_, validity)| {
            let (start, end) = (validity.not_before.timestamp(), validity.not_after.timestamp());
            ASN1Time::now().timestamp() >= end - EXPIRY_WARNING_SECONDS.min((end - start) / 5)
        });
        let expiring = expiring.map(|(setting, Validity { not_after, .. })| {
            let message = format!(
                "a certificate in `{setting}` is valid only until {not_after}. Replace the file"
            );
            ("certificate-expiring", message)
        });
        let rejected = loaded.rejection.iter().map(|reason| {
            let message = format!(
                "failed to reload the changed TLS certificates, keeping the old ones: {reason}"
            );
            ("certificate-rejected", message)
        });
        rejected.chain(expiring).collect()
    }

    /// Returns the active TLS contexts.
    pub(in crate::os) fn current(&self) -> TlsContexts {
        lock(&self.loaded).tls.clone()
    }
}

fn lock(loaded: &Mutex<LoadedTls>) -> MutexGuard<'_, LoadedTls> {
    loaded.lock().expect("the lock is not poisoned")
}

/// Polls the files and runs handshakes until all `Credentials` are dropped.
async fn run_tls_thread(
    loaded: &Mutex<LoadedTls>,
    mut jobs: mpsc::UnboundedReceiver<HandshakeJob>,
) {
    let (mut poll, mut seen) = (interval(POLL_INTERVAL), None);
    loop {
        tokio::select! {
            biased; // a flood of handshakes must not starve the polling
            _ = poll.tick() => reload_if_changed(loaded, &mut seen),
            handshake = jobs.recv() => match handshake {
                Some(handshake) => drop(tokio::spawn(handshake.run())),
                None => return,
            },
        }
    }
}

/// Reloads the files if they have changed and still match `seen`, the result of the previous poll.
/// Rejected files are tried again, because a certificate may not be valid yet.
fn reload_if_changed(loaded: &Mutex<LoadedTls>, seen: &mut Option<Vec<Option<FileVersion>>>) {
    let working = lock(loaded).clone();
    let current = file_versions(&working.settings);
    let is_stable = seen.replace(current.clone()).as_ref() == Some(&current);
    if !is_stable || current == working.files && working.rejection.is_none() {
        return;
    }
    let new = working.renewed(&working.settings);
    let mut guard = lock(loaded);
    if guard.settings != working.settings {
        return; // `CONFIG SET` has replaced the settings in the meantime
    }
    match new {
        Ok(new) => {
            *guard = new;
            tracing::info!("reloaded the TLS certificates; new connections use them");
        }
        Err(reason) => guard.rejection = Some(reason.to_string()),
    }
}

/// Returns the current version of each configured file.
fn file_versions(settings: &TlsSettings) -> Vec<Option<FileVersion>> {
    tls_files(settings).map(|path| FileVersion::of(&path)).collect()
}

/// Returns the paths of all certificates and keys.
pub(in crate::os) fn tls_files(settings: &TlsSettings) -> impl Iterator<Item = PathBuf> {
    let TlsSettings { certificate, key, client_certificate, client_key, ca_file, .. } = settings;
    let paths = [certificate, key, client_certificate, client_key, ca_file];
    let named = paths.into_iter().filter(|path| !path.is_empty()).map(PathBuf::from);
    named.chain(files_in(&settings.ca_dir).unwrap_or_default())
}

/// Returns the files in a directory, sorted by path. Returns an empty list if `directory` is the
/// empty string.
fn files_in(directory: &str) -> std::io::Result<Vec<PathBuf>> {
    if directory.is_empty() {
        return Ok(Vec::new());
    }
    let is_inside = |path: &PathBuf| path.parent() == Some(directory.as_ref());
    let unlisted: Vec<_> = input_files::unlisted_files().filter(is_inside).collect();
    if !unlisted.is_empty() {
        return Ok(unlisted);
    }
    let all = fs::read_dir(directory)?.collect::<std::io::Result<Vec<_>>>()?;
    let mut files: Vec<PathBuf> =
        all.into_iter().map(|entry| entry.path()).filter(|path| path.is_file()).collect();
    files.sort();
    Ok(files)
}

fn file_error(
    flag: &'static str,
    path: &str,
    reason: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> TlsError {
    TlsError::File { flag, path: input_files::redact_path(path).to_owned(), source: reason.into() }
}

fn certificates(flag: &'static str, path: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    read_certificates(path.as_ref()).map_err(|error| file_error(flag, path, error))
}

/// Loads a certificate and its key. `flags` has the two option names, for error messages.
///
/// # Errors
/// A file is unreadable or invalid, the key is of an unsupported type, or the two do not match.
pub fn load_identity(
    flags: [&'static str; 2],
    [certificate, key]: [&str; 2],
) -> Result<Arc<SingleCertAndKey>, TlsError> {
    let chain = certificates(flags[0], certificate)?;
    let private_key =
        read_private_key(key.as_ref()).map_err(|error| file_error(flags[1], key, error))?;
    // rustls cannot parse X.509 v1 certificates, so it cannot compare the keys either.
    let leaf = parse_certificate(&chain[0])
        .ok_or_else(|| file_error(flags[0], certificate, "its first certificate is malformed"))?;
    let unusable = |reason: String| {
        let unsupported = UnsupportedKey::of(&leaf, KeyUse::Signing);
        file_error(flags[1], key, unsupported.map_or(reason, |error| error.to_string()))
    };
    let signing_key = ring::sign::any_supported_type(&private_key).map_err(|_| {
        unusable(format!("it is damaged or has an unsupported key type. {SUPPORTED_KEY_TYPES}"))
    })?;
    if signing_key.public_key().is_some_and(|public| *public != *leaf.public_key().raw) {
        return Err(unusable(format!("it is not the key of {certificate}")));
    }
    Ok(Arc::new(CertifiedKey::new(chain, signing_key).into()))
}

/// The trusted CAs, as a root store and as raw certificates.
type Authorities = (Arc<RootCertStore>, Vec<CertificateDer<'static>>);

fn authorities(settings: &TlsSettings) -> Result<Authorities, TlsError> {
    let TlsSettings { ca_file, ca_dir, .. } = settings;
    let (mut roots, mut all) = (RootCertStore::empty(), Vec::new());
    let mut add = |flag, path: &str| -> Result<(), TlsError> {
        for root in certificates(flag, path)? {
            roots.add(root.clone()).map_err(|error| file_error(flag, path, error))?;
            all.push(root);
        }
        Ok(())
    };
    if !ca_file.is_empty() {
        add("tls-ca-cert-file", ca_file)?;
    }
    let flag = "tls-ca-cert-dir";
    for path in files_in(ca_dir).map_err(|error| file_error(flag, ca_dir, error))? {
        add(flag, &path.to_string_lossy())?;
    }
    if roots.is_empty() {
        return Err(file_error(flag, ca_dir, "it contains no certificate"));
    }
    Ok((Arc::new(roots), all))
}

impl LoadedTls {
    /// Loads the files of `settings` as a replacement for these.
    fn renewed(&self, settings: &TlsSettings) -> Result<Self, TlsError> {
        // read the versions first, so that a change during loading triggers another load
        let files = file_versions(settings);
        settings.validate()?;
        let (tls, certificates) = if settings.is_enabled() {
            (TlsContexts::read(settings)?, node_certificates(settings)?)
        } else {
            Default::default()
        };
        certificates.check_renewal(&self.certificates, settings.cluster.then_some(&self.host))?;
        Ok(Self {
            settings: settings.clone(),
            host: self.host.clone(),
            trust: settings.cluster.then(|| certificates.trust()),
            rejection: None,
            validities: validities(settings, &certificates),
            certificates,
            tls,
            files,
        })
    }
}

fn node_certificates(settings: &TlsSettings) -> Result<NodeCertificates, TlsError> {
    let server = certificates("tls-cert-file", &settings.certificate)?;
    let client = if settings.cluster && !settings.client_certificate.is_empty() {
        certificates("tls-client-cert-file", &settings.client_certificate)?
    } else {
        server.clone()
    };
    // A node that verifies no certificates needs no CA.
    let authorities = authorities(settings).map_or_default(|(_, all)| all);
    Ok(NodeCertificates { server, client, authorities })
}

/// Returns the validity of the node's own certificates, and that of the CA that expires last. The
/// other CAs may be left over from a rotation.
fn validities(settings: &TlsSettings, all: &NodeCertificates) -> Vec<(&'static str, Validity)> {
    let parse = |setting, chain: &[CertificateDer<'_>]| -> Vec<_> {
        chain
            .iter()
            .filter_map(parse_certificate)
            .map(|it| (setting, it.validity().clone()))
            .collect()
    };
    let ca_setting =
        if settings.ca_file.is_empty() { "tls-ca-cert-dir" } else { "tls-ca-cert-file" };
    let last_ca =
        parse(ca_setting, &all.authorities).into_iter().max_by_key(|(_, it)| it.not_after);
    let own = [parse("tls-cert-file", &all.server), parse("tls-client-cert-file", &all.client)];
    own.into_iter().flatten().chain(last_ca).collect()
}

impl TlsContexts {
    fn read(settings: &TlsSettings) -> Result<Self, TlsError> {
        let server_identity = [settings.certificate.as_str(), &settings.key];
        let identity = load_identity(["tls-cert-file", "tls-key-file"], server_identity)?;
        let mut tls = Self::default();
        if settings.port > 0 {
            tls.clients = Some(client_acceptor(settings, Arc::clone(&identity))?);
        }
        if settings.cluster {
            tls.peers = Some(peer_contexts(settings, identity)?);
        }
        Ok(tls)
    }
}

/// Encrypts session tickets with keys that live as long as this value.
#[derive(Debug)]
struct SessionTickets(Arc<dyn ProducesTickets>);

impl SessionTickets {
    fn new() -> Result<Self, GetRandomFailed> {
        ring::Ticketer::new().map(Self).map_err(|_| GetRandomFailed)
    }
}

impl ProducesTickets for SessionTickets {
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

const VERSIONS: &str = "the backend supports the default TLS versions";

fn client_acceptor(
    settings: &TlsSettings,
    server_identity: Arc<SingleCertAndKey>,
) -> Result<TlsAcceptor, TlsError> {
    let provider = crypto_provider();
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
        let standard = verifier
            .build()
            .map_err(|error| file_error("tls-ca-cert-file", &settings.ca_file, error))?;
        builder.with_client_cert_verifier(Arc::new(ClientVerifier::new(standard, all)))
    };
    let mut server = builder.with_cert_resolver(server_identity);
    server.ignore_client_order = settings.prefer_server_ciphers;
    if settings.session_caching && !settings.session_timeout.is_zero() {
        // Each key issues tickets for this period, and accepts them for twice as long.
        let seconds = u32::try_from(settings.session_timeout.as_secs() / 2).unwrap_or(u32::MAX);
        let tickets = TicketRotator::new(seconds.max(1), || Ok(Box::new(SessionTickets::new()?)));
        server.ticketer = Arc::new(tickets.map_err(TlsError::TicketKeys)?);
    } else {
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});
    }
    Ok(Arc::new(server).into())
}

fn peer_contexts(
    settings: &TlsSettings,
    server_identity: Arc<SingleCertAndKey>,
) -> Result<(TlsAcceptor, TlsConnector), TlsError> {
    let provider = crypto_provider();
    let (roots, _) = authorities(settings)?;
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
    let verifier = verifier.build();
    let verifier =
        verifier.map_err(|error| file_error("tls-ca-cert-file", &settings.ca_file, error))?;
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect(VERSIONS)
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::clone(&server_identity) as _);
    let client_files = [settings.client_certificate.as_str(), &settings.client_key];
    let client_identity = if client_files[0].is_empty() {
        server_identity
    } else {
        load_identity(["tls-client-cert-file", "tls-client-key-file"], client_files)?
    };
    let client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect(VERSIONS)
        .with_root_certificates(roots)
        .with_client_cert_resolver(client_identity);
    Ok((Arc::new(server).into(), Arc::new(client).into()))
}
