#!/usr/bin/env python3
"""Runs the test suite of Redis 8.0.2 in its mode for external servers, with a new server for each unit.

The server is steadfast, or Redis 7.4's redis-server to show which tests fail only because the suite is from another release. The units
and the exclusions are fixed in this file. For steadfast, the script exits with 1 unless exactly the tests in
redis_suite_failures.toml fail. Needs tclsh, redis-cli and redis-benchmark."""

import os
import re
import shutil
import signal
import subprocess
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import common
from common import Node, Processes, RedisServer, free_port

SUITE_VERSION = "8.0.2"
# Tests that need DEBUG or Redis's replication stream, and assertions about encodings and digests.
EXCLUSIONS = ["--tags", "-needs:debug -needs:repl", "--ignore-encoding", "--ignore-digest"]
EXCLUDED_TESTS = [
    # They need a hidden setting with which Redis slows itself down for tests, or look at its thread that frees memory.
    "CLIENT KILL close the client connection during bgsave",
    "CONFIG GET hidden configs",
    "FUNCTION - async function flush rebuilds Lua VM without causing race condition between main and lazyfree thread",
    # It expects an error text of Redis 8.0, and fails on Redis 7.4.
    "XREAD and XREADGROUP against wrong parameter",
    # It needs PFDEBUG SIMD of Redis 8.0, and fails on Redis 7.4.
    "PFMERGE results with simd",
    # A patch of Debian adds it, and it crashes Redis 7.4.
    "Wrong arity EVAL in acl_check_cmd returns error not crash",
]
TYPE_UNITS = "string incr hash list list-2 list-3 set zset stream stream-cgroups"
OTHER_UNITS = """expire scan multi pubsub scripting functions bitops bitfield hyperloglog geo introspection introspection-2 tracking
keyspace dump sort other"""
UNITS = [f"type/{name}" for name in TYPE_UNITS.split()] + OTHER_UNITS.split()
TEST_TIMEOUT_SECONDS, UNIT_TIMEOUT_SECONDS = 120, 900
# Units mostly sleep, so this can exceed the number of cores.
PARALLEL_UNITS = 4


def known_failures():
    """Returns the entry of redis_suite_failures.toml for each (unit, test)."""
    entries = tomllib.loads(Path(__file__).with_name("redis_suite_failures.toml").read_text())["failure"]
    return {tuple(test.split(": ", 1)): entry for entry in entries for test in entry["tests"]}


def run_unit(options, unit, skipped):
    """Returns the suite's output without its final summary."""
    with Processes() as processes:
        if options.server.endswith("-server"):
            server = RedisServer(processes, binary=options.server)
        else:
            server = Node(processes, options.server, ["--appendfsync", "no", "--compression", "yes"])
        server.start().wait()
        # The suite writes into its own directory, so each unit gets a copy.
        root = processes.directory / "suite"
        shutil.copytree(f"{options.source}/tests", root / "tests")
        (root / "src").mkdir()
        for tool in ("redis-cli", "redis-benchmark"):
            (root / "src" / tool).symlink_to(shutil.which(tool))
        argv = ["tclsh", "tests/test_helper.tcl", "--host", "127.0.0.1", "--port", server.port, "--baseport", free_port() + 32,
                "--single", f"unit/{unit}", "--durable", "--timeout", TEST_TIMEOUT_SECONDS, *EXCLUSIONS]
        argv += [argument for name in EXCLUDED_TESTS + skipped for argument in ("--skiptest", name)]
        suite = processes.start(argv, cwd=root, env={**os.environ, "TERM": "dumb"}, start_new_session=True)
        try:
            suite.wait(UNIT_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            os.killpg(suite.pid, signal.SIGKILL)
            return suite.log.read_text(errors="replace") + "\n[TIMEOUT]: the unit\ndid not finish"
        return suite.log.read_text(errors="replace").split("The End")[0]


def check_unit(options, unit, known):
    """Runs a unit. Returns the number of passed tests, the names of the failed ones, and a line for each unexpected result."""
    expected = {name: entry for (own_unit, name), entry in known.items() if own_unit == unit}
    skipped = [name for name, entry in expected.items() if entry.get("skip")]
    output = run_unit(options, unit, skipped)
    failures = re.findall(r"^\[(?:err|exception|TIMEOUT)\]: (.*?)(?: in tests/\S+)?\n(.*)", output, re.MULTILINE)
    failed = [name for name, _ in failures]
    failed += [name for name in re.findall(r"^\[skip\]: (.*)", output, re.MULTILINE) if name in skipped]
    surprises = [f"{name}: {message[:200]}" for name, message in failures if name not in expected]
    surprises += [f"{name}: is listed as failing, but did not fail" for name in expected if name not in failed]
    if "[1/1 done]" not in output:
        surprises.append("the unit was aborted")
    return len(re.findall(r"^\[ok\]", output, re.MULTILINE)), failed, surprises


def main():
    parser = common.argument_parser(__doc__, "server")
    parser.add_argument("source", type=Path, help=f"the source tree of Redis {SUITE_VERSION} (Debian 13: apt-get source redis)")
    parser.add_argument("units", nargs="*", default=UNITS, metavar="unit", help="for example type/hash or expire (default: all supported)")
    options = parser.parse_args()
    if f'"{SUITE_VERSION}"' not in (options.source / "src" / "version.h").read_text():
        parser.error(f"{options.source} is not Redis {SUITE_VERSION}")
    known = {} if options.server.endswith("-server") else known_failures()
    total_passed = total_failed = total_surprises = 0
    with ThreadPoolExecutor(PARALLEL_UNITS) as pool:
        results = pool.map(lambda unit: check_unit(options, unit, known), options.units)
        for unit, (passed, failed, surprises) in zip(options.units, results):
            print(f"{unit}: {passed} passed, {len(failed)} failed", *surprises, sep="\n    ", flush=True)
            total_passed += passed
            total_failed += len(failed)
            total_surprises += len(surprises)
    print(f"{total_passed} passed, {total_failed} failed, {total_surprises} unexpected")
    sys.exit(1 if total_surprises else 0)


if __name__ == "__main__":
    main()
