"""The completion without typer offers what typer offers, and leaves the other lines to it."""

import json

import pytest

from fleet.cli.app import run
from fleet.cli.completion import bash_completion, candidates, command_words
from fleet.cli.completion.bash_completion import EACH, FIRST, SOURCES
from fleet.cli.outcome import INTERRUPTED

TYPED_BEFORE = {FIRST: [""], EACH: ["", "one two"]}
LINES = [
    f"{command} {typed}"
    for command, sources in SOURCES.items()
    for place in sources
    for typed in TYPED_BEFORE.get(place, [place])
]
WORDS = {path.removeprefix("fleet"): words for path, words in json.loads(command_words.TABLE.read_text()).items()}


@pytest.fixture(autouse=True)
def listed_names(monkeypatch):
    """Each list of the API has one name that shows which list was read."""

    def iterate(_session, path, **_query):
        return [{"namespace": "team", "name": f"of-{path[1:]}"}, {"namespace": "team", "name": "web"}]

    monkeypatch.setenv("FLEET_KEY", "a.b")
    monkeypatch.setenv("FLEET_NAMESPACE", "team")
    monkeypatch.setattr("fleet.client.session.Session.iterate", iterate)


def pressed_tab(typed: str, incomplete: str = "") -> dict[str, str]:
    words = ["fleet", *typed.split()]
    return {
        "_FLEET_COMPLETE": "complete_bash",
        "COMP_WORDS": "\n".join([*words, incomplete]),
        "COMP_CWORD": str(len(words)),
    }


@pytest.mark.parametrize(
    ("typed", "incomplete"),
    [
        *((line, "") for line in LINES),
        *((command, "") for command, words in WORDS.items() if words["commands"]),
        *((command, "-") for command in WORDS),
        ("", "inst"),
        ("instance", "st"),
        ("instance create web --cpus 2 --host=a --tag b", "--"),
        ("instance create web --json --as team", "--"),
        ("instance stop web --wait", "--"),
        ("instance show", "w"),
        ("instance show", "'w'"),
        ("instance show", "team/"),
        ("instance show", "nothing"),
        ("node show", "team/"),
        ("explain --memory 4 --json --strategy", "b"),
        ("instance migrate web --to", "of"),
    ],
)
def test_answer_is_that_of_typer(typed, incomplete, monkeypatch, capsys):
    variables = pressed_tab(typed, incomplete)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert run([]) == 0
    of_typer = capsys.readouterr()

    assert bash_completion.answer(variables)

    answered = capsys.readouterr()
    assert sorted(answered.out.splitlines()) == sorted(of_typer.out.splitlines())  # bash sorts them
    assert answered.err == of_typer.err


def test_words_after_the_cursor_are_ignored(capsys):
    assert bash_completion.answer({"COMP_WORDS": "fleet instance stop w --wait", "COMP_CWORD": "3"})

    assert capsys.readouterr().out == "web\n"


@pytest.mark.parametrize(
    ("typed", "incomplete"),
    [
        ("host", "sh"),
        ("--json", "inst"),
        ("instance list", "--state=r"),
        ("instance ssh web --", "-"),
        ("instance show", "'open"),
        ("instance show web", ""),
        ("instance list --state", "="),
        ("instance list --limit", ""),
        ("instance stop --tag a", ""),
        ("--as team instance show", ""),
        ("instance list --as team --name", ""),
        ("instance list --as=team --name", ""),
    ],
)
def test_other_lines_are_left_to_typer(typed, incomplete, capsys):
    assert not bash_completion.answer(pressed_tab(typed, incomplete))

    assert capsys.readouterr() == ("", "")


def test_admin_gets_the_instances_of_tenants_with_their_namespace(monkeypatch, capsys):
    monkeypatch.delenv("FLEET_NAMESPACE")

    assert bash_completion.answer(pressed_tab("instance show"))

    assert capsys.readouterr().out.split() == ["team/of-instances", "team/web"]


def test_missing_key_offers_nothing(monkeypatch, tmp_path, capsys):
    monkeypatch.delenv("FLEET_KEY")
    monkeypatch.setenv("FLEET_KEY_FILE", str(tmp_path / "missing"))

    assert bash_completion.answer(pressed_tab("node show"))

    assert capsys.readouterr() == ("\n", "")


def test_interrupt_prints_no_traceback(monkeypatch):
    def interrupt():
        raise KeyboardInterrupt

    monkeypatch.setattr(candidates, "strategies", interrupt)

    with pytest.raises(SystemExit) as ended:
        bash_completion.answer(pressed_tab("explain --strategy"))

    assert ended.value.code == INTERRUPTED
