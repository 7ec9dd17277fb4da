"""Seeds of guests, read back as cloud-init does."""

from __future__ import annotations

import hashlib
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml

from fleet.hypervisor.images.cache import CachedFiles
from fleet.hypervisor.libvirt.boot.guest_files import host_name, renew_kept_seed, seed, write_guest_files
from fleet.hypervisor.libvirt.boot.network_config import seed_version
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.guest import user_data_digest
from fleet.model.networks.interfaces import interfaces_of, version_1_macs
from fleet.storage.home import GuestHome
from fleet.storage.pools import volumes_in
from tests.support.guests.cloud_init import files_of

UUID = "8d1c7b1e-0000-4000-8000-000000000001"


def make(**changes: object) -> bytes:
    values = {"uuid": UUID, "name": "web", "ssh_keys": (), "user_data": "", "mac_addresses": ("52:54:00:00:00:01",)}
    return seed(**values | changes)  # type: ignore[arg-type]  # the values differ in type


def test_seed_has_label_and_files_that_cloud_init_looks_for() -> None:
    image = make(ssh_keys=["ssh-ed25519 AAAA a: #b"])

    files = files_of(image)

    assert image[32808:32814] == b"cidata"
    assert yaml.safe_load(files["meta-data"]) == {
        "instance-id": UUID,
        "local-hostname": "web",
        "public-keys": ["ssh-ed25519 AAAA a: #b"],
    }
    assert files["user-data"] == b"#cloud-config\n"
    assert yaml.safe_load(files["vendor-data"]) == {"disable_root": False}


@pytest.mark.parametrize(
    ("kept", "changes", "is_renewed"),
    [
        (make(), {}, True),
        (make(), {"user_data": "#!/bin/sh", "user_data_sha256": user_data_digest("#!/bin/sh")}, True),
        (make(), {"user_data_sha256": user_data_digest("what a rebuilt ledger lacks")}, False),
        (make(), {"interfaces": interfaces_of(UUID, {})}, False),
        (make(), {"starts": False}, False),
        (b"an operator's own", {}, False),
    ],
    ids=["outdated", "with user data", "lost user data", "applies only once", "stays off", "foreign"],
)
def test_kept_seed_is_renewed_only_for_a_boot_that_applies_it(
    tmp_path: Path, kept: bytes, changes: dict[str, Any], is_renewed: bool
) -> None:
    home = GuestHome(tmp_path / UUID)
    home.create(kept)
    interfaces = interfaces_of(UUID, {"networks": ["lan"], "interfaces": {"lan": {"slot": 0}}})
    spec = DomainSpec(uuid=UUID, name="web", cpus=1, memory_mb=16, disk_gb=1, interfaces=interfaces)

    renew_kept_seed(home, replace(spec, **changes))

    assert (home.seed.read_bytes() != kept) == is_renewed


def test_user_data_arrives_as_it_was_given() -> None:
    script = "#!/bin/sh\necho 'ü: \"$HOME\"' # no newline at the end"

    assert files_of(make(user_data=script))["user-data"] == script.encode()


def test_every_interface_is_configured_without_waiting_for_dhcpv6() -> None:
    [first, second] = ["52:54:00:00:00:01", "52:54:00:00:00:02"]

    config = yaml.safe_load(files_of(make(mac_addresses=[first, second]))["network-config"])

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

    config = yaml.safe_load(files_of(written(tmp_path, interfaces=interfaces))["network-config"])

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

    first, second = yaml.safe_load(files_of(written(tmp_path, interfaces=interfaces))["network-config"])[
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

    config = yaml.safe_load(files_of(written(tmp_path, **changes))["network-config"])

    *routes, default = config["ethernets"]["eth0"]["routes"]
    assert ([(route["to"], route["via"]) for route in routes], default["via"]) == (host_routes, gateway)
    assert seed_version(spec) == (3 if host_routes else 2)
    assert seed_version(replace(spec, gateway_routes=False)) == 2


def test_guest_of_version_2_gets_the_seed_of_release_0_2_0(tmp_path: Path) -> None:
    digest = hashlib.sha256(written(tmp_path, **with_gateway("192.0.2.50/32", "198.51.100.1"))).hexdigest()

    assert digest == "51f415e17066183bf6617152718cf5b4dbfb71abb95c5bbc90aba1a86a46c40c"


def in_range(**settings: Any) -> dict[str, Any]:
    automatic = {"addresses": ["2001:db8::10/64"], "gateways": ["2001:db8::1"], "dns": ["2001:db8::53"]}
    request = {"networks": ["lan"], "interfaces": {"lan": {"automatic": automatic, **settings}}}
    return {"interfaces": interfaces_of(UUID, request), "networks": ("lan",), "gateway_routes": True}


def test_guest_of_version_4_gets_the_seed_of_release_0_4_0(tmp_path: Path) -> None:
    digest = hashlib.sha256(written(tmp_path, seed_utc_offset_seconds=0, **in_range(filtered=True))).hexdigest()

    assert digest == "173f0c23fca742578f2bcedd38a3a77c44db709aac98804f0b407a31acebede9"


@pytest.mark.parametrize(
    ("changes", "version"),
    [
        ({"interfaces": interfaces_of(UUID, {"networks": ["lan"]})}, 2),
        (with_gateway("192.0.2.50/32", "198.51.100.1"), 3),
        (with_gateway("2001:db8::50/64", "2001:db8::1"), 5),
        (in_range(), 5),
    ],
)
def test_guest_needs_version_5_only_if_its_seed_differs(tmp_path: Path, changes: dict[str, Any], version: int) -> None:
    changes = changes | {"gateway_routes": True}
    spec = DomainSpec(uuid=UUID, name="web", cpus=1, memory_mb=16, disk_gb=1, portable_seed=True, **changes)

    differs = written(tmp_path / "new", portable_seed=True, **changes) != written(tmp_path / "old", **changes)

    assert (seed_version(spec), differs) == (version, version == 5)


def test_filter_that_changes_under_a_running_guest_moves_no_file_of_its_seed(tmp_path: Path) -> None:
    on = written(tmp_path / "on", portable_seed=True, **in_range(filtered=True))
    off = written(tmp_path / "off", portable_seed=True, **in_range())

    start = on.index(b"version: 2")
    assert on != off
    assert (on[:start], len(on)) == (off[:start], len(off))
