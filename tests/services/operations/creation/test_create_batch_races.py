"""Batches of several API processes, and single creates, race for a few slots on a real MariaDB.

All racers decide before any of them writes, so only the check under the lock keeps them apart.
"""

from collections import Counter

import pytest

from fleet.ledger.capacity import supply_guard
from fleet.ledger.nodes import node_registry
from fleet.model.access.actor import FLEET
from fleet.model.request import InstanceRequest
from fleet.services.operations.creation.create import Created
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from tests.support.ledger import fleet_setup, gpu_setup
from tests.support.scale.sizes import sized
from tests.support.services import placement_setup, rule_setup
from tests.support.services.rule_setup import apart

pytestmark = pytest.mark.slow

ROUNDS = sized(2, soak=50)
BATCH_SIZES = (1, 2, 3, 4)
RACKS = {"a": "r1", "b": "r1", "c": "r2", "d": "r2"}
ONE_EACH = dict.fromkeys(RACKS, 1)


@pytest.fixture
def racers(maria, mariadb_ledger_url):
    """With `binpack`, all racers want the same nodes."""
    placement_setup.context(maria, placement_strategy="binpack", scheduler_target_load="0")
    with rule_setup.racing(mariadb_ledger_url, len(BATCH_SIZES)) as running:
        yield running


def add_nodes(db, kind="cards"):
    """Each node has one GPU. Return the body of a request for one."""
    for name, rack in RACKS.items():
        body = gpu_setup.node_with(db, name, kind, count=1)
        node_registry.update(db, name, {"labels": {"rack": rack}}, by=FLEET)
    return body


def race(racers, *bodies):
    """Each racer sends each body as often as its batch size says. Return the admitted creates of each body."""

    def job(ctx, at):
        own = list(bodies) * BATCH_SIZES[at]
        requests = [InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64, **body}) for body in own]
        results = create_batch(ctx, [WaitingCreate(fleet_setup.NAMESPACE, request, by=FLEET) for request in requests])
        is_open = [callable(result) or rule_setup.is_busy(result) for result in results]
        return [
            (body, rule_setup.until_answered(ctx, body) if again else result)
            for body, result, again in zip(own, results, is_open, strict=True)
        ]

    answers = [answer for own in racers.run(job) for answer in own]
    return [[made for asked, made in answers if asked is body and isinstance(made, Created)] for body in bodies]


def per_node(winners):
    return Counter(made.node for made in winners)


def per_rack(winners):
    return Counter(RACKS[made.node] for made in winners)


def test_mixed_batches_fill_exactly_the_slots_of_each_kind(maria, racers):
    with_gpu = add_nodes(maria)
    for number in range(ROUNDS):
        kinds = (apart(f"node-{number}"), apart(f"rack-{number}", within="rack"), with_gpu, {})

        by_node, by_rack, by_gpu, plain = race(racers, *kinds)

        assert per_node(by_node) == per_node(by_gpu) == ONE_EACH
        assert per_rack(by_rack) == {"r1": 1, "r2": 1}
        assert len(plain) == sum(BATCH_SIZES)
        fleet_setup.assert_exact(maria)
        for made in by_gpu:
            fleet_setup.delete(maria, made.uuid)


@pytest.mark.parametrize(("within", "count", "slots"), [(None, per_node, 4), ("rack", per_rack, 2)])
def test_anti_affine_batches_fill_each_node_or_rack_exactly_once(maria, racers, within, count, slots):
    add_nodes(maria)
    for number in range(ROUNDS):
        (winners,) = race(racers, apart(f"db-{number}", within=within))

        assert list(count(winners).values()) == [1] * slots


@pytest.mark.parametrize(("within", "count"), [(None, per_node), ("rack", per_rack)])
def test_batches_that_trust_their_view_break_anti_affinity(maria, racers, monkeypatch, within, count):
    add_nodes(maria)
    rule_setup.naively(monkeypatch)

    (winners,) = race(racers, apart("db", within=within))

    assert max(count(winners).values()) > 1


@pytest.mark.parametrize("kind", gpu_setup.KINDS[1:])
def test_each_slice_or_counted_gpu_is_taken_exactly_once(maria, racers, kind):
    body = add_nodes(maria, kind)
    for _ in range(ROUNDS):
        (winners,) = race(racers, body)

        assert per_node(winners) == ONE_EACH
        fleet_setup.assert_exact(maria)
        for made in winners:
            fleet_setup.delete(maria, made.uuid)


def test_batches_that_trust_their_view_take_a_gpu_twice(maria, racers, monkeypatch):
    body = add_nodes(maria)
    monkeypatch.setattr(supply_guard, "take", lambda *_args: supply_guard.NO_SUPPLIES)

    (winners,) = race(racers, body)

    assert max(per_node(winners).values()) > 1
