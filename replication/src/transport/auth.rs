//! Mutual authentication using the cluster secret. On every stream, an HMAC-SHA-256
//! challenge-response runs before the hello.
//!
//! 1. The dialer sends a `Challenge` with a fresh nonce, and the listener responds with its own
//!    challenge.
//! 2. For each of its keys, the dialer sends a MAC over both challenges.
//! 3. If one of the MACs is valid, the listener responds with its own MAC, using the same key.
//!
//! A MAC covers the role of its sender, both node ids and both nonces, so it cannot be reflected,
//! relayed to another node or replayed. The frames that follow are neither encrypted nor signed
//! unless TLS is enabled.
//!
//! Nodes that form a cluster without a configured secret also use these messages to share a
//! generated secret (`Bootstrap`). Any process can connect to a node, so neither node trusts an
//! incoming stream. The sender sends the secret only on a stream that it dialled itself. The
//! receiver stores the secret only if it has dialled the sender and seen the secret's hash on that
//! stream.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ring::hmac;
use tokio::io::{AsyncRead, AsyncWrite};

use super::frame::{self, invalid, with_timeout};
use super::initial_list::InitialList;
use crate::membership::bootstrap::PeerClaim;
use crate::ports::LISTENER_CONNECTIONS_MAX;
use crate::secret::{ClusterSecret, VALUES_MAX};

/// The timeout for the whole exchange. It can be long, because a listener at its connection limit
/// closes unauthenticated streams sooner.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// The largest message that an unauthenticated peer can send.
const MESSAGE_BYTES_MAX: usize = 8 << 10;
const DIALER: &[u8] = b"steadfast peer authentication: dialer\0";
const LISTENER: &[u8] = b"steadfast peer authentication: listener\0";

/// The first frame in each direction. A peer without the secret learns nothing beyond this frame.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Challenge {
    /// The sender's id.
    #[prost(uint64, tag = "2")]
    pub from: u64,
    /// The id that the sender expects the receiver to have.
    #[prost(uint64, tag = "3")]
    pub to: u64,
    /// Random bytes that the sender has never used before.
    #[prost(bytes = "bytes", tag = "4")]
    pub nonce: Bytes,
    /// Whether the sender belongs to a cluster.
    #[prost(bool, tag = "5")]
    pub in_cluster: bool,
    /// Whether the sender's cluster has a member with the receiver's id. This stops a node that has
    /// lost its disk and secret from bootstrapping a second cluster.
    #[prost(bool, tag = "6")]
    pub lists_receiver: bool,
    /// Present only while the sender is forming a cluster without a configured secret.
    #[prost(message, optional, tag = "7")]
    pub bootstrap: Option<Bootstrap>,
}

/// The state of a node that is forming a cluster without a configured secret.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Bootstrap {
    /// The node's `--cluster` list.
    #[prost(message, required, tag = "1")]
    pub list: InitialList,
    /// The hash of the node's stored generated secret; empty if it has none.
    #[prost(bytes = "vec", tag = "3")]
    pub secret_hash: Vec<u8>,
}

impl Bootstrap {
    /// Whether the node has stored a generated secret.
    pub fn has_secret(&self) -> bool {
        !self.secret_hash.is_empty()
    }
}

/// The second frame in each direction. Its field numbers differ from those of `PeerFrame`, so that
/// its random bytes can never be decoded as a `PeerFrame` field.
#[derive(Clone, PartialEq, prost::Message)]
struct Proof {
    #[prost(bytes = "bytes", repeated, tag = "101")]
    macs: Vec<Bytes>,
    /// The generated secret, if `Challenge::shares_secret_with` allows sending it.
    #[prost(bytes = "bytes", tag = "102")]
    secret: Bytes,
}

/// The result of authenticating a peer.
#[derive(Debug, PartialEq, Eq)]
pub enum AuthOutcome {
    /// The peer has the secret.
    Proven,
    /// The dialer has reached the wrong node. No MAC was sent.
    WrongNode {
        /// The id that the peer claims.
        from: u64,
        /// The id that the peer expects this node to have.
        to: u64,
    },
    /// The dialer claims to be forming a cluster with this node and has sent a secret. It is not
    /// authenticated.
    Received {
        /// The id that the peer claims.
        peer: u64,
        /// The secret that the peer sent.
        secret: ClusterSecret,
    },
    /// The two nodes have no key in common.
    Unproven {
        /// The id that the peer claims.
        peer: u64,
        /// The peer's unverified state.
        claim: PeerClaim,
    },
}

impl Challenge {
    /// Decodes a frame.
    pub fn from_bytes(bytes: Bytes) -> Option<Self> {
        Self::decode(bytes).ok()
    }

    /// Encodes a frame.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// Returns whether the node that sent this challenge should share its secret with the node that
    /// sent `other`. Only a generated secret is shared, and only while both nodes are forming the
    /// same cluster.
    fn shares_secret_with(&self, other: &Self) -> bool {
        self.bootstrap.as_ref().zip(other.bootstrap.as_ref()).is_some_and(|(sender, receiver)| {
            let is_listed = self.from != other.from && receiver.list.contains(self.from);
            sender.has_secret()
                && !receiver.has_secret()
                && is_listed
                && sender.list.matches(&receiver.list)
        })
    }

    /// Returns the outcome for the local node (`self`) when `peer` has not proven that it knows the
    /// secret.
    fn unproven(&self, peer: &Self) -> AuthOutcome {
        let claim = match (&self.bootstrap, &peer.bootstrap) {
            _ if peer.in_cluster => PeerClaim::InCluster { lists_this_node: peer.lists_receiver },
            (Some(local), Some(remote)) => match local.list.conflict(peer.from, &remote.list) {
                Some(conflict) => conflict,
                None if !remote.has_secret() => PeerClaim::AwaitsSecret,
                None if !local.has_secret() => PeerClaim::OffersSecret(remote.secret_hash.clone()),
                None => PeerClaim::OtherSecret,
            },
            _ => PeerClaim::OtherSecret,
        };
        AuthOutcome::Unproven { peer: peer.from, claim }
    }
}

/// Authenticates a stream that this node has opened.
///
/// # Errors
/// The stream fails, the peer is too slow, or a frame is malformed.
pub async fn dial<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    local: &Challenge,
    secret: &ClusterSecret,
) -> io::Result<AuthOutcome> {
    with_timeout(TIMEOUT, async {
        let sent = send(stream, local).await?;
        let (peer, received): (Challenge, _) = receive(stream).await?;
        if (peer.from, peer.to) != (local.to, local.from) {
            return Ok(AuthOutcome::WrongNode { from: peer.from, to: peer.to });
        }
        let signed = transcript(DIALER, &sent, &received);
        let macs = secret.hmac_keys().map(|key| sign(&key, &signed)).collect();
        let shared = if local.shares_secret_with(&peer) { secret.encode() } else { &[] };
        send(stream, &Proof { macs, secret: Bytes::copy_from_slice(shared) }).await?;
        let (proof, _): (Proof, _) = receive(stream).await?;
        let key = proof.matching_key(secret, &transcript(LISTENER, &sent, &received));
        Ok(if key.is_some() { AuthOutcome::Proven } else { local.unproven(&peer) })
    })
    .await
}

/// Authenticates a stream that this node has accepted. `respond` builds the local challenge from
/// the dialer's.
///
/// # Errors
/// The stream fails, the peer is too slow, or a frame is malformed.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    respond: impl FnOnce(&Challenge) -> (Challenge, ClusterSecret),
) -> io::Result<AuthOutcome> {
    with_timeout(TIMEOUT, async {
        let (peer, received): (Challenge, _) = receive(stream).await?;
        // An empty member takes 20 times as much memory as its encoding.
        if peer
            .bootstrap
            .as_ref()
            .is_some_and(|it| it.list.ids().count() > LISTENER_CONNECTIONS_MAX)
        {
            return Err(invalid("the peer lists more members than can connect to a node"));
        }
        let (local, secret) = respond(&peer);
        let sent = send(stream, &local).await?;
        if peer.to != local.from {
            return Ok(AuthOutcome::WrongNode { from: peer.from, to: peer.to });
        }
        let (proof, _): (Proof, _) = receive(stream).await?;
        let key = proof.matching_key(&secret, &transcript(DIALER, &received, &sent));
        let signed = transcript(LISTENER, &received, &sent);
        let macs = key.iter().map(|key| sign(key, &signed)).collect();
        send(stream, &Proof { macs, secret: Bytes::new() }).await?;
        let is_shared =
            |shared: &ClusterSecret| !shared.is_empty() && peer.shares_secret_with(&local);
        Ok(match ClusterSecret::decode(&proof.secret).filter(is_shared) {
            _ if key.is_some() => AuthOutcome::Proven,
            Some(shared) => AuthOutcome::Received { peer: peer.from, secret: shared },
            None => local.unproven(&peer),
        })
    })
    .await
}

impl Proof {
    /// Returns the local key that verifies one of the MACs. The comparison takes constant time.
    fn matching_key(&self, secret: &ClusterSecret, signed: &[u8]) -> Option<hmac::Key> {
        secret.hmac_keys().find(|key| {
            self.macs.iter().take(VALUES_MAX).any(|mac| hmac::verify(key, signed, mac).is_ok())
        })
    }
}

/// The bytes that a MAC covers: the role of its sender, and both challenges as they were sent.
fn transcript(role: &[u8], dialer_challenge: &[u8], listener_challenge: &[u8]) -> Vec<u8> {
    [role, &(dialer_challenge.len() as u32).to_le_bytes(), dialer_challenge, listener_challenge]
        .concat()
}

fn sign(key: &hmac::Key, signed: &[u8]) -> Bytes {
    Bytes::copy_from_slice(hmac::sign(key, signed).as_ref())
}

/// Sends a message and returns its bytes.
async fn send<S: AsyncWrite + Unpin>(
    stream: &mut S,
    message: &impl Message,
) -> io::Result<Vec<u8>> {
    let bytes = message.encode_to_vec();
    frame::write(stream, &bytes, TIMEOUT).await?;
    Ok(bytes)
}

/// Receives a message and returns it with its bytes.
async fn receive<M: Message + Default, S: AsyncRead + Unpin>(
    stream: &mut S,
) -> io::Result<(M, Bytes)> {
    let bytes = frame::read(stream, MESSAGE_BYTES_MAX, TIMEOUT).await?;
    let message = M::decode(bytes.clone());
    Ok((message.map_err(|_| invalid("a malformed authentication message"))?, bytes))
}
