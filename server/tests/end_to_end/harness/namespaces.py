"""Three hosts in separate network namespaces, connected by a switch that delays and drops packets. Needs Linux, root and iproute2."""

import contextlib
import os
import subprocess

from . import resp
from .isolation import CLIENT_PORT, PEER_PORT, network_namespace
from .processes import answers, wait_until
from .switch import Switch, create_tun

HOSTS = (1, 2, 3)


def _ip(*arguments):
    subprocess.run(["ip", *arguments], check=True)


def _namespace(host):
    return f"steadfast-{os.getpid()}-{host}"


def _packed_address(host):
    return bytes((10, 77, 0, host))


def _peer_address(host):
    return f"10.77.0.{host}:{PEER_PORT}"


def on_host(host):
    """A context manager in which the calling thread creates its sockets on this host."""
    return network_namespace(f"/run/netns/{_namespace(host)}")


def outbound(host):
    """Returns the links from this host to the other hosts, as (sender, receiver)."""
    return [(host, other) for other in HOSTS if other != host]


def inbound(host):
    """Returns the links from the other hosts to this host, as (sender, receiver)."""
    return [(other, host) for other in HOSTS if other != host]


class Network:
    """A context manager that creates the hosts and the switch. `seed` determines the switch's jitter and packet loss."""

    def __init__(self, seed):
        self._seed = seed

    def __enter__(self):
        with contextlib.ExitStack() as cleanup:
            devices = {}
            for host in HOSTS:
                _ip("netns", "add", _namespace(host))
                cleanup.callback(_ip, "netns", "delete", _namespace(host))
                with on_host(host):
                    devices[_packed_address(host)] = device = create_tun("eth0")
                cleanup.callback(os.close, device)
                _ip("-n", _namespace(host), "address", "add", f"10.77.0.{host}/24", "dev", "eth0")
                _ip("-n", _namespace(host), "link", "set", "eth0", "up")
                _ip("-n", _namespace(host), "link", "set", "lo", "up")
            self.switch = cleanup.enter_context(contextlib.closing(Switch(devices, self._seed)))
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *_):
        self._cleanup.close()

    @contextlib.contextmanager
    def blocking(self, pairs):
        """Silently drops all packets on these (sender, receiver) links until the context exits."""
        links = [self.switch.links[_packed_address(sender), _packed_address(receiver)] for sender, receiver in pairs]
        for link in links:
            link.set_blocked(True)
        try:
            yield
        finally:
            for link in links:
                link.set_blocked(False)


class Client(resp.Client):
    """A client that runs on a host and connects to the node on that host."""

    def __init__(self, host):
        with on_host(host):
            super().__init__(CLIENT_PORT)


def info(host, *fields):
    """Returns the values of these INFO fields from the node on a host."""
    with contextlib.closing(Client(host)) as client:
        return tuple(map(client.info, fields))


class NamespaceCluster:
    """One running node on each host of a `Network`. `processes` maps each host to the Popen of its node."""

    def __init__(self, processes, binary, flags):
        self.processes, self._node_ids, self._argv = {}, {}, {}
        self._launcher, self._binary, self._flags = processes, binary, flags
        members = ",".join(f"{host}={_peer_address(host)}" for host in HOSTS)
        for host in HOSTS:
            self._configure(host, host, members)
            self.start(host)
        for host in HOSTS:
            self.wait(host)

    def _command(self, host, subcommand):
        return ["ip", "netns", "exec", _namespace(host), self._binary, subcommand, "--port", str(CLIENT_PORT)]

    def _configure(self, host, node_id, members, *flags):
        self._node_ids[host] = node_id
        identity = ["--node-id", node_id, "--cluster", members, "--dir", self._launcher.directory / f"data-{node_id}"]
        self._argv[host] = [*self._command(host, "server"), *identity, "--protected-mode", "no", *flags, *self._flags]

    def start(self, host):
        """Starts the node on a host. Does not wait for it."""
        self.processes[host] = self._launcher.start(self._argv[host], env=os.environ | {"STEADFAST_CLUSTER_SECRET": "the secret of this test"})

    def wait(self, host):
        """Waits until the node on a host replies to PING."""
        with on_host(host):
            wait_until(f"the node on host {host} replies to PING", lambda: answers(CLIENT_PORT))

    def wait_until_converged(self):
        """Waits until all nodes have the same applied index and state digest."""
        wait_until("all nodes have the same state", lambda: len({info(h, "raft_applied_index", "raft_state_digest") for h in HOSTS}) == 1)

    def replace(self, host):
        """Replaces the dead node on a host with a new member that has a new ID and an empty data directory."""
        old_id, new_id = self._node_ids[host], max(self._node_ids.values()) + 1
        member = f"{new_id}={_peer_address(host)}"
        other = next(other for other in HOSTS if other != host)
        secret_file = self._launcher.directory / f"cluster-secret-{new_id}"
        secret_file.write_text(self.administer(other, "secret", self._launcher.directory / f"data-{self._node_ids[other]}"))
        self._configure(host, new_id, member, "--join", "--cluster-secret-file", secret_file)
        self.start(host)
        self.administer(other, "replace", str(old_id), member)

    def administer(self, host, *arguments):
        """Runs `steadfast cluster` with these arguments on a host. The command must succeed. Returns its output."""
        result = subprocess.run([*self._command(host, "cluster"), *arguments], capture_output=True, text=True, check=False)
        assert result.returncode == 0, f"steadfast cluster {arguments} failed: {result.stdout}{result.stderr}"
        return result.stdout
