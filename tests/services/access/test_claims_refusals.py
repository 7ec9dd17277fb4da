"""Claim refusals: a code and an accurate message with figures."""

from __future__ import annotations

import time
import uuid
from typing import Any

import pytest

from fleet.ledger.claims import claim_grants, claim_views
from fleet.ledger.claims.claim_grants import ClaimRefused
from fleet.ledger.claims.claim_views import ClaimView
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from fleet.model.capacity.resources import Amounts, DimensionFigure
from fleet.model.errors import (
    ClaimBelowUsage,
    ClaimCapacity,
    ClaimConflict,
    ClaimExists,
    ClaimNotReady,
    FleetError,
    Forbidden,
    NotFound,
    RequestInProgress,
)
from fleet.services.access import claims
from fleet.services.access.authentication import Caller
from fleet.services.base.idempotency import RetryKey
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE, ask
from tests.support.races.race_runner import BUSY_SECONDS_MAX, Pause, Threads, until_known

ADMIN = Caller(namespace="system", key="k")


def create(db: Database, *limits: int, namespace: str = NAMESPACE, retry_key: RetryKey | None = None) -> ClaimView:
    fresh = str(uuid.uuid4())
    return claims.create(db, ADMIN, namespace, Amounts(*limits), 60, uuid=fresh, retry_key=retry_key)


@pytest.fixture
def tenant(db: Database) -> Database:
    namespaces.ensure(db, NAMESPACE)
    return db


def test_claims_are_not_ready_without_counting_node_or_cluster_row(
    tenant: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(ClaimNotReady, match="no node counts"):
        create(tenant, 0, 0, 0)
    answering(monkeypatch, ClaimRefused("no_cluster_capacity"))
    with pytest.raises(ClaimNotReady, match="is not known yet"):
        create(tenant, 0, 0, 0)


def test_refusal_names_only_exceeded_dimensions(tenant: Database) -> None:
    fleet_setup.node(tenant, cpus=10, memory_mb=1000)

    with pytest.raises(ClaimCapacity) as refused:
        create(tenant, 11, 1001, 5)

    expected = "cpus (limit 10, used 0, requested 11), memory_mb (limit 1000, used 0, requested 1001)"
    assert refused.value.detail == f"the cluster does not have the capacity to promise this claim: {expected}"
    assert [item["dimension"] for item in refused.value.extra["dimensions"]] == ["cpus", "memory_mb", "disk_gb"]


def test_refusal_names_all_dimensions_if_none_is_exceeded_any_more(
    tenant: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    figures = tuple(
        DimensionFigure.of(name, limit=limit, used=0, requested=1)
        for name, limit in (("cpus", 9), ("memory_mb", None), ("disk_gb", 7))
    )
    answering(monkeypatch, ClaimRefused("claim_capacity", figures))

    with pytest.raises(ClaimCapacity) as refused:
        create(tenant, 1, 1, 1)

    assert refused.value.detail.endswith(
        "cpus (limit 9, used 0, requested 1), memory_mb (limit unlimited, used 0, requested 1), "
        "disk_gb (limit 7, used 0, requested 1)"
    )


def test_concurrent_change_is_retryable_conflict(tenant: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    answering(monkeypatch, ClaimRefused("claim_conflict"))

    with pytest.raises(ClaimConflict, match="try again"):
        create(tenant, 1, 1, 1)


def answering(monkeypatch: pytest.MonkeyPatch, refused: ClaimRefused) -> None:
    def grant(*_args: Any, **_options: Any) -> ClaimRefused:
        return refused

    monkeypatch.setattr(claim_grants, "grant", grant)


def test_refused_shrink_names_excess_usage(tenant: Database) -> None:
    node_id = fleet_setup.node(tenant, cpus=10)
    claim = create(tenant, 4, 100, 10)
    fleet_setup.admitted(tenant, ask(node_id, cpus=3, memory_mb=50))

    with pytest.raises(ClaimBelowUsage) as refused:
        claims.update(tenant, ADMIN, NAMESPACE, claim.uuid, {"cpus": 2, "memory_mb": 50, "disk_gb": 20}, None)

    assert refused.value.detail.endswith(": cpus (limit 2, used 3)")


def test_claim_actions_require_admin(tenant: Database) -> None:
    fleet_setup.node(tenant, cpus=10)
    claim = create(tenant, 1, 1, 1)
    owner = Caller(namespace=NAMESPACE, key="k")
    calls: tuple[Any, ...] = (
        lambda: claims.create(tenant, owner, NAMESPACE, Amounts(), 60, uuid="u", retry_key=None),
        lambda: claims.listing(tenant, owner, NAMESPACE, 10),
        lambda: claims.get(tenant, owner, NAMESPACE, claim.uuid),
        lambda: claims.update(tenant, owner, NAMESPACE, claim.uuid, {}, None),
        lambda: claims.delete(tenant, owner, NAMESPACE, claim.uuid),
    )
    for call in calls:
        with pytest.raises(Forbidden):
            call()


def test_all_not_found_cases_have_same_message(tenant: Database) -> None:
    fleet_setup.node(tenant, cpus=10)
    namespaces.ensure(tenant, "other")
    theirs = create(tenant, 1, 1, 1, namespace="other")
    messages = set()
    for namespace, ref in ((NAMESPACE, theirs.uuid), (NAMESPACE, "x"), ("nobody", theirs.uuid), ("a b\0", "")):
        for verb in (claims.get, claims.delete):
            with pytest.raises(NotFound) as missing:
                verb(tenant, ADMIN, namespace, ref)
            messages.add((missing.value.detail, missing.value.extra["missing"], missing.value.extra.get("nearest")))
    assert messages == {("no such namespace or claim", "namespace_or_claim", None)}


# --- one key, one claim ------------------------------------------------------------------------------------------


def creating(db: Database, pause: Pause, digest: str, cpus: int) -> str:
    """Resend the request while the first one is still in progress, as a client would."""
    key, deadline = RetryKey(namespace="system", key="one", digest=digest), time.monotonic() + BUSY_SECONDS_MAX
    while True:
        try:
            return until_known(lambda: create(db, cpus, 0, 0, retry_key=key)).uuid
        except (RequestInProgress, ClaimConflict) as error:
            if time.monotonic() > deadline:
                return error.code
        except FleetError as error:
            return error.code


def test_identical_concurrent_requests_get_same_claim(tenant: Database, db_url: str) -> None:
    fleet_setup.node(tenant, cpus=10)
    with Threads(db_url, 8) as crew:
        answers = crew.run(creating, [("d", 2)] * 8)

    (claim,) = claim_views.listing(tenant, NAMESPACE, 10)
    assert answers == [claim.uuid] * 8
    fleet_setup.assert_exact(tenant)


def test_different_requests_with_same_key_do_not_get_claim(tenant: Database, db_url: str) -> None:
    fleet_setup.node(tenant, cpus=10)
    with Threads(db_url, 4) as crew:
        answers = crew.run(creating, [(str(at), at) for at in range(4)])

    (claim,) = claim_views.listing(tenant, NAMESPACE, 10)
    assert sorted(answers, key=len) == ["idempotency_mismatch"] * 3 + [claim.uuid]
    fleet_setup.assert_exact(tenant)


def test_second_request_without_key_names_existing_claim(tenant: Database) -> None:
    fleet_setup.node(tenant, cpus=10)
    first = create(tenant, 1, 1, 1)

    with pytest.raises(ClaimExists) as refused:
        create(tenant, 1, 1, 1)

    assert refused.value.extra == {"claim": first.uuid}
