"""Injects random faults into a three-node cluster on a slow and lossy network, while redis-py clients on every host read and write.

The faults are kills, pauses, full and partial partitions, leadership transfers and member replacements. The test checks that:

* every register is linearizable;
* no acknowledged increment is lost or applied twice;
* a client sees an error only if its node was killed, or had no contact with the leader and a quorum for more than a second;
* no client gets an error reply other than LOADING;
* all nodes have the same state at the end.

The options --chaos-minutes and --chaos-seed change the run. With -s, pytest shows the faults and the final statistics."""

import collections
import contextlib
import itertools
import random
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from harness.isolation import CLIENT_PORT
from harness.linearizable import NEVER, violation
from harness.namespaces import HOSTS, Client, NamespaceCluster, inbound, info, on_host, outbound

CLIENTS_PER_HOST, KEYS_PER_EPOCH, EPOCH_SECONDS = 2, 4, 20
REQUEST_TIMEOUT_SECONDS = 10
# A node closes its connections after three seconds, which include the time to reconnect and to elect a leader after the fault.
HARMLESS_FAULT_SECONDS = 2
RECOVERY_SECONDS = 3  # how long a node may stay unavailable after a longer fault
SECONDS_AFTER_ERROR = 0.1  # an unavailable node fails each write at once, and each adds an unknown outcome to the history
SECONDS_BETWEEN_FAULTS = 5
LEADER_POLL_SECONDS = 0.2
FAULTS = (
    "kill", "kill two", "pause", "isolate", "block inbound", "block outbound", "block one link", "block one pair", "rolling restart",
    "step down", "replace",
)
# redis-py reports a refused connection as "Error 111". In that case it has not sent the command.
REFUSED = "Error 111 "


def pytest_generate_tests(metafunc):
    """Derives the timeout of the test from its duration."""
    if "minutes" in metafunc.fixturenames:
        minutes = metafunc.config.getoption("chaos_minutes")
        metafunc.parametrize("minutes", [pytest.param(minutes, marks=pytest.mark.timeout(minutes * 60 + 300), id=f"{minutes:g}_minutes")])


class Availability:
    """Tracks the active faults, and records the outages during which the clients of a host may see errors."""

    def __init__(self, leader=None, dead=(), blocked=()):
        self.leader, self.dead, self.paused, self.blocked = leader, set(dead), set(), set(blocked)
        self.unavailable_since, self.outages = {}, []

    def are_connected(self, one, other):
        """Returns whether both nodes run and packets pass in both directions."""
        return not {one, other} & (self.dead | self.paused) and not {(one, other), (other, one)} & self.blocked

    def has_quorum(self, host):
        return sum(self.are_connected(host, other) for other in HOSTS) > len(HOSTS) / 2

    def is_available(self, host):
        """Returns whether a node reaches a quorum and the leader. A leader without a quorum is ignored: the majority elects a new one."""
        return self.has_quorum(host) and (not self.has_quorum(self.leader) or self.are_connected(host, self.leader))

    def update(self):
        """Records the start and end of outages. Call this before injecting a fault and after removing it."""
        now = time.monotonic()
        for host in HOSTS:
            if self.is_available(host):
                start = self.unavailable_since.pop(host, now)
                if now - start > HARMLESS_FAULT_SECONDS:
                    self.outages.append((host, start, now + RECOVERY_SECONDS))
            else:
                self.unavailable_since.setdefault(host, now)

    def overlaps_outage(self, host, start, end):
        return any(host == affected and first <= end and start <= last for affected, first, last in self.outages)


class Worker:
    """A redis-py client that uses only the node on its own host. It reads and writes shared registers and increments its own counter."""

    def __init__(self, host, number, seed):
        self.host, self.name = host, f"{host}.{number}"
        self.counter_key = f"count:{self.name}"
        self.rng, self.sequence = random.Random(f"{seed} {self.name}"), itertools.count()
        self.epoch, self.histories, self.unchecked_errors = 0, {}, []
        self.acknowledged_increments = self.unknown_increments = self.last_count = 0
        self.operations, self.longest_wait, self.error_counts = 0, 0, collections.Counter()

    def run(self, stop):
        options = {"socket_timeout": REQUEST_TIMEOUT_SECONDS + 2, "socket_connect_timeout": 2, "retry": Retry(NoBackoff(), 0)}
        with on_host(self.host), redis.Redis(port=CLIENT_PORT, decode_responses=True, **options) as client:
            while not stop.wait(0.002):
                self.send_command(client)

    def send_command(self, client):
        register = (self.epoch, self.rng.randrange(KEYS_PER_EPOCH))
        key, value = "register:{}:{}".format(*register), f"{self.name}:{next(self.sequence)}"
        kind = self.rng.choices(("get", "set", "incr"), (5, 4, 1))[0]
        command = {"get": ("GET", key), "set": ("SET", key, value), "incr": ("INCR", self.counter_key)}[kind]
        start = time.monotonic()
        try:
            reply = client.execute_command(*command)
        except (redis.ConnectionError, redis.TimeoutError) as error:
            self.record_error(kind, register, value, start, error)
            time.sleep(SECONDS_AFTER_ERROR)
            return
        end = time.monotonic()
        self.operations, self.longest_wait = self.operations + 1, max(self.longest_wait, end - start)
        if kind == "incr":
            self.acknowledged_increments += 1
            assert self.last_count < reply <= self.acknowledged_increments + self.unknown_increments, f"{self.counter_key} is wrong"
            self.last_count = reply
        else:
            self.histories.setdefault(register, []).append((kind, reply if kind == "get" else value, start, end))

    def record_error(self, kind, register, value, start, error):
        end, message = time.monotonic(), str(error)
        if not message.startswith(REFUSED) and not isinstance(error, redis.BusyLoadingError):
            if kind == "incr":
                self.unknown_increments += 1
            elif kind == "set":
                self.histories.setdefault(register, []).append((kind, value, start, NEVER))
        self.error_counts[message.split()[0]] += 1
        self.unchecked_errors.append((start, end, f"{type(error).__name__}: {message}"))


class FaultInjector:
    def __init__(self, network, cluster, availability, rng):
        self.network, self.cluster, self.availability, self.rng = network, cluster, availability, rng

    def find_leader(self):
        """Returns the host of the leader with the highest term, or None."""
        leaders = {}
        for host in set(HOSTS) - self.availability.dead - self.availability.paused:
            with contextlib.suppress(OSError, StopIteration):  # the node is unreachable, or it replied to INFO with an error
                role, term = info(host, "raft_role", "raft_term")
                if role == "leader":
                    leaders[int(term)] = host
        return leaders[max(leaders)] if leaders else None

    def hold(self, seconds):
        """Keeps the current fault active and tracks the leader, because the leader determines which nodes are available."""
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            self.availability.leader = self.find_leader()
            self.availability.update()
            time.sleep(LEADER_POLL_SECONDS)

    def randomize_network_conditions(self):
        for link in self.network.switch.links.values():
            link.set_conditions(delay=self.rng.uniform(0, 0.005), jitter=self.rng.uniform(0, 0.005), loss=self.rng.uniform(0, 0.01))

    def inject_random_fault(self):
        """Injects one fault and removes it again."""
        leader = self.availability.leader = self.find_leader()
        host = leader if leader and self.rng.random() < 0.5 else self.rng.choice(HOSTS)
        others = [other for other in HOSTS if other != host]
        self.rng.shuffle(others)
        peer = others[0]
        seconds = self.rng.choice((0.3, 1, 2, 5, 12)) * self.rng.uniform(0.7, 1.3)
        fault = self.rng.choice(FAULTS)
        print(f"{time.strftime('%H:%M:%S')} {fault}: host {host}, peer {peer}, leader {leader}, {seconds:.1f} s", flush=True)
        if fault == "pause":
            self.pause(host, seconds)
        elif fault == "kill":
            self.kill([host], seconds, self.cluster.start)
        elif fault == "kill two":
            self.kill([host, peer], seconds, self.cluster.start)
        elif fault == "step down":
            self.cluster.administer(host, "stepdown")
        elif fault == "replace":
            self.kill([host], seconds, self.cluster.replace)
        elif fault == "rolling restart":
            for each in (host, *others):
                self.kill([each], seconds / 3, self.cluster.start)
        else:
            links = {
                "isolate": outbound(host) + inbound(host),
                "block inbound": inbound(host),
                "block outbound": outbound(host),
                "block one link": [(host, peer)],
                "block one pair": [(host, peer), (peer, host)],
            }
            self.block(links[fault], seconds)

    def pause(self, host, seconds):
        self.availability.paused.add(host)
        self.availability.update()
        self.cluster.processes[host].send_signal(signal.SIGSTOP)
        self.hold(seconds)
        self.cluster.processes[host].send_signal(signal.SIGCONT)
        self.availability.paused.remove(host)
        self.availability.update()

    def block(self, links, seconds):
        self.availability.blocked.update(links)
        self.availability.update()
        with self.network.blocking(links):
            self.hold(seconds)
        self.availability.blocked.clear()
        self.availability.update()

    def kill(self, hosts, seconds, restart):
        start = time.monotonic()
        self.availability.dead.update(hosts)
        self.availability.update()
        for host in hosts:
            self.cluster.processes[host].kill()
        for host in hosts:
            assert self.cluster.processes[host].wait() == -signal.SIGKILL, f"the node on host {host} had already exited"
        self.hold(seconds)
        for host in hosts:
            restart(host)
        for host in hosts:
            self.cluster.wait(host)
            # A kill breaks the connections of the node's clients, so even a short one is an outage.
            self.availability.outages.append((host, start, time.monotonic()))
            self.availability.dead.remove(host)
            self.availability.update()


def check_histories(workers, last_epoch, availability):
    """Checks and discards the errors so far and the register histories up to `last_epoch`. Returns the number of checked operations."""
    histories = {}
    for worker in workers:
        for epoch, number in list(worker.histories):
            if epoch <= last_epoch:
                histories.setdefault((epoch, number), []).extend(worker.histories.pop((epoch, number)))
    for register, history in histories.items():
        assert violation(history) is None, f"register {register} is not linearizable"
    for worker in workers:
        while worker.unchecked_errors:
            start, end, error = worker.unchecked_errors.pop()
            message = f"client {worker.name} got an error after {end - start:.1f} s although its node was available: {error}"
            assert availability.overlaps_outage(worker.host, start, end), message
    return sum(map(len, histories.values()))


@contextlib.contextmanager
def running(workers):
    """Runs each worker in a thread. Yields a function that raises the exception of any worker that has failed."""
    stop = threading.Event()
    with ThreadPoolExecutor(len(workers)) as pool:
        futures = [pool.submit(worker.run, stop) for worker in workers]

        def raise_failures():
            for future in futures:
                if future.done():
                    future.result()

        try:
            yield raise_failures
        finally:
            stop.set()
    raise_failures()


@pytest.mark.parametrize(
    ("leader", "dead", "blocked", "unavailable"),
    [
        pytest.param(1, [], [(1, 3)], {3}, id="link_from_leader"),
        pytest.param(1, [], [(3, 1)], {3}, id="link_to_leader"),
        pytest.param(2, [], [(1, 3), (3, 1)], set(), id="links_between_followers"),
        pytest.param(1, [], outbound(1), {1}, id="leader_outbound"),
        pytest.param(1, [], inbound(2), {2}, id="follower_inbound"),
        pytest.param(1, [1], [], {1}, id="dead_leader"),
        pytest.param(1, [1, 2], [], {1, 2, 3}, id="dead_majority"),
        pytest.param(None, [], [], set(), id="no_leader"),
    ],
)
def test_availability_model_finds_the_unavailable_nodes(leader, dead, blocked, unavailable):
    availability = Availability(leader, dead, blocked)
    assert {host for host in HOSTS if not availability.is_available(host)} == unavailable


@pytest.mark.full
@pytest.mark.chaos
def test_cluster_stays_linearizable_and_available_under_random_faults(network, processes, binary, pytestconfig, minutes):
    seed = pytestconfig.getoption("chaos_seed")
    # `steadfast cluster` connects to the client ports of the other hosts.
    cluster = NamespaceCluster(processes, binary, ["--bind", "0.0.0.0", "--request-timeout", f"{REQUEST_TIMEOUT_SECONDS}s"])
    rng, availability = random.Random(seed), Availability()
    injector = FaultInjector(network, cluster, availability, rng)
    workers = [Worker(host, number, seed) for host in HOSTS for number in range(CLIENTS_PER_HOST)]
    epoch = checked = faults = 0

    with running(workers) as raise_worker_failures:
        deadline, epoch_start = time.monotonic() + minutes * 60, -NEVER
        while time.monotonic() < deadline:
            if time.monotonic() - epoch_start > EPOCH_SECONDS:
                epoch, epoch_start = epoch + 1, time.monotonic()
                for worker in workers:
                    worker.epoch = epoch
                # An epoch is longer than the socket timeout, so only the previous epoch can still have commands in flight.
                checked += check_histories(workers, epoch - 2, availability)
                injector.randomize_network_conditions()
            time.sleep(rng.uniform(SECONDS_BETWEEN_FAULTS, SECONDS_BETWEEN_FAULTS + 3))
            injector.inject_random_fault()
            faults += 1
            raise_worker_failures()
        time.sleep(SECONDS_BETWEEN_FAULTS)

    checked += check_histories(workers, epoch, availability)
    assert faults > 0 and checked > 0
    for worker in workers:
        with contextlib.closing(Client(worker.host)) as client:
            count = int(client.call("GET", worker.counter_key))
        assert 0 < worker.acknowledged_increments <= count <= worker.acknowledged_increments + worker.unknown_increments, worker.name
    cluster.wait_until_converged()

    print(f"{faults} faults, {sum(worker.operations for worker in workers)} operations, {checked} checked for linearizability")
    print(f"increments with an unknown outcome: {sum(worker.unknown_increments for worker in workers)}")
    print(f"longest wait for a reply: {max(worker.longest_wait for worker in workers):.1f} s")
    print(f"errors during outages: {dict(sum((worker.error_counts for worker in workers), collections.Counter()))}")
