//! Decides which peers get as far as a hello: those that prove the cluster secret. While a cluster forms, it also compares their lists.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{Links, PeerEvent, Shared};
use crate::membership::Member;
use crate::membership::bootstrap::{Claim, Heard};
use crate::ports::Net;
use crate::secret::{ClusterSecret, HOW_TO_PROVIDE, Random};
use crate::transport::auth::{self, Bootstrap, Challenge, Outcome};
use crate::transport::frame::invalid;
use crate::transport::handshake::Hello;
use crate::transport::initial_list::InitialList;

/// The settings and the state with which a node admits peers.
pub struct Admission {
    /// The `--cluster` list.
    members: Vec<Member>,
    joins: bool,
    secret: RefCell<ClusterSecret>,
    /// A configured secret is never sent to a peer.
    is_configured: bool,
    random: Random,
    /// The listed peers that have answered at their addresses.
    reached: RefCell<BTreeSet<u64>>,
    /// The hash of the generated secret that each peer has last offered at its own address.
    offers: RefCell<BTreeMap<u64, Vec<u8>>>,
}

impl Admission {
    /// `members` is the `--cluster` list. The `configured` secret replaces the `stored` one unless it is empty.
    pub fn new(
        members: Vec<Member>,
        joins: bool,
        configured: &ClusterSecret,
        stored: &ClusterSecret,
        random: Random,
    ) -> Self {
        let is_configured = !configured.is_empty();
        let secret = RefCell::new(if is_configured { configured } else { stored }.clone());
        let (reached, offers) = (RefCell::default(), RefCell::default());
        Self { members, joins, secret, is_configured, random, reached, offers }
    }

    /// Whether this node forms a cluster together with others. A node that joins or begins alone listens to any cluster.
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

impl<N: Net> Links<N> {
    /// Generates a secret. It is not used before `set_secret`.
    pub(crate) fn generate_secret(&self) -> ClusterSecret {
        ClusterSecret::generate(&self.shared.admission.random)
    }

    /// Uses this secret for new streams, and dials at once the peers that could not be authenticated without it.
    pub(crate) fn set_secret(&self, secret: ClusterSecret) {
        *self.shared.admission.secret.borrow_mut() = secret;
        self.shared.back.borrow().values().for_each(|back| back.notify_waiters());
    }
}

impl<N: Net> Shared<N> {
    /// Fails unless the node that answers on a dialled stream is `peer` and has the secret.
    pub(super) async fn authenticate_listener<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        peer: &Member,
    ) -> io::Result<()> {
        let (own, secret) = self.challenge(peer.id);
        let outcome = auth::dial(stream, &own, &secret).await?;
        if let Outcome::WrongNode { from, .. } = outcome {
            let Member { id, host, port } = peer;
            self.log_refusal(*id, &format!("{host}:{port} is node {from}, not node {id}"));
        } else if self.admission.lists(peer.id) {
            self.admission.reached.borrow_mut().insert(peer.id);
        }
        self.require_proof(outcome, true).await
    }

    /// Fails unless the peer that has opened a stream has the secret.
    pub(super) async fn authenticate_dialer<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
    ) -> io::Result<()> {
        let answer = |peer: &Challenge| {
            let (mut own, secret) = self.challenge(peer.from);
            own.bootstrap.take_if(|_| peer.bootstrap.is_none());
            (own, secret)
        };
        let outcome = auth::accept(stream, answer).await?;
        if let Outcome::WrongNode { from, to } = outcome {
            let own = self.identity.borrow().node_id;
            let text =
                format!("it meant to reach node {to}, but this is node {own}: check --cluster");
            self.log_refusal(from, &text);
        }
        self.require_proof(outcome, false).await
    }

    /// The own `--cluster` list while this node is forming, for its hello.
    pub(super) fn initial_list(&self) -> Option<InitialList> {
        self.identity.borrow().record.is_none().then(|| self.admission.list())
    }

    /// Reports the hello of an authenticated peer. A forming peer with another list does not count as heard.
    pub(super) async fn report_hello(
        &self,
        hello: &Hello,
        heard: Heard,
        was_dialled: bool,
    ) -> io::Result<()> {
        let peer = hello.from;
        let own = self.initial_list().filter(|_| matches!(heard, Heard::Forming(_)));
        let theirs = hello.initial_list.clone().unwrap_or_default();
        self.tell(match own.and_then(|own| own.conflict(peer, &theirs)) {
            Some(claim) => PeerEvent::Claimed { peer, claim, was_dialled },
            None => PeerEvent::Heard { peer, heard },
        })
        .await
    }

    /// A fresh challenge for a peer, and the secret that goes with it.
    fn challenge(&self, to: u64) -> (Challenge, ClusterSecret) {
        let (identity, admission) = (self.identity.borrow(), &self.admission);
        let secret = admission.secret.borrow().clone();
        let in_cluster = identity.record.is_some();
        let bootstrap = (!in_cluster && !admission.is_configured && !admission.joins)
            .then(|| Bootstrap { list: admission.list(), secret_hash: secret.hash() });
        let challenge = Challenge {
            from: identity.node_id,
            to,
            nonce: Bytes::copy_from_slice(&admission.random.draw()),
            in_cluster,
            lists_receiver: identity.storage_of(to).is_some(),
            bootstrap,
        };
        (challenge, secret)
    }

    /// Ends the pause before the next attempt to dial `peer`, if this node dials it.
    fn dial_now(&self, peer: u64) {
        if let Some(back) = self.back.borrow().get(&peer) {
            back.notify_waiters();
        }
    }

    /// Succeeds only for a proven peer, and reports what another one has said.
    async fn require_proof(&self, outcome: Outcome, was_dialled: bool) -> io::Result<()> {
        match outcome {
            Outcome::Proven => return Ok(()),
            Outcome::WrongNode { .. } => {}
            Outcome::Received { peer, secret } => {
                let was_offered = self.admission.offers.borrow().get(&peer) == Some(&secret.hash());
                if was_offered {
                    self.tell(PeerEvent::SecretReceived(secret)).await?;
                } else {
                    self.dial_now(peer); // to learn the hash; a real peer then sends the secret again
                }
            }
            Outcome::Unproven { peer, claim } => {
                let has_secret = !self.admission.secret.borrow().is_empty();
                match &claim {
                    Claim::OffersSecret(hash) if was_dialled => {
                        self.admission.offers.borrow_mut().insert(peer, hash.clone());
                    }
                    Claim::AwaitsSecret if has_secret && !was_dialled => self.dial_now(peer),
                    _ => {}
                }
                if matches!(claim, Claim::OtherSecret | Claim::InCluster { .. }) {
                    let text = format!(
                        "the two nodes do not have the same cluster secret. Either one of them has lost its disk or is an impostor, \
                         or it needs the secret: {HOW_TO_PROVIDE}"
                    );
                    self.log_refusal(peer, &text);
                }
                self.tell(PeerEvent::Claimed { peer, claim, was_dialled }).await?;
            }
        }
        Err(invalid("the peer is not authenticated"))
    }
}
