"""The migration contract that every hypervisor driver must meet."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from fleet.hypervisor.contract import Hypervisor, MigrationSpec
from fleet.hypervisor.simulated.driver import simulated_hypervisor
from fleet.model.domains.domain import DomainState, MigrationEndpoint
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError
from tests.hypervisor.conftest import LibvirtHost
from tests.hypervisor.libvirt_driver import load_binding, open_driver, remove_domains

SPEC = DomainSpec(uuid="8d1c7b1e-0000-4000-8000-000000000001", name="web", cpus=2, memory_mb=64, disk_gb=1)


@pytest.fixture(scope="module")
def other_host(libvirt_host: LibvirtHost, host_packages: Path) -> Iterator[LibvirtHost]:
    host = LibvirtHost(host_packages, libvirt_host.state.with_name("host-b"))
    yield host
    host.stop()


@pytest.fixture(params=["simulated", pytest.param("QEMU", marks=pytest.mark.system)])
def nodes(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[Hypervisor, Hypervisor, MigrationEndpoint]]:
    """The source, the destination and the destination's address."""
    if request.param == "simulated":
        source, destination = (simulated_hypervisor(tmp_path / "state", name) for name in ("n1", "n2"))
        yield source, destination, MigrationEndpoint(uri="n2")
        return
    libvirt = load_binding(request.getfixturevalue("host_packages"))
    uris = [request.getfixturevalue(name).uri for name in ("libvirt_host", "other_host")]
    folders = [tmp_path / name for name in "ab"]
    for folder in folders:
        folder.mkdir()
    here, there = (open_driver(uri, folder, migration_uri=uri) for uri, folder in zip(uris, folders, strict=True))
    abilities = there.abilities()
    assert abilities is not None
    assert abilities.landing is not None
    yield here, there, abilities.landing
    for uri in uris:
        remove_domains(libvirt.open(uri))


def states(driver: Hypervisor) -> dict[str, DomainState]:
    return {domain.uuid: domain.state for domain in driver.domains()}


def test_running_domain_moves_from_source_to_destination(
    nodes: tuple[Hypervisor, Hypervisor, MigrationEndpoint],
) -> None:
    source, destination, endpoint = nodes
    source.create(SPEC)
    [before] = source.domains()

    destination.receive(SPEC)
    destination.receive(SPEC)
    for _ in range(2):
        source.migrate(MigrationSpec(SPEC.uuid, endpoint))

    assert states(source) == {}
    assert states(destination) == {SPEC.uuid: DomainState.RUNNING}
    [after] = destination.domains()
    assert [getattr(after, name) for name in ("name", "vcpus", "memory_mb", "disk_gb", "owned")] == [
        getattr(before, name) for name in ("name", "vcpus", "memory_mb", "disk_gb", "owned")
    ]
    with pytest.raises(HypervisorError) as caught:
        destination.receive(SPEC)
    assert (caught.value.fault, caught.value.transient) == (Fault.DOMAIN_DIFFERS, False)


def test_stopped_domain_moves_without_running(nodes: tuple[Hypervisor, Hypervisor, MigrationEndpoint]) -> None:
    source, destination, endpoint = nodes
    source.create(SPEC)
    source.stop(SPEC.uuid, force=True)

    destination.receive(SPEC)
    source.migrate(MigrationSpec(SPEC.uuid, endpoint, running=False))

    assert states(source) == {}
    assert states(destination)[SPEC.uuid] is not DomainState.RUNNING
    destination.stop(SPEC.uuid, force=True)
    assert states(destination) == {SPEC.uuid: DomainState.SHUT_OFF}
    destination.start(SPEC.uuid)
    assert states(destination) == {SPEC.uuid: DomainState.RUNNING}


@pytest.mark.parametrize("running", [True, False])
def test_cancelled_migration_leaves_domain_unchanged(
    nodes: tuple[Hypervisor, Hypervisor, MigrationEndpoint], *, running: bool
) -> None:
    source, destination, endpoint = nodes
    source.create(SPEC)
    if not running:
        source.stop(SPEC.uuid, force=True)
    before = states(source)
    destination.receive(SPEC)

    with pytest.raises(HypervisorError) as caught:
        source.migrate(MigrationSpec(SPEC.uuid, endpoint, running=running, cancelled=lambda: True))

    assert (caught.value.fault, caught.value.transient) == (Fault.CANCELLED, False)
    assert (states(source), states(destination)) == (before, {})
