#!/usr/bin/env python3
"""Times every command and the other interfaces beside their peers. Suites:

    commands  the server's CPU time for each row of commands.toml, in pipelines, with all servers syncing once a second
    crowded   the same rows on Steadfast alone, beside ten times as many connections, databases, indexes, users, subscribers and waiters
    durable   the rate of SET from 50 clients, with and without pipelines, with all servers syncing before each reply
    tools     the time of backup, restore, import and undo, compared with the first peer's SAVE or with its start from the same file
    console   the node's CPU time for each page of the web console, compared with the first peer's time for INFO
    client    the time of a call through the Python client, compared with plain redis-py, which it needs

Each peer is a valkey-server or a redis-server. A ratio is the median over the rounds, against the fastest peer that knows the row's
commands. If none does, the baseline is a small SET on the first peer, and the row does not count toward the summary. The servers run in
turn on one core, and the load on another. compare_scripts.py has the scripts of real libraries, and search.py real texts and vectors."""

import argparse
import contextlib
import dataclasses
import json
import resource
import statistics
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import common
from command_rows import Family, families, names_in, uncovered
from common import LOAD_CORE, SERVER_CORE, Client, Node, Processes, RedisServer, cpu_seconds, free_port, pinned, wait_until

Options = argparse.Namespace
Server = Node | RedisServer
CONNECTIONS, PIPELINE = 10, 16
SET = ["SET", "key:__rand__", "__data__"]
STRINGS = Family("strings", [], [["SET", "key:__unit__", "__data__"]], [SET], count=100_000)
PAGES = ("/", "/keys", "/keys?prefix=key:", "/keys?pattern=absent*", "/key?name=key:00001", "/locks", "/clients", "/history")


@dataclasses.dataclass(frozen=True)
class Row:
    """One cost per round for Steadfast, and for each of the servers that it is compared with."""

    title: str
    unit: str
    ours: list[float]
    theirs: dict[str, list[float]]
    has_peer: bool = True

    def ratio(self, other: str) -> float:
        return statistics.median(ours / theirs for ours, theirs in zip(self.ours, self.theirs[other], strict=True))


def measure(options: Options, title: str, unit: str, ours: Callable[[], float], theirs: dict[str, Callable[[], float]]) -> Row:
    rounds = [[cost() for cost in (ours, *theirs.values())] for _ in range(options.rounds)]
    first, *others = map(list, zip(*rounds, strict=True))
    return Row(title, unit, first, dict(zip(theirs, others, strict=True)))


def start_node(options: Options, processes: Processes, *flags: object) -> Node:
    node = Node(processes, options.steadfast, flags)
    node.start().wait()
    return node


def start_peers(options: Options, processes: Processes, fsync: str) -> dict[str, Server]:
    flags = ["--appendonly", "yes", "--appendfsync", fsync, "--auto-aof-rewrite-percentage", 0]
    return {Path(peer).name: RedisServer(processes, flags, peer).start().wait() for peer in options.peers}


def send(options: Options, server: Server, family: Family, line: list[str], units: int, *flags: object) -> Any:
    """Runs the load generator, and returns its result."""
    shape = ["--keys", family.count, "--digits", len(str(family.count - 1)), "--bytes", family.bytes, "--seed", options.seed]
    argv = [options.load, "--port", server.port, "--units", units, *shape, *flags, "--", *line]
    return json.loads(subprocess.run(pinned(argv, LOAD_CORE), check=True, stdout=subprocess.PIPE).stdout)


def prepare(options: Options, server: Server, family: Family) -> None:
    for line in family.setup:
        send(options, server, family, line, 1, "--connections", 1)
    for line in family.fill:
        send(options, server, family, line, family.count, "--fill", "--connections", 1, "--pipeline", PIPELINE)


def cpu_per_unit(options: Options, server: Server, family: Family, line: list[str], units: int) -> float:
    before = cpu_seconds(server)
    send(options, server, family, line, units, "--connections", min(CONNECTIONS, -(-units // PIPELINE)), "--pipeline", PIPELINE)
    return float(1e6 * (cpu_seconds(server) - before) / units)


def timer(options: Options, server: Server, family: Family, line: list[str]) -> Callable[[], float]:
    """Warms a server up. Returns a function that keeps it busy for about --milliseconds, and returns its microseconds per unit."""
    units = PIPELINE
    for share in (0.25, 1):
        units = max(PIPELINE, int(1000 * share * options.milliseconds / cpu_per_unit(options, server, family, line, units)))
    return partial(cpu_per_unit, options, server, family, line, units)


def time_row(
    options: Options, title: str, family: Family, ours: Server, line: list[str], theirs: dict[str, tuple[Server, list[str]]]
) -> Row:
    first, *others = (timer(options, server, family, its_line) for server, its_line in [(ours, line), *theirs.values()])
    return measure(options, title, "us", first, dict(zip(theirs, others, strict=True)))


def selected(options: Options) -> Iterator[tuple[Family, dict[str, list[str]]]]:
    """Returns each family that has a selected row, and those rows by their titles."""
    for family in families():
        if "large" in family.name:
            family = dataclasses.replace(family, count=options.scale * family.count)
        titles = {f"{family.name}: {' '.join(' '.join(row).split())}": row for row in family.rows}
        if rows := {title: row for title, row in titles.items() if any(text in title for text in options.rows)}:
            yield family, rows


def command_names(server: Server) -> set[str]:
    with contextlib.closing(Client(server.port)) as client:
        return set(client.call("COMMAND", "LIST"))


def commands(options: Options) -> Iterator[Row]:
    for family, rows in selected(options):
        with Processes(SERVER_CORE) as processes:
            node, peers = start_node(options, processes, "--appendfsync", "everysec"), start_peers(options, processes, "everysec")
            ours, known = command_names(node), {name: command_names(peer) for name, peer in peers.items()}
            if missing := uncovered(ours):
                sys.exit(f"commands.toml needs a row or a reason for: {', '.join(sorted(missing))}")
            prepare(options, node, family)
            for name, peer in peers.items():
                setup, fill = ([line for line in part if names_in(line, ours) <= known[name]] for part in (family.setup, family.fill))
                prepare(options, peer, dataclasses.replace(family, setup=setup, fill=fill))
            for title, line in rows.items():
                theirs = {name: (peer, line) for name, peer in peers.items() if names_in(line, ours) <= known[name]}
                baseline = {"SET": (next(iter(peers.values())), ["SET", "baseline", "value"])}
                yield dataclasses.replace(time_row(options, title, family, node, line, theirs or baseline), has_peer=bool(theirs))


def add_crowd(stack: contextlib.ExitStack, server: Server, count: int) -> None:
    """Adds this many of each thing that no row uses. Only database 0 can have indexes."""
    client = stack.enter_context(contextlib.closing(Client(server.port)))
    for number in range(count):
        name = f"crowd:{number}"
        replies = client.pipeline(
            [
                ["SELECT", str(16 + number)],
                ["SET", name, "value", "EX", "100000"],
                ["SELECT", "0"],
                ["FT.CREATE", name, "PREFIX", "1", f"{name}:", "SCHEMA", "tag", "TAG"],
                ["ACL", "SETUSER", name, "on", ">secret", f"~{name}:*", "+@read"],
            ]
        )
        assert set(replies) == {"+OK"}, replies
        for command in (["PING"], ["SUBSCRIBE", name], ["BLPOP", name, "0"]):
            stack.enter_context(contextlib.closing(Client(server.port))).send(*command)
    wait_until("the waiters wait", lambda: client.info("blocked_clients") == str(count))


def crowded(options: Options) -> Iterator[Row]:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    for family, rows in selected(options):
        with Processes(SERVER_CORE) as processes, contextlib.ExitStack() as stack:
            many, few = (start_node(options, processes, "--appendfsync", "everysec", "--databases", 10_000) for _ in range(2))
            for node, count in ((many, 1000), (few, 100)):
                add_crowd(stack, node, count)
                prepare(options, node, family)
            for title, line in rows.items():
                yield time_row(options, title, family, many, line, {"a tenth of the crowd": (few, line)})


def durable(options: Options) -> Iterator[Row]:
    def microseconds(server: Server, pipeline: int) -> float:
        return float(1e6 / send(options, server, STRINGS, SET, 20_000 * pipeline, "--pipeline", pipeline)["rate"])

    with Processes(SERVER_CORE) as processes:
        node, peers = start_node(options, processes), start_peers(options, processes, "always")
        for pipeline in (1, PIPELINE):
            theirs: dict[str, Callable[[], float]] = {name: partial(microseconds, peer, pipeline) for name, peer in peers.items()}
            yield measure(options, f"SET in pipelines of {pipeline}", "us", partial(microseconds, node, pipeline), theirs)


def seconds_of(action: Callable[[], object]) -> float:
    began = time.monotonic()
    action()
    return time.monotonic() - began


def tools(options: Options) -> Iterator[Row]:
    family = dataclasses.replace(STRINGS, count=options.scale * STRINGS.count)

    def tool(node: Node, *arguments: object) -> float:
        argv = pinned([options.steadfast, *arguments, "-p", node.port], LOAD_CORE)
        return seconds_of(partial(subprocess.run, argv, check=True, capture_output=True))

    def load(*arguments: object, undoes: bool = False) -> float:
        with Processes(SERVER_CORE) as processes:
            node = start_node(options, processes)
            seconds = tool(node, *arguments)
            if undoes:
                Client(node.port).call("FLUSHALL")
                seconds = tool(node, "undo", "--dir", node.directory)
            assert Client(node.port).call("DBSIZE") == f":{family.count}"
            return seconds

    with Processes(SERVER_CORE) as processes:
        node, peer = start_node(options, processes), RedisServer(processes, ["--appendonly", "no"], options.peers[0]).start().wait()
        for server in (node, peer):
            prepare(options, server, family)
        file = processes.directory / "backup.rdb"

        def back_up() -> float:
            file.unlink(missing_ok=True)
            return tool(node, "backup", file)

        def restart() -> float:
            peer.kill()
            return seconds_of(lambda: peer.start().wait())

        yield measure(options, "backup", "s", back_up, {"SAVE": lambda: seconds_of(lambda: Client(peer.port).call("SAVE"))})
        yield measure(options, "restore", "s", partial(load, "restore", file), {"a start": restart})
        yield measure(options, "import", "s", partial(load, "import", peer.directory / "dump.rdb"), {"a start": restart})
        yield measure(options, "undo", "s", partial(load, "restore", file, undoes=True), {"a start": restart})


def console(options: Options) -> Iterator[Row]:
    with Processes(SERVER_CORE) as processes:
        url = f"http://127.0.0.1:{(port := free_port())}"
        node = start_node(options, processes, "--metrics-port", port)
        peer, *_ = start_peers(options, processes, "everysec").values()
        prepare(options, node, STRINGS)

        def page_microseconds(page: str) -> float:
            browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor)
            browser.open(urllib.request.Request(f"{url}/session", b"", {"Origin": url})).read()
            before = cpu_seconds(node)
            browser.open(url + page).read()
            return float(1e6 * (cpu_seconds(node) - before))

        for page in PAGES:
            info = partial(cpu_per_unit, options, peer, STRINGS, ["INFO"], 1000)
            yield measure(options, page, "us", partial(page_microseconds, page), {"INFO": info})


def client(options: Options) -> Iterator[Row]:
    sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "python-client"))
    import redis

    import steadfast

    calls: dict[str, Callable[[Any], object]] = {
        "get": lambda client: client.get("key"),
        "set": lambda client: client.set("key", "value"),
        "incr": lambda client: client.incr("counter"),
        "transaction": lambda client: client.pipeline().incr("counter").expire("counter", 60).execute(),
    }

    def microseconds(call: Callable[[Any], object], client: object) -> float:
        return 1000 * seconds_of(lambda: [call(client) for _ in range(1000)])

    with Processes(SERVER_CORE) as processes:
        url = f"redis://127.0.0.1:{start_node(options, processes, '--appendfsync', 'everysec').port}"
        ours, plain = steadfast.Redis.from_url(url), redis.Redis.from_url(url)
        for name, call in calls.items():
            yield measure(options, name, "us", partial(microseconds, call, ours), {"redis-py": partial(microseconds, call, plain)})


SUITES = {suite.__name__: suite for suite in (commands, crowded, durable, tools, console, client)}


def main() -> None:
    parser = common.argument_parser(__doc__, "steadfast", "load")
    parser.add_argument("peers", nargs="+", metavar="peer", help="path of a valkey-server or a redis-server")
    parser.add_argument("--suites", nargs="+", choices=list(SUITES), default=list(SUITES), help="default: all")
    parser.add_argument("--rows", nargs="+", default=[""], metavar="TEXT", help="only the rows of commands.toml with such a text")
    common.add_count(parser, "--seed", 1, "seed of the keys and values")
    common.add_count(parser, "--rounds", 5, "measurements per server")
    common.add_count(parser, "--milliseconds", 100, "CPU time of one measurement of a command")
    common.add_count(parser, "--scale", 1, "factor for the number of keys or elements of the large sizes and the tools")
    options = parser.parse_args()
    for suite in options.suites:
        ratios: dict[str, list[float]] = {}
        for row in SUITES[suite](options):
            other = max(row.theirs, key=row.ratio)
            ours, theirs = statistics.median(row.ours), statistics.median(row.theirs[other])
            print(f"{row.ratio(other):6.2f}  {row.title}: {ours:.2f} {row.unit}, {other} {theirs:.2f}", flush=True)
            for name in row.theirs if row.has_peer else []:
                ratios.setdefault(name, []).append(row.ratio(name))
        for name, all_ratios in ratios.items():
            mean, slow = statistics.geometric_mean(all_ratios), sum(ratio > 1.2 for ratio in all_ratios)
            print(f"{suite}, against {name}: geometric mean {mean:.2f}; {slow} of {len(all_ratios)} rows are above 1.2\n", flush=True)


if __name__ == "__main__":
    main()
