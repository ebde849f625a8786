"""A node finds its memory limit in the cgroup files that container runtimes and systemd write."""

import pytest
import redis

from harness.nodes import Server
from harness.processes import wait_until

LIMIT = 200 << 20


@pytest.fixture
def start_in_cgroup(processes, binary, tmp_path, require):
    """A function that starts a node which sees a membership and one limit file in place of the kernel's."""
    require("unshare", root=True)

    def start(membership, limit_file):
        path = tmp_path / "hierarchy" / limit_file
        path.parent.mkdir(parents=True)
        path.write_text(f"{LIMIT}\n")
        (tmp_path / "membership").write_text(membership + "\n")
        replace = 'mount --bind "$0/membership" /proc/$$/cgroup; mount --bind "$0/hierarchy" /sys/fs/cgroup; exec "$@"'
        node = Server(processes, ["unshare", "--mount", "sh", "-ec", replace, tmp_path, binary, "server"]).start().wait()
        return redis.Redis(port=node.port), path

    return start


@pytest.mark.parametrize(
    ("membership", "limit_file"),
    [
        ("0::/pod.slice:cri-containerd:1f", "pod.slice:cri-containerd:1f/memory.max"),
        ("7:memory:/pod.slice:cri-containerd:1f", "memory/memory.limit_in_bytes"),
        ("0::/system.slice/cache.service", "system.slice/memory.high"),
    ],
)
def test_limit_is_found(membership, limit_file, start_in_cgroup):
    client, _ = start_in_cgroup(membership, limit_file)
    assert client.info("memory")["process_memory_limit"] == LIMIT


def test_lowered_limit_is_a_warning_until_it_is_raised(start_in_cgroup):
    client, limit_file = start_in_cgroup("0::/", "memory.max")
    limit_file.write_text(f"{LIMIT - 4096}\n")
    wait_until("the node warns", lambda: "memory-limit-lowered" in str(client.info("health")))
    limit_file.write_text(f"{LIMIT}\n")
    wait_until("the warning ends", lambda: "memory-limit-lowered" not in str(client.info("health")))
