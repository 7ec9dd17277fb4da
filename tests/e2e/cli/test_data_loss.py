"""Which commands ask before they destroy data, and that nothing changes without a yes."""

import io
import sys
from contextlib import closing

import pytest

from fleet.client import Client
from fleet.ledger.db.database import Database
from tests.support.api.cli_setup import created, room  # noqa: F401 - an autouse fixture
from tests.support.ledger.fleet_setup import execute

QUESTION = "[y/N]"
SNAPSHOT = {"uuid": "1", "name": "nightly", "namespace": "system"}
COMMANDS = (
    "instance delete {name}",
    "instance restore {name} --snapshot nightly",
    "instance update {name} --snapshot-keep 2",
    "snapshot delete nightly",
    "snapshot policy set --keep 2",
    "node evacuate cli --fenced --rebuild",
    "node evacuate cli --fenced --restore",
    "node evacuate cli --fenced --snapshot {name}=nightly",
    "operation retry {failed_delete}",
)


class Keyboard(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture
def on_terminal(fleet, monkeypatch):
    def command(words, answer="\n"):
        with monkeypatch.context() as terminal:
            terminal.setattr(sys, "stdin", Keyboard(answer))
            terminal.setattr(sys.stderr, "isatty", lambda: True)
            return fleet(*words.split())

    return command


@pytest.fixture
def db(served):
    with closing(Database(served.database_url)) as database:
        yield database


def state_of(fleet, instance):
    return fleet("instance", "show", instance["uuid"], "--json").json["state"]


class Sent(BaseException):
    """The command has gone on to its change."""


@pytest.mark.parametrize("command", COMMANDS)
def test_change_is_sent_only_after_a_yes(fleet, admin, db, on_terminal, new_name, monkeypatch, *, command):
    name = new_name("db")
    instance = created(fleet, name=name)
    execute(db, "UPDATE operations SET kind = 'delete', state = 'failed' WHERE uuid = :id", id=instance["operation_id"])
    schedule = "JSON_SET(request, '$.snapshot_every_seconds', 3600)"
    execute(db, f"UPDATE instances SET request = {schedule} WHERE uuid = :id", id=instance["uuid"])
    admin.call("PATCH", "/snapshot-policy", {"every_seconds": 86_400, "keep": 7}).raise_for_status()
    words = command.format(name=name, failed_delete=instance["operation_id"])
    request = Client.request

    def only_reads(client, method, path, *arguments, **options):
        if method != "GET":
            raise Sent
        if path.startswith("/snapshots/"):  # this API has no worker that could take one
            return SNAPSHOT | {"instance_uuid": instance["uuid"]}
        return request(client, method, path, *arguments, **options)

    monkeypatch.setattr(Client, "request", only_reads)

    declined = on_terminal(words)
    assert (declined.code, declined.err.count(QUESTION)) == (2, 1), declined
    with pytest.raises(Sent):
        on_terminal(words, "y\n")
    with pytest.raises(Sent):
        on_terminal(f"{words} --yes")
    with pytest.raises(Sent):
        fleet(*words.split())


def test_command_line_of_the_last_release_is_told_to_ask(admin):
    assert admin.get("/client-settings").json() == {"confirm_data_loss": True}


def test_delete_asks_once_for_all_and_names_their_disks(fleet, on_terminal):
    doomed = [created(fleet, name=name) for name in ("one", "two")]

    declined = on_terminal("instance delete one two unknown")

    assert declined.err.count(QUESTION) == 1
    assert "this deletes two (creating) with all data on its disks: root (1 GiB)" in declined.err
    assert " ".join(declined.err.split()).count("it has no usable snapshot") == 2
    assert [state_of(fleet, instance) for instance in doomed] == ["creating"] * 2


def test_delete_names_the_snapshot_that_stays(fleet, on_terminal, new_name, monkeypatch):
    name = new_name("db")
    created(fleet, name=name)
    ready = SNAPSHOT | {"state": "ready", "taken_at": "2020-01-01T00:00:00Z"}
    iterate = Client.iterate

    def with_snapshot(client, path, **query):  # this API has no worker that could take one
        return iter([ready]) if path == "/snapshots" else iterate(client, path, **query)

    monkeypatch.setattr(Client, "iterate", with_snapshot)

    question = " ".join(on_terminal(f"instance delete {name}").err.split())

    assert "its snapshots stay, the last from " in question
    assert " ago (nightly)" in question


def test_what_destroys_no_data_does_not_ask(fleet, on_terminal):
    created(fleet, "--external", name="reserved")

    for words in ("instance delete reserved", "node evacuate cli --rebuild --dry-run"):
        assert QUESTION not in on_terminal(words).err


def test_tenant_is_asked_and_deletes_only_what_it_has_confirmed(
    served, fleet, admin, on_terminal, monkeypatch, tmp_path
):
    admin.post("/auth/namespaces", {"name": "shop"}).raise_for_status()
    (tmp_path / "key").write_text(admin.post("/auth/namespaces/shop/keys", {"name": "k"}).json()["key"])
    first = created(fleet, name="shop/web")
    second = created(fleet, name="shop/next")

    def swap_names_and_agree(_question):
        admin.call("PATCH", f"/instances/{first['uuid']}", {"name": "old"}).raise_for_status()
        admin.call("PATCH", f"/instances/{second['uuid']}", {"name": "web"}).raise_for_status()
        return True

    monkeypatch.setattr("fleet.cli.printing.question.agrees", swap_names_and_agree)

    assert on_terminal("--as shop --key-file key instance delete web").code == 0
    assert (state_of(fleet, first), state_of(fleet, second)) == ("deleting", "creating")
