//! The `--cluster` list of a forming node. Nodes compare their lists before any of them records a cluster.

use std::fmt;

use super::handshake::Place;
use crate::membership::bootstrap::Claim;
use crate::membership::{HOST_BYTES_MAX, Member};

/// A message shows no more members of a list than this.
const SHOWN_MAX: usize = 32;

/// The members with which a node was started.
#[derive(Clone, PartialEq, prost::Message)]
pub struct InitialList {
    /// Sorted by id.
    #[prost(message, repeated, tag = "1")]
    members: Vec<Place>,
    /// Whether the node has reached each of the others at the address in this list.
    #[prost(bool, tag = "2")]
    is_confirmed: bool,
}

impl InitialList {
    /// `is_confirmed` says that the node has reached all other members at these addresses.
    pub fn new(members: &[Member], is_confirmed: bool) -> Self {
        let place = |Member { id, host, port }: &Member| Place {
            id: *id,
            host: host.clone(),
            port: u32::from(*port),
        };
        let mut members: Vec<Place> = members.iter().map(place).collect();
        members.sort_by_key(|member| member.id);
        Self { members, is_confirmed }
    }

    /// Whether the list names this node.
    pub(super) fn contains(&self, id: u64) -> bool {
        self.ids().any(|listed| listed == id)
    }

    /// Whether nodes with these two lists may form a cluster. Addresses may differ only if both lists have been seen to work, as with
    /// NAT or with `0.0.0.0` as a node's own host.
    pub(super) fn matches(&self, other: &Self) -> bool {
        self.members == other.members
            || self.is_confirmed && other.is_confirmed && self.ids().eq(other.ids())
    }

    /// The message with both lists, if that of `peer` does not match this one.
    pub(super) fn conflict(&self, peer: u64, theirs: &Self) -> Option<Claim> {
        (!self.matches(theirs)).then(|| {
            Claim::OtherList(format!(
                "node {peer} was started with --cluster {theirs}, but this node with --cluster {self}. No cluster has been formed: \
                 restart the node whose list is wrong with the right one. It can keep its id and its directory"
            ))
        })
    }

    fn ids(&self) -> impl Iterator<Item = u64> {
        self.members.iter().map(|member| member.id)
    }
}

/// The form of `--cluster`. A list may come from an unauthenticated peer, so the text is bounded and has no control characters.
impl fmt::Display for InitialList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, Place { id, host, port }) in self.members.iter().take(SHOWN_MAX).enumerate() {
            let host: String = host.escape_debug().take(HOST_BYTES_MAX).collect();
            let host = if host.contains(':') { format!("[{host}]") } else { host };
            write!(f, "{}{id}={host}:{port}", if at == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}
