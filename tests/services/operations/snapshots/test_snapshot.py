"""Taking a snapshot: refusals, the limit of a namespace, and the ways in which it ends early."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Barrier, BrokenBarrierError

import pytest

from fleet.ledger.nodes import node_registry
from fleet.ledger.records.snapshots import snapshot_usage
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState, PauseReason, StopCause
from fleet.model.errors import Conflict, DatabaseUnavailable
from fleet.model.lifecycle import OperationKind
from fleet.services.audit.adopt import adopt
from fleet.services.disk_snapshots import catalogue
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.cancel import cancel
from fleet.services.operations.power.power import change_power
from fleet.services.operations.snapshots import snapshot
from fleet.services.operations.snapshots.snapshot import take_snapshot
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import listed, set_limit, stop, store_of, taken, with_settings
from tests.support.rigs.domains import foreign, put
from tests.support.rigs.operation_steps import halt
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


def at(point: str, action):
    return lambda reached: action() if reached == point else None


def assert_nothing_is_left(site: Outage) -> None:
    catalogue.tidy(site.context)
    assert (store_of(site).uuids(), store_of(site).incoming_uuids(), site.count("disk_snapshots")) == (set(), set(), 0)
    assert list(site.instances_folder.rglob("*.copies")) == []


def test_refusals_name_their_cause(site: Outage) -> None:
    (uuid,) = site.fill(1)
    adopted = adopt(site.context, "n2", put(site, "n2", foreign("old")).uuid, by=FLEET)
    for other, cause in ((adopted.uuid, "adopted"), (site.create("outside", external=True).uuid, "external")):
        with pytest.raises(Conflict, match=cause):
            take_snapshot(site.context, other, None, None, by=FLEET)
    with pytest.raises(Conflict, match="store is full"):
        take_snapshot(with_settings(site.context, snapshots_reservation_gb=10**7), uuid, None, None, by=FLEET)
    node_registry.report_worker(site.db, "n1", {"version": "9.0.0"})
    with pytest.raises(Conflict, match="lacks snapshots"):
        take_snapshot(site.context, uuid, None, None, by=FLEET)
    assert_nothing_is_left(site)


def test_concurrent_uploads_do_not_exceed_the_limit(site: Outage, monkeypatch: pytest.MonkeyPatch) -> None:
    first, second = site.fill(2)
    set_limit(site, "0.001")
    fitting = int(0.001 * 2**30) // taken(site, first).size_bytes
    for _ in range(fitting - 2):
        taken(site, first)
    racing = [take_snapshot(site.context, uuid, None, None, by=FLEET).operation_id for uuid in (first, second)]
    both_arrive = Barrier(2, timeout=60)
    both_have_read = Barrier(2, timeout=0.5)  # the lock keeps the second one out, so the first goes on alone
    reserve = snapshot_usage.reserve
    read = snapshot_usage.bytes_beside

    def reserve_together(db, sized, *args):
        if sized.stored_bytes == sized.size_bytes:  # the disk comes before its sums
            both_arrive.wait()
        return reserve(db, sized, *args)

    def read_together(source, new):
        used_bytes = read(source, new)
        if new.stored_bytes:  # the checks before the reservation take no lock
            with suppress(BrokenBarrierError):
                both_have_read.wait()
        return used_bytes

    with monkeypatch.context() as patch, ThreadPoolExecutor(2) as pool:
        patch.setattr(snapshot_usage, "reserve", reserve_together)
        patch.setattr(snapshot_usage, "bytes_beside", read_together)
        assert sorted(pool.map(site.carry_out, racing)) == ["done", "failed"]

    assert len(listed(site)) == fitting
    assert any("SNAPSHOT_GB_MAX is 0.001" in (site.operation(uuid).error or "") for uuid in racing)


@pytest.mark.parametrize(
    "point", ["worker_before_hypervisor_snapshot", "worker_during_snapshot_copy", "worker_after_snapshot_upload"]
)
def test_cancel_leaves_nothing(site: Outage, point: str) -> None:
    (uuid,) = site.fill(1)
    operation = take_snapshot(site.context, uuid, None, "daily", by=FLEET).operation_id
    fault = at(point, lambda: cancel(site.context, site.operation(operation), by=FLEET))
    assert site.carry_out(operation, fault=fault) == "cancelled"
    assert_nothing_is_left(site)
    taken(site, uuid, "daily")


def test_deadline_ends_a_snapshot(site: Outage) -> None:
    (uuid,) = site.fill(1)
    operation = take_snapshot(site.context, uuid, None, None, by=FLEET).operation_id
    fault = at("worker_after_snapshot_upload", lambda: execute(site.db, "UPDATE operations SET deadline_at = 1"))
    assert site.carry_out(operation, fault=fault) == "failed"
    assert "deadline" in (site.operation(operation).error or "")
    assert_nothing_is_left(site)


def test_forced_stop_does_not_wait_for_the_copy(site: Outage) -> None:
    (uuid,) = site.fill(1)

    def stop() -> None:
        accepted = change_power(site.context, uuid, None, OperationKind.STOP, force=True, by=FLEET)
        assert site.carry_out(accepted.operation_id or "") == "done"

    operation = take_snapshot(site.context, uuid, None, None, by=FLEET).operation_id
    site.carry_out(operation, fault=at("worker_after_snapshot_upload", stop))
    assert site.operation(operation).state == "cancelled"
    assert_nothing_is_left(site)


def test_delete_waits_for_a_snapshot_that_a_user_asked_for(site: Outage) -> None:
    (uuid,) = site.fill(1)
    operation = take_snapshot(site.context, uuid, None, "last", by=FLEET).operation_id
    delete = delete_instance(site.context, uuid, None, by=FLEET).operation_id or ""
    assert [site.carry_out(one) for one in (delete, operation, delete)] == ["waits", "done", "done"]
    assert [(one.name, one.state) for one in listed(site)] == [("last", "ready")]


def test_next_attempt_commits_a_snapshot_whose_manifest_is_written(site: Outage, monkeypatch) -> None:
    (uuid,) = site.fill(1)
    requested = take_snapshot(site.context, uuid, None, None, by=FLEET)

    def lose_database(*_args):
        raise DatabaseUnavailable("gone")

    with monkeypatch.context() as patch:
        patch.setattr(snapshot, "_complete", lose_database)
        assert site.carry_out(requested.operation_id) == "retry"
    catalogue.tidy(site.context)
    site.set_faults("n1", {"failures": {"copy_out": {"probability": 1.0}}})
    site.work()
    assert [(one.uuid, one.state) for one in listed(site)] == [(requested.uuid, "ready")]


def test_pause_and_crash_are_shown_during_a_snapshot(site: Outage) -> None:
    (uuid,) = site.fill(1, restart="on-failure")
    requested = take_snapshot(site.context, uuid, None, None, by=FLEET)

    halt(site, uuid, DomainState.PAUSED, paused_by=PauseReason.IO_ERROR)
    assert site.instance(uuid).pause_reason == "io_error"
    halt(site, uuid, DomainState.SHUT_OFF, paused_by=None, stopped_by=StopCause.CRASHED)
    assert (site.instance(uuid).state, site.instance(uuid).error) == ("stopped", "guest crashed")

    assert site.carry_out(requested.operation_id) == "done"
    site.work()
    assert site.states("n1") == {"i0": "running"}


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_snapshot_records_the_size_that_an_earlier_resize_leaves(site: Outage, is_cancelled: bool) -> None:
    (uuid,) = site.fill(1, cpus=1, memory_mb=128, disk_gb=1)
    stop(site, uuid)
    resize = resize_instance(site.context, uuid, {"cpus": 2, "memory_mb": 256, "disk_gb": 2}, by=FLEET).operation_id
    requested = take_snapshot(site.context, uuid, None, None, by=FLEET)
    assert [(one.cpus, one.memory_mb, one.disk_gb) for one in listed(site)] == [(1, 128, 1)]

    if is_cancelled:
        cancel(site.context, site.operation(resize), by=FLEET)
    else:
        site.carry_out(resize)

    assert site.carry_out(requested.operation_id) == "done"
    expected = (1, 128, 1) if is_cancelled else (2, 256, 2)
    assert [(one.cpus, one.memory_mb, one.disk_gb) for one in listed(site)] == [expected]
