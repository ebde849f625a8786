"""The Helm chart on a real Kubernetes control plane. Its controllers create, schedule, update and evict the pods, which run as processes."""

import base64
import contextlib
import itertools
import json
import random
import re
import shlex
from pathlib import Path

import pytest
import redis
import yaml
from harness.authority import Authority
from harness.chart import NAMESPACE, RELEASE, pod_host, render
from harness.kubernetes import CORE, MACHINES, ControlPlane, Kubelet
from harness.pods import PodNetwork
from harness.processes import wait_until
from harness.workers import Workers

pytestmark = [pytest.mark.full, pytest.mark.kubernetes, pytest.mark.timeout(900)]

PODS = [f"{RELEASE}-{ordinal}" for ordinal in range(3)]
STATEFUL_SETS = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets"
DNS_DELAY_SECONDS = 3


@pytest.fixture
def pod_network(private_host, require, processes):
    require("bwrap", "dnsmasq", group="chart")
    return PodNetwork(processes)


@pytest.fixture
def api(pod_network, processes):
    return ControlPlane(processes)


class Deployment:
    """The release on a control plane with a running kubelet."""

    def __init__(self, api, kubelet, background):
        self.api, self.kubelet, self._background = api, kubelet, background
        self.tls = {}  # the TLS options of clients

    def wait_until(self, description, condition):
        return self._background.wait_until(description, condition, timeout=240)

    def addresses(self):
        return {name: pod.address for name, pod in dict(self.kubelet.pods).items()}

    @contextlib.contextmanager
    def replacing(self, names):
        """On exit, waits until these pods run at new addresses, and until all pods are up to date and ready."""
        old = self.addresses()
        yield

        def is_done():
            current = self.addresses()
            if any(current.get(name) in (None, old.get(name)) for name in names):
                return False
            status = self.api.items(STATEFUL_SETS)[RELEASE]["status"]
            ready = {endpoint["addresses"][0] for endpoint in self.api.endpoints(RELEASE)}
            return status.get("updatedReplicas") == len(PODS) == len(ready) and ready == set(current.values())

        self.wait_until(f"{names} are replaced and all pods are ready", is_done)

    def connect(self, address=None):
        """Connects to a pod, by default to a random endpoint of the client Service."""
        address = address or random.choice(self.wait_until("the Service has an endpoint", lambda: self.api.endpoints(RELEASE)))["addresses"][0]
        password = base64.b64decode(self.api.secrets()[f"{RELEASE}-password"]["password"])
        return redis.Redis(address, password=password, socket_connect_timeout=5, socket_timeout=30, **self.tls)

    def status(self, pod):
        """Returns the output of `steadfast cluster status`, which must report a healthy cluster."""
        return json.loads(pod.execute("steadfast", "cluster", "status", "--json"))

    def evict(self, name):
        """Requests an eviction, as `kubectl drain` does. Returns whether the disruption budget has allowed it."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        return self.api.request("POST", f"{CORE}/pods/{name}/eviction", eviction, accept=(201, 429)) == 201


@pytest.fixture
def deployment(api, pod_network, processes, binary):
    kubelet = Kubelet(api, pod_network, processes, binary)
    with Workers([kubelet.step]) as background:
        yield Deployment(api, kubelet, background)


@pytest.fixture
def installed(deployment):
    """The release with its default values, once it is ready."""
    deployment.kubelet.dns_delay = DNS_DELAY_SECONDS
    with deployment.replacing(PODS):
        deployment.api.deploy()
    return deployment


class Writer:
    """Appends increasing numbers to a list through the client Service, and records the outcome of each write."""

    def __init__(self, deployment, key):
        self.key, self.acknowledged, self.unknown, self.errors = key, set(), set(), []
        self._deployment, self._client, self._numbers = deployment, None, itertools.count()

    def write(self):
        """Returns after one acknowledged write."""
        for number in self._numbers:
            self._client = self._client or self._deployment.connect()
            try:
                self._client.rpush(self.key, number)
                return self.acknowledged.add(number)
            except (redis.ConnectionError, redis.TimeoutError):
                self.unknown.add(number)
            except redis.ResponseError as error:
                self.errors.append(str(error))
            self._client = None


@contextlib.contextmanager
def load(deployment):
    """Runs writers. Afterwards, every pod must have each acknowledged write once and in order, and no rejected write."""
    writers = [Writer(deployment, f"list:{random.getrandbits(64)}") for _ in range(4)]
    with Workers(writer.write for writer in writers) as workers:
        workers.wait_for_progress(50)
        yield
        workers.wait_for_progress(50)
    for writer, address in itertools.product(writers, deployment.addresses().values()):
        stored = list(map(int, deployment.connect(address).lrange(writer.key, 0, -1)))
        assert stored == sorted(set(stored)) and set(stored) - writer.unknown == writer.acknowledged
    errors = [error for writer in writers for error in writer.errors]
    print(f"{sum(workers.counts)} acknowledged, {sum(len(writer.unknown) for writer in writers)} unknown, errors: {errors}")
    assert errors == []


def test_api_server_accepts_the_chart(api):
    """The definition of ServiceMonitor has no schema here, so the API server checks only that object's metadata."""
    version = {"name": "v1", "served": True, "storage": True}
    version["schema"] = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {"group": "monitoring.coreos.com", "scope": "Namespaced", "versions": [version]}
    spec["names"] = {"kind": "ServiceMonitor", "plural": "servicemonitors"}
    name = "servicemonitors.monitoring.coreos.com"
    api.request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {"metadata": {"name": name}, "spec": spec})
    api.kubectl("wait", "--for=condition=Established", f"customresourcedefinition/{name}")

    api.deploy("apart", replicas=5)
    api.deploy("together", replicas=5, podAntiAffinity="preferred")
    api.deploy(
        "options", replicas=1, fullnameOverride="n" * 52, clusterDomain="example.org", shutdownDelaySeconds=0,
        image={"repository": "steadfast", "tag": f"1@sha256:{'0' * 64}", "pullSecrets": ["registry"]},
        tls={"enabled": True, "existingSecret": "certificates", "authClients": "yes"},
        auth={"existingSecret": "mine", "existingSecretKey": "a"}, clusterSecret={"existingSecret": "mine", "existingSecretKey": "b"},
        service={"type": "LoadBalancer", "port": 6380, "annotations": {"a": "b"}}, serviceMonitor={"enabled": True, "labels": {"a": "b"}},
        persistence={"size": "1Gi", "storageClass": "fast"}, podLabels={"a": "b"}, podAnnotations={"a": "b"}, nodeSelector={"a": "b"},
        tolerations=[{"operator": "Exists"}], priorityClassName="system-cluster-critical",
    )

    def pods_of(release):
        return list(api.items(f"{CORE}/pods?labelSelector=app.kubernetes.io/instance%3D{release}").values())

    def machines_of(release):
        api.provision_volumes()
        return [pod["spec"]["nodeName"] for pod in pods_of(release) if "nodeName" in pod["spec"]]

    wait_until("the pod with all options is admitted", lambda: pods_of("options"))
    wait_until("five pods share three machines", lambda: len(machines_of("together")) == 5)
    wait_until("two pods find no machine", lambda: json.dumps(pods_of("apart")).count("didn't match pod anti-affinity rules") == 2)
    assert len(set(machines_of("apart"))) == MACHINES


def test_upgrade_changes_neither_the_secrets_nor_the_members(api):
    api.deploy()
    secrets = api.secrets()
    api.deploy(config={"maxclients": 100})
    assert len(secrets) == 2 and api.secrets() == secrets
    for replicas in (1, 5):
        assert f"This cluster has 3 nodes, and replicas cannot be changed to {replicas}" in api.deploy(replicas=replicas, fails=True)

    # Tools that apply the output of `helm template` bypass the chart's own checks.
    objects = render(replicas=5)
    for key in [("StatefulSet", RELEASE), *(("Secret", name) for name in secrets)]:
        error = api.kubectl("apply", "--server-side", "--force-conflicts", "--filename=-", stdin=yaml.safe_dump(objects[key]), fails=True)
        assert re.search("Forbidden: (updates to statefulset spec|field is immutable)", error), error
    assert api.items(STATEFUL_SETS)[RELEASE]["spec"]["replicas"] == 3 and api.secrets() == secrets


def test_first_start_with_late_dns_and_rolling_updates(deployment):
    api, kubelet = deployment.api, deployment.kubelet
    with deployment.replacing(PODS):
        api.deploy()
        deployment.wait_until("all pods run", lambda: len(kubelet.pods) == len(PODS))
        for pod in kubelet.pods.values():
            deployment.wait_until(f"{pod.name} has started", lambda: pod.probe("livenessProbe") == (True, "ok\n"))
        assert api.endpoints(RELEASE) == []
        kubelet.dns_delay = DNS_DELAY_SECONDS

    # Whenever the controller deletes a pod, all nodes must be healthy. The pod is then made the leader, which is the hardest case.
    deleted = []

    def check_and_take_leadership(pod):
        deleted.append(pod.name)
        assert [node["state"] for node in deployment.status(pod)["nodes"]] == ["ok"] * len(PODS)
        pod.execute("steadfast", "cluster", "transfer", PODS.index(pod.name) + 1)

    kubelet.on_delete = check_and_take_leadership
    with load(deployment):
        with deployment.replacing(PODS):
            api.deploy(config={"maxmemory-policy": "volatile-lru"})
        assert deleted == PODS[::-1]
        assert deployment.connect().config_get("maxmemory-policy") == {"maxmemory-policy": "volatile-lru"}

        # The rotation of the cluster secret, as docs/kubernetes.md describes it.
        old, new = base64.b64decode(api.secrets()[f"{RELEASE}-cluster-secret"]["cluster-secret"]).decode(), "a new secret of the nodes"
        for name, text in [("both", f"{new}\n{old}"), ("new", new)]:
            api.kubectl("create", "secret", "generic", name, f"--from-literal=cluster-secret={text}")
            with deployment.replacing(PODS):
                api.deploy(clusterSecret={"existingSecret": name})


def test_evictions_and_changed_addresses(installed):
    api, kubelet = installed.api, installed.kubelet
    with load(installed), installed.replacing(PODS[:2]):
        kubelet.dns_delay, old = None, kubelet.pods[PODS[0]]
        installed.wait_until("the first eviction is allowed", lambda: installed.evict(PODS[0]))
        pod = installed.wait_until("the pod is replaced", lambda: (new := kubelet.pods.get(PODS[0])) is not old and new)
        installed.wait_until("the new pod has started", lambda: pod.probe("livenessProbe") == (True, "ok\n"))
        assert not pod.probe("readinessProbe")[0] and not installed.evict(PODS[1]), "the peers still have the old address"
        kubelet.dns_delay = DNS_DELAY_SECONDS
        installed.wait_until("the second eviction is allowed", lambda: installed.evict(PODS[1]))

    with load(installed):
        with installed.replacing(PODS):
            api.kubectl("delete", "pod", "--wait=false", *PODS)
        with installed.replacing(PODS):
            api.uninstall()
            installed.wait_until("the pods are gone", lambda: not api.items(f"{CORE}/pods"))
            api.deploy()


def test_enabling_tls_and_a_rolling_update_with_tls(installed, tmp_path):
    api = installed.api
    installed.connect().set("before", "TLS")
    authority = Authority(tmp_path, "nodes", server_names=f"DNS:*.{pod_host(0).split('.', 1)[1]}")
    files = {"tls.crt": authority.server.certificate, "tls.key": authority.server.key, "ca.crt": authority.ca.certificate}
    api.request("POST", f"{CORE}/secrets", {"metadata": {"name": "tls"}, "stringData": {k: Path(v).read_text() for k, v in files.items()}})
    tls = {"enabled": True, "existingSecret": "tls"}
    with installed.replacing(PODS):
        old = installed.addresses()[PODS[2]]
        notes = api.deploy(tls=tls)
        installed.wait_until("the update has begun", lambda: installed.addresses().get(PODS[2]) != old)
        api.kubectl("delete", "pod", "--wait=false", *PODS[:2])

    with pytest.raises(redis.ConnectionError):
        installed.connect().ping()
    installed.tls = {"ssl": True, "ssl_ca_certs": authority.ca.certificate}
    assert installed.connect().get("before") == b"TLS"
    assert "health: healthy" in installed.kubelet.pods[PODS[0]].execute(*shlex.split(re.search(r" exec \S+ -- (.*)", notes)[1]))
    password = api.kubectl(*shlex.split(re.search(r"kubectl (.* get secret .*)", notes)[1]))
    assert installed.connect().execute_command("AUTH", password)
    with load(installed), installed.replacing(PODS):
        api.deploy(tls=tls, podAnnotations={"restart": "1"})


def test_lost_volumes(installed):
    api, kubelet = installed.api, installed.kubelet

    def volumes():
        return {claim["spec"]["volumeName"] for claim in api.items(f"{CORE}/persistentvolumeclaims").values()}

    def lose_volumes(*names):
        api.kubectl("delete", "pvc", "--wait=false", *(f"data-{name}" for name in names))
        api.kubectl("delete", "pod", "--wait=false", *names)

    original = volumes()
    with load(installed):
        for name in PODS:
            with installed.replacing([name]):
                lose_volumes(name)
            assert [node["state"] for node in installed.status(kubelet.pods[name])["nodes"]] == ["ok"] * len(PODS)
    assert volumes().isdisjoint(original)

    # Two empty nodes are a majority. They must not form an empty cluster.
    old = installed.addresses()
    lose_volumes(*PODS[:2])
    installed.wait_until("both pods are replaced", lambda: all(installed.addresses().get(name, old[name]) != old[name] for name in PODS[:2]))
    for name in PODS[:2]:
        installed.wait_until(f"{name} points to recovery", lambda: "steadfast recover" in kubelet.pods[name].log())
    installed.wait_until("no pod is ready", lambda: not api.endpoints(RELEASE))
