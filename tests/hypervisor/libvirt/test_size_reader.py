"""Reading the real sizes of a guest."""

from dataclasses import replace

import pytest

from fleet.model.domains.driver_errors import HypervisorError
from tests.hypervisor import libvirt_rig
from tests.hypervisor.host_pair import GUEST, UUID
from tests.hypervisor.libvirt_driver import marked_pool, open_driver

pytestmark = pytest.mark.system

hosts = libvirt_rig.hosts
uris = libvirt_rig.uris


def test_libvirt_is_not_asked_for_a_root_disk_in_an_offline_pool(uris, tmp_path):
    driver = open_driver(uris["n1"], tmp_path / "n1", bulk=marked_pool(tmp_path / "bulk"))
    driver.create(replace(GUEST, pool="bulk", starts=False))
    assert driver.sizes(UUID).current.disk_gb == 1

    (tmp_path / "bulk").rename(tmp_path / "unmounted")

    with pytest.raises(HypervisorError, match="pool bulk is offline"):
        driver.sizes(UUID)
