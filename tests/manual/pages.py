"""The code blocks of the manual's pages."""

import re
import textwrap
from dataclasses import dataclass

from tests.tidy.tree import ROOT

BLOCK = re.compile(r"(?ms)(?P<prose>.*?)^ *```(?P<language>\w*)\n(?P<code>.*?)^ *```\n")
FILE_NAME = re.compile(r"Write (?:the \w+ )?`(\w+\.\w+)`")
STEP = re.compile(r"(?m)^\d+\. ")


@dataclass(frozen=True)
class Block:
    language: str
    code: str
    file_name: str | None  # if the text before the block says "Write `NAME`"


def section(page: str, heading: str) -> str:
    """Return the text from a heading, or from the page's title, to the next heading."""
    [path] = ROOT.glob(f"docs/*/{page}")
    text = path.read_text()
    _, after = re.split(rf"(?m)^#+ {re.escape(heading)}\n", text)
    return after.partition("\n## ")[0]


def blocks(text: str) -> list[Block]:
    found = []
    for match in BLOCK.finditer(text):
        named = FILE_NAME.search(match["prose"])
        found.append(Block(match["language"], textwrap.dedent(match["code"]), named[1] if named else None))
    return found


def steps(text: str) -> list[list[Block]]:
    """Return the blocks of each numbered step."""
    return [blocks(step) for step in STEP.split(text)[1:]]
