"""The tables of docs/reference/events.md, which the tests compare with what the product writes."""

import re
from functools import cache
from pathlib import Path
from typing import NamedTuple

ROW, RENDERED, LOG = "event", "rendered", "log"
PAGE = Path(__file__).parents[3] / "docs/reference/events.md"


class Message(NamedTuple):
    text: str
    on: str
    kind: str
    level: str
    keys: list[str]

    def matches(self, message):
        return _pattern_of(self.text).fullmatch(message) is not None


@cache
def _pattern_of(text):
    return re.compile(re.sub(r"<[a-z_]+>", r"\\S+", re.escape(text)))


class NestedKeys(NamedTuple):
    of: str
    keys: list[list[str]]


_quoted = re.compile(r"`([^`]+)`").findall
_ROWS = [re.split(r" *\| *", line)[1:-2] for line in PAGE.read_text().splitlines() if line.startswith("| `")]
KNOWN = [Message(row[0].strip("`"), *row[1:4], _quoted(row[4])) for row in _ROWS if len(row) == 5]
FIGURES = [NestedKeys(row[0].strip("`"), list(map(_quoted, row[1].split(" or ")))) for row in _ROWS if len(row) == 2]
assert len(KNOWN) + len(FIGURES) == len(_ROWS) > 0

WAIVED = "no candidate admitted and some refused on demand alone, waiving demand guard"
DENIED = "instance placement denied"
GUARD = "schedule candidate refused by capacity guard"
