#!/usr/bin/env python3
"""Measures vector search against single-threaded NumPy, a selective tag query among few and many keys, and the memory of indexes.

The node and NumPy run on the same core, one after the other. Prints results in the format of compare.py."""

import json
import os
import time

os.environ["OPENBLAS_NUM_THREADS"] = "1"  # NumPy reads this when it is imported

import common
import numpy
import redis
from common import Node, Processes, cpu_seconds, resident_bytes
from compare import alternate, summary, wait_for_snapshot

NEAREST = 10


def start(options, processes):
    node = Node(processes, options.steadfast, ["--appendfsync", "no"]).start().wait()
    return node, redis.Redis(port=node.port, protocol=2, socket_timeout=None)


def send_all(client, commands):
    pipeline = client.pipeline(transaction=False)
    for command in commands:
        if len(pipeline.execute_command(*command)) == 200:
            pipeline.execute()
    pipeline.execute()


def load_and_index(title, node, client, count, load, definition):
    """Loads `count` keys, creates the index `i` over them, and prints the memory per key of both steps."""

    def memory():
        wait_for_snapshot(node)
        return numpy.array([client.info("memory")["used_memory_dataset"], resident_bytes(node.process.pid)]) / count

    empty = memory()
    load()
    loaded, began = memory(), time.monotonic()
    client.execute_command("FT.CREATE", "i", *definition.split())
    assert client.execute_command("FT.SEARCH", "i", "*", "LIMIT", 0, 0) == [count]
    seconds = time.monotonic() - began
    sizes = "{:.0f} charged, {:.0f} resident".format
    print(f"{title}: bytes per key {sizes(*loaded - empty)}; in the index {sizes(*memory() - loaded)}; backfill {seconds:.1f} s")


def vectors(options, processes):
    random = numpy.random.default_rng(1)
    matrix, queries = (random.standard_normal((rows, options.dimensions), numpy.float32) for rows in (options.vectors, 50))
    node, client = start(options, processes)
    definition = f"SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM {options.dimensions} DISTANCE_METRIC COSINE"
    commands = (("HSET", number, "v", vector.tobytes()) for number, vector in enumerate(matrix))
    load_and_index("vector in a hash", node, client, options.vectors, lambda: send_all(client, commands), definition)
    matrix /= numpy.linalg.norm(matrix, axis=1, keepdims=True)

    def with_steadfast(query):
        reply = client.execute_command("FT.SEARCH", "i", f"*=>[KNN {NEAREST} @v $q]", "NOCONTENT", "PARAMS", 2, "q", query.tobytes())
        return [int(key) for key in reply[1:]]

    def with_numpy(query):
        distances = -(matrix @ query)
        nearest = numpy.argpartition(distances, NEAREST)[:NEAREST]
        return list(nearest[numpy.argsort(distances[nearest])])

    def measure(search):
        began = time.perf_counter()
        for query in queries:
            search(query)
        return {"ms": 1000 * (time.perf_counter() - began) / len(queries)}

    assert all(with_steadfast(query) == with_numpy(query) for query in queries[:5])
    os.sched_setaffinity(0, {common.SERVER_CORE})
    print(f"KNN, Steadfast to NumPy, ms: {summary(alternate(options.rounds, (with_steadfast, with_numpy), measure), 'ms')}")
    os.sched_setaffinity(0, {common.LOAD_CORE})


def tags(options, processes):
    nodes = []
    for count in (options.keys, options.keys // 100):
        node, client = start(options, processes)
        script = "for n = ARGV[1], ARGV[1] + 999 do redis.call('HSET', 'key:' .. n, 'tag', string.format('%012d', n % ARGV[2])) end"
        commands = (("EVAL", script, 0, first, count // 10) for first in range(0, count, 1000))
        load_and_index(f"{count} hashes with a tag", node, client, count, lambda: send_all(client, commands), "SCHEMA tag TAG")
        assert client.execute_command("FT.SEARCH", "i", "@tag:{000000000007}")[0] == 10
        nodes.append((node, count))

    def measure(subject):
        (node, count), requests = subject, 3000
        flags, before = ["--units", requests, "--keys", count // 10, "--digits", 12, "--connections", 1], cpu_seconds(node)
        common.run_load(options.load, node.port, "FT.SEARCH i @tag:{__rand__}", *flags, core=common.LOAD_CORE)
        return {"cpu": 1e6 * (cpu_seconds(node) - before) / requests}

    print(f"tag query, many keys to few, CPU us: {summary(alternate(options.rounds, nodes, measure), 'cpu')}")


def documents(options, processes):
    random, (node, client) = numpy.random.default_rng(2), start(options, processes)

    def document(number):
        text = " ".join(f"word{word}" for word in random.zipf(1.3, 50) % 10_000)
        return json.dumps({"owner": f"user{number % 100}", "time": 1_700_000_000 + number, "text": text})

    commands = (("JSON.SET", f"doc:{number}", "$", document(number)) for number in range(options.vectors))
    definition = "ON JSON SCHEMA $.owner TAG $.time NUMERIC $.text TEXT"
    load_and_index("JSON with a tag, a number and 50 words", node, client, options.vectors, lambda: send_all(client, commands), definition)


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load")
    common.add_count(parser, "--rounds", 9, "measurements of each kind")
    common.add_count(parser, "--vectors", 20_000, "number of vectors, and of JSON documents")
    common.add_count(parser, "--dimensions", 384, "components of a vector")
    common.add_count(parser, "--keys", 1_000_000, "keys in the large index of tags; the small one has a hundredth")
    options = parser.parse_args()
    for suite in (vectors, tags, documents):
        with Processes(common.SERVER_CORE) as processes:
            suite(options, processes)


if __name__ == "__main__":
    main()
