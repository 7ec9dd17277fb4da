"""A real QEMU whose Ceph is silent still ends, and its node proves that."""

from types import SimpleNamespace

import pytest

from fleet.agent.fencing.unblocking import Unblocker
from fleet.model.domains.domain import DomainState
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.storage.pool_setting import RbdLocation
from tests.hypervisor import libvirt_rig
from tests.hypervisor.libvirt_driver import open_driver
from tests.hypervisor.snapshot_files import put_disk_image

pytestmark = [pytest.mark.system, pytest.mark.timeout(900), pytest.mark.usefixtures("ceph_commands")]

ceph_hosts = libvirt_rig.ceph_hosts
ceph_uris = libvirt_rig.ceph_uris

UUID = "8d1c7b1e-0000-4000-8000-000000000072"


def test_guest_ends_while_ceph_is_silent(ceph, ceph_uris, tmp_path):
    access = {**ceph.node_settings(), "CEPH_FLEET_ID": "ending1"}
    driver = open_driver(ceph_uris["n1"], tmp_path / "n1", ceph=access, vms=RbdLocation("vms", "ceph"))
    boot = put_disk_image(driver)
    driver.create(DomainSpec(uuid=UUID, name="db", cpus=1, memory_mb=64, disk_gb=1, pool="vms", boot=boot))
    worker = SimpleNamespace(
        node="n1",
        hypervisor_of=lambda _node: driver,
        control=SimpleNamespace(call=lambda *_arguments: True),  # the instance is lost
        heartbeat=SimpleNamespace(held={}),
        fault=lambda _point: None,
    )

    with ceph.frozen("osd"):
        assert Unblocker(worker).end_guests([UUID]) == {"ended": [UUID]}

    assert [domain.state for domain in driver.domains()] == [DomainState.SHUT_OFF]
    driver.delete(UUID)
