"""Telling the formats apart, and what holds for all of them."""

import os
from pathlib import Path

import pytest

from fleet.cli.guest_import.reading import PHRASES_MAX, read_guest
from fleet.cli.guest_import.source_guest import BadGuest
from tests.support.guests.descriptions import DOMAIN, OVF, PROXMOX, VMX, archive_of, read, refusal


def test_content_tells_the_format(tmp_path: Path) -> None:
    contents = [VMX, f'ide0:0.present = "FALSE"\n{VMX}', OVF, archive_of({"a.ovf": OVF}), f"#a=b\n{PROXMOX}", DOMAIN]

    formats = [read(tmp_path / "guest.txt", content).format for content in contents]

    assert formats == ["vmx", "vmx", "ovf", "ovf", "proxmox", "libvirt"]


def test_other_files_are_named(tmp_path: Path) -> None:
    path = tmp_path / "guest"

    assert refusal(path, "\n") == "it is empty"
    assert "fleet snapshot import" in refusal(path, '# Disk DescriptorFile\nversion=1\ncreateType="vmfs"')
    assert "vma extract" in refusal(path, b"VMA\0")
    assert "VBoxManage export" in refusal(path, "<VirtualBox/>")
    assert "neither an OVF nor a libvirt domain" in refusal(path, "<html/>")
    assert "it begins with 'Dear admin,'" in refusal(path, "Dear admin,")


def test_file_that_would_take_long_is_not_read(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    with (tmp_path / "huge.vmx").open("wb") as file:
        file.truncate(2**40)

    for name, problem in {
        "pipe": "not a regular file",
        "huge.vmx": "more than 16 MiB",
        "gone": "cannot be read",
    }.items():
        with pytest.raises(BadGuest, match=problem):
            read_guest(tmp_path / name)


def test_disk_file_must_name_a_disk(tmp_path: Path) -> None:
    with pytest.raises(BadGuest, match="names 'scsi0', but the guest's disks are 'scsi0:2', 'scsi0:10'"):
        read(tmp_path / "web.vmx", VMX, {"scsi0": Path("disk")})


def test_name_of_a_network_can_be_typed(tmp_path: Path) -> None:
    guest = read(tmp_path / "web.vmx", VMX.replace("VM Network", "Bu\u0308ro\xa01"))

    assert guest.cards[0].network == "Büro 1"


def test_list_of_dropped_settings_has_a_limit(tmp_path: Path) -> None:
    guest = read(tmp_path / "100.conf", PROXMOX + "".join(f"usb{number}: host=1\n" for number in range(1000)))

    assert guest.dropped[PHRASES_MAX:] == ("and 902 more",)
