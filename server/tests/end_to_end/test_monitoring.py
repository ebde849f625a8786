"""The Grafana dashboard and the alert rules in deploy/, against a real Prometheus that scrapes three nodes, or two shards."""

import json
import math
import os
import re
import subprocess
import urllib.parse
import urllib.request
from pathlib import Path

import pytest
import redis

from harness.nodes import Node
from harness.processes import free_port, wait_until
from harness.shards import Shards

ROOT = Path(__file__).resolve().parents[3]
RULES, RULE_TESTS = ROOT / "deploy/prometheus/alerts.yml", ROOT / "deploy/prometheus/alerts.test.yml"
DASHBOARD = json.loads((ROOT / "deploy/grafana/steadfast.json").read_text())
# The values that Grafana would give to the dashboard's variables.
VARIABLES = {"$job": "redis", "$instance": ".*", "$__rate_interval": "1m"}
SELECTOR = re.compile(r"\b(?:up|redis_\w+|steadfast_\w+)\b(?:\{[^}]*\})?")
# Only the nodes of shards have the metrics with this prefix.
SHARD_METRIC = "steadfast_shard_"
# Such a series exists only while a shard has that problem.
SHARD_PROBLEM = 'problem="shard-'


@pytest.fixture(scope="module")
def programs():
    """The directory that holds prometheus and promtool."""
    directory = Path(os.environ.get("STEADFAST_TOOLS", ROOT / "target/tools")) / "prometheus/usr/bin"
    if not directory.is_dir():
        pytest.fail("this test needs Prometheus: run `.ci/install prometheus`")
    return directory


class Prometheus:
    """A Prometheus that scrapes nodes and archivers, and evaluates the alert rules."""

    def __init__(self, processes, programs, http_ports, archivers=()):
        config = processes.directory / "prometheus.yml"
        job = {"job_name": VARIABLES["$job"], "static_configs": [{"targets": [f"127.0.0.1:{port}" for port in http_ports]}]}
        backups = {"job_name": "steadfast-backups", "static_configs": [{"targets": list(archivers)}]}
        intervals = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        config.write_text(json.dumps({"global": intervals, "rule_files": [str(RULES)], "scrape_configs": [job, backups]}))
        self.address = f"127.0.0.1:{free_port()}"
        flags = ["--config.file", config, "--web.listen-address", self.address, "--storage.tsdb.path", processes.directory / "tsdb"]
        prometheus = processes.start([programs / "prometheus", *flags])

        def has_scraped_all():
            assert prometheus.poll() is None, prometheus.log.read_text()
            try:
                return self.values("steadfast_ready") == [1] * len(http_ports)
            except OSError:  # Prometheus is still starting
                return False

        wait_until("Prometheus has scraped all nodes", has_scraped_all)

    def get(self, path, **parameters):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}", timeout=30) as response:
            return json.load(response)["data"]

    def values(self, query):
        """Returns the finite values of a query, which may use the dashboard's variables."""
        values = (float(series["value"][1]) for series in self.get("query", query=substitute(query))["result"])
        return [value for value in values if math.isfinite(value)]

    def rules(self):
        return [rule for group in self.get("rules")["groups"] for rule in group["rules"]]

    def active_alerts(self):
        """Returns the names of the alerts that are firing, or that wait for their `for` duration."""
        return {rule["name"] for rule in self.rules() if rule["alerts"]}


class MonitoredCluster(Prometheus):
    """Three nodes with their archivers, and a Prometheus that scrapes them."""

    def __init__(self, processes, binary, programs):
        members = ",".join(f"{node_id}=127.0.0.1:{free_port()}" for node_id in (1, 2, 3))
        http_ports = [free_port() for _ in range(3)]
        self.nodes = [
            Node(processes, binary, ["--node-id", node_id, "--cluster", members, "--metrics-port", port, "--maxmemory", "64mb"]).start()
            for node_id, port in enumerate(http_ports, start=1)
        ]
        archivers = []
        for node in self.nodes:
            node.wait()
            archivers.append(f"127.0.0.1:{(port := free_port())}")
            processes.start([binary, "archive", "--dir", node.directory, "--to", f"{node.directory}-archive", "--metrics-port", port])
        super().__init__(processes, programs, http_ports, archivers)

    def send_requests(self):
        """Sends a write, a hit and a miss to every node."""
        for node in self.nodes:
            with redis.Redis(port=node.port) as client:
                client.set("key", "value")
                assert client.mget("key", "absent") == [b"value", None]


def substitute(query):
    return re.sub(r"\$\w+", lambda variable: VARIABLES[variable[0]], query)


@pytest.fixture(scope="module")
def monitored(module_processes, binary, programs):
    return MonitoredCluster(module_processes, binary, programs)


def test_every_dashboard_query_returns_data(monitored):
    panels = [panel for panel in DASHBOARD["panels"] if panel["type"] != "row"]
    assert panels and all(panel["targets"] for panel in panels)
    queries = {target["expr"] for panel in panels for target in panel["targets"]}
    # An operator such as `or` could hide a misspelled metric, so each selector must also return data by itself.
    empty = queries | {selector for query in queries for selector in SELECTOR.findall(query)}

    def all_have_returned_data():
        monitored.send_requests()
        empty.difference_update([query for query in empty if monitored.values(query)])
        return not empty

    try:
        wait_until("every query returns data", all_have_returned_data)
    except TimeoutError:
        pytest.fail(f"these queries return no data: {sorted(empty)}")


def test_dashboard_variables_list_the_job_and_its_nodes(monitored):
    found = {}
    for variable in DASHBOARD["templating"]["list"]:
        if variable["type"] == "query":
            selector, label = re.fullmatch(r"label_values\((.+), (\w+)\)", variable["query"]).groups()
            found[variable["name"]] = monitored.get(f"label/{label}/values", **{"match[]": substitute(selector)})
    assert found["job"] == [VARIABLES["$job"]] and len(found["instance"]) == 3


def test_every_series_of_the_alert_rules_exists(monitored):
    rules = monitored.rules()
    assert len(rules) == RULES.read_text().count("- alert:") > 0
    for rule in rules:
        selectors = SELECTOR.findall(rule["query"])
        assert selectors, rule["name"]
        for selector in (selector for selector in selectors if SHARD_METRIC not in selector and SHARD_PROBLEM not in selector):
            wait_until(f"all nodes report {selector}", lambda selector=selector: len(monitored.values(selector)) >= 3)
    wait_until("every rule has been evaluated without an error", lambda: all(rule["health"] == "ok" for rule in monitored.rules()))


def test_every_alert_fires_on_its_test_series(programs):
    assert set(re.findall(r'alertname="(\w+)"', RULE_TESTS.read_text())) == set(re.findall(r"- alert: (\w+)", RULES.read_text()))
    subprocess.run([programs / "promtool", "check", "rules", "--lint-fatal", RULES], check=True)
    subprocess.run([programs / "promtool", "test", "rules", RULE_TESTS], check=True)


def test_killed_nodes_raise_alerts_and_restarted_nodes_clear_them(monitored):
    one_down, two_down = {"RedisDown", "RedisNodeLost"}, {"RedisDown", "RedisNodeLost", "RedisNoLeader", "RedisNotReady"}

    def wait_for_alerts(expected):
        # Other alerts, such as the one for a slow disk, depend on the machine.
        wait_until(f"the active alerts are {expected}", lambda: monitored.active_alerts() & two_down == expected)

    monitored.nodes[0].kill()
    wait_for_alerts(one_down)
    monitored.nodes[1].kill()
    wait_for_alerts(two_down)
    for node in monitored.nodes[:2]:
        node.start()
    wait_for_alerts(set())


def test_shards_in_one_job_are_added_up_and_alert_separately(processes, binary, programs):
    shards, http_ports = Shards(processes, binary, count=2, size=2), [free_port() for _ in range(4)]
    for node, port in zip(shards.nodes, http_ports, strict=True):
        node.kill()
        node.start("--metrics-port", port)
    shards.wait()
    for shard, keys in zip(shards, (1, 2), strict=True):
        with redis.Redis(port=shard.ports[0]) as client:
            for number in range(keys):
                client.set(shard.key(f"key-{number}:"), "value")
    prometheus = Prometheus(processes, programs, http_ports)
    panels = [nested for panel in DASHBOARD["panels"] for nested in panel.get("panels", [panel])]
    queries = {panel["title"]: panel["targets"][0]["expr"] for panel in panels if panel["type"] != "row"}
    expected = {"Keys": [3], "Missing links": [0, 0], "Link overflows": [0, 0]}
    wait_until(f"the panels show {expected}", lambda: {title: prometheus.values(queries[title]) for title in expected} == expected)
    assert [len(prometheus.values(queries[title])) for title in ("Leader", "Memory", "Version of the definitions")] == [2, 2, 2]
    selectors = [selector for selector in SELECTOR.findall(RULES.read_text()) if SHARD_METRIC in selector]
    assert selectors and all(len(prometheus.values(selector)) == 4 for selector in selectors)

    shards[1].nodes[1].kill()

    def alerts():
        pending = [alert["labels"] for rule in prometheus.rules() for alert in rule["alerts"]]
        return {(labels["alertname"], labels["shard"]) for labels in pending if labels["alertname"] in ("RedisNoLeader", "RedisNodeLost")}

    wait_until("only shard b has lost a voter and its leader", lambda: alerts() == {("RedisNoLeader", "b"), ("RedisNodeLost", "b")})
    wait_until("both nodes of shard a miss a link", lambda: sorted(prometheus.values(queries["Missing links"])) == [0, 2])
