"""A node token reads and changes only what belongs to its node."""

from __future__ import annotations

import re
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from fleet.api.routers.node_calls import CALLS
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records import operations
from fleet.model.errors import Conflict
from fleet.queue.acl import node_rules
from fleet.release import RELEASE
from fleet.services.operations.engine.cancel import cancel
from tests.support.api.served import METRICS, As, Ended, Names, Served, assert_problem
from tests.support.ledger.fleet_setup import execute
from tests.support.services.placement_setup import process

pytestmark = pytest.mark.system

UNKNOWN_UUID = "00000000-0000-4000-8000-000000000000"
ALLOWED = {
    ("PUT", "/nodes/{name}/metrics"),
    ("GET", "/operations"),
    ("GET", "/operations/{uuid}"),
    ("POST", "/operations/{uuid}/retry"),
    ("POST", "/operations/{uuid}/cancel"),
    ("GET", "/images/files/{sha256}"),
    ("HEAD", "/images/files/{sha256}"),
}
NEEDS_NO_TOKEN = {"/auth", "/healthz", "/readyz", "/metrics", "/", "/app.js", "/style.css", "/icon.svg"}
NEEDS_NO_TOKEN |= {"/auth/sign-in", "/auth/sign-in/begin", "/auth/sign-in/finish"}
NEEDS_NO_TOKEN |= {"/auth/session", "/auth/session/token", "/auth/logout"}


@dataclass
class Pair:
    """Two nodes with an operation each, and a caller with the token of the first."""

    node: str
    other: str
    own_operation: str
    others_operation: str
    caller: As

    def call(self, name: str, /, **arguments):
        return self.caller.post(f"/nodes/{self.node}/calls/{name}@{RELEASE}", arguments)

    @property
    def node_id(self) -> int:
        (node_id,) = self.call("nodes.ids").json().values()
        return node_id

    def publish(self, node_id: int, guest_memory: dict | None = None, **sample):
        report = {"sample": {"node_name": self.node, "metrics": METRICS, **sample}, "guest_memory": guest_memory or {}}
        return self.call("samples.publish", reports={node_id: report}, follows_pace=False)


@pytest.fixture
def pair(served: Served, admin: As, new_name: Names) -> Iterator[Pair]:
    node, other, ns = new_name("node"), new_name("node"), new_name("ns")
    made = []
    with served.namespace(ns) as owner:
        for name in (node, other):
            served.node(name, labels={"only": name})
            body = {"name": "web" if name == node else "db", "cpus": 1, "memory_mb": 64, "placement": {"node": name}}
            placed = owner.post("/instances", body)
            assert placed.status_code == 201, placed.text
            made.append(placed.json()["operation_id"])
    token = admin.post(f"/nodes/{node}/token").json()["token"]
    with served.client() as client:
        yield Pair(node, other, made[0], made[1], As.with_token(client, token))


def verbs_of(admin: As) -> list[tuple[str, str]]:
    paths = admin.get("/openapi.json").json()["paths"]
    return [(method.upper(), path) for path, found in paths.items() for method in found if path not in NEEDS_NO_TOKEN]


def test_other_routes_are_forbidden_whether_or_not_object_exists(admin: As, pair: Pair) -> None:
    documents = set()
    verbs = [verb for verb in verbs_of(admin) if verb not in ALLOWED]
    assert len(verbs) > 30
    for method, template in verbs:
        for name in (pair.node, pair.other, "absent", "not%20a%20name"):
            path = template.replace("{name}", name).replace("{uuid}", UNKNOWN_UUID)
            path = re.sub(r"\{\w+\}", "something", path)
            answer = pair.caller.call(method, path, {"bogus": 1})
            documents.add(str(assert_problem(answer, 403, "forbidden")))
    assert len(documents) == 1


def test_paths_of_other_node_do_not_reveal_its_existence(pair: Pair) -> None:
    answers = [
        pair.caller.put(f"/nodes/{name}/metrics", {"metrics": METRICS}) for name in (pair.other, "absent", "a%20b")
    ]
    answers += [pair.caller.get(f"/operations?node={name}") for name in (pair.other, "absent")]

    assert len({str(assert_problem(answer, 403, "forbidden")) for answer in answers}) == 1


def test_node_publishes_own_sample_with_gpus(admin: As, pair: Pair) -> None:
    uuid_of_card = f"GPU-{uuid.uuid4()}"

    answer = pair.caller.put(
        f"/nodes/{pair.node}/metrics",
        {"metrics": {**METRICS, "cpu_load_1": 3.5}, "gpus": [{"uuid": uuid_of_card, "model": "L4"}]},
    )

    assert answer.status_code == 200, answer.text
    found = admin.get(f"/nodes/{pair.node}").json()
    assert found["metrics"]["cpu_load_1"] == 3.5
    assert [card["uuid"] for card in found["gpus"]] == [uuid_of_card]


@pytest.mark.parametrize("field", ["labels", "region", "max_instances", "scheduling", "gpu_kind"])
def test_sample_declares_nothing(admin: As, pair: Pair, field: str) -> None:
    before = admin.get(f"/nodes/{pair.node}").json()

    answer = pair.caller.put(f"/nodes/{pair.node}/metrics", {"metrics": METRICS, field: {}})

    assert_problem(answer, 400, "invalid_request", field)
    after = admin.get(f"/nodes/{pair.node}").json()
    assert [after[name] for name in ("labels", "region", "max_instances", "scheduling")] == [
        before[name] for name in ("labels", "region", "max_instances", "scheduling")
    ]


def test_refused_sample_does_not_reveal_node_that_owns_gpu(admin: As, pair: Pair) -> None:
    card = f"GPU-{uuid.uuid4()}"
    taken = admin.put(f"/nodes/{pair.other}/metrics", {"metrics": METRICS, "gpus": [{"uuid": card}]})
    assert taken.status_code == 200, taken.text

    refused = pair.caller.put(f"/nodes/{pair.node}/metrics", {"metrics": METRICS, "gpus": [{"uuid": card}]})

    document = assert_problem(refused, 409, "conflict")
    assert document["gpus"] == [card]
    assert pair.other not in refused.text


def test_node_sees_only_own_operations(pair: Pair) -> None:
    listed = pair.caller.get("/operations").json()["items"]
    named = pair.caller.get(f"/operations?node={pair.node}").json()["items"]

    assert [item["uuid"] for item in listed] == [pair.own_operation]
    assert named == listed
    assert pair.caller.get(f"/operations/{pair.own_operation}").status_code == 200
    for method, suffix in (("GET", ""), ("POST", "/retry"), ("POST", "/cancel")):
        documents = {
            str(assert_problem(pair.caller.call(method, f"/operations/{one}{suffix}"), 404, "not_found"))
            for one in (pair.others_operation, UNKNOWN_UUID)
        }
        assert len(documents) == 1


def test_node_cancels_and_retries_own_operations_as_named_actor(served: Served, admin: As, pair: Pair) -> None:
    cancelled = pair.caller.post(f"/operations/{pair.own_operation}/cancel")
    assert (cancelled.status_code, cancelled.json()["state"]) == (200, "cancelled")
    again = pair.caller.post(f"/operations/{pair.own_operation}/retry")
    assert_problem(again, 409, "conflict")

    events = admin.get(f"/instances/{cancelled.json()['instance_uuid']}/events").json()["items"]

    (event,) = [event for event in events if event["message"] == "operation cancelled"]
    assert event["payload"]["by"] == f"node:{pair.node}"
    assert admin.get(f"/operations/{pair.others_operation}").json()["state"] == "pending"


def test_node_loses_access_to_redirected_operation(served: Served, pair: Pair) -> None:
    """The operation may be redirected between the node's read and its write."""
    database = Database(served.database_url)
    found = operations.get(database, pair.own_operation)
    assert found is not None
    other = operations.get(database, pair.others_operation)
    assert other is not None
    database.unit(
        lambda conn: Sql("UPDATE operations SET node_id = :node WHERE uuid = :uuid").run(
            conn, node=other.node_id, uuid=found.uuid
        )
    )
    try:
        with pytest.raises(Conflict):
            cancel(process(database), found, node_id=found.node_id, by="node:x")
        after = operations.get(database, found.uuid)
        assert (after.state, after.cancel_requested_at) == (found.state, None)
    finally:
        database.close()


def test_new_token_revokes_old_one_and_retry_returns_same_token(admin: As, served: Served, pair: Pair) -> None:
    path = f"/nodes/{pair.node}/token"

    first = admin.post(path, Idempotency_Key=f"key-{pair.node}")
    same = admin.post(path, Idempotency_Key=f"key-{pair.node}")

    assert (first.status_code, first.headers["cache-control"]) == (201, "no-store")
    assert first.json() == same.json()
    assert set(first.json()) == {"node", "created_at", "expires_at", "token"}
    assert_problem(pair.caller.get("/operations"), 401, "unauthenticated")
    fresh = As.with_token(pair.caller.client, first.json()["token"])
    assert fresh.get("/operations").status_code == 200
    events = admin.get(f"/nodes/{pair.node}/events").json()["items"]
    made = [event["payload"] for event in events if event["message"] == "node token made"]
    assert [one["replaced"] for one in made] == [True, False]
    assert all(re.fullmatch(r"system/admin-file\.\w+", one["by"]) for one in made)


def test_node_cannot_look_up_instances_by_name(admin: As, pair: Pair, new_name: Names) -> None:
    name_in_system = new_name("db")
    body = {"name": name_in_system, "cpus": 1, "memory_mb": 64, "placement": {"node": pair.other}}
    admin.post("/instances", body).raise_for_status()

    for name in ("web", "wub", name_in_system):
        assert assert_problem(pair.caller.get(f"/operations?instance={name}"), 404, "not_found")["nearest"] == []


def test_node_cannot_revive_operation_of_instance_on_another_node(served: Served, pair: Pair) -> None:
    left_behind = f"kind = 'stop', state = 'failed', node_id = {pair.node_id}"
    with closing(Database(served.database_url)) as database:
        execute(database, f"UPDATE operations SET {left_behind} WHERE uuid = '{pair.others_operation}'")

    assert_problem(pair.caller.post(f"/operations/{pair.others_operation}/retry"), 409, "conflict")


def test_every_call_needs_token_of_node_in_its_path(admin: As, pair: Pair) -> None:
    forged = As.with_token(pair.caller.client, pair.caller.token + "a")
    assert_problem(forged.post(f"/nodes/{pair.node}/calls/ping", {}), 401, "unauthenticated")
    assert len(CALLS) > 5
    for name in CALLS:
        assert_problem(pair.caller.post(f"/nodes/{pair.other}/calls/{name}", {}), 403, "forbidden")
        assert_problem(admin.post(f"/nodes/{pair.node}/calls/{name}", {}), 401, "unauthenticated")


def test_node_reports_nothing_for_another_node(admin: As, pair: Pair) -> None:
    other_id = pair.node_id + 1
    for answer in (
        pair.publish(other_id),
        pair.publish(pair.node_id, node_name=pair.other),
        pair.call("domains.nodes", node_ids=[other_id]),
        pair.call("domains.compare", node_id=other_id, domains=[]),
        pair.call("domains.confirm", node_id=other_id, domains=[], suspected={}),
    ):
        assert_problem(answer, 403, "forbidden")
    assert pair.call("domains.nodes", node_ids=[]).json() == []

    both = [
        admin.get(f"/operations/{one}").json()["instance_uuid"] for one in (pair.own_operation, pair.others_operation)
    ]
    assert pair.publish(pair.node_id, dict.fromkeys(both, (1, 2))).status_code == 200
    assert ["rss kb" in admin.get(f"/instances/{one}/events").text for one in both] == [True, False]


def test_published_sample_is_validated(admin: As, pair: Pair) -> None:
    for sample in (
        {"age_seconds": -1},
        {"metrics": {"memory_max": [1]}},
        {"gpus": [{"uuid": "a", "memory_mb": 2**70}]},
    ):
        assert_problem(pair.publish(pair.node_id, **sample), 400, "invalid_request")

    own, others = ({"uuid": f"GPU-{uuid.uuid4()}"} for _ in range(2))
    admin.put(f"/nodes/{pair.other}/metrics", {"metrics": METRICS, "gpus": [others]})
    assert pair.publish(pair.node_id, gpus=[own, others], strict_gpus=True, failed={"a": "a" * 5000}).json() is None
    assert [card["uuid"] for card in admin.get(f"/nodes/{pair.node}").json()["gpus"]] == [own["uuid"]]


@pytest.mark.parametrize("has_database", [False, True])
def test_resources_daemon_publishes_with_either_credential(
    served: Served, admin: As, pair: Pair, tmp_path: Path, *, has_database: bool
) -> None:
    card = f"GPU-{uuid.uuid4()}"
    (tmp_path / "token").write_text(pair.caller.token)
    (tmp_path / "gpus").write_text(f"gpus: [{{uuid: {card}, model: L4}}]")
    with_token = f"API_URL={pair.caller.client.base_url}\nNODE_TOKEN_FILE={tmp_path}/token"
    (tmp_path / "config").write_text(
        f"NODE_NAME={pair.node}\nNODE_BACKEND=simulated\nGPU_INVENTORY_FILE={tmp_path}/gpus\n"
        f"INSTANCES_PATH={tmp_path}\nBLOBS_PATH={tmp_path}/absent\n"
        + (f"DATABASE_URL={served.database_url}" if has_database else with_token)
    )

    command = [sys.executable, "-m", "daemons.resources", "--once", "--config", tmp_path / "config"]
    environment = {"PYTHONPYCACHEPREFIX": sys.pycache_prefix or ""}
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)

    assert ended.returncode == 0, ended.stderr
    assert pair.caller.token not in ended.stderr
    node = admin.get(f"/nodes/{pair.node}").json()
    assert (node["state"], node["metrics"]["queue_waiting"]) == ("error", 1)  # the probe of BLOBS_PATH has failed
    assert card in [one["uuid"] for one in node["gpus"]]
    assert node["release"] == (None if has_database else RELEASE)


def test_ctl_prints_redis_rules(fleet: Callable[..., Ended], served: Served, pair: Pair, tmp_path: Path) -> None:
    (tmp_path / "config").write_text(f"DATABASE_URL={served.database_url}")

    assert fleet("ctl", "redis-acl", "--config", str(tmp_path / "config")).json[pair.node] == node_rules(pair.node_id)


def test_malformed_tokens_are_refused(pair: Pair) -> None:
    token = pair.caller.token
    stem, _, secret = token.rpartition(".")
    for wrong in (
        f"{stem}.{secret[:-1]}",
        f"{stem}.",
        stem,
        f"fleet-node.{pair.other}.{secret}",
        f"fleet-node.absent.{secret}",
        f"fleet-node.a b.{secret}",
        "fleet-node.",
        "fleet-node..",
    ):
        caller = As.with_token(pair.caller.client, wrong)
        assert_problem(caller.put(f"/nodes/{pair.node}/metrics", {"metrics": METRICS}), 401, "unauthenticated")


@pytest.mark.parametrize("method", ["POST", "DELETE"])
def test_unknown_node_gets_no_token(admin: As, method: str) -> None:
    assert_problem(admin.call(method, "/nodes/absent/token"), 404, "not_found")


def test_cli_creates_and_revokes_token(fleet: Callable[..., Ended], served: Served, new_name: Names) -> None:
    node = new_name("node")
    served.node(node)

    made = fleet("--json", "node", "token", node)
    assert made.code == 0, made.err
    with served.client() as client:
        caller = As.with_token(client, made.json["token"])
        assert caller.put(f"/nodes/{node}/metrics", {"metrics": METRICS}).status_code == 200
        ended = fleet("node", "token", node, "--revoke")
        assert (ended.code, ended.out) == (0, f"node {node} has no token any more\n")
        assert_problem(caller.put(f"/nodes/{node}/metrics", {"metrics": METRICS}), 401, "unauthenticated")
    assert fleet("node", "token", node, "--revoke").code != 0
    assert fleet("node", "token", "absent").code != 0
