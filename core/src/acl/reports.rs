//! What apply reports to gateways about ACL users: denials for their ACL logs, and changed users whose connections may have to end.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Denied, User};
use crate::entry::By;

/// Where a command was called.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Context {
    /// Directly by a client.
    Toplevel,
    /// In a transaction.
    Multi,
    /// In a script.
    Lua,
}

/// The caller of a command that is checked at apply.
#[derive(Clone, Copy)]
pub(crate) struct Attempt<'a> {
    pub(crate) by: Option<By<'a>>,
    pub(crate) node: u64,
    pub(crate) client: u64,
    pub(crate) context: Context,
}

/// A command that was denied at apply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Denial {
    /// The node id of the client's gateway.
    pub node: u64,
    /// The client's id at its gateway.
    pub client: u64,
    /// Where the command was called.
    pub context: Context,
    /// The reason.
    pub denied: Denied,
    /// The name of the command, key or channel that was denied.
    pub object: Vec<u8>,
    /// The user's name.
    pub user: Vec<u8>,
}

/// A user that was created, changed or deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changed {
    /// The user's name.
    pub name: Vec<u8>,
    /// The user before the change, if it existed.
    pub before: Option<Arc<User>>,
    /// The user after the change, unless it was deleted.
    pub now: Option<Arc<User>>,
}
