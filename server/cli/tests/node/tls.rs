//! TLS between nodes: peers with certificates from the same CA connect, and all others are
//! rejected.

use std::io;

use steadfast_core::base::reply::Reply;
use steadfast_replication::ports::Net as _;
use steadfast_server::config::TlsSettings;
use steadfast_server::os::{Credentials, PeerNet};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::certificates::{Identity, authority};
use crate::harness::{free_port, startup_error, wait_for};
use crate::three_nodes::Cluster;

/// Connects the two ends. The connector sends 41, and the acceptor replies with the next number.
/// Returns the numbers that the acceptor and the connector received.
fn exchange(acceptor: &PeerNet, connector: &PeerNet) -> (io::Result<u64>, io::Result<u64>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("the runtime starts").block_on(async {
        let address = ([127, 0, 0, 1], free_port()).into();
        let mut listener = acceptor.bind(address).await.expect("the port is reserved");
        let server = async {
            let (mut stream, _) = listener.accept().await?;
            let read = stream.read_u64().await?;
            stream.write_u64(read + 1).await?;
            stream.flush().await?;
            Ok(read)
        };
        let client = async {
            let mut stream = connector.connect("127.0.0.1", address).await?;
            stream.write_u64(41).await?;
            stream.flush().await?;
            stream.read_u64().await
        };
        tokio::join!(server, client)
    })
}

fn net(identity: &Identity) -> PeerNet {
    let credentials = Credentials::new(&identity.settings, "").expect("the files are valid");
    PeerNet::new(credentials, None)
}

/// Returns whether both ends failed and the connector reported an authentication error.
fn is_rejected(results: &(io::Result<u64>, io::Result<u64>)) -> bool {
    let (server, client) = results;
    server.is_err()
        && client.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

#[test]
fn peers_with_the_same_ca_connect() {
    let authority = authority();
    let files = Identity::new("127.0.0.1", &authority, &authority);
    let net = net(&files);
    let (server, client) = exchange(&net, &net);
    assert_eq!((server.ok(), client.ok()), (Some(41), Some(42)));
    let (server, client) = exchange(&PeerNet::default(), &PeerNet::default());
    assert_eq!((server.ok(), client.ok()), (Some(41), Some(42)));
}

/// An untrusted or expired certificate is rejected on either end. A server certificate for another
/// host and a peer without TLS are also rejected.
#[test]
fn untrusted_peers_are_rejected() {
    let (trusted_ca, other_ca) = (authority(), authority());
    let member = net(&Identity::new("127.0.0.1", &trusted_ca, &trusted_ca));
    let untrusted = net(&Identity::new("127.0.0.1", &other_ca, &trusted_ca));
    let wrong_host = net(&Identity::new("redis-2", &trusted_ca, &trusted_ca));
    let plain = PeerNet::default();
    assert!(is_rejected(&exchange(&member, &untrusted)), "an untrusted client must be rejected");
    assert!(is_rejected(&exchange(&untrusted, &member)), "an untrusted server must be rejected");
    assert!(
        is_rejected(&exchange(&wrong_host, &member)),
        "a server with the wrong host name must be rejected"
    );
    assert_eq!(
        exchange(&member, &wrong_host).1.ok(),
        Some(42),
        "a client's host name is not checked"
    );
    let expired = net(&Identity::expiring_in("127.0.0.1", &trusted_ca, &trusted_ca, 2001));
    for results in [exchange(&expired, &member), exchange(&member, &expired)] {
        assert!(is_rejected(&results));
        let texts = [results.0.err(), results.1.err()].map(|error| error.map(|e| e.to_string()));
        let mentions_expiry =
            |text: &Option<String>| text.as_ref().is_some_and(|t| t.contains("has expired"));
        assert!(texts.iter().any(mentions_expiry), "{texts:?}");
    }
    let (server, client) = exchange(&member, &plain);
    assert!(server.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied));
    assert!(client.is_err());
    assert!(is_rejected(&(Err(io::ErrorKind::Other.into()), exchange(&plain, &member).1)));
}

#[test]
fn unusable_files_are_reported() {
    let authority = authority();
    let identities = [(); 2].map(|()| Identity::new("127.0.0.1", &authority, &authority));
    let [good, other] = [0, 1].map(|at| identities[at].settings.clone());
    let missing = || "/nowhere/at/all".to_owned();
    for (files, expected) in [
        (TlsSettings { certificate: missing(), ..good.clone() }, "--tls-cert-file"),
        (TlsSettings { key: missing(), ..good.clone() }, "--tls-key-file"),
        (TlsSettings { ca_file: missing(), ..good.clone() }, "--tls-ca-cert-file"),
        (TlsSettings { certificate: good.key.clone(), ..good.clone() }, "contains no certificate"),
        (TlsSettings { key: other.key, ..good }, "--tls-key-file"),
    ] {
        let error = Credentials::new(&files, "").err().expect("the files are unusable").to_string();
        assert!(error.contains(expected) && error.contains("Nothing was changed"), "{error}");
    }
}

/// The cluster forms, serves clients, elects a new leader and readmits a restarted node.
#[test]
fn cluster_works_over_tls() {
    let authority = authority();
    let identity = Identity::new("127.0.0.1", &authority, &authority);
    let tls_flags = ["--tls-cluster", "yes", "--bind-source-addr", "127.0.0.1"];
    let flags = [&tls_flags[..], &identity.flags()].concat();
    let mut cluster = Cluster::start(&flags);
    let set = cluster.nodes[0].client().call(&["SET", "k", "kept"]).map(|reply| reply == Reply::Ok);
    assert_eq!(set.ok(), Some(true));
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    let other = &cluster.nodes[(leader + 1) % 3];
    wait_for("a new leader is elected", || {
        let mut client = other.client();
        let reply = client.call(&["GET", "k"]).ok()?;
        (reply == Reply::Bulk(b"kept".as_slice().into())).then_some(())
    });
    cluster.nodes[leader].restart();
    cluster.assert_equal();
}

#[test]
fn tls_cluster_requires_certificate_files() {
    let text = startup_error(&["--tls-cluster", "yes", "--tls-key-file", "k.pem"]);
    assert!(text.contains("--tls-cert-file") && text.contains("--tls-ca-cert-file"), "{text}");
}
