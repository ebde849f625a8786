//! Runs on the client host and handles requests from the world. These are connection storms,
//! membership changes, and a final probe that checks whether each node serves requests.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::storm::Storm;
use super::{SharedClientState, now, operator};
use crate::base::Violation;
use crate::base::rng::SimRng;
use crate::client::{Client, MALFORMED, Recorder, read_reply};
use crate::history::Request;
use crate::history::value::{Argv, Value, argv, encode_command};
use crate::model::PROBE_KEY;
use crate::plan::PlannedMemberChange;
use crate::ports::net::ClientStream;

/// Once all faults have healed and the cluster is idle, each node must serve a request within this
/// time. Retries are allowed.
const SERVE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// A node that cannot serve a request must reject it within this time.
const REJECT_TIMEOUT: Duration = Duration::from_secs(12);

/// A request from the world to the client host.
#[derive(Debug, Clone)]
pub enum ControllerRequest {
    /// Starts a connection storm.
    Storm(Storm),
    /// Changes the cluster's membership.
    ChangeMembership(PlannedMemberChange),
    /// Checks whether each of the given nodes serves requests. The controller exits afterwards.
    Probe {
        /// The nodes that must accept a write and answer a read.
        healthy: Vec<u64>,
        /// The running nodes whose disks were corrupted. Each must answer or reject a read, and its
        /// reply is checked like that of any other read.
        corrupted: Vec<u64>,
    },
}

/// Executes the world's requests on the client host.
pub struct ClientController {
    /// The seed of the run.
    pub seed: u64,
    /// The number of nodes.
    pub nodes: u64,
    /// The state shared by all clients.
    pub shared: Rc<RefCell<SharedClientState>>,
    /// The client that sends the final probe.
    pub client: Client,
}

impl ClientController {
    /// Creates a controller whose client is called `name`.
    pub fn new(
        seed: u64,
        nodes: u64,
        shared: Rc<RefCell<SharedClientState>>,
        name: String,
        recorder: Recorder,
    ) -> Self {
        Self { seed, nodes, shared, client: Client::new(name, 1, recorder) }
    }

    /// Handles requests until the final probe has finished.
    pub async fn run(mut self, mut requests: UnboundedReceiver<ControllerRequest>) {
        let (change_tx, change_rx) = unbounded_channel();
        drop(spawn_local(operator::run(change_rx, self.nodes, Rc::clone(&self.shared))));
        while let Some(request) = requests.recv().await {
            match request {
                ControllerRequest::Storm(storm) => self.start_storm(storm),
                // the operator runs until the end of the run
                ControllerRequest::ChangeMembership(change) => drop(change_tx.send(change)),
                ControllerRequest::Probe { healthy, corrupted } => {
                    let (mut violations, mut unresponsive) = (Vec::new(), Vec::new());
                    for node in healthy {
                        violations.extend(self.check_serves(node).await.err());
                    }
                    for node in corrupted {
                        if !self.responds(node).await {
                            unresponsive.push(node);
                        }
                    }

                    let mut shared = self.shared.borrow_mut();
                    shared.violations.extend(violations);
                    shared.unresponsive_nodes = Some(unresponsive);
                    return;
                }
            }
        }
    }

    fn start_storm(&self, storm: Storm) {
        for client_index in 0..storm.clients {
            let rng =
                SimRng::new(self.seed, format!("storm {} visitor {client_index}", storm.number));
            let shared = Rc::clone(&self.shared);
            spawn_local(async move {
                let violation = storm
                    .run_client(client_index, rng)
                    .await
                    .and_then(|reply| storm.check_reply(&reply));
                shared.borrow_mut().violations.extend(violation);
            });
        }
    }

    fn probe_key(&self, node: u64) -> Vec<u8> {
        let layout = self.client.layout();
        layout.key_on(layout.shard_of(node), PROBE_KEY)
    }

    /// Checks that a node accepts a write and answers a read.
    async fn check_serves(&mut self, node: u64) -> Result<(), Violation> {
        self.client.move_to(node);
        let until = now() + SERVE_TIMEOUT;
        let key = self.probe_key(node);
        for args in [argv([b"SET", &key, node.to_string().as_bytes()]), argv([b"GET", &key])] {
            let request = Request::Command(args);
            loop {
                let outcome = self.client.call(request.clone()).await;
                if outcome.reply().is_some() {
                    break;
                }
                if now() > until {
                    let (request, outcome) = (request.readable(), outcome.readable());
                    return Err(Violation::new(
                        "availability",
                        format!(
                            "the cluster is healed and idle, but n{node} did not serve {request} \
                             within {SERVE_TIMEOUT:?}: {outcome}"
                        ),
                    ));
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Returns whether a node answers or rejects a read. The read is recorded in the history.
    async fn responds(&mut self, node: u64) -> bool {
        self.client.move_to(node);
        let until = now() + SERVE_TIMEOUT;
        let read = argv([b"GET", &self.probe_key(node)]);
        while now() < until {
            let outcome = self.client.call(Request::Command(read.clone())).await;
            if outcome.reply().is_some() || rejects_reads(node, &read).await {
                return true;
            }
            sleep(RETRY_INTERVAL).await;
        }
        false
    }
}

/// Returns whether a node replies to a read with an error.
async fn rejects_reads(node: u64, read: &Argv) -> bool {
    let mut request = Vec::new();
    encode_command(&mut request, read);
    let exchange = async {
        let mut stream = ClientStream::connect(node).await?;
        stream.write_all(&request).await?;
        read_reply(&mut stream, &mut Vec::new(), false).await
    };
    matches!(timeout(REJECT_TIMEOUT, exchange).await, Ok(Ok(Value::Error(text))) if text != MALFORMED)
}
