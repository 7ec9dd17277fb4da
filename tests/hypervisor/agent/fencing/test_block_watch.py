"""A real guest on a real Ceph that first falls silent, and then blocks the host. There is no control plane."""

import subprocess
from unittest.mock import patch

import pytest

from fleet.agent.fencing.block_watch import BlockWatch
from fleet.model.domains.domain import DomainState, StopCause
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.storage.pool_setting import RbdLocation
from tests.hypervisor import libvirt_rig
from tests.hypervisor.libvirt_driver import open_driver
from tests.hypervisor.snapshot_files import put_disk_image
from tests.servers import wait_until
from tests.support.storage.ceph import running_ceph

pytestmark = [pytest.mark.system, pytest.mark.timeout(900), pytest.mark.usefixtures("ceph_commands")]

ceph_hosts = libvirt_rig.ceph_hosts
ceph_uris = libvirt_rig.ceph_uris

UUID = "8d1c7b1e-0000-4000-8000-000000000071"


@pytest.fixture(scope="module")
def ceph(ceph_packages):
    """A cluster of its own, because the block hits all its clients."""
    with running_ceph(ceph_packages) as cluster:
        yield cluster


def test_guest_outlasts_a_silent_ceph_and_ends_with_a_block(ceph, ceph_uris, tmp_path):
    access = {**ceph.node_settings(), "CEPH_FLEET_ID": "watching1"}
    driver = open_driver(ceph_uris["n1"], tmp_path / "n1", ceph=access, vms=RbdLocation("vms", "ceph"))
    pool = driver.pools["vms"]
    boot = put_disk_image(driver)
    driver.create(DomainSpec(uuid=UUID, name="db", cpus=1, memory_mb=64, disk_gb=1, pool="vms", boot=boot))
    watch = BlockWatch(driver, {"vms"}, lambda _name: pool.is_blocked(), str(tmp_path))

    watch.step()
    for daemon in ("osd", "mon"):
        with ceph.frozen(daemon):
            watch.step()
    assert [domain.state for domain in driver.domains()] == [DomainState.RUNNING]

    ceph.run("ceph", "osd", "blocklist", "range", "add", "127.0.0.1/32")
    wait_until(lambda: "blocklist" in (pool.probe().offline or ""), seconds=60, what="the refusal of a probe")
    watch.step()
    assert [domain.stopped_by for domain in driver.domains()] == [StopCause.FORCED]
    assert watch.has_stopped(UUID)

    ceph.run("ceph", "osd", "blocklist", "range", "rm", "127.0.0.1/32")
    wait_until(lambda: not pool.probe().offline, seconds=60, what="the pool's return")
    driver.start(UUID)
    with patch.object(subprocess, "Popen", side_effect=AssertionError("a fresh probe must spare the question")):
        assert not pool.is_blocked()
    watch.step()
    assert [domain.state for domain in driver.domains()] == [DomainState.RUNNING]
