"""`steadfast recover` on a full cache, within the memory limit of the node that wrote it."""

import os
import subprocess

import pytest

from harness.cgroups import MemoryCgroup
from harness.datasets import connect
from harness.nodes import Node

pytestmark = [pytest.mark.full, pytest.mark.memory]

LIMIT_BYTES = 256 << 20
FLAGS = ["--memory-limit", LIMIT_BYTES, "--maxmemory", "256mb", "--maxmemory-policy", "allkeys-lru"]
# About 400 MB: more than twice what the cache holds, so that the directory has full snapshots and a long log with evictions.
BATCHES, WRITES_PER_BATCH, VALUE = 400, 250, os.urandom(2000).hex().encode()


@pytest.mark.timeout(600)
def test_a_full_cache_is_recovered_within_the_memory_limit(processes, binary, require):
    require(root=True)
    node = Node(processes, binary, FLAGS).start().wait()
    client = connect(node)
    for batch in range(BATCHES):
        client.mset({f"key:{batch}:{number}": VALUE for number in range(WRITES_PER_BATCH)})
    assert client.info("stats")["evicted_keys"] > 0
    client.set("last", "acknowledged")
    keys = client.dbsize()
    node.kill()

    output = processes.directory / "recovered"
    with MemoryCgroup(LIMIT_BYTES) as cgroup:
        argv = cgroup.wrap([binary, "recover", "--dir", node.directory, "--output", output])
        subprocess.run([str(argument) for argument in argv], check=True)
        assert cgroup.oom_kills() == 0

    recovered = connect(Node(processes, binary, FLAGS, directory=output).start().wait())
    assert recovered.get("last") == b"acknowledged"
    assert recovered.dbsize() == pytest.approx(keys, rel=0.05)  # eviction may have continued until the kill
