"""Explaining and migrating an existing instance, over HTTP and in the CLI."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan, SettleCharge, Written
from fleet.ledger.records.instances import InstanceChange
from fleet.model.lifecycle import InstanceState
from tests.support.api.served import As, Ended, Names, Served, assert_problem


@pytest.fixture
def pair(served: Served, admin: As, new_name: Names) -> Iterator[tuple[str, str]]:
    """Two nodes of this test's own, the first of them small."""
    label = new_name("pair")
    names = (f"{label}-a", f"{label}-b")
    for name, threads in zip(names, (1, 16), strict=True):
        body = {"name": name, "backend": "simulated", "labels": {"pair": label}}
        assert admin.post("/nodes", body).status_code == 201
        served.node(name, cpu_schedulable=threads, cpu_threads=threads)
    yield names
    for name in names:
        admin.post(f"/nodes/{name}/cordon", {})


@pytest.fixture
def instance(served: Served, owner: As, pair: tuple[str, str]) -> str:
    """A running instance on the first node that is eligible for both."""
    label = pair[0].removesuffix("-a")
    body = {"name": "web", "cpus": 2, "memory_mb": 64, "placement": {"labels": {"pair": label}}, "strategy": "binpack"}
    # The deciding process must see both nodes. An explain request makes it read every node, and this client's
    # connection stays with that process.
    assert ask(owner, body)["ranked"] == list(pair)
    made = owner.post("/instances", body).json()
    assert made["node"] == pair[0], made
    db = Database(served.database_url)

    proved = InstanceChange(uuid=made["uuid"], states={InstanceState.CREATING}, to_state=InstanceState.RUNNING)
    assert apply(db, [Plan(charge=SettleCharge(made["uuid"]), changes=(proved,))]) == [Written()]
    db.close()
    return str(made["uuid"])


def ask_again(caller: As, instance: str, reason: str, **more: Any) -> Any:
    return ask(caller, {"instance": instance, "reason": reason, **more})


def ask(caller: As, body: dict[str, Any]) -> Any:
    answer = caller.post("/placements/explain", body)
    assert answer.status_code == 200, answer.text
    return answer.json()


def dropped(decision: dict[str, Any], stage: str) -> dict[str, Any]:
    (found,) = [item["dropped"] for item in decision["stages"] if item["name"] == stage]
    return dict(found)


def test_owner_sees_destination_and_nothing_changes(owner: As, pair: tuple[str, str], instance: str) -> None:
    before = owner.get(f"/instances/{instance}").json()
    moved = ask_again(owner, instance, "migrate")
    nowhere = ask_again(owner, instance, "evacuate", destinations=[])

    assert moved["ranked"] == [pair[1]]
    assert dropped(moved, "scheduling_state")[pair[0]]["reason"] == "migration_source"
    assert (nowhere["outcome"], nowhere["code"]) == ("refused", "no_schedulable_nodes")
    assert [one["change"][0]["field"] for one in nowhere["remedies"]][:1] == ["destinations"]
    assert owner.get(f"/instances/{instance}").json() == before


def test_resize_is_explained_by_its_increase(owner: As, pair: tuple[str, str], instance: str) -> None:
    stays, moves = ask_again(owner, instance, "resize", cpus=3), ask_again(owner, instance, "resize", cpus=8)

    assert stays["ranked"] == list(pair)
    assert moves["ranked"] == [pair[1]]
    assert dropped(moves, "sufficient_idle_cpu")[pair[0]]["requested_cpus"] == 6
    assert ask_again(owner, instance, "resize")["ranked"] == list(pair)


def test_operator_may_ask_about_named_node(admin: As, pair: tuple[str, str], instance: str) -> None:
    assert ask_again(admin, instance, "migrate", node=pair[1])["ranked"] == [pair[1]]
    here = admin.post("/placements/explain", {"instance": instance, "reason": "migrate", "node": pair[0]})
    assert pair[0] in assert_problem(here, 409, "conflict")["detail"]
    unknown = ask_again(admin, instance, "migrate", node="no-such-node")
    assert (unknown["outcome"], unknown["code"]) == ("refused", "node_not_found")


def test_instance_is_hidden_from_other_namespace(served: Served, new_name: Names, instance: str) -> None:
    with served.namespace(new_name("other")) as stranger:
        for uuid in (instance, "11111111-1111-4111-8111-111111111111"):
            answer = stranger.post("/placements/explain", {"instance": uuid, "reason": "migrate"})
            assert assert_problem(answer, 404, "not_found")["detail"] == "no such instance"


def test_all_request_errors_are_reported_together(owner: As, instance: str) -> None:
    body = {"instance": 5, "reason": "fork", "cpus": 0, "memory_mb": True, "image": "x"}
    document = assert_problem(owner.post("/placements/explain", body), 400, "invalid_request")
    assert {item["field"] for item in document["errors"]} == {"instance", "reason", "cpus", "memory_mb", "image"}

    mixed = {"instance": instance, "reason": "migrate", "cpus": 3}
    document = assert_problem(owner.post("/placements/explain", mixed), 400, "invalid_request", "cpus")
    assert "belongs to a resize" in document["detail"]
    assert_problem(owner.post("/placements/explain", {"reason": "migrate"}), 400, "invalid_request", "instance")
    assert_problem(owner.post("/placements/explain", {"memory_mb": 64}), 400, "invalid_request", "cpus")


def test_cli_explains_existing_instance(fleet: Callable[..., Ended], pair: tuple[str, str], instance: str) -> None:
    moved = fleet("explain", "--instance", instance, "--reason", "migrate")
    grown = fleet("explain", "--instance", instance, "--reason", "resize", "--cpus", "8", "--json")
    listed = fleet("explain", "--instance", instance, "--reason", "evacuate", "--destination", pair[1], "--json")

    assert moved.code == grown.code == listed.code == 0
    assert f"{pair[1]} is the only one of" in moved.out
    assert grown.json["ranked"] == listed.json["ranked"] == [pair[1]]


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("--instance", "1", "--reason", "fork"), "--reason"),
        (("--instance", "1"), "--reason"),
        (("--reason", "migrate", "--cpus", "1", "--memory", "64"), "--instance"),
        (("--instance", "1", "--reason", "migrate", "--region", "eu"), "--region"),
    ],
)
def test_conflicting_flags_are_usage_error(fleet: Callable[..., Ended], words: tuple[str, ...], said: str) -> None:
    ended = fleet("explain", *words)
    assert ended.code == 2
    assert said in ended.err


def test_owner_begins_migration_and_admin_cancels_it(
    owner: As,
    admin: As,
    pair: tuple[str, str],
    instance: str,
) -> None:
    path = f"/instances/{instance}/migrate"
    accepted = owner.post(path, {})

    assert (accepted.status_code, accepted.json()["state"]) == (202, "running")
    operation = accepted.headers["Location"]
    assert owner.post(path, {}).json() == accepted.json()
    found = owner.get(operation).json()
    assert [found[key] for key in ("kind", "state", "step")] == ["migrate", "pending", "prepare"]
    assert_problem(admin.post(path, {"node": pair[1]}), 409, "conflict")

    assert admin.post(f"{operation}/cancel", {}).json()["state"] == "cancelled"

    assert_problem(admin.post(f"{operation}/cancel", {}), 409, "conflict")
    assert owner.get(f"/instances/{instance}").json()["node"] == pair[0]


def test_bad_destinations_are_refused(owner: As, admin: As, pair: tuple[str, str], instance: str) -> None:
    path = f"/instances/{instance}/migrate"
    assert_problem(owner.post(path, {"node": pair[1]}), 403, "forbidden")
    assert_problem(admin.post(path, {"node": pair[0]}), 409, "conflict")
    assert_problem(admin.post(path, {"node": "no-such-node"}), 404, "node_not_found")
    assert_problem(admin.post(path, {"node": 7}), 400, "invalid_request", "node")
    assert_problem(admin.post(path, {"to": pair[1]}), 400, "invalid_request", "to")
    admin.post(f"/nodes/{pair[1]}/cordon", {})
    assert_problem(admin.post(path, {"node": pair[1]}), 503, "pin_ineligible")
    assert owner.get(f"/operations?instance={instance}").json()["items"][0]["kind"] == "create"


def test_cli_reports_started_migration(fleet: Callable[..., Ended], pair: tuple[str, str], instance: str) -> None:
    begun = fleet("instance", "migrate", instance, "--to", pair[1])

    assert begun.code == 0, begun
    assert "operation_id" in begun.out


def test_resize_refuses_zero_and_says_when_it_applies(
    fleet: Callable[..., Ended], owner: As, admin: As, pair: tuple[str, str], instance: str
) -> None:
    path = f"/instances/{instance}"
    before = owner.get(path).json()
    for field in ("cpus", "memory_mb"):
        assert_problem(owner.post(f"{path}/resize", {field: 0}), 400, "invalid_request", field)
    assert owner.post(f"{path}/resize", {}).status_code == 400
    assert owner.get(path).json() == before

    [create] = owner.get(f"/operations?instance={instance}").json()["items"]  # no worker has ended it
    admin.post(f"/operations/{create['uuid']}/cancel", {})
    answer = fleet("instance", "resize", instance, "--cpus", "3", "--json").json
    assert (answer["node"], answer["applies"], answer["migrates"]) == (pair[0], "next_start", False)
    assert "at the next start: 2 to 3 vCPUs" in fleet("instance", "show", instance).out

    assert admin.post(f"/operations/{answer['operation_id']}/cancel", {}).json()["state"] == "cancelled"
    assert [owner.get(path).json()[field] for field in ("cpus", "pending_resize")] == [2, None]
