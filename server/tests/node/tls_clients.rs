//! Clients that speak TLS: who is let in, what they are told, and certificates that change while a node runs.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::Arc;

use steadfast_core::base::reply::Reply;
use steadfast_server::resp::read_reply;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion, version,
};

use crate::busy;
use crate::certificates::{Authority, Identity, authority};
use crate::harness::{Client, TempDir, free_port, refusal, steadfast, wait_for, words};

const HOST: &str = "127.0.0.1";

/// A node whose log can be read.
struct Node {
    /// For clients that speak TLS.
    port: u16,
    child: Child,
    directory: TempDir,
}

impl Node {
    fn start(flags: &[&str]) -> Self {
        let (port, directory) = (free_port(), TempDir::new());
        let path = |name: &str| directory.path().join(name);
        let (data, log) = (path("data").display().to_string(), File::create(path("log")));
        let (own, port_text) = (free_port().to_string(), port.to_string());
        let first = ["server", "--dir", &data, "--tls-port", &port_text, "--port", &own];
        let mut command = steadfast(&[&first, flags].concat());
        command.stdout(log.expect("the directory is ours")).stderr(Stdio::null());
        let child = command.spawn().expect("the binary was built by cargo");
        Self { port, child, directory }
    }

    /// Waits until its log says this.
    fn says(&self, text: &str) {
        let log: PathBuf = self.directory.path().join("log");
        let said = || std::fs::read_to_string(&log).unwrap_or_default();
        wait_for(&format!("the log says `{text}`"), || said().contains(text).then_some(()));
    }

    /// A client, as soon as the node serves.
    fn client(&self, as_who: &Who<'_>) -> SecureClient {
        wait_for("the node serves", || {
            let mut client = SecureClient::connect(self.port, as_who).ok()?;
            (client.call("PING").ok()? == "PONG").then_some(client)
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// What a client trusts, shows and speaks.
struct Who<'a> {
    trusts: &'a Authority,
    shows: Option<&'a Identity>,
    speaks: &'static SupportedProtocolVersion,
}

impl<'a> Who<'a> {
    const fn with(trusts: &'a Authority, shows: &'a Identity) -> Self {
        Self { trusts, shows: Some(shows), speaks: &version::TLS13 }
    }

    const fn without(trusts: &'a Authority) -> Self {
        Self { trusts, shows: None, speaks: &version::TLS13 }
    }
}

struct SecureClient {
    stream: StreamOwned<ClientConnection, TcpStream>,
    input: Vec<u8>,
}

impl SecureClient {
    /// Shakes hands.
    fn connect(port: u16, who: &Who<'_>) -> io::Result<Self> {
        let provider = Arc::new(ring::default_provider());
        let mut roots = RootCertStore::empty();
        roots.add(who.trusts.der().clone()).expect("it is one");
        let verifier =
            WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[who.speaks])
            .expect("it is there")
            .with_webpki_verifier(verifier.build().expect("there is an authority"));
        let config = match who.shows {
            None => builder.with_no_client_auth(),
            Some(identity) => {
                let chain = CertificateDer::from_pem_file(&identity.settings.certificate);
                let key = PrivateKeyDer::from_pem_file(&identity.settings.key);
                let chain = vec![chain.expect("it is one")];
                builder.with_client_auth_cert(chain, key.expect("it is one")).expect("they fit")
            }
        };
        let name = ServerName::try_from(HOST).expect("it is an address");
        let session = ClientConnection::new(Arc::new(config), name).expect("it can begin");
        let mut stream = StreamOwned::new(session, TcpStream::connect((HOST, port))?);
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock)?;
        }
        Ok(Self { stream, input: Vec::new() })
    }

    fn send(&mut self, line: &str) -> io::Result<()> {
        self.stream.write_all(format!("{line}\r\n").as_bytes())?;
        self.stream.flush()
    }

    fn receive(&mut self) -> io::Result<Reply<'static>> {
        loop {
            if let Some((reply, consumed)) = read_reply(&self.input).expect("it is RESP") {
                self.input.drain(..consumed);
                return Ok(reply);
            }
            let mut buffer = [0; 16_384];
            let read = self.stream.read(&mut buffer)?;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.input.extend_from_slice(&buffer[..read]);
        }
    }

    /// What it is answered, in words.
    fn call(&mut self, line: &str) -> io::Result<String> {
        self.send(line)?;
        self.receive().map(|reply| words(&reply))
    }

    /// The certificate that the node has shown.
    fn shown(&self) -> Vec<u8> {
        self.stream.conn.peer_certificates().expect("there is one")[0].to_vec()
    }
}

/// How a connection that is not let in ends: at the handshake, or at the first word after it.
fn refused(port: u16, who: &Who<'_>) -> String {
    let ended = SecureClient::connect(port, who).and_then(|mut client| client.call("PING"));
    ended.expect_err("it must not be let in").to_string()
}

/// Replies of any size come whole, in order, also in the older version of the protocol; what is large does not get stuck.
#[test]
fn clients_speak_tls() {
    let authority = authority();
    let identity = Identity::new(HOST, &authority, &authority);
    let node = Node::start(&identity.flags());
    for speaks in [&version::TLS13, &version::TLS12] {
        let mut client = node.client(&Who { speaks, ..Who::with(&authority, &identity) });
        let large = "x".repeat(60_000);
        assert_eq!(client.call(&format!("SET k {large}")).expect("it holds"), "OK");
        for _ in 0..400 {
            client.send("GET k").expect("it holds");
        }
        for _ in 0..400 {
            assert!(words(&client.receive().expect("it holds")) == large);
        }
        assert!(client.call("QUIT").is_ok_and(|said| said == "OK"));
        assert!(matches!(client.stream.read(&mut [0]), Ok(0)), "it is told that nothing comes");
    }
}

/// Who shows no certificate, or one of another authority, is refused, and whoever runs the server is told why; as is who speaks no TLS,
/// or a version that is not allowed.
#[test]
fn strangers_are_refused() {
    let (ours, theirs) = (authority(), authority());
    let [own, stranger] = [&ours, &theirs].map(|issuer| Identity::new(HOST, issuer, &ours));
    let ended = Identity::lasting(HOST, &ours, &ours, 2001);
    let node = Node::start(&[&own.flags()[..], &["--tls-protocols", "TLSv1.3"]].concat());
    let mut client = node.client(&Who::with(&ours, &own));
    let text = refused(node.port, &Who::without(&ours));
    assert!(text.contains("CertificateRequired"), "{text}");
    node.says("it has shown no certificate, and --tls-auth-clients wants one");
    refused(node.port, &Who::with(&ours, &stranger));
    node.says("its certificate is of no authority that is trusted here");
    refused(node.port, &Who::with(&ours, &ended));
    node.says("its certificate has ended");
    refused(node.port, &Who::without(&theirs));
    node.says("it does not know the authority that has made this node's certificate");
    refused(node.port, &Who { speaks: &version::TLS12, ..Who::with(&ours, &own) });
    node.says("it speaks no version of TLS that is allowed here");
    let mut plain = Client::connect(node.port).expect("it listens");
    assert!(plain.call(&["PING"]).is_err());
    node.says("what it sends is no TLS");

    assert_eq!(client.call("CONFIG SET tls-auth-clients optional").expect("it holds"), "OK");
    assert_eq!(node.client(&Who::without(&ours)).call("PING").expect("it holds"), "PONG");
    refused(node.port, &Who::with(&ours, &stranger));
    assert_eq!(client.call("CONFIG SET tls-auth-clients no").expect("it holds"), "OK");
    assert_eq!(node.client(&Who::with(&ours, &stranger)).call("PING").expect("it holds"), "PONG");
}

/// Certificates that are written anew hold for new connections; files that are no good leave the old ones in force.
#[test]
fn certificates_are_renewed() {
    let authority = authority();
    let [identity, other] = [(); 2].map(|()| Identity::new(HOST, &authority, &authority));
    let node = Node::start(&identity.flags());
    let who = Who::with(&authority, &other);
    let mut first = node.client(&who);
    identity.renew(HOST, &authority);
    let second = wait_for("new connections see another certificate", || {
        let client = node.client(&who);
        (client.shown() != first.shown()).then_some(client)
    });
    assert_eq!(first.call("PING").expect("the old connection goes on"), "PONG");

    std::fs::write(&identity.settings.key, "nothing").expect("it is ours");
    node.says("the old ones stay in force: cannot use --tls-key-file");
    assert_eq!(node.client(&who).shown(), second.shown());
    let settings = &other.settings;
    let half = format!("CONFIG SET maxclients 7 tls-cert-file {}", settings.certificate);
    let text = "-ERR CONFIG SET failed (possibly related to argument 'tls-cert-file') - Unable to update TLS configuration. Check server \
                logs.";
    assert_eq!(first.call(&half).expect("it holds"), text);
    assert_eq!(first.call("CONFIG GET maxclients").expect("it holds"), "[maxclients 10000]");
    let both =
        format!("CONFIG SET tls-cert-file {} tls-key-file {}", settings.certificate, settings.key);
    assert_eq!(first.call(&both).expect("it holds"), "OK");
    let own = CertificateDer::from_pem_file(&settings.certificate).expect("it is one");
    assert_eq!(node.client(&who).shown(), own.to_vec(), "at once");
}

/// One that says nothing has its place among the clients, and holds up nobody.
#[test]
fn silent_clients_count() {
    let authority = authority();
    let identity = Identity::new(HOST, &authority, &authority);
    let node = Node::start(&[&identity.flags()[..], &["--maxclients", "3"]].concat());
    let who = Who::with(&authority, &identity);
    let mut client = node.client(&who);
    let silent = [(); 2].map(|()| TcpStream::connect((HOST, node.port)).expect("it listens"));
    let connected = "connected_clients:3";
    wait_for("all are there", || {
        client.call("INFO clients").expect("it holds").contains(connected).then_some(())
    });
    assert!(SecureClient::connect(node.port, &who).is_err(), "there is no room");
    drop(silent);
    node.client(&who);
}

/// Who comes by TLS is told the ports for it, and where there is no other port all is TLS.
#[test]
fn ports_are_told() {
    let authority = authority();
    let identity = Identity::new(HOST, &authority, &authority);
    let who = Who::with(&authority, &identity);
    let (peer, sentinel) = (free_port(), free_port().to_string());
    let cluster = format!("1={HOST}:{peer}");
    let more = ["--cluster", &cluster, "--node-id", "1", "--sentinel-port", &sentinel];
    let node = Node::start(&[&identity.flags()[..], &more, &["--cluster-enabled yes"]].concat());
    let mut client = node.client(&who);
    let port = client.call("CONFIG GET port").expect("it holds");
    let port = port.trim_start_matches("[port ").trim_end_matches(']');
    let mut plain = Client::connect(port.parse().expect("it is one")).expect("it listens");
    for (own, slots) in [
        (node.port.to_string(), client.call("CLUSTER SLOTS").expect("it holds")),
        (port.to_owned(), words(&plain.call(&["CLUSTER", "SLOTS"]).expect("it holds"))),
    ] {
        assert!(slots.contains(&format!("[{HOST} {own} ")), "{slots}");
    }
    let shards = client.call("CLUSTER SHARDS").expect("it holds");
    assert!(shards.contains(&format!("port {port} tls-port {} ip {HOST}", node.port)), "{shards}");
    let info = client.call("INFO server").expect("it holds");
    let lines = format!(
        "listener0:name=tcp,bind={HOST},port={port}\r\nlistener2:name=tls,bind={HOST},port={}\r\n",
        node.port
    );
    assert!(info.contains(&lines) && info.contains(&format!("tcp_port:{port}\r\n")), "{info}");
    drop(node);

    let node = Node::start(&[&identity.flags()[..], &more, &["--port", "0"]].concat());
    let mut client = node.client(&who);
    let info = client.call("INFO server").expect("it holds");
    assert!(info.contains(&format!("tcp_port:{}\r\n", node.port)), "{info}");
    let mut asked = SecureClient::connect(sentinel.parse().expect("it is one"), &who);
    let asked = asked.as_mut().expect("it speaks TLS as well");
    let master = asked.call("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").expect("it holds");
    assert_eq!(master, format!("[{HOST} {}]", node.port));
}

/// A port for TLS without files to speak it with is refused, with what is missing.
#[test]
fn a_port_wants_its_files() {
    let text = refusal(&["--tls-port", "1", "--tls-cert-file", "c.pem"]);
    assert!(text.contains("--tls-key-file") && text.contains("--tls-auth-clients no"), "{text}");
    let (authority, dir) = (authority(), TempDir::new());
    let identity = Identity::new(HOST, &authority, &authority);
    let key = dir.path().join("key.pem").display().to_string();
    std::fs::write(&key, "-----BEGIN ENCRYPTED PRIVATE KEY-----\n").expect("it is writable");
    let more = ["--tls-port", "1", "--tls-key-file", &key, "--tls-key-file-pass", "secret"];
    let text = refusal(&[&identity.flags()[..], &more].concat());
    assert!(text.contains("keys with a passphrase are not supported"), "{text}");
}

/// A client can complete a handshake while a script runs. Old and new connections get `BUSY`, and both work afterwards.
#[test]
fn a_tls_client_can_connect_and_kill_a_busy_script() {
    let authority = authority();
    let identity = Identity::new(HOST, &authority, &authority);
    let node = Node::start(&[&identity.flags()[..], &busy::FLAGS].concat());
    let who = Who::with(&authority, &identity);
    let (mut runner, mut old) = (node.client(&who), node.client(&who));
    assert_eq!(runner.call(busy::HUGE_BUDGET).expect("it holds"), "OK");
    runner.send(&format!("EVAL_RO '{}' 0", busy::ENDLESS)).expect("it holds");
    wait_for("BUSY", || (old.call("PING").expect("it holds") == busy::BUSY).then_some(()));
    let mut new = SecureClient::connect(node.port, &who).expect("the handshake completes");
    assert_eq!(new.call("PING").expect("it holds"), busy::BUSY);
    assert_eq!(new.call("SCRIPT KILL").expect("it holds"), "OK");
    assert!(words(&runner.receive().expect("it holds")).starts_with(busy::KILLED));
    for mut client in [runner, old, new] {
        assert_eq!(client.call("PING").expect("it holds"), "PONG");
    }
}
