"""Runs the applications in apps/shards.py, apps/shards.js and server/cli/examples/cluster_client.rs, and checks what they have recorded."""

import collections
import contextlib
import itertools
import json
import os
import subprocess
from pathlib import Path

from .job_workers import SUITE
from .pages import ROOT
from .plain_client import connect
from .processes import wait_until

TOOLS = Path(os.environ.get("STEADFAST_TOOLS", ROOT / "target/tools")).resolve()
CLIENTS = frozenset({"redis-py-5", "redis-py-8", "ioredis", "node-redis", "steadfast", "bullmq"})
ACTIVITIES = ("write", "batch", "pop", "subscribe", "search")
# The clients that have a single activity. redis-rs is not in CLIENTS, because it must be compiled.
OWN_ACTIVITIES = {"bullmq": ["job"], "redis-rs": ["write"]}
DOCUMENTS = 300


def write_documents(client):
    """Creates the index and the documents that the activity "search" needs. `client` must reach all slots."""
    client.execute_command("FT.CREATE", "documents", "PREFIX", 1, "document:", "SCHEMA", "number", "NUMERIC")
    pipeline = client.pipeline(transaction=False)
    for number in range(DOCUMENTS):
        pipeline.hset(f"document:{number}", "number", number)
    pipeline.execute()


class Applications:
    """One process for each of `clients`. Each repeats all `activities` with each of the hash tags `tags`."""

    _numbers = itertools.count()

    def __init__(self, processes, ports, tags, activities=ACTIVITIES, clients=CLIENTS):
        self._tags, self._activities, self._events = tags, activities, []
        self._journal, self._read_bytes = processes.directory / f"journal-{next(self._numbers)}", 0
        self._journal.touch()
        variables = {
            "JOURNAL": str(self._journal),
            "DOCUMENTS": str(DOCUMENTS),
            "PYTHONPATH": f"{SUITE}:{ROOT / 'server/python-client'}",
            "NODE_PATH": str(TOOLS / "node-packages/node_modules"),
        }
        arguments = [",".join(map(str, values)) for values in (ports, tags, activities)]
        self._running = {name: processes.start([*self._program(name), name, *arguments], env=os.environ | variables) for name in clients}

    @staticmethod
    def _program(name):
        if environment := {"redis-py-5": "base", "redis-py-8": "latest", "steadfast": "latest"}.get(name):
            return [TOOLS / f"python-{environment}/bin/python", "-m", "apps.shards"]
        if name == "redis-rs":
            argv = ["cargo", "build", "--locked", "--workspace", "--example", "cluster_client", "--message-format", "json"]
            lines = subprocess.run(argv, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()
            return [next(filter(None, (json.loads(line).get("executable") for line in lines)))]
        assert (TOOLS / "node-packages/node_modules/bullmq").is_dir(), "this test needs Node.js: run `.ci/install node`"
        return [TOOLS / "node/bin/node", SUITE / "apps/shards.js"]

    def events(self):
        """Returns all lines of the journal. An event with the field `error` is an error that has reached an application."""
        with self._journal.open("rb") as journal:
            journal.seek(self._read_bytes)
            for line in journal.read().split(b"\n")[:-1]:
                self._read_bytes += len(line) + 1
                self._events.append(json.loads(line))
        return list(self._events)

    def stop(self):
        for process in self._running.values():
            process.kill()
            process.wait()

    def errors(self, clients=CLIENTS):
        """Counts the errors of these clients."""
        errors = (event for event in self.events() if "error" in event and event["client"] in clients)
        return collections.Counter("{client}, {activity}: {error}".format(**event) for event in errors)

    def longest_pause(self, since):
        """Returns the most seconds that a request has taken with its retries, since a time of `time.monotonic`. Pops do not count."""
        return max(event["seconds"] for event in self.events() if "seconds" in event and event["end"] > since)

    def wait_for_progress(self, tags=None, without=()):
        """Waits until every activity has succeeded twice more with each of `tags`. It has begun the second time after this call.

        Does not wait for the clients in `without`."""
        seen = len(self.events())
        names = self._running.keys() - without
        activities = [(name, activity) for name in names for activity in OWN_ACTIVITIES.get(name, self._activities)]

        def stalled():
            assert not [name for name, process in self._running.items() if process.poll() is not None], "a client has exited"
            done = collections.Counter((it["client"], it["activity"], it["tag"]) for it in self.events()[seen:] if "error" not in it)
            return [(*activity, tag) for activity in activities for tag in tags or self._tags if done[*activity, tag] < 2]

        with contextlib.suppress(TimeoutError):
            wait_until("all clients work", lambda: not stalled(), interval=0.1)
        assert not stalled(), f"the errors were {self.errors()}"

    def verify(self, shards, faults=()):
        """Checks everything that the clients have recorded so far. `faults` has the start and the end of each fault."""

        def may_be_reordered(event):
            """After TRYAGAIN or a broken connection, ioredis retries the commands of a pipeline separately."""
            return (event["client"], event["activity"]) == ("ioredis", "batch") and any(start < event["end"] < end for start, end in faults)

        def all_have_held_a_lock():
            return {event["client"] for event in self.events() if event.get("token")} == set(self._running) - {"bullmq"}

        wait_until("every client has held a lock", all_have_held_a_lock, interval=0.1)
        events = self.events()
        assert not [event for event in events if event.get("is_wrong") and not may_be_reordered(event)], "a client got a wrong reply"
        for tag in self._tags:
            with connect(shards.owner(tag).leader().port) as client:
                _verify_tag(client, tag, [event for event in events if "error" not in event and event["tag"] == tag])
        keys = [key for event in events for key in event.get("keys", ())]
        for shard in shards if keys else ():
            with connect(shard.leader().port) as client:
                pipeline = client.pipeline(transaction=False)
                for key in keys:
                    if shards.owner(key) is shard:
                        pipeline.exists(key)
                assert all(pipeline.execute()), "acknowledged writes of a pipeline were lost"


def _verify_tag(client, tag, events):
    holds = sorted((event for event in events if event.get("token")), key=lambda event: event["held"])
    for earlier, later in itertools.pairwise(holds):
        assert earlier["held"][1] < later["held"][0], "a lock had two holders"
        assert earlier["token"] < later["token"], "a fencing token did not rise"
    members = {member for event in events for member in event.get("members", ())}
    assert not members - client.smembers(f"{{{tag}}}:writes"), "acknowledged writes were lost"
    counts = [event["count"] for event in events if "count" in event]
    assert counts == list(range(1, len(counts) + 1)), "a ONCE request was lost or applied twice"
    jobs = [event["job"] for event in events if "job" in event]
    assert len(set(jobs)) == len(jobs), "BullMQ has used a job ID twice"
    wait_until("every job has completed", lambda: set(jobs) <= set(client.zrange(f"bull:{{{tag}}}:completed", 0, -1)), interval=0.1)
