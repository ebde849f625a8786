"""The objects that the Helm chart renders. test_kubernetes.py runs them."""

import pytest
from harness.chart import RELEASE, helm, pod_host, render

BACKUP = {"url": "s3://my-bucket/cache", "existingSecret": "bucket"}
TLS = {"enabled": True, "existingSecret": "certificates"}
FEATURES = {"tls": TLS, "backup": BACKUP, "serviceMonitor": {"enabled": True}, "networkPolicy": {"enabled": True, "clients": []}}


def matches(selector, labels):
    return selector.get("matchLabels", {}).items() <= labels.items()


def pod_labels(objects):
    """Returns the labels of the pods of each StatefulSet and Job."""
    templates = {name: item["spec"]["template"] for (kind, name), item in objects.items() if kind in ("StatefulSet", "Job")}
    return {name: template["metadata"]["labels"] for name, template in templates.items()}


def open_ports(policy, labels):
    """Returns the ports that a network policy opens to a pod with these labels."""
    rules = [rule for rule in policy["ingress"] if not rule.get("from") or any(matches(it["podSelector"], labels) for it in rule["from"])]
    return {port["port"] for rule in rules for port in rule["ports"]}


@pytest.mark.parametrize("values", [{}, {"replicas": 5, "auth": {"enabled": False}, **FEATURES}, {"shards": 26, **FEATURES}])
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
    ({"config": {"user": ["app on >secret"]}}, "A password in config.user would be visible"),
    ({"backup": {"url": BACKUP["url"]}}, "backup.url needs backup.existingSecret"),
    ({"backup": BACKUP | {"url": "my-bucket"}}, "/backup/url"),
    ({"backup": BACKUP | {"keep": "a week"}}, "/backup/keep"),
    ({"fullnameOverride": "a" * 53}, "longer than 52 characters"),
    ({"shards": 27}, "/shards"),
    ({"config": {"shard": "a"}}, "The chart controls the setting shard"),
    ({"shards": 2, "config": {"cluster-announce-ip": "10.0.0.1"}}, "The chart controls the setting cluster-announce-ip"),
    ({"shards": 2, "config": {"sentinel-port": 26379}}, "Sentinel clients do not work with shards"),
    ({"shards": 2, "service": {"type": "LoadBalancer"}}, "Set service.type to ClusterIP"),
    ({"shards": 2, "fullnameOverride": "a" * 51}, "longer than 50 characters"),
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
    mine = {"existingSecret": "mine"}
    assert generated(auth=mine, clusterSecret=mine) == generated(shards=2, auth=mine, clusterSecret=mine, shardSecret=mine) == []
    assert generated(shards=2, auth=mine) == [f"{RELEASE}-a-cluster-secret", f"{RELEASE}-b-cluster-secret", f"{RELEASE}-shard-secret"]


@pytest.mark.parametrize(("sources", "expected"), [
    ({}, {"shop": {6379}, "prometheus": {6379}}),
    ({"clients": []}, {"shop": set(), "prometheus": set()}),
    ({"clients": ["shop"], "monitoring": ["prometheus"]}, {"shop": {6379}, "prometheus": {9121, 9122}}),
])
def test_network_policy_opens_each_port_only_to_its_users(sources, expected):
    values = {name: [{"podSelector": {"matchLabels": {"app": app}}} for app in apps] for name, apps in sources.items()}
    objects = render(networkPolicy={"enabled": True, **values})
    policy = objects["NetworkPolicy", RELEASE]["spec"]
    node, job = (pod_labels(objects)[name] for name in (RELEASE, f"{RELEASE}-shrink"))
    assert matches(policy["podSelector"], node) and not matches(policy["podSelector"], job)
    assert (open_ports(policy, node), open_ports(policy, job)) == ({6379, 7000}, {6379, 9121})
    assert {app: open_ports(policy, {"app": app}) for app in expected} == expected


@pytest.mark.parametrize(("node", "archiver", "expected"), [
    ({"limits": {"memory": "4Gi", "cpu": "2"}}, {}, {"memory": "4Gi"}),
    ({}, {"limits": {"memory": "512Mi"}}, {"memory": "512Mi"}),
    (None, {}, {}),
])
def test_archiver_has_the_memory_limit_of_its_node_by_default(node, archiver, expected):
    pod = render(resources=node, backup=BACKUP | {"resources": archiver})["StatefulSet", RELEASE]["spec"]["template"]["spec"]
    assert pod["containers"][1]["resources"]["limits"] == expected


def test_objects_of_a_shard_concern_only_that_shard():
    objects = render(shards=2, topologySpreadConstraints=[{"maxSkew": 1}], clusterSecret={"existingSecret": "mine"}, **FEATURES)
    pods, names = pod_labels(objects), {shard: f"{RELEASE}-{shard}" for shard in "ab"}
    services = {name: item["metadata"]["labels"] for (kind, name), item in objects.items() if kind == "Service"}

    def selected(selector, among=pods):
        return [name for name, labels in among.items() if matches(selector, labels)]

    assert selected({"matchLabels": objects["Service", RELEASE]["spec"]["selector"]}) == list(names.values())
    assert objects["Job", f"{RELEASE}-create"]["spec"]["template"]["spec"]["containers"][0]["args"] == [
        f"{shard}={pod_host(0, name)}:6379" for shard, name in names.items()
    ]
    assert objects["Job", f"{RELEASE}-create"]["metadata"]["annotations"]["steadfast/shards"] == "2"
    for shard, name in names.items():
        (hook,) = objects["Job", f"{name}-shrink"]["spec"]["template"]["spec"]["containers"]
        assert {"name": "SHARD_NAME", "value": shard} in hook["env"]
        kinds = ("StatefulSet", "PodDisruptionBudget", "NetworkPolicy", "ServiceMonitor")
        stateful_set, budget, policy, monitor = (objects[kind, name]["spec"] for kind in kinds)
        pod = stateful_set["template"]["spec"]
        for selector in [
            stateful_set["selector"], budget["selector"], policy["podSelector"], pod["topologySpreadConstraints"][0]["labelSelector"],
            pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"][0]["labelSelector"],
            {"matchLabels": objects["Service", stateful_set["serviceName"]]["spec"]["selector"]},
        ]:
            assert selected(selector) == [name]
        assert selected(monitor["selector"], services) == [stateful_set["serviceName"]]
        assert all(endpoint["relabelings"][0]["replacement"].endswith(name) for endpoint in monitor["endpoints"])

        node, archiver = pod["containers"]
        assert f"--shard={shard}" in node["args"] and f"--to={BACKUP['url']}/{shard}" in archiver["args"]
        (secret,) = [volume["secret"] for volume in pod["volumes"] if volume["name"] == "cluster-secret"]
        assert secret["items"][0]["key"] == f"cluster-secret-{shard}"

        expected = dict.fromkeys(pods, {6379, 9121}) | dict.fromkeys(names.values(), {6379, 16379}) | {name: {6379, 7000, 16379}}
        assert {source: open_ports(policy, labels) for source, labels in pods.items()} == expected
