"""Promised memory that a host lacks."""

import pytest

from fleet.model.nodes.sample import HUGE_PAGES_MB
from fleet.services.conditions import of_memory
from tests.support.ledger.fleet_setup import publish
from tests.support.services import placement_setup
from tests.support.services.probed import severities

PROMISED_MB = 4096
NO_HELP = {"memory_swap_mb": 0, "memory_ksm_saved_mb": 0}


@pytest.mark.parametrize(
    ("memory", "is_short"),
    [
        ({"memory_mb": PROMISED_MB}, False),
        ({"memory_mb": PROMISED_MB - 1}, True),
        ({"memory_mb": PROMISED_MB, HUGE_PAGES_MB: 2}, True),
        ({"memory_mb": 2048, "memory_swap_mb": 1024, "memory_ksm_saved_mb": 1024}, False),
        ({"memory_mb": 2048, "memory_swap_mb": 1024, "memory_ksm_saved_mb": 1023}, True),
    ],
)
def test_node_is_listed_while_it_cannot_back_its_instances(db, memory, is_short):
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "a")
    placement_setup.created(ctx, memory_mb=PROMISED_MB)

    publish(db, "a", cpus=4, **(NO_HELP | memory))
    assert severities(db, of_memory.probe(db)) == ({"memory_overpromised:a": "warning"} if is_short else {})

    publish(db, "a", cpus=4, memory_mb=2 * PROMISED_MB, **NO_HELP)
    assert severities(db, of_memory.probe(db)) == {}
