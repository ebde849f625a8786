//! Which client gets memory, waits, or is disconnected.

use std::net::SocketAddr;

use steadfast_core::base::reply::Reply;

use super::*;
use crate::client::Slot;
use crate::client::session::{Ends, Session};
use crate::resp::Protocol;

const MIB: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(5);

/// A budget of 16 MiB plus `data_room`, and its clients.
fn budget<const N: usize>(data_room: u64) -> (Rc<Budget>, [Rc<Client>; N]) {
    let budget = Budget::new(Some(16 << 20), data_room);
    let clients = std::array::from_fn(|index| {
        let (id, client) = (index as u64 + 1, SocketAddr::from(([127, 0, 0, 1], 1)).into());
        let ends = Ends { client, own: None, at_sentinel: false, speaks_tls: false };
        let client =
            Rc::new(Client::new(Session::new(id, ends, true, 0), Account::new(&budget, id, 0)));
        budget.register(&client);
        client
    });
    (budget, clients)
}

/// Asks for input memory as a connection's task does.
fn reserve(client: &Client, total: usize) -> Verdict {
    client.account.begin_poll();
    let verdict = client.account.reserve_input(total);
    client.account.end_poll();
    verdict
}

fn is_evicted(client: &Client) -> bool {
    client.replies.borrow().is_evicted()
}

/// Requests that grow at the same time cannot block each other: one finishes, and then the next.
#[test]
fn one_client_at_a_time_uses_the_second_half() {
    let (budget, [first, second]) = budget(0);
    assert_eq!([reserve(&first, 4 * MIB), reserve(&second, 4 * MIB)], [Verdict::Granted; 2]);
    assert_eq!(reserve(&first, 5 * MIB), Verdict::Granted);
    assert_eq!(reserve(&second, 9 * MIB), Verdict::Wait);
    assert_eq!(reserve(&first, 9 * MIB), Verdict::Granted);
    first.account.release_input(0);
    budget.serve_waiters();
    assert_eq!(
        reserve(&first, 9 * MIB),
        Verdict::Wait,
        "the memory is held for the client that waited"
    );
    assert_eq!(reserve(&second, 9 * MIB), Verdict::Granted);
    [first, second].iter().for_each(|client| client.account.close());
    assert_eq!(budget.available(), 16 * MIB);
}

/// A wait ends by disconnecting the client that holds the memory. If that is not allowed, it ends with a refusal once the log is drained.
#[test]
fn waits_end() {
    for is_spared in [false, true] {
        let (budget, [holder, waiter]) = budget(0);
        holder.session.borrow_mut().no_evict = is_spared;
        assert_eq!(
            [reserve(&holder, 12 * MIB), reserve(&waiter, 6 * MIB)],
            [Verdict::Granted, Verdict::Wait]
        );
        budget.expire_waiters(TIMEOUT / 2, TIMEOUT, true);
        assert!(!is_evicted(&holder));
        budget.expire_waiters(TIMEOUT / 2, TIMEOUT, true);
        assert_eq!((is_evicted(&holder), reserve(&waiter, 6 * MIB)), (!is_spared, Verdict::Wait));
        if is_spared {
            budget.expire_waiters(TIMEOUT, TIMEOUT, false);
            assert_eq!(reserve(&waiter, 6 * MIB), Verdict::Refused);
        }
    }
}

/// Data take back the memory that clients borrowed, starting with the largest client.
#[test]
fn growing_data_evict_clients() {
    let (budget, [small, large]) = budget(100 << 20);
    assert_eq!([reserve(&small, 10 * MIB), reserve(&large, 80 * MIB)], [Verdict::Granted; 2]);
    budget.grow_data(20 << 20);
    assert!(!is_evicted(&large));
    budget.grow_data(90 << 20);
    assert!(is_evicted(&large) && !is_evicted(&small));
    assert!(!budget.shrink_data(89 << 20) && budget.shrink_data(0));
    assert_eq!(budget.limit(), 116 * MIB);
}

/// The reply to a write is never replaced by an error. It displaces a larger output, or its own connection is closed.
#[test]
fn replies_to_writes_displace_larger_outputs() {
    let (_budget, [slow, writer]) = budget(0);
    let reply = |client: &Client, bytes: usize| {
        let mut line = client.replies.borrow_mut();
        let ticket = line.reserve(Slot::Pending { protocol: Protocol::Resp2, exec: None });
        line.fill(ticket, &Reply::bulk_owned(vec![0; bytes]));
    };
    reply(&slow, 12 * MIB);
    reply(&writer, 5 * MIB);
    assert!(is_evicted(&slow) && !is_evicted(&writer));
    reply(&writer, 12 * MIB);
    assert!(is_evicted(&writer) && writer.replies.borrow().output_bytes() == 0);
}
