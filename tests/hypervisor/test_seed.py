"""Seeds of guests, read back as cloud-init does."""

from __future__ import annotations

import io
import time

import pycdlib
import pytest
import yaml

from fleet.hypervisor.guest_files import host_name, seed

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
