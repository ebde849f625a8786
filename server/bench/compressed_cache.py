#!/usr/bin/env python3
"""Measures what the compression of strings gains and costs, compared with Valkey and with `compression no`.

The servers have 256 MB and the flags of the Compose files, as in service_level.py. That needs root. Suites:

    capacity  the keys that a server holds after two turnovers, and its misses under the requests of service_level.py
    hour      the CPU time and the disk writes of an hour of that load, from a steady part and a save every five minutes
    overhead  the CPU time for values that are not compressed: short ones, float32 embeddings, and those of an empty node
    rates     the peak rates of GET and SET for one value of median size, with 50 clients (needs redis-benchmark)

With --values, each file KIND.jsonl or KIND.jsonl.gz of a folder is a kind of value, and each of its lines has a value as `text` or
`base64`. Without it, the kinds are made from Python's documentation. All kinds get the same share of the bytes."""

import argparse
import base64
import contextlib
import gzip
import html
import itertools
import json
import os
import random
import statistics
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from pydoc_data.topics import topics

import common
import service_level
from harness.resp import Client
from service_level import Container, Load

Kinds = dict[str, list[bytes]]
Rows = Iterator[tuple[str, dict[str, float]]]
Command = list[str]

KEYS, PIPELINE, SAVES_PER_HOUR = 400_000, 100, 12
ON, OFF, VALKEY = "steadfast", "no compression", "valkey always"


def read_kinds(folder: Path) -> Kinds:
    def values(path: Path) -> list[bytes]:
        content = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
        return [row["text"].encode() if "text" in row else base64.b64decode(row["base64"]) for row in map(json.loads, content.splitlines())]

    return {path.name.split(".")[0]: values(path) for path in sorted(folder.glob("*.jsonl*"))}


def make_kinds() -> Kinds:
    paragraphs = [(name, " ".join(text.split())) for name, page in topics.items() for text in page.split("\n\n") if len(text) > 80]
    pages = [paragraphs[first : first + 12] for first in range(0, len(paragraphs), 3)]
    rows = ([{"id": at, "topic": name, "length": len(text), "title": text[:40]} for at, (name, text) in enumerate(it * 3)] for it in pages)
    markup = ("".join(f'<section class="{name}"><p>{html.escape(text)}</p></section>\n' for name, text in page) for page in pages)
    answers = (json.dumps({"role": "assistant", "content": " ".join(text for _, text in page[:4])}) for page in pages)
    return {
        "rows": [json.dumps(it).encode() for it in rows],
        "pages": [it.encode() for it in markup],
        "answers": [it.encode() for it in answers],
    }


def as_argument(value: bytes) -> str:
    return value.decode(errors="surrogateescape")


class Values:
    """The keys of an application and their values, with the methods that `Load` uses. Key 1 is the most popular."""

    def __init__(self, kinds: Kinds) -> None:
        self.random = random.Random(1)
        weights = [1 / statistics.mean(map(len, values)) for values in kinds.values()]
        chosen = self.random.choices(list(kinds.values()), weights, k=20_011)
        self.sample = [as_argument(self.random.choice(values)) for values in chosen]

    def pick(self) -> int:
        return int((1 + self.random.random() * (KEYS**0.1 - 1)) ** 10)

    def store(self, key: int) -> Command:
        return ["SETEX", f"cache:{key:010}", "3600", self.sample[key % len(self.sample)]]


def write(client: Client, commands: list[Command]) -> None:
    replies = set(client.pipeline(commands))
    assert replies <= {"+OK"}, replies


def start(options: argparse.Namespace, stack: contextlib.ExitStack, name: str, *flags: str) -> tuple[Container, Client]:
    # A rewrite during the fill would get Valkey killed.
    own = {ON: [], OFF: ["--compression", "no"], VALKEY: ["--maxmemory", f"{options.valkey_mb}mb", "--auto-aof-rewrite-percentage", "0"]}
    container = Container(stack, service_level.new_server(options, stack, VALKEY if name == VALKEY else ON, [*own[name], *flags]))
    return container, stack.enter_context(contextlib.closing(Client(container.server.wait().port)))


def turn_over(client: Client, values: Values) -> int:
    """Writes new keys until twice as many were evicted as are held, and returns the latter number."""
    for first in itertools.count(10 * KEYS, 100 * PIPELINE):
        for keys in range(first, first + 100 * PIPELINE, PIPELINE):
            write(client, [values.store(key) for key in range(keys, keys + PIPELINE)])
        if int(client.info("evicted_keys")) >= 2 * (held := int(client.call("DBSIZE")[1:])):
            break
    return held


def misses(client: Client, values: Values, reads: int) -> float:
    """Reads keys, writes those that are missing, and returns their share."""
    missed = 0
    for _ in range(reads // PIPELINE):
        keys = [values.pick() for _ in range(PIPELINE)]
        replies = client.pipeline([["GETRANGE", f"cache:{key:010}", "0", "0"] for key in keys])
        missing = [values.store(key) for key, reply in zip(keys, replies, strict=True) if not reply]
        missed += len(missing)
        write(client, missing)
    return missed / max(reads, 1)


def capacity(options: argparse.Namespace, kinds: Kinds) -> Rows:
    for name in (ON, VALKEY):
        with contextlib.ExitStack() as stack:
            (_, client), values = start(options, stack, name, "--save", ""), Values(kinds)
            held = turn_over(client, values)
            misses(client, values, options.warm_up)
            yield name, {"keys": held, "misses %": 100 * misses(client, values, 100_000)}


def hour(options: argparse.Namespace, kinds: Kinds) -> Rows:
    for name in (ON, OFF):
        with contextlib.ExitStack() as stack:
            (container, client), values = start(options, stack, name), Values(kinds)
            turn_over(client, values)
            misses(client, values, options.warm_up)
            container.wait_until_quiet()
            container.limit_cpu()
            steady = Load(container, values, 1000).steady(options.seconds)
            save = Load(container, values, 1000).save()
            parts = (((3600 - SAVES_PER_HOUR * save["seconds"]) / steady["seconds"], steady), (SAVES_PER_HOUR, save))
            cpu = sum(times * part["CPU %"] / 100 * part["seconds"] for times, part in parts)
            yield name, {"CPU s": cpu, "written MB": sum(times * part["written MB"] for times, part in parts), "save s": save["seconds"]}


def overhead(options: argparse.Namespace, kinds: Kinds) -> Rows:
    numbers, texts = random.Random(1), Values(kinds).sample
    embeddings = [as_argument(struct.pack("384f", *(numbers.gauss(0, 0.05) for _ in range(384)))) for _ in range(1000)]
    cases = {"short": ([text[:100] for text in texts], "1mb"), "float32": (embeddings, "16mb"), "empty node": (texts, "256mb")}
    seconds: dict[str, dict[str, float]] = {ON: {}, OFF: {}}
    for case, (sample, limit) in cases.items():
        with contextlib.ExitStack() as stack:
            # One process gets both settings in turn, because two processes differ by more than the settings do.
            container, client = start(options, stack, ON, "--maxmemory", limit, "--appendfsync", "no", "--save", "")
            times: dict[str, list[float]] = {ON: [], OFF: []}
            for name in [ON, OFF, OFF, ON] * 20:
                assert client.call("CONFIG", "SET", "compression", "auto" if name == ON else "no") == "+OK"
                before = common.cpu_seconds(container.server)
                for _ in range(50):
                    keys = [f"cache:{numbers.randrange(12_000)}" for _ in range(PIPELINE)]
                    write(client, [["SETEX", key, "3600", numbers.choice(sample)] for key in keys])
                times[name].append(common.cpu_seconds(container.server) - before)
            for name, rounds in times.items():
                seconds[name][f"{case} µs"] = statistics.median(rounds) * 1e6 / (50 * PIPELINE)
    yield from seconds.items()


def rates(options: argparse.Namespace, kinds: Kinds) -> Rows:
    texts = sorted((text for text in Values(kinds).sample if "\0" not in text), key=len)
    for name in (ON, VALKEY):
        with contextlib.ExitStack() as stack:
            container, _ = start(options, stack, name, *(["--compression", "yes"] if name == ON else []))
            flags = [container.port, "-r", 10_000, "-n", 100_000]
            commands = {"SET": ["key:__rand_int__", texts[len(texts) // 2]], "GET": ["key:__rand_int__"]}
            yield name, {f"{command}/s": common.redis_benchmark(*flags, command, *rest) for command, rest in commands.items()}


SUITES: dict[str, Callable[[argparse.Namespace, Kinds], Rows]] = {"capacity": capacity, "hour": hour, "overhead": overhead, "rates": rates}


def main() -> None:
    parser = common.argument_parser(__doc__, "steadfast", "valkey")
    parser.add_argument("suites", nargs="*", metavar="suite", help="the suites to run (default: all)")
    parser.add_argument("--values", type=Path, metavar="FOLDER", help="the folder with the values")
    parser.add_argument("--kinds", nargs="+", metavar="KIND", help="the kinds of values to use (default: all)")
    common.add_count(parser, "--valkey-mb", 192, "the highest maxmemory with which Valkey survives in its container")
    common.add_count(parser, "--warm-up", 1_000_000, "reads before the misses are counted")
    common.add_count(parser, "--seconds", 60, "duration of a steady load")
    options = parser.parse_args()
    kinds = read_kinds(options.values) if options.values else make_kinds()
    if unknown := {*options.suites} - {*SUITES} | {*(options.kinds or [])} - {*kinds}:
        parser.error(f"unknown suites or kinds: {', '.join(sorted(unknown))}")
    if not kinds or not all(kinds.values()):
        parser.error(f"{options.values} needs at least one file *.jsonl or *.jsonl.gz, and a value in each")
    os.sched_setaffinity(0, {common.LOAD_CORE})
    for suite in options.suites or SUITES:
        (name, ours), (peer, theirs) = SUITES[suite](options, {kind: kinds[kind] for kind in options.kinds or kinds})
        for metric, value in ours.items():
            print(f"{suite}, {metric}: {name} {value:.1f}, {peer} {theirs[metric]:.1f}, ratio {value / theirs[metric]:.2f}", flush=True)


if __name__ == "__main__":
    main()
