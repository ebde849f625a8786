//! The `--cluster` list of a bootstrapping node. Nodes compare their lists before any of them
//! commits to a cluster.

use std::fmt;

use super::handshake::MemberAddress;
use crate::membership::bootstrap::PeerClaim;
use crate::membership::{HOST_BYTES_MAX, Member};

/// Maximum number of members shown in a message.
const SHOWN_MAX: usize = 32;

/// The members with which a node was started.
#[derive(Clone, PartialEq, prost::Message)]
pub struct InitialList {
    /// Sorted by id.
    #[prost(message, repeated, tag = "1")]
    members: Vec<MemberAddress>,
    /// Whether the node has reached every other member at the address in this list.
    #[prost(bool, tag = "2")]
    is_confirmed: bool,
}

impl InitialList {
    /// Creates a list. `is_confirmed` means that the node has reached all other members at these
    /// addresses.
    pub fn new(members: &[Member], is_confirmed: bool) -> Self {
        let address = |Member { id, host, port }: &Member| MemberAddress {
            id: *id,
            host: host.clone(),
            port: u32::from(*port),
        };
        let mut members: Vec<MemberAddress> = members.iter().map(address).collect();
        members.sort_by_key(|member| member.id);
        Self { members, is_confirmed }
    }

    /// Whether the list includes node `id`.
    pub(super) fn contains(&self, id: u64) -> bool {
        self.ids().any(|listed| listed == id)
    }

    /// Whether nodes with these two lists may form a cluster. Addresses may differ, as they do with
    /// NAT or when a node lists its own host as `0.0.0.0`, but only if both lists are confirmed to
    /// work.
    pub(super) fn matches(&self, other: &Self) -> bool {
        self.members == other.members
            || self.is_confirmed && other.is_confirmed && self.ids().eq(other.ids())
    }

    /// Returns a message that shows both lists if the list of `peer` does not match this one.
    pub(super) fn conflict(&self, peer: u64, remote: &Self) -> Option<PeerClaim> {
        (!self.matches(remote)).then(|| {
            PeerClaim::OtherList(format!(
                "node {peer} was started with --cluster {remote}, but this node with --cluster \
                 {self}. No cluster has been formed: correct the wrong list and restart that \
                 node. It can keep its id and its directory"
            ))
        })
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        self.members.iter().map(|member| member.id)
    }
}

/// Uses the syntax of `--cluster`. A list may come from an unauthenticated peer, so the output is
/// bounded and has no control characters.
impl fmt::Display for InitialList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, MemberAddress { id, host, port }) in
            self.members.iter().take(SHOWN_MAX).enumerate()
        {
            let host: String = host.escape_debug().take(HOST_BYTES_MAX).collect();
            let host = if host.contains(':') { format!("[{host}]") } else { host };
            write!(f, "{}{id}={host}:{port}", if index == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}
