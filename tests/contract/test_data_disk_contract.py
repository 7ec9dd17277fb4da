"""The contract of data disks. Each change is made twice, as after a lost answer."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.hypervisor.contract import DiskMoveSpec, Hypervisor
from fleet.hypervisor.simulated.driver import simulated_hypervisor
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.operations.progress import never, no_progress
from tests.hypervisor.host_pair import GUEST, UUID
from tests.hypervisor.libvirt_driver import load_binding, marked_pool, open_driver

DATA = Disk("data", 2, "bulk", snapshot=False)
LOGS = Disk("logs", 1)
SPEC = replace(GUEST, memory_mb=16, data_disks=(DATA,), request={"sleep_after_idle_seconds": 60})


@pytest.fixture(params=["simulated", pytest.param("QEMU", marks=pytest.mark.system)])
def driver(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Hypervisor]:
    if request.param == "simulated":
        yield simulated_hypervisor(tmp_path / "state", "n1")
        return
    load_binding(request.getfixturevalue("host_packages"))
    made = open_driver(request.getfixturevalue("libvirt_host").uri, tmp_path, bulk=marked_pool(tmp_path / "bulk"))
    yield made
    made.delete(UUID, pools=SPEC.pools)


@pytest.mark.parametrize("starts", [True, False])
def test_disks_are_added_and_grow_but_never_shrink(driver: Hypervisor, starts: bool) -> None:
    driver.create(replace(SPEC, starts=starts))
    for _ in range(2):
        assert driver.add_disk(UUID, LOGS)
        driver.grow_disk(UUID, "logs", 3)
        driver.grow_disk(UUID, ROOT, 4)
        driver.grow_disk(UUID, "data", 1)

    [domain] = driver.domains()
    assert domain.disks == (Disk(ROOT, 4), DATA, Disk("logs", 3))
    assert (domain.detached_disks, domain.state.holds_capacity) == ((), starts)
    assert driver.disk_sizes() == {UUID: {ROOT: 4, "data": 2, "logs": 3}}


def test_disk_is_deleted_only_when_no_guest_has_it(driver: Hypervisor) -> None:
    driver.create(SPEC)
    with pytest.raises(HypervisorError) as failure:
        driver.delete_disk(UUID, DATA)
    assert failure.value.fault is Fault.DISK_IN_USE

    driver.stop(UUID, force=True)
    for _ in range(2):
        driver.release_disk(UUID, "data")
        driver.delete_disk(UUID, DATA)
    with pytest.raises(HypervisorError, match="root disk"):
        driver.delete_disk(UUID, SPEC.disks[0])
    assert driver.disk_sizes() == {UUID: {ROOT: 1}}


def test_sleeping_guest_keeps_its_disks(driver: Hypervisor) -> None:
    driver.create(SPEC)
    driver.save(UUID, no_progress, never)
    for change in (
        lambda: driver.add_disk(UUID, LOGS),
        lambda: driver.grow_disk(UUID, "data", 3),
        lambda: driver.release_disk(UUID, "data"),
        lambda: driver.delete_disk(UUID, DATA),
    ):
        with pytest.raises(HypervisorError, match="asleep"):
            change()
    driver.add_disk(UUID, DATA)
    driver.grow_disk(UUID, "data", 2)

    driver.start(UUID)
    assert driver.disk_sizes() == {UUID: {ROOT: 1, "data": 2}}


@pytest.mark.parametrize("starts", [True, False])
def test_disks_move_and_only_their_spares_can_be_discarded(driver: Hypervisor, starts: bool) -> None:
    moved = (Disk(ROOT, 1, "bulk"), replace(DATA, pool=DEFAULT_POOL))
    driver.create(replace(SPEC, starts=starts))
    for before, after in zip(SPEC.disks, moved, strict=True):
        driver.move_disk(DiskMoveSpec(uuid=UUID, disk=after))
        for _ in range(2):
            with pytest.raises(HypervisorError, match="so that copy stays"):
                driver.discard_spare(UUID, after.name, after.pool)
            assert driver.settle_disk_move(UUID, after.name) == after.pool
            driver.discard_spare(UUID, before.name, before.pool)

    [domain] = driver.domains()
    assert (domain.disks, domain.state.holds_capacity) == (moved, starts)
    assert driver.disk_sizes() == {UUID: {ROOT: 1, "data": 2}}
