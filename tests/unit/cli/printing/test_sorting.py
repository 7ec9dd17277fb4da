import pytest

from fleet.cli.outcome import Misused
from fleet.cli.printing import output
from fleet.cli.printing.output import Output, OutputFormat
from fleet.cli.printing.sorting import SortOptions

ROWS = [
    {"name": "web-10", "memory_mb": 512, "address": "192.0.2.10"},
    {"name": "Web-2", "memory_mb": 2048, "address": ""},
    {"name": "db", "memory_mb": 512, "address": "192.0.2.9"},
    {"name": "9lives", "memory_mb": None, "address": None},
]
AS_READ = "web-10 Web-2 db 9lives"


@pytest.mark.parametrize(
    ("form", "width", "sort", "expected"),
    [
        (OutputFormat.HUMAN, 80, None, "9lives db Web-2 web-10"),
        (OutputFormat.HUMAN, None, None, AS_READ),
        (OutputFormat.JSON, 80, None, AS_READ),
        (OutputFormat.CSV, 80, None, AS_READ),
        (OutputFormat.SIMPLE, 80, None, AS_READ),
        (OutputFormat.JSON, None, "-memory", "Web-2 db web-10 9lives"),
        (OutputFormat.HUMAN, 80, "memory_mb, -name", "web-10 db Web-2 9lives"),
        (OutputFormat.HUMAN, 80, "address", "db web-10 9lives Web-2"),
    ],
)
def test_order(monkeypatch, form, width, sort, expected):
    monkeypatch.setattr(output, "terminal_width", lambda _stream: width)

    rows = SortOptions(sort=sort).ordered(Output(form), ROWS, ["name"])

    assert " ".join(row["name"] for row in rows) == expected


@pytest.mark.parametrize(("sort", "problem"), [("nmae", "did you mean name"), ("", "no such column")])
def test_unknown_column_is_refused(sort, problem):
    with pytest.raises(Misused, match=problem):
        SortOptions(sort=sort).ordered(Output(OutputFormat.HUMAN), ROWS)
