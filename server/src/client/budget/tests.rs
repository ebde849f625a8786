//! Tests for granting memory, waiting and client eviction.

use std::net::SocketAddr;

use steadfast_core::base::reply::Reply;

use super::*;
use crate::client::ReplySlot;
use crate::client::login::Login;
use crate::client::session::{Endpoints, Session};
use crate::resp::Protocol;

const MIB: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(5);

/// Creates a budget of 16 MiB plus `data_capacity`, and `N` clients.
fn budget<const N: usize>(data_capacity: u64) -> (Rc<Budget>, [Rc<Client>; N]) {
    let budget = Budget::new(Some(16 << 20), data_capacity, false);
    let clients = std::array::from_fn(|index| {
        let (id, client) = (index as u64 + 1, SocketAddr::from(([127, 0, 0, 1], 1)).into());
        let endpoints = Endpoints { client, local: None, is_sentinel_port: false, is_tls: false };
        let client = Rc::new(Client::new(
            Session::new(id, endpoints, Login::internal(), 0),
            Account::new(&budget, id, 0),
            Rc::default(),
        ));
        budget.register(&client);
        client
    });
    (budget, clients)
}

/// Reserves input memory the way a connection's task does.
fn reserve(client: &Client, total: usize) -> MemoryDecision {
    client.account.begin_poll();
    let decision = client.account.reserve_input(total, InputClass::Ordinary);
    client.account.end_poll();
    decision
}

fn is_evicted(client: &Client) -> bool {
    client.replies.borrow().is_evicted()
}

/// Requests that grow concurrently must not deadlock.
#[test]
fn only_one_client_uses_second_half_of_budget() {
    let (budget, [first, second]) = budget(0);
    assert_eq!([reserve(&first, 4 * MIB), reserve(&second, 4 * MIB)], [MemoryDecision::Granted; 2]);
    assert_eq!(reserve(&first, 5 * MIB), MemoryDecision::Granted);
    assert_eq!(reserve(&second, 9 * MIB), MemoryDecision::Wait);
    assert_eq!(reserve(&first, 9 * MIB), MemoryDecision::Granted);
    first.account.release_input(0);
    budget.serve_waiters();
    assert_eq!(
        reserve(&first, 9 * MIB),
        MemoryDecision::Wait,
        "the memory is held for the client that waited"
    );
    assert_eq!(reserve(&second, 9 * MIB), MemoryDecision::Granted);
    [first, second].iter().for_each(|client| client.account.close());
    assert_eq!(budget.available(), 16 * MIB);
}

/// If the client that holds the memory cannot be evicted, the waiter is refused only after
/// in-flight proposals have drained.
#[test]
fn wait_timeout_evicts_holder_or_refuses_waiter() {
    for no_evict in [false, true] {
        let (budget, [holder, waiter]) = budget(0);
        holder.session.borrow_mut().no_evict = no_evict;
        assert_eq!(
            [reserve(&holder, 12 * MIB), reserve(&waiter, 6 * MIB)],
            [MemoryDecision::Granted, MemoryDecision::Wait]
        );
        budget.expire_waiters(TIMEOUT / 2, TIMEOUT, true);
        assert!(!is_evicted(&holder));
        budget.expire_waiters(TIMEOUT / 2, TIMEOUT, true);
        assert_eq!(
            (is_evicted(&holder), reserve(&waiter, 6 * MIB)),
            (!no_evict, MemoryDecision::Wait)
        );
        if no_evict {
            budget.expire_waiters(TIMEOUT, TIMEOUT, false);
            assert_eq!(reserve(&waiter, 6 * MIB), MemoryDecision::Refused);
        }
    }
}

#[test]
fn data_growth_evicts_largest_client() {
    let (budget, [small, large]) = budget(100 << 20);
    assert_eq!(
        [reserve(&small, 10 * MIB), reserve(&large, 80 * MIB)],
        [MemoryDecision::Granted; 2]
    );
    budget.grow_data(20 << 20);
    assert!(!is_evicted(&large));
    budget.grow_data(90 << 20);
    assert!(is_evicted(&large) && !is_evicted(&small));
    // A small decrease counts only while the budget is exceeded.
    assert!(budget.shrink_data(89 << 20));
    large.account.close();
    assert!(!budget.shrink_data(88 << 20) && budget.shrink_data(0));
    assert_eq!(budget.limit(), 116 * MIB);
}

/// A write reply is never replaced by an error. If no client has a larger output, the writer's own
/// connection is closed.
#[test]
fn write_reply_evicts_client_with_larger_output() {
    let (_budget, [slow, writer]) = budget(0);
    let reply = |client: &Client, bytes: usize| {
        let mut queue = client.replies.borrow_mut();
        let ticket = queue.reserve(ReplySlot::Pending { protocol: Protocol::Resp2, exec: None });
        queue.fill(ticket, &Reply::bulk_owned(vec![0; bytes]));
    };
    reply(&slow, 12 * MIB);
    reply(&writer, 5 * MIB);
    assert!(is_evicted(&slow) && !is_evicted(&writer));
    reply(&writer, 12 * MIB);
    assert!(is_evicted(&writer) && writer.replies.borrow().output_bytes() == 0);
}

#[test]
fn trickling_upload_expires_only_if_a_client_waits() {
    for (step, has_waiter, survives) in [(1, false, true), (1, true, false), (MIB / 4, true, true)]
    {
        let (budget, [uploader, waiter]) = budget(0);
        uploader.account.pause_upload(4 * MIB, 7 * MIB);
        if has_waiter {
            assert_eq!(reserve(&waiter, 10 * MIB), MemoryDecision::Wait);
        }
        let has_survived = (1..8).all(|round| {
            budget.check_uploads(TIMEOUT / 2, TIMEOUT);
            uploader.account.resume_upload();
            uploader.account.pause_upload(4 * MIB + round * step, 7 * MIB)
        });
        assert_eq!(has_survived, survives, "steps of {step} bytes");
    }
}

#[test]
fn address_with_most_unauthenticated_connections_loses_its_oldest() {
    let (budget, clients) = budget::<3>(0);
    for (client, host) in clients.iter().zip([1, 2, 2]) {
        client.account.await_login(Some([10, 0, 0, host].into()));
        client.account.charge_input(1000);
    }
    assert_eq!(budget.available(), 16 * MIB);
    assert!(budget.displace_unauthenticated() && budget.is_balanced());
    assert_eq!(clients.map(|client| client.account.is_displaced()), [false, true, false]);
}

#[test]
fn transaction_gets_the_memory_of_a_stalled_upload() {
    let (budget, [uploader, other]) = budget(0);
    uploader.account.pause_upload(7 * MIB, 7 * MIB);
    for is_stalled in [false, true] {
        budget.check_uploads(TIMEOUT / 2, TIMEOUT);
        assert_eq!(other.account.set_session(10 * MIB), is_stalled);
    }
    assert!(!uploader.account.pause_upload(7 * MIB, 7 * MIB));
}

#[test]
fn open_transaction_leaves_memory_to_other_requests() {
    let (budget, [large, small]) = budget(100 << 20);
    assert!(large.account.set_session(100 * MIB));
    large.account.set_queued(100 * MIB);
    assert_eq!(reserve(&large, MIB), MemoryDecision::Granted);
    assert!(small.account.try_reserve_input(6000, InputClass::Small));
    assert!(!large.account.wait_to_queue(MIB));
    budget.set_room_reserved(true);
    assert!(large.account.wait_to_queue(MIB));
}

#[test]
fn unauthenticated_input_is_throttled_except_for_logins() {
    let (budget, clients) = budget::<2>(0);
    let [sender, new] = clients.each_ref().map(|client| &client.account);
    [sender, new].iter().for_each(|account| account.await_login(None));
    let reads = |account: &Account| {
        let admitted = (0..1000).take_while(|_| account.admit_unauthenticated_read());
        admitted.inspect(|_| account.record_read(&[b'\n'; 100])).count()
    };
    assert_eq!([reads(sender), reads(new)], [81, 1]);
    budget.resume_unauthenticated(Duration::from_millis(500));
    assert_eq!([reads(sender), reads(new)], [40, 0]);
}

#[test]
fn clients_that_do_not_read_are_disconnected_only_for_another_client() {
    let (budget, [waiter, readers @ ..]) = budget::<300>(0);
    let reply = Reply::bulk_owned(vec![0; 50_000]);
    readers.iter().for_each(|it| it.replies.borrow_mut().reply(Protocol::Resp2, &reply));
    budget.check_uploads(2 * TIMEOUT, TIMEOUT);
    assert!(!readers.iter().any(|it| is_evicted(it)));
    assert_eq!(reserve(&waiter, MIB), MemoryDecision::Wait);
    readers[0].replies.borrow_mut().mark_sent(1);
    budget.check_uploads(TIMEOUT / 100, TIMEOUT);
    budget.serve_waiters();
    assert_eq!((reserve(&waiter, MIB), is_evicted(&readers[0])), (MemoryDecision::Granted, false));
}

#[test]
fn searches_leave_memory_for_writes_and_cannot_stop_a_backup() {
    let (budget, [writer, backup]) = budget(0);
    (0..8).fold(0, |held, _| {
        let held = held + budget.search_bytes_max() as usize;
        budget.set_search_bytes(held);
        held
    });
    assert_eq!(reserve(&writer, 3 * MIB), MemoryDecision::Granted);
    assert!(backup.account.set_dump(6 * MIB) && !writer.account.set_dump(6 * MIB));
}
