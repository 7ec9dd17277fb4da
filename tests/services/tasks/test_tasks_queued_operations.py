"""Tasks meet instances that have open operations."""

import pytest

from fleet.ledger.records import operations
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import OperationKind
from fleet.services.operations.power.power import change_power
from tests.support.rigs import sites
from tests.support.services.operation_requests import cancel_operation

pytestmark = pytest.mark.system

site = sites.site


def test_full_queue_delays_only_its_own_move(site):
    busy, _ = site.fill(2)
    for kind in 4 * (OperationKind.STOP, OperationKind.START):
        change_power(site.context, busy, None, kind, by=FLEET)

    task = site.step(site.drain())

    assert [(move.state, move.why) for move in task.moves] == [
        ("waiting", "the instance has too many unfinished operations"),
        ("moving", ""),
    ]


def test_evacuation_does_not_carry_out_a_cancelled_stop(site):
    (uuid,) = site.fill(1)
    stop = change_power(site.context, uuid, None, OperationKind.STOP, by=FLEET).operation_id
    assert operations.lease(site.db, stop, "dies", 600)
    cancel_operation(site.context, stop)

    site.run(site.evacuate(rebuild=True))

    assert site.instance(uuid).state == "running"
