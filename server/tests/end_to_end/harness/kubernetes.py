"""A real Kubernetes control plane, and a substitute for the parts that need a container runtime: kubelet, DNS and volume provisioner."""

import collections
import contextlib
import http.client
import json
import ssl
import time
from concurrent.futures import ThreadPoolExecutor

from .authority import Authority
from .chart import NAMESPACE, RELEASE, helm, run, tool
from .pods import GATEWAY, Pod
from .processes import wait_until

API_PORT, TOKEN = 6443, "test-administrator"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
CONTROLLERS = "statefulset,disruption,endpointslice,persistentvolume-binder,pvc-protection,serviceaccount,garbagecollector"
MACHINES = 3


class ControlPlane:
    """etcd, the API server, the controller manager and the scheduler, with three machines. Create it inside `isolation.private_host`.

    The namespace of the release enforces the Pod Security Standard `restricted`."""

    def __init__(self, processes):
        self._directory = directory = processes.directory
        authority = Authority(directory, "kubernetes")
        certificate, key = authority.server
        self._tls = ssl.create_default_context(cafile=authority.ca.certificate)
        (directory / "tokens").write_text(f"{TOKEN},administrator,1,system:masters\n")
        self._kubeconfig = f"--kubeconfig={directory}/kubeconfig"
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
            f"--advertise-address={GATEWAY}", "--service-cluster-ip-range=10.96.0.0/16", f"--token-auth-file={directory}/tokens",
            f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}", "--service-account-issuer=https://kubernetes.default",
            f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
            "--disable-admission-plugins=TaintNodesByCondition",  # no controller would remove the taint of a new machine
        ])
        wait_until("the API server is ready", self._is_ready, timeout=120)
        shared = [self._kubeconfig, "--leader-elect=false", "--secure-port=0"]
        controllers = [f"--controllers={CONTROLLERS}", "--pvclaimbinder-sync-period=1s"]
        processes.start([tool("kubernetes", "kube-controller-manager"), *shared, *controllers])
        processes.start([tool("kubernetes", "kube-scheduler"), *shared])

        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.request("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        for name in (f"machine-{number}" for number in range(MACHINES)):
            status = {"allocatable": {"cpu": "8", "memory": "32Gi", "pods": "99"}, "conditions": [{"type": "Ready", "status": "True"}]}
            self.request("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}, "status": status})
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

    def kubectl(self, *arguments, **options):
        """Runs kubectl in the namespace of the release. Takes the options of `chart.run`."""
        return run(tool("kubernetes", "kubectl"), self._kubeconfig, f"--cache-dir={self._directory}/kubectl", *arguments, **options)

    def deploy(self, release=RELEASE, **values):
        """Installs or upgrades a release, without waiting for its pods. Takes the options of `chart.helm`."""
        return helm("upgrade", "--install", self._kubeconfig, release, **values)

    def uninstall(self):
        """Uninstalls the release."""
        run(tool("chart", "helm"), "uninstall", self._kubeconfig, "--namespace", NAMESPACE, RELEASE)

    def provision_volumes(self):
        """Creates a volume for each unbound claim. Returns the directory of each claim by name."""
        directories = {}
        for name, claim in self.items(f"{CORE}/persistentvolumeclaims").items():
            uid = claim["metadata"]["uid"]
            directories[name] = self._directory / f"volume-{uid}"
            if claim["status"]["phase"] == "Pending":
                spec = {"accessModes": claim["spec"]["accessModes"], "capacity": claim["spec"]["resources"]["requests"]}
                spec |= {"claimRef": {"namespace": NAMESPACE, "name": name, "uid": uid}, "hostPath": {"path": str(directories[name])}}
                self.request("POST", "/api/v1/persistentvolumes", {"metadata": {"name": uid}, "spec": spec}, accept=(201, 409))
        return directories


class _Probe:
    """The state of one probe of one pod."""

    def __init__(self, pod, kind, passes):
        self._pod, self._kind, self.passes = pod, kind, passes
        self._due, self._failures = 0, 0

    def run_if_due(self):
        settings = self._pod.container[self._kind]
        if time.monotonic() >= self._due:
            self._due = time.monotonic() + settings["periodSeconds"]
            self._failures = 0 if self._pod.probe(self._kind)[0] else self._failures + 1
            self.passes = self._failures == 0 or self.passes and self._failures < settings["failureThreshold"]


class Kubelet:
    """Runs the scheduled pods of all machines, each at a new address, and reports their state. Call `step` repeatedly from one thread.

    Where a real kubelet would restart a container, because it has exited or has failed its liveness probe, `step` fails.

    `pods` maps names to the running pods. DNS records change `dns_delay` seconds after the endpoints, and not at all while it is None.
    `on_delete` is called with each pod whose deletion was requested, before that pod is stopped."""

    def __init__(self, control_plane, network, processes, binary):
        self.pods, self.dns_delay, self.on_delete = {}, None, lambda pod: None
        self._api, self._network, self._processes, self._binary = control_plane, network, processes, binary
        self._probes, self._terminations, self._records = {}, {}, {}
        self._dns_changes, self._pool = collections.deque(), ThreadPoolExecutor()

    def step(self):
        """Brings the processes, the status of the pods and DNS up to date."""
        pods = self._api.items(f"{CORE}/pods")
        directories = self._api.provision_volumes()  # after the pods were listed, so that it covers their claims
        for name, pod in pods.items():
            if "deletionTimestamp" in pod["metadata"]:
                self._stop(name, pod["metadata"]["uid"])
            elif "nodeName" in pod["spec"]:
                if name not in self.pods:
                    self._start(name, pod["spec"], directories)
                self._report(name, pod)
        self._update_dns()
        time.sleep(0.2)  # the polling interval

    def _start(self, name, spec, directories):
        persistent = [volume for volume in spec["volumes"] if "persistentVolumeClaim" in volume]
        claims = {volume["name"]: directories[volume["persistentVolumeClaim"]["claimName"]] for volume in persistent}
        self.pods[name] = pod = Pod(self._processes, self._binary, spec, self._network.new_address(), self._api.secrets(), claims)
        self._probes[name] = _Probe(pod, "livenessProbe", passes=True), _Probe(pod, "readinessProbe", passes=False)

    def _report(self, name, pod):
        liveness, readiness = self._probes[name]
        liveness.run_if_due()
        assert liveness.passes, f"{name} has failed its liveness probe"
        readiness.run_if_due()
        ready = {"type": "Ready", "status": str(readiness.passes)}
        if not any(ready.items() <= condition.items() for condition in pod["status"].get("conditions", [])):
            ready["lastTransitionTime"] = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            address = self.pods[name].address
            status = {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "conditions": [ready]}
            self._api.request("PATCH", f"{CORE}/pods/{name}/status", {"status": status})

    def _stop(self, name, uid):
        if name in self.pods:
            if name not in self._terminations:
                self.on_delete(self.pods[name])
                self._terminations[name] = self._pool.submit(self.pods[name].terminate)
            if not self._terminations[name].done():
                return
            self._terminations.pop(name).result()
            del self.pods[name]
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}
        self._api.request("DELETE", f"{CORE}/pods/{name}", options, accept=(200, 404, 409))

    def _update_dns(self):
        service = f"{RELEASE}-headless"
        endpoints = self._api.endpoints(service)
        records = {f"{item['hostname']}.{service}.{NAMESPACE}.svc.cluster.local": item["addresses"][0] for item in endpoints}
        if records != self._records:
            self._records = records
            self._dns_changes.append((time.monotonic(), records))
        delay = self.dns_delay
        while delay is not None and self._dns_changes and self._dns_changes[0][0] + delay <= time.monotonic():
            self._network.publish(self._dns_changes.popleft()[1])
