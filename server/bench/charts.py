#!/usr/bin/env python3
"""Draws the charts in docs/images from results.json, and writes the tables of the README and of docs/performance.md. Measures nothing."""

import statistics

import matplotlib.pyplot as plt
import results
from compare import confidence_interval
from results import BUCKET_SECONDS, SECONDS_BEFORE_KILL

BLUE, GREY, RED = "#2563a8", "#59636e", "#c0392b"
plt.rcParams.update({"axes.spines.top": False, "axes.spines.right": False, "svg.hashsalt": "steadfast"})


def draw_failover(rounds):
    """Draws the round with the median pause."""
    rounds = sorted(rounds, key=lambda failover: failover["pause"])
    shortest, median, longest = (rounds[at]["pause"] for at in (0, len(rounds) // 2, -1))
    writes = rounds[len(rounds) // 2]["writes"]
    figure, axes = plt.subplots(figsize=(8, 2.8))
    edges = [bucket * BUCKET_SECONDS - SECONDS_BEFORE_KILL for bucket in range(len(writes) + 1)]
    axes.stairs([count / BUCKET_SECONDS for count in writes], edges, fill=True, color=BLUE)
    axes.axvline(0, color=RED)
    axes.margins(x=0, y=0.2)
    axes.annotate("kill -9 of the leader", (0, 0.92), xycoords=("data", "axes fraction"), xytext=(5, 0), textcoords="offset points",
                  color=RED)
    axes.set_title(f"Failover: a pause of {median:.1f} s, no errors, none of {sum(writes):,} writes lost or repeated", loc="left")
    axes.set(xlabel=f"Seconds (the median of {len(rounds)} failovers, with pauses from {shortest:.2f} to {longest:.2f} s)")
    axes.set(ylabel="Writes per second")
    save(figure, "failover.svg")


def draw_throughput(groups, peer):
    """Draws one bar per workload: the median of its ratios, with the confidence interval."""
    figure, all_axes = plt.subplots(len(groups), sharex=True, figsize=(8, 6), height_ratios=list(map(len, groups.values())))
    for axes, (group, rows) in zip(all_axes, groups.items()):
        medians = [statistics.median(ratios["rate"]) for ratios in rows.values()]
        intervals = [confidence_interval(ratios["rate"]) for ratios in rows.values()]
        errors = list(zip(*((median - low, high - median) for median, (low, high) in zip(medians, intervals))))
        bars = axes.barh(list(rows), medians, xerr=errors, color=BLUE, error_kw={"ecolor": "#9aa4af"})
        axes.bar_label(bars, [f"{median:.2f}" for median in medians], padding=4)
        axes.axvline(1, color=GREY, linestyle="--", linewidth=0.8)
        axes.invert_yaxis()
        axes.set_title(group, loc="left")
    figure.suptitle(f"Throughput of one node relative to {peer} (higher is better)")
    all_axes[-1].set_xlabel("Median ratio with its 95% confidence interval")
    save(figure, "performance.svg")


def save(figure, name):
    figure.tight_layout()
    figure.savefig(results.ROOT / "docs/images" / name, metadata={"Date": None})


def main():
    stored = results.read()
    draw_failover(stored["failovers"])
    draw_throughput(stored["ratios"], stored["peer"])
    for path, text in results.updated_pages():
        path.write_text(text)


if __name__ == "__main__":
    main()
