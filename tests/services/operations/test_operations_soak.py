"""Concurrent creates, resizes, moves, forks, deletes and reconciliation: no drift and no exceeded limit.

Like `test_admission_soak.py`, but one layer higher: the product's walk chooses the nodes.
"""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from fleet.ledger.capacity import release
from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.request import InstanceRequest, Reason
from fleet.placement.walk import DEADLINE_SECONDS
from fleet.services.base.context import Context
from fleet.services.operations.creation.create import Created
from fleet.services.operations.creation.fork import fork
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import Chosen
from tests.support.ledger import fleet_setup
from tests.support.races import ledger_soak
from tests.support.races.race_runner import until_known
from tests.support.services import placement_setup, reschedule_setup, rule_setup
from tests.support.services.reschedule_setup import choose_destination, resize

pytestmark = pytest.mark.slow

SAMPLE: dict[str, Any] = {"cpus": 16, "memory_mb": 4096, "cpu_max_per_instance": 8, "cpu_load_1": 1.0}
SECONDS, SECONDS_MAX, TENANTS, HELD_MAX = 8.0, 100.0, 6, 8
VERBS = {"create", "delete", "fork", "resize at home", "resize away", "move away"}
CODES = {"out_of_capacity", "placement_busy", "affinity_unsatisfied", "no_schedulable_nodes", "pin_ineligible"}
RULES: list[dict[str, Any]] = [{}, {}, rule_setup.apart("db"), rule_setup.apart("web", within="rack")]


class Tenant:
    """A tenant that acts at random and tracks the acknowledged results."""

    def __init__(self, ctx: Context, seed: int) -> None:
        self.ctx, self.draw, self.held, self.done = ctx, random.Random(seed), set[str](), Counter[str]()
        self.codes: Counter[str] = Counter()
        self.namespace = fleet_setup.NAMESPACE if seed % 2 else ledger_soak.CLAIMED

    def run(self, enough: Callable[[], bool]) -> Tenant:
        """Run for the given time, then until enough actions have happened."""
        began = time.monotonic()
        while (seconds := time.monotonic() - began) < SECONDS_MAX and (seconds < SECONDS or not enough()):
            verb = self.draw.choice((self.create, self.create, self.delete, self.resize, self.move, self.fork))
            verb()
        return self

    def create(self) -> None:
        if len(self.held) < HELD_MAX:
            body = {
                "cpus": self.draw.randint(1, 4),
                "memory_mb": 64 * self.draw.randint(1, 6),
                **self.draw.choice(RULES),
            }
            self._keep("create", until_known(lambda: placement_setup.create(self.ctx, body, self.namespace)))

    def fork(self) -> None:
        if self.held and len(self.held) < HELD_MAX:
            request = InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64})
            source = self._one()
            self._keep("fork", until_known(lambda: fork(self.ctx, source, request, by=FLEET)))

    def resize(self) -> None:
        if self.held:
            uuid = self._one()
            target = Amounts(self.draw.randint(1, 8), 64 * self.draw.randint(1, 8), 0)
            self._end_move("resize", uuid, until_known(lambda: resize(self.ctx, uuid, target)))

    def move(self) -> None:
        if self.held:
            uuid, reason = self._one(), self.draw.choice((Reason.MIGRATE, Reason.EVACUATE))
            self._end_move("move", uuid, until_known(lambda: choose_destination(self.ctx, uuid, reason=reason)))

    def delete(self) -> None:
        if self.held:
            self._drop(self._one())

    def _one(self) -> str:
        return self.draw.choice(sorted(self.held))

    def _keep(self, verb: str, outcome: Created | Refusal) -> None:
        if isinstance(outcome, Refusal):
            self.codes[outcome.code] += 1
            return
        uuid = outcome.uuid
        until_known(lambda: reschedule_setup.runs(self.ctx, uuid))
        self.held.add(outcome.uuid)
        self.done[verb] += 1

    def _end_move(self, verb: str, uuid: str, outcome: Chosen | Refusal) -> None:
        if isinstance(outcome, Refusal):
            self.codes[outcome.code] += 1
            return
        self.done[f"{verb} away" if outcome.moves else f"{verb} at home"] += 1
        if not outcome.moves:
            return
        end = self.draw.random()
        if end < 0.2:
            assert until_known(lambda: fleet_setup.abort(self.ctx.database, uuid, "given up"))
        elif end < 0.35:
            self._drop(uuid)
        else:
            until_known(lambda: reschedule_setup.arrived(self.ctx.database, uuid))

    def _drop(self, uuid: str) -> None:
        assert isinstance(until_known(lambda: fleet_setup.delete(self.ctx.database, uuid)), release.Released)
        self.held.discard(uuid)
        self.done["delete"] += 1


@pytest.mark.system
def test_concurrent_placements_keep_ledger_exact(maria: Database, mariadb_ledger_url: str) -> None:
    ctx = placement_setup.context(maria)
    names = ["a", "b", "c", "d"]
    for at, name in enumerate(names):
        placement_setup.node(maria, ctx, name, {"rack": f"r{at // 2}"}, **SAMPLE)
    fleet_setup.claim(maria, limit=(12, 1024, 4), namespace=ledger_soak.CLAIMED)
    namespaces.ensure(maria, ledger_soak.CLAIMED)
    with (
        ledger_soak.keeping(mariadb_ledger_url, names, SAMPLE) as background,
        rule_setup.racing(mariadb_ledger_url, TENANTS, walk_seconds=DEADLINE_SECONDS) as racers,
    ):
        tenants = [Tenant(own, 40 + at) for at, own in enumerate(racers.contexts)]

        def enough() -> bool:
            return background.busy and all(any(one.done[verb] for one in tenants) for verb in VERBS)

        racers.run(lambda _own, at: tenants[at].run(enough))

    done = sum((one.done for one in tenants), Counter[str]())
    assert [*background.over, *background.corrections, *background.errors, *ledger_soak.corrected(maria)] == []
    checked = verify(maria)
    assert (list(checked.differences), list(checked.over_limit)) == ([], [])
    assert set(fleet_setup.charged_to(maria)) == set().union(*(one.held for one in tenants))
    assert set(sum((one.codes for one in tenants), Counter[str]())) <= CODES
    assert set(done) >= VERBS, done
    assert background.busy, background
    # Stored decisions replay to the same result.
    rows = fleet_setup.rows(maria, "SELECT id, reason FROM decisions ORDER BY created_at DESC LIMIT 200")
    assert {row["reason"] for row in rows} >= {"create", "resize", "fork"}
    for row in rows:
        reschedule_setup.assert_replays(ctx, row["id"])
