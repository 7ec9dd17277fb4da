"""Each request gets the answer that `answers.toml` records for its situation, and so do its dry run and `actions`."""

import tomllib
from contextlib import closing
from pathlib import Path

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.records import instances, operations
from fleet.ledger.records.access import namespaces
from fleet.model.access.rights import Rights, Role
from fleet.model.lifecycle import OperationKind
from fleet.services.access.caller import Caller
from fleet.services.operations import acceptance
from fleet.services.operations.kinds import KINDS
from fleet.services.operations.obstacles import CHECKS, Obstacle, Situation
from tests.support.api.api_client import client_for
from tests.support.databases.quick_schema import migrate_quickly
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.rigs.situations import ACCEPTED, REQUESTS, SITUATIONS, Scene

RECORDED = tomllib.loads(Path(__file__).with_name("answers.toml").read_text())
RETRIES = [f"retry_{kind}" for kind, row in KINDS.items() if row.instead_of_retry is None]
OWN_KINDS = [str(kind) for kind, row in KINDS.items() if not row.permission and row.instead_of_retry is not None]
DRY_RUNS = ("migrate", "add_disk", "resize_disk", "move_disk")
BEYOND_TABLE = "beyond_table"


def recorded_answers(situation):
    by_code = {code: names for code, names in RECORDED[situation].items() if code != BEYOND_TABLE}
    return {name: code for code, names in by_code.items() for name in names.split()}


@pytest.fixture(scope="module")
def prepared(tmp_path_factory):
    folder = tmp_path_factory.mktemp("scene")
    with closing(Database(f"sqlite:///{folder}/ledger.db")) as db:
        migrate_quickly(db)
        namespaces.ensure(db, "system")
        scene = Scene(db, folder)
        with scene.client:
            scene.prepare()
            yield scene


@pytest.fixture
def scene(prepared, situation):
    with prepared.undone():
        for uuid in (prepared.running, prepared.stopped):
            SITUATIONS[situation](prepared, uuid)
        prepared.reload_views()
        yield prepared


def answer_of_table(scene, kind):
    instance = instances.get(scene.db, scene.running)
    situation = Situation(scene.db, instance, operations.unfinished(scene.db, instance.uuid))
    refusal = acceptance.refusal_of(OperationKind(kind), situation)
    return ACCEPTED if refusal is None else refusal.code


@pytest.mark.parametrize("obstacle", Obstacle)
def test_obstacle_has_a_check_and_a_situation(obstacle):
    name = obstacle.name.lower()

    assert obstacle in CHECKS, f"{name} lacks a row in CHECKS of obstacles.py"
    assert name in SITUATIONS, f"add `{name}` to SITUATIONS, and decide in answers.toml what each kind answers to it"


@pytest.mark.parametrize("kind", OperationKind)
def test_each_action_has_a_request(kind):
    assert bool(KINDS[kind].permission) == (kind in REQUESTS), (
        f"{kind} needs both a `permission` and a line in REQUESTS"
    )


@pytest.mark.parametrize("situation", SITUATIONS)
def test_each_kind_has_decided_on_the_situation(situation):
    assert situation in RECORDED, f"answers.toml lacks [{situation}]"
    assert sorted(recorded_answers(situation)) == sorted([*REQUESTS, *RETRIES, *OWN_KINDS])


@pytest.mark.system
@pytest.mark.parametrize("situation", RECORDED)
def test_answers_are_the_recorded_ones(scene, situation):
    answers = {request: scene.answer(request) for request in REQUESTS}
    answers |= {retry: scene.answer_to_retry(retry.removeprefix("retry_")) for retry in RETRIES}
    answers |= {kind: answer_of_table(scene, kind) for kind in OWN_KINDS}

    assert answers == recorded_answers(situation)


@pytest.mark.system
@pytest.mark.parametrize("situation", RECORDED)
def test_dry_runs_and_actions_foresee_the_answers(scene, situation):
    recorded = recorded_answers(situation)
    beyond_table = RECORDED[situation].get(BEYOND_TABLE, "").split()
    foreseeable = [request for request in REQUESTS if request not in beyond_table]
    shown = {uuid: scene.client.get(f"/instances/{uuid}").json()["actions"] for uuid in (scene.running, scene.stopped)}

    assert sorted(shown[scene.running]) == sorted(REQUESTS)
    for request in REQUESTS:
        agrees = (shown[scene.instance_for(request)][request] is None) == (recorded[request] == ACCEPTED)
        assert agrees == (request in foreseeable), request
    for request in set(DRY_RUNS).intersection(foreseeable):
        assert scene.answer(request, dry_run=True) == recorded[request], request
    for request in {"migrate", "resize"}.intersection(foreseeable):
        assert (scene.answer_to_explain(request) == ACCEPTED) == (recorded[request] == ACCEPTED), request


@pytest.mark.parametrize("situation", ["disk_move"])
def test_action_has_the_words_of_the_refusal(scene):
    shown = scene.client.get(f"/instances/{scene.running}").json()["actions"]

    assert shown["snapshot"] == "the move of disk root to pool bulk is unfinished; wait for it"
    assert shown["snapshot"] == scene.send(scene.running, "snapshot").json()["detail"]


@pytest.mark.parametrize(("situation", "is_obstacle"), [("disk_move", True), ("sleeping", False)])
def test_explained_resize_has_no_obstacle_that_a_start_would_remove(scene, is_obstacle):
    explained = scene.client.post(
        "/placements/explain", json={"instance": scene.running, "reason": "resize", "cpus": 2}
    )

    assert ("obstacle" in explained.json()) == is_obstacle


@pytest.mark.parametrize(
    ("role", "permitted"),
    [
        (Role.VIEWER, set()),
        (Role.OPERATOR, {"start", "stop", "reboot", "snapshot", "change_disc"}),
        (Role.OWNER, set(REQUESTS)),
    ],
)
def test_actions_are_those_that_the_role_can_request(prepared, monkeypatch, role, permitted):
    caller = Caller(namespace=NAMESPACE, key="k", rights=Rights(role))
    monkeypatch.setattr(prepared, "client", client_for(prepared.ctx, lambda: caller))

    for request in REQUESTS:
        uuid = prepared.instance_for(request)
        with prepared.undone():
            shown = prepared.client.get(f"/instances/{uuid}").json()["actions"][request]
            answer = prepared.send(uuid, request)

        assert (shown is None) == answer.is_success == (request in permitted), request
        assert answer.is_success or answer.json()["detail"].startswith(shown)


def test_only_an_owner_gives_up_a_tpm(prepared):
    operator = Caller(namespace=NAMESPACE, key="k", rights=Rights(Role.OPERATOR))

    answer = client_for(prepared.ctx, lambda: operator).post(
        f"/instances/{prepared.stopped}/start", json={"new_tpm": True}
    )

    assert (answer.status_code, answer.json()["permission"]) == (403, "manage_guests")


def test_list_does_not_judge_actions(prepared, monkeypatch):
    monkeypatch.delattr(acceptance, "actions")

    listed = prepared.client.get("/instances").json()["items"]

    assert len(listed) == 3
    assert not any("actions" in instance for instance in listed)
