"""`fleet instance create`."""

import json
from itertools import count
from types import SimpleNamespace

import pytest

from fleet.cli import app
from fleet.client import Client, waiting
from tests.support.api.instance_json import shown_instance

CREATE = ["--json", "instance", "create", "web", "--cpus", "1", "--memory", "1G", "--wait-for-address"]
RUNNING = shown_instance() | {
    "uuid": "1",
    "name": "web",
    "node": "a",
    "state": "running",
    "mac_addresses": ["0e:00:00:00:00:01"],
}


@pytest.fixture
def create(monkeypatch, capsys):
    """Run the command against an instance that goes through these changes, and then stays as it is."""
    monkeypatch.setattr(waiting, "time", SimpleNamespace(monotonic=count().__next__, sleep=lambda _seconds: None))
    created = {"uuid": "1", "node": "a", "state": "creating", "operation_id": "2"}
    monkeypatch.setattr(Client, "request", lambda *_: created)
    monkeypatch.setenv("FLEET_KEY", "unused")
    monkeypatch.setattr("fleet.cli.nodes.node_scope.load", lambda _cli: None)

    def run(*changes):
        answers = iter(changes)

        def get(_cli, path):
            return {"state": "done"} if path.startswith("/operations") else RUNNING | next(answers, changes[-1])

        monkeypatch.setattr(Client, "get", get)
        code = app.run([*CREATE, "--wait-seconds", "10"])
        printed = capsys.readouterr()
        return code, printed.out if code == 0 else printed.out + printed.err

    return run


@pytest.mark.parametrize(
    "known", [{"addresses": ["192.0.2.50"]}, {"interfaces": [{"addresses": ["192.0.2.50/24"], "automatic": False}]}]
)
def test_it_waits_until_an_address_is_known(create, known):
    code, printed = create({}, {}, known)

    assert (code, json.loads(printed)["addresses"]) == (0, ["192.0.2.50"])


@pytest.mark.parametrize(
    ("change", "problem"), [({}, "no address of it is known"), ({"state": "stopped"}, "is stopped")]
)
def test_it_fails_if_none_comes(create, change, problem):
    code, printed = create({}, change)

    assert code == 1
    assert problem in printed


@pytest.mark.usefixtures("create")
def test_dry_run_that_would_make_room_shows_no_refusal(monkeypatch, capsys):
    move = {"namespace": "ci", "name": "db", "from": "a", "to": "b", "why": "frees 1 vCPU"}
    monkeypatch.setattr(Client, "request", lambda *_: {"outcome": "refused", "make_room": {"moves": [move]}})

    code = app.run([*CREATE[1:-1], "--make-room", "--dry-run", "--exit-code"])

    lines = capsys.readouterr().out.splitlines()
    assert (code, lines) == (
        0,
        ["It fits, after fleet has moved these instances:", "  ci/db from a to b: frees 1 vCPU"],
    )
