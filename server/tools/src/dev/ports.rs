//! Chooses the ports of a local cluster. All ports follow from the first client port.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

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

/// The numbers of nodes and shards.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct ClusterSize {
    /// The number of nodes. With --shards, each shard has this many.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    pub(super) nodes: u16,
    /// Split the keys between this many shards, which are named a, b, c and so on.
    #[arg(long, value_parser = value_parser!(u16).range(1..=i64::from(SHARDS_MAX)))]
    pub(super) shards: Option<u16>,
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
}

/// The ports of a cluster or of one shard. They were free when they were chosen.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ports {
    first: u16,
    nodes: u16,
}

impl Ports {
    /// Returns the ports of each Raft group, beginning at `first`, if all of them are free.
    pub(super) fn starting_at(first: u16, size: ClusterSize) -> Result<Vec<Self>, PortError> {
        let groups = (0..size.shards.unwrap_or(1)).map(|at| {
            let first = first.checked_add(at * SHARD_STRIDE).filter(|it| *it <= FIRST_PORT_MAX);
            let source = io::Error::other("the shards need higher ports, which do not exist");
            let first = first.ok_or(PortError { port: u16::MAX, source })?;
            let ports = Self { first, nodes: size.nodes };
            let of_nodes = ports.nodes().flat_map(|node| [node.client, node.http, node.peer]);
            let links = ports.nodes().map(|node| node.links).filter(|_| size.shards.is_some());
            for address in of_nodes.chain([ports.console()]).chain(links) {
                check_free(address).map_err(|source| PortError { port: address.port(), source })?;
            }
            Ok(ports)
        });
        groups.collect()
    }

    /// Returns the first default ports that are free. If those do not begin at Redis's port, also
    /// returns the reason.
    pub(super) fn find_default(
        size: ClusterSize,
    ) -> Result<(Vec<Self>, Option<PortError>), PortError> {
        Self::find(DEFAULT_FIRST_PORTS[0], &DEFAULT_FIRST_PORTS[1..], size)
    }

    fn find(
        preferred: u16,
        others: &[u16],
        size: ClusterSize,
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

        let size = ClusterSize { nodes: 3, shards: None };
        let (ports, reason) = Ports::find(taken, &others, size).expect("other ports are free");
        assert!(others.contains(&ports[0].first));
        assert_eq!(reason.map(|error| error.port), Some(taken + 11));
        assert!(Ports::find(taken, &[taken], size).is_err());
    }
}
