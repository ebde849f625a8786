"""Runs the code samples of the users' document, in threads or in asyncio, against nodes behind the host name `redis`.

Everything here must run inside `isolation.private_host`."""

import ast
import asyncio
import inspect
import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import redis

from .isolation import CLIENT_PORT, PEER_PORT, address, resolve_redis_to
from .processes import wait_until
from .snippets import for_asyncio

THREADS = 64


async def eventually(description, condition, timeout=30):
    """Polls `condition` until it is true, and lets other tasks run meanwhile. Raises TimeoutError after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out after {timeout} s waiting until {description}")
        await asyncio.sleep(0.02)


class Deployment:
    """One or three running nodes, each on port 6379 of its own loopback address. With an `authority`, that port requires TLS."""

    def __init__(self, processes, binary, node_count, password=None, authority=None):
        self.node_ids = range(1, node_count + 1)
        self._launcher, self._password, self._argv, self._processes = processes, password, {}, {}
        self._ca = authority.ca.certificate if authority else None
        flags = ["--requirepass", password] if password else []
        if authority:
            flags += ["--port", 0, "--tls-port", CLIENT_PORT, "--tls-auth-clients", "no"]
            flags += ["--tls-cert-file", authority.server.certificate, "--tls-key-file", authority.server.key]
        else:
            flags += ["--port", CLIENT_PORT]
        members = ",".join(f"{node_id}={address(node_id)}:{PEER_PORT}" for node_id in self.node_ids)
        for node_id in self.node_ids:
            location = ["--bind", address(node_id), "--dir", processes.directory / f"data-{node_id}"]
            membership = ["--node-id", node_id, "--cluster", members] if node_count > 1 else []
            self._argv[node_id] = [binary, "server", *location, *membership, *flags]
            self.start(node_id)
        self.wait()

    def start(self, node_id):
        """Starts a node. Does not wait for it."""
        self._processes[node_id] = self._launcher.start(self._argv[node_id])

    def kill(self, node_id):
        """Sends SIGKILL to a node and waits for it to exit."""
        self._processes[node_id].kill()
        self._processes[node_id].wait()

    def wait(self):
        """Waits until every node replies to PING."""
        wait_until("all nodes reply to PING", lambda: all(map(self._replies, self.node_ids)))

    def _replies(self, node_id):
        try:
            with self.connect(node_id) as client:
                return client.ping()
        except redis.ConnectionError:
            return False

    def connect(self, node_id):
        """Returns a blocking redis-py client of a node."""
        tls = {"ssl": True, "ssl_ca_certs": self._ca} if self._ca else {}
        return redis.Redis(host=address(node_id), port=CLIENT_PORT, password=self._password, decode_responses=True, **tls)

    def info(self, node_id, field):
        """Returns one INFO field of a node."""
        with self.connect(node_id) as client:
            return client.info("everything")[field]

    def leader(self):
        """Waits until a node is the leader, and returns its ID."""
        return wait_until("a node is the leader", lambda: next((n for n in self.node_ids if self.info(n, "raft_role") == "leader"), None))

    def adapt_sample(self, sample):
        """Returns a code sample with the changes that a user makes for TLS, if this deployment uses TLS."""
        if not self._ca:
            return sample
        options = f"port=6379, ssl_ca_certs={self._ca!r}, "
        sample = sample.replace("Pool(host='redis', port=6379,", "Pool(connection_class=redis.SSLConnection, host='redis', OPTIONS")
        sample = sample.replace("port=6379,", f"{options}ssl=True,").replace("port=6379)", f"{options}ssl=True)")
        return sample.replace("OPTIONS", options)

    def cli_flags(self):
        """Returns the flags that redis-cli needs for this deployment."""
        return ["--tls", "--cacert", self._ca] if self._ca else []


class Runner:
    """Loads code samples and calls their functions, either in threads or as coroutines. The tests are coroutines in both cases."""

    def __init__(self, deployment, asynchronous):
        self.deployment, self._asynchronous, self._clients = deployment, asynchronous, []
        self._next_node, self._hosts_lock = itertools.cycle(deployment.node_ids), asyncio.Lock()
        self._threads = ThreadPoolExecutor(THREADS)

    async def call(self, function, *arguments, **keywords):
        """Calls a function of a sample or a method of its client, and returns the result."""
        if self._asynchronous:
            return await function(*arguments, **keywords)
        return await asyncio.wrap_future(self._threads.submit(function, *arguments, **keywords))

    def spawn(self, function, *arguments):
        """Returns a task that calls a function of a sample."""
        return asyncio.create_task(self.call(function, *arguments))

    async def load(self, sample, node_id=None, **predefined):
        """Executes a sample as a separate program that is connected to the given node, or else to the next node in rotation.

        `predefined` holds the names that the sample uses without defining them. Returns the program's globals, including its `client`."""
        namespace = {name: self._adapt_callback(value) for name, value in predefined.items()}
        async with self._hosts_lock:
            node_id = node_id or next(self._next_node)
            resolve_redis_to(node_id)
            await self._execute(self.deployment.adapt_sample(sample), namespace)
            program = SimpleNamespace(**namespace)
            program.client = namespace.get("redis_client") or namespace["client"]
            self._clients.append(program.client)
            # The client keeps this connection, so it stays with this node when `redis` resolves to another one.
            client_info = str(await self.call(program.client.execute_command, "CLIENT", "INFO"))
            assert f" laddr={address(node_id)}:{CLIENT_PORT} " in client_info
        return program

    async def _execute(self, sample, namespace):
        if not self._asynchronous:
            await self.call(exec, compile(sample, "document", "exec"), namespace)
        elif coroutine := eval(compile(for_asyncio(sample), "document", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), namespace):
            await coroutine

    def _adapt_callback(self, value):
        """Wraps a coroutine function of the test so that a sample can call it from a thread."""
        if self._asynchronous or not inspect.iscoroutinefunction(value):
            return value
        loop = asyncio.get_running_loop()
        return lambda *arguments: asyncio.run_coroutine_threadsafe(value(*arguments), loop).result()

    async def aclose(self):
        """Cancels the tasks that a failed test left behind and closes all connections, which also wakes up blocked threads."""
        leftovers = asyncio.all_tasks() - {asyncio.current_task()}
        for task in leftovers:
            task.cancel()
        await asyncio.gather(*leftovers, return_exceptions=True)
        for client in self._clients:
            await self.call(client.aclose if self._asynchronous else client.close)
            await self.call(client.connection_pool.disconnect)
        self._threads.shutdown(wait=False)
