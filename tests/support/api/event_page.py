"""The tables of docs/reference/events.md, which the tests compare with what the product writes."""

import re
from functools import cache
from pathlib import Path
from typing import NamedTuple

ROW, RENDERED, LOG = "event", "rendered", "log"
PAGE = Path(__file__).parents[3] / "docs/reference/events.md"
KIND_BY_HEADING = {
    "Events of instances": ROW,
    "Events of nodes, namespaces and the cluster": ROW,
    "Steps of a placement": RENDERED,
    "Log lines": LOG,
}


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


def _rows_under(heading):
    """Return the cells of each row in a section, without its note."""
    _, after = PAGE.read_text().split(f"\n## {heading}\n")
    section, _, _ = after.partition("\n## ")
    return [re.split(r" *\| *", line)[1:-2] for line in section.splitlines() if line.startswith("| `")]


_quoted = re.compile(r"`([^`]+)`").findall
KNOWN = [
    Message(text=text.strip("`"), on=on, kind=kind, level=level, keys=_quoted(keys))
    for heading, kind in KIND_BY_HEADING.items()
    for text, on, level, keys in _rows_under(heading)
]
FIGURES = [
    NestedKeys(of.strip("`"), list(map(_quoted, keys.split(" or "))))
    for of, keys in _rows_under("Figures within payloads")
]
assert len(KNOWN) + len(FIGURES) == PAGE.read_text().count("\n| `")

WAIVED = "no candidate admitted and some refused on demand alone, waiving demand guard"
DENIED = "instance placement denied"
GUARD = "schedule candidate refused by capacity guard"
