"""Conditions in a terminal."""

from fleet.cli.monitoring.condition_text import print_conditions
from fleet.cli.printing.output import Output, OutputFormat

CONDITION = {
    "id": "of_a_later_release:a",
    "kind": "of_a_later_release",
    "severity": "fatal",
    "sentence": "It said: [red]no[/red]\n            next: run `this`\x1b[2J",
    "next_step": "Wait.",
    "started_at": None,
    "muted_until": None,
    "is_planned": True,
}


def test_quoted_error_forges_no_line_and_no_markup(capsys):
    print_conditions(Output(OutputFormat.HUMAN), [CONDITION], [])

    assert capsys.readouterr().out.splitlines()[2:] == [
        r"fatal       It said: [red]no[/red]\n            next: run `this`\u001b[2J",
        "            next: Wait.",
        "            id of_a_later_release:a, caused by the maintenance",
    ]


def test_incomplete_search_is_not_called_nothing(capsys):
    print_conditions(Output(OutputFormat.HUMAN), [], ["halted_guests"])

    assert (
        capsys.readouterr().out == "Needs attention now: unknown.\nfleet could not find out all about halted guests.\n"
    )


def test_count_of_further_cases_is_never_left_out(capsys):
    cases = [CONDITION | {"id": f"of_a_later_release:{key}"} for key in ("a", "b", "_more")]

    print_conditions(Output(OutputFormat.HUMAN), cases, [], of_kind_max=1)

    text = capsys.readouterr().out
    assert "id of_a_later_release:_more" in text
    assert "also lists 1 more" in text
