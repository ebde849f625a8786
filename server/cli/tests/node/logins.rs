//! Helpers for logging in to nodes that may still be starting. A login string is empty, `password`
//! or `user password`.

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, format_reply, wait_for};

/// Waits until the node can check logins. If it accepts `login`, returns a client that has already
/// read a key.
fn try_login(node: &Node, login: &str) -> Option<Client> {
    wait_for("the node has started", || {
        let mut client = Client::connect(node.port).ok()?;
        let mut call = |argv: &[&str]| client.call(argv).ok().map(|reply| format_reply(&reply));
        // A node returns WRONGPASS for an unknown user only after it has finished starting.
        call(&["AUTH", "no-such-user", "x"])?.starts_with("-WRONGPASS").then_some(())?;
        let auth: Vec<&str> = ["AUTH"].into_iter().chain(login.split(' ')).collect();
        if !login.is_empty() && call(&auth)? != "OK" {
            return Some(None);
        }
        let is_served = matches!(client.call(&["EXISTS", "key"]).ok()?, Reply::Int(_));
        Some(is_served.then_some(client))
    })
}

/// Waits until the node has started, and returns whether it accepts `login`.
pub(crate) fn accepts_login(node: &Node, login: &str) -> bool {
    try_login(node, login).is_some()
}

/// Waits until the node accepts `login`, and returns the client.
pub(crate) fn log_in(node: &Node, login: &str) -> Client {
    wait_for(&format!("the node accepts `{login}`"), || try_login(node, login))
}

/// Asserts that every node accepts all `accepted` logins and none of the `rejected` ones. Each
/// accepted login is followed by a read, which brings the node up to date.
pub(crate) fn assert_logins(nodes: &[Node], accepted: &[&str], rejected: &[&str]) {
    for (index, node) in nodes.iter().enumerate() {
        for login in accepted {
            log_in(node, login);
        }
        for login in rejected {
            assert!(!accepts_login(node, login), "node {} accepts `{login}`", index + 1);
        }
    }
}

/// Sends a command that must succeed.
pub(crate) fn run(client: &mut Client, line: &str) {
    assert_eq!(crate::harness::query(client, line), "OK", "{line}");
}
