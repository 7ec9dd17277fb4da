"""What a terminal shows of a refusal, and what a pipe and `--verbose` keep."""

import pytest

from fleet.cli import app
from fleet.cli.outcome import CliRefusal
from fleet.sentences.plain_words import in_plain_words

PROBLEM = {
    "code": "out_of_capacity",
    "transient": True,
    "detail": "0 of 4 nodes fit: 4 sufficient_idle_memory",
    "brief": {"cause": "All are short of memory.", "closest": "The closest is n1."},
    "remedies": [
        *({"text": f"Ask for {number}.", "by": "caller"} for number in range(9)),
        {"text": "Wait.", "by": "time"},
    ],
}


@pytest.fixture
def shown(monkeypatch, capsys):
    def show(problem, width=80, verbose=False):
        for module in ("app", "printing.output"):
            monkeypatch.setattr(f"fleet.cli.{module}.terminal_width", lambda _stream: width)
        app.report_error(CliRefusal(problem), as_json=False, verbose=verbose)
        return capsys.readouterr().err.splitlines()

    return show


def test_a_terminal_gets_ten_lines_with_each_kind_of_remedy(shown):
    lines = [line.strip() for line in shown(PROBLEM)]

    assert lines[0] == "fleet: All are short of memory. The closest is n1."
    assert lines[1:4] == ["What would help:", "- Ask for 0.", "- Wait."]
    assert lines[9:] == ["Add --verbose for the details and 3 more remedies."]


def test_overlong_sentences_are_cut(shown):
    lines = shown(PROBLEM | {"brief": None, "detail": "word " * 500, "remedies": [{"text": "word " * 500}]})

    assert len(lines) == 10
    assert max(map(len, lines)) <= 80


@pytest.mark.parametrize("options", [{"width": None}, {"verbose": True}])
def test_a_pipe_and_verbose_get_everything(shown, options):
    lines = shown(PROBLEM, **options)

    assert (lines[0], len(lines)) == (f"fleet: {PROBLEM['detail']}", 12)


@pytest.mark.parametrize(
    ("stored", "plain"),
    [
        (
            (
                "out_of_capacity; 0 of 3 nodes fit: 1 sufficient_idle_memory (a, b), 1 sufficient_idle_memory (c), "
                "1 is its current node; more"
            ),
            "no node fits: 2 are short of memory and 1 is its current node; more",
        ),
        (
            "no room: memory_mb (limit 1024, used 1000, requested 64)",
            "no room: the request needs 64 MiB of memory, with 24 of 1024 free",
        ),
        ("cpus (limit 0, used 10, requested 5)", "the request needs 5 vCPUs, with 10 in use and 0 allowed"),
    ],
)
def test_stored_messages_lose_the_names_of_stages_and_counters(stored, plain):
    assert in_plain_words(stored) == plain
