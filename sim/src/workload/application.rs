//! A client that behaves like redis-py 5 with its default settings. It has no timeout, and changes
//! its node only when the connection closes. `check/service.rs` verifies its progress.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use super::{SharedClientState, now};
use crate::check::closed_connections::APPLICATION_KEY;
use crate::check::service::ClientSample;
use crate::client::Client;
use crate::history::value::Value;
use crate::history::{Outcome, Request};

/// While the cluster forms, all applications would gather on the first node that serves.
const START_DELAY: Duration = Duration::from_secs(1);
const WRITE_INTERVAL: Duration = Duration::from_millis(400);
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// An application that writes to the nodes behind one host name.
#[derive(Debug)]
pub struct Application {
    /// The ids of the nodes, in the order in which the client tries them.
    nodes: Vec<u64>,
    progress: Cell<ClientSample>,
    reset: Notify,
}

impl Application {
    /// Creates an application that tries `nodes` in turn. There must be at least one.
    pub fn new(nodes: Vec<u64>) -> Self {
        let progress = Cell::new(ClientSample { node: nodes[0], last_write: Duration::ZERO });
        Self { nodes, progress, reset: Notify::new() }
    }

    /// Returns the node that the application uses, and the time of its last write.
    pub fn sample(&self) -> ClientSample {
        self.progress.get()
    }

    /// Resets the connection if it leads to `node`. The simulated network does not retransmit, so a
    /// connection that has lost a packet would otherwise stay silent forever.
    pub fn reset_connection_to(&self, node: u64) {
        if self.sample().node == node {
            self.reset.notify_waiters();
        }
    }

    /// Writes until the faults have healed.
    pub async fn run(self: Rc<Self>, client: Client, shared: Rc<RefCell<SharedClientState>>) {
        let mut client = client.without_timeouts();
        sleep(START_DELAY).await;
        for &node in self.nodes.iter().cycle().take_while(|_| !shared.borrow().healed) {
            client.move_to(node);
            self.progress.update(|progress| ClientSample { node, ..progress });
            tokio::select! {
                biased;
                () = self.reset.notified() => {}
                () = self.write_until_closed(&mut client, &shared) => {}
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    async fn write_until_closed(&self, client: &mut Client, shared: &RefCell<SharedClientState>) {
        let layout = client.layout();
        let key = layout.key_on(layout.shard_of(client.node()), APPLICATION_KEY);
        while !shared.borrow().healed {
            let value = now().as_millis().to_string();
            let set = Request::command([b"SET", &key, value.as_bytes(), b"EX", b"600"]);
            match client.call(set).await {
                Outcome::Reply(reply) if reply == Value::ok() => {
                    self.progress.update(|progress| ClientSample { last_write: now(), ..progress });
                }
                // redis-py treats this error as a lost connection.
                Outcome::NotApplied(error) if error.starts_with("LOADING") => return,
                _ if client.connection().is_none() => return,
                _ => {}
            }
            sleep(WRITE_INTERVAL).await;
        }
    }
}
