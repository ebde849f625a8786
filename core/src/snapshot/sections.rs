//! The kinds of sections in a snapshot, and the protobuf messages of those that hold no keys.

use alloc::string::String;
use alloc::vec::Vec;

/// The kind of a section. The numbers are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
pub(super) enum Section {
    /// A [`MachineRecord`]. It is the first section.
    Machine = 1,
    /// A length-delimited [`GatewayRecord`], followed by the bytes of a partial batch.
    Gateway = 2,
    /// The body of a script that SCRIPT LOAD has added.
    LoadedScript = 3,
    /// A [`DatabaseRecord`].
    Database = 4,
    /// `db u16 · slot u16 · deleted at u64 · item*`
    Slot = 5,
    /// `digest u128`. It is the last section.
    End = 6,
    /// The next bytes of the value that the previous section has begun.
    Continuation = 7,
    /// A [`SubscriptionRecord`].
    Subscription = 8,
    /// A [`WaiterRecord`].
    Waiter = 9,
    /// `(id u8 · value u64)*`, with the ids of `settings::TABLE`. `evict-protect-keys` has one pair
    /// per 8 bytes.
    Settings = 10,
    /// A [`DeletionsRecord`].
    Deletions = 11,
    /// The body of a script that only EVAL has added. The least recently run one comes first.
    EvaledScript = 12,
    /// See `acl::Users`. Omitted if the users were never changed.
    Users = 13,
    /// See `script::functions::Library`.
    Library = 14,
    /// `table u8 · deadline u64 · key length u32 · key · value` (see `state::tables`)
    Row = 15,
}

#[derive(prost::Message)]
pub(super) struct MachineRecord {
    #[prost(uint32, tag = "1")]
    pub(super) level: u32,
    #[prost(uint64, tag = "2")]
    pub(super) applied: u64,
    #[prost(uint64, tag = "3")]
    pub(super) time: u64,
    #[prost(fixed64, tag = "4")]
    pub(super) seed: u64,
    #[prost(sint64, tag = "5")]
    pub(super) wall_offset: i64,
    /// 16 bytes, little-endian.
    #[prost(bytes, tag = "6")]
    pub(super) cluster_id: Vec<u8>,
    #[prost(uint64, tag = "7")]
    pub(super) revision: u64,
    /// Two words.
    #[prost(fixed64, repeated, tag = "8")]
    pub(super) hash_key: Vec<u64>,
    #[prost(uint64, tag = "10")]
    pub(super) next_waiter: u64,
    #[prost(uint64, tag = "11")]
    pub(super) last_time_us: u64,
    #[prost(uint64, tag = "12")]
    pub(super) revision_lead: u64,
}

#[derive(prost::Message)]
pub(super) struct GatewayRecord {
    #[prost(uint64, tag = "1")]
    pub(super) node: u64,
    #[prost(uint64, tag = "2")]
    pub(super) incarnation: u64,
    #[prost(uint64, tag = "3")]
    pub(super) last_applied: u64,
    #[prost(string, tag = "4")]
    pub(super) announced: String,
    #[prost(uint64, tag = "5")]
    pub(super) capacity_bytes: u64,
    #[prost(bool, tag = "6")]
    pub(super) is_too_small: bool,
    #[prost(bool, tag = "7")]
    pub(super) is_deleting: bool,
    #[prost(enumeration = "crate::state::gateways::DropReason", optional, tag = "8")]
    pub(super) dropped: Option<i32>,
    #[prost(uint64, optional, tag = "9")]
    pub(super) unreachable_since: Option<u64>,
    #[prost(bytes, tag = "10")]
    pub(super) start_record: Vec<u8>,
    #[prost(uint64, tag = "11")]
    pub(super) room_bytes: u64,
    #[prost(bool, tag = "12")]
    pub(super) can_spill: bool,
}

#[derive(prost::Message)]
pub(super) struct DatabaseRecord {
    #[prost(uint32, tag = "1")]
    pub(super) db: u32,
    #[prost(uint64, tag = "2")]
    pub(super) swapped_at: u64,
    #[prost(uint64, tag = "3")]
    pub(super) flushed_at: u64,
}

/// Some subscribers of one name. A name may have several records.
#[derive(prost::Message)]
pub(super) struct SubscriptionRecord {
    /// The position in `SubscriptionKind::ALL`.
    #[prost(uint32, tag = "1")]
    pub(super) kind: u32,
    #[prost(bytes, tag = "2")]
    pub(super) name: Vec<u8>,
    /// The node and the client of each subscriber.
    #[prost(uint64, repeated, tag = "3")]
    pub(super) subscribers: Vec<u64>,
}

#[derive(prost::Message)]
pub(super) struct WaiterRecord {
    #[prost(uint64, tag = "1")]
    pub(super) number: u64,
    #[prost(uint64, tag = "2")]
    pub(super) node: u64,
    #[prost(uint64, tag = "3")]
    pub(super) incarnation: u64,
    #[prost(uint64, tag = "4")]
    pub(super) sequence: u64,
    #[prost(uint32, tag = "5")]
    pub(super) position: u32,
    #[prost(uint64, tag = "6")]
    pub(super) client: u64,
    #[prost(uint64, tag = "7")]
    pub(super) deadline: u64,
    #[prost(uint64, tag = "8")]
    pub(super) retry_at: u64,
    #[prost(uint32, tag = "9")]
    pub(super) db: u32,
    #[prost(bytes, repeated, tag = "10")]
    pub(super) keys: Vec<Vec<u8>>,
    #[prost(bytes, repeated, tag = "11")]
    pub(super) argv: Vec<Vec<u8>>,
    /// The ACL user, unless it is `default`.
    #[prost(bytes, optional, tag = "12")]
    pub(super) user: Option<Vec<u8>>,
}

#[derive(prost::Message)]
pub(super) struct DeletionsRecord {
    /// The revision after which the list is complete.
    #[prost(uint64, tag = "1")]
    pub(super) known_from: u64,
    /// The hash and the last change of each deleted key.
    #[prost(fixed64, repeated, tag = "2")]
    pub(super) latest: Vec<u64>,
}
