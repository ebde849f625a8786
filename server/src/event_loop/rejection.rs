//! Rejects a command that has not run, and keeps the rest of its transaction from running without it.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;

use crate::client::Client;
use crate::commands::{LocalHandler, known_handler};
use crate::errors;

/// Fails the transaction that a rejected command belongs to, and returns the error for the client.
/// `argv` may consist of the command's name alone.
pub(super) fn fail_transaction(
    client: &Client,
    argv: &[&[u8]],
    error: ReplyError,
    is_served: bool,
) -> ReplyError {
    let (handler, mut session) = (known_handler(argv), client.session.borrow_mut());
    match handler {
        // The commands after it could otherwise run one by one, once the node serves.
        Some(LocalHandler::Multi) if !is_served => {
            client.replies.borrow_mut().close_after_replies();
        }
        Some(LocalHandler::Watch) => client.replies.borrow_mut().close_if_watch_is_lost(&error),
        _ => {}
    }
    let error = if let Some(LocalHandler::Exec) = handler {
        session.transaction.discard(); // EXEC ends its transaction even if it is rejected
        errors::exec_aborted_by(&error)
    } else {
        session.transaction.fail();
        error
    };
    drop(session);
    client.charge_session();
    error
}

/// Rejects a command because a script is running or memory is short, and returns the error that was
/// sent. `argv` may consist of the command's name alone. The caller counts the error.
pub(super) fn reject_for_now(
    client: &Client,
    argv: &[&[u8]],
    error: ReplyError,
    is_served: bool,
) -> ReplyError {
    let error = fail_transaction(client, argv, error, is_served);
    let protocol = client.session.borrow().reply_protocol();
    let mut replies = client.replies.borrow_mut();
    replies.reply(protocol, &Reply::Error(error.clone()));
    replies.take_error(); // dispatch would count it for the next command
    error
}

/// Whether this is a line of an HTTP request. A malicious web page can make a browser send an HTTP
/// request whose later lines are Redis commands.
pub(super) fn is_http(argv: &[&[u8]]) -> bool {
    let name = argv[0];
    name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"Host:")
}
