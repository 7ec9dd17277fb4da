"""Limits, key lifetimes and audit records of the API."""

import hashlib
import itertools
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from starlette.testclient import TestClient

from fleet.api import throttles
from fleet.api.problems import CODES
from fleet.api.protocol import UPLOAD
from fleet.services.access.admin_key import ensure_admin_key
from tests.support.api.api_client import admin_on_sqlite
from tests.support.api.served import METRICS, As, assert_problem

KEYS = "/auth/namespaces/system/keys"
SHAPE = {"cpus": 1, "memory_mb": 128}


@pytest.fixture
def admin(tmp_path: Path) -> Iterator[As]:
    with admin_on_sqlite(tmp_path) as caller:
        yield caller


def login(admin: As, key: dict[str, str]) -> As:
    answer = admin.post("/auth", {"namespace": key["namespace"], "key": key["key"]})
    return As.with_token(admin.client, answer.json()["token"])


def test_probes_answer_head(admin: As) -> None:
    assert [admin.call("HEAD", path).status_code for path in ("/healthz", "/readyz", "/")] == [200] * 3


def test_every_problem_code_has_series(admin: As) -> None:
    text = admin.get("/metrics").text

    assert [code for code in CODES if f'fleet_http_problems_total{{code="{code}"}}' not in text] == []


@pytest.mark.parametrize("authorization", ["", "Bearer ", "Bearer wrong"])
def test_metrics_are_closed_although_no_token_is_set_for_them(admin: As, authorization: str) -> None:
    answer = admin.client.get("/metrics", headers={"Authorization": authorization})

    assert "METRICS_TOKEN" in assert_problem(answer, 401, "unauthenticated")["detail"]


def test_login_body_is_limited_to_4_kib(admin: As) -> None:
    body = b'{"namespace": "a", "key": "b"}'

    assert admin.raw("POST", "/auth", body.ljust(4096)).status_code == 401
    assert_problem(admin.raw("POST", "/auth", body.ljust(4097)), 413, "body_too_large")
    assert_problem(admin.raw("POST", "/auth", iter([body.ljust(4097)])), 413, "body_too_large")


@pytest.mark.parametrize("authorized", [True, False])
def test_only_authorized_upload_lifts_deadline(admin: As, authorized: bool) -> None:
    lifted = []

    async def observed(scope, receive, send) -> None:
        await admin.client.app(scope, receive, send)
        lifted.append(UPLOAD in scope)

    path = f"/images/files/{hashlib.sha256(b'x').hexdigest()}"
    TestClient(observed).put(path, content=b"x", headers=admin.headers if authorized else {})

    assert lifted == [authorized]


def test_explanations_are_rate_limited_per_namespace(admin: As, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(monotonic=lambda: 0, thread_time=itertools.count(step=3).__next__)
    monkeypatch.setattr(throttles, "time", clock)
    admin.post("/auth/namespaces", {"name": "ci"})
    tenant = login(admin, admin.post("/auth/namespaces/ci/keys", {"name": "k"}).json())

    answers = [caller.post("/placements/explain", SHAPE) for caller in (tenant, tenant, tenant, admin)]

    assert [answer.status_code for answer in answers] == [200, 200, 429, 200]
    clock.monotonic = lambda: int(answers[2].headers["Retry-After"])
    assert tenant.post("/placements/explain", SHAPE).status_code == 200


def test_capacity_and_dry_runs_share_the_throttle_of_explanations(admin: As, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(monotonic=lambda: 0, thread_time=itertools.count(step=3).__next__)
    monkeypatch.setattr(throttles, "time", clock)
    capacity = "/placements/capacity?cpus=1&memory_mb=64"
    migrate = "/instances/7c3f0f4e-6a2b-4f0e-9d51-1f0c7d0f8b11/migrate"

    assert admin.get(capacity).status_code == 200
    assert admin.post(migrate, {"dry_run": True}).status_code == 404

    assert admin.get(capacity).status_code == 429
    assert admin.post(migrate, {"dry_run": True}).status_code == 429
    assert admin.post(migrate).status_code == 404


def test_new_secret_expires_with_key_that_made_it(admin: As) -> None:
    admin.post(KEYS, {"name": "permanent"})
    key = admin.post(KEYS, {"name": "maker", "expires_in_seconds": 3000}).json()
    maker = login(admin, key)

    assert maker.post(KEYS, {"name": "short", "expires_in_seconds": 60}).json()["expires_at"] < key["expires_at"]
    for path, body in (
        (KEYS, {"name": "endless"}),
        (KEYS, {"name": "long", "expires_in_seconds": 9000}),
        (f"{KEYS}/permanent/rotate", {"grace_seconds": 9000}),
        (f"{KEYS}/maker/rotate", {"grace_seconds": 9000, "expires_in_seconds": None}),
    ):
        assert maker.post(path, body).json()["expires_at"] == key["expires_at"]


def test_deleted_admin_file_key_stays_revoked(admin: As, tmp_path: Path) -> None:
    path = tmp_path / "admin.key"

    def login_after_start(host: str) -> int:
        ensure_admin_key(admin.client.app.state.context.database, path, host)
        return admin.post("/auth", {"namespace": "system", "key": path.read_text().strip()}).status_code

    assert login_after_start("a") == 200
    admin.post(KEYS, {"name": "other"})
    assert admin.delete(f"{KEYS}/admin-file.a").status_code == 204

    assert (login_after_start("a"), login_after_start("renamed")) == (401, 401)
    assert "revoked" not in admin.get("/admin/config").text
    path.unlink()
    assert login_after_start("a") == 200


def test_instance_operations_record_their_caller(admin: As) -> None:
    for node in ("n1", "n2"):
        admin.post("/nodes", {"name": node, "backend": "simulated"})
        admin.put(f"/nodes/{node}/metrics", {"metrics": METRICS})
    admin.post("/instances", {**SHAPE, "name": "vm"})
    admin.post("/instances", {**SHAPE, "name": "outside", "external": True})
    admin.post("/instances", {**SHAPE, "name": "moved"})
    with admin.client.app.state.context.database.engine.begin() as conn:
        conn.exec_driver_sql("UPDATE instances SET state = 'running'")
        conn.exec_driver_sql("DELETE FROM operations")

    moved = admin.post("/instances/moved/migrate")
    assert moved.status_code == 202, moved.text
    for verb in ("stop", "start", "reboot"):
        admin.post(f"/instances/vm/{verb}")
    admin.delete("/instances/vm")
    admin.delete("/instances/outside")

    events = admin.get("/admin/events?object_type=instance&by=system/test&newest_first=false").json()["items"]
    requested = [f"instance {verb} requested" for verb in ("migrate", "stop", "start", "reboot", "delete", "delete")]
    assert [event["message"] for event in events] == [*3 * ["instance placed"], *requested]
