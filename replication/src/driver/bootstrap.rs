//! The driver before its node belongs to a cluster: it feeds `Forming` with what peers say, and stores the secret and the result.

use steadfast_core::base::canary::{Canary, is_planted};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use super::{Driver, HEARD_FOR, members, open};
use crate::api::{FatalError, Intake, Status};
use crate::membership::Roster;
use crate::membership::bootstrap::{Forming, Record, Verdict};
use crate::membership::voters::Electorate;
use crate::ports::Net;
use crate::secret::ClusterSecret;
use crate::transport::{Links, PeerEvent};

impl Driver {
    /// Waits for the cluster to form; false if the node is shut down meanwhile.
    pub(super) async fn form<N: Net>(
        &mut self,
        links: &mut Links<N>,
        peer_events: &mut mpsc::Receiver<PeerEvent>,
        intake: &mut mpsc::Receiver<Intake>,
        status: &Status,
    ) -> Result<bool, FatalError> {
        let members = self.config.members.iter().map(|member| member.id).collect();
        let (node_id, joins) = (self.meta.node_id, self.config.joins);
        let mut forming = Forming::new(node_id, self.meta.storage_id, members, joins);
        let mut beat = interval(HEARD_FOR);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if self.has_secret() {
                forming.set_has_secret();
            } else if forming.is_to_generate_secret() {
                self.store_generated_secret(links, links.generate_secret()).await?;
                continue;
            }
            match forming.verdict() {
                Verdict::Wait(text) => {
                    if status.set_waiting(&text) {
                        tracing::info!("{text}");
                    }
                }
                Verdict::Form(record, told) => {
                    self.enter_cluster(links, &record, &told).await?;
                    return Ok(true);
                }
            }
            tokio::select! {
                biased; // a shutdown does not wait for peers
                message = intake.recv() => match message {
                    Some(Intake::Shutdown) | None => return Ok(false),
                    Some(Intake::SessionTime(time)) => self.config.session_time = time,
                    Some(_) => {}
                },
                event = peer_events.recv() => match event {
                    Some(PeerEvent::Heard { peer, heard }) => drop(forming.hear(peer, heard)),
                    Some(PeerEvent::Claimed { peer, claim, .. }) => forming.hear_claim(peer, claim),
                    // The first secret stays: a peer may already have formed the cluster with it.
                    Some(PeerEvent::SecretReceived(secret)) if !self.has_secret() => {
                        self.store_generated_secret(links, secret).await?;
                    }
                    _ => {}
                },
                _ = beat.tick() => drop(forming.age()),
            }
        }
    }

    fn has_secret(&self) -> bool {
        !self.config.secret.is_empty() || !self.meta.secret.is_empty()
    }

    /// The secret is durable before it is used. A cluster forms only from nodes that have proven it, so no member that has formed ever
    /// needs to send it, even if the others crash.
    async fn store_generated_secret<N: Net>(
        &mut self,
        links: &Links<N>,
        secret: ClusterSecret,
    ) -> Result<(), FatalError> {
        self.meta.secret = secret.clone();
        self.save_meta().await?;
        links.set_secret(secret);
        Ok(())
    }

    /// Records the cluster durably, then announces it to the peers.
    async fn enter_cluster<N: Net>(
        &mut self,
        links: &mut Links<N>,
        record: &Record,
        told: &Roster,
    ) -> Result<(), FatalError> {
        let founders = open::founders(record, &self.config.members, told);
        self.roster = if told.version() > 0 { told.clone() } else { founders.roster.clone() };
        if told.version() == 0 {
            self.meta.electorate = Electorate::of(&founders);
        }
        self.start.membership = founders;
        (self.meta.formation, self.meta.roster) = (record.encode(), self.roster.encode());
        if !self.config.secret.is_empty() {
            self.meta.secret = self.config.secret.clone();
        } else if self.meta.secret.is_empty() {
            self.meta.secret = links.generate_secret(); // a node that begins alone
        }
        let secret = self.meta.secret.clone();
        if is_planted(Canary::ClusterSecretNotStored) {
            self.meta.secret = ClusterSecret::default();
        }
        self.save_meta().await?;
        links.set_secret(secret);
        links.set_identity(self.identity());
        links.dial(members::peers(&self.roster, &self.config.members, self.meta.node_id));
        tracing::info!("part of a cluster of nodes {:?}", self.roster.ids());
        Ok(())
    }
}
