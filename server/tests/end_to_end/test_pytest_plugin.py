"""The pytest fixtures of the Python package, in pytest runs of their own, and the faults of `steadfast dev` behind them."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from harness.pages import ROOT, commands
from harness.processes import wait_until
from steadfast.pytest_plugin import Cluster, ClusterError

CHARGE = "return redis.call('DECRBY', KEYS[1], 1)"


@pytest.fixture
def run_pytest(binary, tmp_path):
    """A function that runs a test module, and returns the output."""

    def run(code, *options):
        (tmp_path / "test_module.py").write_text(code)
        argv = [sys.executable, "-m", "pytest", "-p", "steadfast.pytest_plugin", "--steadfast-binary", binary, "--basetemp=runs", *options]
        environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT / "server/python-client"), "PYTHONDONTWRITEBYTECODE": "1"}
        output = subprocess.run(argv, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False).stdout
        wait_until("no process is left", lambda: not processes_in(tmp_path / "runs"))
        return output

    return run


def processes_in(directory):
    found = []
    for path in Path("/proc").glob("[0-9]*/fd/*"):
        with contextlib.suppress(OSError):
            found += [path] if path.readlink().is_relative_to(directory) else []
    return found


@pytest.fixture
def start(binary, tmp_path):
    with contextlib.ExitStack() as stack:
        yield lambda nodes, *flags: stack.enter_context(contextlib.closing(Cluster(binary, tmp_path, nodes, flags)))


def connect(url, **options):
    return redis.Redis.from_url(url, retry=Retry(NoBackoff(), 0), **options)


def test_the_guide_catches_a_double_charge_until_the_client_uses_once(run_pytest):
    (code,) = commands("testing.md", "Catch a double charge")
    output = run_pytest(code)
    assert "1 failed, 1 passed" in output and "40 == 70" in output, output
    output = run_pytest(code.replace("redis.Redis", "steadfast.Redis"))
    assert "= 2 passed" in output, output


def test_fixtures_take_flags_and_are_fresh_under_xdist(run_pytest):
    code = """
import pytest, redis

@pytest.fixture
def steadfast_flags():
    return ["--maxclients", "77", "--timeout", "5"]

@pytest.mark.steadfast("--timeout", 9)
@pytest.mark.parametrize("run", range(4))
def test_flags(steadfast_url, run):
    client = redis.Redis.from_url(steadfast_url)
    assert client.incr("runs") == 1 and client.config_get("maxclients", "timeout") == {"maxclients": "77", "timeout": "9"}

@pytest.mark.steadfast("--maxmemmory", "1mb")
def test_wrong_flag(steadfast_url): ...

def test_unused_fault(steadfast_node):
    steadfast_node.drop_reply()
"""
    output = run_pytest(code, "--numprocesses=2")
    assert all(text in output for text in ["5 passed, 2 errors", "Did you mean `maxmemory`", "no write has followed"]), output


def test_a_killed_pytest_leaves_no_process(run_pytest, tmp_path):
    run_pytest("import os\ndef test_kill(steadfast_cluster):\n    steadfast_cluster.pause()\n    os.kill(os.getpid(), 9)")
    assert len(list(tmp_path.glob("runs/steadfast0/node?.log"))) == 3


@pytest.mark.parametrize(("fault", "repair"), [("kill", "restart"), ("pause", "resume"), ("cut_off", "reconnect")])
def test_a_fault_of_the_leader_moves_the_leadership_and_can_be_repaired(fault, repair, start):
    cluster = start(3, "--requirepass", "word")
    old = getattr(cluster, fault)("leader")
    assert cluster.leader() != old
    assert connect(cluster.url_of("leader"), password="word").set("key", "new")
    with pytest.raises(redis.RedisError):
        connect(cluster.url_of(old), password="word", socket_timeout=1).get("key")
    getattr(cluster, repair)(old)
    assert connect(cluster.url_of(old), password="word").get("key") == b"new"


def test_without_a_majority_there_is_no_leader_to_wait_for(start):
    cluster = start(3)
    cluster.kill(1)
    cluster.cut_off(2)
    with pytest.raises(ClusterError, match="no majority"):
        cluster.leader()
    with pytest.raises(ClusterError, match="no node 4"):
        cluster.kill(4)


WRITES = {
    "command": lambda client: client.decr("balance"),
    "transaction": lambda client: client.pipeline().get("other").decr("balance").execute(),
    "pipeline": lambda client: client.pipeline(transaction=False).decr("balance").decr("balance").execute(),
    "script-that-is-not-loaded": lambda client: client.register_script(CHARGE)(keys=["balance"]),
}


@pytest.mark.parametrize("write", WRITES)
def test_only_the_reply_to_the_chosen_write_is_dropped(write, start):
    cluster = start(1)
    client = connect(cluster.url)
    cluster.drop_reply("balance")
    assert client.get("balance") is None and client.set("other", "x" * 300_000) and cluster.pending_drops() == 1
    with pytest.raises(redis.ConnectionError):
        WRITES[write](client)
    assert (client.incr("balance"), cluster.pending_drops()) == (0, 0)
