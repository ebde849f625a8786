#!/usr/bin/env python3
"""Measures the CPU usage of idle nodes: a single node, and each node of a cluster of three. Run it on an otherwise idle machine."""

import time

import common
from common import Cluster, Node, Processes, cpu_seconds


def main():
    parser = common.argument_parser(__doc__, "steadfast")
    common.add_count(parser, "--seconds", 60, "duration of the measurement")
    options = parser.parse_args()
    with Processes() as processes:
        nodes = {"single node": Node(processes, options.steadfast).start().wait()}
        nodes["single node with an HTTP port"] = Node(processes, options.steadfast, ["--metrics-port", common.free_port()]).start().wait()
        cluster = Cluster(processes, options.steadfast)
        cluster.leader()
        nodes |= {f"node {node_id} of 3": node for node_id, node in enumerate(cluster.nodes, start=1)}
        time.sleep(5)  # let the nodes finish their startup work
        before = {name: cpu_seconds(node) for name, node in nodes.items()}
        time.sleep(options.seconds)
        for name, node in nodes.items():
            print(f"{name}: {(cpu_seconds(node) - before[name]) / options.seconds:.2%} of a core")


if __name__ == "__main__":
    main()
