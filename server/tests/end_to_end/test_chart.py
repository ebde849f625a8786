"""The Helm chart without a Kubernetes cluster: Helm's checks, and the rendered pods as processes. test_kubernetes.py has the long tests."""

import base64
import json

import pytest
import redis
from harness.chart import RELEASE, helm, pod_host, render
from harness.pods import Pod, PodNetwork
from harness.processes import wait_until

TLS = {"enabled": True, "existingSecret": "certificates"}


@pytest.mark.parametrize("values", [{}, {"replicas": 5, "tls": TLS, "auth": {"enabled": False}, "serviceMonitor": {"enabled": True}}])
def test_helm_lint_passes(values):
    assert "0 chart(s) failed" in helm("lint", "--strict", **values)


@pytest.mark.parametrize(("values", "message"), [
    ({"image": {"tag": "1"}}, "No image is published yet"),
    ({"image": {"repository": "steadfast"}}, "set image.repository and image.tag"),
    ({"replicas": 2}, "/replicas"),
    ({"replicaCount": 5}, "replicaCount"),
    ({"tls": {"enabled": True}}, "tls.enabled needs tls.existingSecret"),
    ({"config": {"cluster": "1=a:1"}}, "The chart controls the setting cluster"),
    ({"config": {"requirepass": "secret"}}, "The chart controls the setting requirepass"),
    ({"fullnameOverride": "a" * 53}, "longer than 52 characters"),
])
def test_invalid_values_are_rejected(values, message):
    assert message in helm("template", RELEASE, fails=True, **values)


def test_client_service_exposes_only_the_client_port():
    assert [port["targetPort"] for port in render()["Service", RELEASE]["spec"]["ports"]] == ["redis"]


def test_service_monitor_selects_only_the_service_with_the_http_port():
    objects = render(serviceMonitor={"enabled": True})
    monitor = objects["ServiceMonitor", RELEASE]["spec"]
    services = [item for (kind, _), item in objects.items() if kind == "Service"]
    (selected,) = [item for item in services if monitor["selector"]["matchLabels"].items() <= item["metadata"]["labels"].items()]
    assert monitor["endpoints"][0]["port"] in [port["name"] for port in selected["spec"]["ports"]]


def test_cluster_secret_is_generated_unless_one_exists():
    def generated(**values):
        return [name for kind, name in render(**values) if kind == "Secret"]

    assert generated(auth={"enabled": False}) == [f"{RELEASE}-cluster-secret"]
    assert generated(auth={"existingSecret": "mine"}, clusterSecret={"existingSecret": "mine"}) == []


class Release:
    """Starts the pods of a rendered chart. Each ordinal keeps its volume."""

    def __init__(self, processes, binary, **values):
        self.network = PodNetwork(processes)
        self._processes, self._binary = processes, binary
        objects = render(shutdownDelaySeconds=0, **values)
        self._spec = objects["StatefulSet", RELEASE]["spec"]["template"]["spec"]
        self.secrets = {name: item["data"] for (kind, name), item in objects.items() if kind == "Secret"}

    def start(self, hostname, address=None):
        claims = {"data": self._processes.directory / f"data-{hostname}"}
        spec = {**self._spec, "hostname": hostname}
        return Pod(self._processes, self._binary, spec, address or self.network.new_address(), self.secrets, claims)

    def publish_and_wait(self, pods):
        self.network.publish({pod_host(ordinal): pod.address for ordinal, pod in enumerate(pods)})
        for pod in pods:
            wait_until(f"{pod.name} is ready", lambda: pod.probe("readinessProbe")[0])


@pytest.fixture
def release(private_host, require, processes, binary):
    """A function that renders the chart with the given values."""
    require("bwrap", "dnsmasq", group="chart")
    return lambda **values: Release(processes, binary, **values)


def assert_live_but_not_ready(pods):
    for pod in pods:
        wait_until(f"{pod.name} has started", lambda: pod.probe("livenessProbe") == (True, "ok\n"))
    assert not any(pod.probe("readinessProbe")[0] for pod in pods)


def test_pods_start_before_dns_and_follow_exchanged_addresses(release):
    config = {"maxmemory": 100_000_000, "evict-protect": False, "evict-protect-keys": "$(POD_IP) b", "rename-command": ["KEYS K", 'SORT ""']}
    chart = release(config=config)
    pods = [chart.start(f"{RELEASE}-{ordinal}") for ordinal in range(3)]
    assert_live_but_not_ready(pods)
    chart.publish_and_wait(pods)

    with pytest.raises(redis.AuthenticationError):
        redis.Redis(pods[0].address).ping()
    password = base64.b64decode(chart.secrets[f"{RELEASE}-password"]["password"])
    client = redis.Redis(pods[0].address, password=password, decode_responses=True)
    assert client.set("key", "value") and client.execute_command("K", "*") == ["key"]
    expected = {"maxmemory": "100000000", "evict-protect": "no", "evict-protect-keys": "$(POD_IP) b"}
    assert client.config_get("maxmemory") | client.config_get("evict-protect*") == expected

    # Each name now resolves to the address of another member.
    for pod in pods:
        pod.terminate()
    pods = [chart.start(pod.name, pods[ordinal - 1].address) for ordinal, pod in enumerate(pods)]
    assert_live_but_not_ready(pods)
    chart.publish_and_wait(pods)
    assert [pod.execute("redis-cli", "GET", "key") for pod in pods] == ["value\n"] * 3
    nodes = json.loads(pods[0].execute("steadfast", "cluster", "-h", pod_host(0), "status", "--json"))["nodes"]
    assert [(node["id"], node["address"], node["state"]) for node in nodes] == [(n + 1, f"{pod_host(n)}:6379", "ok") for n in range(3)]


@pytest.mark.parametrize(("hostname", "message"), [
    (f"{RELEASE}-3", "--node-id 4 is not among the nodes [1, 2, 3]"),  # after `kubectl scale`
    ("web-5d9c", "cannot derive a node id from the host name `web-5d9c`"),
])
def test_pod_that_is_not_a_member_exits(release, hostname, message):
    pod = release().start(hostname)
    assert pod.process.wait(60) == 1 and message in pod.log()


@pytest.mark.parametrize(("auth", "is_open"), [({"enabled": False}, True), ({"existingSecret": "empty"}, False)])
def test_remote_clients_need_a_password_unless_auth_is_disabled(release, auth, is_open):
    chart = release(replicas=1, auth=auth)
    chart.secrets["empty"] = {"password": ""}
    pod = chart.start(f"{RELEASE}-0")
    chart.publish_and_wait([pod])
    if is_open:
        assert redis.Redis(pod.address).ping()
    else:
        assert "DENIED" in pod.execute("sh", "-c", f"redis-cli -h {pod_host(0)} PING 2>&1; true")
