"""What a node reports about the seed and the interfaces of a guest whose files belong to QEMU's user."""

from dataclasses import replace

import pytest

from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.networks.interfaces import interfaces_of, version_1_macs
from tests.hypervisor.libvirt_driver import load_binding, open_driver
from tests.hypervisor.single_guest import EMPTY, UUID
from tests.hypervisor.system_libvirt import system_libvirt

pytestmark = pytest.mark.system


def test_node_reports_what_the_guest_was_made_with(host_packages, hosts_folder):
    load_binding(host_packages)
    user_data = "#!/bin/sh\necho ü\n"
    [interface] = interfaces_of(UUID, {})
    with system_libvirt(host_packages, hosts_folder) as (_, uri):
        driver = open_driver(uri, hosts_folder / "node")

        driver.create(replace(EMPTY, name="Web_1", user_data=user_data, seed_utc_offset_seconds=3600))
        driver.write_record(UUID, replace(EMPTY, name="renamed").record)
        old = driver.guest(UUID)
        assert (old.host_name, list(old.macs)) == ("web-1", version_1_macs(UUID, 1))
        assert old.seed_utc_offset_seconds == 3600
        assert old.traits.seed_version == 1
        assert driver.user_data(UUID) == user_data
        driver.delete(UUID)

        driver.create(replace(EMPTY, interfaces=(interface,), starts=False))
        new = driver.guest(UUID)
        assert (new.host_name, new.macs) == ("web", (interface.mac,))
        assert new.traits.seed_version == 2
        assert [(domain.macs, domain.seed_version) for domain in driver.domains()] == [((interface.mac,), 2)]
        driver.delete(UUID)

        with pytest.raises(HypervisorError, match="allows no fixed addresses"):
            driver.create(replace(EMPTY, networks=("user",), request={"fixed_addresses": {"user": {}}}))
