#!/usr/bin/env python3
"""Draws docs/images/soak.svg from the samples that `.ci/full soak` has left in target/soak.jsonl. Measures nothing."""

import collections
import json
import math
import statistics

import matplotlib.pyplot as plt
from charts import BLUE, GREY, RED, save
from results import ROOT

MB = 1 << 20
BUCKETS = 100
NODES = {"Node 1 (never restarted)": BLUE, "Node 2": GREY, "Node 3": "#9aa4af"}
COMMANDS = {"GET": BLUE, "SET": RED, "FT.SEARCH": GREY}


def draw_nodes(axes, samples, field, unit, title):
    """A node that was not ready leaves a gap."""
    for at, (label, color) in enumerate(NODES.items()):
        values = [sample["nodes"][at].get(field, math.nan) / unit for sample in samples]
        axes.plot([sample["minute"] for sample in samples], values, color=color, label=label, linewidth=0.8, zorder=5 - at)
    axes.set_title(title, loc="left")
    axes.set_ylim(0, 1.1 * axes.get_ylim()[1])


def draw_latency(axes, samples):
    bucket_minutes = samples[-1]["minute"] / BUCKETS
    for command, color in COMMANDS.items():
        buckets = collections.defaultdict(list)
        for sample in samples:
            for milliseconds in (milliseconds for name, milliseconds in sample["latencies_ms"] if name == command):
                buckets[math.ceil(sample["minute"] / bucket_minutes) * bucket_minutes].append(milliseconds)
        axes.plot(list(buckets), list(map(statistics.median, buckets.values())), color=color, label=command)
        axes.plot(list(buckets), [sorted(values)[int(0.99 * len(values))] for values in buckets.values()], color=color, linewidth=0.5)
    axes.set_title("Latency in ms, with retries: median (thick) and 99th percentile (thin)", loc="left")
    axes.set(yscale="log", xlabel="Minutes (each dotted line is a fault, just after a backup)")


def main():
    header, *rows = map(json.loads, (ROOT / "target/soak.jsonl").read_text().splitlines())
    samples = [row for row in rows if "nodes" in row]
    figure, (memory, disk, descriptors, latency) = plt.subplots(4, sharex=True, figsize=(8, 9))
    draw_nodes(memory, samples, "memory_bytes", MB, "Memory in MB, without the file cache")
    disk.axhline(header["disk_bytes_max"] / MB, color=RED, linestyle="--", linewidth=0.8)
    draw_nodes(disk, samples, "disk_bytes", MB, "Disk space in MB, and its documented bound (dashed)")
    draw_nodes(descriptors, samples, "descriptors", 1, "File descriptors")
    draw_latency(latency, samples)
    for axes in (memory, latency):
        axes.legend(ncols=3, loc="lower right" if axes is memory else "upper right")
    for axes in figure.axes:
        axes.margins(x=0)
        for fault in (row for row in rows if "fault" in row):
            axes.axvline(fault["minute"], color=GREY, linestyle=":", linewidth=0.5)
    save(figure, "soak.svg")


if __name__ == "__main__":
    main()
