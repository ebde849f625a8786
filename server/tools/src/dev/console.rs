//! Serves the web console from the supervising process, so that the page stays up when nodes die.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use steadfast_console::{
    Browser, ConnectError, Connected, Connecting, Connector, DemoReport, NodeAction, NodeState,
};
use steadfast_server::os::spawn_http_server;
use tokio::net::{TcpListener, TcpStream};

use super::demo::Demo;
use super::supervisor::Supervisor;

/// Starts serving the console at `address`, in tasks of the current `LocalSet`.
pub(super) async fn start(
    address: SocketAddr,
    supervisor: Arc<Supervisor>,
    demo: Option<Demo>,
) -> io::Result<()> {
    let router = steadfast_console::router(LocalCluster { supervisor, demo }, "");
    spawn_http_server(vec![TcpListener::bind(address).await?], router, None);
    Ok(())
}

struct LocalCluster {
    supervisor: Arc<Supervisor>,
    demo: Option<Demo>,
}

impl Connector for LocalCluster {
    fn connect(&self, node: Option<u64>, browser: Browser, _user: String) -> Connecting<'_> {
        Box::pin(async move {
            // The nodes see this process as a local client, so the browser must be one too.
            if !browser.is_local() {
                let text = "This console serves only browsers on its own machine. Use a tunnel.";
                return Err(ConnectError::Refused(text.to_owned()));
            }
            let unreachable = |error: io::Error| {
                ConnectError::Unreachable(format!("Cannot connect to the node: {error}."))
            };
            let status = self.supervisor.nodes().into_iter().find(|it| Some(it.id) == node);
            let status = status.ok_or_else(|| unreachable(io::ErrorKind::NotFound.into()))?;
            let stream = TcpStream::connect(status.addresses.client).await.map_err(unreachable)?;
            Ok(Connected { stream: Box::new(stream), may_write: true })
        })
    }

    fn shard(&self) -> Option<&str> {
        self.supervisor.shard()
    }

    fn supervisor(&self) -> Option<&dyn steadfast_console::Supervisor> {
        Some(self)
    }
}

impl steadfast_console::Supervisor for LocalCluster {
    fn nodes(&self) -> Vec<(u64, NodeState)> {
        self.supervisor.nodes().into_iter().map(|node| (node.id, node.state)).collect()
    }

    fn control(&self, node: u64, action: NodeAction) -> Result<(), String> {
        self.supervisor.control(node, action).map_err(|error| error.to_string())
    }

    fn demo(&self) -> Option<DemoReport> {
        let counts = self.demo.as_ref()?.counts();
        let (acknowledged, lost) = (counts.acknowledged(), counts.lost);
        Some(DemoReport {
            acknowledged,
            lost,
            last_problem: counts.last_problem,
            stopped: counts.stopped,
        })
    }
}
