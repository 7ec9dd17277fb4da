"""Adoption and the rebuild of the ledger, on real libvirt and QEMU."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from fleet.agent.node.guests import GuestWatcher
from fleet.agent.node.questions import answer_question
from fleet.hypervisor.libvirt.xml.elements import NAMESPACE
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.instances.update import InstanceUpdate
from fleet.model.lifecycle import OperationKind
from fleet.services.audit import domain_audit, ledger_rebuild
from fleet.services.audit.adopt import adopt
from fleet.services.base.calls import NodeScope
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power.power import change_power
from tests.hypervisor.conftest import LibvirtHost
from tests.hypervisor.libvirt_driver import load_binding, open_driver, remove_domains
from tests.support.rigs.rig import Rig
from tests.support.services.update_setup import update

pytestmark = pytest.mark.system

UPDATED = ("pin", "protected", "protected_by", "user_data_sha256")
GUEST = """
<domain type='qemu'>
  <name>{name}</name><memory unit='MiB'>16</memory><os><type arch='x86_64' machine='pc'>hvm</type></os>
  <devices>
    <disk type='file'><source file='{folder}/{name}.raw'/><target dev='vda'/></disk>
    <disk type='file'><source file='{folder}/common.raw'/><target dev='vdb'/></disk>
    <disk type='file'><source file='{folder}/{name}.iso'/><target dev='vdc'/><readonly/></disk>
  </devices>
</domain>
"""


@pytest.fixture
def libvirt(libvirt_host: LibvirtHost, host_packages: Path, tmp_path: Path) -> Iterator[Any]:
    (tmp_path / "guests").mkdir()
    for name in ("mail.raw", "common.raw", "mail.iso"):
        with (tmp_path / name).open("wb") as disk:
            disk.truncate(2**30)
    connection = load_binding(host_packages).open(libvirt_host.uri)
    yield connection
    remove_domains(connection)


def rig_on(host: LibvirtHost, folder: Path, database_url: str, redis_url: str) -> Iterator[Rig]:
    folder.mkdir()
    rig = Rig(folder, database_url, redis_url, node_count=1)
    rig.drivers = {"n1": open_driver(host.uri, folder.parent)}.__getitem__
    rig.context = replace(rig.context, ask=lambda _node, asked: answer_question(rig.drivers, "n1", asked))
    yield rig
    rig.close()


@pytest.fixture
def rig(libvirt: Any, libvirt_host: LibvirtHost, tmp_path: Path, mariadb_url: str, redis_url: str) -> Iterator[Rig]:
    yield from rig_on(libvirt_host, tmp_path / "first", mariadb_url, redis_url)


@pytest.fixture
def empty(libvirt: Any, libvirt_host: LibvirtHost, tmp_path: Path, sqlite_url: str, redis_url: str) -> Iterator[Rig]:
    """The same host with a new database."""
    yield from rig_on(libvirt_host, tmp_path / "second", sqlite_url, redis_url)


@pytest.mark.parametrize("delete_disks", [False, True])
def test_adopted_guest_runs_on_and_can_be_stopped_started_and_deleted(
    rig: Rig, libvirt: Any, tmp_path: Path, *, delete_disks: bool
) -> None:
    libvirt.defineXML(GUEST.format(name="other", folder=tmp_path))
    domain = libvirt.createXML(GUEST.format(name="mail", folder=tmp_path))
    with pytest.raises(Conflict, match="transient"):
        adopt(rig.context, "n1", "mail", by=FLEET)
    libvirt.defineXML(domain.XMLDesc()).setAutostart(1)

    made = adopt(rig.context, "n1", "mail", by=FLEET)

    assert (made.state, made.cpus, made.memory_mb, made.disk_gb) == ("running", 1, 16, 2)
    assert (libvirt.lookupByName("mail").ID(), domain.autostart()) == (domain.ID(), 0)
    for kind, runs in ((OperationKind.STOP, False), (OperationKind.START, True)):
        rig.carry_out(change_power(rig.context, made.uuid, None, kind, force=not runs, by=FLEET).operation_id or "")
        assert domain.isActive() == runs
    rig.carry_out(delete_instance(rig.context, made.uuid, None, delete_disks=delete_disks, by=FLEET).operation_id)
    assert [one.name() for one in libvirt.listAllDomains()] == ["other"]
    assert [(tmp_path / name).exists() for name in ("mail.raw", "common.raw", "mail.iso")] == [
        not delete_disks,
        True,
        True,
    ]
    assert (rig.charges(made.uuid), rig.differences()) == ([], [])


def watch(rig: Rig) -> None:
    GuestWatcher(NodeScope(rig.context.database, rig.context), "n1", rig.drivers("n1")).poll()


def power(rig: Rig, uuid: str, kind: OperationKind) -> str:
    rig.carry_out(
        change_power(rig.context, uuid, None, kind, force=kind is OperationKind.STOP, by=FLEET).operation_id or ""
    )
    return rig.instance(uuid).state


def test_guest_that_was_saved_before_its_adoption_stays_fleets(rig: Rig, libvirt: Any, tmp_path: Path) -> None:
    domain = libvirt.defineXML(GUEST.format(name="mail", folder=tmp_path))
    domain.create()
    domain.managedSave()
    made = adopt(rig.context, "n1", "mail", by=FLEET)
    watch(rig)

    assert power(rig, made.uuid, OperationKind.START) == "running"
    assert NAMESPACE not in domain.XMLDesc()  # libvirt has restored the older definition
    watch(rig)

    assert NAMESPACE in domain.XMLDesc()
    assert power(rig, made.uuid, OperationKind.STOP) == "stopped"
    assert not domain.isActive()


def test_adopted_guest_is_marked_again_if_its_old_definition_returns(
    rig: Rig, libvirt: Any, libvirt_host: LibvirtHost, tmp_path: Path
) -> None:
    """A revert to a snapshot does the same."""
    before = libvirt.defineXML(GUEST.format(name="mail", folder=tmp_path)).XMLDesc()
    made = adopt(rig.context, "n1", "mail", name="post", by=FLEET)
    rig.drivers = {"n1": open_driver(libvirt_host.uri, tmp_path)}.__getitem__  # without the cached definition
    libvirt.defineXML(before)

    watch(rig)

    assert [(domain.name, domain.adopted) for domain in rig.drivers("n1").domains()] == [("post", True)]
    assert power(rig, made.uuid, OperationKind.START) == "running"


def test_update_of_a_sleeping_guest_is_written_again_after_its_restore(rig: Rig, libvirt: Any) -> None:
    made = rig.create("web", memory_mb=16, sleep_after_idle_seconds=3600)
    rig.carry_out(made.operation_id)
    domain = libvirt.lookupByUUIDString(made.uuid)
    domain.managedSave()
    watch(rig)
    update(rig.context, made.uuid, name="renamed")
    watch(rig)
    assert ('name="renamed"' in domain.XMLDesc(), domain.hasManagedSaveImage()) == (True, 1)

    assert power(rig, made.uuid, OperationKind.START) == "running"
    assert "renamed" not in domain.XMLDesc()
    watch(rig)

    assert 'name="renamed"' in domain.XMLDesc()
    assert "<title>renamed</title>" in domain.XMLDesc()


def test_empty_ledger_is_rebuilt_from_domains(rig: Rig, empty: Rig, libvirt: Any, tmp_path: Path) -> None:
    libvirt.defineXML(GUEST.format(name="mail", folder=tmp_path))
    mail = adopt(rig.context, "n1", "mail", name="post", by=FLEET)
    web = rig.create("web", memory_mb=16, tags={"role": '<web> & "ü"'}, user_data="#!/bin/sh\n# secret")
    rig.carry_out(web.operation_id)
    update(rig.context, mail.uuid, name="mail-2", tags={"role": "mail"}, protected=True)
    update(rig.context, web.uuid, name="web-2", placement={"node": "n1"})
    update_instance(rig.context, web.uuid, None, InstanceUpdate(protected=True), by=FLEET)  # as its owner
    watch(rig)
    assert "secret" not in libvirt.lookupByUUIDString(web.uuid).XMLDesc()

    for results in (["restored"] * 2, []):
        rows = ledger_rebuild.rebuild(empty.context, domain_audit.audit(empty.context), "ann", dry_run=False)
        assert [row["result"] for row in rows] == results

    for field in ("name", "namespace", "state", "node", "cpus", "memory_mb", "disk_gb", "tags", *UPDATED):
        for uuid in (mail.uuid, web.uuid):
            assert getattr(empty.instance(uuid), field) == getattr(rig.instance(uuid), field)
    assert (empty.instance(mail.uuid).origin, empty.differences()) == ("adopted", [])
