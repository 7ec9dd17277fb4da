"""Sets the number of a card's virtual functions. Any change destroys all of them, so none may be held."""

import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final
from xml.etree import ElementTree as ET

from fleet.host_setup.kernel import Kernel
from fleet.sysfs.files import entries_of, target_of, text_of
from fleet.sysfs.host_use import IFF_UP, read_host_uses
from fleet.sysfs.pci import DEVICES, read_function

DRIVER_SECONDS: Final = 60
TRIES_MAX: Final = 5
RETRY_SECONDS: Final = 2
# Stored and live definitions. At boot, libvirtd cannot be asked yet.
DOMAIN_FOLDERS: Final = ("etc/libvirt/qemu", "run/libvirt/qemu")
_SOURCES: Final = (".//hostdev[@type='pci']/source/address", ".//interface[@type='hostdev']/source/address")


def existing(root: Path, card: str) -> tuple[str, ...]:
    function = read_function(root, card)
    return function.virtual_functions if function else ()


def refusal(root: Path, card: str, count: int, functions: Sequence[str]) -> str | None:
    """Return why a card that has these functions, or had them before the boot, cannot have `count` instead."""
    if not functions or len(functions) == count:
        return None
    holders = sorted(set(_holders(root, functions)))
    if not holders:
        return None
    problem = f"{card} cannot go from {len(functions)} to {count} virtual functions: {', '.join(holders)}"
    return f"{problem}; free them first, or keep the number"


def set_count(kernel: Kernel, card: str, count: int) -> str | None:
    """Return the problem."""
    before = len(existing(kernel.root, card))
    if before == count:
        return _bring_up(kernel, card) if count else None
    function = read_function(kernel.root, card)
    if function is None:
        return f"no device is at {card}; correct the address"
    if count > function.virtual_functions_max:
        return f"{card} can have {function.virtual_functions_max} virtual functions, not {count}; lower the count"
    folder = kernel.root / DEVICES / card
    # At boot, udev may still be loading the driver, which creates the functions.
    deadline = time.monotonic() + DRIVER_SECONDS
    while not target_of(folder / "driver"):
        if time.monotonic() >= deadline:
            return f"{card} has no driver that could create virtual functions; load it"
        time.sleep(0.2)
    if count and (problem := _bring_up(kernel, card)):
        return problem
    problem = _write_count(kernel, card, count)
    for _ in range(TRIES_MAX - 1):  # a card that has just come up may still be resetting
        if problem is None:
            break
        time.sleep(RETRY_SECONDS)
        problem = _write_count(kernel, card, count)
    created = len(existing(kernel.root, card))
    if created != before:
        kernel.changes.append(f"virtual functions of {card}: {before} -> {created}")
    return problem


def _bring_up(kernel: Kernel, card: str) -> str | None:
    """While a card's interface is down, Broadcom's driver creates no functions, and Intel's functions cannot reset."""
    with suppress(OSError):  # udev cannot rename an interface that is up, and the driver may not have added it yet
        kernel.run("udevadm", "settle", "--timeout=30")
    for interface in entries_of(kernel.root / DEVICES / card / "net"):
        flags = int(text_of(interface / "flags") or "0", 16)
        if flags & IFF_UP:
            continue
        try:
            # The host does not use this interface, so it must not get an address on the guests' network.
            with suppress(FileNotFoundError):
                kernel.write(kernel.root / "proc/sys/net/ipv6/conf" / interface.name / "disable_ipv6", 1)
            kernel.write(interface / "flags", flags | IFF_UP)
        except OSError as error:
            return f"the interface {interface.name} of {card} did not come up: {error}; see `dmesg`"
        kernel.changes.append(f"brought up {interface.name}")
    return None


def _write_count(kernel: Kernel, card: str, count: int) -> str | None:
    folder = kernel.root / DEVICES / card
    try:
        if existing(kernel.root, card):
            kernel.write(folder / "sriov_numvfs", 0)
        # This keeps the host's drivers off, also when a guest gives a function back. libvirt names vfio-pci itself.
        kernel.write(folder / "sriov_drivers_autoprobe", 0 if count else 1)
        kernel.write(folder / "sriov_numvfs", count)
    except OSError as error:
        return f"{card} refused {count} virtual functions: {error}; see `dmesg`, and turn on SR-IOV in the firmware"
    created = len(existing(kernel.root, card))
    return None if created == count else f"{card} created {created} of {count} virtual functions; see `dmesg`"


def _holders(root: Path, functions: Sequence[str]) -> Iterator[str]:
    users = {address: f"the host ({use})" for address, use in read_host_uses(root).items()}
    for address in functions:
        folder = root / DEVICES / address
        if target_of(folder / "driver") == "vfio-pci" and text_of(folder / "enable") not in {"", "0"}:
            users[address] = "a process"
    for file in (file for name in DOMAIN_FOLDERS for file in (root / name).glob("*.xml")):
        try:
            users |= dict.fromkeys(_devices_of(file), f"the domain {file.stem}")
        except FileNotFoundError:
            continue
        except (OSError, ValueError, ET.ParseError):
            yield f"{file} cannot be read and may name one"
    yield from (f"{users[address]} holds {address}" for address in functions if address in users)


def _devices_of(definition: Path) -> Iterator[str]:
    domain = ET.parse(definition)  # noqa: S314 - only libvirtd writes these files
    for path in _SOURCES:
        for address in domain.iterfind(path):
            numbers = (int(address.get(part, "0"), 16) for part in ("domain", "bus", "slot", "function"))
            yield "{:04x}:{:02x}:{:02x}.{:x}".format(*numbers)
