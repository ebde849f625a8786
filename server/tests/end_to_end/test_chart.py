"""The objects that the Helm chart renders. test_kubernetes.py runs them."""

import pytest
from harness.chart import RELEASE, helm, render

BACKUP = {"url": "s3://my-bucket/cache", "existingSecret": "bucket"}
TLS = {"enabled": True, "existingSecret": "certificates"}


@pytest.mark.parametrize("values", [{}, {"replicas": 5, "tls": TLS, "auth": {"enabled": False}, "serviceMonitor": {"enabled": True}}])
def test_helm_lint_passes(values):
    assert "0 chart(s) failed" in helm("lint", "--strict", **values)


@pytest.mark.parametrize(("values", "message"), [
    ({"image": {"tag": "1"}}, "No image is published yet"),
    ({"image": {"repository": "steadfast"}}, "set image.repository and image.tag"),
    ({"replicas": 2}, "/replicas"),
    ({"replicaCount": 5}, "replicaCount"),
    ({"tls": {"enabled": True}}, "tls.enabled needs tls.existingSecret"),
    ({"config": {"cluster": "1=a:1"}}, "The chart controls the setting cluster"),
    ({"config": {"requirepass": "secret"}}, "The chart controls the setting requirepass"),
    ({"backup": {"url": BACKUP["url"]}}, "backup.url needs backup.existingSecret"),
    ({"backup": BACKUP | {"url": "my-bucket"}}, "/backup/url"),
    ({"backup": BACKUP | {"keep": "a week"}}, "/backup/keep"),
    ({"fullnameOverride": "a" * 53}, "longer than 52 characters"),
])
def test_invalid_values_are_rejected(values, message):
    assert message in helm("template", RELEASE, fails=True, **values)


def test_client_service_exposes_only_the_client_port():
    assert [port["targetPort"] for port in render()["Service", RELEASE]["spec"]["ports"]] == ["redis"]


def test_service_monitor_selects_only_the_service_with_the_http_port():
    objects = render(serviceMonitor={"enabled": True}, backup=BACKUP)
    monitor = objects["ServiceMonitor", RELEASE]["spec"]
    services = [item for (kind, _), item in objects.items() if kind == "Service"]
    (selected,) = [item for item in services if monitor["selector"]["matchLabels"].items() <= item["metadata"]["labels"].items()]
    assert {endpoint["port"] for endpoint in monitor["endpoints"]} == {"http", "archiver"} <= {port["name"] for port in selected["spec"]["ports"]}


def test_cluster_secret_is_generated_unless_one_exists():
    def generated(**values):
        return [name for kind, name in render(**values) if kind == "Secret"]

    assert generated(auth={"enabled": False}) == [f"{RELEASE}-cluster-secret"]
    assert generated(auth={"existingSecret": "mine"}, clusterSecret={"existingSecret": "mine"}) == []


@pytest.mark.parametrize(("sources", "expected"), [
    ({}, {"shop": {6379}, "prometheus": {6379}}),
    ({"clients": []}, {"shop": set(), "prometheus": set()}),
    ({"clients": ["shop"], "monitoring": ["prometheus"]}, {"shop": {6379}, "prometheus": {9121, 9122}}),
])
def test_network_policy_opens_each_port_only_to_its_users(sources, expected):
    values = {name: [{"podSelector": {"matchLabels": {"app": app}}} for app in apps] for name, apps in sources.items()}
    objects = render(networkPolicy={"enabled": True, **values})
    policy = objects["NetworkPolicy", RELEASE]["spec"]
    node, job = (objects[key]["spec"]["template"]["metadata"]["labels"] for key in [("StatefulSet", RELEASE), ("Job", f"{RELEASE}-shrink")])

    def selects(source, labels):
        return source["podSelector"].get("matchLabels", {}).items() <= labels.items()

    def open_ports(labels):
        rules = [rule for rule in policy["ingress"] if not rule.get("from") or any(selects(source, labels) for source in rule["from"])]
        return {port["port"] for rule in rules for port in rule["ports"]}

    assert selects(policy, node) and not selects(policy, job)
    assert (open_ports(node), open_ports(job)) == ({6379, 7000}, {6379, 9121})
    assert {app: open_ports({"app": app}) for app in expected} == expected


@pytest.mark.parametrize(("node", "archiver", "expected"), [
    ({"limits": {"memory": "4Gi", "cpu": "2"}}, {}, {"memory": "4Gi"}),
    ({}, {"limits": {"memory": "512Mi"}}, {"memory": "512Mi"}),
    (None, {}, {}),
])
def test_archiver_has_the_memory_limit_of_its_node_by_default(node, archiver, expected):
    pod = render(resources=node, backup=BACKUP | {"resources": archiver})["StatefulSet", RELEASE]["spec"]["template"]["spec"]
    assert pod["containers"][1]["resources"]["limits"] == expected
