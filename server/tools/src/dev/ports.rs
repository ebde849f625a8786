//! Chooses the ports of a local cluster. All ports follow from the first client port.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

use clap::{Args, value_parser};

use crate::client::io_error_message;

/// The largest number of nodes.
pub(super) const NODES_MAX: u16 = 9;
/// The largest number of shards.
pub(super) const SHARDS_MAX: u16 = 9;
/// The distance from a node's client port to its HTTP port, and from there to its peer port.
const STRIDE: u16 = NODES_MAX + 1;
/// The distance between the first ports of two shards.
const SHARD_STRIDE: u16 = 4 * STRIDE;
/// The highest first port that leaves room for all other ports.
pub(super) const FIRST_PORT_MAX: u16 = u16::MAX - SHARD_STRIDE;
/// The first ports that are tried, in this order, if the user gives none.
const DEFAULT_FIRST_PORTS: [u16; 5] = [6379, 6479, 6579, 6679, 6779];
/// Where `--port 0` looks, and how often. Outgoing connections get higher ports.
const RANDOM_FIRST_PORTS: Range<u16> = 12_000..29_000;
const RANDOM_ATTEMPTS: usize = 100;

/// The flags that decide which ports a cluster needs.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct Layout {
    /// The number of nodes. With --shards, each shard has this many.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    pub(super) nodes: u16,
    /// Split the keys between this many shards, which are named a, b, c and so on.
    #[arg(long, value_parser = value_parser!(u16).range(1..=i64::from(SHARDS_MAX)))]
    pub(super) shards: Option<u16>,
    /// Also allow cutting a node off and dropping a reply. All connections then pass through this
    /// process, and the cluster needs twice as many ports.
    #[arg(long)]
    pub(super) faults: bool,
}

/// A port on which the cluster cannot listen.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on port {port}: {}", io_error_message(.source))]
pub(super) struct PortError {
    port: u16,
    source: io::Error,
}

/// The loopback addresses of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeAddresses {
    /// The address for Redis clients.
    pub(super) client: SocketAddr,
    /// The address of the node's HTTP server.
    pub(super) http: SocketAddr,
    /// The address for the other nodes.
    pub(super) peer: SocketAddr,
    /// The address for the nodes of other shards.
    pub(super) links: SocketAddr,
    /// Where the node itself listens for clients and for peers. With `--faults`, that is behind a relay.
    pub(super) client_listener: SocketAddr,
    pub(super) peer_listener: SocketAddr,
}

/// The ports of a cluster or of one shard. They were free when they were chosen.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ports {
    first: u16,
    nodes: u16,
    /// The distance from the port of a relay to that of its node, or 0 without relays.
    behind_relay: u16,
}

impl Ports {
    /// Returns the ports of each Raft group, beginning at `first`, if all of them are free.
    pub(super) fn starting_at(first: u16, size: Layout) -> Result<Vec<Self>, PortError> {
        let groups = Self::of_groups(first, size)?;
        for address in groups.iter().flat_map(|ports| ports.addresses(size)) {
            check_free(address).map_err(|source| PortError { port: address.port(), source })?;
        }
        Ok(groups)
    }

    fn of_groups(first: u16, size: Layout) -> Result<Vec<Self>, PortError> {
        let groups = size.shards.unwrap_or(1);
        let behind_relay = if size.faults { groups * SHARD_STRIDE } else { 0 };
        if first > FIRST_PORT_MAX - behind_relay - (groups - 1) * SHARD_STRIDE {
            let source = io::Error::other("the cluster needs higher ports, which do not exist");
            return Err(PortError { port: u16::MAX, source });
        }
        let ports = |at| Self { first: first + at * SHARD_STRIDE, nodes: size.nodes, behind_relay };
        Ok((0..groups).map(ports).collect())
    }

    fn addresses(self, size: Layout) -> BTreeSet<SocketAddr> {
        let of_nodes = self
            .nodes()
            .flat_map(|it| [it.client, it.http, it.peer, it.client_listener, it.peer_listener]);
        let links = self.nodes().map(|node| node.links).filter(|_| size.shards.is_some());
        of_nodes.chain([self.console()]).chain(links).collect()
    }

    /// Returns random free ports, and UDP sockets on the same numbers. Those keep other clusters from choosing
    /// the ports while a node is starting or stopped.
    pub(super) fn find_random(size: Layout) -> Result<(Vec<Self>, Vec<UdpSocket>), PortError> {
        let attempt = || {
            let first = fastrand::u16(RANDOM_FIRST_PORTS);
            let addresses =
                Self::of_groups(first, size)?.into_iter().flat_map(|ports| ports.addresses(size));
            let reserve = |it| {
                UdpSocket::bind(it)
                    .map_err(|source| PortError { port: SocketAddr::port(&it), source })
            };
            let reservations = addresses.map(reserve).collect::<Result<_, _>>()?;
            Ok((Self::starting_at(first, size)?, reservations))
        };
        (1..RANDOM_ATTEMPTS).find_map(|_| attempt().ok()).map_or_else(attempt, Ok)
    }

    /// Returns the first default ports that are free. If those do not begin at Redis's port, also
    /// returns the reason.
    pub(super) fn find_default(size: Layout) -> Result<(Vec<Self>, Option<PortError>), PortError> {
        Self::find(DEFAULT_FIRST_PORTS[0], &DEFAULT_FIRST_PORTS[1..], size)
    }

    fn find(
        preferred: u16,
        others: &[u16],
        size: Layout,
    ) -> Result<(Vec<Self>, Option<PortError>), PortError> {
        let error = match Self::starting_at(preferred, size) {
            Ok(ports) => return Ok((ports, None)),
            Err(error) => error,
        };
        match others.iter().find_map(|first| Self::starting_at(*first, size).ok()) {
            Some(ports) => Ok((ports, Some(error))),
            None => Err(error),
        }
    }

    /// Returns the address of the web console that the supervising process serves.
    pub(super) fn console(self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.first + 3 * STRIDE))
    }

    /// Returns the addresses of each node, in the order of the node IDs.
    pub(super) fn nodes(self) -> impl Iterator<Item = NodeAddresses> {
        let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        (self.first..self.first + self.nodes).map(move |port| NodeAddresses {
            client: address(port),
            http: address(port + STRIDE),
            peer: address(port + 2 * STRIDE),
            links: address(port + 3 * STRIDE + 1), // after the console
            client_listener: address(port + self.behind_relay),
            peer_listener: address(port + 2 * STRIDE + self.behind_relay),
        })
    }
}

fn check_free(address: SocketAddr) -> io::Result<()> {
    steadfast_server::os::check_no_listener(address)?;
    TcpListener::bind(address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taken_ports_are_skipped_and_reported() {
        // No other test uses the ports from 32,000 to the start of the ephemeral range.
        let mut firsts = (32_000..32_700).step_by(50);
        let listen = |first| Some((first, TcpListener::bind(("127.0.0.1", first + 11)).ok()?));
        let (taken, _listener) = firsts.find_map(listen).expect("a port is free");
        let others: Vec<u16> = firsts.collect();

        let size = Layout { nodes: 3, shards: None, faults: false };
        let (ports, reason) = Ports::find(taken, &others, size).expect("other ports are free");
        assert!(others.contains(&ports[0].first));
        assert_eq!(reason.map(|error| error.port), Some(taken + 11));
        assert!(Ports::find(taken, &[taken], size).is_err());
    }
}
