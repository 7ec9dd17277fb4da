"""Claims as limits: no expiry, the field `expired`, the warning, and a tenant's view of its limits."""

from collections.abc import Iterator

import pytest

from fleet import bootstrap
from fleet.config import load_settings
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from tests.support.api.api_client import TOKEN, client_for
from tests.support.api.served import METRICS, As, assert_problem
from tests.support.databases.time_travel import ago

CLAIMS = "/auth/namespaces/ci/claims"
LIMITS = {"limit_cpus": 3, "limit_memory_mb": 1024, "limit_disk_gb": 10}
SHAPE = {"cpus": 2, "memory_mb": 128, "disk_gb": 1}
YEAR_SECONDS = 366 * 86_400


@pytest.fixture
def admin(db: Database, tmp_path) -> Iterator[As]:
    namespaces.ensure(db, "system")
    settings = load_settings(None, {"FLEET_BLOBS_PATH": str(tmp_path)})
    with client_for(bootstrap.with_parts(settings, db, lambda _wake: None, {})) as client:
        caller = As.with_token(client, TOKEN)
        caller.put("/admin/config/CLAIM_ENFORCEMENT", {"value": "hard"})
        caller.post("/auth/namespaces", {"name": "ci"})
        caller.post("/nodes", {"name": "n1"})
        caller.put("/nodes/n1/metrics", {"age_seconds": 0, "metrics": METRICS})
        yield caller


@pytest.fixture
def tenant(admin: As) -> As:
    key = admin.post("/auth/namespaces/ci/keys", {"name": "own"}).json()["key"]
    return As.with_token(admin.client, admin.post("/auth", {"namespace": "ci", "key": key}).json()["token"])


def test_claim_without_expiry_limits_its_namespace_for_good(db: Database, admin: As, tenant: As) -> None:
    claim = admin.post(CLAIMS, {**LIMITS, "expires_in_seconds": None}).json()

    assert (claim["expires_at"], claim["expired"], claim["warnings"]) == (None, False, [])
    assert tenant.post("/instances", SHAPE).status_code == 201
    assert_problem(tenant.post("/instances", SHAPE), 403, "claim_exceeded")
    assert "claim_expires_seconds{" not in admin.get("/metrics").text
    with ago(db, -11 * YEAR_SECONDS):
        assert admin.get(CLAIMS).json()["items"][0]["expired"] is False
        assert admin.get("/auth/namespaces/ci").json()["limit_cpus"] == 3


def test_update_sets_keeps_and_removes_the_expiry_and_warns_when_it_sets_one(admin: As) -> None:
    assert_problem(admin.post(CLAIMS, LIMITS), 400, "invalid_request", "expires_in_seconds")
    claim = admin.post(CLAIMS, {**LIMITS, "expires_in_seconds": 60}).json()
    path = f"{CLAIMS}/{claim['uuid']}"
    assert "only until it expires" in claim["warnings"][0]

    assert admin.put(path, {"limit_cpus": 4}).json()["expires_at"] == claim["expires_at"]
    lasting = admin.put(path, {"expires_in_seconds": None}).json()
    assert (lasting["expires_at"], lasting["warnings"]) == (None, [])
    event = admin.get(f"{path}/events?newest_first=true").json()["items"][0]["payload"]
    assert (event["old"], event["new"]) == ({"expires_at": claim["expires_at"]}, {"expires_at": None})
    assert admin.put(path, {"limit_cpus": 5}).json()["expires_at"] is None
    assert admin.put(path, {"expires_in_seconds": 60}).json()["warnings"] == claim["warnings"]
    admin.put("/admin/config/CLAIM_ENFORCEMENT", {"value": "advisory"})
    assert admin.put(path, {"expires_in_seconds": 60}).json()["warnings"] == []


def test_expired_does_not_wait_for_the_reconciler(db: Database, admin: As) -> None:
    admin.post(CLAIMS, {**LIMITS, "expires_in_seconds": 600})

    with ago(db, -601):
        (claim,) = admin.get("/admin/claims").json()["items"]
        namespace = admin.get("/auth/namespaces/ci").json()

    assert (claim["coverage_state"], claim["expired"]) == ("active", True)
    assert (namespace["limit_cpus"], namespace["claim_enforcement"]) == (None, None)


def test_tenant_reads_only_its_own_limits_and_use(admin: As, tenant: As) -> None:
    tenant.post("/instances", SHAPE)
    admin.post("/instances", SHAPE)
    used = {"used_cpus": 2, "used_memory_mb": 128, "used_disk_gb": 1}
    assert tenant.get("/auth/namespaces/ci").json().items() >= (used | dict.fromkeys(LIMITS)).items()

    claim = admin.post(CLAIMS, {**LIMITS, "expires_in_seconds": 600}).json()

    terms = {"claim_enforcement": "hard", "claim_expires_at": claim["expires_at"]}
    assert tenant.get("/auth/namespaces/ci").json().items() >= (used | LIMITS | terms).items()
    assert tenant.get("/auth/namespaces").json()["items"] == [tenant.get("/auth/namespaces/ci").json()]
    assert_problem(tenant.get("/auth/namespaces/system"), 404, "not_found")
    assert_problem(tenant.get(CLAIMS), 403, "forbidden")
