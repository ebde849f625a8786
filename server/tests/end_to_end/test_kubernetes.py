"""The Helm chart and the commands of docs/kubernetes.md, on a Kubernetes cluster with a real kubelet."""

import base64
import collections
import contextlib
import json
import re
import time
from pathlib import Path

import pytest
import redis
import yaml
from harness.authority import Authority
from harness.bucket import Bucket, http
from harness.chart import CHART, IMAGE, RELEASE, ROOT, helm, pod_host, render, run
from harness.helm_release import PODS, Release, Writer, documented, eventually, kubectl, load, shell
from harness.kubernetes import CORE, kubernetes
from harness.machine import ADDRESS, NEXT_TAG
from harness.processes import Processes
from harness.workers import Workers
from production.data import Data, check_restored, read_contents

pytestmark = [pytest.mark.full, pytest.mark.kubernetes, pytest.mark.timeout(1200)]

THREE = PODS[:3]
SHARDS = {shard: f"{RELEASE}-{shard}" for shard in "ab"}  # the names of their StatefulSets
KEYS = {f"key:{number}": str(number) for number in range(100)}


@pytest.fixture(scope="module")
def daemons():
    """The components of Kubernetes. Their directory is removed even after a failure, because it holds the images and the volumes."""
    with Processes() as started:
        yield started


@pytest.fixture(scope="module")
def api(require, daemons, binary):
    require("ip", root=True)
    require("busybox", "iptables", "runc", group="kubernetes")
    with kubernetes(daemons, binary) as control_plane:
        yield control_plane


@pytest.fixture
def release(api, tmp_path):
    """A release that is not installed yet."""
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    with contextlib.chdir(tmp_path), api.empty_namespace():
        yield (created := Release(api))
        created.print_logs()


def example(heading, index=0):
    """Returns values from docs/kubernetes.md."""
    return yaml.safe_load(documented(heading, index))


def lose_volume(name):
    shell(documented("Replace a lost volume").replace(PODS[1], name))


def delete_pods(*names):
    """Does not wait, because kubectl can mistake a new pod for the old one, and hang (kubernetes/kubernetes#135562)."""
    kubectl("delete", "pod", "--wait=false", *names)


def uninstall():
    run("helm", "uninstall", RELEASE, "--cascade=foreground", "--wait")


@contextlib.contextmanager
def no_new_pods():
    """Keeps new pods pending, by tainting the machine."""
    kubectl("taint", "node", "machine", "full:NoSchedule")
    try:
        yield
    finally:
        kubectl("taint", "node", "machine", "full-")


@contextlib.contextmanager
def cut_off(release, name):
    """Breaks the connections between a pod and its peers, and waits until the pod is not ready."""
    address = release.addresses()[name]
    rules = [["FORWARD", side, address, "-p", "tcp", "--dport", 7000, "-j", "DROP"] for side in ("--source", "--destination")]
    for rule in rules:
        run("iptables", "--insert", *rule)
    eventually(f"{name} is not ready", lambda: not release.container(name)["ready"])
    yield
    for rule in rules:
        run("iptables", "--delete", *rule)


def create_certificate(directory, stateful_sets):
    """Stores a certificate for the pods of these StatefulSets in the Secret `steadfast-tls`. Returns its authority."""
    names = ",".join(f"DNS:*.{pod_host(0, name).split('.', 1)[1]}" for name in stateful_sets)
    authority = Authority(directory, "nodes", server_names=names)
    files = {"tls.crt": authority.server.certificate, "tls.key": authority.server.key, "ca.crt": authority.ca.certificate}
    kubectl("create", "secret", "generic", "steadfast-tls", *(f"--from-file={key}={path}" for key, path in files.items()))
    return authority


def configure_bucket(release, variables):
    Path("bucket.env").write_text("".join(f"{name}={value}\n" for name, value in variables.items()))
    shell(documented("Back up to a bucket"))
    release.configure(**example("Back up to a bucket", 1))


def wait_for_archivers(release):
    """Waits until every archiver has completed an update that began after this call."""
    called = time.monotonic()

    def is_current(address):
        elapsed = time.monotonic() - called
        return float(re.search(rb"(?m)^steadfast_backup_age_seconds\S* (\S+)", http(f"http://{address}:9122/metrics"))[1]) + 1 < elapsed

    for name, address in release.addresses().items():
        eventually(f"the archive of {name} is current", lambda: is_current(address))


@pytest.fixture
def bucket(release, processes):
    """A bucket with TLS, to which the release archives."""
    started = Bucket(processes, ADDRESS)
    configure_bucket(release, started.variables | {"AWS_CA_BUNDLE": "/bucket/ca.crt"})
    kubectl("create", "configmap", "bucket", f"--from-file=ca.crt={started.variables['AWS_CA_BUNDLE']}")
    release.configure(extraVolumes=[{"name": "bucket", "configMap": {"name": "bucket"}}])
    release.configure(extraVolumeMounts=[{"name": "bucket", "mountPath": "/bucket"}])
    return started


def test_full_cluster_is_resized_upgraded_repaired_and_restored(release, bucket):
    release.install(
        resources={"requests": {"memory": "256Mi"}, "limits": {"memory": "256Mi"}},
        config={"maxmemory-policy": "allkeys-lru", "evict-protect-keys": "list:*"},
    )
    data, writers = Data(release.connect(PODS[0]), is_plain=False), [Writer(release) for _ in range(4)]
    data.expect_eviction(0.5)  # the writers take the place of older entries

    def check_data(names):
        for name in names:
            for check in data.checks().values():
                check(release.connect(name))

    original = release.addresses()
    with load(release, writers):
        release.resize(5)
        release.wait_for_voters(1, 2, 3, 4, 5)
    check_data(PODS[3:5])
    with load(release, writers):
        release.execute(PODS[0], "steadfast", "cluster", "transfer", 5)
        release.resize(3)
        release.wait_for_voters(1, 2, 3)
    assert release.addresses() == original

    with load(release, writers), release.replacing(THREE):
        release.configure(image=IMAGE | {"tag": NEXT_TAG})
        shell(documented("Upgrade"))
    with load(release, writers), release.replacing([PODS[1]]):
        lose_volume(PODS[1])
    check_data(THREE)

    contents = read_contents(release.connect(PODS[0]))
    wait_for_archivers(release)
    for name in THREE:
        assert "The archiver exited" not in kubectl("logs", name, "--container=archiver")
    uninstall()
    shell(documented("Uninstall"))
    release.install()
    assert release.connect(PODS[0]).dbsize() == 0
    print(shell(documented("Restore from a bucket")))
    check_restored(release.connect(PODS[0]), contents)
    check_data(THREE)
    for writer in writers:
        writer.check(release.connect())
    release.wait()


def test_pods_get_new_ids_when_the_cluster_grows_again(release):
    release.install(replicas=1, config={"maxmemory-policy": "volatile-lru"})
    release.connect(PODS[0]).config_set("maxmemory-policy", "volatile-ttl")
    with load(release):
        release.deploy("--wait", replicas=3)
        release.wait_for_voters(1, 2, 3)
        release.resize(1)
        release.wait_for_voters(1)

        # One pod finds the volume of a removed node, and the other gets an empty volume.
        kubectl("delete", "pvc", f"data-{PODS[2]}")
        release.resize(3)
        release.wait_for_voters(1, 12, 13)
        for name in PODS[:2]:
            with release.replacing([name]):
                lose_volume(name)
        with release.replacing([PODS[2]]):
            kubectl("delete", "pod", PODS[2])
        assert [node["id"] for node in release.nodes()] == [1, 12, 13]

        for voters in [(1,), (1, 22, 23)]:
            run("helm", "rollback", RELEASE)
            release.wait()
            release.wait_for_voters(*voters)
    assert release.connect().config_get("maxmemory-policy") == {"maxmemory-policy": "volatile-ttl"}


def test_shrinking_needs_only_the_remaining_pods(release, bucket):
    release.install(replicas=5)
    wait_for_archivers(release)
    with cut_off(release, PODS[1]):
        error = release.deploy(replicas=3, fails=True)
        assert f"{PODS[1]} would remain, but is not a ready voter. No node was removed" in error
    release.wait()
    release.wait_for_voters(1, 2, 3, 4, 5)

    kubectl("create", "secret", "generic", "other", "--from-literal=password=other")
    assert "do not change the password or TLS" in release.deploy("--set=auth.existingSecret=other", fails=True)

    # Only the Job has the toleration, so a node is down while it is removed. Its volume does not record the removal.
    with load(release):
        with no_new_pods():
            kubectl("delete", "pod", PODS[3])
            release.deploy(tolerations=[{"operator": "Exists"}])
        release.wait()
        release.wait_for_voters(1, 2, 3)
        release.may_restart.add(PODS[3])
        release.resize(5)
        release.wait_for_voters(1, 2, 3, 14, 15)
    eventually("the erased volumes have new archives", lambda: len(bucket.names("cache")) == 7)
    wait_for_archivers(release)


def test_interrupted_changes_are_completed_or_undone(api, release, processes):
    def start_shrinking():
        return processes.start(["helm", "upgrade", RELEASE, CHART, "--reuse-values", "--set=replicas=3"])

    release.install(replicas=5)
    with load(release):
        # Helm dies, but its Job removes the nodes.
        with no_new_pods():
            upgrade = start_shrinking()
            eventually("Helm waits for its Job", lambda: kubectl("get", "jobs", "--output=name"))
            upgrade.kill()
        for name in PODS[3:5]:
            release.wait_for_exit(name, "replicas was last set to 3")
        release.wait_for_voters(1, 2, 3)
        run("helm", "rollback", RELEASE)
        release.wait_for_voters(1, 2, 3, 14, 15)
        release.wait()

        # The API server rejects this StatefulSet, but only after the Job has run.
        assert "Forbidden" in release.deploy("--set=persistence.storageClass=other", replicas=3, fails=True)
        release.resize(3)
        release.wait_for_voters(1, 2, 3)

        # The new pods are trying to add themselves when the next upgrade begins, but get their DNS records only while its Job runs.
        api.serve_dns({pod_host(PODS.index(name)): address for name, address in release.addresses().items()})
        with release.replacing(PODS[3:5], ready=False):
            release.deploy(replicas=5)
        upgrade = start_shrinking()
        eventually("the Job runs", lambda: kubectl("get", "pods", "--selector=job-name", "--field-selector=status.phase=Running"))
        api.serve_dns()
        assert upgrade.wait() == 0
        release.wait()
        release.wait_for_voters(1, 2, 3)

    kubectl("scale", f"statefulset/{RELEASE}", "--replicas=4")
    assert release.wait_for_exit(PODS[3], "replicas was last set to 3") == 1
    assert len(release.nodes()) == 3


def test_api_server_accepts_the_chart(api, release):
    """The definition of ServiceMonitor has no schema here, so the API server checks only that object's metadata."""
    version = {"name": "v1", "served": True, "storage": True}
    version["schema"] = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {"group": "monitoring.coreos.com", "scope": "Namespaced", "versions": [version]}
    spec["names"] = {"kind": "ServiceMonitor", "plural": "servicemonitors"}
    name = "servicemonitors.monitoring.coreos.com"
    api.request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {"metadata": {"name": name}, "spec": spec})
    kubectl("wait", "--for=condition=Established", f"customresourcedefinition/{name}")

    helm(
        "install", "options", replicas=1, fullnameOverride="n" * 52, clusterDomain="example.org", shutdownDelaySeconds=0,
        image={"repository": "steadfast", "tag": f"1@sha256:{'0' * 64}", "pullSecrets": ["registry"]},
        tls={"enabled": True, "existingSecret": "certificates", "authClients": "yes"},
        auth={"existingSecret": "mine", "existingSecretKey": "a"}, clusterSecret={"existingSecret": "mine", "existingSecretKey": "b"},
        service={"type": "LoadBalancer", "port": 6380, "annotations": {"a": "b"}}, serviceMonitor={"enabled": True, "labels": {"a": "b"}},
        persistence={"size": "1Gi", "storageClass": "fast"}, podLabels={"a": "b"}, podAnnotations={"a": "b"}, nodeSelector={"a": "b"},
        tolerations=[{"operator": "Exists"}], priorityClassName="system-cluster-critical",
        **example("Network policy"), **example("Back up to a bucket", 1), **example("ACL users", 2),
    )

    eventually("the pod with all options is admitted", release.pods)


def test_scheduler_spreads_the_pods(api, release):
    """These machines have no kubelet, so their pods never start."""
    for name in ("a1", "a2", "a3", "a4", "b1"):
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": name[0], "kubelet": "none"}
        status = {"allocatable": {"cpu": "8", "memory": "32Gi", "pods": "99"}}
        api.request("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})

    def machines(name, scheduled, reason, **values):
        helm("install", name, nodeSelector={"kubelet": "none"}, **values)

        def find():
            pods = api.items(f"{CORE}/pods?labelSelector=app.kubernetes.io/instance%3D{name}")
            found = [pod["spec"]["nodeName"] for pod in pods.values() if "nodeName" in pod["spec"]]
            return len(found) == scheduled and sum(reason in json.dumps(pod["status"]) for pod in pods.values()) == 2 and found

        return eventually("two pods find no machine", find)

    try:
        assert len(set(machines("apart", 5, "anti-affinity rules", replicas=7))) == 5
        spread = machines("spread", 3, "topology spread constraints", replicas=5, **example("Spread the pods over zones"))
        assert collections.Counter(name[0] for name in spread) == {"a": 2, "b": 1}
    finally:
        kubectl("delete", "nodes", "--selector=kubelet=none")
        kubectl("delete", "statefulsets,pods", "--all", "--force")


def test_upgrade_keeps_the_secrets(api, release):
    release.deploy()
    secrets = api.secrets()
    release.deploy(config={"maxclients": 100})
    assert len(secrets) == 2 and api.secrets() == secrets

    # `helm template` generates new values.
    for name in secrets:
        manifest = yaml.safe_dump(render()["Secret", name])
        assert "field is immutable" in kubectl("apply", "--server-side", "--force-conflicts", "--filename=-", stdin=manifest, fails=True)


def test_pods_start_before_dns_and_ignore_exchanged_addresses(api, release):
    config = {"maxmemory": 100_000_000, "evict-protect": False, "evict-protect-keys": "$(POD_IP) b", "rename-command": ["KEYS K", 'SORT ""']}
    api.serve_dns({})
    with release.replacing(THREE, ready=False):
        release.deploy(config=config)
    assert not any(release.passes(name, "readyz") for name in THREE) and api.endpoints(RELEASE) == []
    api.serve_dns()
    release.wait()

    with pytest.raises(redis.AuthenticationError):
        release.connect(PODS[0], password=None).ping()
    client = release.connect(PODS[0])
    assert client.set("key", "value") and client.execute_command("K", "*") == ["key"]
    expected = {"maxmemory": "100000000", "evict-protect": "no", "evict-protect-keys": "$(POD_IP) b"}
    assert client.config_get("maxmemory") | client.config_get("evict-protect*") == expected

    api.serve_dns({})
    with release.replacing(THREE, ready=False):
        delete_pods(*THREE)
    api.serve_dns({pod_host(ordinal): release.addresses()[THREE[ordinal - 1]] for ordinal in range(3)})
    for name in THREE:
        eventually(f"{name} reaches the wrong node", lambda: "tried to reach node" in kubectl("logs", name))
        assert not release.passes(name, "readyz")
    api.serve_dns()
    release.wait()
    assert [release.execute(name, "redis-cli", "GET", "key") for name in THREE] == ["value\n"] * 3
    nodes = release.nodes(PODS[0], "-h", pod_host(0))
    assert [(node["id"], node["address"]) for node in nodes] == [(n + 1, f"{pod_host(n)}:6379") for n in range(3)]


def test_rolling_updates_and_a_new_cluster_secret(api, release):
    release.install(shutdownDelaySeconds=15)
    with load(release):
        with release.replacing(THREE):
            release.deploy(config={"maxmemory-policy": "volatile-lru"}, shutdownDelaySeconds=1)
            # Whenever the controller deletes a pod, all nodes must be healthy. The pod is then made the leader, which is the hardest case.
            for name in reversed(THREE):
                eventually(f"{name} is deleted", lambda: "deletionTimestamp" in release.pods()[name]["metadata"])
                assert len(release.nodes(name)) == 3
                release.execute(name, "steadfast", "cluster", "transfer", PODS.index(name) + 1)
        assert release.connect().config_get("maxmemory-policy") == {"maxmemory-policy": "volatile-lru"}

        old, new = base64.b64decode(api.secrets()[f"{RELEASE}-cluster-secret"]["cluster-secret"]).decode(), "a new secret of the nodes"
        for name, text in [("both", f"{new}\n{old}"), ("new", new)]:
            kubectl("create", "secret", "generic", name, f"--from-literal=cluster-secret={text}")
            with release.replacing(THREE):
                release.deploy(clusterSecret={"existingSecret": name})


def test_evictions_and_a_reinstallation(api, release):
    release.install()
    with load(release), release.replacing(PODS[:2]):
        api.serve_dns({pod_host(PODS.index(name)): address for name, address in release.addresses().items()})
        with release.replacing([PODS[0]], ready=False):
            eventually("the first eviction is allowed", lambda: release.evict(PODS[0]))
        assert not release.passes(PODS[0], "readyz") and not release.evict(PODS[1]), "the peers still have the old address"
        api.serve_dns()
        eventually("the second eviction is allowed", lambda: release.evict(PODS[1]))

    writer = Writer(release)
    with load(release, [writer]), release.replacing(THREE):
        delete_pods(*THREE)
    uninstall()
    assert "belong to a cluster of 3 nodes" in release.deploy("--set=replicas=1", fails=True)
    release.install()
    for name in THREE:
        writer.check(release.connect(name))


def test_enabling_tls_and_changes_with_tls(api, release, tmp_path):
    release.install()
    release.connect(PODS[0]).set("before", "TLS")
    authority = create_certificate(tmp_path, [RELEASE])
    with release.replacing(THREE):
        with release.replacing([PODS[2]], ready=False):
            notes = release.deploy(**example("TLS"))
        delete_pods(*PODS[:2])

    with pytest.raises(redis.ConnectionError):
        release.connect(PODS[0]).ping()
    release.tls = {"ssl": True, "ssl_ca_certs": authority.ca.certificate}
    assert "health: healthy" in shell(re.search(r"kubectl .* exec .*", notes)[0])
    assert release.connect(PODS[0], password=shell(re.search(r"kubectl .* get secret .*", notes)[0])).get("before") == "TLS"
    with load(release):
        with release.replacing(THREE):
            release.deploy(podAnnotations={"restart": "1"})
        for replicas in (5, 3):
            release.deploy(replicas=replicas)
            release.wait()
            release.wait_for_voters(*range(1, replicas + 1))


def test_lost_volumes(api, release):
    def volumes():
        return {claim["spec"]["volumeName"] for claim in api.items(f"{CORE}/persistentvolumeclaims").values()}

    release.install()
    original = volumes()
    with load(release):
        for name in THREE:
            with release.replacing([name]):
                lose_volume(name)
            assert len(release.nodes(name)) == 3
    assert volumes().isdisjoint(original)

    # Two empty nodes are a majority. They must not form an empty cluster.
    with release.replacing(PODS[1:3], ready=False), no_new_pods():
        for name in PODS[1:3]:
            lose_volume(name)
    for name in PODS[1:3]:
        eventually(f"{name} points to recovery", lambda: "cannot repair itself" in kubectl("logs", name))
    eventually("no pod is ready", lambda: not api.endpoints(RELEASE))
    assert "No node was removed" in release.deploy(replicas=1, fails=True)
    shell(documented("Replace a lost volume", 1))
    assert Path("node-1/meta").exists()


def test_growing_the_volumes_restarts_no_pod(api, release):
    release.install(replicas=1)
    original = release.addresses()
    assert "Grow the volumes" in release.deploy(persistence={"size": "20Gi"}, fails=True)
    shell(documented("Grow the volumes", 0) + documented("Grow the volumes", 1))
    release.wait()
    claims = [*api.items(f"{CORE}/persistentvolumeclaims").values(), *release.stateful_sets()[RELEASE]["spec"]["volumeClaimTemplates"]]
    assert [claim["spec"]["resources"]["requests"]["storage"] for claim in claims] == ["20Gi"] * 2
    assert release.addresses() == original


def test_acl_file_and_sidecar(release):
    users, create, _, update = (documented("ACL users", index) for index in range(4))
    Path("users.acl").write_text(users)
    shell(create)
    release.install(**example("ACL users", 2), **example("Sidecars and extra volumes"))
    eventually("the sidecar prints the log", lambda: "Ready to accept connections" in kubectl("logs", PODS[0], "--container=logs"))
    app = release.connect(PODS[1], username="app", password="app-password")
    assert app.set("app:key", "value")
    with pytest.raises(redis.exceptions.NoPermissionError):
        app.set("shop:key", "value")

    Path("users.acl").write_text(users.replace("~app:", "~shop:"))
    shell(update)
    assert release.connect(PODS[1], username="app", password="app-password").set("shop:key", "value")
    with pytest.raises(redis.AuthenticationError):
        release.connect(PODS[1], password=None).ping()


def test_single_node_with_a_failing_archiver(release):
    configure_bucket(release, {"AWS_CA_BUNDLE": "/missing"})
    release.install(replicas=1)
    eventually("the archiver fails twice", lambda: kubectl("logs", PODS[0], "--container=archiver").count("The archiver exited") >= 2)
    release.wait()

    client = release.connect(PODS[0])
    assert 512 << 20 < client.info("memory")["maxmemory_effective"] < 1 << 30, "the data limit follows the container's memory limit"
    client.set("key", "value")
    shell(documented("Back up and restore", 0))
    client.flushall()
    shell(documented("Back up and restore", 1))
    assert client.get("key") == "value"

    # The script that runs the node passes a stop signal on, and returns the node's exit code.
    release.execute(PODS[0], "kill", 1)
    assert release.wait_for_exit(PODS[0]) == 0
    release.deploy(config={"no-such-setting": 1})
    assert release.wait_for_exit(PODS[0], "no-such-setting") != 0


@pytest.mark.parametrize(("auth", "reply"), [({"enabled": False}, "PONG"), ({"existingSecret": "empty"}, "DENIED")])
def test_remote_clients_need_a_password_unless_auth_is_disabled(release, auth, reply):
    kubectl("create", "secret", "generic", "empty", "--from-literal=password=")
    release.install(replicas=1, auth=auth)
    assert reply in release.execute(PODS[0], "sh", "-c", "redis-cli -h $POD_IP PING 2>&1; true")


def test_shards_are_installed_resized_and_restored(api, release, bucket):
    def healthy_status():
        return shell(f"if status=$(kubectl exec {SHARDS['b']}-0 -- steadfast shard status --json); then echo \"$status\"; fi")

    def check(nodes, **options):
        release.wait()
        # A pod is ready before the other shards have found its new address.
        status = json.loads(eventually("the shards are healthy", healthy_status))
        assert [(shard["name"], len(shard["nodes"])) for shard in status["shards"]] == [(shard, nodes) for shard in SHARDS]
        assert all(shard["keys"] for shard in status["shards"])
        assert release.connect_to_shards(**options).mget_nonatomic(list(KEYS)) == list(KEYS.values())

    def job():
        return kubectl("get", "job", f"{RELEASE}-create", "--output=jsonpath={.metadata.uid}")

    release.configure(replicas=1, networkPolicy={"enabled": True}, **example("Run shards"))
    shell(documented("Run shards", 1))
    release.wait()
    release.connect_to_shards().mset_nonatomic(KEYS)
    first_job = job()
    release.deploy(replicas=3)
    check(3)
    assert (second_job := job()) != first_job

    with cut_off(release, f"{SHARDS['b']}-0"):
        assert f"This concerns only {SHARDS['b']}" in release.deploy(replicas=1, fails=True)
    release.may_restart.update(release.pods())
    eventually("the pod is ready again", lambda: release.passes(f"{SHARDS['b']}-0", "readyz"))
    release.deploy()
    check(1)

    kubectl("create", "secret", "generic", "other", "--from-literal=password=other")
    with release.replacing(list(release.pods())):
        release.deploy(auth={"existingSecret": "other"})
    check(1, password="other")
    assert job() == second_job

    wait_for_archivers(release)
    uninstall()
    shell(documented("Uninstall"))
    release.deploy("--wait")
    shell(documented("Restore shards"))
    check(1, password="other")


def test_shards_are_added_and_removed_while_a_client_writes(release):
    def write():
        key = f"written:{len(written)}"
        client.set(key, key)
        written[key] = key
        time.sleep(0.02)  # leaves CPU time for Kubernetes

    def check(names):
        release.configure(shards=len(names))
        release.wait()
        status = json.loads(release.execute(f"{SHARDS['a']}-0", "steadfast", "shard", "status", "--json"))
        assert [shard["name"] for shard in status["shards"] if shard["keys"]] == list(names)
        assert release.connect_to_shards().mget_nonatomic(list(written)) == list(written.values())

    add = documented("Change the number of shards")
    remove, lower, delete_volumes = documented("Change the number of shards", 1).strip().splitlines()
    release.deploy(shards=2, replicas=1)
    release.wait()
    client, written = release.connect_to_shards(), dict(KEYS)
    client.mset_nonatomic(written)
    with Workers([write]) as writer:
        shell(add)
        writer.wait_for_progress(50)
    check("abc")

    assert "run 'steadfast shard remove c' first" in shell(lower, fails=True)
    with Workers([write]) as writer:
        shell(remove)
        writer.wait_for_progress(50)
    shell(lower)
    check("ab")

    shell(f"{delete_volumes} --ignore-not-found")  # each shard has only one pod
    shell(add)
    check("abc")


def test_upgrade_completes_an_installation_of_shards_with_tls(release, tmp_path):
    release.tls = {"ssl": True, "ssl_ca_certs": create_certificate(tmp_path, SHARDS.values()).ca.certificate}
    keys = ["shard-secret", *(f"cluster-secret-{shard}" for shard in SHARDS)]
    kubectl("create", "secret", "generic", "mine", *(f"--from-literal={key}=the value of the {key}" for key in keys))
    mine = {"existingSecret": "mine"}
    release.configure(shards=2, replicas=1, clusterSecret=mine, shardSecret=mine, **example("TLS"))
    # The second installation finds the successful Job of the first one.
    release.deploy()
    uninstall()
    kubectl("delete", "pvc", "--all")
    release.deploy("--no-hooks")
    release.wait()
    with pytest.raises(redis.ResponseError, match="(?i)slot"):
        release.connect().get("key")

    notes = release.deploy()
    release.connect_to_shards().mset_nonatomic(KEYS)
    assert "health: healthy" in shell("\n".join(re.findall(r"kubectl .* (?:rollout|exec) .*", notes)))
    assert sum(Path(f"{shard}.rdb").read_bytes().count(b"key:") for shard in SHARDS) == len(KEYS)


@pytest.mark.parametrize(("installed", "others"), [(0, [2]), (3, [0])])
def test_shards_cannot_be_turned_on_or_off_or_deleted_with_their_slots(release, installed, others):
    def check_refusals():
        for shards in others:
            assert f"Cannot change shards={installed} to shards={shards}" in release.deploy(shards=shards, fails=True)

    # The nodes need not run, and no machine has this label.
    release.deploy("--no-hooks", shards=installed, nodeSelector={"kubelet": "none"})
    before = release.stateful_sets().keys()
    check_refusals()
    assert release.stateful_sets().keys() == before

    # With `helm template`, only the hook can refuse.
    kubectl("create", "--filename=-", stdin=yaml.safe_dump(render(shards=2)["Job", hook := f"{SHARDS['a']}-shrink"]))
    kubectl("wait", "--for=condition=Failed", "--timeout=120s", f"job/{hook}")
    assert f"Cannot change shards={installed} to shards=2" in kubectl("logs", f"job/{hook}")

    uninstall()
    check_refusals()
