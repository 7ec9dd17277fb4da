"""What a host could offer, as lines for its inventory."""

import json
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from itertools import count
from math import ceil
from typing import Final

import yaml

from fleet.measure.hardware.cores import commonest_size, why_unusable
from fleet.measure.hardware.facts import HostFacts, Setup
from fleet.measure.hardware.judge import judge
from fleet.model.domains.domain import Domain
from fleet.model.hardware.cpu_list import cpu_list_text
from fleet.model.hardware.device_file import DeviceEntry
from fleet.model.hardware.hardware import PAGE_SIZES, Core
from fleet.sysfs.pci import PciFunction
from fleet.sysfs.topology import Cell, CellPages

# By the beginning of the PCI class code. The other classes are mostly parts of the board.
NAMES: Final = {"0x0108": "nvme", "0x0107": "sas", "0x02": "nic", "0x0b40": "accelerator", "0x12": "accelerator"}
VIRTUAL_FUNCTIONS: Final = 8


def inventory_lines(
    setup: Setup, host: HostFacts, pages: Sequence[CellPages], domains: Sequence[Domain], reserved_threads: int
) -> list[str]:
    lines = []
    if cpus := _dedicated_cpus(host, reserved_threads):
        lines.append(f'sf_node_dedicated_cpus: "{cpu_list_text(cpus)}"')
    lines += _page_lines(host.cells, pages)
    if entries := _device_entries(setup, host, domains):
        lines += ["sf_node_devices:", *map(_entry_line, entries)]
    return lines


def _dedicated_cpus(host: HostFacts, reserved_threads: int) -> list[int]:
    """Slow cores and a quarter of each cell's others stay shared, and in all more threads than the host reserves."""
    cores: list[Core] = []
    for cell in host.cells:
        if why_unusable(cell) is None:
            fast = [core for core in cell.cores if host.slow_cpus.isdisjoint(core)]
            cores += fast[ceil(len(fast) / 4) :]
    size = commonest_size(cores)
    cores = [core for core in cores if len(core) == size]
    threads = sum(len(core) for cell in host.cells for core in cell.cores)
    while len(cores) > 1 and threads - size * len(cores) <= reserved_threads:
        del cores[0]
    return [cpu for core in cores for cpu in core]


def _page_lines(cells: Sequence[Cell], pages: Sequence[CellPages]) -> list[str]:
    usable = [cell for cell in cells if cell.cores and why_unusable(cell) is None]
    reserved = []
    for name, size_mb in PAGE_SIZES.items():
        if by_cell := {pool.cell: pool.total for pool in pages if pool.size_kb == size_mb * 1024 and pool.total}:
            reserved.append(f"{name}: {by_cell}")
    if reserved:
        return [f"sf_node_huge_pages: {{{', '.join(reserved)}}}  # by cell, as reserved now"]
    supporting = {pool.cell for pool in pages if pool.size_kb == 2048}
    quarters = {cell.number: cell.memory_mb // 4 // 2 for cell in usable if cell.number in supporting}
    return [f"sf_node_huge_pages: {{2M: {quarters}}}  # a quarter of each cell"] if quarters else []


def _device_entries(setup: Setup, host: HostFacts, domains: Sequence[Domain]) -> list[DeviceEntry]:
    """Configured entries come first and keep their names, because guests may hold them."""
    listed = {address for entry in setup.entries for address in (*entry.addresses, entry.card)}
    listed |= {host.bus[address].card for address in listed & host.bus.keys()}
    candidates = []
    whole_devices = defaultdict(list)
    for address, function in host.bus.items():
        name = _name_of(function)
        if name is None or function.card or address in listed:
            continue
        if function.virtual_functions_max:
            number = len(function.virtual_functions) or min(VIRTUAL_FUNCTIONS, function.virtual_functions_max)
            candidates.append(DeviceEntry(name=f"{name}-vf", card=address, count=number))
        else:
            whole_devices[name, function.kind].append(address)
    for (name, kind), addresses in whole_devices.items():
        entry = DeviceEntry(name=name, addresses=tuple(addresses), kind=kind)
        groups = judge(Setup(entries=[entry], gpus=setup.gpus), host, domains).groups
        if usable := sorted(device.address for group in groups for device in group.devices):
            candidates.append(replace(entry, addresses=tuple(usable)))
    accepted: list[DeviceEntry] = []
    for candidate in (*setup.entries, *candidates):
        taken = {*setup.counted, *(entry.name for entry in accepted)}
        names = (f"{candidate.name}-{number}" if number > 1 else candidate.name for number in count(1))
        extended = [*accepted, replace(candidate, name=next(name for name in names if name not in taken))]
        problems = judge(Setup(entries=extended, gpus=setup.gpus), host, ()).problems
        if not any(problem.is_invalid for problem in problems):
            accepted = extended
    return accepted


def _name_of(function: PciFunction) -> str | None:
    return next((name for code, name in NAMES.items() if function.class_code.startswith(code)), None)


def _entry_line(entry: DeviceEntry) -> str:
    fields = {"addresses": entry.addresses, "virtual_functions_of": entry.card, "count": entry.count, "id": entry.kind}
    written = ", ".join(f"{field}: {json.dumps(value)}" for field, value in fields.items() if value)
    name = yaml.safe_dump(entry.name).splitlines()[0]  # with quotes if it looks like a number
    return f"  {name}: {{{written}}}"
