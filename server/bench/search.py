#!/usr/bin/env python3
"""Measures search against its peers, on real texts and embeddings (search_data.py). The suites are:

  text       ranked questions against SQLite's FTS5 and Tantivy, and the size of the index
  upkeep     the CPU time of a restart with the passages, and the delay while a twentieth of them is deleted or expires
  minilm, e5 nearest neighbors among real embeddings against faiss and the vector sets of Redis 8: recall, time, loading and restart
  synthetic  the same for a million random vectors with the covariance of the minilm set
  replicas   that three nodes give identical replies, also after one has loaded a snapshot
  flat       exact vector search against NumPy
  tags       a selective tag query among few and many keys
  documents  the memory of an index of JSON documents

The suites for texts and nearest neighbors also measure the latency of GET while searches run.
The node and its peers run on the same core, one after the other.
Prints ratios in the format of compare.py."""

import itertools
import json
import os
import sqlite3
import time

os.environ["OPENBLAS_NUM_THREADS"] = os.environ["OMP_NUM_THREADS"] = "1"  # NumPy and faiss read these when they are imported

import common
import faiss
import numpy
import redis
import search_data
import tantivy
from common import Node, Processes, cpu_seconds, resident_bytes
from compare import alternate, summary, wait_for_snapshot

STOP_WORDS = "a an and are as at be but by for if in into is it no not of on or such that the their then there these they this to was will with"
# Building a graph takes about a millisecond per vector, so the graphs hold at most this many.
GRAPH_VECTORS_MAX = 100_000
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


def cpu_ms(search, queries, server=None):
    """Returns the CPU time of one search, in `server` or else in this process."""
    clock = (lambda: cpu_seconds(server)) if server else time.process_time
    os.sched_setaffinity(0, {common.LOAD_CORE if server else common.SERVER_CORE})
    began = clock()
    for query in queries:
        search(query)
    seconds = clock() - began
    os.sched_setaffinity(0, {common.LOAD_CORE})
    return {"ms": 1000 * seconds / len(queries)}


def compare_cpu(options, title, queries, ours, peer):
    """Each subject is a function that searches, and its server or None."""
    print(f"  CPU ms, Steadfast to {title}: {summary(alternate(options.rounds, (ours, peer), lambda it: cpu_ms(it[0], queries, it[1])), 'ms')}")


class Loop(common.Repeater):
    """Sends commands over and over, on a connection of its own."""

    def __init__(self, node, commands, pause=0):
        super().__init__()
        self._client, self._commands, self._pause = redis.Redis(port=node.port, socket_timeout=None), itertools.cycle(commands), pause

    def step(self):
        self._client.execute_command(*next(self._commands))
        time.sleep(self._pause)


def get_latency(options, title, node, searches, writes):
    """Measures GET while two clients search without a pause, and a third rewrites about 200 indexed keys per second."""
    client = redis.Redis(port=node.port)
    wait_for_snapshot(node)
    client.config_set("latency-monitor-threshold", 1)
    client.latency_reset()
    with Loop(node, searches), Loop(node, searches[::-1]), Loop(node, writes, 0.004):
        flags = ["--rate", 1000, "--seconds", 10, "--connections", 4]
        result = common.run_load(options.load, node.port, common.GET, *flags, core=common.LOAD_CORE)
    longest = max((millis for _, millis in client.latency_history("search-step")), default=0)
    print(f"  GET during {title}: {common.format_latency(result)}; every step took less than {longest + 1} ms")


def text(options, processes):
    passages, questions = search_data.passages(options.passages), search_data.questions(100, STOP_WORDS.split())
    node, client = start(options, processes)
    writes = [("HSET", f"passage:{number}", "body", passage) for number, passage in enumerate(passages)]
    title = f"{len(passages)} passages of {sum(map(len, passages)) // len(passages)} bytes"
    load_and_index(title, node, client, len(passages), lambda: send_all(client, writes), "SCHEMA body TEXT")

    database = sqlite3.connect(":memory:")
    database.execute("CREATE VIRTUAL TABLE passages USING fts5(body, tokenize = 'porter')")
    database.executemany("INSERT INTO passages VALUES (?)", zip(passages))
    database.execute("INSERT INTO passages(passages) VALUES ('optimize')")
    index = tantivy.Index(tantivy.SchemaBuilder().add_text_field("body", tokenizer_name="en_stem").build())
    writer = index.writer(500_000_000, 1)
    for passage in passages:
        writer.add_document(tantivy.Document(body=passage))
    writer.commit()
    index.reload()
    searcher = index.searcher()

    def command(words, scorer="BM25STD"):
        return "FT.SEARCH", "i", "|".join(words), "NOCONTENT", "SCORER", scorer

    def with_sqlite(words):
        return database.execute("SELECT rowid FROM passages(?) ORDER BY rank LIMIT 10", [" OR ".join(words)]).fetchall()

    def with_tantivy(words):
        return searcher.search(index.parse_query(" ".join(words)), 10, count=True)

    totals = numpy.mean([(client.execute_command(*command(it))[0], with_tantivy(it).count) for it in questions], axis=0)
    print("  matches per question: {:.0f}, in Tantivy {:.0f}".format(*totals))
    for scorer, title, peer in [("BM25STD", "FTS5", with_sqlite), ("BM25STD", "Tantivy", with_tantivy), ("TFIDF", "FTS5", with_sqlite)]:
        compare_cpu(options, f"{title} ({scorer})", questions, (lambda it: client.execute_command(*command(it, scorer)), node), (peer, None))
    get_latency(options, "questions", node, list(map(command, questions)), writes)
    long = [command(["*tion", "%%water%%", '"1913 webster"']), "FT.AGGREGATE i * APPLY strlen(@body) AS n GROUPBY 1 @n REDUCE COUNT 0".split()]
    get_latency(options, "wildcards and aggregations", node, long, writes)


def restart_from_snapshot(node, client):
    client.bgrewriteaof()
    wait_for_snapshot(node)
    node.kill()
    node.start()
    common.wait_until("the node has started", lambda: common.answers(node.port), 600)


def longest_delay_ms(node, client, command, keys_left):
    """Returns the most CPU time that the event loop uses between two replies, until the deleted keys have been freed."""

    def cpu_ms_after(*argv):
        client.execute_command(*argv)
        with open(f"/proc/{node.process.pid}/schedstat") as statistics:
            return int(statistics.read().split()[0]) / 1e6

    times = [cpu_ms_after("PING"), cpu_ms_after(*command)]
    while (info := client.info("memory", "keyspace"))["db0"]["keys"] > keys_left or info["lazyfree_pending_objects"]:
        times.append(cpu_ms_after("PING"))
    return max(numpy.diff([*times, cpu_ms_after("PING")]))


def upkeep(options, processes):
    passages, (node, client) = search_data.passages(options.passages), start(options, processes)
    keys = [f"passage:{number}" for number in range(len(passages))]
    writes = (("HSET", key, "body", passage) for key, passage in zip(keys, passages))
    load_and_index(f"{len(keys)} passages", node, client, len(keys), lambda: send_all(client, writes), "SCHEMA body TEXT")
    restart_from_snapshot(node, client)
    assert client.execute_command("FT.SEARCH", "i", "*", "LIMIT", 0, 0) == [len(keys)]
    print(f"  restart: {cpu_seconds(node):.1f} CPU s")
    deleted, expiring = keys[::20], keys[1::20]
    delay = longest_delay_ms(node, client, ["UNLINK", *deleted], len(keys) - len(deleted))
    print(f"  UNLINK of {len(deleted)}: other clients wait for {delay:.0f} CPU ms")
    deadline = int(time.time()) + 5
    send_all(client, (("EXPIREAT", key, deadline) for key in expiring))
    delay = longest_delay_ms(node, client, ["PING"], len(keys) - len(deleted) - len(expiring))
    print(f"  expiry of {len(expiring)}: other clients wait for {delay:.0f} CPU ms")


def create_vector_index(client, algorithm, dimensions):
    client.execute_command(*f"FT.CREATE i SCHEMA n NUMERIC v VECTOR {algorithm} 6 TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC COSINE".split())


def vector_writes(matrix, numbers):
    return (("HSET", number, "v", matrix[number].tobytes(), "n", number % 100) for number in numbers)


def nearest(query, percent=100):
    condition = "*" if percent == 100 else f"@n:[0 ({percent}]"
    return "FT.SEARCH", "i", f"{condition}=>[KNN {NEAREST} @v $q]", "NOCONTENT", "PARAMS", 2, "q", query.tobytes()


def recall(search, matrix, queries, percent=100):
    """Returns the share of the true neighbors that `search` finds. A vector as near as the last true neighbor counts too."""
    found, is_excluded = 0, numpy.arange(len(matrix)) % 100 >= percent
    for batch in numpy.array_split(queries, len(queries) // 100):
        for query, similarities in zip(batch, batch @ matrix.T):
            similarities[is_excluded] = -2
            least = numpy.partition(similarities, -NEAREST)[-NEAREST] - 1e-6
            found += sum(similarities[number] >= least for number in set(map(int, search(query))))
    return f"{found / NEAREST / len(queries):.4f}"


def load_and_restart(options, processes, matrix, algorithm):
    """Returns a node with the vectors, its client, and the CPU seconds of loading them and of starting from a snapshot."""
    node, client = start(options, processes)
    create_vector_index(client, algorithm, matrix.shape[1])
    send_all(client, vector_writes(matrix, range(len(matrix))))
    loading = cpu_seconds(node)
    restart_from_snapshot(node, client)
    assert len(client.execute_command(*nearest(matrix[0]))) == 1 + NEAREST
    return node, client, loading, cpu_seconds(node)


def compare_graphs(options, processes, matrix, queries, ours):
    graph = faiss.IndexHNSWFlat(matrix.shape[1], 16)
    graph.add(matrix)
    graph.hnsw.efSearch = 64
    server = common.RedisServer(processes, ["--save", ""], options.redis).start().wait()
    client = redis.Redis(port=server.port, socket_timeout=None)
    send_all(client, (("VADD", "v", "FP32", vector.tobytes(), number) for number, vector in enumerate(matrix)))
    print(f"  VADD: {1e6 * cpu_seconds(server) / len(matrix):.0f} CPU us per vector")
    peers = {
        "IndexHNSWFlat": (lambda it: graph.search(it[None], NEAREST)[1][0], None),
        "VSIM": (lambda it: client.execute_command("VSIM", "v", "FP32", it.tobytes(), "COUNT", NEAREST), server),
    }
    for name, peer in peers.items():
        compare_cpu(options, f"{name} (recall {recall(peer[0], matrix, queries)})", queries[:50], ours, peer)


def neighbors(options, processes, title, matrix, queries):
    flat_node, _, _, flat_restart = load_and_restart(options, processes, matrix, "FLAT")
    flat_node.kill()
    node, client, loading, restart = load_and_restart(options, processes, matrix, "HNSW")
    charged, resident = client.info("memory")["used_memory_dataset"] / len(matrix), resident_bytes(node.process.pid) / len(matrix)
    print(f"{len(matrix)} {title}: per vector {1e6 * loading / len(matrix):.0f} CPU us to load, {charged:.0f} bytes charged, {resident:.0f} resident")
    print(f"  restart, HNSW to FLAT, CPU s: {restart:.2f} to {flat_restart:.2f}, {restart / flat_restart:.2f}")

    def search(query, percent=100):
        return client.execute_command(*nearest(query, percent))[1:]

    for percent in (100, 50, 1):
        print(f"  recall among {percent}% of the keys: {recall(lambda it: search(it, percent), matrix, queries, percent)}")
    codes = faiss.IndexRaBitQFastScan(matrix.shape[1])
    refined = faiss.IndexRefineFlat(codes)
    refined.train(matrix[:1024])
    refined.add(matrix)
    refined.k_factor = 100
    for name, index in [("IndexRaBitQFastScan", codes), ("the same with 1,000 exact distances", refined)]:
        peer = (lambda it: index.search(it[None], NEAREST)[1][0], None)
        compare_cpu(options, f"{name} (recall {recall(peer[0], matrix, queries[:200])})", queries[:50], (search, node), peer)
    if len(matrix) <= GRAPH_VECTORS_MAX and options.redis:
        compare_graphs(options, processes, matrix, queries, (search, node))
    get_latency(options, "searches", node, list(map(nearest, queries)), list(vector_writes(matrix, range(0, len(matrix), 37))))
    matrix[::2] = numpy.roll(matrix[::2], 1, axis=0)
    send_all(client, (("DEL", number) for number in range(0, len(matrix), 2)))
    send_all(client, vector_writes(matrix, range(0, len(matrix), 2)[::-1]))
    print(f"  recall after half of the keys were replaced: {recall(search, matrix, queries)}")


def minilm(options, processes):
    neighbors(options, processes, "MiniLM embeddings", *search_data.embeddings("minilm", options.embeddings))


def e5(options, processes):
    neighbors(options, processes, "E5 embeddings", *search_data.embeddings("e5", options.embeddings))


def synthetic(options, processes):
    sample, _ = search_data.embeddings("minilm", options.embeddings)
    neighbors(options, processes, "synthetic vectors", *search_data.synthetic(sample, options.keys))


def replicas(options, processes):
    matrix, queries = search_data.embeddings("minilm", options.embeddings)
    cluster = common.Cluster(processes, options.steadfast)
    restored, clients = cluster.followers()[0], {node: redis.Redis(port=node.port, protocol=2, socket_timeout=None) for node in cluster.nodes}
    create_vector_index(clients[restored], "HNSW", matrix.shape[1])
    send_all(clients[restored], vector_writes(matrix, range(options.vectors)))
    clients[restored].delete(*range(2000))  # including the vectors from which the center was computed
    clients[restored].bgrewriteaof()
    wait_for_snapshot(restored)
    restored.kill()
    restored.start().wait()
    for query in queries:
        first, *others = (client.execute_command(*nearest(query)) for client in clients.values())
        assert others == [first, first] and first[0] == NEAREST
    print(f"three nodes, one of them restored, gave identical replies to {len(queries)} searches")


def flat(options, processes):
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
    common.add_count(parser, "--vectors", 20_000, "number of keys in the suites flat, replicas and documents")
    common.add_count(parser, "--passages", 100_000, "number of texts")
    common.add_count(parser, "--embeddings", 100_000, "number of real embeddings")
    common.add_count(parser, "--dimensions", 384, "components of a vector")
    common.add_count(parser, "--keys", 1_000_000, "synthetic vectors, and keys in the large index of tags")
    parser.add_argument("--redis", help="path of a redis-server 8, to compare with graph indexes; building them takes minutes")
    suites = {suite.__name__: suite for suite in (text, upkeep, minilm, e5, synthetic, replicas, flat, tags, documents)}
    parser.add_argument("--suites", nargs="+", choices=suites, default=list(suites), help="the suites to run (default: all)")
    options = parser.parse_args()
    for suite in map(suites.get, options.suites):
        with Processes(common.SERVER_CORE) as processes:
            suite(options, processes)


if __name__ == "__main__":
    main()
