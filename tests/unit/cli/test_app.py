"""Usage errors look like other errors: the problem, all missing arguments and a pointer to help."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest
import typer

from fleet.cli.app import SHORTCUTS, app, run
from fleet.cli.completion import candidates
from fleet.cli.outcome import REFUSED, UNREACHABLE, USAGE
from fleet.client import credentials
from fleet.placement.stage import all_strategies

ASKED = ("instance", "create", "x", "--memory", "64M")


@pytest.mark.parametrize(
    ("line", "expected", "help_of"),
    [
        (("claim", "create", "ci"), "missing: --cpus, --memory, --disk and --expires-in", "claim create"),
        (("claim", "create", "ci", "--cpus=1", "--disk", "1"), "missing: --memory and --expires-in", "claim create"),
        (("claim", "create", "--cpus", "1"), "missing: NAMESPACE, --memory, --disk and --expires-in", "claim create"),
        (("node", "show"), "missing: NAME", "node show"),
        ((*ASKED, "--cpus", "four"), "--cpus: 'four' is not a whole number", "instance create"),
        ((*ASKED, "--cpu", "1"), "there is no option --cpu; did you mean --cpus?", "instance create"),
        ((*ASKED, "--ram", "1G"), "there is no option --ram; did you mean --memory?", "instance create"),
        ((*ASKED, "--jsno"), "there is no option --jsno; did you mean --json?", "instance create"),
        (
            ("instance", "migrate", "x", "--node", "a"),
            "there is no option --node; did you mean --to?",
            "instance migrate",
        ),
        (("instance", "restart", "db"), "no such command 'restart'; did you mean reboot?", "instance"),
        (("instance", "rm", "db"), "no such command 'rm'; did you mean delete?", "instance"),
        (("node", "delete", "a"), "no such command 'delete'; did you mean remove?", "node"),
        (("instance", "top", "db"), "no such command 'top'", "instance"),
        (("instance", "select", "db"), "no such command 'select'", "instance"),
        (("instance", "store", "db"), "no such command 'store'", "instance"),
        (("instance", "stop", "db", "--for"), "there is no option --for", "instance stop"),
        (("instance", "resize", "db", "--max-memory"), "there is no option --max-memory", "instance resize"),
        (("node", "drian", "a"), "no such command 'drian'; did you mean drain?", "node"),
        ((*ASKED, "--nothing-like-it"), "there is no option --nothing-like-it", "instance create"),
        (("namespace", "events", "ci", "--limit", "0"), "--limit: 0 is below 1, the minimum", "namespace events"),
        (("capacity", "--gpus", "1"), "missing: --shape or --survive", "capacity"),
    ],
)
def test_usage_error_is_one_sentence(
    line: tuple[str, ...], expected: str, help_of: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(line) == USAGE

    read = capsys.readouterr()
    assert read.out == ""
    assert read.err.splitlines() == [f"fleet: {expected}", f"       fleet {help_of} --help"]


def test_node_name_in_place_of_a_command_points_to_use(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["host", "build-3"]) == USAGE

    assert "To select it: fleet node use build-3" in capsys.readouterr().err


def test_empty_update_is_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["node", "update", "sim-01"]) == USAGE

    assert capsys.readouterr().err.splitlines()[0] == "fleet: nothing to change"


def test_label_has_one_value(capsys: pytest.CaptureFixture[str]) -> None:
    labels = ("--label", "rack=a", "--label", "kind=x", "--label", "rack=b")

    assert run([*ASKED, "--cpus", "1", *labels]) == USAGE

    assert capsys.readouterr().err == "fleet: --label gives rack two values: 'a' and 'b'\n"


def test_database_without_tables_is_not_internal_error(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    config = tmp_path / "config"
    config.write_text(f"DATABASE_URL=sqlite:///{tmp_path}/empty.db\n")

    assert run(["ctl", "audit", "--config", str(config)]) == UNREACHABLE

    stderr = capsys.readouterr().err
    assert "the database has no tables yet" in stderr
    assert "fleet ctl migrate-db" in stderr


@pytest.mark.parametrize("form", [(), ("--json",)])
def test_write_failure_is_reported(form: tuple[str, ...]) -> None:
    command = [sys.executable, "-m", "fleet.cli.app", "config", "show", *form]
    with open("/dev/full", "w") as full:  # noqa: PTH123  # a device file
        ended = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, timeout=60, check=False)

    assert (ended.returncode, ended.stderr) == (
        REFUSED,
        "fleet: the output could not be written: No space left on device\n",
    )


def test_closed_output_is_not_error() -> None:
    command = f"{sys.executable} -m fleet.cli.app config show >&-"
    ended = subprocess.run(["sh", "-c", command], capture_output=True, text=True, timeout=60, check=False)

    assert (ended.returncode, ended.stderr) == (0, "")


def test_invalid_value_error_lists_accepted_values(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["ctl", "audit", "--since", "yesterday"]) == USAGE

    assert capsys.readouterr().err.startswith("fleet: --since: 'yesterday' is not a duration; write for example 30d")


def test_usage_error_is_available_as_json(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["node", "show", "--json"]) == USAGE

    assert json.loads(capsys.readouterr().out) == {"code": "usage", "detail": "missing: NAME"}


@pytest.mark.parametrize("line", [(), ("node",), ("ctl",)])
def test_no_command_prints_full_help(line: tuple[str, ...], capsys: pytest.CaptureFixture[str]) -> None:
    assert run(line) == USAGE

    read = capsys.readouterr()
    assert read.err.startswith(f"Usage: {' '.join(['fleet', *line])} [OPTIONS]")
    assert "..." not in read.err.replace("[ARGS]...", "")


def test_help_exits_0(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["--help"]) == 0

    assert capsys.readouterr().out.startswith("Usage: fleet [OPTIONS]")


def test_missing_config_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["ctl", "get-config", "--config", str(tmp_path / "none")]) == USAGE

    assert capsys.readouterr().err.splitlines()[-1] == f"       there is no {tmp_path / 'none'}"


@pytest.mark.parametrize(
    ("namespace", "hint"), [("ci", "fleet key create ci NAME"), ("system", "the service's ADMIN_KEY_FILE")]
)
def test_missing_key_error_explains_how_to_get_one(
    namespace: str, hint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("FLEET_KEY", "FLEET_KEY_FILE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(credentials, "INSTALLED_KEY", tmp_path / "none")

    assert run(["--as", namespace, "node", "list"]) == USAGE

    stderr = capsys.readouterr().err
    assert hint in stderr
    assert "--key-file FILE, FLEET_KEY" in stderr
    assert ("ADMIN_KEY_FILE" in stderr) == (namespace == "system")


def test_unreachable_service_gets_readable_message(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("FLEET_KEY", "a.b")

    assert run(["--url", "http://127.0.0.1:9", "node", "list"]) == UNREACHABLE

    assert capsys.readouterr().err.startswith(
        "fleet: http://127.0.0.1:9 does not answer (POST /auth): Connection refused"
    )


def test_continuation_lines_are_aligned(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["ctl", "get-config", "--config", f"{tmp_path}/none"]) == USAGE

    lines = capsys.readouterr().err.splitlines()
    assert lines[0].startswith("fleet: ")
    assert all(line.startswith(" " * 7) for line in lines[1:])


@pytest.mark.parametrize("line", ["help", "-h", "--json help", "help node show", "node help show", "node show -h"])
def test_help_has_several_spellings(line, capsys):
    assert run(line.split()) == 0

    assert capsys.readouterr().out.startswith("Usage: fleet node show " if "node" in line else "Usage: fleet [")


def test_help_imports_no_command():
    program = "import sys, fleet.cli.app as app; app.run(['--help']); print(*sys.modules, file=sys.stderr)"

    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)

    assert {"fleet.cli.commands", "urllib3", "pydantic", "numpy", "sqlalchemy"}.isdisjoint(ended.stderr.split())


@pytest.mark.parametrize(("group", "subcommand"), SHORTCUTS)
def test_shortcut_is_the_command_that_its_group_registers(group, subcommand):
    root = typer.main.get_command(app)
    root.load(group)
    registered = root.commands[group].commands[subcommand]

    root.load(group, subcommand)

    shortcut = root.commands[group].commands[subcommand]
    assert (shortcut.help, shortcut.epilog) == (registered.help, registered.epilog)
    assert [option.opts for option in shortcut.params] == [option.opts for option in registered.params]


def test_completion_offers_exactly_installed_strategies():
    assert candidates.strategies() == sorted(all_strategies())


@pytest.mark.parametrize(
    ("words", "hint"),
    [("exec web", "did you mean ssh?"), ("backup web", "instance --help"), ("web", "fleet instance show web")],
)
def test_unknown_verb_is_not_taken_for_a_name(words: str, hint: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["instance", *words.split()]) == USAGE

    message = capsys.readouterr().err
    assert hint in message
    assert ("To show it" in message) == (words == "web")
