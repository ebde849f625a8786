"""A Kubernetes cluster with one machine, made of the real components. Needs Linux, root and `.ci/install chart kubernetes`."""

import contextlib
import http.client
import json
import os
import shutil
import ssl
import uuid

import pytest

from .authority import Authority
from .chart import NAMESPACE, run, tool
from .isolation import private_host
from .machine import ADDRESS, host_state, machine
from .processes import wait_for_output, wait_until

API_PORT, TOKEN = 6443, "test-administrator"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
CONTROLLERS = (
    "statefulset,job,disruption,endpointslice,persistentvolume-binder,pvc-protection,pv-protection,serviceaccount,garbagecollector"
)
VOLUMES = 20


@contextlib.contextmanager
def kubernetes(processes, binary):
    """Runs a cluster on a private host, and points `helm` and `kubectl` at it. On exit, fails if the real host has changed."""
    before = host_state()
    with private_host(), pytest.MonkeyPatch.context() as environment:
        for program in (tool("chart", "helm"), tool("kubernetes", "kubectl")):
            environment.setenv("PATH", str(program.parent), prepend=os.pathsep)
        environment.setenv("KUBECONFIG", str(processes.directory / "kubeconfig"))
        environment.setenv("KUBECACHEDIR", str(processes.directory / "cache"))
        # The addresses of Services need a route before kube-proxy's rules can redirect them.
        run("ip", "-batch", "-", stdin=f"link add eth0 up type bridge\naddress add {ADDRESS}/24 dev eth0\nroute add default dev eth0\n")
        api = ControlPlane(processes)
        with machine(processes, binary) as process:

            def is_ready():
                assert process.poll() is None, f"the machine has stopped:\n{process.log.read_text()[-5000:]}"
                return "KubeletReady" in json.dumps(api.items("/api/v1/nodes"))

            wait_until("the machine is ready", is_ready, timeout=120, interval=0.5)
            yield api
    assert host_state() == before


class ControlPlane:
    """etcd, the API server, the controller manager, the scheduler and CoreDNS.

    The namespace of the release enforces the Pod Security Standard `restricted`."""

    def __init__(self, processes):
        self._processes, self._dns = processes, None
        self._directory = directory = processes.directory
        authority = Authority(directory, "kubernetes")
        certificate, key = authority.server
        self._tls = ssl.create_default_context(cafile=authority.ca.certificate)
        (directory / "tokens").write_text(f"{TOKEN},administrator,1,system:masters\n")
        cluster = {"server": f"https://127.0.0.1:{API_PORT}", "certificate-authority": authority.ca.certificate}
        (directory / "kubeconfig").write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
        }))

        processes.start([tool("kubernetes", "etcd"), f"--data-dir={directory}/etcd", "--unsafe-no-fsync"])
        processes.start([
            tool("kubernetes", "kube-apiserver"), "--etcd-servers=http://127.0.0.1:2379", f"--secure-port={API_PORT}",
            f"--advertise-address={ADDRESS}", "--service-cluster-ip-range=10.96.0.0/16", f"--token-auth-file={directory}/tokens",
            f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}", "--service-account-issuer=https://kubernetes.default",
            f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
            "--kubelet-preferred-address-types=InternalIP",
            "--disable-admission-plugins=TaintNodesByCondition",  # no controller would remove the taint of a new machine
        ])
        wait_until("the API server is ready", self._is_ready, timeout=120, interval=0.5)
        shared = [f"--kubeconfig={directory}/kubeconfig", "--leader-elect=false", "--secure-port=0"]
        processes.start([tool("kubernetes", "kube-controller-manager"), *shared, f"--controllers={CONTROLLERS}"])
        processes.start([tool("kubernetes", "kube-scheduler"), *shared])

        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.request("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        metadata = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        storage = {"metadata": metadata, "provisioner": "kubernetes.io/no-provisioner", "allowVolumeExpansion": True}
        self.request("POST", "/apis/storage.k8s.io/v1/storageclasses", storage)
        self.serve_dns()
        wait_until("the controllers run", lambda: self.items(f"{CORE}/serviceaccounts"), timeout=120)

    def _is_ready(self):
        try:
            return self.request("GET", "/readyz", accept=(200, 500)) == 200
        except OSError:
            return False

    def _send(self, method, path, body=None):
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        with contextlib.closing(http.client.HTTPSConnection("127.0.0.1", API_PORT, context=self._tls, timeout=60)) as connection:
            connection.request(method, path, body and json.dumps(body), {"Authorization": f"Bearer {TOKEN}", "Content-Type": content_type})
            response = connection.getresponse()
            return response.status, response.read()

    def request(self, method, path, body=None, accept=(200, 201)):
        """Sends a request to the API server. Returns the status code, which must be in `accept`."""
        status, response = self._send(method, path, body)
        assert status in accept, f"{method} {path} returned {status}: {response}"
        return status

    def items(self, path):
        """Returns the objects of a collection by name."""
        status, response = self._send("GET", path)
        assert status == 200, f"GET {path} returned {status}: {response}"
        return {item["metadata"]["name"]: item for item in json.loads(response)["items"]}

    def secrets(self):
        """Returns the `data` of each Secret by name, without Helm's own Secrets."""
        return {name: secret["data"] for name, secret in self.items(f"{CORE}/secrets?fieldSelector=type%3DOpaque").items()}

    def endpoints(self, service):
        """Returns the endpoints that a Service sends traffic to, or publishes in DNS."""
        path = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices?labelSelector=kubernetes.io/service-name%3D{service}"
        return [endpoint for item in self.items(path).values() for endpoint in item["endpoints"] or [] if endpoint["conditions"]["ready"]]

    def serve_dns(self, records=None):
        """Replaces CoreDNS. With `records`, a dict from host name to address, it serves these instead of the cluster's records."""
        source = "kubernetes cluster.local {\nkubeconfig kubeconfig test\n}\ncache 30"
        if records is not None:
            lines = [". 5 SOA dns. admin. 1 60 60 60 5", *(f"{name}. 5 A {address}" for name, address in records.items())]
            (self._directory / "zone").write_text("\n".join(lines) + "\n")
            source = "file zone"
        (self._directory / "Corefile").write_text(f". {{\nbind {ADDRESS}\n{source}\n}}\n")
        # The two processes share the port, so that no lookup is refused in between.
        previous, self._dns = self._dns, self._processes.start([tool("coredns", "coredns")], cwd=self._directory)
        wait_for_output(self._dns, "CoreDNS-")
        if previous:
            previous.kill()
            previous.wait()

    @contextlib.contextmanager
    def empty_namespace(self):
        """Provides empty local volumes. On exit, deletes them and all objects in the namespace."""
        anywhere = {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]}}
        for _ in range(VOLUMES):
            path = self._directory / "volumes" / str(uuid.uuid4())
            path.mkdir(parents=True)
            spec = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "10Gi"}, "storageClassName": "local"}
            spec |= {"local": {"path": str(path)}, "nodeAffinity": anywhere}
            self.request("POST", "/api/v1/persistentvolumes", {"metadata": {"name": path.name}, "spec": spec})
        yield
        run("kubectl", "delete", "statefulset,job,service,pdb,networkpolicy,secret,configmap", "--all")
        run("kubectl", "delete", "pod,pvc,pv", "--all", "--grace-period=1")
        shutil.rmtree(self._directory / "volumes")
        self.serve_dns()
