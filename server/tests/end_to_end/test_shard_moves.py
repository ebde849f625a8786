"""Unchanged cluster clients keep working while a cluster becomes a shard, grows to three shards and shrinks to two."""

import itertools
import re
import subprocess
import time

import pytest

from harness.clients import background
from harness.cluster_clients import CLIENTS, Applications, write_documents
from harness.moves import STEPS, Move, Progress, stopped
from harness.plain_client import connect
from harness.processes import wait_until
from harness.shards import Shards, key_slot

# Frequent snapshots keep the restarts short, and some of them contain a batch.
FLAGS = ["--snapshot-log-bytes", "1mb"]
TAGS = ["left", "right"]
OLD_KEYS = {f"old:{number}": str(number) for number in range(2000)}
ATTEMPTS_MAX = 5
REDIS_PY_CLIENTS = {"redis-py-5", "redis-py-8", "steadfast"}


class Scenario:
    """A cluster with data that has become the only shard, while the applications were running."""

    def __init__(self, processes, binary, clients):
        def fill(node):
            with connect(node.port) as client:
                client.mset(OLD_KEYS)
                write_documents(client)

        self.shards = Shards.from_cluster(processes, binary, fill, FLAGS)
        self.applications = Applications(processes, self.shards.ports, TAGS, clients=clients)
        self.applications.wait_for_progress()
        self.shards.create()
        self._faults, self._fault_start = [], None

    def move_to(self, target, tag=TAGS[0]):
        return Move(key_slot(tag), self.shards.owner(tag), target)

    def settle(self):
        """Starts the nodes that were killed, and waits until all nodes and clients work."""
        for shard in self.shards:
            shard.start()
        self.shards.wait()
        self.applications.wait_for_progress()
        if self._fault_start:
            self._faults.append((self._fault_start, time.monotonic()))
            self._fault_start = None

    def kill_at(self, step, sides, pair):
        """Moves the slot of a tag to another one of two shards, and kills the leaders of `sides` right after a step."""
        for _ in range(ATTEMPTS_MAX):
            move = self.move_to(next(shard for shard in pair if shard is not self.shards.owner(TAGS[0])))
            listed_leaders = {shard.leader() for shard in self.shards if len(shard.slots) > 1}
            self._fault_start = time.monotonic()
            with move.held_at(step) as is_held:
                for side in sides if is_held else ():
                    move.leaders[side].kill()
            move.wait()
            # CLUSTER SLOTS has omitted the stopped followers, and redis-py forgets all nodes that it does not list.
            has_listed_node = listed_leaders - {move.leaders[side] for side in sides}
            self.applications.wait_for_progress(without=() if has_listed_node else REDIS_PY_CLIENTS)  # the killed nodes are still down
            self.settle()
            if is_held:
                return
        pytest.fail(f"no move was held at the step {step!r}")

    def kill_during(self, tool, *arguments):
        """Runs a tool that moves slots, and kills the leaders of all shards while a batch is on its way."""
        leaders = [shard.leader() for shard in self.shards]
        running = background(tool, *arguments)
        wait_until("a batch is on its way", lambda: running.done() or any(Progress(node).outgoing for node in leaders), interval=0.002)
        assert not running.done(), running.result()
        self._fault_start = time.monotonic()
        for node in leaders:
            node.kill()
        running.result()

    def verify(self):
        self.applications.verify(self.shards, self._faults)
        assert not self.applications.errors({"steadfast"})
        for shard in self.shards:
            keys = [key for key in OLD_KEYS if key_slot(key) in shard.slots]
            with connect(shard.leader().port) as client:
                pipeline = client.pipeline(transaction=False)
                for key in keys:
                    pipeline.get(key)
                assert keys and pipeline.execute() == [OLD_KEYS[key] for key in keys]
                assert sorted(client.keys("old:*")) == sorted(keys), "a shard has kept keys that have moved"
            argv = ["redis-cli", "--cluster", "check", f"127.0.0.1:{shard.leader().port}"]
            check = subprocess.run(argv, capture_output=True, text=True, timeout=60, check=False)
            assert check.returncode == 0 and "All 16384 slots covered" in check.stdout, check.stdout + check.stderr
            assert check.stdout.count("2 additional replica(s)") == len(self.shards) and "WARNING" not in check.stdout, check.stdout


@pytest.fixture
def scenario(processes, binary, require, request):
    require("redis-cli")
    return Scenario(processes, binary, CLIENTS | {"redis-rs"} if request.node.get_closest_marker("full") else CLIENTS)


def test_clients_get_no_error_while_slots_move_and_lose_nothing_when_leaders_are_killed(scenario):
    shards, applications = scenario.shards, scenario.applications
    second = shards.add()
    # The first batch is frozen until its deadline, so every client has requests that wait for it.
    move = scenario.move_to(second)
    with stopped(second.nodes):
        move.start()
        wait_until("the batch is aborted", lambda: Progress(move.leaders["source"]).phase == "aborted")
    move.wait()
    scenario.settle()
    third = shards.add()
    shards.rebalance()
    if shards.owner(TAGS[1]) is not second:
        shards.move(key_slot(TAGS[1]), second)
    scenario.settle()
    assert not applications.errors()
    shards.remove(second)
    applications.wait_for_progress()
    # node-redis sends a search to any master that it has known, and does not retry after CLUSTERDOWN.
    # It also drops the requests in flight to a node without slots (known problem `node-redis-removed-shard`).
    accepted = "node-redis, (search: Error: CLUSTERDOWN this shard has been removed|[^:]+: Error: Disconnects client)"
    assert not [error for error in applications.errors() if not re.match(accepted, error)]

    second.kill()
    scenario.kill_at("committed", ["source", "target"], [shards[0], third])
    scenario.verify()


@pytest.mark.full
@pytest.mark.timeout(2400)
def test_clients_lose_nothing_when_leaders_are_killed_at_each_step_of_a_move(scenario):
    shards = scenario.shards
    for sides in (["source"], ["target"]):
        added = shards.add()
        for step in STEPS:
            scenario.kill_at(step, sides, [added, shards[0]])
        scenario.kill_during(shards.run_tool, "rebalance")
        scenario.settle()
    for step, pair in zip(STEPS, itertools.cycle([shards[1:], shards[:2]])):
        scenario.kill_at(step, ["source", "target"], pair)
    removed = shards[1]
    scenario.kill_during(shards.run_tool, "remove", removed.name)
    shards.forget(removed)
    removed.kill()
    scenario.settle()
    scenario.verify()
