#!/usr/bin/env python3
"""Redis's own test suite, in its mode for external servers: each unit against a new node.

    redis_suite.py SERVER SOURCE [UNIT ..]

SOURCE is the unpacked source of a Redis (Debian: `apt-get source redis`), of which only `tests` is used; needs tclsh, redis-cli and
redis-benchmark. SERVER is steadfast, or a redis-server that shows what a suite of another release fails anyway. Left out is what needs DEBUG,
a replication stream or a certain encoding. Prints how many tests of each unit pass, and those that fail; asserts nothing about them."""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor

from processes import free_port, running

SERVER, SOURCE = os.path.abspath(sys.argv[1]), os.path.abspath(sys.argv[2])
TYPES = "string incr hash list list-2 list-3 set zset stream stream-cgroups"
OTHERS = "expire scan multi pubsub scripting functions bitops bitfield hyperloglog geo introspection introspection-2 tracking keyspace dump sort other"
UNITS = sys.argv[3:] or [f"type/{name}" for name in TYPES.split()] + OTHERS.split()
# Seconds in which a test has to end, and a unit.
TEST_MAX, UNIT_MAX = 120, 900
# Most of the time a unit waits.
AT_ONCE = 4


def server(port, directory):
    os.makedirs(directory)
    words = [SERVER, "--save", ""] if SERVER.endswith("-server") else [SERVER, "server", "--appendfsync", "no"]
    return [*words, "--port", str(port), "--dir", directory]


def run(unit):
    """What the suite says while it runs. It writes beside its files, so it gets a copy of them."""
    with tempfile.TemporaryDirectory(prefix="steadfast-suite-") as top, running(server) as (port,):
        shutil.copytree(f"{SOURCE}/tests", f"{top}/tests")
        os.mkdir(f"{top}/src")
        for tool in ("redis-cli", "redis-benchmark"):
            os.symlink(shutil.which(tool), f"{top}/src/{tool}")
        words = ["tclsh", "tests/test_helper.tcl", "--host", "127.0.0.1", "--port", port, "--baseport", free_port() + 32, "--single", f"unit/{unit}",
                 "--durable", "--ignore-encoding", "--ignore-digest", "--timeout", TEST_MAX, "--tags", "-needs:debug -needs:repl"]
        with subprocess.Popen(list(map(str, words)), cwd=top, env={**os.environ, "TERM": "dumb"}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              text=True, errors="replace", start_new_session=True) as suite:
            try:
                return suite.communicate(timeout=UNIT_MAX)[0].split("The End")[0]
            except subprocess.TimeoutExpired:
                os.killpg(suite.pid, signal.SIGKILL)
                return suite.communicate()[0] + "\n[TIMEOUT]: the unit\nhas not ended"


def main():
    all_passed = all_failed = 0
    with ThreadPoolExecutor(AT_ONCE) as pool:
        for unit, said in zip(UNITS, pool.map(run, UNITS)):
            passed = len(re.findall(r"^\[ok\]", said, re.MULTILINE))
            failures = re.findall(r"^\[(?:err|exception|TIMEOUT)\]: (.*?)(?: in tests/\S+)?\n(.*)", said, re.MULTILINE)
            cut_short = "" if "[1/1 done]" in said else ", and it was cut short"
            print(f"{unit}: {passed} pass, {len(failures)} fail{cut_short}", flush=True)
            for name, why in failures:
                print(f"    {name[:120]}: {why[:200]}", flush=True)
            all_passed, all_failed = all_passed + passed, all_failed + len(failures)
    print(f"{all_passed} pass, {all_failed} fail")


main()
