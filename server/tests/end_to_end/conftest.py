"""Fixtures for the tests that run real clients against real server processes. CONTRIBUTING.md explains how to run them."""

import contextlib
import os
import shutil
from pathlib import Path

import pytest

pytest.register_assert_rewrite("harness")  # only affects modules that are imported afterwards

from harness import isolation
from harness.clients import Clients
from harness.docker import build_image, docker_engine, load_image
from harness.namespaces import Network
from harness.nodes import Cluster, Node, RedisServer
from harness.pages import ROOT
from harness.processes import Processes
from harness.proxy import Proxy
from production.report import summary

# The client libraries need conflicting versions of redis-py, so there is one virtual environment per file in requirements/.
# Modules that are not listed here run in "base" only.
ENVIRONMENTS = {
    "test_ai_guides.py": ["latest"],
    "test_ai_javascript.py": ["ai-latest"],
    "test_ai_libraries.py": ["ai-latest", "ai-redis5", "ai-llama"],
    "test_celery_latest.py": ["latest"],
    "test_chart.py": ["kubernetes"],
    "test_client_cache.py": ["latest"],
    "test_console.py": ["browser"],
    "test_document.py": ["base", "frameworks"],
    "test_file_systems.py": ["latest"],
    "test_frameworks.py": ["frameworks"],
    "test_job_queue_failover.py": ["latest"],
    "test_kubernetes.py": ["kubernetes"],
    "test_langgraph_failover.py": ["latest"],
    "test_other_libraries.py": ["latest"],
    "test_production.py": ["latest"],
    "test_pytest_plugin.py": ["latest"],
    "test_python_client.py": ["base", "latest"],
    "test_python_features.py": ["base", "latest"],
    "test_python_lock.py": ["base", "latest"],
    "test_python_package.py": ["latest"],
    "test_python_shards.py": ["base", "latest"],
    "test_queues_in_full_cache.py": ["latest"],
    "test_search.py": ["base", "latest"],
    "test_soak.py": ["latest"],
    "test_tls.py": ["base", "latest"],
}


def pytest_addoption(parser):
    parser.addoption("--binary", type=Path, help="the steadfast executable to test")
    parser.addoption("--release", type=Path, help="the directory of the release files to test")
    parser.addoption("--environment", default="base", help="the file in requirements/ that this interpreter was installed from")
    parser.addoption("--memory-seconds", type=float, help="how long the memory limit tests write to a full node")
    parser.addoption("--busy-keys", type=int, default=200_000, help="how many keys the test with a slow KEYS command creates")
    parser.addoption("--chaos-minutes", type=float, default=2, help="how long the chaos test injects faults")
    parser.addoption("--chaos-seed", type=int, default=1, help="the seed for the faults, clients and packet loss of the chaos test")
    parser.addoption("--soak-minutes", type=float, default=100, help="how long the soak test runs its workloads")
    parser.addoption("--procedures", default="", help="the production procedures to run, separated by spaces (default: all)")


def pytest_configure(config):
    known = {path.stem for path in config.rootpath.glob("requirements/**/*.txt")}
    for module, environments in ENVIRONMENTS.items():
        if not environments or not known.issuperset(environments):
            raise pytest.UsageError(f"{module} must name environments from {sorted(known)}, not {environments}")


def pytest_itemcollected(item):
    if "browser" in item.fixturenames:
        item.add_marker("browser")
        item.add_marker("full")


def pytest_collection_modifyitems(config, items):
    """Tests of the long tier run only if they are selected with -m or -k."""
    if not config.option.markexpr and not config.option.keyword:
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("full")])
        items[:] = [item for item in items if not item.get_closest_marker("full")]


def pytest_ignore_collect(collection_path, config):
    if collection_path.match("test_*.py") and config.getoption("environment") not in ENVIRONMENTS.get(collection_path.name, ["base"]):
        return True
    return None


def fail_if_skipped(report):
    """Turns a skipped test or module into a failure, because every selected test must run."""
    if report.skipped:
        report.outcome, report.longrepr = "failed", f"tests must not be skipped: {report.longrepr}"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    return fail_if_skipped((yield))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Adds the server logs to the report of a failed test."""
    report = fail_if_skipped((yield))
    if report.failed:
        for fixture in getattr(item, "funcargs", {}).values():
            if isinstance(fixture, Processes):
                report.sections.append(("process logs", fixture.log_tails()))
    return report


def pytest_terminal_summary(terminalreporter):
    """Prints the table of the production procedures that have run."""
    reports = sorted(terminalreporter.getreports("passed") + terminalreporter.getreports("failed"), key=lambda report: report.start)
    if rows := [row for report in reports for name, row in report.user_properties if name == "production"]:
        terminalreporter.section("production")
        terminalreporter.line(summary(rows))


@pytest.fixture(scope="session")
def binary(pytestconfig):
    """The absolute path of the steadfast executable, as a string."""
    path = pytestconfig.getoption("binary")
    if not path or not path.is_file():
        pytest.fail(f"--binary must name the steadfast executable, not {path}")
    return str(path.resolve())


@pytest.fixture(scope="session")
def require():
    """A function that fails the test unless the named programs are installed and, with `root=True`, the test runs as root."""

    def check(*programs, root=False, group="clients"):
        if missing := [program for program in programs if not shutil.which(program)]:
            pytest.fail(f"this test needs {', '.join(missing)}: run `.ci/install {group}`")
        if root and os.geteuid() != 0:
            pytest.fail("this test must run as root")

    return check


@pytest.fixture
def processes(tmp_path):
    """Starts processes that are killed when the test ends."""
    with Processes(tmp_path) as started:
        yield started


@pytest.fixture(scope="module")
def module_processes(tmp_path_factory):
    """Starts processes that are killed after the last test of the module."""
    with Processes(tmp_path_factory.mktemp("module")) as started:
        yield started


@pytest.fixture
def start_node(processes, binary):
    """A function that starts a single node with the given flags and waits until it serves."""
    return lambda *flags, **location: Node(processes, binary, flags, **location).start().wait()


@pytest.fixture
def start_cluster(processes, binary):
    """A function that starts three nodes with the given flags and waits until they serve."""
    return lambda *flags: Cluster(processes, binary, flags)


@pytest.fixture
def start_redis(processes, require):
    """A function that starts the redis-server on PATH with the given flags and waits until it serves."""
    require("redis-server")
    return lambda *flags, **location: RedisServer(processes, flags, **location).start().wait()


@pytest.fixture
def node(start_node):
    """A single node with default settings."""
    return start_node()


@pytest.fixture
def cluster(start_cluster):
    """Three nodes with default settings."""
    return start_cluster()


@pytest.fixture
def start_proxy():
    """A function that starts a proxy in front of a loopback port. The proxy can lose requests and replies."""
    with contextlib.ExitStack() as stack:
        yield lambda port: stack.enter_context(Proxy(port))


@pytest.fixture(params=["threads", "asyncio"])
def clients(request):
    """Creates clients of the package in server/python-client. The test runs with the sync client and with the asyncio client."""
    with Clients(is_async=request.param == "asyncio") as created:
        yield created


@pytest.fixture
def private_host(require):
    """Runs the test with a private loopback interface and /etc/hosts, so that it can use fixed ports and host names."""
    require("ip", root=True)
    with isolation.private_host():
        yield


@pytest.fixture(scope="module")
def network(require, pytestconfig):
    """Three hosts in separate network namespaces, connected by a switch that can delay and drop packets."""
    require("ip", root=True)
    with Network(pytestconfig.getoption("chaos_seed")) as created:
        yield created


@pytest.fixture(scope="module", params=["one_node", "three_nodes"])
def module_ports(request, module_processes, binary):
    """The client ports of a deployment that all tests of a module share. The tests run with one node and with three."""
    nodes = [Node(module_processes, binary).start().wait()] if request.param == "one_node" else Cluster(module_processes, binary).nodes
    yield [node.port for node in nodes]
    for node in nodes:
        node.kill()


@pytest.fixture(scope="module")
def no_system_certificates():
    """Hides the system's CA certificates. redis-py parses all of them for each TLS connection, which takes most of a TLS test's time."""
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv("SSL_CERT_FILE", os.devnull)
        yield


@pytest.fixture(scope="module")
def tools():
    """The directory into which .ci/install puts programs."""
    directory = Path(os.environ.get("STEADFAST_TOOLS", ROOT / "target/tools")).resolve()
    if not (directory / "docker").is_dir() or not (directory / "docker-compose").is_dir():
        pytest.fail("this test needs Docker: run `.ci/install containers`")
    return directory


@pytest.fixture(scope="module")
def engine(require, tools):
    """Runs a Docker Engine with the Compose plugin. Returns its `Processes`, so that failure reports include the daemon's log."""
    require("ip", "redis-cli", root=True)
    # pytest's temporary directories are too deep for the engine's Unix sockets.
    with Processes() as started, docker_engine(started, tools / "docker"), pytest.MonkeyPatch.context() as environment:
        plugins = started.directory / "client/cli-plugins"
        plugins.mkdir(parents=True)
        shutil.copy(tools / "docker-compose/bin/docker-compose", plugins)
        environment.setenv("DOCKER_CONFIG", str(plugins.parent))
        yield started


@pytest.fixture(scope="module")
def image(engine, binary, pytestconfig):
    """Builds the image `steadfast` with the executable under test, or loads it from the release files."""
    if release := pytestconfig.getoption("release"):
        load_image(release)
    else:
        build_image(binary, engine.directory)
