"""Operations that meet a lock on their disk, or a storage that is offline."""

import re

import pytest

from fleet.api.routers.tasks import task_answer
from fleet.ledger.nodes import node_registry
from fleet.ledger.records import events
from fleet.measure import ThisMachine
from fleet.model.access.actor import FLEET
from fleet.model.domains.driver_errors import StorageOffline
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import WorkResult
from fleet.model.tasks.task import Task
from fleet.services.monitoring import node_metrics
from fleet.services.operations.engine.disk_waits import START_WAIT_SECONDS_MAX
from fleet.services.operations.power.power import change_power
from fleet.services.tasks import steps
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs import sites
from tests.support.rigs.domains import ledger_state
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site
LOCKED = {"failures": {call: {"probability": 1.0, "fault": "disk_locked"} for call in ("create", "start")}}
PROBLEM = "storage nfs at /mnt does not answer"
WAITS = "waits for the lock on its disk: "


def locked_evacuation(site: Outage) -> tuple[str, Task]:
    """Try more often than operation and move have attempts."""
    site.publish("n1", "n2", storage="nfs")
    (uuid,) = site.fill(1)
    site.set_faults("n2", LOCKED)
    return uuid, site.run(site.evacuate(), rounds=20)


def test_restart_waits_visibly_without_using_attempts_until_the_lock_ends(site: Outage) -> None:
    uuid, task = locked_evacuation(site)
    execute(site.db, "UPDATE task_moves SET retry_at = 0")  # a move that no worker takes would be withdrawn now
    task = site.step(task)

    (move,) = task.moves
    operation = site.operation(move.operation_id or "")
    assert (task.state, move.state, move.attempts, operation.attempts) == ("running", "moving", 1, 0)
    assert task_answer(task).moves[0].why.startswith(WAITS)
    assert task_answer(task).moves[0].model_dump()["waits_for"] == "lock"
    messages = [event.message for event in events.listing(site.db, "instance", uuid)]
    assert (messages.count("operation waits"), messages.count("operation attempt failed")) == (1, 0)
    assert not node_registry.failing(site.db)

    site.set_faults("n2", {})
    task = site.run(task)
    assert (task.state, ledger_state(site, uuid)) == ("done", ("running", "n2", 1))
    assert "waits" not in (task_answer(task).moves[0].why or "")


def test_deadline_ends_the_wait_and_names_the_lock(site: Outage) -> None:
    uuid, task = locked_evacuation(site)
    for table in ("tasks", "operations"):
        execute(site.db, f"UPDATE {table} SET deadline_at = 1")

    site.step(task)
    site.work()

    task = steps.get(site.context, task.id)
    assert (task.state, task.moves[0].state, ledger_state(site, uuid)) == ("failed", "failed", ("lost", "n1", 1))
    assert task.reason.startswith(f"the deadline passed after 0 of 1 moves; i0 still {WAITS}")
    assert task.moves[0].why.startswith(f"it was not done by its deadline; it still {WAITS}")


def test_cancel_ends_the_wait(site: Outage) -> None:
    uuid, task = locked_evacuation(site)

    steps.cancel(site.context, task.id, by=FLEET)
    site.work()

    assert steps.get(site.context, task.id).moves[0].state == "cancelled"
    assert ledger_state(site, uuid) == ("lost", "n1", 1)


def test_start_waits_for_a_limited_time(site: Outage) -> None:
    (uuid,) = site.fill(1)
    site.stop(uuid)
    site.work()
    site.set_faults("n1", LOCKED)
    start = change_power(site.context, uuid, None, OperationKind.START, by=FLEET).operation_id

    for _ in range(8):
        site.work()
    assert (site.operation(start).state, site.operation(start).attempts) == ("pending", 0)

    execute(site.db, f"UPDATE operations SET created_at = created_at - {START_WAIT_SECONDS_MAX * 1_000_000}")
    site.work()
    assert (site.operation(start).state, site.instance(uuid).state) == ("failed", "stopped")


def offline() -> None:
    raise StorageOffline(PROBLEM)


def test_evacuation_waits_while_the_storage_of_its_destinations_is_offline(site: Outage) -> None:
    site.publish("n1", "n2", storage="nfs")
    site.fill(1)
    site.publish("n2", storage="nfs", storage_offline=PROBLEM, disk_total_gb=None)
    site.context.views.refresh()

    task = site.run(site.evacuate(), rounds=2)

    assert (task.moves[0].state, task.moves[0].attempts) == ("waiting", 0)
    assert "storage does not answer" in task.moves[0].why
    exposed = b"".join(node_metrics.exposition(site.db)).decode()
    assert re.findall(r'node_storage_offline{node="(\w+)"} 1', exposed) == ["n2"]
    site.publish("n2", storage="nfs")
    site.context.views.refresh()
    assert site.run(task).state == "done"


@pytest.mark.parametrize("change", ["error = error", "error = 'other words'"], ids=["as is", "reworded"])
def test_move_that_is_withdrawn_from_an_offline_storage_uses_no_attempt(site: Outage, change: str) -> None:
    site.publish("n1", "n2", storage="nfs")
    (uuid,) = site.fill(1)
    task = site.evacuate()

    for _ in range(steps.ATTEMPTS_MAX + 1):
        for _ in range(3):  # to withdraw the earlier move, to let it wait, and to start the next one
            task = site.step(task)
        (move,) = task.moves
        assert (task.state, move.state, move.attempts) == ("running", "moving", 1)
        assert site.carry_out(move.operation_id or "", require_storage=offline) is WorkResult.WAITS
        execute(site.db, f"UPDATE operations SET {change} WHERE waits_for IS NOT NULL")
        execute(site.db, "UPDATE task_moves SET retry_at = 0")

    assert (site.run(task).state, ledger_state(site, uuid)) == ("done", ("running", "n2", 1))


def test_create_leaves_a_node_whose_storage_has_just_gone_offline(site: Outage) -> None:
    created = site.create()

    site.carry_out(created.operation_id, machine=ThisMachine(), require_storage=offline)

    assert site.instance(created.uuid).node != created.node
    assert not node_registry.failing(site.db)


def test_clean_up_ends_a_stale_guest_at_once_and_waits_with_the_rest(site: Outage) -> None:
    site.publish("n1", "n2", storage="nfs")
    site.fill(1)
    site.run(site.evacuate())
    (clean_up,) = rows(site.db, "SELECT uuid FROM operations WHERE kind = 'clean'")

    assert site.carry_out(clean_up["uuid"], require_storage=offline) is WorkResult.WAITS

    assert (site.states("n1"), site.states("n2")) == ({"i0": "shut_off"}, {"i0": "running"})
