"""Output formats. Scripts rely on JSON, simple and CSV; the human format may change.

All formats escape control characters. Only a terminal gets wrapped lines, and never inside a word, so that names and
uuids can be copied. A width of None means that the output is not a terminal.

rich's console is imported where it is used, because tab completion, lists and the formats for scripts do without it.
"""

import csv
import itertools
import json
import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, TextIO

from rich.cells import cell_len

from fleet.cli.printing import plain_console
from fleet.cli.printing.encodings import is_unicode
from fleet.sentences.plain_words import in_plain_words

if TYPE_CHECKING:
    from rich.console import Console

GAP: Final = "  "
PIPE_WIDTH: Final = 240
FIELD_WIDTH_MIN: Final = 24
CELL_LINES_MAX: Final = 4
UNWRAPPED_COLUMNS: Final = frozenset({"uuid", "id", "name", "node", "at", "by"})
ESCAPE_LENGTH_MAX: Final = 256
ERROR_PREFIX: Final = "fleet: "
MESSAGE_FIELDS: Final = frozenset({"why", "reason", "refusal", "summary", "error", "waiting.reason"})

# Control characters, line separators and bidirectional overrides.
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
_ESCAPE: Final = re.compile(
    r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|[PX^_][^\x1b]*\x1b\\|[ -/]*[0-OQ-WYZ\\`-~])"
)
_MICROSECONDS: Final = re.compile(r"(?<=:\d\d)\.\d{6}Z$")
_FORMULA: Final = re.compile(r"(?!-[\d.]+(?:e[-+]\d+)?\Z)\s*[-+=@]")


class OutputFormat(StrEnum):
    HUMAN = "human"
    JSON = "json"
    SIMPLE = "simple"
    CSV = "csv"


class Output:
    def __init__(self, form: OutputFormat, *, verbose: bool = False) -> None:
        self.form = form
        self.is_human = form is OutputFormat.HUMAN
        self.is_json = form is OutputFormat.JSON
        self.width = terminal_width(sys.stdout)
        self.is_verbose = verbose
        self.is_for_terminal = self.is_human and self.width is not None
        self.is_brief = self.is_for_terminal and not verbose

    @cached_property
    def _console(self) -> "Console":
        return console()

    def reworded(self, text: str) -> str:
        return in_plain_words(text) if self.is_brief else text

    def listing(self, items: Sequence[Mapping[str, Any]], columns: Sequence[str], *, title: str = "items") -> None:
        """Print the given columns of the items. JSON contains all fields."""
        if self.is_brief:
            items = [_with_plain_messages(item) for item in items]
        if self.is_json:
            self.json({"items": list(items)})
        elif not self.is_human:
            self.rows([columns, *([item.get(name) for name in columns] for item in items)])
        elif not items:
            self.text(f"no {title}", style="dim")
        elif table := _table(items, columns, self.width, CELL_LINES_MAX):
            self._print_heading(table[0])
            print(*table[1:], sep="\n")
        else:  # No table fits: print one paragraph per item.
            for item in items:
                lines = [_cell(item, columns[0])]
                for field in (f"{name} {_cell(item, name)}" for name in columns[1:]):
                    if cell_len(lines[-1] + GAP + field) > (self.width or 0):
                        lines.append(GAP)
                    lines[-1] += GAP + field
                self.lines(wrap(self.reworded("\n".join(lines)), self.width))

    def _print_heading(self, heading: str) -> None:
        if plain_console.is_enough():
            plain_console.print_bold(heading)
        else:
            self._console.print(heading, style="bold")

    def fits(self, items: Sequence[Mapping[str, Any]], columns: Sequence[str]) -> bool:
        """Return whether each item fits on one line."""
        return _table(items, columns, self.width, 1) is not None

    def record(self, item: Mapping[str, Any]) -> None:
        from rich.text import Text

        fields = list(_flatten(item))
        if self.is_brief:
            fields = list(_with_plain_messages(dict(fields)).items())
        if self.is_json:
            self.json(item)
        elif self.form is OutputFormat.CSV:
            self.rows(zip(*fields, strict=True))
        elif self.form is OutputFormat.SIMPLE:
            # `key,value`, or `key,entry,value` for a map.
            for name, value in item.items():
                rows = [(name, *entry) for entry in value.items()] if isinstance(value, Mapping) else [(name, value)]
                self.lines(",".join(_simple_cell(cell, name) for cell in row) for row in rows)
        else:
            indent = max((len(name + GAP) for name, _ in fields), default=0)
            for name, value in fields:
                lines = wrap(plain(value), self.width and max(self.width - indent, FIELD_WIDTH_MIN), hang=0)
                self._console.print(Text.assemble((name.ljust(indent), "bold"), ("\n" + " " * indent).join(lines)))

    def rows(self, rows: Iterable[Sequence[Any]]) -> None:
        """Print rows in the simple or the CSV format."""
        if self.form is OutputFormat.CSV:
            csv.writer(sys.stdout, lineterminator="\n").writerows(map(_csv_cell, row) for row in rows)
        else:
            self.lines(",".join(map(plain, row)) for row in rows)

    def text(self, text: str = "", *, style: str = "", hang: int = 2) -> None:
        """Print text in the human format only."""
        if self.is_human:
            self._console.print("\n".join(wrap(self.reworded(text), self.width, hang=hang)), style=style or None)

    def lines(self, lines: Iterable[str]) -> None:
        for line in lines:
            print(printable(line, keep=""))

    def json(self, value: Any) -> None:
        print(printable(json.dumps(value, indent=2, ensure_ascii=not is_unicode(sys.stdout), default=str)))


def console(*, error: bool = False) -> "Console":
    """Return a console that interprets no markup, emoji codes or control characters in strings."""
    from rich.console import Console
    from rich.text import Text

    class EscapingConsole(Console):
        def render_str(self, text: str, **options: Any) -> Text:
            return super().render_str(printable(text), **options)

    stream = sys.stderr if error else sys.stdout
    width = None if stream.isatty() else PIPE_WIDTH
    return EscapingConsole(file=stream, highlight=False, emoji=False, markup=False, soft_wrap=True, width=width)


def terminal_width(stream: TextIO) -> int | None:
    if not stream.isatty():
        return None
    if plain_console.is_enough():
        return plain_console.width()
    from rich.console import Console

    return Console(file=stream).width


def echo(to: "Console", text: str, style: str = "", *, hang: int = 2) -> None:
    for line in wrap(text, to.width if to.is_terminal else None, hang=hang):
        to.print(line, style=style or None, markup=False, highlight=False, soft_wrap=True)


def note(text: str) -> None:
    echo(console(error=True), f"note: {text}", "dim")


def warn(text: str) -> None:
    echo(console(error=True), f"warning: {text}", "yellow")


def print_error(message: str, hint: str = "") -> None:
    from rich.text import Text

    width = terminal_width(sys.stderr)
    newline = "\n" + " " * len(ERROR_PREFIX)
    width = width and width - len(ERROR_PREFIX)
    text = Text.assemble((ERROR_PREFIX, "bold red"), newline.join(wrap(message, width, hang=0)))
    if hint:
        text.append(newline + newline.join(wrap(hint, width)), "dim")
    console(error=True).print(text)


def printable(text: str, keep: str = "\n") -> str:
    r"""Escape control characters as JSON does (`\u001b`), except those in `keep`."""
    return _CONTROL.sub(lambda match: match[0] if match[0] in keep else json.dumps(match[0])[1:-1], text)


def strip_escapes(chunks: Iterable[str]) -> Iterator[str]:
    """Remove terminal escape sequences from a stream, including those that span chunks."""
    rest = ""
    for chunk in chunks:
        text = _ESCAPE.sub("", rest + chunk)
        start = text.find("\x1b", max(0, len(text) - ESCAPE_LENGTH_MAX))
        text, rest = (text, "") if start < 0 else (text[:start], text[start:])
        yield printable(text.replace("\r", ""), keep="\n\t")


def plain(value: Any, *, nested: bool = False) -> str:
    """Format a value for a cell. Null is a dash, so that unknown is never read as zero."""
    if value in (None, "", [], {}):
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, Mapping):
        text = " ".join(f"{name}={plain(item, nested=True)}" for name, item in value.items())
    elif isinstance(value, list):
        text = " ".join(map(plain, value))
    else:
        return str(value)
    return f"({text})" if nested and len(value) > 1 else text


def abridge(items: Sequence[Any], limit: int, *, total: int = 0, separator: str = ", ") -> str:
    """Join the first `limit` items and count the rest. Pass `total` if `items` is already incomplete."""
    more = max(total, len(items)) - len(items[:limit])
    return separator.join(map(str, items[:limit])) + (f" and {more} more" if more else "")


def wrap(text: str, width: int | None, *, hang: int = 2) -> list[str]:
    """Escape and wrap text, indenting continuation lines by `hang`. Unlike textwrap, count wide characters as two."""
    paragraphs = printable(text).split("\n")
    if width is None:
        return paragraphs
    lines = []
    for paragraph in paragraphs:
        indent = min(len(paragraph) - len(paragraph.lstrip(" ")) + hang, width // 2)
        lines.append("")
        for spaces, word in re.findall(r"( *)([^ ]+)", paragraph.rstrip(" ")):  # Trailing spaces would backtrack.
            if lines[-1] and cell_len(lines[-1] + spaces + word) > width:
                lines.append(" " * min(indent, width - cell_len(word)) + word)
            else:
                lines[-1] += spaces + word
    return lines


def _table(
    items: Sequence[Mapping[str, Any]], columns: Sequence[str], width: int | None, lines_max: int
) -> list[str] | None:
    """Return the header and the rows, or None if a word would be cut or a row needs more than `lines_max` lines.

    `rich.Table` takes about 6 s for 6,000 rows with columns that must not wrap.
    """
    headers = list(columns)
    cells = [[_cell(item, name) for item in items] for name in columns]
    widths = [_widest([header, *column]) for header, column in zip(headers, cells, strict=True)]
    available = sum(widths) if width is None else width - len(GAP) * (len(columns) - 1)
    if sum(widths) > available:  # Wrap the headers first, then the widest columns.
        headers = [name.replace("_", " ") for name in columns]
        minimums = []
        for index, (header, column) in enumerate(zip(headers, cells, strict=True)):
            words = column if header in UNWRAPPED_COLUMNS else " ".join(column).split()
            minimums.append(_widest(header.split() + words))
            widths[index] = min(available, _widest(header.split() + column))
        if sum(minimums) > available:
            return None
        while sum(widths) > available:
            widths[max(range(len(widths)), key=lambda index: widths[index] - minimums[index])] -= 1
    numeric = [all(isinstance(item.get(name), int | float | None) for item in items) for name in columns]
    rows = []
    for row in (headers, *zip(*cells, strict=True)):
        wrapped = [wrap(cell, size, hang=0) for cell, size in zip(row, widths, strict=True)]
        lines = list(itertools.zip_longest(*wrapped, fillvalue=""))
        if row is not headers and len(lines) > lines_max:
            return None
        rows.append("\n".join(GAP.join(map(_pad, line, widths, numeric)).rstrip() for line in lines))
    return rows


def _with_plain_messages(item: Mapping[str, Any]) -> Mapping[str, Any]:
    return {**item, **{name: in_plain_words(item[name]) for name in MESSAGE_FIELDS if isinstance(item.get(name), str)}}


def _widest(texts: Iterable[str]) -> int:
    return max(map(cell_len, texts))


def _pad(text: str, width: int, align_right: bool) -> str:
    padding = " " * (width - cell_len(text))
    return padding + text if align_right else text + padding


def _cell(item: Mapping[str, Any], column: str) -> str:
    return _MICROSECONDS.sub("Z", printable(plain(item.get(column)), keep=""))


def _simple_cell(value: Any, field: str) -> str:
    """Lists and maps are JSON. In `metadata` they are Python literals, which scripts for Shaken Fist parse."""
    if isinstance(value, Mapping | list) and field != "metadata":
        return json.dumps(value, default=str)
    return "" if value is None else str(value)


def _csv_cell(value: Any) -> str:
    """Prefix text that a spreadsheet would run as a formula with an apostrophe."""
    text = "" if value in (None, "", [], {}) else printable(plain(value))
    return f"'{text}" if _FORMULA.match(text) else text


def _flatten(item: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for name, value in item.items():
        if isinstance(value, Mapping) and value:
            yield from _flatten(value, f"{prefix}{name}.")
        else:
            yield printable(f"{prefix}{name}", keep=""), value
