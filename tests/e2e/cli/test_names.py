"""Which instance or snapshot a name on the command line leads to."""

import io
import sys
from types import SimpleNamespace

import pytest

from fleet.cli.instances import names
from tests.support.api.cli_setup import created
from tests.support.api.served import served_on


@pytest.fixture(scope="module")
def served(request, tmp_path_factory):
    """A change of STRICT_NAMES applies at once."""
    with served_on(request, tmp_path_factory.mktemp("names"), workers=1) as running, running.admin() as admin:
        admin.put("/admin/config/SCHEDULER_CACHE_TIMEOUT", {"value": 0}).raise_for_status()
        running.node("n1")
        for namespace in ("shop", "lab"):
            admin.post("/auth/namespaces", {"name": namespace}).raise_for_status()
        yield running


def reserve(fleet, name):
    return created(fleet, "--external", name=name)["uuid"]


def state_of(fleet, uuid):
    return fleet("instance", "show", uuid, "--json").json["state"]


def answer_on_terminal(monkeypatch, answer):
    monkeypatch.setattr(names, "has_terminal", lambda: True)
    monkeypatch.setattr(sys, "stdin", io.StringIO(answer))


def test_own_namespace_comes_first(fleet):
    of_shop = reserve(fleet, "shop/web")
    reserve(fleet, "lab/web")
    refusal = fleet("instance", "show", "web").err
    assert f"{of_shop} is running on n1, in namespace shop" in refusal
    assert "write NAMESPACE/NAME" in refusal

    own = reserve(fleet, "web")

    assert fleet("instance", "show", "web", "--json").json["uuid"] == own
    assert fleet("instance", "show", "shop/web", "--json").json["uuid"] == of_shop


def test_commands_announce_a_foreign_instance_unless_its_namespace_is_given(fleet):
    reserve(fleet, "shop/files")
    for command in (
        "instance events {}",
        "instance update {} --tag a=b",
        "instance resize {} --memory +1M",
        "instance disk list {}",
        "operation list --instance {}",
        "decision list --instance {}",
        "explain --instance {} --reason resize --cpus 2",
    ):
        bare = fleet(*command.format("files").split())
        qualified = fleet(*command.format("shop/files").split())

        assert (bare.code, bare.err.count("means shop/files")) == (0, 1), bare
        assert (qualified.code, qualified.err.count("means")) == (0, 0), qualified


@pytest.mark.parametrize(("answer", "state"), [("\n", "running"), ("y\n", "deleted"), (None, "deleted")])
def test_delete_of_a_foreign_instance_asks_on_a_terminal(fleet, new_name, monkeypatch, answer, state):
    name = new_name("db")
    own = reserve(fleet, new_name("own"))
    foreign = reserve(fleet, f"shop/{name}")
    if answer is not None:
        answer_on_terminal(monkeypatch, answer)

    ended = fleet("instance", "delete", own, name)

    assert f"shop/{name}" in ended.err
    assert [state_of(fleet, own), state_of(fleet, foreign)] == [state, state]


@pytest.mark.parametrize(
    ("prefix", "is_own_snapshot", "questions"), [("", True, 1), ("", False, 1), ("shop/", False, 1), ("shop/", True, 0)]
)
def test_restore_asks_at_most_once(fleet, new_name, monkeypatch, prefix, is_own_snapshot, questions):
    name = new_name("db")
    uuid = reserve(fleet, f"shop/{name}")
    source = uuid if is_own_snapshot else "other"
    snapshot = SimpleNamespace(uuid="s", name="s", instance_uuid=source, instance_name="db", imported=False)
    monkeypatch.setattr("fleet.client.snapshots.Snapshots.get", lambda *_, **__: snapshot)
    monkeypatch.setattr("fleet.cli.commands.instance.has_terminal", lambda: True)
    answer_on_terminal(monkeypatch, "y\ny\n")

    assert fleet("instance", "restore", prefix + name, "--snapshot", "s").err.count("[y/N]") == questions


def test_unknown_name_does_not_stop_the_others(fleet):
    uuid = reserve(fleet, "shop/old")

    ended = fleet("instance", "delete", "lab/old", "shop/old")

    assert (ended.code, state_of(fleet, uuid)) == (1, "deleted")
    assert "no such instance: lab/old" in ended.err


def test_strict_names_keep_scripts_and_the_api_from_a_tenants_instance(fleet, served, admin, request):
    uuid = reserve(fleet, "shop/mail")
    admin.put("/admin/config/STRICT_NAMES", {"value": True}).raise_for_status()
    request.addfinalizer(lambda: admin.delete("/admin/config/STRICT_NAMES"))

    assert "did you mean shop/mail" in fleet("instance", "delete", "mail").err
    assert admin.delete("/instances/mail").status_code == 404
    assert state_of(fleet, uuid) == "running"
    assert fleet("instance", "delete", "shop/mail").code == 0


def test_snapshots_follow_the_same_rules(fleet, admin, monkeypatch):
    def begin_import(namespace):
        root = {"size_gb": 1, "size_bytes": 1024, "sha256": "0" * 64}
        answer = admin.post("/snapshot-imports", {"name": "nightly", "namespace": namespace, "root": root})
        assert answer.is_success, answer.text
        return answer.json()["uuid"]

    of_shop = begin_import("shop")
    answer_on_terminal(monkeypatch, "n\n")
    assert "nothing was changed" in fleet("snapshot", "delete", "nightly").err

    own = begin_import("system")

    assert fleet("snapshot", "delete", "nightly", "--json").json["uuid"] == own
    assert fleet("snapshot", "show", "shop/nightly", "--json").json["uuid"] == of_shop
    assert fleet("snapshot", "show", "shop/nightly", "--namespace", "lab").code == 2
