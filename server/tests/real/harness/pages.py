"""The code blocks of the Markdown pages."""

import re
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
FENCED_BLOCK = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)


def code_blocks(text):
    """Returns the language and the code of each fenced block."""
    blocks = [(language, textwrap.dedent(code)) for _, language, code in FENCED_BLOCK.findall(text)]
    assert text.count("```") == 2 * len(blocks), "a code fence was not recognized"
    return blocks
