"""Helpers for the benchmark scripts. The scripts import the test harness (server/tests/end_to_end/harness) through this module."""

import argparse
import json
import os
import re
import subprocess
import sys
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests" / "end_to_end"))

from harness import processes
from harness.cgroups import CpuCgroup, DiskCgroup, MemoryCgroup
from harness.nodes import Cluster, Node, RedisServer
from harness.processes import answers, free_port, wait_until
from harness.resp import Client
from harness.shards import SLOTS, Shards, key_slot

__all__ = ["SLOTS", "Client", "Cluster", "CpuCgroup", "DiskCgroup", "MemoryCgroup", "Node", "RedisServer", "Shards"]
__all__ += ["answers", "free_port", "key_slot", "wait_until"]

# Comparisons pin the servers to one core and the load generator to another.
SERVER_CORE, LOAD_CORE = 0, 1
# With `prctl`, the server would find the kernel's vDSO, which Valgrind has unmapped.
WITHOUT_PRCTL = ["strace", "--output", os.devnull, "--follow-forks", "--seccomp-bpf", "--trace=prctl", "--inject=prctl:error=EINVAL"]
CALLGRIND = [*WITHOUT_PRCTL, "valgrind", "--tool=callgrind"]
GET, SET = "GET key:__rand__", "SET key:__rand__ __data__"


def argument_parser(description, *programs):
    """Returns a parser with one positional argument for the path of each named program."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in programs:
        parser.add_argument(name, type=os.path.abspath, help=f"path of the {name} binary")
    return parser


def add_count(parser, flag, default, description):
    """Adds an integer option whose help shows the default."""
    parser.add_argument(flag, type=int, default=default, metavar="N", help=f"{description} (default: {default})")


def pinned(argv, core):
    """Returns a command line that runs `argv` on one core, or on any core if `core` is None."""
    return list(map(str, argv if core is None else ["taskset", "-c", core, *argv]))


class Processes(processes.Processes):
    """Like the class of the harness, but can pin all processes to one core, and prints their logs after a failure."""

    def __init__(self, core=None):
        super().__init__()
        self._core = core

    def start(self, argv, **popen_arguments):
        return super().start(pinned(argv, self._core), **popen_arguments)

    def __exit__(self, error_type, *details):
        try:
            if error_type and issubclass(error_type, Exception):
                print(self.log_tails(), file=sys.stderr)
        finally:
            super().__exit__(error_type, *details)


class Repeater(threading.Thread):
    """A context manager that calls `step` in a loop on a background thread. If `step` raises, the `with` block raises on exit."""

    def __init__(self):
        super().__init__(daemon=True)
        self._is_stopping, self._error = False, None

    def step(self):
        raise NotImplementedError

    def run(self):
        try:
            while not self._is_stopping:
                self.step()
        except Exception as error:
            self._error = error

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self._is_stopping = True
        self.join()
        if self._error:
            raise self._error


def run_load(program, port, commands, *flags, core=None):
    """Runs the load generator and returns its JSON result. Raises if the server sends an error reply."""
    argv = pinned([program, "--port", port, *flags, "--", *commands.split()], core)
    return json.loads(subprocess.run(argv, check=True, stdout=subprocess.PIPE).stdout)


def open_loop(program, port, rate, seconds, keys, write_percent=50, core=None):
    """Runs a random mix of GET and SET at a fixed rate, with 50 connections and values of 100 bytes."""
    weights = f"{100 - write_percent},{write_percent}"
    flags = ["--rate", int(rate), "--seconds", seconds, "--keys", keys, "--connections", 50, "--bytes", 100, "--weights", weights]
    return run_load(program, port, f"{GET} | {SET}", *flags, core=core)


def format_latency(result):
    return "p50 {p50:.3f}, p99 {p99:.3f}, p99.9 {p999:.3f}, max {max:.3f} ms".format(**result)


def redis_benchmark(port, *flags, core=None):
    """Runs redis-benchmark for one command and returns the requests per second."""
    argv = pinned(["redis-benchmark", "-p", port, "-q", *flags], core)
    output = subprocess.run(argv, check=True, capture_output=True, text=True).stdout
    return float(re.findall(r"([\d.]+) requests per second", output)[-1])


def cpu_seconds(*servers):
    """Returns the total CPU time of the servers' processes, including threads that have exited. See clock_getcpuclockid(3)."""
    return sum(time.clock_gettime(~server.process.pid << 3 | 2) for server in servers)


def resident_bytes(pid):
    return int(re.search(r"VmRSS:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())[1]) * 1024
