"""The figure of a maintenance of 1,000 simulated nodes. `-s` prints it.

The planner, the tasks and the ledger are real. The test plays the nodes: it ends their operations in a random order,
and publishes their samples. It checks limits and rules on its own record of the guests.
"""

import random
import time
from collections import Counter, defaultdict
from decimal import Decimal
from itertools import combinations
from typing import Any

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import samples
from fleet.ledger.plan import Plan, SettleMove, Written
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.operations import Ending
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import OperationState
from fleet.model.nodes.sample import SampleIn
from fleet.services.tasks import maintenance, maintenance_wave, runner
from tests.support.databases.ledgers import maria, mariadb_ledger, mariadb_ledger_url
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.services import placement_setup
from tests.support.services.rule_setup import apart

__all__ = ["maria", "mariadb_ledger", "mariadb_ledger_url"]

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]

NODE_CPUS = 32
MB_PER_CPU = 4096
NODES_PER_RACK = 10
GUEST_CPUS = (1, 2, 2, 4, 8)
FULL = 0.7
SAMPLE_SECONDS = 30
ROUNDS_MAX = 1000


class SimulatedFleet:
    def __init__(self, db: Database, node_count: int) -> None:
        self.db = db
        self.ctx = placement_setup.context(db, scheduler_target_load="0")  # hours pass in minutes
        self.draw = random.Random(1)
        self.racks = {f"n{number:04d}": f"r{number // NODES_PER_RACK}" for number in range(node_count)}
        self.names = {}
        for name, rack in self.racks.items():
            self.names[fleet_setup.register(db, name, backend="simulated", labels={"rack": rack})] = name
        self.cpus: dict[str, int] = {}
        self.groups: list[tuple[str, list[str]]] = []
        self.moves = 0
        self.publish()

    def fill(self) -> None:
        """Of every 70 guests, three avoid each other's nodes, three each other's racks, and one needs another."""
        while sum(self.cpus.values()) < FULL * NODE_CPUS * len(self.racks):
            role = f"role-{len(self.groups)}"
            self.groups.append(("node", [self._create(**apart(f"{role}-a")) for _ in range(3)]))
            self.groups.append(("rack", [self._create(**apart(f"{role}-b", within="rack")) for _ in range(3)]))
            rule = {"resource": "virtual_machine", "operator": "has", "tags": {"role": role}}
            pair = [self._create(1, tags={"role": role}), self._create(1, placement_rules=[rule])]
            self.groups.append(("together", pair))
            for _ in range(62):
                self._create()
            self.publish_if_due()
        execute(self.db, "UPDATE instances SET state = 'running'")
        execute(self.db, "UPDATE operations SET state = 'done', finished_at = created_at")
        self.publish()

    def _create(self, cpus: int | None = None, **body: Any) -> str:
        cpus = cpus or self.draw.choice(GUEST_CPUS)
        uuid = placement_setup.created(self.ctx, body, cpus=cpus, memory_mb=cpus * MB_PER_CPU).uuid
        fleet_setup.settle(self.db, uuid)
        self.cpus[uuid] = cpus
        return uuid

    def places(self) -> dict[str, list[str]]:
        """Return the node of each guest, and then the one that it is moving to."""
        found = defaultdict(list)
        for charge in rows(self.db, "SELECT instance_uuid, node_id FROM charges ORDER BY role = 'incoming'"):
            found[charge["instance_uuid"]].append(self.names[charge["node_id"]])
        return found

    def used_cpus(self) -> Counter[str]:
        used: Counter[str] = Counter()
        for uuid, nodes in self.places().items():
            used.update(dict.fromkeys(nodes, self.cpus[uuid]))
        return used

    def publish(self) -> None:
        used = self.used_cpus()
        reports = []
        for name in self.racks:
            metrics = fleet_setup.figures(
                cpus=NODE_CPUS,
                memory_mb=NODE_CPUS * MB_PER_CPU,
                cpu_max_per_instance=NODE_CPUS,
                memory_available=(NODE_CPUS - used[name]) * MB_PER_CPU,
            )
            reports.append(SampleIn(name, metrics, age_seconds=Decimal(0)))
        samples.publish(self.db, reports, self.ctx.configuration())
        self.ctx.views.refresh()
        self.published_at = time.monotonic()

    def publish_if_due(self) -> None:
        if time.monotonic() - self.published_at > SAMPLE_SECONDS:
            self.publish()

    def end_most_migrations(self) -> None:
        for move in rows(self.db, "SELECT uuid, instance_uuid, node_id FROM operations WHERE state = 'pending'"):
            if self.draw.random() < 0.8:
                arrival = InstanceChange(uuid=move["instance_uuid"], node_id=move["node_id"])
                ending = Ending(move["uuid"], "", state=OperationState.DONE)
                plan = Plan(charge=SettleMove(arrival.uuid), changes=(arrival, ending))
                assert fleet_setup.applied(self.db, plan) == Written()
                self.moves += 1

    def assert_limits_and_rules(self) -> None:
        assert max(self.used_cpus().values()) <= NODE_CPUS  # memory is in proportion
        places = self.places()
        for kind, members in self.groups:
            for one, other in combinations((places[uuid] for uuid in members), 2):
                if kind == "together":
                    assert one[-1] == other[-1]
                elif kind == "node":
                    assert set(one).isdisjoint(other)
                else:
                    assert set(map(self.racks.get, one)).isdisjoint(map(self.racks.get, other))


@pytest.mark.parametrize("node_count", [50, 1000])
def test_a_tenth_at_once_needs_few_waves_and_moves(
    maria: Database, monkeypatch: pytest.MonkeyPatch, node_count: int
) -> None:
    monkeypatch.setattr(maintenance_wave, "domains_if_answering", lambda _ctx, _node_id: [])
    # These nodes lease no operation, and act only between two rounds. That must not look like a dead worker.
    monkeypatch.setattr("fleet.model.tasks.task.PICK_UP_SECONDS", 3600)
    fleet = SimulatedFleet(maria, node_count)
    fleet.fill()
    ctx = fleet.ctx
    lease = leases.acquire(maria, "reconciler", "test", 3600)
    assert lease
    began = time.process_time()
    forecast = maintenance.start(ctx, nodes_at_once="10%", dry_run=True, by=FLEET)
    print(f"dry run: {forecast.expected_moves} moves, {time.process_time() - began:.1f} s of processor time")

    maintenance.start(ctx, nodes_at_once="10%", by=FLEET)
    for _ in range(ROUNDS_MAX):
        for task in tasks.activity(maria):
            fleet.publish_if_due()  # on a busy machine, a round of 100 drains can outlast a sample
            runner.advance(ctx, lease, task.id)
        fleet.assert_limits_and_rules()
        fleet.end_most_migrations()
        maintenance_wave.advance(ctx)
        shown = maintenance.latest(ctx)
        if shown.task.state != "running":
            break
        ready = [member.node for member in shown.members if member.state == "ready"]
        assert fleet.used_cpus().keys().isdisjoint(ready)
        if ready and not any(member.state == "draining" for member in shown.members):
            print(f"{len(ready)} more nodes are ready after {fleet.moves} moves", flush=True)
            for node in ready:
                maintenance.done(ctx, node, by=FLEET)
            fleet.publish()

    waves = max(member.wave or 0 for member in shown.members)
    moves_each = fleet.moves / len(fleet.cpus)
    print(f"{node_count} nodes, {len(fleet.cpus)} guests: {waves} waves, {moves_each:.2f} moves for each guest")
    assert {member.state for member in shown.members} == {"finished"}
    assert waves <= 13
    assert moves_each <= 1.3
    fleet_setup.assert_exact(maria)
