//! Lets a peer proceed to the handshake only after it has proven that it knows the cluster secret.
//! During bootstrap, also compares the nodes' `--cluster` lists.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use atomic_refcell::AtomicRefCell;
use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{LinkContext, Links, PeerEvent};
use crate::membership::Member;
use crate::membership::bootstrap::{PeerClaim, PeerStatus};
use crate::secret::{ClusterSecret, HOW_TO_PROVIDE, SecureRng};
use crate::transport::auth::{self, AuthOutcome, Bootstrap, Challenge};
use crate::transport::frame::invalid;
use crate::transport::handshake::Hello;
use crate::transport::initial_list::InitialList;

/// The settings and state used to admit peers.
pub struct Admission {
    /// The `--cluster` list.
    members: Vec<Member>,
    joins: bool,
    secret: AtomicRefCell<ClusterSecret>,
    /// Whether the secret was configured rather than generated. A configured secret is never sent
    /// to a peer.
    is_configured: bool,
    random: SecureRng,
    /// The listed peers that have responded at their addresses.
    reached: AtomicRefCell<BTreeSet<u64>>,
    /// For each peer, the hash of the generated secret that the peer offered the last time this
    /// node dialled it.
    offers: AtomicRefCell<BTreeMap<u64, Vec<u8>>>,
}

impl Admission {
    /// Creates the admission state. `members` is the `--cluster` list. The `configured` secret
    /// takes precedence over the `stored` secret, unless it is empty.
    pub fn new(
        members: Vec<Member>,
        joins: bool,
        configured: &ClusterSecret,
        stored: &ClusterSecret,
        random: SecureRng,
    ) -> Self {
        let is_configured = !configured.is_empty();
        let secret = AtomicRefCell::new(if is_configured { configured } else { stored }.clone());
        let (reached, offers) = (AtomicRefCell::default(), AtomicRefCell::default());
        Self { members, joins, secret, is_configured, random, reached, offers }
    }

    /// Whether this node bootstraps a cluster together with other nodes. A joining or single node
    /// accepts peers from any cluster.
    pub(super) fn forms_with_others(&self) -> bool {
        !self.joins && self.members.len() > 1
    }

    /// Whether the `--cluster` list names this peer.
    pub(super) fn lists(&self, peer: u64) -> bool {
        self.members.iter().any(|member| member.id == peer)
    }

    fn list(&self) -> InitialList {
        InitialList::new(&self.members, self.reached.borrow().len() + 1 >= self.members.len())
    }
}

impl Links {
    /// Generates a secret. It takes effect only when it is passed to `set_secret`.
    pub(crate) fn generate_secret(&self) -> ClusterSecret {
        ClusterSecret::generate(&self.shared.admission.random)
    }

    /// Uses this secret for new streams, and immediately redials the peers that failed
    /// authentication for lack of a secret.
    pub(crate) fn set_secret(&self, secret: ClusterSecret) {
        *self.shared.admission.secret.borrow_mut() = secret;
        self.shared.redial.borrow().values().for_each(|redial| redial.notify_waiters());
    }
}

impl LinkContext {
    /// Fails unless the remote end of a dialled stream is `peer` and has the secret.
    pub(super) async fn authenticate_listener<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        peer: &Member,
    ) -> io::Result<()> {
        let (local, secret) = self.challenge(peer.id);
        let outcome = auth::dial(stream, &local, &secret).await?;
        if let AuthOutcome::WrongNode { from, .. } = outcome {
            let Member { id, host, port } = peer;
            self.log_rejection(*id, &format!("{host}:{port} is node {from}, not node {id}"));
        } else if self.admission.lists(peer.id) {
            self.admission.reached.borrow_mut().insert(peer.id);
        }
        self.require_proof(outcome, true).await
    }

    /// Fails unless the peer that opened the stream has the secret.
    pub(super) async fn authenticate_dialer<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
    ) -> io::Result<()> {
        let respond = |peer: &Challenge| {
            let (mut local, secret) = self.challenge(peer.from);
            local.bootstrap.take_if(|_| peer.bootstrap.is_none());
            (local, secret)
        };
        let outcome = auth::accept(stream, respond).await?;
        if let AuthOutcome::WrongNode { from, to } = outcome {
            let local = self.identity.borrow().node_id;
            let text =
                format!("it tried to reach node {to}, but this is node {local}: check --cluster");
            self.log_dialer(&format!("no link with node {from}: {text}"));
        }
        self.require_proof(outcome, false).await
    }

    /// Returns the local `--cluster` list during bootstrap, for the hello.
    pub(super) fn initial_list(&self) -> Option<InitialList> {
        self.identity.borrow().record.is_none().then(|| self.admission.list())
    }

    /// Reports the hello of an authenticated peer to the driver. A bootstrapping peer with a
    /// different list is reported as a conflict.
    pub(super) async fn report_hello(
        &self,
        hello: &Hello,
        peer_state: PeerStatus,
        was_dialled: bool,
    ) -> io::Result<()> {
        let peer = hello.from;
        let local = self.initial_list().filter(|_| matches!(peer_state, PeerStatus::Forming(_)));
        let remote = hello.initial_list.clone().unwrap_or_default();
        self.emit(match local.and_then(|local| local.conflict(peer, &remote)) {
            Some(claim) => PeerEvent::Claimed { peer, claim, was_dialled },
            None => PeerEvent::State { peer, peer_state },
        })
        .await
    }

    /// Returns a fresh challenge for a peer, and the current secret.
    fn challenge(&self, to: u64) -> (Challenge, ClusterSecret) {
        let (identity, admission) = (self.identity.borrow(), &self.admission);
        let secret = admission.secret.borrow().clone();
        let in_cluster = identity.record.is_some();
        let bootstrap = (!in_cluster && !admission.is_configured && !admission.joins)
            .then(|| Bootstrap { list: admission.list(), secret_hash: secret.hash() });
        let challenge = Challenge {
            from: identity.node_id,
            to,
            nonce: Bytes::copy_from_slice(&admission.random.next_bytes()),
            in_cluster,
            lists_receiver: identity.storage_of(to).is_some(),
            bootstrap,
        };
        (challenge, secret)
    }

    /// Skips the reconnect backoff for `peer`, if this node dials that peer.
    fn dial_now(&self, peer: u64) {
        if let Some(redial) = self.redial.borrow().get(&peer) {
            redial.notify_waiters();
        }
    }

    /// Succeeds only for an authenticated peer. May report the claim of another peer to the driver.
    async fn require_proof(&self, outcome: AuthOutcome, was_dialled: bool) -> io::Result<()> {
        match outcome {
            AuthOutcome::Proven => return Ok(()),
            AuthOutcome::WrongNode { .. } => {}
            AuthOutcome::Received { peer, secret } => {
                let was_offered = self.admission.offers.borrow().get(&peer) == Some(&secret.hash());
                if was_offered {
                    self.emit(PeerEvent::SecretReceived(secret)).await?;
                } else {
                    // dial to learn the hash; a genuine peer then resends the secret
                    self.dial_now(peer);
                }
            }
            AuthOutcome::Unproven { peer, claim } => {
                let has_secret = !self.admission.secret.borrow().is_empty();
                match &claim {
                    PeerClaim::OffersSecret(hash) if was_dialled => {
                        self.admission.offers.borrow_mut().insert(peer, hash.clone());
                    }
                    PeerClaim::AwaitsSecret if has_secret && !was_dialled => self.dial_now(peer),
                    _ => {}
                }
                if matches!(claim, PeerClaim::OtherSecret | PeerClaim::InCluster { .. }) {
                    let text = format!(
                        "the two nodes do not have the same cluster secret. One of them has lost \
                         its disk, is an impostor, or has not been given the secret. To provide \
                         it, {HOW_TO_PROVIDE}"
                    );
                    if was_dialled {
                        self.log_rejection(peer, &text);
                    } else {
                        self.log_dialer(&format!("no link with node {peer}: {text}"));
                    }
                }
                // Anyone can dial this node. Only a node that may have lost a generated secret with
                // its disk has no other way to recognize the members of its cluster.
                if was_dialled || !self.admission.is_configured {
                    self.emit(PeerEvent::Claimed { peer, claim, was_dialled }).await?;
                }
            }
        }
        Err(invalid("the peer is not authenticated"))
    }
}
