"""The fork operation on simulated nodes."""

from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path

import pytest

from fleet.hypervisor.simulated.state import read_state
from fleet.model.access.actor import FLEET
from fleet.model.disks import Disk
from fleet.model.errors import Conflict
from fleet.model.instances.sizes import Size
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.creation import fork as forking
from fleet.services.operations.creation.create import Created
from fleet.services.operations.creation.fork import fork, fork_request
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.disks.disk_requests import AddDisk, RemoveDisk, UpdateDisk, change_disk
from fleet.services.operations.engine.cancel import cancel, end_overdue
from fleet.services.scheduling.place import Refusal
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.operation_steps import assert_sizes, begin, carry_on, forked, running
from tests.support.rigs.rig import Rig, assert_made_once
from tests.support.rigs.sites import Outage
from tests.support.services.operation_requests import retry_operation

pytestmark = pytest.mark.system


@pytest.fixture
def rig(tmp_path: Path, mariadb_ledger_url: str, redis_url: str) -> Iterator[Rig]:
    made = Outage(tmp_path, mariadb_ledger_url, redis_url)
    yield made
    made.close()


def assert_undone(rig: Rig, copy: Created, state: str) -> None:
    assert (rig.instance(copy.uuid).state, rig.operation(copy.operation_id).state) == ("error", state)
    assert rig.homes(copy.uuid) == rig.charges(copy.uuid) == rig.differences() == []


@pytest.mark.parametrize("kind", ["delete", "migrate", "fork"])
def test_later_operation_on_the_source_waits(rig: Rig, kind: str) -> None:
    source = running(rig, "n1", tags={"role": "db"})
    copy = forked(rig, source)
    later = {
        "delete": lambda: delete_instance(rig.context, source, None, by=FLEET).operation_id,
        "migrate": lambda: begin(rig, source, "n2"),
        "fork": lambda: forked(rig, source).operation_id,
    }[kind]()

    assert rig.carry_out(later) is WorkResult.WAITS
    assert rig.carry_out(copy.operation_id) is WorkResult.DONE
    assert carry_on(rig, later) is WorkResult.DONE

    assert_made_once(rig, copy.uuid)
    made = rig.instance(copy.uuid)
    assert (made.node, made.name, made.tags, made.request.get("placement")) == ("n1", "i-fork", {"role": "db"}, None)


def test_failed_fork_is_neither_redirected_nor_made_empty(rig: Rig) -> None:
    source = running(rig, "n1")
    copy = forked(rig, source)
    rig.driver("n1").delete(source)

    assert rig.carry_out(copy.operation_id) is WorkResult.FAILED
    assert rig.instance(copy.uuid).error == "the source's domain is no longer on this node"
    with pytest.raises(Conflict, match="fork the source again"):
        retry_operation(rig.db, copy.operation_id)
    assert_undone(rig, copy, "failed")


def test_cancel_releases_the_charge_before_and_during_the_copy(rig: Rig) -> None:
    source = running(rig, "n1")
    early, late = forked(rig, source), forked(rig, source)

    cancel(rig.context, rig.operation(early.operation_id), by=FLEET)
    rig.carry_out(late.operation_id, progressed=lambda uuid: cancel(rig.context, rig.operation(uuid), by=FLEET))

    assert_undone(rig, early, "cancelled")
    assert_undone(rig, late, "cancelled")


def test_fork_copies_no_larger_disk_than_it_is_charged_for(rig: Rig) -> None:
    source = running(rig, "n1")
    early, request = forked(rig, source), fork_request(rig.instance(source), "late")
    resize = resize_instance(rig.context, source, {"disk_gb": 50}, by=FLEET)
    late = fork(rig.context, source, request, by=FLEET)

    results = [rig.carry_out(one.operation_id) for one in (early, resize, late)]

    assert results == [WorkResult.DONE, WorkResult.DONE, WorkResult.FAILED]
    assert_undone(rig, late, "failed")


@pytest.mark.parametrize("ending", ["done", "cancelled", "failed"])
@pytest.mark.parametrize("change", [{"cpus": 3, "memory_mb": 512, "disk_gb": 3}, {"cpus": 1, "memory_mb": 128}])
def test_fork_gets_the_size_that_an_earlier_resize_leaves(rig: Rig, change: dict[str, int], ending: str) -> None:
    before = Size(cpus=2, memory_mb=256, disk_gb=2)
    source = running(rig, "n1", **before._asdict())
    resize = resize_instance(rig.context, source, change, by=FLEET).operation_id
    copy = forked(rig, source)

    if ending == "done":
        rig.carry_out(resize)
    elif ending == "cancelled":
        cancel(rig.context, rig.operation(resize), by=FLEET)
    else:
        execute(rig.db, "UPDATE operations SET deadline_at = 1 WHERE kind = 'resize'")
        end_overdue(rig.db)

    assert rig.operation(resize).state == ending
    assert rig.carry_out(copy.operation_id) is WorkResult.DONE
    assert_sizes(rig, copy.uuid, before._replace(**change) if ending == "done" else before)


def test_fork_ignores_a_later_resize(rig: Rig) -> None:
    size = Size(cpus=2, memory_mb=256, disk_gb=2)
    source = running(rig, "n1", **size._asdict())
    copy = forked(rig, source)
    resize_instance(rig.context, source, {"cpus": 1, "disk_gb": 3}, by=FLEET)

    assert rig.carry_out(copy.operation_id) is WorkResult.DONE
    assert_sizes(rig, copy.uuid, size)


def test_deadline_releases_the_charge_before_and_during_the_copy(rig: Rig) -> None:
    source = running(rig, "n1")
    copying, queued = forked(rig, source), forked(rig, source)

    rig.carry_out(copying.operation_id, progressed=lambda _: execute(rig.db, "UPDATE operations SET deadline_at = 1"))
    end_overdue(rig.db)

    for copy in (copying, queued):
        assert_undone(rig, copy, "failed")
        assert "deadline" in (rig.instance(copy.uuid).error or "")


DISKS = (Disk("data", 10, "bulk"), Disk("logs", 2, snapshot=False))
CHANGES = [AddDisk(Disk("new", 3, "bulk")), UpdateDisk("logs", size_gb=5), RemoveDisk("data")]


def with_disks(rig: Outage) -> str:
    rig.publish(storage_pools={"bulk": {"total_gb": 1000, "foreign_gb": 0}})
    return running(rig, "n1", data_disks=[asdict(disk) for disk in DISKS])


def assert_has_disks(rig: Rig, uuid: str, disks: tuple[Disk, ...]) -> None:
    [domain] = [domain for domain in rig.driver("n1").domains() if domain.uuid == uuid]
    assert rig.instance(uuid).data_disks == domain.data_disks == disks
    assert rig.differences() == []


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("change", CHANGES)
def test_fork_gets_the_disks_that_an_earlier_change_leaves(rig: Outage, change, *, is_cancelled: bool) -> None:
    source = with_disks(rig)
    earlier = change_disk(rig.context, source, None, change, by=FLEET).operation_id
    copy = forked(rig, source)

    if is_cancelled:
        cancel(rig.context, rig.operation(earlier), by=FLEET)
    else:
        assert rig.carry_out(earlier) is WorkResult.DONE

    assert rig.carry_out(copy.operation_id) is WorkResult.DONE
    assert_has_disks(rig, copy.uuid, DISKS if is_cancelled else rig.instance(source).data_disks)


@pytest.mark.parametrize("change", CHANGES)
def test_later_change_of_a_disk_waits_for_the_fork(rig: Outage, change) -> None:
    source = with_disks(rig)
    copy = forked(rig, source)
    later = change_disk(rig.context, source, None, change, by=FLEET).operation_id

    assert rig.carry_out(later) is WorkResult.WAITS
    assert rig.carry_out(copy.operation_id) is WorkResult.DONE
    assert_has_disks(rig, copy.uuid, DISKS)


def test_disk_that_is_added_while_the_fork_is_placed_is_charged_too(rig: Outage, monkeypatch) -> None:
    def add_first(*arguments):
        monkeypatch.setattr(forking, "place_new", place_new)
        rig.carry_out(change_disk(rig.context, source, None, CHANGES[0], by=FLEET).operation_id)
        return place_new(*arguments)

    source = with_disks(rig)
    place_new = forking.place_new
    monkeypatch.setattr(forking, "place_new", add_first)

    copy = forked(rig, source)

    assert rig.carry_out(copy.operation_id) is WorkResult.DONE
    assert_has_disks(rig, copy.uuid, (*DISKS, CHANGES[0].disk))


def test_full_pool_needs_force_and_an_undo_cleans_every_pool(rig: Outage) -> None:
    source = with_disks(rig)
    files = read_state(rig.driver("n1").path).data_files
    rig.publish(storage_pools={"bulk": {"total_gb": 1, "foreign_gb": 0}})
    request = fork_request(rig.instance(source))
    assert isinstance(fork(rig.context, source, request, by=FLEET), Refusal)

    copy = fork(rig.context, source, request, force=True, by=FLEET)
    assert rig.differences() == []

    def cancel_after_copy(point: str) -> None:
        if point == "worker_after_hypervisor_copy_disk":
            assert read_state(rig.driver("n1").path).data_files != files
            cancel(rig.context, rig.operation(copy.operation_id), by=FLEET)

    rig.carry_out(copy.operation_id, fault=cancel_after_copy)
    assert_undone(rig, copy, "cancelled")
    assert read_state(rig.driver("n1").path).data_files == files
