#!/usr/bin/env python3
"""Measures how soon `steadfast dev` shows a healthy cluster, and how much an open web console slows the clients of a large node.

In the second part, a browser is imitated that loads every page once per second, including a search that matches no key. No page of the
console refreshes more often. Rounds with and without the browser alternate. Prints medians and asserts nothing about them."""

import re
import statistics
import subprocess
import time
import urllib.request

import common
from common import GET, LOAD_CORE, SERVER_CORE, Node, Processes, Repeater, free_port, wait_until

PAGES = ("/", "/keys?pattern=absent*", "/locks", "/clients", "/history")


class Browser(Repeater):
    def __init__(self, port):
        super().__init__()
        self._url, self._opener = f"http://127.0.0.1:{port}", urllib.request.build_opener(urllib.request.HTTPCookieProcessor)
        self._opener.open(urllib.request.Request(f"{self._url}/session", b"", {"Origin": self._url})).read()

    def step(self):
        for page in PAGES:
            self._opener.open(self._url + page).read()
            time.sleep(1 / len(PAGES))


def dev_start_seconds(steadfast):
    with Processes() as processes:
        began = time.monotonic()
        dev = processes.start([steadfast, "dev", "--demo", "--dir", processes.directory / "dev"], stdin=subprocess.DEVNULL)
        url = wait_until("the URL is printed", lambda: re.search(r"Web console: +(\S+)\n", dev.log.read_text()))[1]
        wait_until("the console shows a leader", lambda: b"is the leader" in urllib.request.urlopen(url).read())
        return time.monotonic() - began


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load")
    common.add_count(parser, "--keys", 10_000_000, "keys in the node")
    common.add_count(parser, "--rounds", 5, "measurements of each kind")
    options = parser.parse_args()
    starts = [dev_start_seconds(options.steadfast) for _ in range(options.rounds)]
    print(f"steadfast dev shows a leader after {statistics.median(starts):.2f} s (at most {max(starts):.2f} s)", flush=True)
    with Processes(SERVER_CORE) as processes:
        http_port = free_port()
        node = Node(processes, options.steadfast, ["--appendfsync", "no", "--metrics-port", http_port]).start().wait()

        def load(command, *flags):
            return common.run_load(options.load, node.port, command, "--keys", options.keys, "--bytes", 32, *flags, core=LOAD_CORE)

        load("SET key:__unit__ __data__", "--fill", "--pipeline", 16, "--units", options.keys)
        for title, flags in (("maximum load", []), ("10,000 GETs per second", ["--rate", 10_000])):
            rounds = []
            for _ in range(options.rounds):
                without = load(GET, "--seconds", 4, *flags)
                with Browser(http_port):
                    rounds.append((without, load(GET, "--seconds", 4, *flags)))
            for name, results in zip(("closed", "open"), zip(*rounds)):
                medians = {key: statistics.median(result[key] for result in results) for key in ("rate", "p50", "p99", "p999", "max")}
                print(f"{title}, console {name}: {medians['rate']:.0f} per second, {common.format_latency(medians)}", flush=True)


if __name__ == "__main__":
    main()
