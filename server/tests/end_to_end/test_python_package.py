"""The package in server/python-client can be installed with pip, and is typed."""

import os
import re
import subprocess
import sys

import pytest

from harness.pages import PYTHON_PACKAGE_VERSION, ROOT

PACKAGE = ROOT / "server/python-client"

# With --strict, mypy also fails if the line with the ignored error is accepted.
TYPED_PROGRAM = """\
from typing import assert_type

import steadfast
import steadfast.asyncio

with steadfast.Redis(nodes=["a:1", ("b", 2)]).lock("lock") as lock:
    assert_type(lock.fencing_token, int | None)
assert_type(steadfast.Redis.from_url("redis://a").incr("counter"), int)
steadfast.Redis(retry_timeout="long")  # type: ignore[arg-type]


async def main(client: steadfast.asyncio.Redis) -> None:
    async with client.lock("lock") as lock:
        assert_type(lock.fencing_token, int | None)
    assert_type(await client.incr("counter"), int)
"""


def python(*arguments, directory, **variables):
    command = [sys.executable, *map(str, arguments)]
    result = subprocess.run(command, cwd=directory, env=os.environ | variables, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """The directory into which pip has installed the package."""
    target = tmp_path_factory.mktemp("site-packages")
    python("-m", "pip", "install", "--no-index", "--no-build-isolation", "--no-deps", "--target", target, PACKAGE, directory=target)
    return str(target)


def test_the_installed_package_works_and_has_the_version_of_the_server(installed, node, tmp_path):
    program = f"""
import importlib.metadata, steadfast
assert steadfast.__file__.startswith({installed!r})
print(steadfast.Redis(port={node.port}).incr("counter"), importlib.metadata.version("steadfast-client"))
"""
    assert python("-c", program, directory=tmp_path, PYTHONPATH=installed) == f"1 {PYTHON_PACKAGE_VERSION}\n"


def test_the_documentation_installs_the_package_only_by_path():
    """With a name instead of a path, pip would install someone else's package from PyPI."""
    text = "".join(page.read_text() for page in [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), PACKAGE / "README.md"])
    arguments = " ".join(re.findall(r"pip3?\s+install\s([^`]+)", text)).split()
    ours = [argument for argument in arguments if re.search("steadfast|python-client", argument, re.IGNORECASE)]
    assert ours and [argument for argument in ours if not argument.startswith("./")] == []


def test_the_package_and_a_program_that_uses_it_pass_mypy_strict(installed, tmp_path):
    mypy = ["-m", "mypy", "--strict", "--cache-dir", tmp_path / "cache"]
    python(*mypy, PACKAGE / "steadfast", directory=tmp_path)
    (tmp_path / "program.py").write_text(TYPED_PROGRAM)
    python(*mypy, "program.py", directory=tmp_path, PYTHONPATH=installed)
