"""The libvirt driver on libvirt's test driver: what needs no real guest."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from fleet.agent.base.drivers import drivers_of
from fleet.config import ConfigError, Settings, load_settings
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.driver import LibvirtHypervisor
from fleet.hypervisor.libvirt.host import read_host
from fleet.model.domains.domain import DomainState, sum_domains
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.time_limit import TimeLimit
from tests.hypervisor.libvirt_driver import TEST_DRIVER, load_binding, open_driver, remove_domains
from tests.servers import wait_until

SPEC = DomainSpec(uuid="8d1c7b1e-0000-4000-8000-000000000001", name="web", cpus=2, memory_mb=64, disk_gb=10)
FOREIGN = """
<domain type='test'>
  <name>db</name><uuid>8d1c7b1e-0000-4000-8000-000000000009</uuid>
  <memory unit='MiB'>128</memory><vcpu>3</vcpu><os><type>hvm</type></os>
  <devices><disk type='file'><source file='/srv/db.qcow2'/><target dev='vda'/></disk></devices>
</domain>
"""
FOREIGN_UUID = "8d1c7b1e-0000-4000-8000-000000000009"


@pytest.fixture(scope="module")
def libvirt(host_packages: Path) -> Any:
    return load_binding(host_packages)


@pytest.fixture
def connection(libvirt: Any) -> Iterator[Any]:
    """Another user's connection to a host without domains."""
    opened = libvirt.open(TEST_DRIVER)
    remove_domains(opened)
    yield opened
    remove_domains(opened)


@pytest.fixture
def driver(connection: Any, tmp_path: Path) -> LibvirtHypervisor:
    return open_driver(TEST_DRIVER, tmp_path)


def refusal(error: pytest.ExceptionInfo[HypervisorError]) -> str:
    assert (error.value.fault, error.value.transient) == (Fault.REFUSED, False)
    return error.value.detail


@pytest.mark.parametrize(
    ("overtaken", "verb", "options"),
    [("destroy", "stop", {"force": True}), ("shutdownFlags", "stop", {}), ("destroy", "delete", {})],
)
def test_guest_may_end_by_itself_just_before_it_is_stopped(
    *, driver: LibvirtHypervisor, libvirt: Any, monkeypatch: pytest.MonkeyPatch, overtaken: str, verb: str, options: Any
) -> None:
    destroy = libvirt.virDomain.destroy
    call = getattr(libvirt.virDomain, overtaken)

    def call_too_late(domain: Any, *arguments: int) -> None:
        destroy(domain)
        call(domain, *arguments)

    driver.create(SPEC)
    with monkeypatch.context() as patch:
        patch.setattr(libvirt.virDomain, overtaken, call_too_late)
        getattr(driver, verb)(SPEC.uuid, **options)

    assert [domain.state for domain in driver.domains()] == ([] if verb == "delete" else [DomainState.SHUT_OFF])


def test_foreign_domains_are_counted_and_never_changed(driver: LibvirtHypervisor, connection: Any) -> None:
    foreign = connection.createXML(FOREIGN)
    before = foreign.XMLDesc()

    for verb in (driver.start, driver.stop, driver.reboot, driver.delete, driver.guest):
        with pytest.raises(HypervisorError) as caught:
            verb(FOREIGN_UUID)
        assert "was not made by fleet" in refusal(caught)
    with pytest.raises(HypervisorError) as caught:
        driver.create(replace(SPEC, uuid=FOREIGN_UUID, cpus=3, memory_mb=128))

    assert "was not made by fleet" in refusal(caught)
    assert (foreign.isActive(), foreign.XMLDesc()) == (1, before)
    sums = sum_domains(driver.domains())
    assert (sums.total, sums.foreign_vcpus, sums.foreign_memory_mb) == (0, 3, 128)


def test_copy_of_guest_under_another_uuid_is_foreign(driver: LibvirtHypervisor, connection: Any) -> None:
    driver.create(SPEC)
    definition = connection.lookupByUUIDString(SPEC.uuid).XMLDesc()
    copied = definition.replace(f"<uuid>{SPEC.uuid}", f"<uuid>{FOREIGN_UUID}").replace("<name>", "<name>copy-")
    connection.defineXML(copied)

    assert {domain.uuid: domain.owned for domain in driver.domains()} == {SPEC.uuid: True, FOREIGN_UUID: False}


def test_files_of_stopped_and_foreign_guests_are_in_use(driver: LibvirtHypervisor, connection: Any) -> None:
    connection.defineXML(FOREIGN)
    driver.create(SPEC)
    driver.stop(SPEC.uuid, force=True)

    assert {path.name for path in driver.files_in_use()} == {"db.qcow2", "disk.raw", "seed.iso"}


def test_host_never_starts_guests_by_itself(driver: LibvirtHypervisor, connection: Any) -> None:
    driver.create(SPEC)

    domain = connection.lookupByUUIDString(SPEC.uuid)
    assert (domain.isPersistent(), domain.autostart()) == (1, 0)


def test_changes_by_others_are_seen_at_once(driver: LibvirtHypervisor, connection: Any) -> None:
    changes: list[None] = []
    driver.create(SPEC)
    before = driver.domain_set()
    assert driver.watch(lambda: changes.append(None))

    connection.lookupByUUIDString(SPEC.uuid).destroy()

    wait_until(lambda: bool(changes), seconds=10, what="an event")
    assert driver.domain_set() != before
    assert [domain.state for domain in driver.domains()] == [DomainState.SHUT_OFF]


@pytest.mark.parametrize(
    ("wanted", "reason"),
    [
        ({"gpus": 1, "gpu_profile": "1g.5gb"}, "libvirt guests get whole cards only"),
        ({"gpus": 1, "gpu_uuids": ("GPU-1",)}, "the PCI address of GPU-1 is not known"),
        ({"gpus": 1}, "the PCI address of its GPUs is not known"),
        ({"networks": ("lan",)}, "this node has no network lan"),
    ],
)
def test_unsupported_spec_is_refused_and_leaves_nothing(
    driver: LibvirtHypervisor, tmp_path: Path, wanted: dict[str, Any], reason: str
) -> None:
    with pytest.raises(HypervisorError) as caught:
        driver.create(replace(SPEC, **wanted))

    assert reason in refusal(caught)
    assert list(driver.domains()) == []
    assert list(tmp_path.iterdir()) == []


def test_guest_that_cannot_be_started_leaves_no_files(
    driver: LibvirtHypervisor, connection: Any, tmp_path: Path
) -> None:
    connection.defineXML(FOREIGN.replace(">db<", f">{SPEC.uuid}<"))  # its name is taken

    with pytest.raises(HypervisorError) as caught:
        driver.create(SPEC)

    assert "already exists" in refusal(caught)
    assert [path.name for path in tmp_path.glob("guests/*")] == []


def test_qemu_can_access_files_under_any_umask(driver: LibvirtHypervisor, tmp_path: Path) -> None:
    old = os.umask(0o077)
    try:
        driver.create(SPEC)
    finally:
        os.umask(old)

    assert (tmp_path / "guests" / SPEC.uuid).stat().st_mode & 0o777 == 0o711


def test_unreachable_libvirt_is_not_reported_as_empty_host(libvirt: Any, tmp_path: Path) -> None:
    driver = open_driver(f"qemu+unix:///session?socket={tmp_path}/none", tmp_path)

    for ask in (driver.domains, driver.domain_set, driver.max_vcpus, driver.abilities, driver.files_in_use):
        with pytest.raises(HypervisorError) as caught:
            ask()
        assert (caught.value.fault, caught.value.transient) == (Fault.UNREACHABLE, True)


def host(libvirt_version: int, kind: str, hypervisor_version: int) -> Any:
    return SimpleNamespace(
        getLibVersion=lambda: libvirt_version,
        getVersion=lambda: hypervisor_version,
        getType=lambda: kind,
        getCapabilities=lambda: "<capabilities><host><cpu><arch>x86_64</arch></cpu></host></capabilities>",
        getMaxVcpus=lambda _kind: 32,
    )


@pytest.mark.parametrize(
    ("found", "reason"),
    [
        (host(6_008_000, "QEMU", 7_002_000), r"libvirt 6\.8 is too old: fleet needs 6\.9"),
        (host(6_008_000, "TEST", 2), r"libvirt 6\.8 is too old"),
        (host(6_009_000, "QEMU", 5_000_000), r"QEMU 5\.0: fleet needs QEMU 5\.1"),
    ],
)
def test_old_versions_are_refused(found: Any, reason: str) -> None:
    with pytest.raises(HypervisorError, match=reason) as caught:
        read_host(found)

    assert not caught.value.transient


def test_only_qemu_needs_version_of_qemu() -> None:
    assert read_host(host(6_009_000, "TEST", 2)).max_vcpus == 32


def test_missing_python_module_is_named_with_its_package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "libvirt", None)

    with pytest.raises(HypervisorError, match="install the distribution's package python3-libvirt"):
        import_libvirt(tmp_path)


def settings(tmp_path: Path, uri: str) -> Settings:
    return load_settings(
        None,
        {
            "FLEET_CONFIG": os.devnull,
            "FLEET_NODE_BACKEND": "libvirt",
            "FLEET_LIBVIRT_URI": uri,
            "FLEET_INSTANCES_PATH": str(tmp_path / "guests"),
            "FLEET_BLOBS_PATH": str(tmp_path),
            "FLEET_NODE_NETWORKS": "user=user",
        },
    )


@pytest.mark.usefixtures("libvirt")
def test_daemon_starts_while_libvirt_is_down(tmp_path: Path) -> None:
    driver = drivers_of(settings(tmp_path, f"qemu+unix:///session?socket={tmp_path}/none"))("host-a")

    with pytest.raises(HypervisorError, match="cannot be reached"):
        driver.domains()


def test_libvirt_is_not_sent_to_disks_whose_storage_hangs(
    driver: LibvirtHypervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver.create(SPEC)
    storage_answers = threading.Event()
    monkeypatch.setattr(os, "statvfs", lambda _path: storage_answers.wait())
    monkeypatch.setattr(driver._reads, "_limit", TimeLimit(0.05))

    try:
        with pytest.raises(HypervisorError, match=r"the storage at .* does not answer"):
            driver.disk_sizes()
    finally:
        storage_answers.set()


@pytest.mark.usefixtures("connection")
def test_daemon_has_one_driver_and_makes_guests_as_configured(tmp_path: Path) -> None:
    configured = settings(tmp_path, TEST_DRIVER)
    drivers = drivers_of(configured)
    driver = drivers("host-a")

    driver.create(SPEC)

    assert drivers("host-a") is driver
    assert (tmp_path / "guests" / SPEC.uuid / "seed.iso").exists()


def test_daemon_without_python_module_prints_install_hint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "libvirt", None)

    with pytest.raises(ConfigError, match="python3-libvirt"):
        drivers_of(settings(tmp_path, TEST_DRIVER))
