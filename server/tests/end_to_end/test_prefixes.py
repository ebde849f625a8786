"""The report by prefix and the hottest keys: in the tool, in the metrics and in the cli."""

import json
import re
import subprocess
import urllib.request

import pytest
import redis

from harness.processes import free_port, wait_until
from harness.resp import Client


@pytest.fixture
def tool(binary):
    return lambda port, name, *options: subprocess.check_output([binary, name, "-p", str(port), *options], text=True)


def send(port, lines):
    client, commands = Client(port), [line.split(" ") for line in lines]
    for start in range(0, len(commands), 1000):
        client.pipeline(commands[start : start + 1000])


def rows(report):
    return {row.pop("prefix"): row for row in report["prefixes"]}


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu", "noeviction"])
def test_the_report_names_the_prefix_with_most_misses_and_the_hottest_key(policy, start_node, tool):
    node = start_node("--maxmemory-policy", policy)
    send(node.port, [f"SET app:{kind}:user{number}:data x" for number in range(6000) for kind in ("page", "session")] + ["SET app:flags x"])
    reads = ["GET app:flags", "GET app:flags", "GET app:llm:{0:08x}", "GET app:page:user{0}:data", "GET p{0}:other"]
    send(node.port, [line.format(number) for number in range(6000) for line in [*reads, reads[2]]])
    report = json.loads(tool(node.port, "prefixes", "--json"))
    assert (report["prefixes"][0]["prefix"], report["hottest"][0]["name"]) == ("app:llm:", "app:flags")
    assert report["hottest"][0]["reads"] == pytest.approx(12_000, rel=0.1)
    found = rows(report)
    assert found["app:llm:"] == pytest.approx({"keys": 0, "bytes": 0, "hits": 0, "misses": 12_000, "evictions": 0}, rel=0.1)
    assert [found["app:page:user"][name] for name in ("keys", "hits")] == pytest.approx([6000, 6000], rel=0.1)
    assert report["total"]["keys"] == 12_001 and len(found) <= 32
    assert re.search(r"(?s)\napp:llm:\* +0 +0 B +0 +\d+ +0% +0\n.*\napp:flags +0 +\d+\n", tool(node.port, "prefixes"))
    assert re.search(r"summary.*\n\n.*\n.*counter: \d+\tkeyname: .*app:flags", tool(node.port, "cli", "--hotkeys"))


def test_a_cluster_counts_each_key_read_and_eviction_once(start_cluster, tool):
    cluster = start_cluster("--maxmemory", "2mb", "--maxmemory-policy", "allkeys-lru", "--compression", "no")
    send(cluster.ports[0], [f"SET page:{number} {'x' * 10_000} EX 600" for number in range(400)])
    for port in cluster.ports:
        send(port, ["GETEX absent:1 EX 5", "GET absent:2"])
    client = redis.Redis(port=cluster.ports[0])

    def counts():
        found = rows(json.loads(tool(cluster.ports[1], "prefixes", "--json")))
        return found["absent:"]["misses"], found["page:"]["keys"], found["page:"]["evictions"]

    wait_until("the nodes agree", lambda: counts() == (6, client.dbsize(), 400 - client.dbsize()))
    assert client.dbsize() < 400
    cluster.nodes[2].kill()
    assert counts()[0] == 4


def test_metrics_name_only_shared_prefixes_and_their_counters_never_fall(start_node):
    port = free_port()
    node = start_node("--metrics-port", port)

    def scrape():
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as response:
            return dict(re.findall(r'(?m)^steadfast_prefix_misses_total\{prefix="(.*)"\} (\d+)$', response.read().decode()))

    send(node.port, [f"SET {prefix}:{number} x" for prefix, keys in [('a"b', 100), ("private", 99)] for number in range(keys)])
    send(node.port, ['GET a"b:none', "GET private:none"])
    assert scrape() == {'a\\"b:': "1"}
    send(node.port, ["CONFIG RESETSTAT", 'GET a"b:none', 'GET a"b:none'])
    wait_until("the counter has grown", lambda: scrape() == {'a\\"b:': "3"})


def test_servers_that_share_a_directory_are_told_how_to_do_without_it(binary, start_node):
    first = start_node("--save", "")
    argv = [binary, "--save", "", "--port", str(free_port()), "--dir", first.directory]
    assert "--appendonly no" in subprocess.run(argv, capture_output=True, text=True, check=False).stderr
    for _ in range(2):
        start_node("--save", "", "--appendonly", "no", directory=first.directory.parent)
