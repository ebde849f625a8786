//! Changes of ACL users, with what takes them back.

use alloc::sync::Arc;

use super::Keyspace;
use super::undo::Undo;
use crate::acl::{Change, Changed, User};

impl Keyspace {
    /// Puts a user in the place of that name, or takes it out. The revision stays: no key is touched.
    pub(crate) fn put_user(&mut self, name: &[u8], user: Option<Arc<User>>) {
        let now = user.clone();
        let before = self.acl.users.get(name).cloned();
        let change = self.acl.users.put(name, user);
        self.undo.push(Undo::User(change));
        self.acl.changed.push(Changed { name: name.to_vec(), before, now });
    }

    pub(super) fn restore_user(&mut self, change: Change) {
        self.acl.users.undo(change);
        self.acl.changed.pop();
    }
}
