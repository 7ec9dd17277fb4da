"""Claim soak: totals are exact at all times, and no namespace takes capacity reserved for another.

Six namespaces create, resize, move and delete instances while claims are granted, changed, extended, expired and
deleted. Reconcile passes run in a tight loop, samples change node capacity, and MariaDB sessions are killed.
"""

from __future__ import annotations

import os
import random
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from typing import Any

import pytest
from sqlalchemy.exc import DBAPIError

from fleet.ledger.checks.reconcile import reconcile
from fleet.ledger.checks.verify import verify
from fleet.ledger.claims import claim_grants
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import leases
from fleet.model.access.actor import FLEET
from tests.servers import MariaDBServer
from tests.support.ledger import claim_setup, fleet_setup
from tests.support.ledger.fleet_setup import ask
from tests.support.races import claim_soak as soaking
from tests.support.races import naive_admission, race_runner
from tests.support.races.claim_soak import ADVISORY, HARD, UNCLAIMED, Grant, Seen, Tenant
from tests.support.races.ledger_soak import corrected
from tests.support.races.race_runner import Attempt

pytestmark = pytest.mark.slow

SEED = int(os.environ.get("FLEET_TEST_SOAK_SEED", "20261025"))
PHASES, SECONDS_MAX = 3, 150.0
PHASE_SECONDS = 6.0
WANTED = (
    *("create", "move", "resize", "delete", "pass", "look", "claims swept", "create over its claim"),
    *("create refused at node", "create refused at claim", "create refused at cluster"),
    *("grant granted", "grant claim_capacity", "change granted", "change claim_below_usage", "prolong granted"),
    "delete of a claim",
)
"""What must have happened: a machine so slow that it did not gets more phases."""
WANTED_ON_A_SERVER = ("session killed", "no answer")
NODES = ("a", "b", "c")


class Soak:
    """One soak on one ledger, phase by phase."""

    def __init__(self, db: Database, server: MariaDBServer | None, attempt: Attempt, grant: Grant) -> None:
        self.db, self.server, self.attempt, self.grant = db, server, attempt, grant
        self.url = db.url.render_as_string(hide_password=False)
        self.seen = Seen()
        self.tenants: list[Tenant] = []
        for name in (*HARD, *ADVISORY, *UNCLAIMED):
            namespaces.ensure(db, name)
        self.node_ids = [fleet_setup.node(db, name, cpus=30, memory_mb=6000) for name in NODES]

    def phase(self, number: int, seconds: float) -> None:
        """Run all actors for the given time, then stop them."""
        left = self._left_to_a_pass(f"left-to-a-pass-{number}")
        with ExitStack() as stack:

            def own() -> Database:
                # SQLite actors share one write queue; on a server each actor has its own sessions.
                if self.db.is_sqlite:
                    return self.db
                database = Database(self.url, pool_size=3)
                stack.callback(database.close)
                return database

            soaking.run_together(self.seen, list(self._turns(own, number)), seconds)
        self.db.close()
        # Not read from pass reports: a pass can lose its session, and so its report, after sweeping.
        self.seen.done["claims swept"] += int(fleet_setup.claim_row(self.db, left)["folded"])

    def _left_to_a_pass(self, namespace: str) -> str:
        """Leave an expired claim for a pass to sweep: fast claimants end all of their own claims first."""
        # A cluster with less capacity than usage can grant no claim, so raise its capacity briefly.
        self._offer(cpus=1000, memory_mb=60_000)
        with claim_setup.long_ago(self.db):
            left = claim_setup.granted(self.db, namespace, 1, 0, 0).uuid
        self._offer(cpus=30, memory_mb=6000)
        return left

    def _offer(self, **figures: Any) -> None:
        for name in NODES:
            fleet_setup.publish(self.db, name, **figures)

    def _turns(self, own: Callable[[], Database], number: int) -> Iterator[Callable[[], None]]:
        draws = (random.Random(f"{SEED} {number} {thread}") for thread in range(1000))
        if not self.tenants:
            owners = [*HARD, *ADVISORY * 2, *UNCLAIMED]
            for name in owners:
                tenant = Tenant(self.db, self.seen, next(draws), name, self.node_ids, self.attempt)
                self.tenants.append(tenant)
        for tenant in self.tenants:
            tenant.db, tenant.draw = own(), next(draws)
            yield tenant.turn
        for name in (*ADVISORY, ADVISORY[0]):
            yield soaking.claimant(own(), self.seen, next(draws), name, self.grant)
        yield soaking.reconciler(own(), self.seen)
        yield soaking.publisher(own(), NODES)
        yield soaking.observer(own(), self.seen)
        if self.server is not None:
            yield soaking.killer(self.server, self.url, self.seen, next(draws))

    def check_at_rest(self) -> None:
        """Check that counters are exact before and after a pass, and that charges match the tenants' instances."""
        self.seen.wrong += [f"at rest: {item}" for item in verify(self.db).differences]
        lease = leases.acquire(self.db, "at rest", "soak", 60)
        assert lease is not None
        report = reconcile(self.db, lease, fleet_setup.PLAIN)
        leases.drop(self.db, lease)
        self.seen.wrong += [f"the pass at rest corrected {item}" for item in report.corrections]
        self.seen.wrong += [f"after the pass at rest: {item}" for item in verify(self.db).differences]
        self.seen.wrong += [f"some pass corrected {item}" for item in corrected(self.db)]
        acknowledged = {instance for tenant in self.tenants for instance in tenant.held}
        held = set(fleet_setup.charged_to(self.db))
        self.seen.wrong += [f"acknowledged or held, not both: {acknowledged ^ held}"] if acknowledged != held else []


@pytest.mark.system
@pytest.mark.parametrize("backend", [pytest.param("sqlite", marks=pytest.mark.soak), "mariadb"])
def test_soak_keeps_claims_exact_and_reservations_intact(
    request: pytest.FixtureRequest, backend: str, mariadb: MariaDBServer
) -> None:
    print(f"FLEET_TEST_SOAK_SEED={SEED}")
    db = Database(str(request.getfixturevalue(f"{backend}_ledger_url")))
    soak = Soak(db, mariadb if backend == "mariadb" else None, race_runner.guarded, soaking.product_grant)
    wanted = [*WANTED, *(WANTED_ON_A_SERVER if backend == "mariadb" else ())]
    end = time.monotonic() + SECONDS_MAX
    with soaking.judged(db):
        for number in count():
            soak.phase(number, PHASE_SECONDS)
            soak.check_at_rest()
            assert soak.seen.wrong == [], (SEED, soak.seen.done)
            all_happened = all(soak.seen.done[what] for what in wanted)
            if number + 1 >= PHASES and (all_happened or time.monotonic() > end):
                break
    db.close()

    print(dict(soak.seen.done))
    assert [what for what in wanted if not soak.seen.done[what]] == [], soak.seen.done


def test_trigger_rejects_only_writes_that_take_reserved_capacity(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=10)
    fleet_setup.node(db, cpus=10)
    with soaking.judged(db):
        with claim_setup.long_ago(db):
            claim = claim_setup.granted(db, "tenant", 16, 1000)
            fleet_setup.admitted(db, ask(node_id, cpus=4, namespace="unclaimed"))
            with pytest.raises(DBAPIError, match="reserved capacity was taken"):
                fleet_setup.admit(db, ask(node_id, cpus=1, namespace="unclaimed", enforce=False))
            # Neither the namespace's own overage nor usage returned after expiry takes reserved capacity.
            over = fleet_setup.admitted(db, ask(node_id, cpus=6, namespace="tenant"))
        claim_setup.until_past(db, claim)
        assert claim_grants.delete(db, claim.uuid, by=FLEET) is not None
        fleet_setup.delete(db, over)
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize(
    ("attempt", "grant"),
    [(race_runner.guarded, claim_setup.naive_grant), (naive_admission.admit, soaking.product_grant)],
)
def test_soak_catches_naive_grants_and_naive_admission(maria: Database, attempt: Attempt, grant: Grant) -> None:
    soak = Soak(maria, None, attempt, grant)
    end = time.monotonic() + SECONDS_MAX
    with soaking.judged(maria):
        for number in count():
            soak.phase(number, 2.0)
            soak.check_at_rest()
            if soak.seen.wrong or time.monotonic() > end:
                break
    assert soak.seen.wrong != []
