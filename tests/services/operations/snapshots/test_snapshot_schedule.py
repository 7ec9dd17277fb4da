"""Scheduled snapshots and their rotation. `disk_snapshots/test_chains.py` has the rotation of increments."""

import pytest

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.records import images, operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState, StopCause
from fleet.model.errors import InvalidRequest
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.model.instances.update import InstanceUpdate
from fleet.model.request import InstanceRequest
from fleet.services.monitoring.metrics import Gauges
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.creation.create import Created, create_instance
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.snapshots import snapshot_schedule
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.operations.snapshots.snapshot import take_snapshot
from fleet.services.scheduling.place import Refusal
from tests.support.api.views import scraped
from tests.support.databases import time_travel
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import (
    listed,
    set_limit,
    start_scheduled,
    stop,
    store_of,
    take_only_full_copies,
    taken,
)
from tests.support.rigs.operation_steps import halt, power
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
DAY = 86_400
REFUSES = {"failures": {"copy_out": {"probability": 1.0, "fault": "refused", "transient": False}}}


@pytest.fixture(autouse=True)
def full_copies(monkeypatch: pytest.MonkeyPatch) -> None:
    take_only_full_copies(monkeypatch)


def next_day(site: Outage) -> list[str]:
    """Return the uuids of the snapshots afterwards, newest first."""
    start_scheduled(site)
    site.work()
    assert store_of(site).uuids() == {one.uuid for one in listed(site)}
    return [one.uuid for one in listed(site)]


def overdue(site: Outage) -> list[float]:
    (metric,) = [one for one in scraped(Gauges(site.db)) if one.name == "scheduler_snapshots_overdue"]
    return [sample.value for sample in metric.samples]


def test_only_a_success_removes_the_oldest_scheduled_snapshot(site: Outage) -> None:
    (uuid,) = site.fill(1, snapshot_every_seconds=366 * DAY, snapshot_keep=2)
    manual = taken(site, uuid).uuid
    next_day(site)
    second, first, _ = next_day(site)

    site.set_faults("n1", REFUSES)
    execute(site.db, "UPDATE snapshot_schedules SET due_at = 1")
    assert (next_day(site), overdue(site)) == ([second, first, manual], [1])
    snapshot_schedule.start_due(site.context)  # it pauses after a failure
    assert site.count("operations WHERE finished_at IS NULL") == 0

    site.set_faults("n1", {})
    assert (next_day(site)[1:], overdue(site)) == ([second, manual], [0])


def test_rotation_keeps_the_latest_when_the_clock_steps_back(site: Outage) -> None:
    site.fill(1, snapshot_every_seconds=DAY, snapshot_keep=2)
    next_day(site)
    second, first = next_day(site)

    with time_travel.ago(site.db, 20):
        third, kept = next_day(site)

    assert kept == second
    assert third not in {first, second}


def test_schedule_does_not_wait_for_the_time_of_a_clock_that_was_ahead(site: Outage) -> None:
    site.fill(1, snapshot_every_seconds=DAY)

    with time_travel.ago(site.db, 30 * DAY):
        snapshot_schedule.start_due(site.context)
        tomorrow_us = now_us(site.db) + DAY * time_travel.SECOND_US

    assert site.count(f"snapshot_schedules WHERE due_at = attempt_at AND due_at <= {tomorrow_us}") == 1


def test_limit_does_not_count_the_snapshot_that_is_replaced(site: Outage) -> None:
    (uuid,) = site.fill(1, snapshot_every_seconds=DAY, snapshot_keep=1)
    set_limit(site, "0.001")
    fitting = int(0.001 * 2**30) // taken(site, uuid).size_bytes
    for _ in range(fitting - 2):
        taken(site, uuid)
    old, *manual = next_day(site)
    new, *kept = next_day(site)
    assert (new != old, kept) == (True, manual)

    update_instance(site.context, uuid, None, InstanceUpdate(snapshot_keep=2), by=FLEET)
    assert next_day(site) == [new, *manual]


def test_snapshots_leave_the_rotation_with_their_disk(site: Outage) -> None:
    (uuid,) = site.fill(1, snapshot_every_seconds=DAY, snapshot_keep=1)
    (before_restore,) = next_day(site)
    stop(site, uuid)
    site.carry_out(restore_instance(site.context, uuid, None, before_restore, by=FLEET).operation_id or "")
    next_day(site)
    before_rebuild, _ = next_day(site)
    site.run(site.evacuate(rebuild=True))
    next_day(site)
    assert next_day(site)[1:] == [before_rebuild, before_restore]
    assert [one.rotating for one in listed(site)] == [True, False, False]

    site.carry_out(delete_instance(site.context, uuid, None, by=FLEET).operation_id or "")
    assert len(next_day(site)) == 3
    assert (any(one.rotating for one in listed(site)), site.count("snapshot_schedules")) == (False, 0)


def test_drain_and_delete_cancel_a_scheduled_snapshot(site: Outage) -> None:
    (uuid,) = site.fill(1, snapshot_every_seconds=DAY)
    start_scheduled(site)
    assert site.run(site.drain()).state == "done"
    start_scheduled(site)
    assert site.carry_out(delete_instance(site.context, uuid, None, by=FLEET).operation_id or "") == "done"
    assert site.count("operations WHERE kind = 'snapshot' AND state = 'cancelled'") == 2
    assert listed(site) == []


@pytest.mark.parametrize("was_begun", [False, True])
def test_drain_names_no_operator_for_the_snapshot_that_it_cancels(site: Outage, *, was_begun: bool) -> None:
    site.fill(1, snapshot_every_seconds=DAY)
    start_scheduled(site)
    if was_begun:  # then only its worker can end it
        execute(site.db, "UPDATE operations SET lease_number = 1, attempts = 1 WHERE kind = 'snapshot'")

    assert site.run(site.drain()).state == "done"

    (snapshot,) = rows(site.db, "SELECT state, error FROM operations WHERE kind = 'snapshot'")
    assert snapshot == {"state": "cancelled", "error": "cancelled; its schedule takes another snapshot later"}


def test_start_times_are_spread_and_a_node_takes_one_at_a_time(site: Outage) -> None:
    site.fill(8, snapshot_every_seconds=DAY)
    times = [row["due_at"] for row in rows(site.db, "SELECT due_at FROM snapshot_schedules")]
    assert 600 < (max(times) - min(times)) / 1e6 < DAY + 600
    start_scheduled(site)
    start_scheduled(site)
    assert site.count("operations WHERE kind = 'snapshot'") == 1


def test_update_starts_changes_and_ends_a_schedule(site: Outage) -> None:
    (uuid,) = site.fill(1)

    def updated(**fields: int) -> list[tuple[int, int]]:
        update_instance(site.context, uuid, None, InstanceUpdate(**fields), by=FLEET)
        return [(row["every_us"] // 10**6, row["keep"]) for row in rows(site.db, "SELECT * FROM snapshot_schedules")]

    request = site.instance(uuid).request
    with pytest.raises(InvalidRequest, match="no interval"):
        updated(snapshot_keep=3)
    assert updated(snapshot_every_seconds=DAY) == [(DAY, 7)]
    assert updated(snapshot_keep=3) == [(DAY, 3)]
    assert updated(snapshot_every_seconds=3600) == [(3600, 3)]
    assert (updated(snapshot_every_seconds=0), site.instance(uuid).request) == ([], request)


def test_schedule_counts_on_the_default_disk(site: Outage) -> None:
    file = ImageFile("a" * 64, 1)
    image = Image(id="i", name="debian", format=ImageFormat.QCOW2, arch="amd64", min_disk_gb=3, file=file)
    images.add(site.db, image, by=FLEET)

    def create(**fields: object) -> Created | Refusal:
        body = {"cpus": 1, "memory_mb": 64, "snapshot_every_seconds": DAY, **fields}
        return create_instance(site.context, "system", InstanceRequest.model_validate(body), by=FLEET)

    assert site.instance(create(image="debian").uuid).disk_gb == 3
    for without_disk in ({"image": "debian", "disk_gb": 0}, {"image": "unregistered"}):
        with pytest.raises(InvalidRequest, match="needs a disk"):
            create(**without_disk)


@pytest.mark.parametrize("cause", [StopCause.CRASHED, StopCause.HOST])
def test_restart_does_not_wait_for_a_scheduled_snapshot(site: Outage, cause: StopCause) -> None:
    (uuid,) = site.fill(1, snapshot_every_seconds=DAY, restart="on-failure")
    start_scheduled(site)

    halt(site, uuid, DomainState.SHUT_OFF, stopped_by=cause)

    assert [operation.kind for operation in operations.unfinished(site.db, uuid)] == ["start"]
    site.work()
    assert (site.states("n1"), listed(site)) == ({"i0": "running"}, [])


@pytest.mark.parametrize(("kind", "was_begun"), [("start", False), ("start", True), ("stop", True), ("reboot", True)])
def test_change_of_power_cancels_a_scheduled_snapshot(site: Outage, kind: str, *, was_begun: bool) -> None:
    (uuid,) = site.fill(1, snapshot_every_seconds=DAY)
    if kind == "start":
        stop(site, uuid)
    start_scheduled(site)
    (snapshot,) = operations.unfinished(site.db, uuid)
    if was_begun:  # then only its worker can end it
        execute(site.db, "UPDATE operations SET lease_number = 1, attempts = 1 WHERE kind = 'snapshot'")

    change = power(site, uuid, kind)
    for operation_id in (change, snapshot.uuid, change):
        site.carry_out(operation_id)

    assert (site.operation(snapshot.uuid).state, site.operation(change).state) == ("cancelled", "done")
    assert len(next_day(site)) == 1


def test_start_waits_for_the_snapshot_of_a_user(site: Outage) -> None:
    (uuid,) = site.fill(1)
    stop(site, uuid)
    requested = take_snapshot(site.context, uuid, None, None, by=FLEET)

    start = power(site, uuid, "start")

    assert [site.carry_out(one) for one in (start, requested.operation_id, start)] == ["waits", "done", "done"]
