"""Guests that move between two hosts on real QEMU."""

from __future__ import annotations

import os
import re
import signal
import threading
from dataclasses import replace

import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.libvirt import creation as guest_creation
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.xml.domain import domain_xml
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.domain import DomainState
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.instances.sizes import Size
from fleet.model.operations.progress import ProgressReport, no_progress
from fleet.time_limit import in_thread
from tests.hypervisor import host_pair
from tests.hypervisor.conftest import TinyImage
from tests.hypervisor.host_pair import GUEST, SECONDS_MAX, UUID, Node, page_of, wait_until_it_serves
from tests.hypervisor.libvirt_driver import open_driver, put_tiny
from tests.servers import wait_until

pytestmark = pytest.mark.system


nodes = host_pair.nodes


@pytest.fixture
def booted(nodes: list[Node], tiny_image: TinyImage) -> DomainSpec:
    """A guest that serves its page on the first host; the second one is ready for it."""
    a, b = nodes
    spec = replace(GUEST, boot=put_tiny(tiny_image, a.folder))
    put_tiny(tiny_image, b.folder)
    a.driver.create(spec)
    wait_until_it_serves(a.driver)
    b.driver.receive(spec)
    return spec


def limit_speed(node: Node, mib_per_second: int) -> None:
    import_libvirt()[0].open(node.host.uri).lookupByUUIDString(UUID).migrateSetMaxSpeed(mib_per_second)


def test_migrated_guest_keeps_its_data_and_keeps_serving(nodes: list[Node], booted: DomainSpec) -> None:
    a, b = nodes
    text = a.driver.console(UUID, 0, 100_000)

    a.driver.migrate(MigrationSpec(UUID, b.endpoint))
    b.driver.keep_console(UUID, a.driver.console(UUID, 0, 100_000))

    assert (a.states(), b.states()) == ({}, {UUID: DomainState.RUNNING})
    assert UUID in page_of(b.driver)
    assert b.driver.console(UUID, 0, 100_000).content.startswith(text.content)
    assert a.driver.has_own_copy(UUID)
    a.driver.delete(UUID)
    assert a.files() == []
    b.driver.stop(UUID, force=True)
    b.driver.start(UUID)  # from the definition that it keeps
    assert set(b.driver.guest(UUID).ports) == {"22", "80"}


def test_move_that_is_cancelled_half_way_leaves_guest_serving(nodes: list[Node], booted: DomainSpec) -> None:
    a, b = nodes
    limit_speed(a, 1)
    updates: list[str] = []

    with pytest.raises(HypervisorError) as caught:
        a.driver.migrate(MigrationSpec(UUID, b.endpoint, progress=updates.append, cancelled=lambda: len(updates) > 2))

    assert caught.value.fault is Fault.CANCELLED
    assert (a.states(), b.states()) == ({UUID: DomainState.RUNNING}, {})
    assert UUID in page_of(a.driver)
    assert b.driver.has_own_copy(UUID)
    b.driver.delete(UUID)
    assert b.files() == []


@pytest.mark.soak
def test_shared_folder_guest_survives_cancelled_and_finished_move(nodes: list[Node], booted: DomainSpec) -> None:
    a, b = nodes
    b = replace(b, driver=open_driver(b.host.uri, b.folder, migration_uri=b.host.uri, shared=a.folder))
    b.driver.receive(booted, shared_pools=frozenset([DEFAULT_POOL]))
    limit_speed(a, 1)
    updates: list[str] = []

    with pytest.raises(HypervisorError, match="cancelled"):
        a.driver.migrate(
            MigrationSpec(
                UUID,
                b.endpoint,
                shared_pools=frozenset([DEFAULT_POOL]),
                progress=updates.append,
                cancelled=lambda: len(updates) > 2,
            )
        )
    assert UUID in page_of(a.driver)
    assert not b.driver.has_own_copy(UUID)
    limit_speed(a, 1000)
    a.driver.migrate(MigrationSpec(UUID, b.endpoint, shared_pools=frozenset([DEFAULT_POOL])))

    assert UUID in page_of(b.driver)
    assert not a.driver.has_own_copy(UUID)
    assert b"eth0 has the address" in b.driver.console(UUID, 0, 100_000).content


def test_next_worker_resumes_migration_of_dead_worker(nodes: list[Node]) -> None:
    """A stopped destination holds the job. A speed limit could not be lifted: a disk's copy keeps its first speed."""
    a, b = nodes
    a.driver.create(GUEST)
    b.driver.receive(GUEST)
    spec = MigrationSpec(UUID, b.endpoint)
    destination = b.host.pids()["libvirtd"]
    began = threading.Event()
    ended = threading.Event()

    def hang(_report: ProgressReport) -> None:
        began.set()
        ended.wait()

    def continue_destination(_report: ProgressReport) -> None:
        os.kill(destination, signal.SIGCONT)

    os.kill(destination, signal.SIGSTOP)
    try:
        first = in_thread("first", lambda: a.driver.migrate(replace(spec, progress=hang)))
        assert began.wait(SECONDS_MAX)
        again = open_driver(a.host.uri, a.folder, migration_uri=a.host.uri)
        again.migrate(replace(spec, progress=continue_destination))
        assert (a.states(), b.states()) == ({}, {UUID: DomainState.RUNNING})
    finally:
        os.kill(destination, signal.SIGCONT)
        ended.set()
    first.result(SECONDS_MAX)


def test_next_worker_waits_for_a_migration_that_has_only_to_remove_its_domain(nodes: list[Node]) -> None:
    """The source's libvirtd ends QEMU, hangs up on the destination, and only then undefines the domain."""
    a, b = nodes
    a.driver.create(GUEST)
    b.driver.receive(GUEST)
    spec = MigrationSpec(UUID, b.endpoint)
    destination = b.host.pids()["libvirtd"]
    looks: list[None] = []

    def continue_at_third_look() -> bool:
        looks.append(None)
        if len(looks) == 3:
            os.kill(destination, signal.SIGCONT)
        return False

    first = in_thread("first", lambda: a.driver.migrate(spec))
    wait_until(lambda: "qemu-system-x86" not in a.host.pids(), seconds=SECONDS_MAX, what="the end of the old QEMU")
    os.kill(destination, signal.SIGSTOP)
    try:
        open_driver(a.host.uri, a.folder).migrate(replace(spec, cancelled=continue_at_third_look))
        assert a.states() == {}
    finally:
        os.kill(destination, signal.SIGCONT)
    first.result(SECONDS_MAX)

    assert b.states() == {UUID: DomainState.RUNNING}


@pytest.mark.parametrize("victim", ["host", "libvirtd"])
@pytest.mark.soak
def test_guest_stays_when_destination_dies(nodes: list[Node], booted: DomainSpec, victim: str) -> None:
    a, b = nodes
    limit_speed(a, 1)
    endpoint = b.endpoint
    dead: list[None] = []

    def kill(_text: str) -> None:
        if not dead:
            dead.append(None)
            if victim == "host":
                b.host.process.kill()
            else:
                b.host.kill_libvirtd()

    with pytest.raises(HypervisorError) as caught:
        a.driver.migrate(MigrationSpec(UUID, endpoint, progress=kill))

    assert not caught.value.transient
    assert a.states() == {UUID: DomainState.RUNNING}
    assert UUID in page_of(a.driver)


def test_undeclared_shared_folder_refuses_migration(nodes: list[Node]) -> None:
    a, b = nodes
    a.driver.create(GUEST)
    sharing = open_driver(b.host.uri, a.folder, migration_uri=b.host.uri)

    with pytest.raises(HypervisorError, match="share this folder"):
        sharing.receive(GUEST)

    assert a.states() == {UUID: DomainState.RUNNING}


@pytest.mark.soak
def test_guest_from_before_the_video_device_is_resized_restored_and_moved(nodes, tiny_image, monkeypatch):
    def without_video(*arguments):
        return re.sub("<video>.*</video>", "", domain_xml(*arguments))

    a, b = nodes
    spec = replace(GUEST, boot=put_tiny(tiny_image, a.folder), request={"max_cpus": 2})
    put_tiny(tiny_image, b.folder)
    with monkeypatch.context() as patch:
        patch.setattr(guest_creation, "domain_xml", without_video)
        a.driver.create(spec)
    wait_until_it_serves(a.driver)

    a.driver.resize(UUID, Size(2, 96, 1))
    a.driver.save(UUID, no_progress, lambda: False)
    a.driver.start(UUID)
    b.driver.receive(spec)
    a.driver.migrate(MigrationSpec(UUID, b.endpoint))

    assert UUID in page_of(b.driver)
    assert b.driver.sizes(UUID).current.cpus == 2
    assert "<video>" not in b.host.run(["virsh", "dumpxml", UUID]).stdout


def test_guest_moves_to_libvirt_that_lacks_synchronous_writes(nodes, monkeypatch):
    a, b = nodes
    libvirt = import_libvirt()[0]
    # No libvirt knows this flag, so it is refused as a destination before 8.0 refuses the real one.
    monkeypatch.setattr(libvirt, "VIR_MIGRATE_NON_SHARED_SYNCHRONOUS_WRITES", 1 << 30)
    a.driver.create(GUEST)
    b.driver.receive(GUEST)

    a.driver.migrate(MigrationSpec(UUID, b.endpoint))

    assert (a.states(), b.states()) == ({}, {UUID: DomainState.RUNNING})


def test_paused_copy_is_defined_only_when_it_is_complete(nodes):
    a, b = nodes
    a.driver.create(replace(GUEST, starts=False))
    with (a.driver.folder / UUID / "disk.raw").open("r+b") as disk:
        disk.write(b"\1" * 96 * 2**20)  # more than a minute's work at the speed below
    b.driver.receive(GUEST)
    limit_speed(a, 1)
    unfinished = []

    def has_seen_copy():
        if not unfinished:
            unfinished.extend(b.driver.domains())
        return bool(unfinished)

    with pytest.raises(HypervisorError, match="cancelled"):
        a.driver.migrate(MigrationSpec(UUID, b.endpoint, running=False, cancelled=has_seen_copy))
    limit_speed(a, 10_000)
    a.driver.migrate(MigrationSpec(UUID, b.endpoint, running=False))

    assert [(domain.state, domain.is_defined) for domain in unfinished] == [(DomainState.PAUSED, False)]
    assert [(domain.state, domain.is_defined) for domain in b.driver.domains()] == [(DomainState.PAUSED, True)]
