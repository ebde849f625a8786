//! With `--faults`, the listed client and peer ports of each node belong to a relay, which can cut a node off
//! from its peers and drop the reply to a write. The nodes are not aware of it.

mod clients;
mod peers;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

pub(super) use clients::ReplyDrops;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::ports::Ports;

/// The pause after a failed accept, such as one without a free file descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// The relays of one Raft group. They run until the process ends.
#[derive(Debug)]
pub(super) struct Relays {
    cut_off: watch::Sender<BTreeSet<u64>>,
}

impl Relays {
    /// The relays get their own thread, because the other threads block while they wait for a node.
    pub(super) fn start(ports: Ports, drops: &Arc<ReplyDrops>) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (cut_off, changes) = watch::channel(BTreeSet::new());
        for node in ports.nodes() {
            let (_entered, drops, changes) = (runtime.enter(), Arc::clone(drops), changes.clone());
            serve(node.client, node.client_listener, move |from, to| {
                clients::relay(from, to, Arc::clone(&drops))
            })?;
            serve(node.peer, node.peer_listener, move |from, to| {
                peers::relay(from, to, changes.clone())
            })?;
        }
        thread::Builder::new()
            .name("steadfast-relay".to_owned())
            .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(Self { cut_off })
    }

    pub(super) fn is_cut_off(&self, id: u64) -> bool {
        self.cut_off.borrow().contains(&id)
    }

    pub(super) fn set_cut_off(&self, id: u64, is_cut_off: bool) {
        self.cut_off
            .send_if_modified(|all| if is_cut_off { all.insert(id) } else { all.remove(&id) });
    }
}

/// Connects each connection that arrives at `address` to `node`. It is closed if the node is down.
fn serve<F: Future<Output = io::Result<()>> + Send>(
    address: SocketAddr,
    node: SocketAddr,
    relay: impl Fn(TcpStream, TcpStream) -> F + Clone + Send + 'static,
) -> io::Result<()> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    tokio::spawn(async move {
        loop {
            let Ok((from, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let relay = relay.clone();
            tokio::spawn(async move {
                let to = TcpStream::connect(node).await?;
                from.set_nodelay(true).and_then(|()| to.set_nodelay(true))?;
                relay(from, to).await
            });
        }
    });
    Ok(())
}
