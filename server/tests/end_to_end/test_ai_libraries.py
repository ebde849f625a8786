"""The libraries of AI applications, unchanged, on one node and on a follower of three. The scenarios are in apps/ai_stack.py.

Run them with `server/tests/end_to_end/run --ai -m ai`."""

import importlib.metadata
import os
import subprocess
import sys

import pytest

from apps import ai_stack
from harness.nodes import Cluster, Node
from harness.processes import free_port

pytestmark = [pytest.mark.full, pytest.mark.ai]

# No set of versions suits all libraries. Each scenario runs in every environment that has its library with a suitable redis-py.
PACKAGES = {
    "ai-latest": {"agents", "fastapi_cache", "fastapi_limiter", "glide", "langchain_redis", "langgraph", "litellm", "mem0", "redis",
                  "redis_om", "redisvl", "saq", "socketio", "taskiq_redis"},
    "ai-redis5": {"langchain_redis", "langgraph", "litellm", "mem0", "redis", "redisvl"},
    "ai-llama": {"llama_index"},
}
REDIS_PY_MAJORS = {"ai-latest": 8, "ai-redis5": 5, "ai-llama": 5}


def scenarios_of(environment):
    return [
        name
        for name, (_, library, _, majors) in ai_stack.SCENARIOS.items()
        if library.split(".")[0] in PACKAGES[environment] and REDIS_PY_MAJORS[environment] in majors
    ]


def pytest_generate_tests(metafunc):
    if "scenario" in metafunc.fixturenames:
        metafunc.parametrize("scenario", scenarios_of(metafunc.config.getoption("environment")))


def test_every_scenario_runs_in_some_environment(pytestconfig):
    assert int(importlib.metadata.version("redis").split(".")[0]) == REDIS_PY_MAJORS[pytestconfig.getoption("environment")]
    assert {name for environment in PACKAGES for name in scenarios_of(environment)} == set(ai_stack.SCENARIOS)


@pytest.fixture(scope="module", params=["one_node", "follower"])
def ports(request, module_processes, binary):
    """The port for most scenarios, and the ports for Redis Cluster clients and for Sentinel clients."""
    cluster_mode = ["--cluster-enabled", "yes"]
    if request.param == "one_node":
        sentinel_port = free_port()
        plain, other = (Node(module_processes, binary, flags).start().wait() for flags in ([], [*cluster_mode, "--sentinel-port", sentinel_port]))
        return {"plain": plain.port, "cluster": other.port, "sentinel": sentinel_port}
    plain, other = Cluster(module_processes, binary), Cluster(module_processes, binary, cluster_mode, with_sentinel_ports=True)
    return {"plain": plain.followers()[0].port, "cluster": other.followers()[0].port, "sentinel": other.sentinel_ports[0]}


def test_scenario(scenario, ports):
    needs_topology = ai_stack.SCENARIOS[scenario][2] == "topology"
    port = ports[scenario.rsplit("_", 1)[1] if needs_topology else "plain"]
    argv = [sys.executable, ai_stack.__file__, "127.0.0.1", str(port), scenario]
    output = subprocess.run(argv, env={**os.environ, "AI_STACK_TRACE": "1"}, capture_output=True, text=True).stdout
    assert output.splitlines()[-1] == "1 passed, 0 failed", output
