"""Watches the containers of the image `steadfast`: their memory, their volumes and their exits."""

import contextlib
import json
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.cgroups import anonymous_bytes
from harness.docker import shell

SAMPLE_SECONDS = 0.1
# The label of a container that serves a check, and is not part of the deployment.
UNMONITORED = "unmonitored"


def disk_usage(directory):
    blocks = {}  # by inode, so that hard links count once
    with contextlib.suppress(FileNotFoundError):
        for path in directory.rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                status = path.stat()
                blocks[status.st_ino] = status.st_blocks
    return 512 * sum(blocks.values())


class Monitor:
    """A context manager that samples the containers until it exits."""

    def __init__(self, processes):
        filters = [f"--filter={condition}" for condition in ("image=steadfast", "event=start", "event=kill", "event=die", "event=oom")]
        self._stream = processes.start(["docker", "events", "--format", "{{json .}}", *filters])
        self._initial = shell("docker ps --quiet --no-trunc --filter ancestor=steadfast").split()
        self._volumes = Path(shell("docker info --format '{{.DockerRootDir}}' 2>/dev/null"), "volumes")
        self._memory_bytes = self.disk_usage = 0
        self._stop, self._sampling = threading.Event(), None

    def __enter__(self):
        self._sampling = ThreadPoolExecutor().submit(self._sample)
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._stream.terminate()
        self._sampling.result()  # after an error, the peaks would be too low

    def _events(self):
        events = map(json.loads, self._stream.log.read_text().split("\n")[:-1])
        return [event for event in events if UNMONITORED not in event["Actor"]["Attributes"]]

    def _sample(self):
        while not self._stop.wait(SAMPLE_SECONDS):
            for container in {*self._initial, *(event["id"] for event in self._events())}:
                with contextlib.suppress(OSError):  # a stopped container has no control group
                    self._memory_bytes = max(self._memory_bytes, anonymous_bytes(f"docker/{container}"))
            self.disk_usage = max([self.disk_usage, *map(disk_usage, self._volumes.iterdir())])

    def peaks(self):
        """Returns the most memory that one container has used, without its file cache, and the largest size of one volume, in bytes."""
        assert self._memory_bytes and self.disk_usage, "no container was measured"
        return self._memory_bytes, self.disk_usage

    def _exits(self):
        """Yields the service, the exit code and the signals from Docker for each exit of a node."""
        signals = {}
        for event in self._events():
            attributes = event["Actor"]["Attributes"]
            if event["Action"] == "kill":
                signals.setdefault(event["id"], []).append(int(attributes["signal"]))
            elif event["Action"] == "die" and attributes.get("com.docker.compose.oneoff") == "False":
                yield attributes["com.docker.compose.service"], int(attributes["exitCode"]), signals.pop(event["id"], [])

    def slow_stops(self):
        """Returns how often Docker has killed a node because it did not stop within the timeout."""
        return sum(signals == [signal.SIGTERM, signal.SIGKILL] for _, _, signals in self._exits())

    def check(self, services):
        """Fails if the kernel has killed a process for lack of memory, or if one of these services has exited by itself."""
        killed = [event["Actor"]["Attributes"]["name"] for event in self._events() if event["Action"] == "oom"]
        assert not killed, f"out of memory: {killed}"
        exits = [f"{service} with code {code}" for service, code, signals in self._exits() if service in services and not signals]
        assert not exits, f"nodes have exited: {exits}"
