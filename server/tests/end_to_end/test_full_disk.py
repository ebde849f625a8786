"""A node whose disk is really full. The disk is a tmpfs in the node's own mount namespace, which needs root."""

import os
import shutil

import pytest

from harness.nodes import Server
from harness.processes import wait_until
from harness.resp import Client

RELEASE = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1])"


@pytest.mark.full
def test_lock_can_be_released_but_its_value_cannot_be_guessed(processes, binary, tmp_path):
    mount = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs -o size=200m tmpfs "$0" && exec "$@"', tmp_path]
    node = Server(processes, [*mount, binary, "server"], directory=tmp_path).start().wait()
    holder, guesser = Client(node.port), Client(node.port)
    holder.call("SET", "lock", "secret")
    holder.call("ACL", "SETUSER", "guesser", "on", ">password", "~*", "+eval", "+fenced")
    assert guesser.call("AUTH", "guesser", "password").startswith("+OK")
    disk = f"/proc/{node.process.pid}/root{tmp_path}"
    with open(f"{disk}/other-file", "wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(disk).free)
    wait_until("the disk is full", lambda: holder.call("SET", "page", "x" * 200_000).startswith("-TRYAGAIN"))

    for prefix in [], ["FENCED", "other", "1"]:
        for guess in "secret", "wrong":
            assert guesser.call(*prefix, "EVAL", RELEASE, "1", "lock", guess).startswith("-TRYAGAIN")
    assert holder.call("EVAL", RELEASE, "1", "lock", "secret").startswith(":1")
