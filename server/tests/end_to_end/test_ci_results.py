""".ci/full continues where it has stopped, and repeats a step only if its inputs have changed."""

import os
import shutil
import subprocess

import pytest

from harness.pages import ROOT

# These steps only call another script, which the tests replace. The first does not use the server.
STEPS = CORE_STEP, SERVER_STEP = "random-commands", "platforms"


class Clone:
    """A repository that has the real scripts, and a few files in place of the sources."""

    def __init__(self, directory):
        self._directory = directory
        shutil.copytree(ROOT / ".ci", directory / ".ci", ignore=shutil.ignore_patterns("results.txt"))
        shutil.copy(ROOT / "Cargo.toml", directory)
        self.write(".ci/test", "#!/bin/sh\n")
        self.write(".ci/platforms", '#!/bin/sh\neval "$ACTION"\n')
        for path in ("server/src/lib.rs", "README.md", "docs/page.md", "docs/guides/page.md"):
            self.write(path, "")
        self.shell("git init")
        self.commit()

    def write(self, path, text):
        (self._directory / path).parent.mkdir(parents=True, exist_ok=True)
        (self._directory / path).write_text(text)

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
        ("docs/page.md", "```sh\nsteadfast check\n```\n", [SERVER_STEP]),
    ]:
        clone.write(path, text)
        assert clone.run() == ([*steps], True), path
    clone.shell("rm server/src/lib.rs")
    assert clone.missing() == {SERVER_STEP: "outdated"}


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
