"""The contract that every hypervisor driver must meet."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from itertools import pairwise
from pathlib import Path

import pytest

from fleet.hypervisor.contract import Hypervisor
from fleet.hypervisor.simulated.driver import simulated_hypervisor
from fleet.model.domains.domain import DomainRecord, DomainState
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.hardware.hardware import Assignment
from fleet.model.instances.protection import Protector
from tests.hypervisor.libvirt_driver import TEST_DRIVER, load_binding, open_driver, remove_domains

SPEC = DomainSpec(uuid="8d1c7b1e-0000-4000-8000-000000000001", name="web", cpus=2, memory_mb=64, disk_gb=10)
OTHER = replace(SPEC, uuid="8d1c7b1e-0000-4000-8000-000000000002", name="db")

Reopen = Callable[[], Hypervisor]


@pytest.fixture(params=["simulated", "libvirt's test driver", pytest.param("QEMU", marks=pytest.mark.system)])
def reopen(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Reopen]:
    """Each call connects anew to the same node, as a restarted process would."""
    if request.param == "simulated":
        yield lambda: simulated_hypervisor(tmp_path / "state", "n1", max_vcpus=8)
        return
    libvirt = load_binding(request.getfixturevalue("host_packages"))
    uri = TEST_DRIVER if request.param != "QEMU" else request.getfixturevalue("libvirt_host").uri
    connection = libvirt.open(uri)
    remove_domains(connection)  # libvirt's test driver begins with one
    yield lambda: open_driver(uri, tmp_path)
    remove_domains(connection)


@pytest.fixture
def driver(reopen: Reopen) -> Hypervisor:
    return reopen()


def states(driver: Hypervisor) -> dict[str, DomainState]:
    return {domain.uuid: domain.state for domain in driver.domains()}


def test_new_hypervisor_has_no_domains(driver: Hypervisor) -> None:
    assert list(driver.domains()) == []
    assert driver.domain_set() == frozenset()


def test_created_domain_runs_with_requested_resources(driver: Hypervisor) -> None:
    driver.create(SPEC)

    (domain,) = driver.domains()
    assert (domain.uuid, domain.name, domain.state) == (SPEC.uuid, "web", DomainState.RUNNING)
    assert (domain.vcpus, domain.memory_mb, domain.disk_gb, domain.owned) == (2, 64, 10, True)


@pytest.mark.parametrize("runs", [True, False])
def test_new_record_outlives_stop_and_start_and_a_repeated_create(reopen: Reopen, *, runs: bool) -> None:
    driver = reopen()
    spec = replace(SPEC, namespace="ci", request={"tags": {"old": ""}, "region": "eu"}, revision=0, starts=runs)
    tags = {"role": '<db> & "ü"'}
    record = DomainRecord(name="db", request={"tags": tags}, revision=7, protected=True, user_data_sha256="ab" * 32)
    record = replace(record, protected_by=Protector.OWNER)
    driver.create(spec)

    driver.write_record(SPEC.uuid, record)
    driver.write_record(OTHER.uuid, record)
    driver.create(spec)

    assert states(driver) == {SPEC.uuid: DomainState.RUNNING if runs else DomainState.SHUT_OFF}
    for _ in ("now", "after a new start"):
        (domain,) = reopen().domains()
        assert (domain.name, domain.revision, domain.protected, domain.user_data_sha256) == ("db", 7, True, "ab" * 32)
        assert (domain.request["tags"], domain.request["namespace"], domain.disk_gb) == (tags, "ci", 10)
        assert domain.protected_by is Protector.OWNER
        assert "region" not in domain.request
        driver.stop(SPEC.uuid, force=True)
        driver.start(SPEC.uuid)


def test_creating_twice_makes_one_domain(driver: Hypervisor) -> None:
    driver.create(SPEC)
    driver.create(SPEC)

    assert len(driver.domains()) == 1


def test_repeated_create_does_not_start_stopped_domain(driver: Hypervisor) -> None:
    driver.create(SPEC)
    driver.stop(SPEC.uuid, force=True)

    driver.create(SPEC)

    assert states(driver) == {SPEC.uuid: DomainState.SHUT_OFF}


@pytest.mark.parametrize("difference", [{"cpus": 3}, {"memory_mb": 65}, {"disk_gb": 11}])
def test_conflicting_domain_with_same_uuid_is_refused_and_kept(
    driver: Hypervisor, difference: dict[str, object]
) -> None:
    driver.create(SPEC)

    with pytest.raises(HypervisorError) as caught:
        driver.create(replace(SPEC, **difference))  # type: ignore[arg-type]  # the table's columns differ in type

    assert (caught.value.fault, caught.value.transient) == (Fault.DOMAIN_DIFFERS, False)
    assert [(domain.vcpus, domain.memory_mb, domain.disk_gb) for domain in driver.domains()] == [(2, 64, 10)]


def test_stop_and_start_change_state_and_are_idempotent(driver: Hypervisor) -> None:
    driver.create(SPEC)

    stop = partial(driver.stop, force=True)  # these guests have no OS, so they ignore the power button
    for verb, state in (
        (stop, DomainState.SHUT_OFF),
        (stop, DomainState.SHUT_OFF),
        (driver.start, DomainState.RUNNING),
        (driver.start, DomainState.RUNNING),
    ):
        verb(SPEC.uuid)
        assert states(driver) == {SPEC.uuid: state}


def test_missing_domain_fails_start_but_not_stop(driver: Hypervisor) -> None:
    driver.stop(SPEC.uuid)
    driver.stop(SPEC.uuid, force=True)

    with pytest.raises(HypervisorError) as caught:
        driver.start(SPEC.uuid)

    assert (caught.value.fault, caught.value.transient) == (Fault.NO_SUCH_DOMAIN, False)
    assert driver.guest(SPEC.uuid) == GuestInfo()


def test_only_running_domain_can_be_rebooted(driver: Hypervisor) -> None:
    driver.create(SPEC)
    driver.stop(SPEC.uuid, force=True)

    for uuid in (SPEC.uuid, OTHER.uuid):
        with pytest.raises(HypervisorError) as caught:
            driver.reboot(uuid)
        assert (caught.value.fault, caught.value.transient) == (Fault.REFUSED, False)


def test_delete_removes_one_domain_and_is_idempotent(driver: Hypervisor) -> None:
    driver.create(SPEC)
    driver.create(OTHER)

    driver.delete(SPEC.uuid)
    driver.delete(SPEC.uuid)

    assert set(states(driver)) == {OTHER.uuid}


def test_domain_set_changes_with_every_create_stop_start_and_delete(driver: Hypervisor) -> None:
    seen = [driver.domain_set()]
    driver.create(SPEC)
    seen.append(driver.domain_set())
    for verb in (partial(driver.stop, force=True), driver.start, driver.delete):
        verb(SPEC.uuid)
        seen.append(driver.domain_set())

    assert all(before != after for before, after in pairwise(seen))
    assert driver.domain_set() == driver.domain_set()


def test_vcpus_above_driver_limit_are_refused(driver: Hypervisor) -> None:
    most = driver.max_vcpus()
    assert most is not None

    with pytest.raises(HypervisorError) as caught:
        driver.create(replace(SPEC, cpus=most + 1))

    assert (caught.value.fault, caught.value.transient) == (Fault.REFUSED, False)
    assert list(driver.domains()) == []


def test_domains_survive_driver_restart(driver: Hypervisor, reopen: Reopen) -> None:
    driver.create(SPEC)

    again = reopen()

    assert states(again) == states(driver) == {SPEC.uuid: DomainState.RUNNING}
    again.delete(SPEC.uuid)
    assert list(driver.domains()) == []


def test_assign_replaces_hardware_and_size_only_without_a_process(driver: Hypervisor, reopen: Reopen) -> None:
    dedicated = replace(SPEC, cpus=3, memory_mb=32, hardware=Assignment(cell=0, cores=((2, 6), (3, 7)), page_size_mb=2))
    driver.create(SPEC)
    driver.assign(SPEC)
    with pytest.raises(HypervisorError, match="stop it first"):
        driver.assign(dedicated)
    driver.stop(SPEC.uuid, force=True)

    for spec in (dedicated, dedicated, SPEC):
        driver.assign(spec)

        [domain] = reopen().domains()
        assert (domain.hardware, domain.vcpus, domain.memory_mb) == (spec.hardware, spec.cpus, spec.memory_mb)
