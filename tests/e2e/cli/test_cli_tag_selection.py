"""`--tag` in place of names. External instances need no worker; tests/soak/test_ssh.py has real guests."""

from contextlib import closing

import pytest

from fleet.cli.printing import question
from fleet.ledger.db.database import Database
from tests.support.api.cli_setup import created, room  # noqa: F401
from tests.support.ledger.fleet_setup import give_name


@pytest.fixture
def tag(new_name):
    return f"app={new_name('shop')}"


def reserve(fleet, name, tag):
    return created(fleet, "--external", "--tag", tag, name=name)["uuid"]


def remaining(fleet, tag):
    return {instance["uuid"] for instance in fleet("instance", "list", "--tag", tag, "--json").json["items"]}


def test_delete_stays_in_one_namespace_and_goes_on_after_a_refusal(fleet, served, tag):
    fleet("namespace", "create", "shop")
    protected = reserve(fleet, "db", tag)
    fleet("instance", "update", protected, "--protect")
    twins = [reserve(fleet, name, tag) for name in ("twin", "other")]
    with closing(Database(served.database_url)) as db:
        give_name(db, twins[1], "twin")
    foreign = reserve(fleet, "shop/web", tag)

    own = fleet("instance", "delete", "--tag", tag, "--yes", "--json")

    assert own.code == 1
    assert [item["instance"] for item in own.json["items"]] == twins
    assert [item["instance"] for item in own.json["refused"]] == ["db"]
    assert remaining(fleet, tag) == {protected, foreign}
    [item] = fleet("instance", "delete", "--tag", tag, "--namespace", "shop", "--yes", "--json").json["items"]
    assert item["uuid"] == foreign


def test_delete_asks_first_and_takes_only_what_it_has_listed(fleet, admin, tag, monkeypatch):
    listed = reserve(fleet, "listed", tag)
    late = {"name": "late", "cpus": 1, "memory_mb": 64, "external": True, "tags": dict([tag.split("=")])}

    assert "add --yes" in fleet("instance", "delete", "--tag", tag).err
    monkeypatch.setattr(question, "has_terminal", lambda: True)
    monkeypatch.setattr(question, "agrees", lambda _question: False)
    assert f"{listed}  system/listed (running)" in fleet("instance", "delete", "--tag", tag).err
    assert remaining(fleet, tag) == {listed}

    monkeypatch.setattr(question, "agrees", lambda _question: admin.post("/instances", late).is_success)
    assert fleet("instance", "delete", "--tag", tag).code == 0
    [left] = remaining(fleet, tag)
    assert left != listed


@pytest.mark.parametrize("command", ["instance start", "instance stop", "instance delete --yes", "snapshot create"])
def test_selection_must_be_clear(fleet, command):
    for options, code, problem in (
        ([], 2, "missing: an instance, or --tag"),
        (["--tag", ""], 2, "must not be empty"),
        (["--tag", "a", "--namespace", ""], 2, "must not be empty"),
        (["web", "--tag", "a"], 2, "cannot be combined"),
        (["web", "--namespace", "shop"], 2, "requires --tag"),
        (["--tag", "app="], 1, "no instance of namespace system has the tag app="),
    ):
        ended = fleet(*command.split(), *options)

        assert (ended.code, problem in ended.err) == (code, True), ended
