//! Finds the connections that a change to a user can affect, without visiting the others.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The users other than `default` that a connection has logged in as. An earlier login still counts,
/// because a waiting read, `MONITOR` or `CLIENT TRACKING` can outlast it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Users {
    One(Rc<[u8]>),
    Several,
}

/// Has at most one entry for each connection.
#[derive(Debug, Default)]
pub(super) struct Logins {
    by_client: BTreeMap<u64, Users>,
    by_user: BTreeSet<(Users, u64)>,
}

impl Logins {
    pub(super) fn record(&mut self, client: u64, user: &Rc<[u8]>) {
        let one = Users::One(Rc::clone(user));
        let is_only = self.by_client.get(&client).is_none_or(|earlier| *earlier == one);
        let users = if is_only { one } else { Users::Several };
        self.remove(client);
        self.by_user.insert((users.clone(), client));
        self.by_client.insert(client, users);
    }

    pub(super) fn remove(&mut self, client: u64) {
        if let Some(users) = self.by_client.remove(&client) {
            self.by_user.remove(&(users, client));
        }
    }

    /// Returns the connections that may have logged in as `user`.
    pub(super) fn clients_of(&self, user: &[u8]) -> Vec<u64> {
        let of = |users: Users| self.by_user.range((users.clone(), 0)..=(users, u64::MAX));
        of(Users::One(user.into())).chain(of(Users::Several)).map(|(_, client)| *client).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_counts_for_all_its_users_until_it_closes() {
        let mut logins = Logins::default();
        for (client, user) in [(1, b"a"), (2, b"b"), (1, b"a"), (3, b"a"), (3, b"c"), (3, b"c")] {
            logins.record(client, &Rc::from(&user[..]));
        }
        assert_eq!([b"a", b"b"].map(|user| logins.clients_of(user)), [[1, 3], [2, 3]]);
        logins.remove(3);
        assert_eq!((logins.clients_of(b"a"), logins.clients_of(b"c")), (vec![1], vec![]));
    }
}
