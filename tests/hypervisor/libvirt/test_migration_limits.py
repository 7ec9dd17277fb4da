"""A real guest that changes its memory faster than it is copied, and jobs of other programs."""

import json
from dataclasses import replace

import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.libvirt import migration
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.migration import UNLIMITED_MB
from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.domains.domain import DomainState
from fleet.model.domains.driver_errors import HypervisorError
from tests.hypervisor import host_pair
from tests.hypervisor.host_pair import GUEST, SECONDS_MAX, UUID, page_of
from tests.hypervisor.libvirt_driver import open_driver, put_tiny
from tests.servers import wait_until

pytestmark = pytest.mark.system
nodes = host_pair.nodes

DIRTY_MEMORY = """#!/bin/sh
head -c 1048576 /dev/urandom >/tmp/seed
for copy in $(seq 12); do cat /tmp/seed; done >/tmp/source
echo DIRTYING
while true; do dd if=/tmp/source of=/tmp/target bs=1M conv=notrunc 2>/dev/null; done
"""


def domain_on(node):
    return import_libvirt()[0].open(node.host.uri).lookupByUUIDString(UUID)


@pytest.mark.soak
def test_bandwidth_limits_the_copy_of_a_disk(nodes):
    a, b = nodes
    a.driver.create(replace(GUEST, starts=False))
    with (a.driver.folder / UUID / "disk.raw").open("r+b") as disk:
        disk.write(b"\1" * 96 * 2**20)
    b.driver.receive(GUEST)
    speeds = set()

    def read_speed(report):
        if report.remainder:
            answer = import_libvirt()[1].qemuMonitorCommand(domain_on(a), '{"execute": "query-block-jobs"}', 0)
            speeds.update(job["speed"] for job in json.loads(answer)["return"])

    spec = MigrationSpec(UUID, b.endpoint, running=False, bandwidth_mb=2, progress=read_speed)
    with pytest.raises(HypervisorError, match="cancelled"):
        a.driver.migrate(replace(spec, cancelled=lambda: bool(speeds)))

    assert speeds == {2 * 2**20}


def test_finish_lifts_the_limit_of_a_disk(nodes):
    a, b = nodes
    a.driver.create(replace(GUEST, starts=False))
    b.driver.receive(GUEST)

    # At this limit, the disk alone would take 1,024 s.
    a.driver.migrate(MigrationSpec(UUID, b.endpoint, running=False, bandwidth_mb=1, allowed_pause=lambda: 5))

    assert (list(a.states()), list(b.states())) == ([], [UUID])


@pytest.mark.soak
def test_large_disk_gets_the_share_of_a_disk_that_is_copied(nodes):
    a, b = nodes
    guest = replace(GUEST, data_disks=(Disk("small", 1),), disk_gb=8)
    a.driver.create(replace(guest, starts=False))
    b.driver.receive(guest)
    speeds = set()

    def read_speed(report):
        if report.remainder:
            answer = import_libvirt()[1].qemuMonitorCommand(domain_on(a), '{"execute": "query-block-jobs"}', 0)
            jobs = json.loads(answer)["return"]
            if any(job["ready"] for job in jobs):
                speeds.update(job["speed"] for job in jobs if not job["ready"])

    spec = MigrationSpec(UUID, b.endpoint, running=False, bandwidth_mb=200, progress=read_speed)
    with pytest.raises(HypervisorError, match="cancelled"):
        a.driver.migrate(replace(spec, cancelled=lambda: 200 * 2**20 in speeds))

    assert max(speeds) == 200 * 2**20


def test_migration_waits_for_the_backup_of_another_program_and_never_aborts_it(nodes):
    a, b = nodes
    a.driver.create(GUEST)
    b.driver.receive(GUEST)
    domain = domain_on(a)
    socket = a.host.uri.partition("socket=")[2] + ".b"
    domain.backupBegin(
        f"<domainbackup mode='pull'><server transport='unix' socket='{socket}'/><disks>"
        f"<disk name='vda' type='file'><scratch file='{a.folder}/scratch'/></disk></disks></domainbackup>",
        None,
    )
    reports = []

    with pytest.raises(HypervisorError, match="cancelled"):
        a.driver.migrate(MigrationSpec(UUID, b.endpoint, progress=reports.append, cancelled=lambda: len(reports) > 1))

    assert set(map(str, reports)) == {"waiting for a backup of the guest in libvirt to end"}
    assert socket in domain.backupGetXMLDesc()
    backups = [domain]

    def end_backup(_report):
        if backups:
            backups.pop().abortJob()

    a.driver.migrate(MigrationSpec(UUID, b.endpoint, progress=end_backup, allowed_pause=lambda: 5))
    assert (a.states(), b.states()) == ({}, {UUID: DomainState.RUNNING})


@pytest.mark.parametrize(("fixed_in", "is_paused"), [((99, 0), True), ((5, 1), False)])
def test_emulator_that_misses_writes_sends_the_memory_of_a_paused_guest(
    nodes, tiny_image, monkeypatch, fixed_in, is_paused
):
    monkeypatch.setattr(migration, "EMULATOR_TRACKS_WRITES_SINCE", fixed_in)
    a, b = nodes
    if not a.driver.abilities().emulated:
        pytest.skip("KVM tracks all writes")
    guest = replace(GUEST, disk_gb=0, boot=put_tiny(tiny_image, a.folder))  # the speed limit also slows the disk
    put_tiny(tiny_image, b.folder)
    a.driver.create(guest)
    b.driver.receive(guest)
    domain = domain_on(a)
    paused_in_copy = []

    def has_seen_the_copy():
        if domain.jobStats().get("memory_processed"):
            paused_in_copy.append(a.states() == {UUID: DomainState.PAUSED})
        return bool(paused_in_copy)

    with pytest.raises(HypervisorError, match="cancelled"):
        a.driver.migrate(MigrationSpec(UUID, b.endpoint, bandwidth_mb=1, cancelled=has_seen_the_copy))

    assert paused_in_copy == [is_paused]
    assert a.states() == {UUID: DomainState.RUNNING}
    a.driver.migrate(MigrationSpec(UUID, b.endpoint))
    assert (a.states(), b.states()) == ({}, {UUID: DomainState.RUNNING})


@pytest.mark.soak
def test_busy_guest_is_throttled_and_stays_until_it_is_told_to_finish(nodes, tiny_image, monkeypatch):
    monkeypatch.setattr(migration, "EMULATOR_TRACKS_WRITES_SINCE", (0, 0))  # a paused guest is never throttled
    a, b = nodes
    guest = replace(GUEST, memory_mb=160, boot=put_tiny(tiny_image, a.folder), user_data=DIRTY_MEMORY)
    put_tiny(tiny_image, b.folder)
    a.driver.create(guest)
    wait_until(lambda: b"DIRTYING" in a.driver.console(UUID, 0, 100_000).content, seconds=SECONDS_MAX, what="the load")
    b = replace(b, driver=open_driver(b.host.uri, b.folder, migration_uri=b.host.uri, shared=a.folder))
    shared_pools = frozenset([DEFAULT_POOL])
    b.driver.receive(guest, shared_pools=shared_pools)
    reports = []
    spec = MigrationSpec(UUID, b.endpoint, shared_pools=shared_pools, bandwidth_mb=8, progress=reports.append)

    with pytest.raises(HypervisorError, match="faster than it is copied"):
        a.driver.migrate(replace(spec, throttle_seconds=2))

    assert reports[-1].throttle_percent >= 20
    assert a.states() == {UUID: DomainState.RUNNING}
    assert UUID in page_of(a.driver)
    assert domain_on(a).migrateGetMaxSpeed() == UNLIMITED_MB

    reports.clear()
    a.driver.migrate(replace(spec, allowed_pause=lambda: 60 if reports[-1].throttle_percent else None))

    assert 0 < max(report.throttle_percent for report in reports) < 50
    assert (a.states(), b.states()) == ({}, {UUID: DomainState.RUNNING})
    if b.driver.abilities().emulated:
        pytest.skip("the guest's health needs KVM: under emulation, plain libvirt also corrupts so busy a guest")
    assert UUID in page_of(b.driver)
    assert b"Oops" not in b.driver.console(UUID, 0, 100_000).content
