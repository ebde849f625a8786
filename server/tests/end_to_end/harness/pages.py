"""The code blocks of the Markdown pages."""

import re
import textwrap
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
PYTHON_PACKAGE_VERSION = VERSION.replace("-dev", ".dev0")  # the normal form of PEP 440
FENCED_BLOCK = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)


def code_blocks(text):
    """Returns the language and the code of each fenced block."""
    blocks = [(language, textwrap.dedent(code)) for _, language, code in FENCED_BLOCK.findall(text)]
    assert text.count("```") == 2 * len(blocks), "a code fence was not recognized"
    return blocks


def commands(page, heading):
    """Returns the code blocks between a heading of a page in `docs` and the next heading."""
    section = re.search(rf"(?ms)^##+ {re.escape(heading)}\n(.*?)(?=^##|\Z)", (ROOT / "docs" / page).read_text())
    if not section:
        raise LookupError(f"{page} has no heading {heading!r}")
    return [code for _, code in code_blocks(section[1])]
