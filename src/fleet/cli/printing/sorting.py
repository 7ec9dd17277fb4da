"""The order of a list: `--sort` in every format, or else the natural order of names on a terminal."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Final, TypeVar

from typer import Option

from fleet.cli.outcome import Misused
from fleet.cli.printing.output import Output, plain
from fleet.model.input_errors import shown
from fleet.model.spelling import suggestion

Row = TypeVar("Row", bound=Mapping[str, Any])
BY_NAME: Final = ("name", "namespace")
_NUMBER: Final = re.compile(r"([0-9]{1,100})")


@dataclass(frozen=True, slots=True, kw_only=True)
class SortOptions:
    sort: Annotated[
        str | None, Option(metavar="[-]COLUMN,...", help="Order by these columns; a minus puts the largest first")
    ] = None

    def rows_to_read(self, limit: int | None) -> int | None:
        """`--sort -cpus --limit 5` means the five largest of all, and the API cannot sort."""
        return limit if self.sort is None else None

    def ordered(self, output: Output, rows: Sequence[Row], by_default: Sequence[str] = ()) -> list[Row]:
        """`by_default` orders the rows on a terminal, and settles ties. Scripts rely on the API's order."""
        keys = [] if self.sort is None else [key.strip() for key in self.sort.split(",")]
        if keys or output.is_for_terminal:
            keys += by_default
        ordered = list(rows)
        if not (keys and rows):
            return ordered
        fields = list(dict.fromkeys(field for row in rows for field in row))
        for key in reversed(keys):  # each sort keeps the order of equal rows
            column = _column(key.removeprefix("-"), fields)
            ordered = _sorted(ordered, column, descending=key.startswith("-"))
        return ordered


def natural_key(text: str) -> list[str | int]:
    """Put web-2 before web-10, and ignore case."""
    parts = _NUMBER.split(text.casefold())
    return [int(part) if position % 2 else part for position, part in enumerate(parts)]


def _column(given: str, fields: Sequence[str]) -> str:
    """A column may lack its unit or its ending: `memory` is `memory_mb`, and `created` is `created_at`."""
    for column in (given, f"{given}_mb", f"{given}_gb", f"{given}_bytes", f"{given}_at", f"{given}_seconds"):
        if column in fields:
            return column
    problem = f"--sort {shown(given)}: there is no such column{suggestion(given, fields)}"
    raise Misused(problem, "name a heading of the list, or a field of its --json")


def _sorted(rows: Sequence[Row], column: str, *, descending: bool) -> list[Row]:
    """Rows without a value come last in both directions."""
    known = [row for row in rows if row.get(column) not in (None, "")]
    unknown = [row for row in rows if row.get(column) in (None, "")]
    if all(isinstance(row[column], int | float) for row in known):
        known.sort(key=lambda row: row[column], reverse=descending)
    else:
        known.sort(key=lambda row: natural_key(plain(row[column])), reverse=descending)
    return known + unknown
