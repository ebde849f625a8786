//! Opens the port for peers. A name server that is slow or down neither stops a member nor delays
//! its shutdown.

use std::net::{IpAddr, SocketAddr};
use std::ops::ControlFlow;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep;

use super::Driver;
use crate::api::{DriverEvent, DriverRequest, FatalError, Status};
use crate::ports::{Listener, Net, bind_first};
use crate::storage::LogRequest;

const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Driver {
    /// Opens the port for peers, if this node has one. Returns `Break` if the node is shut down first.
    pub(super) async fn listen(
        &mut self,
        net: &dyn Net,
        requests: &mut mpsc::Receiver<DriverRequest>,
        status: &Status,
    ) -> Result<ControlFlow<(), Option<Box<dyn Listener>>>, FatalError> {
        let local = self.config.members.iter().find(|it| it.id == self.meta.node_id).cloned();
        // On a node that has had no peers yet, a name that does not resolve is probably wrong.
        let (peer_bind, retries) = (self.config.peer_bind, self.meta.has_peers());
        let peer_port = self.config.peer_port;
        let open = async move {
            let Some(local) = local else { return Ok(None) };
            let (host, port) = (
                peer_bind.map_or(local.host, |it| it.to_string()),
                peer_port.unwrap_or(local.port),
            );
            let _ = status.set_wait_reason(&format!("resolving this node's host name, {host}"));
            let bound = loop {
                match net.resolve(&host, port).await {
                    Ok(addresses) => break bind_first(net, addresses).await,
                    Err(error) if !retries => break Err(error),
                    Err(error) => {
                        let text = format!(
                            "cannot resolve this node's host name, {host}: {error}. Retrying. To \
                             listen for peers without a lookup, set --peer-bind"
                        );
                        if status.set_wait_reason(&text) {
                            tracing::warn!("{text}");
                        }
                        sleep(LOOKUP_RETRY_INTERVAL).await;
                    }
                }
            };
            let bound = bound.inspect(|(_, address)| log_address(&host, *address));
            bound.map(|(listener, _)| Some(listener)).map_err(|source| FatalError::Listen {
                host,
                port,
                source,
            })
        };
        tokio::select! {
            biased; // a node that can listen at once starts before it shuts down
            listener = open => listener.map(ControlFlow::Continue),
            () = self.wait_for_shutdown(requests) => Ok(ControlFlow::Break(())),
        }
    }

    /// Shuts down before Raft has started.
    pub(super) async fn stop_early(
        &mut self,
        events: &mpsc::Sender<DriverEvent>,
    ) -> Result<(), FatalError> {
        drop(self.log.send(LogRequest::Close).await);
        drop(events.send(DriverEvent::Stopped).await);
        Ok(())
    }

    /// Handles the requests that arrive before Raft starts. Returns when the node must shut down.
    pub(super) async fn wait_for_shutdown(&mut self, requests: &mut mpsc::Receiver<DriverRequest>) {
        loop {
            match requests.recv().await {
                Some(DriverRequest::Shutdown) | None => return,
                Some(DriverRequest::SetSessionTimeout(time)) => {
                    self.config.node.session_time = time;
                }
                Some(_) => {}
            }
        }
    }
}

fn log_address(host: &str, address: SocketAddr) {
    // Debian and Ubuntu map the machine's own name to 127.0.1.1.
    if address.ip().is_loopback() && host != "localhost" && host.parse::<IpAddr>().is_err() {
        tracing::warn!(
            "listening for peers on {address}, because {host} resolves to a loopback address here. \
             Nodes on other machines cannot connect to it: set --peer-bind, or correct /etc/hosts"
        );
    } else {
        tracing::info!("listening for peers on {address}");
    }
}
