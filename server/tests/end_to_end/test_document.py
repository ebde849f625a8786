"""Every code sample and redis-cli command line of the users' document works verbatim, with the host names `redis` and `localhost`.

The tests run on one node and on three, in threads and in asyncio, with and without hiredis, and with TLS."""

import asyncio
import contextlib
import functools
import itertools
import shlex
import subprocess
from typing import NamedTuple

import pytest
import redis
from redis.exceptions import AuthenticationError, LockError, LockNotOwnedError

from harness import isolation, snippets
from harness.authority import Authority
from harness.document_runner import Deployment, Runner, eventually
from harness.processes import Processes

pytestmark = pytest.mark.usefixtures("no_system_certificates")

TEST_TIMEOUT_SECONDS = 60
# The tests replace the document's lock TTL of ten seconds, so that the speed of the machine does not decide when a lock expires.
LONG_TTL_MILLIS, SHORT_TTL_MILLIS = 120_000, 100
PASSWORD = "your-secure-password"


class Variant(NamedTuple):
    nodes: int
    asynchronous: bool
    tls: bool = False

    def __str__(self):
        return f"{'one_node' if self.nodes == 1 else 'three_nodes'}-{'asyncio' if self.asynchronous else 'threads'}{'-tls' * self.tls}"


# The variants with threads come first. pytest groups tests by parameter index, and the CLI tests use only these variants.
VARIANTS = [
    Variant(1, asynchronous=False),
    Variant(3, asynchronous=False),
    Variant(3, asynchronous=False, tls=True),
    Variant(1, asynchronous=True),
    Variant(3, asynchronous=True),
    Variant(1, asynchronous=True, tls=True),
]


def pytest_generate_tests(metafunc):
    """Runs each test in every variant that applies to it. The TLS variants run only in the environment without hiredis."""
    variants = [variant for variant in VARIANTS if not variant.tls or metafunc.config.getoption("environment") == "base"]
    if "cli" in metafunc.fixturenames:
        variants = [variant for variant in variants if not variant.asynchronous]
    if "leader_kill_runner" in metafunc.fixturenames:
        variants = [variant for variant in variants if variant.nodes == 3]
    parameters = [pytest.param(variant, id=str(variant), marks=[pytest.mark.full] if variant.tls else []) for variant in variants]
    metafunc.parametrize("variant", parameters, indirect=True)


@pytest.fixture(scope="module")
def variant(request, pytestconfig):
    assert redis.__version__ == "5.0.1", "the users pin this version of redis-py"
    assert redis.utils.HIREDIS_AVAILABLE == (pytestconfig.getoption("environment") == "frameworks")
    return request.param


@pytest.fixture(scope="module")
def deploy(variant, binary, require, tmp_path_factory):
    """A function that starts the nodes of the current variant."""
    require("ip", "openssl", "redis-cli", root=True)
    names = "DNS:redis,DNS:localhost,IP:127.0.0.1,IP:127.0.0.2,IP:127.0.0.3"
    authority = Authority(tmp_path_factory.mktemp("certificates"), "document", names) if variant.tls else None
    return lambda processes, password=None: Deployment(processes, binary, variant.nodes, password, authority)


@pytest.fixture(scope="module")
def variant_processes(deploy, tmp_path_factory):
    """Starts processes on a private host. They are killed after the last test of the current variant."""
    with isolation.private_host(), Processes(tmp_path_factory.mktemp("variant")) as started:
        yield started


@pytest.fixture(scope="module")
def shared_deployment(deploy, variant_processes):
    return deploy(variant_processes)


@pytest.fixture
def deployment(shared_deployment):
    """Running nodes with an empty database."""
    with shared_deployment.connect(1) as client:
        assert client.flushall()
    return shared_deployment


@pytest.fixture
def runner(deployment, variant):
    return Runner(deployment, variant.asynchronous)


@pytest.fixture
def password_runner(deploy, variant, private_host, processes):
    """A runner with its own nodes, which require a password."""
    return Runner(deploy(processes, PASSWORD), variant.asynchronous)


@pytest.fixture
def leader_kill_runner(deploy, variant, private_host, processes):
    """A runner with its own three nodes, which the test may kill."""
    return Runner(deploy(processes), variant.asynchronous)


@pytest.fixture(params=["redis_cli", "steadfast_cli"])
def cli(request, binary, deployment):
    """The command that takes the place of `redis-cli` in the document's command lines."""
    return [*(["redis-cli"] if request.param == "redis_cli" else [binary, "cli"]), *deployment.cli_flags()]


def async_test(test):
    """Runs a coroutine test in a new event loop, and closes its `Runner` in the same loop."""

    async def run(fixtures):
        (runner,) = (fixture for fixture in fixtures.values() if isinstance(fixture, Runner))
        async with contextlib.aclosing(runner):
            await asyncio.wait_for(test(**fixtures), TEST_TIMEOUT_SECONDS)

    @functools.wraps(test)
    def wrapper(**fixtures):
        asyncio.run(run(fixtures))

    return wrapper


class StopLoop(Exception):
    """Raised by a callback to leave an endless loop of a sample."""


@async_test
async def test_basic_connection(runner):
    printed = []
    client, _, _ = [(await runner.load(snippets.BASIC, print=printed.append)).client for _ in range(3)]
    assert printed == ["value"] * 3
    assert await runner.call(client.get, "page_views") == "3"
    assert await runner.call(client.get, "session:123") == "user_data"
    assert 0 < await runner.call(client.ttl, "session:123") <= 30


@async_test
async def test_cached_query_reaches_database_once(runner):
    queries = []

    class Database:
        def query_user(self, user_id):
            queries.append(user_id)
            return {"id": user_id, "name": "Ada"}

    programs = [await runner.load(snippets.CACHING, database=Database()) for _ in range(3)]
    for program in programs:
        assert await runner.call(program.get_user, 7) == {"id": 7, "name": "Ada"}
    assert queries == [7]
    assert 0 < await runner.call(programs[0].client.ttl, "user:7") <= 300


@async_test
async def test_rate_limit_allows_exactly_sixty_requests(runner):
    programs = [await runner.load(snippets.RATE_LIMITING) for _ in range(3)]
    for program in programs * 5:
        assert await runner.call(program.check_rate_limit, "sequential")
    allowed = await asyncio.gather(*(runner.call(program.check_rate_limit, "concurrent") for program in programs * 25))
    assert sum(allowed) == 60
    assert not await runner.call(programs[0].check_rate_limit, "concurrent")
    assert await runner.call(programs[0].check_rate_limit, "another user")
    assert 0 < await runner.call(programs[0].client.ttl, "rate_limit:concurrent:minute") <= 60


@async_test
async def test_sessions_are_shared_between_programs(runner):
    first, second, third = [await runner.load(snippets.SESSIONS) for _ in range(3)]
    assert await runner.call(second.get_session, "s") is None
    await runner.call(first.create_session, "s", {"user": "Ada"})
    assert await runner.call(second.get_session, "s") == {"user": "Ada"}
    assert 3000 < await runner.call(second.client.ttl, "session:s") <= 3600
    await runner.call(third.delete_session, "s")
    assert await runner.call(first.get_session, "s") is None


class LockUser:
    """The locking sample with a critical section that sets `entered` and then waits for `may_leave`."""

    def __init__(self, runner, resource):
        self.runner, self.resource, self.key = runner, resource, f"lock:{resource}"
        self.entered, self.may_leave = asyncio.Event(), asyncio.Event()
        self.program = self.initial_ttl = None

    @classmethod
    async def load(cls, runner, resource, node_id=None):
        user = cls(runner, resource)
        user.program = await runner.load(snippets.LOCKING, node_id, process_resource=user.critical_section)
        return user

    async def critical_section(self, resource):
        assert resource == self.resource
        self.initial_ttl = await self.runner.call(self.program.client.ttl, self.key)
        assert await self.set_ttl(LONG_TTL_MILLIS)
        self.entered.set()
        await self.may_leave.wait()

    def try_once(self):
        """Returns a task that runs the sample once. The sample returns silently if it cannot acquire the lock in five seconds."""
        return self.runner.spawn(self.program.process_with_lock, self.resource)

    def try_until_acquired(self):
        """Returns a task that repeats the sample until it has been in the critical section."""

        async def repeat():
            while not self.entered.is_set():
                await self.try_once()

        return asyncio.create_task(repeat())

    async def set_ttl(self, millis):
        return await self.runner.call(self.program.client.pexpire, self.key, millis)

    async def current_token(self):
        """Returns the token of the lock's current owner, or None."""
        return await self.runner.call(self.program.client.get, self.key)


@async_test
async def test_lock_is_acquired_after_owner_releases_it(runner):
    owner, waiter = [await LockUser.load(runner, "r") for _ in range(2)]
    owner_task = owner.try_once()
    await owner.entered.wait()
    assert 0 < owner.initial_ttl <= 10
    waiter_task = waiter.try_until_acquired()

    foreign_lock = waiter.program.client.lock("lock:r", timeout=10, thread_local=False)
    assert not await runner.call(foreign_lock.acquire, blocking=False)
    with pytest.raises(LockError):
        await runner.call(foreign_lock.release)
    foreign_lock.local.token = b"wrong token"
    with pytest.raises(LockNotOwnedError):
        await runner.call(foreign_lock.release)
    assert not waiter.entered.is_set()
    assert await waiter.current_token()

    owner.may_leave.set()
    await owner_task
    await waiter.entered.wait()
    waiter.may_leave.set()
    await waiter_task
    assert await waiter.current_token() is None


@async_test
async def test_lock_waiter_times_out_while_lock_is_held(runner):
    owner, waiter = [await LockUser.load(runner, "r") for _ in range(2)]
    owner_task = owner.try_once()
    await owner.entered.wait()
    await waiter.try_once()
    assert not waiter.entered.is_set()
    owner.may_leave.set()
    await owner_task
    assert await waiter.current_token() is None


@async_test
async def test_owner_of_expired_lock_cannot_release_next_owners_lock(runner):
    owner, waiter = [await LockUser.load(runner, "r") for _ in range(2)]
    owner_task = owner.try_once()
    await owner.entered.wait()
    waiter_task = waiter.try_until_acquired()
    assert await waiter.set_ttl(SHORT_TTL_MILLIS)
    await waiter.entered.wait()
    token = await waiter.current_token()
    assert token
    owner.may_leave.set()
    with pytest.raises(LockNotOwnedError):
        await owner_task
    assert await waiter.current_token() == token
    waiter.may_leave.set()
    await waiter_task


class LockedCounter:
    """Instances of the locking sample that increment one key with GET and SET while they hold the lock."""

    def __init__(self, runner, key):
        self.runner, self.key = runner, key
        self.lock_owners, self.increments, self.programs, self.tasks = 0, [], [], []

    async def add_worker(self, node_id, should_continue):
        """Starts a worker that runs while `should_continue`, which is called with the worker's number of increments, returns true."""
        index = len(self.increments)
        self.increments.append(0)

        async def increment(key):
            self.lock_owners += 1
            assert self.lock_owners == 1, "two programs hold the lock"
            assert await self.runner.call(program.client.pexpire, f"lock:{key}", LONG_TTL_MILLIS)
            value = await self.runner.call(program.client.get, key)
            await self.runner.call(program.client.set, key, int(value or 0) + 1)
            self.lock_owners -= 1
            self.increments[index] += 1

        async def work():
            while should_continue(self.increments[index]):
                await self.runner.call(program.process_with_lock, self.key)

        program = await self.runner.load(snippets.LOCKING, node_id, process_resource=increment)
        self.programs.append(program)
        self.tasks.append(asyncio.create_task(work()))

    async def final_value(self):
        """Waits for all workers and returns the value of the key."""
        await asyncio.gather(*self.tasks)
        return int(await self.runner.call(self.programs[0].client.get, self.key))


@async_test
async def test_contended_lock_loses_no_increment(runner):
    counter = LockedCounter(runner, "counter")
    for _ in range(4):
        await counter.add_worker(None, lambda increments: increments < 4)
    assert await counter.final_value() == sum(counter.increments) == 16


class Consumers:
    """Instances of the queue sample that consume items (producer, sequence number). A consumer restarts if its connection breaks."""

    def __init__(self, runner, queue):
        self.runner, self.queue = runner, queue
        self.received, self.tasks, self.broken_connections = [], [], 0

    async def add(self, node_id=None):
        items = []

        async def process_task(item):
            if item == "stop":
                raise StopLoop
            items.append(tuple(item))

        async def consume():
            while True:
                try:
                    await self.runner.call(program.process_queue, self.queue)
                except StopLoop:
                    return
                except redis.ConnectionError:
                    self.broken_connections += 1

        program = await self.runner.load(snippets.QUEUE, node_id, process_task=process_task)
        self.received.append(items)
        self.tasks.append(asyncio.create_task(consume()))

    async def stop(self, producer, broken_connections_max=0):
        """Waits until the consumers have emptied the queue, and stops them."""
        for _ in self.tasks:
            await self.runner.call(producer.enqueue_task, self.queue, "stop")
        await asyncio.gather(*self.tasks)
        assert self.broken_connections <= broken_connections_max

    def all_items(self):
        return [item for items in self.received for item in items]

    def assert_producer_order(self):
        """Asserts that each consumer received the items of each producer in the order in which they were sent."""
        for items in self.received:
            assert sorted(items, key=lambda item: item[0]) == sorted(items)  # the sort is stable


@async_test
async def test_queue_delivers_items_in_order(runner):
    producer, consumers = await runner.load(snippets.QUEUE), Consumers(runner, "queue")
    items = [(0, number) for number in range(30)]
    for item in items:
        await runner.call(producer.enqueue_task, "queue", item)
    await consumers.add()
    await consumers.stop(producer)
    assert consumers.received == [items]


@async_test
async def test_queue_serves_blocked_consumers_in_arrival_order(runner, deployment):
    def blocked_clients():
        return sum(deployment.info(node_id, "blocked_clients") for node_id in deployment.node_ids)

    producer, consumers = await runner.load(snippets.QUEUE), Consumers(runner, "queue")
    for _ in range(4):
        await consumers.add()
        await eventually("the new consumer is blocked", lambda: blocked_clients() == len(consumers.tasks))
    for number in range(4):
        await runner.call(producer.enqueue_task, "queue", (0, number))
    await consumers.stop(producer)
    assert consumers.received == [[(0, number)] for number in range(4)]


@async_test
async def test_queue_delivers_each_item_to_exactly_one_consumer(runner):
    producers, consumers = [await runner.load(snippets.QUEUE) for _ in range(3)], Consumers(runner, "queue")
    for _ in range(4):
        await consumers.add()

    async def produce(index):
        for number in range(40):
            await runner.call(producers[index].enqueue_task, "queue", (index, number))

    await asyncio.gather(*map(produce, range(3)))
    await consumers.stop(producers[0])
    assert sorted(consumers.all_items()) == [(index, number) for index in range(3) for number in range(40)]
    consumers.assert_producer_order()


@async_test
async def test_subscribers_receive_all_messages_in_order(runner, deployment):
    async def subscribe():
        printed = []

        def collect(line):
            printed.append(line)
            if line == "Received: stop":
                raise StopLoop

        program = await runner.load(snippets.PUBSUB, print=collect)

        async def listen():
            with pytest.raises(StopLoop):
                await runner.call(program.subscribe_to_events, "events")
            return printed

        return asyncio.create_task(listen())

    subscribers = [await subscribe() for _ in range(3)]
    with deployment.connect(1) as client:
        await eventually("all programs have subscribed", lambda: client.pubsub_numsub("events") == [("events", 3)])
    publishers = [await runner.load(snippets.PUBSUB) for _ in range(3)]
    messages = [*(f"m{number}" for number in range(30)), "stop"]
    for publisher, message in zip(itertools.cycle(publishers), messages):
        await runner.call(publisher.publish_event, "events", message)
    assert await asyncio.gather(*subscribers) == [[f"Received: {message}" for message in messages]] * 3


@async_test
async def test_connection_pool_pipeline_and_expiration(runner):
    program = await runner.load("import redis\n" + snippets.POOLING + snippets.PIPELINE + snippets.EXPIRATION)
    assert await runner.call(program.client.mget, "key1", "key2", "key") == [b"value1", b"value2", b"value"]
    assert 3000 < await runner.call(program.client.ttl, "key") <= 3600
    counts = await asyncio.gather(*(runner.call(program.client.incr, "pooled") for _ in range(10)))
    assert sorted(counts) == list(range(1, 11))
    assert program.pool.max_connections == 10


# The replies to the data commands of the quick reference, in order: (output of redis-cli, result in redis-py).
EXPECTED_REPLIES = {
    "SET key value": ("OK", True),
    "GET key": ("value", "value"),
    "DEL key": ("1", 1),
    "EXISTS key": ("0", 0),
    "KEYS pattern": ("", []),
    "TTL key": ("-2", -2),
    "EXPIRE key seconds": ("0", False),
    "INCR counter": ("1", 1),
    "DECR counter": ("0", 0),
    "INCRBY counter 10": ("10", 10),
    "LPUSH list value": ("1", 1),
    "RPUSH list value": ("2", 2),
    "LPOP list": ("value", "value"),
    "RPOP list": ("value", "value"),
    "LRANGE list 0 -1": ("", []),
    "HSET hash field value": ("1", 1),
    "HGET hash field": ("value", "value"),
    "HGETALL hash": ("field\nvalue", {"field": "value"}),
    "HDEL hash field": ("1", 1),
    "SADD set member": ("1", 1),
    "SMEMBERS set": ("member", {"member"}),
    "SISMEMBER set member": ("1", 1),
    "SREM set member": ("1", 1),
    "ZADD zset score member": ("1", 1),
    "ZRANGE zset 0 -1": ("member", ["member"]),
    "ZRANK zset member": ("0", 0),
}
PLACEHOLDERS = {"seconds": "100", "score": "1"}


def quick_reference():
    """Returns the data commands and the server information commands of the quick reference."""
    data, information = snippets.QUICK_REFERENCE.split("# Info\n")
    commands = [line for line in data.splitlines() if line and not line.startswith("#")]
    assert commands == list(EXPECTED_REPLIES)
    return commands, information.splitlines()


def fill_placeholders(command):
    return [PLACEHOLDERS.get(argument, argument) for argument in command.split()]


@async_test
async def test_quick_reference_in_redis_py(runner):
    clients = itertools.cycle([(await runner.load(snippets.BASIC, print=lambda _: None)).client for _ in range(3)])
    assert await runner.call(next(clients).flushall)
    commands, _ = quick_reference()
    for command in commands:
        name, *arguments = fill_placeholders(command)
        if name == "ZADD":
            arguments = ["zset", {"member": 1}]
        method = getattr(next(clients), "delete" if name == "DEL" else name.lower())
        assert await runner.call(method, *arguments) == EXPECTED_REPLIES[command][1], command
    client = next(clients)
    assert await runner.call(client.dbsize) == 2
    assert (await runner.call(client.info, "memory"))["used_memory"] > 0
    assert (await runner.call(client.info, "stats"))["total_commands_processed"] > 0
    assert (await runner.call(client.info))["connected_clients"] > 0
    assert any(entry["cmd"].startswith("client") for entry in await runner.call(client.client_list))


def run_cli(cli, command_line, stdin=None):
    """Runs a command line with `cli` in place of `redis-cli`, and returns its output."""
    result = subprocess.run([*cli, *shlex.split(command_line)[1:]], input=stdin, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 0, f"{command_line}: {result.stdout}{result.stderr}"
    return result.stdout


def test_troubleshooting_command_lines(cli):
    output = {name: run_cli(cli, command_line) for name, command_line in snippets.COMMAND_LINES.items()}
    assert output["ping"] == output["healthy"] == "PONG\n"
    assert output["flushall"] == "OK\n"
    assert "used_memory:" in output["memory"]
    assert "total_commands_processed:" in output["stats"]
    assert "addr=127.0.0.1:" in output["clients"]
    assert "cmd=client" in output["clients"]


def test_quick_reference_in_cli(cli):
    commands, information = quick_reference()
    session = run_cli(cli, snippets.CONNECT, stdin="".join(" ".join(fill_placeholders(command)) + "\n" for command in commands))
    assert session == "".join(EXPECTED_REPLIES[command][0] + "\n" for command in commands)
    info, size, clients = (run_cli(cli, f"{snippets.CONNECT} {command}") for command in information)
    assert "redis_version:" in info
    assert size == "2\n"
    assert "addr=127.0.0.1:" in clients
    assert run_cli(cli, snippets.COMMAND_LINES["flushall"]) == "OK\n"
    assert run_cli(cli, f"{snippets.CONNECT} DBSIZE") == "0\n"


@async_test
async def test_password_is_required(password_runner, binary):
    runner = password_runner
    program = await runner.load("import redis\nclient = " + snippets.PASSWORD)
    assert await runner.call(program.client.set, "key", "value")
    for unauthorized in (snippets.PASSWORD.replace(PASSWORD, "wrong"), "redis.Redis(host='redis', port=6379)"):
        with pytest.raises(AuthenticationError):
            await runner.load("import redis\nclient = " + unauthorized)
    for command in (["redis-cli"], [binary, "cli"]):
        assert run_cli([*command, *runner.deployment.cli_flags()], f"{snippets.CONNECT} -a {PASSWORD} ping") == "PONG\n"


# The next four scenarios share one leader kill. Each is an async generator that yields when it is ready for the kill.


async def queue_survives_leader_kill(runner, leader, followers):
    """No item is consumed twice. Only the item that the leader was sending to its consumer may be lost, and only the item that a producer
    was sending to the leader may have an unknown outcome."""
    consumers, acknowledged, unknown, sent = Consumers(runner, "queue"), [], [], [0, 0, 0]
    stop, node_ids = asyncio.Event(), [*followers, leader]
    producers = [await runner.load(snippets.QUEUE, node_id) for node_id in node_ids]
    for node_id in node_ids:
        await consumers.add(node_id)

    async def produce(index):
        while not stop.is_set():
            item = (index, sent[index])
            try:
                await runner.call(producers[index].enqueue_task, "queue", item)
            except redis.ConnectionError:
                assert node_ids[index] == leader, "a client of a follower lost its connection"
                unknown.append(item)
            else:
                acknowledged.append(item)
            sent[index] += 1

    tasks = [asyncio.create_task(produce(index)) for index in range(3)]
    await eventually("all producers and consumers are active", lambda: min(sent) > 10 and all(consumers.received))
    yield
    sent_at_kill = list(sent)
    await eventually("all producers make progress", lambda: all(now > before + 20 for now, before in zip(sent, sent_at_kill)))
    stop.set()
    await asyncio.gather(*tasks)
    await consumers.stop(producers[0], broken_connections_max=1)
    received = consumers.all_items()
    assert len(received) == len(set(received)), "an item was consumed twice"
    assert set(received) <= {*acknowledged, *unknown}
    assert len(set(acknowledged) - set(received)) <= consumers.broken_connections, "an acknowledged item was lost"
    assert len(unknown) <= 1
    consumers.assert_producer_order()


async def locked_counter_survives_leader_kill(runner, _leader, followers):
    counter, target = LockedCounter(runner, "counter"), float("inf")
    for node_id in followers * 2:
        await counter.add_worker(node_id, lambda _: sum(counter.increments) < target)
    await eventually("the counter has been incremented", lambda: sum(counter.increments) >= 3)
    yield
    target = sum(counter.increments) + 6
    assert await counter.final_value() == sum(counter.increments)


async def lock_owner_on_follower_keeps_lock(runner, leader, followers):
    owner, waiter, waiter_on_leader = [await LockUser.load(runner, "on-follower", node_id) for node_id in (*followers, leader)]
    owner_task = owner.try_once()
    await owner.entered.wait()
    token = await owner.current_token()
    assert token
    waiter_task, waiter_on_leader_task = waiter.try_until_acquired(), waiter_on_leader.try_once()
    waiter_on_leader.may_leave.set()
    yield
    assert await owner.current_token() == token
    assert not waiter.entered.is_set()
    owner.may_leave.set()
    await owner_task
    await waiter.entered.wait()
    waiter.may_leave.set()
    await waiter_task
    with contextlib.suppress(redis.ConnectionError):  # a client of the leader either reconnects to a follower or gets this error
        await waiter_on_leader_task
    assert await waiter.current_token() is None


async def lock_of_owner_on_leader_is_held_until_it_expires(runner, leader, followers):
    owner, waiter = [await LockUser.load(runner, "on-leader", node_id) for node_id in (leader, followers[0])]
    owner_task = owner.try_once()
    await owner.entered.wait()
    token = await owner.current_token()
    assert token
    waiter_task = waiter.try_until_acquired()
    yield
    assert await waiter.current_token() == token
    assert not waiter.entered.is_set()
    assert await waiter.set_ttl(SHORT_TTL_MILLIS)
    await waiter.entered.wait()
    token = await waiter.current_token()
    assert token
    owner.may_leave.set()
    with pytest.raises((redis.ConnectionError, LockNotOwnedError)):
        await owner_task
    assert await waiter.current_token() == token
    waiter.may_leave.set()
    await waiter_task


@async_test
async def test_queue_and_locks_survive_leader_kill(leader_kill_runner):
    deployment = leader_kill_runner.deployment
    leader = deployment.leader()
    followers = [node_id for node_id in deployment.node_ids if node_id != leader]
    scenarios = [
        scenario(leader_kill_runner, leader, followers)
        for scenario in (
            lock_owner_on_follower_keeps_lock,
            lock_of_owner_on_leader_is_held_until_it_expires,
            locked_counter_survives_leader_kill,
            queue_survives_leader_kill,
        )
    ]
    for scenario in scenarios:
        await anext(scenario)
    isolation.resolve_redis_to(followers[0])
    deployment.kill(leader)
    await asyncio.gather(*(anext(scenario, None) for scenario in scenarios))
    deployment.start(leader)
    deployment.wait()
