""".ci/full continues where it has stopped, and repeats a step only if its inputs have changed."""

import os
import re
import shutil
import subprocess

import pytest

from harness.pages import ROOT

pytestmark = pytest.mark.repository

SUITE = "server/tests/end_to_end"
# These steps only call another script, which the tests replace. The first does not use the server.
STEPS = CORE_STEP, SERVER_STEP = "random-commands", "platforms"
PYTEST_SAMPLE = {"clients", "console", "chaos", "kubernetes"}
SAMPLE = PYTEST_SAMPLE | {"random-commands", "new-seeds", "release-seeds", "fuzz", "stalls"}


class Clone:
    """A repository that has the real scripts, and a few files in place of the sources."""

    def __init__(self, directory):
        self._directory = directory
        shutil.copytree(ROOT / ".ci", directory / ".ci", ignore=shutil.ignore_patterns("results.txt"))
        shutil.copy(ROOT / "Cargo.toml", directory)
        self.write(".ci/test", "#!/bin/sh\nexit\n.ci/install lint\n")
        self.write(".ci/platforms", '#!/bin/sh\neval "$ACTION"\n')
        for path in ("server/src/lib.rs", "README.md", "docs/page.md", f"{SUITE}/test_old.py"):
            self.write(path, "")
        self.shell("git init")
        self.commit()

    def write(self, path, text):
        (self._directory / path).parent.mkdir(parents=True, exist_ok=True)
        (self._directory / path).write_text(text)

    def replace(self, path, old, new):
        text = (self._directory / path).read_text()
        assert old in text
        self.write(path, text.replace(old, new, 1))

    def shell(self, script):
        variables = {name: value for name, value in os.environ.items() if name in ("PATH", "HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN")}
        return subprocess.run(script, shell=True, cwd=self._directory, env=variables, capture_output=True, text=True, start_new_session=True)

    def commit(self):
        self.shell("git add --all && git -c user.name=test -c user.email=test@example.com commit --message change").check_returncode()

    def run(self, variables="", flags=""):
        """Returns the steps that have run, and whether the script has succeeded."""
        result = self.shell(f"{variables} .ci/full {flags} {' '.join(STEPS)}")
        return [step for step in STEPS if f"== {step}\n" in result.stdout], result.returncode == 0

    def missing(self):
        result = self.shell(".ci/full --missing")
        assert result.returncode == 1, "the other steps have never run"
        rows = dict(line.split(maxsplit=1) for line in result.stdout.splitlines() if line.startswith(" "))
        return {step: rows[step] for step in STEPS if step in rows}

    def inputs(self, steps):
        results = {step: self.shell(f".ci/full --inputs {step}") for step in steps}
        assert all(result.returncode == 0 and not result.stderr for result in results.values())
        return {step: result.stdout for step, result in results.items()}

    def steps_with_other_inputs(self, earlier):
        return {step for step, inputs in self.inputs(earlier).items() if inputs != earlier[step]}


@pytest.fixture(scope="module")
def first_inputs(tmp_path_factory):
    """The inputs of some steps in an unchanged clone."""
    return Clone(tmp_path_factory.mktemp("unchanged")).inputs(SAMPLE)


@pytest.fixture
def clone(tmp_path):
    return Clone(tmp_path)


@pytest.mark.parametrize(
    ("action", "state"),
    [("kill -TERM 0", "not run"), ("kill -KILL 0", "not run"), ("false", "FAILED"), ("touch server/src/new.rs", "not run")],
)
def test_next_run_repeats_only_the_step_that_has_not_passed(clone, action, state):
    assert clone.run(f"ACTION='{action}'") == ([*STEPS], False)
    assert clone.missing() == {SERVER_STEP: state}
    assert clone.run() == ([SERVER_STEP], True)
    clone.commit()
    assert clone.run() == ([], True)


def test_change_repeats_the_steps_that_use_the_file(clone):
    clone.run()
    for path, text, steps in [
        ("server/src/lib.rs", "changed", [SERVER_STEP]),
        ("core/src/new.rs", "", STEPS),
        ("docs/page.md", "Prose.\n", []),
    ]:
        clone.write(path, text)
        assert clone.run() == ([*steps], True), path
    clone.shell("rm server/src/lib.rs")
    assert clone.missing() == {SERVER_STEP: "outdated"}


@pytest.mark.parametrize(
    ("path", "text", "steps"),
    [
        ("new-directory/file", "", SAMPLE),
        ("server/new-crate/src/lib.rs", "", SAMPLE - {"random-commands"}),
        ("sim/Cargo.toml", "", SAMPLE),
        ("sim/src/new.rs", "", {"new-seeds", "release-seeds"}),
        ("fuzz/seeds/new", "", {"fuzz"}),
        ("server/console/assets/console.css", "", {"clients", "console"}),
        ("server/tools/src/shard/new.rs", "", PYTEST_SAMPLE),
        ("server/python-client/steadfast/new.py", "", {"clients"}),
        ("server/bench/event_loop_stalls.py", "", {"stalls"}),
        ("server/bench/charts.py", "", set()),
        ("deploy/helm/steadfast/values.yaml", "", {"clients", "kubernetes"}),
        ("docs/page.md", "```sh\nsteadfast check\n```\n", PYTEST_SAMPLE - {"chaos"}),
        ("docs/known-problems.md", "| `cost/work/name` | Slow. |\n", {"fuzz"}),
        (f"{SUITE}/test_new.py", "def test_one(): ...\n", {"clients"}),
        (f"{SUITE}/test_new.py", "pytestmark = [pytest.mark.full, pytest.mark.chaos]\n", {"chaos"}),
        (f"{SUITE}/test_new.py", "@pytest.mark.chaos\ndef test_one(): ...\n", {"chaos"}),
        (f"{SUITE}/test_new.py", "@pytest.mark.chaos\ndef test_one(): ...\ndef test_two(): ...\n", {"chaos", "clients"}),
        (f"{SUITE}/test_new.py", "def test_one(node, browser): ...\n", {"console", "clients"}),
        (f"{SUITE}/conftest.py", "", PYTEST_SAMPLE),
    ],
)
def test_file_is_an_input_only_of_the_steps_that_use_it(clone, first_inputs, path, text, steps):
    clone.write(path, text)
    assert clone.steps_with_other_inputs(first_inputs) == steps


@pytest.mark.parametrize(
    ("path", "old", "new", "steps"),
    [
        (".ci/full", "step_chaos() {\n", "# A comment.\nstep_chaos() {\n  # Another one.\n", set()),
        (".ci/full", "step_chaos() {\n", "step_chaos() {\n  true\n", {"chaos"}),
        (".ci/full", "step_new-seeds() {\n", "step_new-seeds() {\n  true\n", {"new-seeds", "release-seeds"}),
        (".ci/full", "build_dist() {\n", "build_dist() {\n  true\n", PYTEST_SAMPLE | {"stalls"}),
        (".ci/full", "\nsimulator=", "\nexport NEW=1\nsimulator=", SAMPLE),
        (".ci/install", "    book)", "    # A comment.\n    new) true ;;\n    book)", set()),
        (".ci/install", "chromium fonts", "firefox fonts", {"console"}),
        (".ci/install", "coredns=", "coredns>=", {"kubernetes"}),
        (".ci/install", "cargo-nextest=", "cargo-nextest>=", {"random-commands"}),
        (".ci/install", "once() {\n", "once() {\n  true\n", PYTEST_SAMPLE | {"random-commands"}),
    ],
)
def test_script_is_an_input_only_of_the_steps_that_run_the_changed_part(clone, first_inputs, path, old, new, steps):
    clone.replace(path, old, new)
    assert clone.steps_with_other_inputs(first_inputs) == steps


def test_new_step_uses_all_files(clone):
    clone.replace(".ci/full", "regular_steps=(", "step_new() { true; }\nregular_steps=(new ")
    assert " server/src/lib.rs\n" in clone.inputs(["new"])["new"]


def test_inputs_include_the_python_modules_that_they_import(clone):
    """conftest.py is left out, because it imports the modules of all fixtures."""
    imports = {}
    for path in [*ROOT.glob(f"{SUITE}/**/*.py"), *ROOT.glob("server/bench/*.py")]:
        text = path.read_text()
        clone.write(path.relative_to(ROOT), text)
        statements = re.findall(r"(?m)^\s*(?:import ([\w.]+)|from \.?([\w.]*) import (.+))", text)
        modules = [f"{plain}{package}/{name}" for plain, package, names in statements for name in ["", *re.findall(r"\w+", names)]]
        files = [base / f"{module.replace('.', '/').strip('/')}.py" for module in modules for base in (path.parent, ROOT / SUITE)]
        imports[str(path.relative_to(ROOT))] = {str(file.relative_to(ROOT)) for file in files if file.exists()}
    del imports[f"{SUITE}/conftest.py"]
    assert f"{SUITE}/harness/pages.py" in imports[f"{SUITE}/test_ci_results.py"]
    for step, inputs in clone.inputs(clone.shell(".ci/full --list").stdout.split()).items():
        used = set(inputs.split())
        assert not {(path, module) for path in used & imports.keys() for module in imports[path] - used}, f"see {step} in .ci/inputs.sh"


def test_run_with_other_settings_is_not_recorded(clone):
    assert clone.run("NEW_SEEDS=1") == clone.run() == clone.run("NEW_SEEDS=1") == ([*STEPS], True)


def test_failed_repetition_replaces_the_result(clone):
    clone.run()
    assert clone.run("ACTION=false", "--again") == ([*STEPS], False)
    assert clone.missing() == {SERVER_STEP: "FAILED"}


def test_inputs_that_cannot_be_listed_are_an_error(clone):
    clone.run()
    clone.shell("git init core/nested")
    assert clone.run() == ([], False)
