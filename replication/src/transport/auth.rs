//! Mutual authentication by the cluster secret: a challenge-response with HMAC-SHA-256, before the hello of every stream.
//!
//! 1. The dialer sends a `Challenge` with a fresh nonce, and the listener answers with its own.
//! 2. The dialer sends a MAC of both challenges for each of its keys.
//! 3. If one of them is right, the listener answers with its own MAC by the same key.
//!
//! A MAC covers the role of its sender, both node ids and both nonces, so it cannot be reflected, relayed to another node or replayed.
//! The frames that follow are neither encrypted nor signed; that needs TLS.
//!
//! Nodes that form a cluster without a configured secret also use these messages to share a generated one (`Bootstrap`). Any process can
//! connect to a node, so neither node trusts an incoming stream. The sender sends the secret only on a stream that it has dialled. The
//! receiver stores it only if it has seen the secret's hash on a stream that it has dialled to the sender.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ring::hmac;
use tokio::io::{AsyncRead, AsyncWrite};

use super::frame::{self, GREETING_BYTES_MAX, invalid, within};
use super::initial_list::InitialList;
use crate::membership::bootstrap::Claim;
use crate::secret::{ClusterSecret, VALUES_MAX};

const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// For the whole exchange, so that an unknown peer cannot hold a stream by sending byte after byte.
const TIMEOUT: Duration = Duration::from_secs(3);
const DIALER: &[u8] = b"steadfast peer authentication: dialer\0";
const LISTENER: &[u8] = b"steadfast peer authentication: listener\0";

/// The first frame in each direction. It is all that a peer without the secret learns.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Challenge {
    /// The sender's id.
    #[prost(uint64, tag = "2")]
    pub from: u64,
    /// The id of the node that the sender takes the receiver for.
    #[prost(uint64, tag = "3")]
    pub to: u64,
    /// Random bytes that the sender has never used before.
    #[prost(bytes = "bytes", tag = "4")]
    pub nonce: Bytes,
    /// Whether the sender belongs to a cluster.
    #[prost(bool, tag = "5")]
    pub in_cluster: bool,
    /// Whether that cluster has a member with the receiver's id. A node that has lost its secret with its disk must not begin another one.
    #[prost(bool, tag = "6")]
    pub lists_receiver: bool,
    /// Present only while the sender forms a cluster without a configured secret.
    #[prost(message, optional, tag = "7")]
    pub bootstrap: Option<Bootstrap>,
}

/// The state of a node that forms a cluster without a configured secret.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Bootstrap {
    /// Its `--cluster` list.
    #[prost(message, required, tag = "1")]
    pub list: InitialList,
    /// The hash of the generated secret that it has stored; empty if it has none.
    #[prost(bytes = "vec", tag = "3")]
    pub secret_hash: Vec<u8>,
}

impl Bootstrap {
    /// Whether the node has stored a generated secret.
    pub fn has_secret(&self) -> bool {
        !self.secret_hash.is_empty()
    }
}

/// The second frame in each direction. Its field numbers differ from those of a `PeerFrame`, so that no random bytes decode as one.
#[derive(Clone, PartialEq, prost::Message)]
struct Proof {
    #[prost(bytes = "bytes", repeated, tag = "101")]
    macs: Vec<Bytes>,
    /// The generated secret, for a listener that `Challenge::shares_secret_with` allows.
    #[prost(bytes = "bytes", tag = "102")]
    secret: Bytes,
}

/// How an authentication ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The peer has the secret.
    Proven,
    /// The dialer has reached another node than it meant to. No MAC was sent.
    WrongNode {
        /// The id that the peer gives as its own.
        from: u64,
        /// The id that the peer takes this node for.
        to: u64,
    },
    /// The dialer says that it forms a cluster with this node, and has sent a secret. Nothing has been proven.
    Received {
        /// The id that the peer gives as its own.
        peer: u64,
        /// What it has sent.
        secret: ClusterSecret,
    },
    /// The two nodes have no key in common.
    Unproven {
        /// The id that the peer gives as its own.
        peer: u64,
        /// What the peer says about itself.
        claim: Claim,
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

    /// Whether the sender gives its secret to the sender of `other`. Only a generated secret is given away, and only while both nodes
    /// are forming the same cluster.
    fn shares_secret_with(&self, other: &Self) -> bool {
        self.bootstrap.as_ref().zip(other.bootstrap.as_ref()).is_some_and(|(giver, taker)| {
            let is_listed = self.from != other.from && taker.list.contains(self.from);
            giver.has_secret()
                && !taker.has_secret()
                && is_listed
                && giver.list.matches(&taker.list)
        })
    }

    /// The outcome for the sender of this challenge if `peer` has not proven the secret.
    fn unproven(&self, peer: &Self) -> Outcome {
        let claim = match (&self.bootstrap, &peer.bootstrap) {
            _ if peer.in_cluster => Claim::InCluster { lists_this_node: peer.lists_receiver },
            (Some(own), Some(theirs)) => match own.list.conflict(peer.from, &theirs.list) {
                Some(conflict) => conflict,
                None if !theirs.has_secret() => Claim::AwaitsSecret,
                None if !own.has_secret() => Claim::OffersSecret(theirs.secret_hash.clone()),
                None => Claim::OtherSecret,
            },
            _ => Claim::OtherSecret,
        };
        Outcome::Unproven { peer: peer.from, claim }
    }
}

/// Authenticates a stream that this node has opened.
///
/// # Errors
/// The stream fails, the peer is too slow, or a frame is malformed.
pub async fn dial<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    own: &Challenge,
    secret: &ClusterSecret,
) -> io::Result<Outcome> {
    within(TIMEOUT, async {
        let sent = send(stream, own).await?;
        let (peer, received): (Challenge, _) = receive(stream).await?;
        if (peer.from, peer.to) != (own.to, own.from) {
            return Ok(Outcome::WrongNode { from: peer.from, to: peer.to });
        }
        let signed = transcript(DIALER, &sent, &received);
        let macs = secret.hmac_keys().map(|key| sign(&key, &signed)).collect();
        let shared = if own.shares_secret_with(&peer) { secret.encode() } else { &[] };
        send(stream, &Proof { macs, secret: Bytes::copy_from_slice(shared) }).await?;
        let (proof, _): (Proof, _) = receive(stream).await?;
        let key = proof.matching_key(secret, &transcript(LISTENER, &sent, &received));
        Ok(if key.is_some() { Outcome::Proven } else { own.unproven(&peer) })
    })
    .await
}

/// Authenticates a stream that this node has accepted. `answer` makes the own challenge from the dialer's.
///
/// # Errors
/// The stream fails, the peer is too slow, or a frame is malformed.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    answer: impl FnOnce(&Challenge) -> (Challenge, ClusterSecret),
) -> io::Result<Outcome> {
    within(TIMEOUT, async {
        let (peer, received): (Challenge, _) = receive(stream).await?;
        let (own, secret) = answer(&peer);
        let sent = send(stream, &own).await?;
        if peer.to != own.from {
            return Ok(Outcome::WrongNode { from: peer.from, to: peer.to });
        }
        let (proof, _): (Proof, _) = receive(stream).await?;
        let key = proof.matching_key(&secret, &transcript(DIALER, &received, &sent));
        let signed = transcript(LISTENER, &received, &sent);
        let macs = key.iter().map(|key| sign(key, &signed)).collect();
        send(stream, &Proof { macs, secret: Bytes::new() }).await?;
        let is_shared =
            |shared: &ClusterSecret| !shared.is_empty() && peer.shares_secret_with(&own);
        Ok(match ClusterSecret::decode(&proof.secret).filter(is_shared) {
            _ if key.is_some() => Outcome::Proven,
            Some(shared) => Outcome::Received { peer: peer.from, secret: shared },
            None => own.unproven(&peer),
        })
    })
    .await
}

impl Proof {
    /// The own key by which one of the MACs is right. The comparison takes constant time.
    fn matching_key(&self, secret: &ClusterSecret, signed: &[u8]) -> Option<hmac::Key> {
        secret.hmac_keys().find(|key| {
            self.macs.iter().take(VALUES_MAX).any(|mac| hmac::verify(key, signed, mac).is_ok())
        })
    }
}

/// The bytes that a MAC covers: the role of its sender, and both challenges as they were sent.
fn transcript(role: &[u8], of_dialer: &[u8], of_listener: &[u8]) -> Vec<u8> {
    [role, &(of_dialer.len() as u32).to_le_bytes(), of_dialer, of_listener].concat()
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
    frame::write(stream, &bytes, STEP_TIMEOUT).await?;
    Ok(bytes)
}

/// Receives a message and returns it with its bytes.
async fn receive<M: Message + Default, S: AsyncRead + Unpin>(
    stream: &mut S,
) -> io::Result<(M, Bytes)> {
    let bytes = frame::read(stream, GREETING_BYTES_MAX, STEP_TIMEOUT).await?;
    let message = M::decode(bytes.clone());
    Ok((message.map_err(|_| invalid("a malformed authentication message"))?, bytes))
}
