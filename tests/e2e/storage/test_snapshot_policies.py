"""Snapshot policies and the coverage, through the command line, the Python client and a real API."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from fleet.client import Client, Forbidden, NotFound
from fleet.ledger.db.database import Database
from tests.support.api.served import As, Fleet, Served, served_on
from tests.support.ledger.fleet_setup import execute

pytestmark = pytest.mark.system

NIGHTLY = "snapshot policy set --every 24h --keep 30 --window 01:00-05:00 --zone Europe/Berlin"


@pytest.fixture(scope="module", params=["mariadb", "sqlite"])
def served(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    with served_on(request, tmp_path_factory.mktemp("served"), workers=1) as running:
        running.node("n1")
        yield running


@pytest.fixture
def nightly(fleet: Fleet, admin: As) -> Iterator[None]:
    assert fleet(*NIGHTLY.split()).code == 0
    yield
    admin.delete("/snapshot-policy")


def client_of(served: Served, admin: As, namespace: str, *, read_only: bool = False) -> Client:
    body = {"name": f"key-{read_only}", "read_only": read_only}
    key = admin.post(f"/auth/namespaces/{namespace}/keys", body).json()["key"]
    return Client(served.url, namespace=namespace, key=key)


@pytest.mark.usefixtures("nightly")
def test_policy_is_changed_in_parts_and_removed(fleet: Fleet) -> None:
    changed = fleet("snapshot", "policy", "set", "--window", "any", "--json").json
    assert (changed["keep"], changed["window"], changed["namespace"]) == (30, None, None)
    assert "the cluster" in fleet("snapshot", "policy", "list").out

    assert "snapshots stay" in fleet("snapshot", "policy", "unset").out
    assert "the cluster has no snapshot policy" in fleet("snapshot", "policy", "show").err
    assert "--every: is required" in fleet("snapshot", "policy", "set", "--keep", "3").err


@pytest.mark.usefixtures("nightly")
def test_invalid_input_changes_nothing(fleet: Fleet, admin: As) -> None:
    refusals = {"--zone=Europe/Berln": "Europe/Berlin", "--window=02:00-02:00": "is empty", "--every=36h": "whole days"}
    for option, advice in refusals.items():
        ended = fleet("snapshot", "policy", "set", "--keep=1", option)
        assert ended.code != 0
        assert advice in " ".join(ended.err.split())

    assert admin.get("/snapshot-policy").json()["keep"] == 30


@pytest.mark.usefixtures("nightly")
def test_tenant_changes_only_its_own_policy(served: Served, admin: As) -> None:
    for name in ("shop", "other"):
        admin.post("/auth/namespaces", {"name": name}).raise_for_status()
    admin.call("PATCH", "/snapshot-policy?namespace=other", {"every_seconds": 3600}).raise_for_status()
    with client_of(served, admin, "shop") as client, client_of(served, admin, "shop", read_only=True) as reader:
        policies = client.snapshot_policies
        assert policies.get().namespace is None
        with pytest.raises(NotFound):
            policies.unset()
        with pytest.raises(NotFound):
            policies.set(namespace="other", keep=1)
        with pytest.raises(NotFound):
            policies.coverage(namespace="other")
        with pytest.raises(Forbidden):
            reader.snapshot_policies.set(every_seconds=60)

        assert policies.set(every_seconds=7200).namespace == "shop"
        assert [policy.namespace for policy in reader.snapshot_policies.list()] == [None, "shop"]

    admin.delete("/auth/namespaces/other").raise_for_status()
    assert [policy["namespace"] for policy in admin.get("/snapshot-policies").json()["items"]] == [None, "shop"]


@pytest.mark.usefixtures("nightly")
def test_coverage_and_status_show_the_guest_that_is_left_out(served: Served, fleet: Fleet, admin: As) -> None:
    for name in ("a-covered", "b-left-out"):
        created = fleet("instance", "create", name, "--cpus=1", "--memory=64", "--disk=1", "--snapshot-policy=off")
        assert created.code == 0, created
    with closing(Database(served.database_url)) as db:
        execute(db, "UPDATE instances SET state = 'stopped'")  # the node has no worker
    assert fleet("instance", "update", "a-covered", "--snapshot-policy=on").code == 0

    first = admin.get("/snapshot-coverage?limit=1").json()
    second = admin.get(f"/snapshot-coverage?limit=1&cursor={first['next_cursor']}").json()
    listed = [(guest["name"], guest["coverage"]) for guest in first["items"] + second["items"]]
    assert listed == [("b-left-out", "uncovered"), ("a-covered", "waiting")]
    assert admin.get(f"/snapshot-coverage?uuid={second['items'][0]['uuid']}").json()["items"] == second["items"]
    assert "policy_off" in fleet("snapshot", "coverage").out

    report = " ".join(fleet("status").out.split())
    assert "backups NO of the ledger: none yet" in report
    assert "guests - 0 of 2 saved on schedule, 1 uncovered, 1 waiting for a good snapshot" in report


def test_coverage_is_in_natural_order_only_on_a_terminal(
    served: Served, fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("web-2", "web-10"):
        assert fleet("instance", "create", name, "--cpus=1", "--memory=64", "--disk=1").code == 0
    with closing(Database(served.database_url)) as db:
        execute(db, "UPDATE instances SET state = 'stopped'")  # the node has no worker

    def names() -> list[str]:
        return [word for word in fleet("snapshot", "coverage").out.split() if word.startswith("web-")]

    assert names() == ["web-10", "web-2"]
    monkeypatch.setattr("fleet.cli.printing.output.terminal_width", lambda _stream: 120)
    assert names() == ["web-2", "web-10"]
