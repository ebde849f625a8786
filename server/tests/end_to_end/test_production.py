"""The documented procedures on full nodes with a quarter of a core, while an application works. CONTRIBUTING.md describes the suite."""

import contextlib
import tempfile
import warnings

import pytest

from harness.cluster_clients import TOOLS
from harness.docker import create_redis_image, removing_containers
from harness.pages import ROOT
from harness.processes import Processes
from production.procedures import PROCEDURES
from production.report import known_problems, unexpected_results
from production.run import Run
from production.shards import SHARD_RUNS

pytestmark = [pytest.mark.full, pytest.mark.production, pytest.mark.timeout(900)]

BY_NAME = {procedure.name: procedure for procedure in [*PROCEDURES, *SHARD_RUNS]}
KNOWN = known_problems((ROOT / "docs/known-problems.md").read_text())


def pytest_generate_tests(metafunc):
    if "procedure" in metafunc.fixturenames:
        names = metafunc.config.getoption("procedures").split() or list(BY_NAME)
        if unknown := set(names) - set(BY_NAME):
            pytest.fail(f"unknown procedures: {' '.join(unknown)}. The procedures are: {' '.join(BY_NAME)}", pytrace=False)
        metafunc.parametrize("procedure", [BY_NAME[name] for name in names], ids=names)


@pytest.fixture(scope="module")
def redis_image(engine, require, tools):
    require(str(tools / "redis-7.4/bin/redis-server"), group="references")
    create_redis_image(tools / "redis-7.4")


@pytest.fixture
def execute(request, binary, require, tmp_path):
    """A function that runs a procedure on a new deployment, and returns the result of `Run.execute`."""
    require(str(TOOLS / "node/bin/node"), group="node", root=True)

    def execute_once(procedure):
        directory = tempfile.mkdtemp(dir=tmp_path)
        print(f"The application's logs are in {directory}")
        if procedure in SHARD_RUNS:
            with contextlib.ExitStack() as groups, Processes(directory) as processes:
                return SHARD_RUNS[procedure](procedure, processes, binary, groups).execute()
        require("iptables", "strace", group="containers")
        for fixture in ("image", "redis_image"):
            request.getfixturevalue(fixture)
        with contextlib.chdir(directory), removing_containers(), Processes(directory) as processes:
            return Run(procedure, processes, TOOLS).execute()

    return execute_once


def test_procedure(procedure, execute, record_property):
    known = {name: texts for name, texts in KNOWN.items() if name.split("/")[0] == procedure.name}
    measurements, results = execute(procedure)
    # A worker can miss the moment of an error, so a listed check counts as passed only if it passes twice. No failure is dropped.
    if any(results.get(name) == set() for name in known):
        warnings.warn(f"{procedure.name} runs twice, because a listed check has passed")
        measurements, repeated = execute(procedure)
        results = {name: results.get(name, set()) | repeated.get(name, set()) for name in results | repeated}
    print(*(f"production/{name}: {failure}" for name, failures in results.items() for failure in failures), sep="\n")
    reasons = unexpected_results(results, known)
    result = "FAILED" if reasons else "known" if any(results.values()) else "passed"
    record_property("production", ({"procedure": procedure.name, "result": result} | measurements, results))
    if reasons:
        pytest.fail("\n".join(reasons), pytrace=False)


def test_known_problems_name_existing_procedures():
    assert {name.split("/")[0] for name in KNOWN} <= set(BY_NAME)


@pytest.mark.parametrize(
    ("results", "reason"),
    [
        ({"undo": {"no memory left"}, "undo/locks": set()}, None),
        ({"undo": {"no memory left"}, "undo/locks": {"lost"}}, "undo/locks fails: lost"),
        ({"undo": {"no memory left", "no such file"}}, "undo fails: no such file"),
        ({"undo": set()}, "remove it"),
        ({}, "no such check"),
    ],
)
def test_only_listed_failures_are_accepted(results, reason):
    known = known_problems('| `production/undo` | It prints "no memory". |\n| `cost/sort` | It is slow. |\n')
    assert [reason in found for found in unexpected_results(results, known)] == ([True] if reason else [])
