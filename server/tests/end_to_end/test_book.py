"""The code blocks of the README, the tutorial and the guides run as they are, and print the output that the pages show.

All blocks of a page run in order in one shell, which stops at the first failure:

* `sh`: must succeed. Its output is not compared.
* `console`: lines that begin with `$ ` are commands, and the other lines are their exact output.
* `python`: runs as a program. If the next block is `text`, that block is its exact output.
* Any other `text` block, and `sql`, is an illustration. Other languages fail the test."""

import os
import re
import shlex
import subprocess
import sys

import pytest

from harness.pages import ROOT, code_blocks

TUTORIAL = "docs/getting-started.md"
GUIDES = sorted(str(path.relative_to(ROOT)) for path in ROOT.glob("docs/guides/*.md"))
# These guides need other libraries, so test_ai_guides.py runs them.
AI_GUIDES = ["docs/guides/agent-checkpoints.md", "docs/guides/semantic-cache.md"]

# An `sh` block that begins with one of these programs needs a toolchain or a network, and is not run.
EXCLUDED_PROGRAMS = ("cargo", "docker", "git", "pip")
# The number of such blocks on each page, so that no block is excluded by accident.
EXCLUDED_BLOCKS = {TUTORIAL: 1}


def extract_steps(page):
    """Returns the shell code and the expected output of each runnable block. The output is None if it is not compared."""
    blocks = code_blocks((ROOT / page).read_text())
    steps, excluded = [], 0
    for (language, code), (next_language, next_code) in zip(blocks, [*blocks[1:], (None, None)]):
        if language == "sh" and code.split()[0] in EXCLUDED_PROGRAMS:
            excluded += 1
        elif language == "sh":
            steps.append((code, None))
        elif language == "console":
            lines = code.splitlines(keepends=True)
            commands = "".join(line[2:] for line in lines if line.startswith("$ "))
            steps.append((commands, "".join(line for line in lines if not line.startswith("$ "))))
        elif language == "python":
            output = next_code if next_language == "text" else None
            assert output or page not in GUIDES, "a program in a guide must show its output"
            steps.append((f"{shlex.quote(sys.executable)} - <<'END'\n{code}END\n", output))
        else:
            assert language in ("text", "sql"), f"there is no rule for blocks in the language {language!r}"
    assert excluded == EXCLUDED_BLOCKS.get(page, 0), "EXCLUDED_BLOCKS is out of date"
    assert steps, "the page has no runnable block"
    return steps


def test_every_guide_is_found():
    assert GUIDES and GUIDES == sorted(f"docs/{link}" for link in re.findall(r"\((guides/.+)\)", (ROOT / "docs/SUMMARY.md").read_text()))


@pytest.mark.parametrize("page", ["README.md", TUTORIAL, *(guide for guide in GUIDES if guide not in AI_GUIDES)])
def test_page(page, private_host, require, binary, start_node, tmp_path):
    check_page(page, require, binary, start_node, tmp_path)


def check_page(page, require, binary, start_node, tmp_path):
    require("bash", "unshare")
    steps = extract_steps(page)
    if page != TUTORIAL:  # the tutorial starts its own nodes
        start_node(port=6379)

    (tmp_path / "steadfast").symlink_to(binary)
    # FAKETTY makes `steadfast cli` format replies as it does on a terminal.
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "TMPDIR": str(tmp_path), "FAKETTY": "1"}
    environment["PYTHONPATH"] = str(ROOT / "server/python-client")
    outputs = [tmp_path / f"output-{number}" for number in range(len(steps))]
    script = "".join(f"{{\n{code}}} >{shlex.quote(str(output))} 2>&1\n" for (code, _), output in zip(steps, outputs))
    (tmp_path / "page.sh").write_text(script)
    # The PID namespace ends with the shell, which kills any node that the page left in the background.
    shell = ["unshare", "--pid", "--mount-proc", "--kill-child", "bash", "-e", "page.sh"]
    try:
        status = subprocess.run(shell, cwd=tmp_path, env=environment, stdin=subprocess.DEVNULL, timeout=60).returncode
    except subprocess.TimeoutExpired:
        status = "timeout"

    started = [(code, expected, output.read_text()) for (code, expected), output in zip(steps, outputs) if output.exists()]
    for code, expected, actual in started:
        print(code, actual, sep="--- output:\n")  # pytest shows this transcript if the test fails
    assert status == 0, "the last block of the transcript failed"
    assert len(started) == len(steps), "a block ended the shell"
    for code, expected, actual in started:
        assert expected is None or actual == expected, code
