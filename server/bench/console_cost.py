#!/usr/bin/env python3
"""Measures how soon `steadfast dev` shows a healthy cluster, and how much an open web console slows the clients of a large node.

In the second part, an imitated browser opens one page at a time in a new session, and reloads it as a real browser would. Each round also
measures the node without a browser. Prints the medians of the rounds and asserts nothing about them."""

import contextlib
import re
import statistics
import subprocess
import time
import urllib.request

import common
from common import GET, LOAD_CORE, SERVER_CORE, Node, Processes, Repeater, free_port, wait_until

PAGES = ("/", "/keys", "/keys?prefix=key:", "/keys?pattern=absent*", "/key?name=doc:1", "/locks", "/indexes?index=docs&query=common",
         "/clients", "/history", "/prompt")


class Browser(Repeater):
    def __init__(self, port, page):
        super().__init__()
        url, self._opener = f"http://127.0.0.1:{port}", urllib.request.build_opener(urllib.request.HTTPCookieProcessor)
        self._opener.open(urllib.request.Request(f"{url}/session", b"", {"Origin": url})).read()
        self._url = url + page

    def step(self):
        refresh_ms = re.search(rb'data-refresh="(\d+)"', self._opener.open(self._url).read())
        time.sleep(min(int(refresh_ms[1]) / 1000, 1) if refresh_ms else 1)


def dev_start_seconds(steadfast):
    with Processes() as processes:
        began = time.monotonic()
        dev = processes.start([steadfast, "dev", "--demo", "--dir", processes.directory / "dev"], stdin=subprocess.DEVNULL)
        url = wait_until("the URL is printed", lambda: re.search(r"Web console: +(\S+)\n", dev.log.read_text()))[1]
        wait_until("the console shows a leader", lambda: b"is the leader" in urllib.request.urlopen(url).read())
        return time.monotonic() - began


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load")
    common.add_count(parser, "--keys", 1_000_000, "keys in the node")
    common.add_count(parser, "--rounds", 5, "measurements of each kind")
    options = parser.parse_args()
    starts = [dev_start_seconds(options.steadfast) for _ in range(options.rounds)]
    print(f"steadfast dev shows a leader after {statistics.median(starts):.2f} s (at most {max(starts):.2f} s)", flush=True)
    with Processes(SERVER_CORE) as processes:
        http_port = free_port()
        node = Node(processes, options.steadfast, ["--appendfsync", "no", "--metrics-port", http_port]).start().wait()

        def load(command, *flags):
            return common.run_load(options.load, node.port, command, "--keys", options.keys, "--bytes", 32, *flags, core=LOAD_CORE)

        load("FT.CREATE docs PREFIX 1 doc: SCHEMA body TEXT", "--units", 1)
        for command, count in (("SET key:__unit__ __data__", options.keys), ("SET session:__unit__ __data__ NX EX 86400", options.keys // 20),
                               ("HSET doc:__unit__ body common", options.keys // 100), ("HSET doc:1 __unit__ __data__", 10_000)):
            load(command, "--fill", "--pipeline", 16, "--units", count)
        results = {page: [] for page in (None, *PAGES)}
        for _ in range(options.rounds):
            for page, rounds in results.items():
                with Browser(http_port, page) if page else contextlib.nullcontext():
                    rounds.append(load(GET, "--seconds", 3, "--rate", 10_000))
        for page, rounds in results.items():
            medians = {key: statistics.median(result[key] for result in rounds) for key in ("p50", "p99", "p999", "max")}
            print(f"10,000 GETs per second, {page or 'no browser'}: {common.format_latency(medians)}; "
                  f"maximum of all rounds: {max(result['max'] for result in rounds):.1f} ms", flush=True)


if __name__ == "__main__":
    main()
