//! Runs the driver until its node belongs to a cluster. Feeds peer reports to `Bootstrapper`, and
//! stores the cluster secret and the result.

use steadfast_base::canary::{Canary, is_injected};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::{Driver, PEER_REPORT_TTL, members, open};
use crate::api::{DriverRequest, FatalError, Status};
use crate::membership::bootstrap::{BootstrapDecision, BootstrapRecord, Bootstrapper, WaitReason};
use crate::membership::voters::VoterSet;
use crate::membership::{MemberList, Membership};
use crate::secret::ClusterSecret;
use crate::storage::RejoinState;
use crate::transport::{Links, LogLimit, PeerEvent};

impl Driver {
    /// Waits for the cluster to form. Returns `false` if the node is shut down first.
    pub(super) async fn bootstrap_cluster(
        &mut self,
        links: &mut Links,
        peer_events: &mut mpsc::Receiver<PeerEvent>,
        requests: &mut mpsc::Receiver<DriverRequest>,
        status: &Status,
    ) -> Result<bool, FatalError> {
        let members = self.config.members.iter().map(|member| member.id).collect();
        let (node_id, joins) = (self.meta.node_id, self.config.joins);
        let mut bootstrapper = Bootstrapper::new(node_id, self.meta.storage_id, members, joins);
        let mut ticker = interval(PEER_REPORT_TTL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut log_limit = LogLimit::default();
        let mut listens_until = Some(Instant::now() + self.config.listen_time);
        loop {
            if self.has_secret() {
                bootstrapper.set_has_secret();
            } else if bootstrapper.should_generate_secret() {
                self.store_generated_secret(links, links.generate_secret()).await?;
                continue;
            }
            match bootstrapper.decision() {
                BootstrapDecision::Wait(WaitReason { text, exclusion }) => {
                    status.set_exclusion(exclusion);
                    if status.set_wait_reason(&text) && log_limit.admit(&text) {
                        tracing::info!("{text}");
                    }
                }
                BootstrapDecision::Form(record, peer_list) => {
                    status.set_exclusion(None);
                    self.enter_cluster(links, &record, &peer_list).await?;
                    return Ok(true);
                }
            }
            tokio::select! {
                biased; // a shutdown does not wait for peers
                () = self.wait_for_shutdown(requests) => return Ok(false),
                event = peer_events.recv() => match event {
                    Some(
                        PeerEvent::State { peer, peer_state }
                        | PeerEvent::ExcludedWhileForming { peer, peer_state },
                    ) => drop(bootstrapper.record_status(peer, peer_state)),
                    Some(PeerEvent::Claimed { peer, claim, .. }) => bootstrapper.record_claim(peer, claim),
                    // Keep the first secret, because a peer may already have formed the cluster
                    // with it.
                    Some(PeerEvent::SecretReceived(secret)) if !self.has_secret() => {
                        self.store_generated_secret(links, secret).await?;
                    }
                    _ => {}
                },
                _ = ticker.tick() => drop(bootstrapper.end_period()),
                Some(()) = async { sleep_until(listens_until?).await; Some(()) } => {
                    listens_until = None;
                    bootstrapper.end_listening();
                }
            }
        }
    }

    fn has_secret(&self) -> bool {
        !self.config.secret.is_empty() || !self.meta.secret.is_empty()
    }

    /// Persists a generated secret, then starts using it. A cluster forms only from nodes that have
    /// proven that they know the secret. A member therefore never needs to send the secret after
    /// bootstrap, even if the other members crash.
    async fn store_generated_secret(
        &mut self,
        links: &Links,
        secret: ClusterSecret,
    ) -> Result<(), FatalError> {
        self.meta.secret = secret.clone();
        self.save_meta().await?;
        links.set_secret(secret);
        Ok(())
    }

    /// Prepares the metadata of a member that has lost its disk. The member may have voted and
    /// acknowledged entries, so it recovers like one whose log was damaged (`node/rejoin.rs`).
    fn resume_on_new_disk(&mut self, run: u32) {
        if !is_injected(Canary::NewDiskSkipsRejoin) {
            self.meta.rejoin = RejoinState::InProgress;
        }
        if !is_injected(Canary::NewDiskKeepsIncarnation) {
            self.meta.incarnation = open::incarnation(run.into(), self.config.node.seed);
        }
    }

    /// Records the cluster durably, then announces it to the peers.
    async fn enter_cluster(
        &mut self,
        links: &mut Links,
        record: &BootstrapRecord,
        peer_list: &MemberList,
    ) -> Result<(), FatalError> {
        let initial_members = Membership::initial(record, &self.config.members, peer_list);
        self.member_list = if peer_list.version() > 0 {
            peer_list.clone()
        } else {
            initial_members.member_list.clone()
        };
        if peer_list.version() == 0 {
            self.meta.voter_set = VoterSet::from_membership(&initial_members);
        }
        self.start.membership = initial_members;
        if let Some(run) = peer_list.first_run_on(self.meta.node_id, self.meta.storage_id) {
            self.resume_on_new_disk(run);
        }
        (self.meta.formation, self.meta.member_list) = (record.encode(), self.member_list.encode());
        if !self.config.secret.is_empty() {
            self.meta.secret = self.config.secret.clone();
        } else if self.meta.secret.is_empty() {
            self.meta.secret = links.generate_secret(); // a single-node cluster
        }
        let secret = self.meta.secret.clone();
        if is_injected(Canary::ClusterSecretNotStored) {
            self.meta.secret = ClusterSecret::default();
        }
        self.save_meta().await?;
        links.set_secret(secret);
        links.set_identity(self.identity());
        links.dial(members::peers(&self.member_list, &self.config.members, self.meta.node_id));
        tracing::info!("this node is part of a cluster of nodes {:?}", self.member_list.ids());
        Ok(())
    }
}
