"""The unit sf-hardware and the role's check, on a stand-in for sysfs."""

import errno
import json
from pathlib import Path
from typing import Any

import pytest

from fleet.host_setup import huge_pages, virtual_functions
from fleet.host_setup.apply import SETTINGS, apply
from fleet.host_setup.check import check
from fleet.host_setup.kernel import Kernel
from fleet.host_setup.virtual_functions import existing
from fleet.model.hardware.page_reservation import parse_reservation
from fleet.sysfs.pci import DEVICES
from fleet.sysfs.topology import read_pages
from tests.support.hosts.sysfs_tree import SysfsTree

CARD = "0000:18:00.0"
DOMAIN = """<domain><devices><hostdev type='pci'><source>
<address domain='0x0000' bus='0x18' slot='0x02' function='0x1'/></source></hostdev></devices></domain>"""


class Host(Kernel):
    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.pages_max = 10_000
        self.resets = 0
        self.commands: list[str] = []
        self.boot()

    def boot(self) -> None:
        self.tree = SysfsTree(self.root)
        self.tree.card(CARD, 0)
        self.tree.write("proc/mounts", "hugetlbfs /dev/hugepages hugetlbfs rw,pagesize=2M 0 0")

    def write(self, file: Path, value: int) -> None:
        if file.name == "sriov_numvfs":
            if value and existing(self.root, CARD):
                raise OSError(errno.EBUSY, "busy")
            if self.resets:
                self.resets -= 1
            elif all(int(flags.read_text(), 16) & 1 for flags in file.parent.glob("net/*/flags")):
                self.tree.card(CARD, value)
        elif file.name == "flags":
            file.write_text(hex(value))
        elif file.name == "nr_hugepages":
            for name in ("nr_hugepages", "free_hugepages"):
                super().write(file.with_name(name), min(value, self.pages_max))
        else:
            super().write(file, value)

    def run(self, *command: str) -> None:
        if command[0] != "udevadm":
            self.commands.append(command[0])
        if command[0] == "mount":
            self.tree.write("proc/mounts", f"hugetlbfs {command[-1]} hugetlbfs {command[4]} 0 0", "a")

    def roll_out(self, pages: Any = None, functions: int = 0) -> list[str]:
        self.changes.clear()
        self.tree.write("devices.json", json.dumps(devices(functions)))
        self.tree.write(SETTINGS, json.dumps({"huge_pages": pages or {}, "devices_file": f"{self.root}/devices.json"}))
        return apply(self)

    def check(self, **values: Any) -> list[str]:
        texts = dict.fromkeys(("dedicated_cpus", "devices_file", "custom_resources"), "")
        return check(
            self.root, {"huge_pages": {}, "devices": {}, "gpus": [], "host_memory_mb": 2048, **texts, **values}
        )

    def pages(self) -> dict[tuple[int, int], int]:
        return {(pool.cell, pool.size_kb // 1024): pool.total for pool in read_pages(self.root) if pool.total}


def devices(functions: int) -> dict[str, Any]:
    return {"nic": {"virtual_functions_of": CARD, "count": functions}} if functions else {}


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


def test_pages_and_functions_are_set_up_once(host: Host) -> None:
    host.tree.write("run/libvirtd.pid", 1)
    pages = {"2M": 100, "1G": {1: 2}}

    assert host.check(huge_pages=pages, devices=devices(4), dedicated_cpus="1,9", custom_resources="licence=1") == []
    assert host.roll_out(pages, 4) == []
    assert host.pages() == {(0, 2): 100, (1, 2): 100, (1, 1024): 2}
    assert len(existing(host.root, CARD)) == 4
    assert (host.root / DEVICES / CARD / "sriov_drivers_autoprobe").read_text() == "0\n"

    assert host.roll_out(pages, 4) == []
    assert host.changes == []
    assert host.commands == ["mount", "systemctl"]


def test_card_is_brought_up_first_and_tried_again(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(virtual_functions, "RETRY_SECONDS", 0)
    host.tree.interface(CARD, "eth2")
    host.tree.write("proc/sys/net/ipv6/conf/eth2/disable_ipv6", 0)
    host.resets = 2

    assert host.roll_out(functions=4) == []
    assert host.changes == ["brought up eth2", f"virtual functions of {CARD}: 0 -> 4"]
    assert (host.root / "proc/sys/net/ipv6/conf/eth2/disable_ipv6").read_text() == "1\n"


def test_new_mount_restarts_libvirt_only_after_a_migration(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(huge_pages, "MIGRATION_SECONDS", 0)
    host.tree.write("run/libvirtd.pid", 1)
    host.tree.write("run/libvirt/qemu/db.xml", "<domstatus><job type='none' async='migration in'/></domstatus>")
    assert "would fail a migration" in host.roll_out({"1G": 1})[0]
    assert host.commands == []

    host.tree.write("run/libvirt/qemu/db.xml", "<domstatus/>")
    assert host.roll_out({"1G": 1}) == []
    assert host.commands == ["mount", "systemctl"]


def test_pages_of_stopped_guests_stay(host: Host) -> None:
    host.roll_out({"2M": 100})
    node = {"hardware": {"cells": [{"number": 1, "huge_pages": [{"size_mb": 2, "used": 128}]}]}}

    assert host.check(huge_pages={"2M": 64}, node=node) == []
    for fewer in ({"2M": 63}, {}):
        (refusal,) = host.check(huge_pages=fewer, node=node)
        assert "2M pages of cell 1: instances hold 64" in refusal
    assert host.check(huge_pages={"2M": 100}, node=None) == []
    assert "the API did not say" in host.check(huge_pages={"2M": 99}, node=None)[0]


def test_lowering_and_removing_take_back_only_what_fleet_set_up(host: Host) -> None:
    host.tree.pages(0, 1024, 3)
    host.roll_out({"2M": 100}, 4)

    assert host.roll_out({"2M": {0: 10}}, 2) == []
    assert host.pages() == {(0, 2): 10, (0, 1024): 3}
    assert len(existing(host.root, CARD)) == 2

    (host.root / SETTINGS).unlink()
    assert apply(host) == []
    assert host.pages() == {(0, 1024): 3}
    assert existing(host.root, CARD) == ()


def test_too_few_pages_are_reported_and_the_functions_still_created(host: Host) -> None:
    host.pages_max = 3

    (problem,) = host.roll_out({"1G": {1: 8}}, 2)

    assert problem.startswith("1G pages of cell 1: the kernel gave 3 of 8")
    assert len(existing(host.root, CARD)) == 2


@pytest.mark.parametrize("reboots", [False, True])
@pytest.mark.parametrize("count", [0, 1, 8])
def test_function_of_a_stopped_guest_keeps_the_number(host: Host, count: int, reboots: bool) -> None:
    host.roll_out(functions=4)
    host.tree.write("etc/libvirt/qemu/db.xml", DOMAIN)
    if reboots:
        host.boot()

    (refusal,) = host.check(devices=devices(count))

    assert "the domain db holds 0000:18:02.1" in refusal
    assert host.roll_out(functions=count) == [refusal]
    assert len(existing(host.root, CARD)) == 4


def test_function_that_the_host_uses_keeps_the_number(host: Host) -> None:
    functions = host.tree.card(CARD, 2)
    host.tree.interface(functions[0], "eth3", upper="br0")

    assert "eth3 carries br0" in host.roll_out(functions=4)[0]
    assert list(existing(host.root, CARD)) == functions


def test_boot_with_a_broken_device_file_restores_the_functions(host: Host) -> None:
    host.roll_out(functions=4)
    host.tree.write("devices.json", "{")
    host.boot()

    assert "devices.json" in apply(host)[0]
    assert len(existing(host.root, CARD)) == 4


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"dedicated_cpus": "1,9,99"}, "99"),
        ({"dedicated_cpus": 1}, "9"),
        ({"dedicated_cpus": "0-15"}, "host"),
        ({"devices": devices(65)}, "nic"),
        ({"devices": devices(2), "custom_resources": "nic=1"}, "nic"),
        ({"huge_pages": {"1G": {2: 1}}}, "1G pages of cell 2"),
        ({"huge_pages": {"1G": {1: 17}}}, "cell 1 take 17408 MiB"),
        ({"huge_pages": {"1G": 15}}, "leave the host 2028 MiB"),
        ({"huge_pages": {"2M": 4}}, "2M pages of cell 0: 5 are in use"),
    ],
)
def test_check_names_the_entry(host: Host, values: dict[str, Any], named: str) -> None:
    host.tree.pages(0, 2, 10, used=5)

    (problem,) = host.check(**values)

    assert named in problem


@pytest.mark.parametrize("pages", [None, {"4M": 1}, {"2M": -1}, {"2M": "4G"}, {"2M": {"a": 1}}, {"2M": 1, "2MiB": 2}])
def test_invalid_reservation_is_refused(pages: object) -> None:
    with pytest.raises(ValueError, match=r"[24]M"):
        parse_reservation(pages)
