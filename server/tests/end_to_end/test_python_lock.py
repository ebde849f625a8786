"""The lock in server/python-client is fair, has a fencing token, and otherwise behaves like the lock of redis-py."""

import asyncio
import collections
import signal
import threading

import pytest
import redis
import steadfast
import steadfast.asyncio
from redis.exceptions import LockError, LockNotOwnedError, ResponseError

from harness.clients import RETRY_TIMEOUT_SECONDS, background, wait_for_blocked
from harness.nodes import Node
from harness.processes import wait_until


@pytest.fixture(scope="module")
def shared_node(module_processes, binary):
    return Node(module_processes, binary).start().wait()


@pytest.fixture
def plain(shared_node):
    """A redis-py client that is connected to the empty shared node."""
    with redis.Redis(port=shared_node.port, socket_timeout=None) as client:
        client.flushall()
        yield client


@pytest.fixture(autouse=True)
def patient_release(monkeypatch):
    """The speed of the machine must not decide whether an abandoned lock is released."""
    monkeypatch.setattr("steadfast._commands._RELEASE_SECONDS", RETRY_TIMEOUT_SECONDS)


@pytest.fixture
def client(clients, shared_node, plain):
    return clients.connect(shared_node)


def test_eight_threads_get_equal_shares_and_none_times_out(client, plain):
    grants, total = [], 80

    def work(thread):
        while len(grants) < total:
            with client.lock("lock", timeout=600, blocking_timeout=120) as lock:
                if len(grants) < total:
                    # The work lasts until the previous holder is in line again, however slow the machine is.
                    wait_for_blocked(plain, 7)
                    grants.append((thread, lock.fencing_token))

    for thread in [background(work, thread) for thread in range(8)]:
        thread.result()
    threads, tokens = zip(*grants)
    counts = collections.Counter(threads)
    assert len(counts) == 8 and max(counts.values()) - min(counts.values()) <= 2
    assert threads[8:] == threads[:-8], "the threads take turns"
    assert list(tokens) == sorted(set(tokens))


def test_a_waiter_keeps_its_place_when_its_node_dies(clients, start_cluster):
    # The cluster keeps the waiters of a dead node for twice the request timeout.
    cluster = start_cluster("--request-timeout", "60s")
    dying, surviving = cluster.followers()
    observer = clients.connect(surviving)
    holder, first, second = observer.lock("lock"), clients.connect(dying, surviving).lock("lock"), observer.lock("lock")

    def take_turn(lock):
        with lock:
            return lock.fencing_token

    holder.acquire()
    first_token = background(take_turn, first)
    wait_for_blocked(clients.connect(dying), 1)
    second_token = background(take_turn, second)
    wait_for_blocked(observer, 1)
    dying.kill()
    wait_for_blocked(observer, 2)
    holder.release()
    assert first_token.result() < second_token.result()


def test_the_methods_of_redis_py_work(client):
    lock, other = client.lock("lock", timeout=600), client.lock("lock", blocking_timeout=0.01)
    assert lock.fencing_token is None and not lock.locked()
    assert lock.acquire(blocking=False, token="mine") and lock.owned() and client.get("lock") == b"mine"
    token = lock.fencing_token
    assert not other.acquire() and not other.acquire(blocking=False) and not other.acquire(blocking_timeout=0)
    assert other.fencing_token is None and other.locked() and not other.owned()
    with pytest.raises(LockError), other:
        pass
    assert lock.extend(6000) and client.ttl("lock") > 6000
    assert lock.reacquire() and client.ttl("lock") <= 600
    assert client.fence("lock", "mine") == token == lock.fencing_token
    lock.release()
    assert lock.fencing_token is None
    with other as entered:
        assert entered.fencing_token > token and client.ttl("lock") > 10 * 365 * 86400
        with pytest.raises(LockError, match="no timeout"):
            other.extend(1)


def test_an_expired_lock_goes_to_the_waiter_and_its_token_is_rejected(client):
    stalled, waiter = client.lock("lock", timeout=600), client.lock("lock")
    assert stalled.acquire() and stalled.extend(0.05, replace_ttl=True) and waiter.acquire()
    with pytest.raises(ResponseError, match="FENCED"):
        client.fenced("lock", stalled.fencing_token, "SET", "report", "late")
    with pytest.raises(LockNotOwnedError):
        stalled.release()
    assert waiter.owned()


@pytest.mark.parametrize("blocking", [True, False])
def test_lost_replies_do_not_change_the_result(clients, start_proxy, shared_node, plain, blocking):
    proxy = start_proxy(shared_node.port)
    lock = clients.connect(proxy, decode_responses=True).lock("lock", timeout=6000, blocking=blocking)
    for script in (lock.LUA_EXTEND_SCRIPT, lock.LUA_RELEASE_SCRIPT):
        plain.script_load(script)
    proxy.lose_reply(b"BSETNX")
    assert lock.acquire() and lock.owned()
    proxy.lose_reply(b"EVALSHA")
    assert lock.extend(6000) and 6000 < plain.ttl("lock") <= 12_000
    proxy.lose_reply(b"EVALSHA")
    lock.release()
    assert not plain.exists("lock")


def test_a_grant_that_was_lost_before_the_retry_does_not_count(clients, start_proxy, shared_node, plain):
    proxy = start_proxy(shared_node.port)
    lock = clients.connect(proxy).lock("lock", timeout=6000, blocking=False)
    proxy.lose_reply(b"BSETNX", then=lambda: plain.set("lock", "the next holder"))
    assert not lock.acquire()


@pytest.fixture
def advance(monkeypatch):
    """A function that adds seconds to the clock of `acquire`, which otherwise stands still."""
    steps = []
    monkeypatch.setattr("steadfast._commands.now", lambda: sum(steps))
    return steps.append


@pytest.mark.parametrize("late", [b"BSETNX", b"EVAL"])
def test_a_grant_that_expired_before_its_reply_arrived_does_not_count(clients, start_proxy, shared_node, plain, advance, late):
    proxy = start_proxy(shared_node.port)
    if late == b"EVAL":
        proxy.delay_reply(b"BSETNX", then=lambda: advance(300))
    proxy.delay_reply(late, then=lambda: (advance(600), plain.set("lock", "the next holder")))
    assert not clients.connect(proxy).lock("lock", timeout=600, blocking_timeout=500).acquire()


def test_a_late_grant_gets_its_whole_timeout_and_keeps_its_token(clients, start_proxy, shared_node, plain, advance):
    proxy = start_proxy(shared_node.port)
    proxy.delay_reply(b"BSETNX", then=lambda: (advance(5000), plain.expire("lock", 1000)))
    client = clients.connect(proxy)
    with client.lock("lock", timeout=6000) as lock:
        assert plain.ttl("lock") > 1000 and client.fenced("lock", lock.fencing_token, "SET", "report", "text") is True


def test_a_timeout_below_the_time_of_a_reply_is_an_error(client):
    with pytest.raises(LockError, match="Raise the timeout"):
        client.lock("lock", timeout=1e-9).acquire()


def test_a_grant_that_cannot_be_renewed_is_released(clients, start_proxy, shared_node, plain):
    proxy = start_proxy(shared_node.port)
    proxy.lose_reply(b"BSETNX")
    proxy.reject(b"EVAL", b"OOM no memory")
    proxy.reject(b"EVAL", b"TRYAGAIN later")
    with pytest.raises(ResponseError, match="no memory"):
        clients.connect(proxy).lock("lock").acquire()
    assert not plain.exists("lock")


@pytest.mark.parametrize("blocking", [True, False])
def test_a_key_of_another_type_is_an_error(client, blocking):
    client.lpush("lock", "a")
    with pytest.raises(ResponseError, match="WRONGTYPE"):
        client.lock("lock").acquire(blocking=blocking)


@pytest.mark.parametrize("thread_local", [True, False])
def test_other_threads_see_the_token_only_without_thread_local(shared_node, plain, thread_local):
    with steadfast.Redis(port=shared_node.port) as client, client.lock("lock", thread_local=thread_local) as lock:
        assert background(lambda: lock.fencing_token).result() == (None if thread_local else lock.fencing_token)


def test_an_interrupted_acquire_releases_a_lock_that_was_granted(start_proxy, shared_node, plain):
    proxy, interrupted = start_proxy(shared_node.port), threading.Event()

    def interrupt():
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        interrupted.wait()

    def raise_interrupt(*_):
        interrupted.set()
        raise KeyboardInterrupt

    proxy.lose_reply(b"BSETNX", then=interrupt)
    previous = signal.signal(signal.SIGUSR1, raise_interrupt)
    try:
        with steadfast.Redis(port=proxy.port, socket_timeout=None) as client, pytest.raises(KeyboardInterrupt):
            client.lock("lock").acquire()
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert not plain.exists("lock")


def test_a_cancelled_acquire_releases_a_lock_that_was_granted(start_proxy, shared_node, plain):
    proxy = start_proxy(shared_node.port)

    async def cancel_acquire():
        async with steadfast.asyncio.Redis(port=proxy.port, socket_timeout=None) as client:
            loop, acquiring = asyncio.get_running_loop(), asyncio.create_task(client.lock("lock").acquire())

            async def cancel():
                acquiring.cancel()
                await asyncio.wait([acquiring])

            proxy.lose_reply(b"BSETNX", then=lambda: asyncio.run_coroutine_threadsafe(cancel(), loop).result())
            with pytest.raises(asyncio.CancelledError):
                await acquiring
            await asyncio.to_thread(wait_until, "the proxy is done", lambda: proxy.lost_replies)

    asyncio.run(cancel_acquire())
    assert not plain.exists("lock")
