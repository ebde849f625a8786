#!/usr/bin/env python3
"""Measures `steadfast restore` into an empty node, compared with the time that Redis needs to load the same file at startup."""

import re
import statistics
import subprocess
import time

import common
from common import LOAD_CORE, SERVER_CORE, Client, Node, Processes, RedisServer, cpu_seconds, pinned

# Random bytes, because Redis would compress the padding of DEBUG POPULATE.
FILL = """
for i = 1, tonumber(ARGV[1]) do
  local value = redis.sha1hex(i) .. redis.sha1hex(-i) .. redis.sha1hex(i .. 'x'):sub(1, 20)
  if i % 2 == 0 then redis.call('SET', 'key:' .. i, value) else redis.call('SET', 'key:' .. i, value, 'EX', 86400) end
end
"""


def load_seconds(redis):
    """Starts and stops Redis, and returns the time for loading its file, as Redis has logged it."""
    redis.start().wait().kill()
    return float(re.search(r"DB loaded from disk: ([\d.]+) seconds", redis.log())[1])


def restore_seconds(options, file):
    """Returns the time until the tool exits, and the node's CPU time."""
    with Processes(SERVER_CORE) as processes:
        node = Node(processes, options.steadfast).start().wait()
        started = time.monotonic()
        subprocess.run(pinned([options.steadfast, "restore", file, "-p", node.port], LOAD_CORE), check=True, capture_output=True)
        result = time.monotonic() - started, cpu_seconds(node)
        assert Client(node.port).call("DBSIZE") == f":{options.keys}"
        return result


def main():
    parser = common.argument_parser(__doc__, "steadfast", "redis")
    common.add_count(parser, "--keys", 1_000_000, "number of keys; each has 100 bytes, and half have a TTL")
    common.add_count(parser, "--rounds", 5, "number of measurements")
    options = parser.parse_args()
    with Processes(SERVER_CORE) as processes:
        redis = RedisServer(processes, binary=options.redis).start().wait()
        Client(redis.port).call("EVAL", FILL, "0", str(options.keys))
        Client(redis.port).call("SAVE")
        redis.kill()
        ratios = []
        for _ in range(options.rounds):
            loaded, (restored, node_cpu) = load_seconds(redis), restore_seconds(options, redis.directory / "dump.rdb")
            ratios.append(restored / loaded)
            print(f"Redis {loaded:.2f} s, Steadfast {restored:.2f} s (CPU time of the node: {node_cpu:.2f} s)")
        print(f"median ratio: {statistics.median(ratios):.2f}")


if __name__ == "__main__":
    main()
