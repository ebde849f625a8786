//! Logs in to nodes that may still be starting. A login is empty, `password` or `user password`.

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, wait_for, words};

/// Waits until the node has decided on a login. Returns a client that has read a key if the node accepts it.
fn try_login(node: &Node, login: &str) -> Option<Client> {
    wait_for("the node has started", || {
        let mut client = Client::connect(node.port).ok()?;
        let mut call = |argv: &[&str]| client.call(argv).ok().map(|reply| words(&reply));
        // Only a node that has started can say that a user does not exist.
        call(&["AUTH", "no-such-user", "x"])?.starts_with("-WRONGPASS").then_some(())?;
        let auth: Vec<&str> = ["AUTH"].into_iter().chain(login.split(' ')).collect();
        if !login.is_empty() && call(&auth)? != "OK" {
            return Some(None);
        }
        let is_served = matches!(client.call(&["EXISTS", "key"]).ok()?, Reply::Int(_));
        Some(is_served.then_some(client))
    })
}

/// Whether the node accepts a login, once it has started.
pub(crate) fn admits(node: &Node, login: &str) -> bool {
    try_login(node, login).is_some()
}

/// A client with this login, as soon as the node accepts it.
pub(crate) fn log_in(node: &Node, login: &str) -> Client {
    wait_for(&format!("the node accepts `{login}`"), || try_login(node, login))
}

/// Checks that every node accepts the first logins and refuses the others. The read of an accepted login brings the node up to date.
pub(crate) fn assert_logins(nodes: &[Node], accepted: &[&str], refused: &[&str]) {
    for (at, node) in nodes.iter().enumerate() {
        for login in accepted {
            log_in(node, login);
        }
        for login in refused {
            assert!(!admits(node, login), "node {} accepts `{login}`", at + 1);
        }
    }
}

/// Sends a command that must succeed.
pub(crate) fn run(client: &mut Client, line: &str) {
    assert_eq!(crate::harness::said(client, line), "OK", "{line}");
}
