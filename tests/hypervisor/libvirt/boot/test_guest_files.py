"""Seeds of guests, read back as cloud-init does."""

from __future__ import annotations

import hashlib
import io
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import pycdlib
import pytest
import yaml

from fleet.hypervisor.contract import DomainSpec
from fleet.hypervisor.images.cache import CachedFiles
from fleet.hypervisor.libvirt.boot.guest_files import host_name, seed, write_guest_files
from fleet.hypervisor.libvirt.boot.network_config import seed_version
from fleet.model.disks import DEFAULT_POOL
from fleet.model.interfaces import interfaces_of, version_1_macs
from fleet.storage.home import GuestHome
from fleet.storage.pools import volumes_in

UUID = "8d1c7b1e-0000-4000-8000-000000000001"


def make(**changes: object) -> bytes:
    values = {"uuid": UUID, "name": "web", "ssh_keys": (), "user_data": "", "mac_addresses": ("52:54:00:00:00:01",)}
    return seed(**values | changes)  # type: ignore[arg-type]  # the values differ in type


def read(image: bytes) -> dict[str, bytes]:
    disk = pycdlib.PyCdlib()
    disk.open_fp(io.BytesIO(image))
    found = {}
    for entry in disk.list_children(joliet_path="/"):
        if entry.is_file():
            name = entry.file_identifier().decode("utf-16-be")
            content = io.BytesIO()
            disk.get_file_from_iso_fp(content, joliet_path=f"/{name}")
            found[name] = content.getvalue()
    disk.close()
    return found


def test_seed_has_label_and_files_that_cloud_init_looks_for() -> None:
    image = make(ssh_keys=["ssh-ed25519 AAAA a: #b"])

    files = read(image)

    assert image[32808:32814] == b"cidata"
    assert yaml.safe_load(files["meta-data"]) == {
        "instance-id": UUID,
        "local-hostname": "web",
        "public-keys": ["ssh-ed25519 AAAA a: #b"],
    }
    assert files["user-data"] == b"#cloud-config\n"
    assert yaml.safe_load(files["vendor-data"]) == {"disable_root": False}


def test_user_data_arrives_as_it_was_given() -> None:
    script = "#!/bin/sh\necho 'ü: \"$HOME\"' # no newline at the end"

    assert read(make(user_data=script))["user-data"] == script.encode()


def test_every_interface_is_configured_without_waiting_for_dhcpv6() -> None:
    [first, second] = ["52:54:00:00:00:01", "52:54:00:00:00:02"]

    config = yaml.safe_load(read(make(mac_addresses=[first, second]))["network-config"])

    assert [
        (entry["match"]["macaddress"], entry["set-name"], entry["dhcp4"], entry.get("dhcp6"))
        for entry in config["ethernets"].values()
    ] == [(first, "eth0", True, None), (second, "eth1", True, None)]


def test_same_guest_has_same_seed_at_any_time(monkeypatch: pytest.MonkeyPatch) -> None:
    before = make()
    now = time.time()
    monkeypatch.setattr(time, "time", lambda: now + 1e6)

    assert make() == before
    assert make(uuid=UUID.replace("1", "2")) != before


@pytest.mark.parametrize(
    ("name", "expected"),
    [("web", "web"), ("Web_1.prod", "web-1-prod"), ("-a-", "a"), ("…", "instance"), ("a" * 80, "a" * 63)],
)
def test_host_name_is_made_from_name(name: str, expected: str) -> None:
    assert host_name(name) == expected


def written(folder: Path, **changes: Any) -> bytes:
    spec = DomainSpec(uuid=UUID, name="web", cpus=1, memory_mb=16, disk_gb=1, networks=("lan", "dmz"))
    spec = replace(spec, ssh_keys=("ssh-ed25519 AAAA me",), user_data="#!/bin/sh\n", **changes)
    return write_guest_files(
        GuestHome(folder), {DEFAULT_POOL: volumes_in(folder)}, spec, CachedFiles()
    ).seed.read_bytes()


@pytest.mark.parametrize("names", [{}, {"name": "renamed", "host_name": "web"}])
def test_guest_of_version_1_gets_the_seed_of_release_5c5a996(tmp_path: Path, names: dict[str, str]) -> None:
    digest = hashlib.sha256(written(tmp_path, **names)).hexdigest()

    assert version_1_macs(UUID, 2) == ["52:54:00:f6:9e:5f", "52:54:00:48:7a:7f"]
    assert digest == "20721a8505c9e32e3894e33129568fbd02fbf0911042074d3b291336bab0f927"


def test_new_guest_asks_dhcp_by_its_mac_and_prefers_its_first_network(tmp_path: Path) -> None:
    interfaces = interfaces_of(UUID, {"networks": ["lan", "dmz"]})

    config = yaml.safe_load(read(written(tmp_path, interfaces=interfaces))["network-config"])

    assert [
        (entry["match"]["macaddress"], entry["dhcp4"], entry["dhcp-identifier"], entry["dhcp4-overrides"])
        for entry in config["ethernets"].values()
    ] == [
        (interfaces[0].mac, True, "mac", {"route-metric": 100}),
        (interfaces[1].mac, True, "mac", {"route-metric": 200}),
    ]


def test_only_a_fixed_ipv4_address_replaces_dhcp(tmp_path: Path) -> None:
    lan = {"mac": "02:00:00:12:34:56", "addresses": ["192.0.2.50/32"], "gateways": ["192.0.2.1"], "dns": ["192.0.2.53"]}
    dmz = {"addresses": ["2001:db8::50/64"], "gateways": ["2001:db8::1"], "search": ["a.example", "example"]}
    interfaces = interfaces_of(UUID, {"networks": ["lan", "dmz"], "fixed_addresses": {"dmz": dmz, "lan": lan}})

    first, second = yaml.safe_load(read(written(tmp_path, interfaces=interfaces))["network-config"])[
        "ethernets"
    ].values()

    assert first == {
        "match": {"macaddress": "02:00:00:12:34:56"},
        "set-name": "eth0",
        "dhcp4": False,
        "optional": False,
        "addresses": ["192.0.2.50/32"],
        "routes": [{"to": "0.0.0.0/0", "via": "192.0.2.1", "metric": 100, "on-link": True}],
        "nameservers": {"addresses": ["192.0.2.53"]},
    }
    assert second["dhcp4"]
    assert second["nameservers"] == {"search": ["a.example", "example"]}
    assert second["addresses"] == ["2001:db8::50/64"]
    assert second["routes"] == [{"to": "::/0", "via": "2001:db8::1", "metric": 200}]


def with_gateway(address: str, gateway: str) -> dict[str, Any]:
    request = {"networks": ["lan"], "fixed_addresses": {"lan": {"addresses": [address], "gateways": [gateway]}}}
    return {"interfaces": interfaces_of(UUID, request), "networks": ("lan",)}


@pytest.mark.parametrize(
    ("address", "gateway", "host_routes"),
    [
        ("192.0.2.50/32", "198.51.100.1", [("198.51.100.1/32", "0.0.0.0"), ("198.51.100.1/32", "192.0.2.50")]),
        ("192.0.2.50/24", "169.254.0.1", [("169.254.0.1/32", "0.0.0.0"), ("169.254.0.1/32", "192.0.2.50")]),
        ("2001:db8::50/128", "2001:db8:1::1", [("2001:db8:1::1/128", "::")]),
        ("2001:db8::50/64", "fe80::1", []),
        ("192.0.2.50/24", "192.0.2.1", []),
    ],
)
def test_host_routes_precede_the_route_via_a_gateway_outside_the_subnet(tmp_path, address, gateway, host_routes):
    changes = with_gateway(address, gateway) | {"gateway_routes": True}
    spec = DomainSpec(uuid=UUID, name="web", cpus=1, memory_mb=16, disk_gb=1, **changes)

    config = yaml.safe_load(read(written(tmp_path, **changes))["network-config"])

    *routes, default = config["ethernets"]["eth0"]["routes"]
    assert ([(route["to"], route["via"]) for route in routes], default["via"]) == (host_routes, gateway)
    assert seed_version(spec) == (3 if host_routes else 2)
    assert seed_version(replace(spec, gateway_routes=False)) == 2


def test_guest_of_version_2_gets_the_seed_of_release_0_2_0(tmp_path: Path) -> None:
    digest = hashlib.sha256(written(tmp_path, **with_gateway("192.0.2.50/32", "198.51.100.1"))).hexdigest()

    assert digest == "51f415e17066183bf6617152718cf5b4dbfb71abb95c5bbc90aba1a86a46c40c"
