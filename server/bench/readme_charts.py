#!/usr/bin/env python3
"""Measures and draws the two charts of the README, and writes them to docs/images.

failover.svg shows the write rate of two clients of a three-node cluster while the leader is killed, for the round with the median
pause. performance.svg compares the throughput of one node with a redis-server or valkey-server (the peer), in the same way as compare.py."""

import contextlib
import itertools
import statistics
import subprocess
import time
from pathlib import Path

import common
import compare
import matplotlib.pyplot as plt
from common import Cluster, Processes
from failover import Writer

IMAGES = Path(__file__).resolve().parents[2] / "docs" / "images"
BLUE, GREY, RED = "#2563a8", "#59636e", "#c0392b"
SECONDS_BEFORE_KILL, SECONDS_AFTER_KILL, BUCKET_SECONDS = 2, 3, 0.05
# Label, appendfsync policy of both servers, workload of compare.py, connections, pipeline length.
WORKLOADS = [
    ("GET, 50 clients", "always", "GET", 50, 1),
    ("GET, 50 clients, pipelines of 16", "always", "GET", 50, 16),
    ("GET, 1 client", "always", "GET", 1, 1),
    ("SET, 50 clients", "always", "SET", 50, 1),
    ("SET, 50 clients, pipelines of 16", "always", "SET", 50, 16),
    ("SET, 1 client", "always", "SET", 1, 1),
    ("SET, 50 clients, sync every second", "everysec", "SET", 50, 1),
]
plt.rcParams.update({"axes.spines.top": False, "axes.spines.right": False, "svg.hashsalt": "steadfast"})


def measure_failover(options):
    """Returns the time of each acknowledged write, in seconds after the kill of the leader."""
    with Processes() as processes:
        cluster = Cluster(processes, options.steadfast)
        leader = cluster.leader()
        with contextlib.ExitStack() as stack:
            writers = [stack.enter_context(Writer(node.port, f"counter:{node.port}")) for node in cluster.followers()]
            time.sleep(SECONDS_BEFORE_KILL + 1)  # the first second is a warm-up
            leader.kill()
            killed = time.monotonic()
            time.sleep(SECONDS_AFTER_KILL)
        for writer in writers:
            assert not writer.failed, f"a client got an error: {writer.failed[0]}"
            assert writer.client.call("GET", writer.key) == str(len(writer.acknowledged)), "a write was lost or applied twice"
    return sorted(write.completed - killed for writer in writers for write in writer.acknowledged)


def longest_pause(times):
    return max(later - earlier for earlier, later in itertools.pairwise(times))


def draw_failover(rounds):
    """Draws the round with the median pause."""
    rounds = sorted(rounds, key=longest_pause)
    times = rounds[len(rounds) // 2]
    shortest, median, longest = map(longest_pause, (rounds[0], times, rounds[-1]))
    figure, axes = plt.subplots(figsize=(8, 2.8))
    buckets = round((SECONDS_BEFORE_KILL + SECONDS_AFTER_KILL) / BUCKET_SECONDS)
    weights = [1 / BUCKET_SECONDS] * len(times)
    axes.hist(times, buckets, range=(-SECONDS_BEFORE_KILL, SECONDS_AFTER_KILL), weights=weights, histtype="stepfilled", color=BLUE)
    axes.axvline(0, color=RED)
    axes.margins(x=0, y=0.2)
    axes.annotate("kill -9 of the leader", (0, 0.92), xycoords=("data", "axes fraction"), xytext=(5, 0), textcoords="offset points",
                  color=RED)
    axes.set_title(f"Failover: a pause of {median:.1f} s, no errors, none of {len(times):,} writes lost or repeated", loc="left")
    axes.set(xlabel=f"Seconds (the median of {len(rounds)} failovers, with pauses from {shortest:.2f} to {longest:.2f} s)")
    axes.set(ylabel="Writes per second")
    save(figure, "failover.svg")


def measure_throughput(options, fsync, name, connections, pipeline):
    """Returns the ratio of Steadfast's requests per second to the peer's, for each round."""
    with Processes(common.SERVER_CORE) as processes:
        servers = compare.start_pair(options, processes, fsync)
        options.units = options.requests // (10 if connections == 1 else 1)
        shape = (connections, pipeline)
        results = compare.alternate(options.rounds, servers, lambda server: compare.workload(options, server, name, shape)())
    return [steadfast["rate"] / peer["rate"] for steadfast, peer in results]


def draw_ratios(axes, ratios):
    """Draws one bar per label: the median of its ratios, with the confidence interval."""
    medians = [statistics.median(rounds) for rounds in ratios.values()]
    intervals = [compare.confidence_interval(rounds) for rounds in ratios.values()]
    errors = list(zip(*((median - low, high - median) for median, (low, high) in zip(medians, intervals))))
    bars = axes.barh(list(ratios), medians, xerr=errors, color=BLUE, error_kw={"ecolor": "#9aa4af"})
    axes.bar_label(bars, [f"{median:.2f}" for median in medians], label_type="center", color="white")
    axes.axvline(1, color=GREY, linestyle="--")
    axes.invert_yaxis()


def draw_throughput(ratios, peer_name):
    figure, axes = plt.subplots(figsize=(8, 3.4))
    draw_ratios(axes, ratios)
    figure.suptitle(f"Throughput of one node relative to {peer_name} (higher is better)")
    axes.set_xlabel("Median ratio with its 95% confidence interval")
    save(figure, "performance.svg")


def draw_one_at_a_time(cpu_ratios, rate_ratios):
    """Draws the results of one_at_a_time.py."""
    figure, (cpu, rate) = plt.subplots(2, figsize=(8, 4), height_ratios=(len(cpu_ratios), len(rate_ratios)))
    draw_ratios(cpu, cpu_ratios)
    draw_ratios(rate, rate_ratios)
    cpu.set_title("Ratio of CPU time per request (lower is better)", loc="left")
    rate.set_title("Ratio of requests per second (higher is better)", loc="left")
    save(figure, "one-at-a-time.svg")


def server_name(program):
    """Returns a name such as "Valkey 9.1.0"."""
    name, _, version, *_ = subprocess.run([program, "--version"], check=True, capture_output=True, text=True).stdout.split()
    return f"{name} {version.removeprefix('v=')}"


def save(figure, name):
    figure.tight_layout()
    IMAGES.mkdir(exist_ok=True)
    figure.savefig(IMAGES / name, metadata={"Date": None})


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load", "peer")
    common.add_count(parser, "--rounds", 9, "failovers, and rounds per workload")
    common.add_count(parser, "--requests", 60_000, "requests per round; four times as many with pipelines, a tenth with one client")
    common.add_count(parser, "--keys", 100_000, "number of keys")
    common.add_count(parser, "--bytes", 64, "length of a value")
    options = parser.parse_args()
    draw_failover([measure_failover(options) for _ in range(options.rounds)])
    ratios = {label: measure_throughput(options, *workload) for label, *workload in WORKLOADS}
    for label, rounds in ratios.items():
        print("{}: {:.2f} ({:.2f} to {:.2f})".format(label, statistics.median(rounds), *compare.confidence_interval(rounds)))
    draw_throughput(ratios, server_name(options.peer))


if __name__ == "__main__":
    main()
