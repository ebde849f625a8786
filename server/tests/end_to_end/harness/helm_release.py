"""A release of the Helm chart on the cluster of kubernetes.py, and clients that write to it."""

import base64
import contextlib
import functools
import itertools
import json
import random
import subprocess
import time
from pathlib import Path

import redis
import yaml

from .bucket import http
from .chart import CHART, IMAGE, NAMESPACE, RELEASE, run
from .kubernetes import CORE
from .pages import commands
from .processes import wait_until
from .workers import Workers

PODS = [f"{RELEASE}-{ordinal}" for ordinal in range(7)]


def kubectl(*arguments, **options):
    """Runs kubectl in the namespace of the release. Takes the options of `chart.run`."""
    return run("kubectl", *arguments, **options)


def documented(heading, index=0):
    """Returns a code block of docs/kubernetes.md."""
    return commands("kubernetes.md", heading)[index]


def shell(script, **options):
    """Runs a script until a command fails. Takes the options of `chart.run`."""
    return run("timeout", 400, "bash", "-e", "-o", "pipefail", "-c", script, **options)


def eventually(description, condition):
    """Like `wait_until`, at a pace that suits the API server."""
    return wait_until(description, condition, timeout=240, interval=0.3)


class Release:
    """Keeps its values in `my-values.yaml` in the working directory, as docs/kubernetes.md does."""

    def __init__(self, api):
        self.api, self._values = api, {}
        self.tls = {}  # the TLS options of clients
        self.may_restart = set()  # the pods whose containers may exit
        self.configure(image=IMAGE, podAntiAffinity="preferred")

    def configure(self, **values):
        """Replaces top-level values in the file."""
        self._values |= values
        Path("my-values.yaml").write_text(yaml.safe_dump(self._values))

    def deploy(self, *flags, fails=False, **values):
        """Installs or upgrades the release, without waiting for its pods."""
        self.configure(**values)
        return run("helm", "upgrade", "--install", RELEASE, CHART, "--values=my-values.yaml", *flags, fails=fails)

    def install(self, **values):
        """Installs the release, and waits for its pods."""
        self.configure(**values)
        shell(documented("Install", -1))
        self.wait()

    def resize(self, replicas):
        """Changes the number of nodes, and waits for the pods."""
        shell(documented("Change the number of nodes").replace("replicas=5", f"replicas={replicas}"))
        self.configure(replicas=replicas)
        self.wait()

    def pods(self):
        return self.api.items(f"{CORE}/pods?labelSelector=app.kubernetes.io/name%3Dsteadfast")

    def stateful_sets(self):
        return self.api.items(f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets")

    def addresses(self):
        """Returns the address of each pod, or None if it has none. Addresses are not reused."""
        return {name: pod["status"].get("podIP") for name, pod in self.pods().items()}

    def container(self, name):
        """Returns the status of a node's container, which is empty until the kubelet reports it."""
        statuses = self.pods().get(name, {}).get("status", {}).get("containerStatuses", [])
        return next((status for status in statuses if status["name"] == "steadfast"), {})

    def wait_for_exit(self, name, message=""):
        """Waits until a node's container has exited with this text at the end of its log. Returns the exit code."""
        self.may_restart.add(name)

        def find():
            exits = (self.container(name).get(key, {}).get("terminated") for key in ("state", "lastState"))
            return next((state for state in exits if state and message in state.get("message", "")), None)

        return eventually(f"{name} exits with {message!r}", find)["exitCode"]

    def wait(self):
        """Waits until all pods are up to date and in the client Service. Fails if a container has restarted unexpectedly."""

        def is_done():
            sets, ready = self.stateful_sets().values(), {endpoint["addresses"][0] for endpoint in self.api.endpoints(RELEASE)}
            is_observed = all(it["status"].get("observedGeneration") == it["metadata"]["generation"] for it in sets)
            is_updated = all(it["status"].get("updatedReplicas") == it["spec"]["replicas"] == len(ready) / len(sets) for it in sets)
            return is_observed and is_updated and ready == set(self.addresses().values())

        eventually("all pods are ready", is_done)
        for name, pod in self.pods().items():
            for status in pod["status"]["containerStatuses"]:
                assert status["restartCount"] == 0 or name in self.may_restart, f"{name} has restarted: {status['lastState']}"

    @contextlib.contextmanager
    def replacing(self, names, ready=True):
        """On exit, waits until these pods run at new addresses and, with `ready`, until all pods are ready."""
        old = self.addresses()
        yield
        for name in names:
            eventually(f"{name} is replaced", lambda: self.addresses().get(name) not in (None, old.get(name)) and self.passes(name, "healthz"))
        if ready:
            self.wait()

    def passes(self, name, check):
        """Returns whether a pod passes the health check "healthz" or "readyz"."""
        try:
            return bool((address := self.addresses().get(name)) and http(f"http://{address}:9121/{check}"))
        except OSError:
            return False

    def connect(self, name=None, **options):
        """Connects to a pod, by default through the client Service."""
        address = self.addresses()[name] if name else self.api.items(f"{CORE}/services")[RELEASE]["spec"]["clusterIP"]
        if "password" not in options:
            options["password"] = base64.b64decode(self.api.secrets()[f"{RELEASE}-password"]["password"])
        return redis.Redis(address, decode_responses=True, socket_connect_timeout=5, socket_timeout=60, **self.tls, **options)

    def connect_to_shards(self, **options):
        """Connects a cluster client through the client Service. The tests cannot resolve the names of the pods."""
        seed = self.connect(**options).get_connection_kwargs()

        @functools.cache  # redis-py calls this for every slot
        def resolve(address):
            return self.addresses()[address[0].split(".")[0]], address[1]

        return redis.RedisCluster(seed["host"], password=seed["password"], decode_responses=True, address_remap=resolve, **self.tls)

    def execute(self, name, *command):
        return kubectl("exec", name, "--", *command)

    def nodes(self, name=PODS[0], *options):
        """Returns the nodes that `steadfast cluster status` lists, which must all be healthy."""
        nodes = json.loads(self.execute(name, "steadfast", "cluster", *options, "status", "--json"))["nodes"]
        assert {node["state"] for node in nodes} == {"ok"}
        return nodes

    def wait_for_voters(self, *ids):
        """Waits until these nodes are voters, and there are no other members."""

        def members():
            return {name: line["votes"] for name, line in self.connect(PODS[0]).info("raft").items() if name.startswith("raft_member_")}

        eventually(f"the voters are {ids}", lambda: members() == {f"raft_member_{node_id}": "yes" for node_id in ids})

    def evict(self, name):
        """Requests an eviction, as `kubectl drain` does. Returns whether the disruption budget has allowed it."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        return self.api.request("POST", f"{CORE}/pods/{name}/eviction", eviction, accept=(201, 429)) == 201

    def print_logs(self):
        """Prints the pods and their logs, for a failure report."""
        logs = f"kubectl logs --selector=app.kubernetes.io/instance={RELEASE} --all-containers --prefix --ignore-errors --tail=25"
        subprocess.run(f"kubectl get pods; {logs}", shell=True, check=False)


class Writer:
    """Appends increasing numbers to a list through the client Service, and records the outcome of each write."""

    def __init__(self, release):
        self.key, self.acknowledged, self.unknown, self.errors = f"list:{random.getrandbits(64)}", set(), set(), []
        self._client, self._numbers = release.connect(), itertools.count()

    def write(self):
        number = next(self._numbers)
        try:
            self._client.set(f"cache:{self.key}:{number}", "x" * 200)  # makes a full node evict
            self.unknown.add(number)
            self._client.rpush(self.key, number)
            self.acknowledged.add(number)
        except (redis.ConnectionError, redis.TimeoutError):
            self._client.connection_pool.disconnect()
        except redis.ResponseError as error:
            self.errors.append(str(error))
        else:
            self.unknown.remove(number)
            if number % 200 == 0:  # so that new pods get clients too
                self._client.connection_pool.disconnect()
        time.sleep(0.02)  # leaves CPU time for Kubernetes

    def check(self, client):
        """Fails unless the list has each acknowledged write once and in order."""
        stored = list(map(int, client.lrange(self.key, 0, -1)))
        assert stored == sorted(set(stored)) and set(stored) - self.unknown == self.acknowledged


@contextlib.contextmanager
def load(release, writers=None):
    """Runs writers, which must get no error reply other than LOADING. Afterwards, every pod must have each acknowledged write."""
    writers = writers or [Writer(release) for _ in range(4)]
    with Workers(writer.write for writer in writers) as workers:

        def wait_for_progress():
            targets = {writer: len(writer.acknowledged) + 50 for writer in writers}
            workers.wait_until("all writers make progress", lambda: all(len(it.acknowledged) >= targets[it] for it in writers), timeout=120)

        wait_for_progress()
        yield
        wait_for_progress()
    print(f"{sum(len(writer.acknowledged) for writer in writers)} acknowledged, {sum(len(writer.unknown) for writer in writers)} unknown")
    for writer, name in itertools.product(writers, release.pods()):
        writer.check(release.connect(name))
    assert [error for writer in writers for error in writer.errors] == []
