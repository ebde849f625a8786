"""Runs a pod specification as a process, without a container runtime. Needs root, iproute2, bubblewrap and dnsmasq.

A pod gets its own network, host name, process IDs and root directory. Its arguments, environment, user, volumes, probes and preStop hook
come from the specification, and its entry point and default environment from the Dockerfile. Resource limits and seccomp are not applied."""

import base64
import http.client
import itertools
import json
import os
import re
import shlex
import signal
from pathlib import Path

from .chart import ROOT, run
from .processes import wait_until

GATEWAY = "10.88.0.1"


class PodNetwork:
    """A bridge and a DNS server. Create it inside `isolation.private_host`, whose end removes the bridge and the pods' namespaces."""

    def __init__(self, processes):
        self._numbers = itertools.count(2)
        self._records = processes.directory / "dns-records"
        self._records.touch()
        Path("/run/netns").mkdir(exist_ok=True)
        run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
        run("ip", "link", "add", "name", "pods", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        run("ip", "address", "add", f"{GATEWAY}/24", "dev", "pods")
        flags = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/", f"--addn-hosts={self._records}"]
        self._dns = processes.start(["dnsmasq", *flags])
        wait_until("the DNS server has read its records", lambda: f"read {self._records}" in self._dns.log.read_text())

    def new_address(self):
        """Returns an address that no pod has had before."""
        return f"10.88.0.{next(self._numbers)}"

    def publish(self, records):
        """Replaces all DNS records with this dict from host name to address."""
        replacement = self._records.with_suffix(".new")
        replacement.write_text("".join(f"{address} {name}\n" for name, address in records.items()))
        replacement.rename(self._records)
        self._dns.send_signal(signal.SIGHUP)


def _image_defaults():
    """Returns the entry point and the environment of the image."""
    last_stage = (ROOT / "Dockerfile").read_text().rsplit("\nFROM ", 1)[1]
    environment = dict(shlex.split(line)[0].split("=", 1) for line in re.findall(r"^ENV (.*)", last_stage, re.MULTILINE))
    return json.loads(re.search(r"^ENTRYPOINT (.*)", last_stage, re.MULTILINE)[1]), environment


def _expand(argument, variables):
    """Expands `$(NAME)` and `$$` as the kubelet does."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda match: variables.get(match[1], match[0]) if match[1] else "$", argument)


def _only_child(pid):
    return int(Path(f"/proc/{pid}/task/{pid}/children").read_text())


class Pod:
    """A running pod with one container.

    `secrets` maps the name of each Secret to its `data`. `claims` maps the name of each persistent volume to a directory."""

    def __init__(self, processes, binary, spec, address, secrets, claims):
        self.name, self.address, self.spec = spec["hostname"], address, spec
        (self.container,) = spec["containers"]
        self._number = address.rsplit(".", 1)[1]
        self._directory = processes.directory / f"{self.name}-{os.urandom(4).hex()}"
        self._directory.mkdir()
        self._secrets = secrets
        entry_point, self._environment = _image_defaults()
        variables = {variable["name"]: self._value(variable["valueFrom"]) for variable in self.container["env"]}
        self._environment |= variables
        self._connect()
        # bubblewrap drops its capabilities, so its death cannot kill a child that runs as another user. As the first process of an outer
        # PID namespace, it takes the whole pod with it.
        sandbox = ["unshare", "--pid", "--mount-proc", "--kill-child"]
        sandbox += ["bwrap", "--unshare-pid", "--as-pid-1", "--unshare-uts", "--hostname", self.name]
        sandbox += [*self._image_mounts(binary), *self._volume_mounts(claims), "--chdir", "/data"]
        if self.container["securityContext"]["readOnlyRootFilesystem"]:
            sandbox += ["--remount-ro", "/"]
        command = [*entry_point, *(_expand(argument, variables) for argument in self.container["args"])]
        self.process = processes.start(["ip", "netns", "exec", f"pod{self._number}", *sandbox, *self._as_container_user(command)])

    def _value(self, source):
        if reference := source.get("secretKeyRef"):
            return base64.b64decode(self._secrets[reference["name"]][reference["key"]]).decode()
        return {"status.podIP": self.address}[source["fieldRef"]["fieldPath"]]

    def _connect(self):
        name = f"pod{self._number}"
        hardware_address = f"02:00:00:00:00:{int(self._number):02x}"  # ARP caches stay valid when another pod gets this address
        run("ip", "netns", "add", name)
        run("ip", "link", "add", "name", name, "master", "pods", "up", "type", "veth",
            "peer", "name", "eth0", "address", hardware_address, "netns", name)
        run("ip", "-n", name, "-batch", "-", stdin=f"address add {self.address}/24 dev eth0\nlink set eth0 up\nlink set lo up\n")

    def _image_mounts(self, binary):
        """The host's libraries and tools take the place of BusyBox, and let a dynamically linked build run."""
        resolver = self._directory / "resolv.conf"
        resolver.write_text(f"nameserver {GATEWAY}\nsearch svc.cluster.local cluster.local\noptions ndots:5\n")
        resolver.chmod(0o644)
        mounts = ["--ro-bind", "/usr", "/usr", "--proc", "/proc", "--dev", "/dev", "--dir", "/etc", "--dir", "/etc/steadfast"]
        mounts += ["--ro-bind", resolver, "/etc/resolv.conf", "--tmpfs", "/usr/local/bin", "--ro-bind", binary, "/usr/local/bin/steadfast"]
        links = {"/usr/local/bin/redis-server": "steadfast", "/usr/local/bin/redis-cli": "steadfast"}
        links |= {f"/{name}": f"usr/{name}" for name in ("bin", "lib", "lib64")}
        return mounts + [argument for link, target in links.items() for argument in ("--symlink", target, link)]

    def _volume_mounts(self, claims):
        """As in Kubernetes, a volume belongs to root and to the pod's `fsGroup`."""
        group = self.spec["securityContext"]["fsGroup"]
        volumes = {volume["name"]: volume for volume in self.spec["volumes"]}
        for mount in self.container["volumeMounts"]:
            directory = claims.get(mount["name"]) or self._directory / volumes[mount["name"]]["name"]
            directory.mkdir(exist_ok=True)
            os.chown(directory, 0, group)
            directory.chmod(0o2775)
            if secret := volumes.get(mount["name"], {}).get("secret"):
                data = self._secrets[secret["secretName"]]
                for item in secret.get("items") or [{"key": key, "path": key} for key in data]:
                    (directory / item["path"]).write_bytes(base64.b64decode(data[item["key"]]))
                    (directory / item["path"]).chmod(secret["defaultMode"])
            yield from ("--ro-bind" if mount.get("readOnly") else "--bind", directory, mount["mountPath"])

    def _as_container_user(self, command):
        context = self.spec["securityContext"]
        user = [f"--reuid={context['runAsUser']}", f"--regid={context['runAsGroup']}", f"--groups={context['fsGroup']}"]
        environment = [f"{name}={value}" for name, value in self._environment.items()]
        return ["setpriv", *user, "--no-new-privs", "--bounding-set=-all", "env", "-i", *environment, *command]

    def _pid(self):
        """Returns the host's ID for the container's first process."""
        return _only_child(_only_child(self.process.pid))

    def log(self):
        """Returns the output of the container."""
        return self.process.log.read_text(errors="replace")

    def execute(self, *command, **options):
        """Runs a command in the container, like `kubectl exec`. Takes the options of `chart.run`."""
        namespaces = ["--net", "--mount", "--uts", "--pid", "--root", "--wd"]
        return run("nsenter", f"--target={self._pid()}", *namespaces, *self._as_container_user(command), **options)

    def port(self, name):
        """Returns the number of a named container port."""
        return next(port["containerPort"] for port in self.container["ports"] if port["name"] == name)

    def probe(self, kind):
        """Runs the "readinessProbe" or the "livenessProbe" once. Returns whether it succeeded, and the response body or the error."""
        assert self.process.poll() is None, f"the container of {self.name} exited with {self.process.returncode}:\n{self.log()}"
        probe = self.container[kind]
        connection = http.client.HTTPConnection(self.address, self.port(probe["httpGet"]["port"]), timeout=probe["timeoutSeconds"])
        try:
            connection.request("GET", probe["httpGet"]["path"])
            response = connection.getresponse()
            return 200 <= response.status < 400, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return False, str(error)
        finally:
            connection.close()

    def terminate(self):
        """Runs the preStop hook, sends SIGTERM and frees the address. The server must exit with 0 within the grace period."""
        if hook := self.container.get("lifecycle"):
            self.execute(*hook["preStop"]["exec"]["command"])
        os.kill(self._pid(), signal.SIGTERM)
        assert self.process.wait(self.spec["terminationGracePeriodSeconds"]) == 0, self.log()
        run("ip", "link", "delete", f"pod{self._number}")
        run("ip", "netns", "delete", f"pod{self._number}")
