#!/usr/bin/env python3
"""Runs the workloads from which a release build's profile is recorded (see .ci/profile). Measures nothing.

Every workload of compare.py runs on one node, and the common ones also run on the leader and a follower of three nodes. Each runs on one
connection, on many connections, and with pipelines."""

import common
import compare
from common import Cluster, Node, Processes

SHAPES = ((1, 1), (50, 1), (50, 16))


def run(options, node, names):
    for name in names:
        for shape in SHAPES:
            compare.workload(options, node, name, shape)()


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load")
    common.add_count(parser, "--units", 1000, "requests per workload; more with pipelines")
    common.add_count(parser, "--keys", 5000, "size of the key space")
    common.add_count(parser, "--bytes", 64, "value size")
    options = parser.parse_args()
    with Processes() as processes:
        single = Node(processes, options.steadfast, ["--appendfsync", "everysec"]).start().wait()
        run(options, single, compare.COMMANDS | compare.TYPE_COMMANDS)
        cluster = Cluster(processes, options.steadfast)
        for node in (cluster.leader(), cluster.followers()[0]):
            run(options, node, ("GET", "SET", "INCR", "queue", "lock"))
        # A process writes its profile only when it exits normally.
        for node in (single, *cluster.nodes):
            node.process.terminate()
            assert node.process.wait() == 0, node.log()


if __name__ == "__main__":
    main()
