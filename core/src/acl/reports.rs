//! ACL events that the state machine reports to gateways: denials for the ACL log, and changed
//! users whose connections may have to be closed.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{DenialReason, User};
use crate::entry::Principal;

/// Where a command was called.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AclContext {
    /// Directly by a client.
    Toplevel,
    /// In a transaction.
    Multi,
    /// In a script.
    Lua,
}

/// The caller of a command whose permissions are checked at apply time.
#[derive(Clone, Copy)]
pub(crate) struct AclCaller<'a> {
    pub(crate) principal: Option<Principal<'a>>,
    pub(crate) node: u64,
    pub(crate) client: u64,
    pub(crate) context: AclContext,
}

/// A command that was denied at apply time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Denial {
    /// The node id of the client's gateway.
    pub node: u64,
    /// The client's id at its gateway.
    pub client: u64,
    /// Where the command was called.
    pub context: AclContext,
    /// The reason.
    pub reason: DenialReason,
    /// The name of the command, key or channel that was denied.
    pub object: Vec<u8>,
    /// The user's name.
    pub user: Vec<u8>,
}

/// A user that was created, changed or deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UserChange {
    /// The user's name.
    pub name: Vec<u8>,
    /// The user before the change, if it existed.
    pub before: Option<Arc<User>>,
    /// The user after the change, unless it was deleted.
    pub after: Option<Arc<User>>,
}
