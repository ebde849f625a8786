//! The status that a node reports as JSON, and the rules that derive the health of a cluster from it.
//! The server writes these documents, and the tools and the console read them.
//!
//! `node`, `shards` and `usage` are the replies to `INSPECT STATUS`, `SHARDS` and `USAGE`. [`assess`]
//! combines the replies of the members of one Raft group. docs/membership.md defines its results.
//!
//! # Example
//!
//! ```
//! use steadfast_status::{Contact, Health, Probe, assess};
//!
//! let contact = Contact::Unreachable("connection refused".to_owned());
//! let assessment = assess(&[Probe { id: 1, address: "redis:6379".to_owned(), contact }]);
//! assert_eq!(assessment.health, Health::Unknown);
//! ```

mod assessment;
mod loading;
mod node;
mod shards;
mod usage;

pub use assessment::{
    AssessedNode, Assessment, Condition, Contact, Health, Probe, assess, list_once,
};
pub use loading::{LoadingCause, LoadingReason};
pub use node::{
    ListedMember, NO_QUORUM, NodeStatus, PeerTrust, Problem, Role, Severity, StatusReply, Usage,
};
pub use shards::{CrossSlotRequest, ListedNode, ListedShard, OpenMove, ShardMemory, ShardsReply};
pub use usage::{HotKey, PrefixRow, UsageReply};

/// Defines the conversions in this crate, so that the binary has one copy of the generic code.
macro_rules! json_documents {
    ($($document:ty),*) => {$(
        impl $document {
            /// Returns the document as one line of JSON.
            pub fn to_json(&self) -> String {
                serde_json::to_string(self).expect("the document has no map with other keys than strings")
            }

            /// The inverse of [`Self::to_json`]. Returns `None` if the text is not such a document.
            pub fn from_json(text: &[u8]) -> Option<Self> {
                serde_json::from_slice(text).ok()
            }
        }
    )*};
}

json_documents!(NodeStatus, StatusReply, ShardsReply, UsageReply);
