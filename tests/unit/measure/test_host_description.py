from pathlib import Path

import pytest

from fleet.measure.host_description import describe_host, main_address
from fleet.model.nodes.host_description import HostDescription

HEADER = "Iface\tDestination\tGateway\tFlags\n"
DEFAULT_ON_BR0 = f"{HEADER}ceph\t0000010A\t00000000\t0001\nbr0\t00000000\t010200C0\t0003\n"
USELESS = {"lo": ["127.0.0.1", "::1"], "virbr0": ["192.168.122.1"], "vnet0": ["fe80::1%vnet0"]}


@pytest.mark.parametrize(
    ("addresses", "routes", "expected"),
    [
        ({"ceph": ["10.1.0.7"], "br0": ["2001:db8::7", "192.0.2.7", "192.0.2.10"]}, DEFAULT_ON_BR0, "192.0.2.7"),
        ({"ceph": ["10.1.0.7"], "br0": ["192.0.2.7"]}, HEADER, "10.1.0.7"),
        ({"br0": ["fe80::7%br0", "2001:db8::7"]}, "", "2001:db8::7"),
        ({}, DEFAULT_ON_BR0, None),
    ],
)
def test_address_is_one_that_other_machines_reach(
    addresses: dict[str, list[str]], routes: str, expected: str | None
) -> None:
    assert main_address(USELESS | addresses, routes) == expected


def test_description_is_read_from_proc_and_survives_a_sample(tmp_path: Path) -> None:
    (tmp_path / "sys/kernel").mkdir(parents=True)
    (tmp_path / "sys/kernel/osrelease").write_text("6.1.0-28-amd64\n")
    (tmp_path / "uptime").write_text("86400.52 170000.10\n")
    (tmp_path / "cpuinfo").write_text("model\t\t: 44\nmodel name\t: Xeon(R) CPU     X5670  @ 2.93GHz\n")

    host = describe_host(tmp_path)

    assert host.processor == "Xeon(R) CPU X5670 @ 2.93GHz"
    assert host.kernel == "6.1.0-28-amd64"
    assert host.uptime_seconds == 86400
    assert HostDescription.of(host.as_metrics()) == host


def test_what_the_kernel_does_not_tell_is_left_out(tmp_path: Path) -> None:
    (tmp_path / "cpuinfo").write_text("processor\t: 0\nCPU part\t: 0xd0c\n")

    assert describe_host(tmp_path).as_metrics().keys() <= {"host_address"}
