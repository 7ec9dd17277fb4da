"""Instance life cycles with an unreliable queue, and in numbers that would reveal a leak."""

from __future__ import annotations

import random
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from fleet.agent.engine.dispatch import carry_out
from fleet.hypervisor.contract import Hypervisor
from fleet.ledger.records import operations
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import InstanceState, OperationState
from fleet.queue.jobs import WakeUp
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.moves.migration_requests import Migrating, migrate_instance
from tests.support.ledger import fleet_setup
from tests.support.rigs.rig import Rig, assert_made_once
from tests.support.scale.sizes import sized

REFUSES = {"failures": {"create": {"probability": 1, "fault": "refused"}}}
COUNTERS = ("used_", "pending_", "sleepy_", "claimed_", "unclaimed_", "overage_", "total_")
"""Without `expected_demand`: that forecast decays in the passes of the reconciler, and no release changes it."""


@pytest.fixture
def sent(rig: Rig) -> list[WakeUp]:
    """The wake-ups that the product sends; the test delivers them."""
    messages: list[WakeUp] = []
    rig.context = replace(rig.context, wake=messages.append)
    return messages


def migrate(rig: Rig, uuid: str) -> None:
    assert isinstance(migrate_instance(rig.context, rig.instance(uuid), by=FLEET), Migrating)


@pytest.mark.parametrize("seed", [1, 2])
def test_duplicate_late_and_reordered_messages_run_each_step_once(rig: Rig, sent: list[WakeUp], seed: int) -> None:
    chance, inbox = random.Random(seed), rig.inbox()
    names = dict(zip(rig.node_ids, ("n1", "n2"), strict=True))

    def own_driver(own: str, asked: str) -> Hypervisor:
        assert asked == own, "a worker took the step of another node"
        return rig.driver(own)

    def deliver() -> None:
        """Deliver every message that was ever sent, shuffled, until a round sends no new one."""
        known = 0
        while known < len(sent):
            known = len(sent)
            for message in chance.sample(sent, known):
                rig.wake_ups.put(message)
                node = names[message.node_id]
                rig.carry_out(inbox.take(1) or "", node=node, hypervisor_of=partial(own_driver, node))

    created = [rig.create(f"i{number}") for number in range(2)]
    deliver()
    for is_back in (False, True):
        for one in created:
            migrate(rig, one.uuid)
        deliver()
        for one in created:
            assert_made_once(rig, one.uuid)
            assert (rig.instance(one.uuid).node == one.node) is is_back
    created.append(rig.create("deleted-at-once"))
    for one in created:
        delete_instance(rig.context, one.uuid, None, by=FLEET)
    deliver()

    for one in created:
        assert (rig.instance(one.uuid).state, rig.homes(one.uuid), rig.charges(one.uuid)) == (
            InstanceState.DELETED,
            [],
            [],
        )
    done = {
        (found.kind, found.attempts) for found in operations.listing(rig.db, 100) if found.state is OperationState.DONE
    }
    assert {(str(kind), attempts) for kind, attempts in done} == {
        ("create", 1),
        ("migrate", 3),
        ("clean", 1),
        ("delete", 1),
    }
    assert rig.differences() == []


def counters(rig: Rig) -> list[dict[str, Any]]:
    return [
        {name: value for name, value in row.items() if name.startswith(COUNTERS)}
        for table in ("scheduler_node_capacity", "cluster_capacity", "charges")
        for row in fleet_setup.rows(rig.db, f"SELECT * FROM {table}")
    ]


@pytest.mark.system
@pytest.mark.timeout(900)
def test_counters_do_not_leak_over_many_cycles(rig: Rig, sent: list[WakeUp]) -> None:
    # One sample serves all cycles: another one would compute the pending amounts anew and hide a leak.
    cluster_config.store(rig.db, "NODE_METRICS_MAX_AGE_SECONDS", "900", by=FLEET)
    # A release stops at zero, so without these instances a double release would not show.
    for node in ("n1", "n2"):
        rig.carry_out(rig.create(node, placement={"node": node}).operation_id)
    rig.publish()
    initial = counters(rig)

    def work() -> None:
        while sent:
            carry_out(shop, sent.pop(0).operation_uuid)

    with rig.workshop() as shop:
        for cycle in range(sized(15, soak=200)):
            size = {"cpus": 1 + cycle % 3, "memory_mb": 64 + cycle, "disk_gb": 1 + cycle % 5}
            moved = rig.accept(f"moved-{cycle}", **size)
            work()
            migrate(rig, moved.uuid)
            work()
            for node in ("n1", "n2"):
                rig.set_faults(node, REFUSES)
            failed = rig.accept(f"failed-{cycle}", **size)
            work()
            for node in ("n1", "n2"):
                rig.set_faults(node, {})
            assert rig.instance(moved.uuid).node != moved.node
            assert rig.instance(failed.uuid).state is InstanceState.ERROR
            for one in (moved, failed):
                delete_instance(rig.context, one.uuid, None, by=FLEET)
            work()

    assert counters(rig) == initial
    assert [len(rig.driver(node).domains()) for node in ("n1", "n2")] == [1, 1]
    assert rig.differences() == []
