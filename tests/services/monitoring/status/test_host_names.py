import pytest

from fleet.model.fencing.fence_devices import FenceDevice
from fleet.services.monitoring.status import control_plane
from fleet.services.monitoring.status.host_names import HostNames

NAMES = HostNames.of(
    {
        "hv1": FenceDevice("fence_ipmilan", {}, runs={"mariadb": "192.0.2.1", "redis": "2001:db8::1"}),
        "hv2": FenceDevice("fence_ipmilan", {}, runs={"mariadb": "hv2"}),
    }
)


@pytest.mark.parametrize("address", ["192.0.2.1:3306", "2001:db8::1:6379", "[2001:db8::1]:6379"])
def test_known_address_gets_its_hosts_name(address):
    assert NAMES.server(address) == f"{address} (hv1)"


@pytest.mark.parametrize("address", ["192.0.2.12:3306", "hv2:3306"])
def test_other_address_stays(address):
    assert NAMES.server(address) == address


def test_check_names_the_hosts_that_it_needs_and_lacks():
    (problem,) = control_plane.database_servers({"192.0.2.1:3306": None}, NAMES).problems
    assert problem.detail.startswith("it needs 192.0.2.1 (hv1): ")
    assert problem.next_step.startswith("bring back 192.0.2.1:3306 (hv1); ")
