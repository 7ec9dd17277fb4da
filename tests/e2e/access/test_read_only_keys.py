"""A read-only key on every route of the API, in a ledger in which each kind of object holds a secret if it can."""

import re
import sqlite3
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from itertools import product
from pathlib import Path

import pytest
from fastapi.routing import APIRoute, APIWebSocketRoute
from starlette.testclient import WebSocketDenialResponse

from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from tests.hypervisor.image_files import raw, serving
from tests.support.api.api_client import admin_on_sqlite
from tests.support.api.served import METRICS, As, assert_problem
from tests.support.ledger.fleet_setup import execute

SECRET = "only-for-ordinary-keys"
USER_DATA = f"password: {SECRET}\n"  # without `#cloud-config` it causes a warning, which must not quote it either
ENCODED = b64encode(USER_DATA.encode()).decode()
ABSENT = "00000000-0000-4000-8000-000000000000"
SMALL = {"cpus": 1, "memory_mb": 64, "disk_gb": 1}
# These two patterns say what is expected without looking at the permissions of the routes.
WITHHELD = re.compile(r"/console|/screenshot|/definition|/snapshots/.*/(disk|files)|/images/files/|/snapshot/variables")
ONLY_COMPUTES = re.compile(r"POST (/sf)?/auth|POST /placements/explain|POST /admin/ledger/verify")
OF_SESSIONS = re.compile(r"/auth/(sign-in|session|logout)")  # open to anyone; a sign-out would end the reader's token
QUERIES = {"/placements/capacity": "?cpus=1&memory_mb=64"}
DRY_RUNS = [
    ("POST", "/instances/batch", {"instance": SMALL, "count": 2}),
    ("PATCH", "/instances/{web}", {"name": "db", "tags": {"role": "db"}, "protected": True}),
    ("POST", "/instances/{web}/migrate", {}),
    ("POST", "/nodes/n1/drain", {}),
    ("POST", "/nodes/dead/evacuate", {"fenced": True, "rebuild": True}),
    ("POST", "/rebalance", {}),
    ("POST", "/maintenance", {}),
]


@dataclass
class KeyHolders:
    admin: As
    ledger: Path
    objects: dict[str, list[str]]  # by the word before their place in a path

    def reader(self, namespace: str, name: str) -> As:
        made = self.admin.post(f"/auth/namespaces/{namespace}/keys", {"name": name, "read_only": True}).json()
        assert made["read_only"] is True
        return self.login(namespace, made["key"])

    def login(self, namespace: str, key: str) -> As:
        answer = self.admin.client.post("/auth", json={"namespace": namespace, "key": key}).json()
        assert answer["read_only"] is True
        return As.with_token(self.admin.client, answer["token"])

    def routes(self, kind: type) -> list:
        return [route for route in self.admin.client.app.routes if isinstance(route, kind)]

    def paths(self, template: str) -> Iterator[str]:
        """Put each known object into the template."""
        words = template.split("/")
        choices = [
            self.objects.get(before, [ABSENT]) if word.startswith("{") else [word]
            for before, word in zip(["", *words], words, strict=False)
        ]
        return ("/".join(chosen) + QUERIES.get(template, "") for chosen in product(*choices))

    def stored(self) -> list[str]:
        """The API announces its snapshot store in the background, so that table is left out."""
        with closing(sqlite3.connect(self.ledger)) as ledger:
            return [line for line in ledger.iterdump() if "snapshot_hosts" not in line]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KeyHolders]:
    folder = tmp_path_factory.mktemp("read-only")
    with admin_on_sqlite(folder) as admin, closing(Database(f"sqlite:///{folder}/ledger.db")) as db:
        cluster_config.store(db, "NODE_METRICS_MAX_AGE_SECONDS", "900", by=FLEET)
        cluster_config.store(db, "SCHEDULER_CACHE_TIMEOUT", "0", by=FLEET)
        yield KeyHolders(admin, folder / "ledger.db", fill(admin, db))


def fill(admin: As, db: Database) -> dict[str, list[str]]:
    def made(path: str, body: dict) -> dict:
        answer = admin.post(path, body)
        assert answer.is_success, answer.text
        return answer.json()

    def add_node(name: str) -> None:
        made("/nodes", {"name": name, "backend": "simulated"})
        assert admin.put(f"/nodes/{name}/metrics", {"metrics": METRICS}).is_success

    add_node("n1")
    made("/auth/namespaces", {"name": "ci"})
    assert admin.call("PATCH", "/snapshot-policy", {"every_seconds": 86_400}).is_success
    with serving({"disk": raw(9000)}) as web:
        made("/images", {"name": "signed", "url": f"{web.url}/disk?signature={SECRET}"})
    request = {**SMALL, "namespace": "ci", "image": "signed", "user_data": USER_DATA}
    web = made("/instances", request | {"name": "web"})
    execute(db, "UPDATE instances SET state = 'running'")
    execute(db, "UPDATE operations SET state = 'done'")
    fork = made(f"/instances/{web['uuid']}/fork", {})
    waiting = made("/instances", request | {"name": "waiting", "memory_mb": 65_000, "wait_for_capacity_seconds": 900})
    assert admin.post("/instances", request | {"cpus": 999}).status_code == 507
    foreign = {"name": "sf", "namespace": "ci", "cpus": 1, "memory": 64, "disk": [{"size": 1, "base": "signed"}]}
    through_sf = made("/sf/instances", foreign | {"user_data": ENCODED})
    assert through_sf["user_data"] == ENCODED
    add_node("dead")
    made("/instances", request | {"name": "stranded", "placement": {"node": "dead"}})
    execute(db, "UPDATE nodes SET state = 'missing' WHERE name = 'dead'")
    execute(db, "UPDATE node_metrics SET sample_at = 1 WHERE node_id = (SELECT id FROM nodes WHERE name = 'dead')")
    execute(db, "UPDATE instances SET state = 'running' WHERE node_id IS NOT NULL")
    execute(db, "UPDATE operations SET state = 'done'")
    add_node("n2")
    moved = made(f"/instances/{fork['uuid']}/migrate", {"node": "n2"})
    made("/maintenance", {})
    made("/maintenance/cancel", {})
    assert admin.put("/auth/namespaces/ci/quota", {"limit_instances": 100}).status_code == 200
    limits = {"limit_cpus": 8, "limit_memory_mb": 1024, "limit_disk_gb": 10}
    return {
        "instances": [web["uuid"], fork["uuid"], waiting["uuid"], through_sf["uuid"]],
        "operations": [web["operation_id"], fork["operation_id"], moved["operation_id"]],
        "decisions": [decision["id"] for decision in admin.get("/decisions").json()["items"]],
        "claims": [made("/auth/namespaces/ci/claims", limits | {"expires_in_seconds": None})["uuid"]],
        "namespaces": ["ci"],
        "nodes": ["n1"],
        "images": ["signed"],
        "config": ["SURVIVE"],
    }


@pytest.mark.parametrize("namespace", ["system", "ci"])
def test_every_route_is_refused_or_changes_and_reveals_nothing(site: KeyHolders, namespace: str) -> None:
    reader = site.reader(namespace, "everywhere")
    permitted = reader.get("/auth/permissions").json()["routes"]
    before = site.stored()
    assert any(SECRET in line for line in before)

    for route in site.routes(APIRoute):
        if OF_SESSIONS.match(route.path):
            continue
        for method, path in product(route.methods, site.paths(route.path)):
            name = f"{method} {route.path}"
            answer = reader.call(method, path)
            is_read = method in {"GET", "HEAD"} and not WITHHELD.search(route.path)
            assert SECRET not in answer.text, name
            assert ENCODED not in answer.text, name
            if route.path in {"/instances/{uuid}/load", "/nodes/{name}/load-history"} and name in permitted:
                assert answer.status_code in {404, 409, 503}, name  # they ask a worker, and this site has none
                continue
            assert answer.status_code < 500, name
            if "/calls/" in path or route.name in {"send_copy", "wake_mirror"}:
                assert answer.status_code == 401, name
            elif not (is_read or ONLY_COMPUTES.fullmatch(name)):
                assert answer.status_code == 403, name
                assert method == "HEAD" or f"{namespace}/everywhere is read-only" in answer.text, name
            elif namespace == "system" and method == "GET" and ABSENT not in path:
                is_unset = route.path == "/auth/identity-provider"
                assert answer.status_code == (404 if is_unset else 200), (name, answer.text)
            if route.include_in_schema:
                assert (name in permitted) == (answer.status_code != 403), name

    assert site.stored() == before


def test_websockets_are_refused(site: KeyHolders) -> None:
    reader = site.reader("system", "console")
    paths = [path for route in site.routes(APIWebSocketRoute) for path in site.paths(route.path)]
    assert paths

    for path in paths:
        with (
            pytest.raises(WebSocketDenialResponse) as refused,
            reader.client.websocket_connect(path, headers=reader.headers),
        ):
            pass
        assert (refused.value.status_code, refused.value.json()["read_only"]) == (403, True)


def test_dry_runs_are_answered_and_store_nothing(site: KeyHolders) -> None:
    reader = site.reader("system", "dry")
    before = site.stored()
    web = reader.get("/instances?name=web").json()["items"][0]["uuid"]

    for method, template, body in DRY_RUNS:
        path = template.format(web=web)
        answer = reader.call(method, path, body | {"dry_run": True}, Idempotency_Key="dry")
        assert answer.status_code == 200, (path, answer.text)
        assert SECRET not in answer.text
        for other in ({}, {"dry_run": False}, {"dry_run": 1}, {"dry_run": "true"}):
            assert (
                "ask for a dry run"
                in assert_problem(reader.call(method, path, body | other), 403, "forbidden")["detail"]
            )
        assert reader.raw(method, path, '{"dry_run": true, "dry_run": false}').status_code == 400
        assert reader.raw(method, path, '{"dry_run": true}', Content_Type="text/plain").status_code == 400
    for body in (SMALL, SMALL | {"cpus": 999}, {"instance": web, "reason": "migrate"}):
        answer = reader.post("/placements/explain", body)
        assert answer.status_code == 200, answer.text
        assert SECRET not in answer.text
    assert_problem(reader.post(f"/instances/{web}/stop", {"dry_run": True}), 403, "forbidden")

    assert site.stored() == before


def test_key_stays_read_only_when_rotated_and_listed(site: KeyHolders) -> None:
    former = site.reader("ci", "rotated")

    rotated = site.admin.post("/auth/namespaces/ci/keys/rotated/rotate", {"grace_seconds": 600}).json()

    for caller in (former, site.login("ci", rotated["key"])):
        listed = caller.get("/auth/namespaces/ci/keys").json()["items"]
        assert {key["name"]: key["read_only"] for key in listed}["rotated"] is True
        assert_problem(caller.post("/auth/namespaces/ci/keys", {"name": "more"}), 403, "forbidden")


def test_command_line(served, fleet, new_name, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    namespace = new_name("ns")
    fleet("namespace", "create", namespace)
    made = fleet("--json", "key", "create", namespace, "dashboard", "--read-only").json
    (tmp_path / "key").write_text(made["key"])
    monkeypatch.setenv("FLEET_KEY_FILE", str(tmp_path / "key"))
    monkeypatch.setenv("FLEET_NAMESPACE", namespace)

    assert fleet("--json", "key", "list", namespace).json["items"][0]["read_only"] is True
    refused = fleet("key", "rotate", namespace, "dashboard")
    assert refused.code != 0
    assert f"the key {namespace}/dashboard is read-only" in refused.err
