"""Claim helpers for races, soaks and fault tests, and naive implementations that oversell.

Claims expire by the database clock: tests set it back or wait for it, and never edit a stored timestamp.

The naive versions read, compare, then write. Each race that the product passes must break them. The product never uses
them.
"""

from __future__ import annotations

import itertools
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from sqlalchemy import Connection

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.claims import claim_charges, claim_grants
from fleet.ledger.claims.claim_grants import ClaimRefused, Granted
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import NOW, Sql
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, Amounts, DimensionFigure
from tests.servers import wait_until
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup
from tests.support.races.race_runner import Pause

HOUR = 3600
_names = itertools.count(1)

PROBE = Sql("SELECT uuid FROM namespace_claims WHERE namespace = :namespace AND coverage_state = 'active'")
OVERWRITE = Sql(
    "UPDATE cluster_capacity SET "
    + ", ".join(f"claimed_{name} = claimed_{name} + :limit_{name}" for name in CLUSTER_DIMENSIONS)
    + " WHERE id = 1"
)
SET_LIMIT = Sql("UPDATE namespace_claims SET limit_cpus = :cpus WHERE uuid = :uuid")
NAIVE_INSTANCE = Sql("""
    INSERT INTO charges (instance_uuid, role, node_id, namespace, cpus, memory_mb, disk_gb, instances, placed_at)
    VALUES (:instance_uuid, 'primary', :node_id, :namespace, :cpus, 1, 0, 1, {now})
""")
NAIVE_USE = Sql("""
    UPDATE cluster_capacity SET unclaimed_used_cpus = unclaimed_used_cpus + :cpus,
        unclaimed_used_memory_mb = unclaimed_used_memory_mb + 1 WHERE id = 1
""")


def new_namespaces(db: Database, count: int) -> list[str]:
    """Make namespaces that no other round has."""
    names = [f"tenant-{next(_names)}" for _ in range(count)]
    for name in names:
        namespaces.ensure(db, name)
    return names


def grant(
    db: Database,
    namespace: str,
    cpus: int,
    memory_mb: int = 0,
    disk_gb: int = 0,
    *,
    seconds: int = HOUR,
    keyed: Keyed | None = None,
    claim: str = "",
) -> Granted | ClaimRefused:
    """Request a claim for an existing namespace."""
    limits = Amounts(cpus, memory_mb, disk_gb)
    return claim_grants.grant(db, namespace, limits, seconds, uuid=claim or str(uuid.uuid4()), by="test", keyed=keyed)


def granted(db: Database, namespace: str, *limits: int, **how: Any) -> Granted:
    """Create the namespace if needed and grant the claim, or fail the test."""
    namespaces.ensure(db, namespace)
    outcome = grant(db, namespace, *limits, **how)
    assert isinstance(outcome, Granted), outcome
    return outcome


def code(outcome: Granted | ClaimRefused) -> str:
    """Return the outcome as one word."""
    return outcome.code if isinstance(outcome, ClaimRefused) else "granted"


@contextmanager
def long_ago(db: Database) -> Iterator[None]:
    """Run the block more than an HOUR in the past, so that its claims have expired afterwards without a race.

    Settle charges after the block: inside it they would be older than the samples of existing nodes.
    """
    with time_travel.ago(db, HOUR + 100):
        yield


def until_past(db: Database, *ending: Granted | str) -> None:
    """Wait until all these claims have expired by the database clock."""
    end = max(_end(db, claim) for claim in ending)
    wait_until(lambda: now_us(db) > end, seconds=15, what="the claims' end")


def _end(db: Database, claim: Granted | str) -> int:
    return claim.expires_at_us if isinstance(claim, Granted) else int(fleet_setup.claim_row(db, claim)["expires_at"])


def ending_before_it_pays(patch: pytest.MonkeyPatch, db: Database, claim: str) -> list[str]:
    """Run in the past, and expire the claim between its choice as payer and the charge. Yield the affected charges.

    Only that connection's clock jumps to the present; all others stay behind.
    """
    charge, end, met = claim_charges.charge, _end(db, claim), list[str]()

    def late(conn: Connection, uuid: str, *given: Any, **how: Any) -> Any:
        assert uuid == claim
        assert int(NOW.run(conn).scalar_one()) < end
        time_travel.present(conn)
        assert int(NOW.run(conn).scalar_one()) > end
        met.append(uuid)
        return charge(conn, uuid, *given, **how)

    patch.setattr(claim_charges, "charge", late)
    return met


def claimed_cpus(db: Database) -> int:
    """Return the cluster's total of claimed vCPUs."""
    return int(fleet_setup.cluster(db)["claimed_cpus"])


def active_of(db: Database, namespace: str) -> list[str]:
    """The claims of a namespace that are not folded."""
    statement = "SELECT uuid FROM namespace_claims WHERE namespace = :ns AND folded = 0"
    return [row["uuid"] for row in fleet_setup.rows(db, statement, ns=namespace)]


# --- naive implementations ---------------------------------------------------------------------------------------


def naive_grant(db: Database, pause: Pause, namespace: str, cpus: int) -> Granted | ClaimRefused:
    """Check for an existing claim and for capacity, pause, then grant."""
    with db.read() as conn:
        existing = PROBE.run(conn, namespace=namespace).first()
        row = fleet_setup.CLUSTER_ROW.run(conn).mappings().one()
    if existing is not None:
        return ClaimRefused("claim_exists", claim=existing.uuid)
    refused = _without_room(row, cpus)
    if refused is not None:
        return refused
    pause()
    claim_uuid = str(uuid.uuid4())

    def write(conn: Connection) -> None:
        limits = {"limit_cpus": cpus, "limit_memory_mb": 0, "limit_disk_gb": 0}
        used = {"used_cpus": 0, "used_memory_mb": 0, "used_disk_gb": 0}
        fleet_setup.INSERT_CLAIM.run(conn, {**limits, **used}, uuid=claim_uuid, namespace=namespace, seconds=HOUR)
        OVERWRITE.run(conn, limits)

    db.unit(write)
    return Granted(
        uuid=claim_uuid,
        namespace=namespace,
        coverage_state="active",
        limits=Amounts(cpus),
        used=Amounts(),
        expires_at_us=0,
        created_at_us=0,
        updated_at_us=0,
    )


def naive_grow(db: Database, pause: Pause, claim: str, to: int) -> str:
    """Check for capacity, pause, then grow the claim."""
    with db.read() as conn:
        row = fleet_setup.CLUSTER_ROW.run(conn).mappings().one()
        more = to - int(fleet_setup.CLAIM_ROW.run(conn, uuid=claim).mappings().one()["limit_cpus"])
    if _without_room(row, more) is not None:
        return "claim_capacity"
    pause()

    def write(conn: Connection) -> None:
        SET_LIMIT.run(conn, uuid=claim, cpus=to)
        OVERWRITE.run(conn, limit_cpus=more, limit_memory_mb=0, limit_disk_gb=0)

    db.unit(write)
    return "granted"


def naive_create(db: Database, pause: Pause, namespace: str, node_id: int, cpus: int) -> str:
    """Check for unclaimed capacity, pause, then use it."""
    with db.read() as conn:
        row = fleet_setup.CLUSTER_ROW.run(conn).mappings().one()
    if _without_room(row, cpus) is not None:
        return "refused"
    pause()
    binds = {"instance_uuid": str(uuid.uuid4()), "node_id": node_id, "namespace": namespace, "cpus": cpus}

    def write(conn: Connection) -> None:
        NAIVE_INSTANCE.run(conn, binds)
        NAIVE_USE.run(conn, binds)

    db.unit(write)
    return "admitted"


def _without_room(row: Any, cpus: int) -> ClaimRefused | None:
    figure = DimensionFigure.of(
        "cpus",
        limit=row["total_cpus"] - row["claimed_cpus"],
        used=row["unclaimed_used_cpus"] + row["overage_cpus"],
        requested=cpus,
    )
    return ClaimRefused("claim_capacity", (figure,)) if figure.exceeded else None
