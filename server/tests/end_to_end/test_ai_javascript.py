"""The JavaScript libraries of AI applications, unchanged, on one node and on a follower of three. The scenarios are in apps/ai_stack.js.

Run them with `server/tests/end_to_end/run --ai -k test_ai_javascript`."""

import os
import re
import subprocess

import pytest

from harness.cluster_clients import TOOLS
from harness.job_workers import SUITE

pytestmark = [pytest.mark.full, pytest.mark.ai]

PROGRAM = SUITE / "apps/ai_stack.js"
SCENARIOS = re.findall(r"^  (\w+):", PROGRAM.read_text().split("const SCENARIOS")[1], re.M)


@pytest.fixture(params=["one_node", "follower"])
def port(request, start_node, start_cluster):
    """A new deployment for each scenario, because the indexes of LangGraph have fixed names."""
    return (start_node() if request.param == "one_node" else start_cluster().followers()[0]).port


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_scenario(scenario, port):
    argv = [TOOLS / "node/bin/node", PROGRAM, str(port), scenario]
    environment = os.environ | {"NODE_PATH": str(TOOLS / "node-ai-packages/node_modules")}
    done = subprocess.run(argv, env=environment, capture_output=True, text=True, timeout=120)
    # LangGraph.js only logs some of the errors that it gets.
    assert (done.stdout, done.stderr) == ("passed\n", ""), done.stderr
