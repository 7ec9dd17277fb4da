"""A copy that advances renews the default deadlines that depend on it, and no others."""

from itertools import count

import pytest

from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.nodes import maintenance_nodes
from fleet.ledger.records.queue import deadlines
from fleet.model.access.actor import FLEET
from fleet.model.domains.driver_errors import raise_if_cancelled
from fleet.model.operations.operation import WorkResult
from fleet.model.operations.progress import ProgressReport
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.engine.cancel import end_overdue
from fleet.services.tasks import drain, evacuate, maintenance, steps
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.operation_steps import forked
from tests.support.rigs.sites import ADMIN, OTHERS

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
FALLING = range(20, 0, -1)
CASES = pytest.mark.parametrize(
    ("deadline_seconds", "remainders", "state"),
    [(None, FALLING, "done"), (7200, FALLING, "failed"), (None, [5, 1, 9, 8, 7] * 4, "failed")],
    ids=["advancing", "explicit", "stalled"],
)


def copy_slowly(site, remainders, progress, cancelled):
    """Half an hour passes between two reports."""
    for remainder in remainders:
        for table in ("operations", "tasks"):
            execute(site.db, f"UPDATE {table} SET deadline_at = deadline_at - 1800000000")
        progress(ProgressReport("copying", 0, (remainder,)))
        raise_if_cancelled(cancelled)


def precede(monkeypatch, method, action):
    original = getattr(SimulatedHypervisor, method)

    def preceded(driver, *arguments, **options):
        monkeypatch.setattr(SimulatedHypervisor, method, original)
        action(*arguments)
        original(driver, *arguments, **options)

    monkeypatch.setattr(SimulatedHypervisor, method, preceded)


def carry_on(site, operation):
    while site.carry_out(operation, monotonic=count(0, 60).__next__) is WorkResult.REDIRECTED:
        pass
    return site.operation(operation).state


@CASES
def test_resize_that_moves(site, monkeypatch, deadline_seconds, remainders, state):
    [uuid] = site.fill(1, max_cpus=4)
    site.schedule("draining", "n1")
    resizing = resize_instance(site.context, uuid, {"cpus": 2}, deadline_seconds=deadline_seconds, by=FLEET)
    precede(monkeypatch, "migrate", lambda spec: copy_slowly(site, remainders, spec.progress, spec.cancelled))

    assert carry_on(site, resizing.operation_id) == state


@CASES
def test_drain_goes_on_after_a_long_copy(site, monkeypatch, deadline_seconds, remainders, state):
    site.fill(2)
    task = site.step(
        drain.start(site.context, drain.preview(site.context, "n1", parallel=1), deadline_seconds, by=FLEET)
    )
    precede(monkeypatch, "migrate", lambda spec: copy_slowly(site, remainders, spec.progress, spec.cancelled))

    assert carry_on(site, task.moves[0].operation_id) == "done"
    assert site.run(task).state == state


@pytest.mark.parametrize(("deadline_seconds", "is_overdue"), [(None, False), (7200, True)])
def test_evacuation_and_its_operation(site, monkeypatch, deadline_seconds, is_overdue):
    site.fill(1)
    site.kill("n1")
    planned = evacuate.preview(site.context, "n1", rebuild=True)
    task = site.step(site.step(evacuate.start(site.context, planned, ADMIN, deadline_seconds)))
    operation = task.moves[0].operation_id
    precede(monkeypatch, "create", lambda _spec, progress: copy_slowly(site, FALLING, progress, lambda: False))

    carry_on(site, operation)

    task = site.step(task)
    assert task.overdue is is_overdue
    assert (site.operation(operation).deadline_at < task.read_at) is is_overdue


def test_work_that_waits_for_a_copy_outlasts_it_and_other_work_does_not(site, monkeypatch):
    source, other = site.fill(2, max_cpus=4)
    copying = forked(site, source).operation_id
    queued = forked(site, source).operation_id
    unrelated = resize_instance(site.context, other, {"cpus": 2}, by=FLEET).operation_id
    precede(monkeypatch, "copy_disk", lambda _source, _spec, *callbacks: copy_slowly(site, FALLING, *callbacks))

    assert carry_on(site, copying) == "done"
    end_overdue(site.db)

    assert carry_on(site, queued) == "done"
    assert site.operation(unrelated).state == "failed"


def test_maintenance_is_renewed_with_its_drain(site):
    site.fill(1)
    task = site.step(maintenance.start(site.context, exclude=OTHERS, by=FLEET).task)
    draining = site.step(steps.get(site.context, maintenance_nodes.listing(site.db)[0].drain_id))
    execute(site.db, "UPDATE tasks SET deadline_at = 1")

    deadlines.renew(site.db, site.operation(draining.moves[0].operation_id))

    assert [steps.get(site.context, each.id).overdue for each in (task, draining)] == [False, False]
