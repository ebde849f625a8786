#!/usr/bin/env python3
"""Runs Redis's own test suite in its mode for external servers, with a new server for each unit.

The server is steadfast, or a redis-server to show which tests fail only because the suite is from another release. Tests that need
DEBUG, a replication stream or a specific encoding are skipped. Prints the number of passed tests per unit and lists the failed tests.
Asserts nothing about the results. Needs tclsh, redis-cli and redis-benchmark."""

import os
import re
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import common
from common import Node, Processes, RedisServer, free_port

TYPE_UNITS = "string incr hash list list-2 list-3 set zset stream stream-cgroups"
OTHER_UNITS = """expire scan multi pubsub scripting functions bitops bitfield hyperloglog geo introspection introspection-2 tracking
keyspace dump sort other"""
UNITS = [f"type/{name}" for name in TYPE_UNITS.split()] + OTHER_UNITS.split()
TEST_TIMEOUT_SECONDS, UNIT_TIMEOUT_SECONDS = 120, 900
# Units mostly sleep, so this can exceed the number of cores.
PARALLEL_UNITS = 4


def run_unit(options, unit):
    """Returns the suite's output without its final summary."""
    with Processes() as processes:
        if options.server.endswith("-server"):
            server = RedisServer(processes, binary=options.server)
        else:
            server = Node(processes, options.server, ["--appendfsync", "no"])
        server.start().wait()
        # The suite writes into its own directory, so each unit gets a copy.
        root = processes.directory / "suite"
        shutil.copytree(f"{options.source}/tests", root / "tests")
        (root / "src").mkdir()
        for tool in ("redis-cli", "redis-benchmark"):
            (root / "src" / tool).symlink_to(shutil.which(tool))
        argv = ["tclsh", "tests/test_helper.tcl", "--host", "127.0.0.1", "--port", server.port, "--baseport", free_port() + 32,
                "--single", f"unit/{unit}", "--durable", "--ignore-encoding", "--ignore-digest", "--timeout", TEST_TIMEOUT_SECONDS,
                "--tags", "-needs:debug -needs:repl"]
        suite = processes.start(argv, cwd=root, env={**os.environ, "TERM": "dumb"}, start_new_session=True)
        try:
            suite.wait(UNIT_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            os.killpg(suite.pid, signal.SIGKILL)
            return suite.log.read_text(errors="replace") + "\n[TIMEOUT]: the unit\ndid not finish"
        return suite.log.read_text(errors="replace").split("The End")[0]


def main():
    parser = common.argument_parser(__doc__, "server")
    parser.add_argument("source", help="an unpacked Redis source tree (Debian: apt-get source redis); only tests/ is used")
    parser.add_argument("units", nargs="*", default=UNITS, metavar="unit", help="for example type/hash or expire (default: all supported)")
    options = parser.parse_args()
    total_passed = total_failed = 0
    with ThreadPoolExecutor(PARALLEL_UNITS) as pool:
        for unit, output in zip(options.units, pool.map(lambda unit: run_unit(options, unit), options.units)):
            passed = len(re.findall(r"^\[ok\]", output, re.MULTILINE))
            failures = re.findall(r"^\[(?:err|exception|TIMEOUT)\]: (.*?)(?: in tests/\S+)?\n(.*)", output, re.MULTILINE)
            aborted = "" if "[1/1 done]" in output else ", aborted"
            print(f"{unit}: {passed} passed, {len(failures)} failed{aborted}", flush=True)
            for name, reason in failures:
                print(f"    {name[:120]}: {reason[:200]}", flush=True)
            total_passed, total_failed = total_passed + passed, total_failed + len(failures)
    print(f"{total_passed} passed, {total_failed} failed")


if __name__ == "__main__":
    main()
